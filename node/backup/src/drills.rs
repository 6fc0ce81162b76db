//! How drills went: a document in the depot for each, so that every node and every restored cluster can tell.

use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::blob_store::{BlobStore, BlobStoreError};
use crate::layout::BackupHistory;

/// Documents that are looked at for one that passed.
const SCANNED_REPORTS_MAX: usize = 20;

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
/// See [`BlobStoreError`].
pub async fn write(store: &BlobStore, history: &BackupHistory, report: &DrillReport) -> Result<(), BlobStoreError> {
    store.put_json(&history.drill(report.at), report).await
}

/// The last drill, and the last one that passed.
///
/// # Errors
/// See [`BlobStoreError`].
pub async fn last(
    store: &BlobStore,
    history: &BackupHistory,
) -> Result<(Option<DrillReport>, Option<DrillReport>), BlobStoreError> {
    let listed = store.list(&history.drills()).await?;
    let mut last = None;
    for listed in listed.iter().rev().take(SCANNED_REPORTS_MAX) {
        let report = match store.get_json::<DrillReport>(&listed.name).await {
            Ok(Some(report)) => report,
            // A damaged report proves nothing, and must not hide the others.
            Ok(None) | Err(BlobStoreError::Damaged { .. }) => continue,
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
    use crate::settings::BlobStoreSettings;

    #[tokio::test]
    async fn finds_latest_and_latest_passed_drill() {
        let dir = tempfile::tempdir().unwrap();
        let location = dir.path().to_str().unwrap().to_owned();
        let store = BlobStore::open(&BlobStoreSettings {
            location,
            ..BlobStoreSettings::default()
        })
        .unwrap();
        let history = BackupHistory::named("plant-0a1b2c3d");
        assert_eq!(last(&store, &history).await.unwrap(), (None, None));
        for (at, passed) in [(1_000, true), (3_000, false), (2_000, true)] {
            let report = DrillReport {
                at: Timestamp(at),
                passed,
                ..DrillReport::default()
            };
            write(&store, &history, &report).await.unwrap();
        }
        store
            .put(&history.drill(Timestamp(4_000)), vec!["{".into()])
            .await
            .unwrap();
        let (newest, passed) = last(&store, &history).await.unwrap();
        assert_eq!(newest.map(|report| report.at), Some(Timestamp(3_000)));
        assert_eq!(passed.map(|report| report.at), Some(Timestamp(2_000)));
    }
}
