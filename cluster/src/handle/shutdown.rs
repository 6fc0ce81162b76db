//! Stops the local node.

use std::sync::atomic::Ordering;
use std::time::Duration;

use actors::id::ShardId;
use tokio::time::Instant;

use super::Cluster;
use crate::fitness::UnhealthyReason;
use crate::raft::log::watermarks;
use crate::storage::{log_watermark, shard_watermarks};

/// Time allowed for in-flight peer requests to finish before their groups shut down.
const PEER_REQUEST_GRACE: Duration = Duration::from_millis(50);

/// Cancels compactions when it is dropped. The exit of the process would otherwise wait for them, which can take minutes.
struct CompactionCanceller(Cluster);

impl Drop for CompactionCanceller {
    fn drop(&mut self) {
        self.0.running.state.cancel_background_work();
    }
}

impl Cluster {
    /// Returns a guard to hold for as long as the node runs, however it ends.
    pub fn exit_guard(&self) -> impl Drop + use<> {
        CompactionCanceller(self.clone())
    }

    /// Transfers leaderships, flushes pending state and closes the stores. Idempotent.
    pub async fn shutdown(&self, deadline: Duration) {
        let running = &self.running;
        let end = Instant::now() + deadline;
        running.leader_balancer.leaving.store(true, Ordering::Release);
        running
            .peers
            .health
            .report(UnhealthyReason::Stopping, Some(String::new()));
        // Injected faults must not block shutdown.
        running.faults.heal_all();
        let peers = &running.peers;
        let has_successor = || {
            peers
                .connected()
                .iter()
                .any(|id| !peers.has_issue(*id, UnhealthyReason::Stopping))
        };
        while has_successor() && !running.leader_balancer.leads_nothing() && Instant::now() + deadline / 2 < end {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        running.stop.send_replace(true);
        if let Some(supervisor) = running.supervisor.lock().await.take() {
            supervisor.stop(Duration::from_secs(2)).await;
        }
        running.replicas.stop_all(Duration::from_secs(2)).await;
        let groups = running.peers.groups();
        let shards: Vec<ShardId> = groups.iter().map(|group| group.shard).collect();
        // Unregister the groups first, so that late requests do not cause spurious errors.
        shards.iter().for_each(|shard| running.peers.remove(*shard));
        running.transport.shutdown();
        tokio::time::sleep(PEER_REQUEST_GRACE).await;
        for group in groups {
            group.shutdown().await;
        }
        let dir = running.config.data_dir.clone();
        let (state, log) = (running.state.clone(), running.log.clone());
        let closed = running.background.call(move || {
            // The flush only shortens log replay at the next start.
            let flushed = state.flush();
            log.close();
            log_watermark::record(&dir, log.durable_changes())?;
            // Reads include queued operations. A watermark ahead of the disk would quarantine the node.
            let counters = log.counters();
            if counters.ops < counters.submitted {
                tracing::warn!("the log closed with unwritten operations");
                return flushed;
            }
            shard_watermarks::record(&dir, &watermarks(&*log, &shards)?).and(flushed)
        });
        if let Ok(Err(error)) = closed.await {
            tracing::warn!(%error, "failed to flush state; the next start will replay the log");
        }
        for arbiter in std::mem::take(&mut *running.arbiters.lock().expect("lock is not poisoned")) {
            arbiter.stop();
        }
        running.lock.lock().expect("lock is not poisoned").take();
    }
}
