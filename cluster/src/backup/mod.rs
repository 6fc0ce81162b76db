//! What leaves a cluster for a backup, and how data directories are made of it again (`docs/adr/0055`).
//!
//! Rows of one moment ([`FullBackup`]) and the committed log behind them ([`BackupSource::entries`]). Knows nothing of where
//! backups lie, and of how their objects are written.

mod finalize;
mod full_backup;
mod inspection;
mod receipts;
mod restored_cluster;
mod reverted;
mod roots;
mod source;
mod state_restore;

pub use crate::raft::group::PlainLogEntry;
pub use crate::raft::machine::RaftPosition;
pub use finalize::RestoredGroup;
pub use full_backup::{BackupRow, FullBackup, FullBackupHeader};
pub use receipts::receipts_of;
pub use restored_cluster::{node_uuid, RestoredCluster, RestoredNode};
pub use reverted::{RevertedChange, RevertedKind};
pub use roots::{active_root_in_entry, active_root_in_row, roots_of};
pub use source::BackupSource;
pub use state_restore::{GroupReplay, GroupRowWriter, ReplayOutcome, StateRestore};

#[cfg(test)]
mod tests;
