//! Flushes the state store periodically, and lets the log purge up to the flushed index.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actors::id::ShardId;
use actors::shell::supervisor::{StopSignal, TaskError};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::peers::PeerRegistry;
use crate::aligned_tick;
use crate::background::BackgroundWorker;
use crate::disk::DiskGuard;
use crate::raft::log::watermarks;
use crate::storage::reserve::DiskLevel;
use crate::storage::shard_watermarks::{self, ShardWatermarks};
use crate::storage::{disk_space, log_watermark, LogStore, StateStore};
use crate::transport::{HandshakeRejection, Transport};

const TICK: Duration = Duration::from_secs(1);
/// Interval for shedding memory. After two intervals, neither an idle device's applied state nor a log entry remains
/// cached.
const SHED_MEMORY_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between free space checks. Short, because another process can fill the disk quickly.
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The same interval while the node is idle and space is ample. The log checks space itself before writing.
const IDLE_DISK_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// With less space than this, a compaction backlog could outgrow the disk within one tick.
const BYTES_PER_TICK_MAX: u64 = 1 << 30;
/// The pause after a group's write-back, as a multiple of its duration, and the limit of all pauses before one flush.
const PAUSE_FACTOR: u32 = 8;
const PAUSES_MAX: Duration = Duration::from_secs(1);
/// Upper limit for the unflushed bytes that trigger a flush. Each node uses a slightly different limit.
pub const FLUSH_BYTES: u64 = 32 * 1024 * 1024;

pub struct Flusher {
    pub peers: Arc<PeerRegistry>,
    pub log: Arc<dyn LogStore>,
    pub state: Arc<dyn StateStore>,
    pub transport: Transport,
    pub background: Arc<BackgroundWorker>,
    pub disk: Arc<DiskGuard>,
    /// Unflushed bytes that trigger an immediate flush.
    pub bytes_max: u64,
    /// Time after which anything unflushed is flushed.
    pub interval: Duration,
    /// Requests an immediate flush.
    pub flush_requested: Arc<Notify>,
    /// Divided equally among the groups.
    pub device_cache_bytes: usize,
    pub dir: PathBuf,
    /// The log watermarks at the start of the last flush.
    pub pending_watermarks: Arc<PendingWatermarks>,
}

/// Log watermarks and the number of operations submitted when they were read.
#[derive(Default)]
pub struct PendingWatermarks(Mutex<(ShardWatermarks, u64)>);

impl PendingWatermarks {
    /// Reads the current watermarks. Returns the previous ones if they are durable by now.
    fn advance(&self, log: &dyn LogStore, shards: &[ShardId]) -> std::io::Result<ShardWatermarks> {
        let now = watermarks(log, shards)?;
        let counted = log.counters();
        let mut pending_watermarks = self.0.lock().expect("lock is not poisoned");
        let (watermarks, submitted) = std::mem::replace(&mut *pending_watermarks, (now, counted.submitted));
        Ok(if counted.ops >= submitted {
            watermarks
        } else {
            ShardWatermarks::new()
        })
    }
}

impl Flusher {
    /// # Errors
    /// If a flush fails, durability is unknown and the process must exit.
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let mut waited = Duration::ZERO;
        let mut since_shed = Duration::ZERO;
        let (mut submitted, mut recorded) = (None, None);
        loop {
            let is_requested = tokio::select! {
                () = stop.stopped() => return Ok(()),
                () = self.watch_disk(&mut submitted) => false,
                () = self.flush_requested.notified() => true,
            };
            if !is_requested {
                waited += TICK;
                since_shed += TICK;
            }
            if since_shed >= SHED_MEMORY_INTERVAL {
                since_shed = Duration::ZERO;
                let groups = self.peers.groups();
                for group in &groups {
                    group.shared.resize_device_cache(self.device_cache_bytes / groups.len());
                    group.shared.evict_caches();
                    group.evict_log_cache();
                }
            }
            let buffered: usize = self.peers.groups().iter().map(|g| g.shared.buffered_bytes()).sum();
            let unflushed = self.state.unflushed_bytes().saturating_add(buffered as u64);
            self.report(unflushed);
            let is_time = is_requested || waited >= self.interval;
            let due = unflushed >= self.bytes_max.min(self.disk.pending_max()) || (is_time && unflushed > 0);
            let written = Some(self.log.durable_changes());
            if recorded != written && self.record_log_watermark().await {
                recorded = written;
            }
            // A flush that runs out of space would block state writes without any benefit.
            if due && self.disk.can_flush() {
                waited = Duration::ZERO;
                // A flush can wait for compactions for a long time.
                let watch = async {
                    loop {
                        self.watch_disk(&mut submitted).await;
                        self.report(self.state.unflushed_bytes());
                    }
                };
                tokio::select! {
                    biased;
                    flushed = self.flush_unless_disk_full() => flushed?,
                    () = watch => {}
                }
            }
        }
    }

    /// Records how much of the log is durable, as an additional check after a crash. Returns whether that succeeded.
    async fn record_log_watermark(&self) -> bool {
        let (log, dir) = (self.log.clone(), self.dir.clone());
        let recorded = self
            .background
            .call(move || log_watermark::record_unsynced(&dir, log.durable_changes()))
            .await;
        if let Ok(Err(error)) = &recorded {
            tracing::debug!(%error, "failed to record the log watermark");
        }
        matches!(recorded, Ok(Ok(())))
    }

    /// Polls free space for one tick. `submitted` is the log's operation count at the last poll.
    async fn watch_disk(&self, submitted: &mut Option<u64>) {
        let end = aligned_tick::next(TICK);
        while Instant::now() < end {
            let now = Some(self.log.counters().submitted);
            let is_idle = std::mem::replace(submitted, now) == now && self.disk.level() == DiskLevel::Ample;
            aligned_tick::sleep(if is_idle {
                IDLE_DISK_POLL_INTERVAL
            } else {
                DISK_POLL_INTERVAL
            })
            .await;
            if !is_idle && !self.disk.has_space_for(BYTES_PER_TICK_MAX) {
                self.disk.set_compaction_space(self.state.compaction_load());
            }
            self.disk.poll(self.state.unflushed_bytes());
            let is_disk_low = self.disk.level() > DiskLevel::Ample;
            let is_catching_up = self.peers.health.has(crate::fitness::UnhealthyReason::CatchingUp);
            self.peers.service.scrubbing.set_paused(is_disk_low || is_catching_up);
        }
    }

    fn report(&self, unflushed: u64) {
        metrics::gauge!("holdfast_state_unflushed_bytes").set(unflushed as f64);
        let compaction = self.state.compaction_load();
        self.disk.set_compaction_space(compaction);
        metrics::gauge!("holdfast_state_compaction_debt_bytes").set(compaction.debt_bytes as f64);
        metrics::gauge!("holdfast_state_write_stalled").set(u8::from(compaction.is_stalling_writes));
        let log = self.log.counters();
        metrics::counter!("holdfast_log_fsyncs_total").absolute(log.fsyncs);
        metrics::counter!("holdfast_log_bytes_total").absolute(log.bytes);
        for reason in HandshakeRejection::ALL {
            let refused = self.transport.counters().refused_for(reason);
            metrics::counter!("holdfast_peer_rejected_total", "reason" => reason.name()).absolute(refused);
        }
    }

    /// If the disk is full, nothing is marked durable and the log is retained. The next tick retries.
    async fn flush_unless_disk_full(&self) -> Result<(), TaskError> {
        match self.flush().await {
            Err(error) if error.downcast_ref().is_some_and(disk_space::is_full) => {
                tracing::error!(%error, "failed to flush state");
                Ok(())
            }
            outcome => outcome,
        }
    }

    /// Records the applied indexes, flushes, and only then lets openraft purge up to them.
    async fn flush(&self) -> Result<(), TaskError> {
        let groups = self.peers.groups();
        let mut applied = BTreeMap::new();
        for group in &groups {
            let started = Instant::now();
            applied.insert(group.shard, group.shared.checkpoint()?);
            // Each group takes milliseconds, and devices share this thread. A commit needs many of its turns.
            let pause = (started.elapsed() * PAUSE_FACTOR).min(PAUSES_MAX / groups.len() as u32);
            if pause < Duration::from_millis(1) {
                tokio::task::yield_now().await;
            } else {
                tokio::time::sleep(pause).await;
            }
        }
        let shards: Vec<ShardId> = groups.iter().map(|group| group.shard).collect();
        let (state, log, dir, pending_watermarks) = (
            self.state.clone(),
            self.log.clone(),
            self.dir.clone(),
            self.pending_watermarks.clone(),
        );
        self.background
            .call(move || {
                let durable = pending_watermarks.advance(&*log, &shards)?;
                state.flush()?;
                shard_watermarks::record(&dir, &durable)?;
                log_watermark::record(&dir, log.durable_changes())
            })
            .await??;
        metrics::counter!("holdfast_state_flushes_total").increment(1);
        for group in &groups {
            let note = applied.get(&group.shard).cloned().flatten();
            if group.shared.set_durable(note) {
                group.snapshot_metadata().await;
            }
        }
        Ok(())
    }
}
