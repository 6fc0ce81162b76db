//! Enables feeds on locally led shards once all nodes support them, applies feed retention, and deletes expired
//! consumer sessions.

use std::sync::Arc;
use std::time::Duration;

use actors::level::Level;
use actors::shell::supervisor::{StopSignal, TaskError};
use actors::time::Clock;
use tokio::sync::watch;

use crate::background::BackgroundWorker;
use crate::config::ClusterConfig;
use crate::feed::{self, trimming, FeedChange};
use crate::node::peers::PeerRegistry;
use crate::storage::reserve::DiskLevel;

/// Interval between retention runs.
const RETENTION_INTERVAL: Duration = Duration::from_secs(60);
/// Between two checks for expired consumer sessions; also the timeout of their deletion.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);

pub struct FeedRetentionTask {
    pub config: ClusterConfig,
    pub peers: Arc<PeerRegistry>,
    pub clock: Arc<dyn Clock>,
    pub level: watch::Receiver<Level>,
    pub background: Arc<BackgroundWorker>,
    pub disk: Arc<crate::disk::DiskGuard>,
}

impl FeedRetentionTask {
    /// # Errors
    /// Fails if the catalog is closed.
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let mut level = self.level.clone();
        let mut trim_at = tokio::time::Instant::now() + RETENTION_INTERVAL;
        loop {
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                () = tokio::time::sleep_until(trim_at) => {
                    self.trim().await;
                    trim_at = tokio::time::Instant::now() + RETENTION_INTERVAL;
                }
                () = crate::aligned_tick::sleep(EXPIRY_INTERVAL) => {
                    self.expire_sessions().await;
                    continue;
                }
                changed = level.changed() => changed?,
            }
            if feed::are_enabled(&self.config, *level.borrow_and_update()) {
                for group in self.peers.groups() {
                    if group.shard != actors::id::ShardId::CATALOG && group.role().leading {
                        feed::enable(&group).await;
                    }
                }
            }
        }
    }

    /// Sessions exist only from [`Level::CONSUMER_SESSIONS`] on, so nothing is proposed below it.
    async fn expire_sessions(&self) {
        if !self.clock.is_settled() {
            return;
        }
        let now = self.clock.now();
        let counted_from = self.config.policy.get().rules.restore().pause_end(now);
        let led = self.peers.groups().into_iter().filter(|group| group.role().leading);
        let deletions = led.map(|group| async move {
            let count = group.shared.expired_sessions(now, counted_from).len();
            let change = FeedChange::ExpireSessions { now, counted_from };
            // A failure is retried at the next check.
            if count > 0 && group.change_feeds(&change).await.is_ok() {
                tracing::info!(shard = %group.shard, count, "deleted expired consumer sessions");
            }
        });
        let deletions = futures::future::join_all(deletions);
        let _ = tokio::time::timeout(EXPIRY_INTERVAL, deletions).await;
    }

    /// Applies retention. The limits are reduced while the disk is nearly full, because telemetry takes priority over
    /// its copy in the feed.
    async fn trim(&self) {
        if !self.clock.is_settled() {
            return;
        }
        let mut limits = self.config.feed;
        if self.disk.level() > DiskLevel::Ample {
            limits.bytes /= 8;
            limits.age /= 8;
        }
        let age_ms = u64::try_from(limits.age.as_millis()).unwrap_or(u64::MAX);
        let restore = self.config.policy.get().rules.restore();
        let now = restore.retention_time(self.clock.now(), age_ms);
        let steps = self.clock.steps();
        for group in self.peers.groups().into_iter().filter(|group| group.shared.has_feeds()) {
            let shared = group.shared.clone();
            let trimmed = self
                .background
                .call(move || trimming::trim(&shared, (now, &steps), limits))
                .await;
            match trimmed.and_then(|trimmed| trimmed) {
                Ok(bytes) => metrics::counter!("holdfast_feed_trimmed_bytes_total").increment(bytes),
                Err(error) => {
                    tracing::warn!(shard = %group.shard, %error, "failed to apply feed retention; will retry")
                }
            }
        }
    }
}
