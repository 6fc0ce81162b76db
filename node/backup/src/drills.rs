//! How drills went: a document in the depot for each, so that every node and every restored cluster can tell.

use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::depot::{Depot, DepotError};
use crate::layout::History;

/// Documents that are looked at for one that passed.
const LOOKED_AT_MAX: usize = 20;

/// One restore on trial.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DrillReport {
    /// When it began; names the document.
    pub at: Timestamp,
    /// The moment that was restored.
    pub moment: Option<Timestamp>,
    pub passed: bool,
    /// Why it did not pass.
    #[serde(default)]
    pub problems: Vec<String>,
    /// From the begin until the restored cluster answered.
    pub seconds_to_answer: f64,
    /// Bytes of rows that were restored.
    #[serde(default)]
    pub bytes: u64,
    /// Receipts that were looked up.
    #[serde(default)]
    pub receipts: u64,
}

/// # Errors
/// See [`DepotError`].
pub async fn write(depot: &Depot, history: &History, report: &DrillReport) -> Result<(), DepotError> {
    depot.put_json(&history.drill(report.at), report).await
}

/// The last drill, and the last one that passed.
///
/// # Errors
/// See [`DepotError`].
pub async fn last(depot: &Depot, history: &History) -> Result<(Option<DrillReport>, Option<DrillReport>), DepotError> {
    let listed = depot.list(&history.drills()).await?;
    let mut last = None;
    for listed in listed.iter().rev().take(LOOKED_AT_MAX) {
        let report = match depot.get_json::<DrillReport>(&listed.name).await {
            Ok(Some(report)) => report,
            // A damaged report proves nothing, and must not hide the others.
            Ok(None) | Err(DepotError::Damaged { .. }) => continue,
            Err(error) => return Err(error),
        };
        let passed = report.passed.then(|| report.clone());
        last = last.or(Some(report));
        if passed.is_some() {
            return Ok((last, passed));
        }
    }
    Ok((last, None))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::DepotSettings;

    #[tokio::test]
    async fn the_last_drill_and_the_last_that_passed_are_found() {
        let dir = tempfile::tempdir().unwrap();
        let place = dir.path().to_str().unwrap().to_owned();
        let depot = Depot::open(&DepotSettings {
            place,
            ..DepotSettings::default()
        })
        .unwrap();
        let history = History::named("plant-0a1b2c3d");
        assert_eq!(last(&depot, &history).await.unwrap(), (None, None));
        for (at, passed) in [(1_000, true), (3_000, false), (2_000, true)] {
            let report = DrillReport {
                at: Timestamp(at),
                passed,
                ..DrillReport::default()
            };
            write(&depot, &history, &report).await.unwrap();
        }
        depot
            .put(&history.drill(Timestamp(4_000)), vec!["{".into()])
            .await
            .unwrap();
        let (newest, passed) = last(&depot, &history).await.unwrap();
        assert_eq!(newest.map(|report| report.at), Some(Timestamp(3_000)));
        assert_eq!(passed.map(|report| report.at), Some(Timestamp(2_000)));
    }
}
