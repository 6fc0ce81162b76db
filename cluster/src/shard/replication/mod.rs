//! A shard's part in replicating tenants between stamps (`docs/internals/adr/0096`).
//!
//! On the active stamp, every replica appends the tenant's applied changes to a replication [`log`]. The standby's
//! leader fetches them, and proposes them and all changes of role as [`ReplicationCommand`]s. [`rows`] selects a
//! tenant's rows for the first copy and for digests, [`resync`] updates an older copy, and [`split`] divides the rows
//! between more shards. [`lineage`] relates the logs of repeated failovers. This module sends no messages.

mod command;
pub mod lineage;
pub mod log;
pub mod resync;
pub mod rows;
pub mod split;
pub mod split_copy;

pub use command::{CopyPage, ReplicationCommand, ReplicationRecord, RoleChange, SnapshotHeader};
