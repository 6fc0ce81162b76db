//! What this node remembers about a tenant's archive to avoid repeating work. Losing it costs only time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use crate::device_index::UncommittedEntries;

#[derive(Default)]
pub(crate) struct ArchiveUpkeep {
    pub uncommitted: UncommittedEntries,
    /// The files that could not be read for the device index.
    pub unindexable: BTreeSet<String>,
    /// By policy and device, the time of the newest deleted row, until the device index is corrected.
    pub deleted: BTreeMap<(String, String), i64>,
    /// The data version and the epoch for which the store has a checkpoint and Iceberg metadata.
    pub published: Option<(u64, u64)>,
    /// When this standby was last found to have the files of the active stamp.
    pub copied_at: Option<Instant>,
    /// Whether this standby could not use its store at the last attempt of a check.
    pub has_failed_probe: bool,
    /// Where the check of the checkpoint's segments continues.
    pub last_read_segment: String,
    /// The shared Iceberg manifests that the current snapshots do not use, and since when this node knows that.
    pub unused_manifests: BTreeMap<String, u64>,
    /// By month and bucket width: the fingerprint of the month's files, and whether that rollup table is incomplete.
    pub incomplete_months: BTreeMap<(String, u64), (u64, bool)>,
}
