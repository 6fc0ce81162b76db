//! Backups of a cluster: where they lie, how they get there, and what is in them (`docs/adr/0055`).
//!
//! [`Depot`] is the place, a directory or a bucket. [`keeper`] is the task of a node that fills it, [`library`] finds
//! what can be restored and checks it. Opens no door and makes no cluster: that is the restore's.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // depots live in real time

pub mod configured;
pub mod current_name;
pub mod depot;
pub mod drill_monitor;
pub mod drills;
pub mod erasure;
pub mod format;
pub mod keeper;
pub mod layout;
pub mod library;
pub mod lineage;
pub mod manifest;
pub mod origin;
pub mod pending_drill;
pub mod reached;
pub mod restore;
pub mod retention;
pub mod roots;
pub mod service;
pub mod settings;
#[cfg(test)]
mod testing;
pub mod wanted;

pub use depot::{Depot, DepotError};
pub use keeper::Keeper;
pub use layout::History;
pub use service::Service;
pub use settings::{DepotSettings, KeeperSettings, S3Settings, Secret};
