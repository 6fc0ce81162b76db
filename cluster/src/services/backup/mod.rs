//! Reads a cluster's data for backups, and restores data directories from them (`docs/internals/adr/0055`).
//!
//! A backup of a Raft group consists of its rows at one log position ([`FullBackup`]) and the committed log entries
//! after it ([`BackupSource::entries`]). This module does not know where backups are stored or how their objects are
//! encoded.

mod client;
pub(crate) mod finalize;
mod full_backup;
mod inspection;
mod later_erasures;
mod receipts;
mod rename;
mod reshard;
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
