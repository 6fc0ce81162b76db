//! Cluster backups: storage, upload and object formats (`docs/internals/adr/0055`).
//!
//! The backup store is a [`node_objectstore::BlobStore`]. [`writer`] is the per-node task that uploads to it, and
//! [`inventory`] finds and verifies restore points. This crate opens no listeners and starts no cluster; the restore
//! command does that.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // backup stores use real time

pub mod configured;
pub mod current_name;
pub mod drill_monitor;
pub mod drills;
pub mod encryption_scan;
pub mod erasure;
pub mod export;
pub mod format;
pub mod full_backup_request;
pub mod images;
pub mod inventory;
pub mod layout;
pub mod lineage;
pub mod manifest;
pub mod pending_drill;
pub mod progress_file;
pub mod restore;
pub mod retention;
pub mod roots;
pub mod service;
pub mod settings;
mod store_faults;
#[cfg(test)]
mod testing;
pub mod writer;

pub use layout::BackupHistory;
pub use service::BackupService;
pub use settings::BackupWriterSettings;
pub use writer::BackupWriter;
