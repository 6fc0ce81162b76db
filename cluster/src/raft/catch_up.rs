//! Limits the work that all groups of a node do for replicas that are catching up (`docs/internals/adr/0111`).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use actors::level::CurrentLevel;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::snapshot_pacer::SnapshotPacer;
use crate::background::BackgroundWorker;

/// Unacknowledged bytes of snapshots and committed entries per peer. Without a limit, the requests of many groups time
/// out behind each other on a slow link, and are sent again forever.
const WINDOW_BYTES: usize = 4 << 20;
/// Timeouts assume that a link carries at least this much.
const BYTES_PER_SECOND_MIN: f64 = 100_000.0;
/// Concurrent snapshots to one peer.
const OUTGOING_MAX: usize = 2;
/// Concurrent snapshots from all peers. Each needs disk space for a second copy of its shard.
const INCOMING_MAX: usize = 4;
/// An incoming snapshot that has been idle for this long no longer counts.
const INCOMING_IDLE: Duration = Duration::from_secs(10);
/// For this long after space ran out, one snapshot is received at a time, so that they do not abort each other.
const LOW_SPACE_TIME: Duration = Duration::from_secs(3600);

pub struct CatchUpLimits {
    /// Reads old entries, and reads and writes snapshots.
    pub(super) worker: Arc<BackgroundWorker>,
    pub(super) level: Arc<CurrentLevel>,
    pacer: Mutex<SnapshotPacer>,
    low_space_at: Mutex<Option<Instant>>,
    peers: Mutex<BTreeMap<NodeId, PeerCatchUp>>,
    incoming: Mutex<BTreeMap<ShardId, Instant>>,
}

/// The limits for one receiving peer.
#[derive(Clone)]
pub(super) struct PeerCatchUp {
    window: Arc<Semaphore>,
    pub snapshots: Arc<Semaphore>,
}

impl CatchUpLimits {
    pub fn new(worker: Arc<BackgroundWorker>, level: Arc<CurrentLevel>, snapshot_bytes_per_second: u64) -> Arc<Self> {
        Arc::new(Self {
            worker,
            level,
            pacer: Mutex::new(SnapshotPacer::new(snapshot_bytes_per_second, Instant::now())),
            low_space_at: Mutex::default(),
            peers: Mutex::default(),
            incoming: Mutex::default(),
        })
    }

    pub(super) fn peer(&self, peer: NodeId) -> PeerCatchUp {
        let mut peers = self.peers.lock().expect("lock is not poisoned");
        let new = || PeerCatchUp {
            window: Arc::new(Semaphore::new(WINDOW_BYTES)),
            snapshots: Arc::new(Semaphore::new(OUTGOING_MAX)),
        };
        peers.entry(peer).or_insert_with(new).clone()
    }

    /// Returns when a snapshot chunk may be sent under the rate limit.
    pub(super) fn schedule_chunk(&self, bytes: usize) -> Instant {
        self.pacer
            .lock()
            .expect("lock is not poisoned")
            .schedule_chunk(bytes, Instant::now())
    }

    pub(super) fn record_commit(&self, latency: Duration, now: Instant) {
        self.pacer
            .lock()
            .expect("lock is not poisoned")
            .record_commit(latency, now);
    }

    /// Records a message of an incoming snapshot. Returns `false` if a new snapshot must wait for others.
    pub(super) fn admit_incoming(&self, shard: ShardId, is_new: bool) -> bool {
        let mut incoming = self.incoming.lock().expect("lock is not poisoned");
        incoming.retain(|other, at| *other != shard && at.elapsed() < INCOMING_IDLE);
        let low_space_at = *self.low_space_at.lock().expect("lock is not poisoned");
        let limit = if low_space_at.is_some_and(|at| at.elapsed() < LOW_SPACE_TIME) {
            1
        } else {
            INCOMING_MAX
        };
        let is_admitted = !is_new || shard == ShardId::CATALOG || incoming.len() < limit;
        if is_admitted {
            incoming.insert(shard, Instant::now());
        }
        is_admitted
    }

    pub(super) fn record_low_space(&self) {
        *self.low_space_at.lock().expect("lock is not poisoned") = Some(Instant::now());
    }

    pub(super) fn finish_incoming(&self, shard: ShardId) {
        self.incoming.lock().expect("lock is not poisoned").remove(&shard);
    }
}

impl PeerCatchUp {
    /// Waits for room in the window. The permit must be held until the request completes.
    pub async fn reserve(&self, bytes: usize) -> OwnedSemaphorePermit {
        let permit = self
            .window
            .clone()
            .acquire_many_owned(bytes.min(WINDOW_BYTES) as u32)
            .await;
        permit.expect("the semaphore is never closed")
    }

    /// The time that `bytes` may need on the link, behind the contents of the window.
    pub fn transmit_time_max(&self, bytes: usize) -> Duration {
        let queued = WINDOW_BYTES - self.window.available_permits();
        Duration::from_secs_f64((queued + bytes) as f64 / BYTES_PER_SECOND_MIN)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn limits() -> Arc<CatchUpLimits> {
        CatchUpLimits::new(Arc::new(BackgroundWorker::without_thread().0), Arc::default(), 1_000)
    }

    #[test]
    fn chunks_are_spaced_by_the_rate_limit() {
        let limits = limits();
        let first = limits.schedule_chunk(600_000);
        assert_eq!(limits.schedule_chunk(1) - first, Duration::from_secs(600));
    }

    #[test]
    fn a_full_window_delays_only_its_own_peer() {
        let limits = limits();
        let oversized = limits.peer(2).reserve(3 * WINDOW_BYTES).now_or_never().unwrap();
        let has_room = |peer| limits.peer(peer).reserve(1).now_or_never().is_some();
        assert!(!has_room(2) && has_room(3));
        assert!(limits.peer(2).transmit_time_max(0) > Duration::from_secs(40));
        drop(oversized);
        assert!(has_room(2));
    }

    #[test]
    fn a_node_receives_a_few_shards_at_a_time() {
        let limits = limits();
        let admits = |shard| limits.admit_incoming(ShardId(shard), true);
        assert_eq!([0, 1, 2, 3, 4, 3].map(admits), [true, true, true, true, false, true]);
        limits.finish_incoming(ShardId(0));
        assert!(admits(4) && admits(ShardId::CATALOG.0));
        [1, 2, 3, 4, ShardId::CATALOG.0]
            .into_iter()
            .for_each(|shard| limits.finish_incoming(ShardId(shard)));
        limits.record_low_space();
        assert_eq!([5, 6].map(admits), [true, false]);
    }
}
