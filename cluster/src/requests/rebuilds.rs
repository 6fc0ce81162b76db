//! Tracks the replicas of this node that are being rebuilt from a peer's snapshot.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use actors::id::{NodeId, ShardId};
use bytes::Bytes;

use crate::api::ShardGroupStatus;
use crate::raft::machine::GroupShared;
use crate::raft::rpc;
use crate::raft::snapshot::{SnapshotReceiver, SnapshotTarget};

/// A replica that is being rebuilt or is queued for it.
pub struct ReplicaRebuild {
    pub shared: Arc<GroupShared>,
    pub receiver: SnapshotReceiver,
    /// The index that the state must reach. Earlier entries are no longer in this node's log.
    pub required_index: u64,
    /// The sending node, or 0 if there is none yet.
    pub source: AtomicU64,
    /// All other replicas are reachable, and none of them has the required state.
    pub has_no_source: AtomicBool,
}

impl ReplicaRebuild {
    pub fn is_done(&self) -> bool {
        self.shared.with_meta(|meta| meta.applied.map(|id| id.index)) >= Some(self.required_index)
    }

    pub fn describe(&self) -> String {
        match self.source.load(Ordering::Relaxed) {
            0 if self.has_no_source.load(Ordering::Relaxed) => format!(
                "rebuilding: its state was lost, and no other replica has state up to entry {}. The data directories \
                 may have been copied while the nodes were running; copy them while the nodes are stopped",
                self.required_index
            ),
            0 => "rebuilding: its state was lost, waiting for another replica to send it".to_owned(),
            source => format!(
                "rebuilding: its state was lost, node {source} has sent {:.1} MiB",
                self.receiver.bytes_received() as f64 / f64::from(1 << 20)
            ),
        }
    }
}

/// The replicas of this node that are being rebuilt.
#[derive(Default)]
pub struct RebuildRegistry {
    running: Mutex<BTreeMap<ShardId, Arc<ReplicaRebuild>>>,
}

impl RebuildRegistry {
    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<ShardId, Arc<ReplicaRebuild>>> {
        self.running.lock().expect("lock is not poisoned")
    }

    pub fn add(&self, rebuild: Arc<ReplicaRebuild>) {
        let mut running = self.lock();
        running.insert(rebuild.shared.shard, rebuild);
        metrics::gauge!("holdfast_replicas_rebuilding").set(running.len() as f64);
    }

    pub fn remove(&self, shard: ShardId) {
        let mut running = self.lock();
        running.remove(&shard);
        metrics::gauge!("holdfast_replicas_rebuilding").set(running.len() as f64);
    }

    pub fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// Handles one snapshot message. Returns `None` if this shard is not being rebuilt.
    pub fn serve(
        &self,
        shard: ShardId,
        from: NodeId,
        kind: u8,
        body: Bytes,
    ) -> Option<impl std::future::Future<Output = Bytes> + Send + 'static> {
        let rebuild = self.lock().get(&shard).filter(|_| rpc::is_snapshot(kind)).cloned()?;
        Some(async move {
            if kind == rpc::KIND_SNAPSHOT_END {
                return rebuild.receiver.install(SnapshotTarget::Store, from, body).await;
            }
            // Chunks are pipelined, so they must be queued before the first await to stay in order.
            let target = rebuild.clone();
            let reply = rebuild
                .shared
                .background
                .call(move || target.receiver.store(from, kind, body))
                .await;
            rebuild.receiver.wait_for_store().await;
            reply.unwrap_or_else(|_| SnapshotReceiver::busy())
        })
    }

    /// Returns the status of each replica that is being rebuilt.
    pub fn status(&self) -> Vec<ShardGroupStatus> {
        let running = self.lock();
        let rows = running.iter().map(|(shard, rebuild)| ShardGroupStatus {
            applied: rebuild.shared.with_meta(crate::raft::machine::GroupMeta::applied_index),
            fault: Some(rebuild.describe()),
            ..ShardGroupStatus::unknown(*shard)
        });
        rows.collect()
    }
}
