//! Rebuilds a replica's lost applied state from another replica before its Raft group starts.
//!
//! This is safe under the same node id, because the votes and log are intact. The replica neither votes nor serves
//! until its state is restored.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;
use std::time::Duration;

use actors::id::{NodeId, ShardId};

use super::replicas::ReplicaManager;
use crate::raft::log;
use crate::raft::machine::GroupShared;
use crate::raft::snapshot::SnapshotReceiver;
use crate::requests::node::GetNodeReport;
use crate::requests::rebuilds::ReplicaRebuild;
use crate::requests::replicas::SendState;

/// Number of shards rebuilt concurrently.
pub const REBUILD_CONCURRENCY: usize = 2;
/// Inactivity timeout for a state transfer.
const STALL: Duration = Duration::from_secs(15);
/// If no source makes progress for this long, the state is reported as unrecoverable.
const UNRECOVERABLE_AFTER: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(50);
/// Delay after a round in which no source could send.
const ROUND_PAUSE: Duration = Duration::from_millis(300);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

impl ReplicaManager {
    /// Returns the minimum applied index if the state is behind it. Purged log entries exist nowhere else on this node.
    pub fn lacks_state(&self, shared: &GroupShared) -> io::Result<Option<u64>> {
        let purged = log::purged(&*self.log, shared.shard)?.map(|id| id.index);
        let applied = shared.with_meta(|meta| meta.applied.map(|id| id.index));
        Ok(purged.filter(|purged| applied.is_none_or(|applied| applied < *purged)))
    }

    /// Registers a pending rebuild so that it appears in the status.
    pub fn announce_rebuild(&self, shared: Arc<GroupShared>, required_index: u64) -> Arc<ReplicaRebuild> {
        tracing::warn!(shard = %shared.shard, needed = required_index, "state lost, rebuilding it from another replica");
        let rebuild = Arc::new(ReplicaRebuild {
            receiver: SnapshotReceiver::new(shared.clone(), self.snapshot_space_check(shared.shard)),
            shared,
            required_index,
            source: AtomicU64::new(0),
            has_no_source: AtomicBool::new(false),
        });
        self.peers.rebuilds.add(rebuild.clone());
        rebuild
    }

    /// Requests the state from each source in turn until one has sent it, without a deadline. The group can be opened
    /// afterwards.
    pub async fn rebuild(&self, rebuild: &ReplicaRebuild, sources: &[NodeId]) -> io::Result<()> {
        let shard = rebuild.shared.shard;
        // Without the catalog the members are unknown, but peers in the ledger may still connect.
        let peer_may_connect = shard == ShardId::CATALOG && !self.ledger.is_empty();
        if sources.iter().all(|id| *id == self.peers.me.node) && !peer_may_connect {
            return Err(self.unrecoverable_error(rebuild));
        }
        let (mut last_progress, mut since) = (None, tokio::time::Instant::now());
        while !rebuild.is_done() {
            for source in sources.iter().filter(|id| **id != self.peers.me.node) {
                let request = SendState {
                    shard,
                    to: self.peers.me.node,
                    at_least: rebuild.required_index,
                };
                match self.rpc.node(*source, request, REQUEST_TIMEOUT).await {
                    Ok(_) => self.receive(rebuild, *source).await,
                    Err(error) => tracing::debug!(%shard, source, %error, "failed to request state from a peer"),
                }
                if rebuild.is_done() {
                    break;
                }
            }
            if rebuild.is_done() {
                break;
            }
            let progress = self.source_progress(rebuild, sources).await;
            if progress != last_progress || progress.is_none() {
                (last_progress, since) = (progress, tokio::time::Instant::now());
            }
            let is_unrecoverable = since.elapsed() > UNRECOVERABLE_AFTER;
            if is_unrecoverable && !rebuild.has_no_source.swap(is_unrecoverable, Ordering::Relaxed) {
                tracing::error!(%shard, "{}", rebuild.describe());
            }
            tokio::time::sleep(ROUND_PAUSE).await;
        }
        tracing::info!(%shard, bytes = rebuild.receiver.bytes_received(), "rebuilt");
        metrics::counter!("holdfast_replicas_rebuilt_total").increment(1);
        self.peers.rebuilds.remove(shard);
        Ok(())
    }

    /// The applied index of every source, if all are too far behind. `None` otherwise, or if one does not respond.
    async fn source_progress(&self, rebuild: &ReplicaRebuild, sources: &[NodeId]) -> Option<Vec<u64>> {
        let mut indexes = Vec::new();
        for source in sources.iter().filter(|id| **id != self.peers.me.node) {
            let Ok(report) = self.rpc.node(*source, GetNodeReport, REQUEST_TIMEOUT).await else {
                return None;
            };
            let mut shards = report.shards.iter().chain(&report.catalog);
            let row = shards.find(|row| row.id == rebuild.shared.shard)?;
            indexes.push(row.applied);
        }
        indexes
            .iter()
            .all(|applied| *applied < rebuild.required_index)
            .then_some(indexes)
    }

    /// The error for lost state that has no other replica.
    fn unrecoverable_error(&self, rebuild: &ReplicaRebuild) -> io::Error {
        let (shard, needed) = (rebuild.shared.shard, rebuild.required_index);
        let applied = rebuild.shared.with_meta(crate::raft::machine::GroupMeta::applied_index);
        let dir = self.env.config.data_dir.display();
        let text = format!(
            "the state of shard {shard} in {dir} ends at entry {applied}, its log starts after entry {needed}, and no \
             other node has the entries in between: data was lost, or the directory was copied while the node was \
             running. Copy the directory while the node is stopped, or take a snapshot of the whole file system"
        );
        io::Error::new(io::ErrorKind::InvalidData, text)
    }

    /// Waits until the transfer completes or stalls.
    async fn receive(&self, rebuild: &ReplicaRebuild, source: NodeId) {
        rebuild.source.store(source, Ordering::Relaxed);
        let (mut seen, mut idle) = (rebuild.receiver.bytes_received(), Duration::ZERO);
        while !rebuild.is_done() && idle < STALL {
            tokio::time::sleep(POLL).await;
            let now = rebuild.receiver.bytes_received();
            idle = if now == seen { idle + POLL } else { Duration::ZERO };
            seen = now;
        }
        rebuild.source.store(0, Ordering::Relaxed);
    }
}
