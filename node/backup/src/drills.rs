//! Restore drill reports. Each is a document in the backup store, so that all nodes and restored clusters can read it.

use actors::time::Timestamp;
use node_objectstore::{BlobStore, BlobStoreError};
use serde::{Deserialize, Serialize};

use crate::layout::BackupHistory;

/// Maximum number of reports scanned for a passed drill.
const SCANNED_REPORTS_MAX: usize = 20;

/// The result of one restore drill.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DrillReport {
    /// Start time; also determines the document name.
    pub at: Timestamp,
    /// The restore point.
    pub moment: Option<Timestamp>,
    pub passed: bool,
    /// Reasons for the failure.
    #[serde(default)]
    pub problems: Vec<String>,
    /// Time from the start until the restored cluster responded.
    pub seconds_to_answer: f64,
    /// Bytes of rows that were restored.
    #[serde(default)]
    pub bytes: u64,
    /// Number of receipts checked.
    #[serde(default)]
    pub receipts: u64,
}

pub async fn write(store: &BlobStore, history: &BackupHistory, report: &DrillReport) -> Result<(), BlobStoreError> {
    store.put_json(&history.drill(report.at), report).await
}

/// The latest drill and the latest passed drill.
pub async fn last(
    store: &BlobStore,
    history: &BackupHistory,
) -> Result<(Option<DrillReport>, Option<DrillReport>), BlobStoreError> {
    let listed = store.list(&history.drills()).await?;
    let mut last = None;
    for listed in listed.iter().rev().take(SCANNED_REPORTS_MAX) {
        let report = match store.get_json::<DrillReport>(&listed.name).await {
            Ok(Some(report)) => report,
            // Skip a corrupt report, so that it does not hide the others.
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
    use node_objectstore::BlobStoreSettings;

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
