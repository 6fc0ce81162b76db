//! Reads what a node has for backups: of the groups that it leads.

use std::io;
use std::sync::Arc;

use actors::id::ShardId;

use super::{FullBackup, PlainLogEntry, RaftPosition};
use crate::catalog::{erasures, ErasedDevice};
use crate::node::replicas::run_on;
use crate::node::start::RunningNode;
use crate::raft::group::{seeded, RaftGroup};

/// A node's groups, read for backups. Cheap to clone, usable from any thread.
#[derive(Clone)]
pub struct BackupSource {
    running: Arc<RunningNode>,
}

impl BackupSource {
    pub(crate) fn new(running: Arc<RunningNode>) -> Self {
        Self { running }
    }

    /// Number of shards; the catalog's group, [`ShardId::CATALOG`], is not counted.
    pub fn shards(&self) -> u16 {
        self.running.config.shards
    }

    /// The groups that this node leads, as far as it knows, the catalog's among them.
    pub fn led_groups(&self) -> Vec<ShardId> {
        let groups = self.running.peers.groups();
        let led = groups.into_iter().filter(|group| group.role().leading);
        led.map(|group| group.shard).collect()
    }

    /// How far the group's log had come when this was asked: everything that was acknowledged before lies at or before
    /// it. `None`: this node does not lead the group.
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

    /// Committed entries behind `after`, which nobody will ask for again; consecutive, up to about `bytes_max` bytes and at least one if there is any.
    /// The first is not the next one if the log no longer reaches that far back.
    ///
    /// # Errors
    /// The disk failed or holds damaged bytes; `NotConnected`: this node has no replica of the group.
    pub fn entries(&self, shard: ShardId, after: u64, bytes_max: usize) -> io::Result<Vec<PlainLogEntry>> {
        let group = self.group(shard).ok_or_else(no_replica)?;
        group.record_log_reader(after);
        let applied = group.applied_index();
        match applied > after {
            true => group.log_entries(after + 1, applied + 1, bytes_max),
            false => Ok(Vec::new()),
        }
    }

    /// A view of everything that is applied here. Costs memory and disk for as long as it is kept.
    ///
    /// # Errors
    /// As [`Self::entries`]; `NotFound` for a group to which nothing has happened yet.
    pub fn full_backup(&self, shard: ShardId) -> io::Result<FullBackup> {
        let group = self.group(shard).ok_or_else(no_replica)?;
        FullBackup::of(&group.shared, *self.running.level.borrow())
    }

    /// The erasures in this node's replica of the catalog. Blocks.
    ///
    /// # Errors
    /// As [`Self::entries`].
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
