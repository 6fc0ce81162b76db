//! The state of a tenant's Parquet archive, and the results of operations on it.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::retention::HeldExpiry;

use crate::archive_columns::{ArchiveColumn, FieldWithoutColumn};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ArchiveState {
    /// `archive.url` is not set.
    #[default]
    Disabled,
    Active,
    /// This cluster does not write to the archive until `holdfast archive adopt`.
    Paused,
    /// Files are missing or damaged, or the last attempt failed and will be retried.
    Failing,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ArchiveStatus {
    pub state: ArchiveState,
    /// Why the archive is not active.
    pub reason: Option<String>,
    /// The tenant's folder.
    pub url: Option<String>,
    /// Files, rows and bytes of raw telemetry.
    pub files: u64,
    pub rows: u64,
    pub bytes: u64,
    pub rollup_files: u64,
    pub rollup_bytes: u64,
    /// Files that are known to be missing or damaged. They are included in the other numbers.
    #[serde(default)]
    pub damaged_files: u64,
    /// Up to 200 of them.
    #[serde(default)]
    pub damaged: Vec<DamagedArchiveFile>,
    /// The range of event times.
    pub oldest: Option<String>,
    pub newest: Option<String>,
    /// Feed records that are not archived yet; null if a shard did not respond.
    pub lag_records: Option<u64>,
    /// The age of the oldest of them; null if a shard did not respond.
    pub lag_seconds: Option<u64>,
    /// Shards whose earlier telemetry is still being backfilled.
    pub backfilling_shards: u64,
    /// Erasures and policy changes that queries already apply, but that have not reached every file.
    #[serde(default)]
    pub pending_deletions: u64,
    /// The policies that expire nothing until `holdfast archive adopt --confirm-expiry`.
    #[serde(default)]
    pub held_expiry: Vec<HeldExpiry>,
    /// The columns of JSON fields.
    pub columns: Vec<ArchiveColumn>,
    /// Fields that have several columns, because their type changed.
    pub conflicts: Vec<String>,
    /// Whether a field got no column because its sender had used up its share.
    pub overflow: bool,
    /// The fields that are only in `payload` and in the rollups.
    #[serde(default)]
    pub fields_without_column: Vec<FieldWithoutColumn>,
    /// Rollup files of an earlier release that wait to be rebuilt by stream.
    #[serde(default)]
    pub outdated_rollup_files: u64,
    /// Null unless raw files wait to be decoded with the current decoders.
    #[serde(default)]
    pub decoding: Option<DecodingBacklog>,
}

/// The raw files that were written with other decoders, or by an earlier release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DecodingBacklog {
    pub files: u64,
    pub rows: u64,
    pub bytes: u64,
}

/// What one flush or compaction changed. It excludes concurrent background work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ArchiveWork {
    pub files_written: u64,
    pub rows_written: u64,
    pub bytes_written: u64,
    pub files_removed: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ArchiveVerification {
    /// Files and bytes that were read.
    pub files: u64,
    pub bytes: u64,
    pub damaged: Vec<DamagedArchiveFile>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DamagedArchiveFile {
    /// Relative to the tenant's folder.
    pub path: String,
    pub rows: u64,
    pub reason: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DiscardFileBody {
    /// The path that the verification reported.
    pub path: String,
}

#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct ArchiveAdoptParams {
    /// Confirms that the archived files are given up if the location is empty, that rows may return whose erasure has
    /// no record any more, that a replicated tenant may get rows twice, or that the history stays incomplete after a
    /// takeover.
    #[serde(default)]
    pub confirm: bool,
    /// Confirms that this cluster's retention policies expire the adopted files.
    #[serde(default)]
    pub confirm_expiry: bool,
    /// Deadline in milliseconds.
    pub timeout_ms: Option<String>,
}
