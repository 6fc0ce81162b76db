//! This node's replicas, as the feature crates read and change them without access to Raft.

mod catalog;
mod shard;

pub use catalog::LocalCatalog;
pub use shard::LocalShard;

pub use crate::catalog::stamp_changes::FailoverBaseline;
pub use crate::feed::ShardCommand;
pub use crate::shard::batch::{items as batch_items, ShardBatchItem};
pub use crate::shard::metering::{billed_device, is_activity};
pub use crate::shard::outbox::{OutboxReader, OutboxRow};
pub use crate::shard::replication::lineage::{LogLineage, UnreplicatedRange};
pub use crate::shard::replication::resync::{
    compress, decompress, BlockContents, BlockPage, Differences, NameRange, StagedEnd,
};
pub use crate::shard::replication::rows::TenantSnapshot;
pub use crate::shard::replication::split::ShardSplit;
pub use crate::shard::replication::{CopyPage, ReplicationCommand, ReplicationRecord, RoleChange};
