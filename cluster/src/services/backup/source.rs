//! Reads backup data from the Raft groups that this node leads.

use std::io;
use std::sync::Arc;

use actors::id::ShardId;

use super::{FullBackup, PlainLogEntry, RaftPosition};
use crate::catalog::{erasures, ErasedDevice};
use crate::node::replicas::run_on;
use crate::node::running::RunningNode;
use crate::raft::group::{seeded, RaftGroup};

/// Read access to a node's Raft groups for backups. Cheap to clone, and usable from any thread.
#[derive(Clone)]
pub struct BackupSource {
    running: Arc<RunningNode>,
}

impl BackupSource {
    pub(crate) fn new(running: Arc<RunningNode>) -> Self {
        Self { running }
    }

    /// The number of shards, excluding the catalog group [`ShardId::CATALOG`].
    pub fn shards(&self) -> u16 {
        self.running.config.shards
    }

    /// The groups that this node believes it leads, possibly including the catalog.
    pub fn led_groups(&self) -> Vec<ShardId> {
        let groups = self.running.peers.groups();
        let led = groups.into_iter().filter(|group| group.role().leading);
        led.map(|group| group.shard).collect()
    }

    /// A log position that covers every write acknowledged before this call. `None` if this node does not lead the
    /// group.
    pub async fn committed_position(&self, shard: ShardId) -> Option<RaftPosition> {
        let group = self.group(shard)?;
        let arbiter = self.running.arbiter_handles.first()?;
        let task = seeded(u64::from(shard.0), async move {
            group.read_index().await.ok()?;
            Some(group.shared.with_meta(|meta| {
                let index = meta.applied_index();
                let term = meta.term_at(index).unwrap_or_default();
                RaftPosition { term, index }
            }))
        });
        run_on(arbiter, task).await.ok().flatten()
    }

    /// Returns consecutive committed entries after `after`: about `bytes_max` bytes, and at least one if there is any.
    /// The call also releases the entries up to `after`. If the log has been purged past `after`, the result starts at
    /// a later index.
    ///
    /// # Errors
    /// Fails on a disk error or corrupt data, or with `NotConnected` if this node has no replica of the group.
    pub fn entries(&self, shard: ShardId, after: u64, bytes_max: usize) -> io::Result<Vec<PlainLogEntry>> {
        let group = self.group(shard).ok_or_else(no_replica)?;
        group.record_log_reader(after);
        let applied = group.applied_index();
        if applied > after {
            group.log_entries(after + 1, applied + 1, bytes_max)
        } else {
            Ok(Vec::new())
        }
    }

    /// A snapshot of everything applied on this node. It holds memory and disk space until it is dropped.
    ///
    /// # Errors
    /// Same as [`Self::entries`]; `NotFound` if the group has not applied any entries yet.
    pub fn full_backup(&self, shard: ShardId) -> io::Result<FullBackup> {
        let group = self.group(shard).ok_or_else(no_replica)?;
        FullBackup::of(&group.shared, *self.running.level.borrow())
    }

    /// The erasures in this node's replica of the catalog. Blocks.
    pub fn erasures(&self) -> io::Result<Vec<ErasedDevice>> {
        let group = self.group(ShardId::CATALOG).ok_or_else(no_replica)?;
        erasures::read(&group.shared)
    }

    fn group(&self, shard: ShardId) -> Option<RaftGroup> {
        self.running
            .peers
            .groups()
            .into_iter()
            .find(|group| group.shard == shard)
    }
}

fn no_replica() -> io::Error {
    io::Error::new(io::ErrorKind::NotConnected, "this node has no replica of the shard")
}
