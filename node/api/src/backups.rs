//! Backups: their status, their lineage, and the export of shards to the CLI.
//!
//! A field that is an `Option` here but required in the schema is absent only in responses of older nodes.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// The state of the backup, as the responding node sees it in the backup store.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct BackupView {
    /// The backup location: a directory or `s3://bucket/prefix`. Null if backups are disabled.
    pub depot: Option<String>,
    /// This cluster's folder in the backup location.
    pub name: Option<String>,
    /// The oldest restore point.
    pub oldest: Option<String>,
    /// The newest restore point. Null if there is none yet.
    pub restorable: Option<String>,
    /// The backup has had no gap since this time. Null if it has a gap or no full backup yet.
    pub continuous_since: Option<String>,
    /// Age of the newest restore point.
    pub age_seconds: Option<f64>,
    /// Interval between incremental backups.
    pub interval_seconds: f64,
    /// The retention period, `backup.retention`.
    #[schema(value_type = u64, required = true)]
    pub keep_seconds: Option<u64>,
    pub trouble: Option<BackupFailureView>,
    /// Problems found by checks of the backup store.
    #[serde(default)]
    #[schema(required = true)]
    pub problems: Vec<BackupProblemView>,
    /// Bytes buffered on this node's disk for upload.
    pub waiting_bytes: u64,
    /// Firmware images that are not in the backup yet.
    #[serde(default)]
    pub pending_images: usize,
    /// Progress of the most recently requested full backup.
    pub bases: Option<FullBackupProgressView>,
    pub last_drill: Option<RestoreDrillView>,
    /// The last restore drill that passed.
    pub last_passed: Option<RestoreDrillView>,
    /// When the next scheduled drill is due. Null if drills are disabled or there is no backup yet.
    pub next_drill_at: Option<String>,
    /// No drill has passed within a day after one was due.
    #[serde(default)]
    #[schema(required = true)]
    pub drill_overdue: bool,
}

/// The error that currently prevents this node from writing backups.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = TroubleView)]
pub struct BackupFailureView {
    pub since: String,
    pub error: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct BackupProblemView {
    /// `store`, `gap`, `stalled`, `incomplete`, `retention`, `root_key`, `unrestored` or `images`.
    pub kind: String,
    pub message: String,
    pub advice: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = BasesView)]
pub struct FullBackupProgressView {
    pub since: String,
    /// Number of shards that have finished, out of `total`. The catalog counts as one shard.
    pub done: usize,
    pub total: usize,
}

/// The result of a restore drill.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = DrillView)]
pub struct RestoreDrillView {
    pub at: String,
    pub passed: bool,
    /// Time until the restored cluster responded.
    pub seconds_to_answer: f64,
    pub problems: Vec<String>,
}

/// Identifies the cluster's backups, even if it writes none.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct LineageView {
    /// The name of this cluster's backups.
    pub name: String,
    /// The backup that the cluster was restored from, followed by the ancestors of that backup.
    pub ancestors: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = WantedView)]
pub struct BackupRequestedView {
    /// Once `restorable` reaches this time, everything acknowledged before the request is in the backup.
    pub since: String,
}

/// The cluster metadata that a backup records.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct OriginView {
    pub history: String,
    pub shards: u16,
    /// Milliseconds since the Unix epoch, by the cluster's clock.
    pub now: u64,
    /// The node's root key file and the keys' check values; null if it has none.
    #[schema(value_type = Object)]
    pub key_file: Option<RootKeyFileView>,
    /// Check value of the root key that encrypts the exported data; null if it is not encrypted.
    #[serde(default)]
    pub encrypted_with: Option<String>,
    /// The firmware images of all tenants.
    #[serde(default)]
    pub images: Option<Vec<OriginImageView>>,
    /// The node's `uploads.url`.
    #[serde(default)]
    pub upload_store: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct OriginImageView {
    pub id: String,
    pub bytes: u64,
    /// `false` if no connected node has the file.
    pub available: bool,
}

#[derive(Clone, Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ImageChunkParams {
    /// In bytes.
    #[serde(default)]
    pub offset: u64,
}

/// The root key file of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RootKeyFileView {
    pub node: u64,
    /// The path on the node.
    pub file: String,
    /// The check values of the keys in the file.
    pub roots: Vec<String>,
}

/// The end of a shard's log.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ReachedView)]
pub struct LogEndView {
    pub term: u64,
    pub index: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct EntriesParams {
    /// Index of the last entry that the client already has.
    pub after: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_without_retention_and_drill_schedule_parses() {
        let text = r#"{"depot":"/b","name":"n","oldest":null,"restorable":null,"age_seconds":null,
            "interval_seconds":10.0,"trouble":null,"waiting_bytes":0,"bases":null,"last_drill":null,
            "last_passed":null}"#;
        let view: BackupView = serde_json::from_str(text).unwrap();
        assert_eq!(view.keep_seconds, None);
        assert!(view.problems.is_empty() && !view.drill_overdue);
    }
}
