//! Has the shards that are led here write feeds once everybody can read them, and lets old records go.

use std::sync::Arc;
use std::time::Duration;

use actors::level::Level;
use actors::shell::supervisor::{StopSignal, TaskError};
use actors::time::Clock;
use tokio::sync::watch;

use super::peers::Peers;
use crate::background::Background;
use crate::config::ClusterConfig;
use crate::feed::{self, trimming};
use crate::storage::reserve::DiskLevel;

/// Between two looks at what is too old.
const LOOK_EVERY: Duration = Duration::from_secs(60);

pub struct FeedKeeper {
    pub config: ClusterConfig,
    pub peers: Arc<Peers>,
    pub clock: Arc<dyn Clock>,
    pub level: watch::Receiver<Level>,
    pub background: Arc<Background>,
    pub disk: Arc<crate::disk::DiskGuard>,
}

impl FeedKeeper {
    /// # Errors
    /// The catalog is closed.
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let mut level = self.level.clone();
        loop {
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                () = tokio::time::sleep(LOOK_EVERY) => self.trim().await,
                changed = level.changed() => changed?,
            }
            if feed::are_written(&self.config, *level.borrow_and_update()) {
                for group in self.peers.groups() {
                    if group.shard != actors::id::ShardId::CATALOG && group.role().leading {
                        feed::begin(&group).await;
                    }
                }
            }
        }
    }

    /// While the disk is nearly full, less is kept: telemetry is worth more than its copy.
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
                Err(error) => tracing::warn!(shard = %group.shard, %error, "old records of feeds are kept for now"),
            }
        }
    }
}
