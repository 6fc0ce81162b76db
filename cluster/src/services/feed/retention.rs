//! Enables feeds on locally led shards once all nodes support them, applies feed retention, and deletes expired
//! consumer sessions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actors::id::{ShardId, TenantId};
use actors::level::Level;
use actors::shell::supervisor::{StopSignal, TaskError};
use actors::time::Clock;
use futures::{stream, StreamExt as _};
use tokio::sync::watch;

use crate::api::{manifest_shard, ManifestHead, ManifestQuery};
use crate::background::BackgroundWorker;
use crate::config::ClusterConfig;
use crate::feed::{self, trimming, FeedChange};
use crate::node::peers::PeerRegistry;
use crate::requests::archive::ReadManifest;
use crate::requests::RpcClient;

/// Interval between retention runs.
const RETENTION_INTERVAL: Duration = Duration::from_secs(60);
/// Between two checks for expired consumer sessions; also the timeout of their deletion.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for reading the archived offsets of all tenants.
const MANIFEST_TIMEOUT: Duration = Duration::from_secs(5);

pub struct FeedRetentionTask {
    pub config: ClusterConfig,
    pub peers: Arc<PeerRegistry>,
    pub rpc: Arc<RpcClient>,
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
                    tokio::select! {
                        biased;
                        () = stop.stopped() => return Ok(()),
                        () = self.reclaim() => {}
                    }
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
                    if group.shard != ShardId::CATALOG && group.role().leading {
                        feed::enable(&group).await;
                    }
                }
            }
        }
    }

    /// Frees the packs that both their device and the feed have deleted.
    async fn reclaim(&self) {
        for group in self.peers.groups() {
            if let Err(error) = group.shared.reclaim().await {
                tracing::warn!(shard = %group.shard, %error, "failed to reclaim deleted telemetry; will retry");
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

    /// Reads the manifest of each tenant that has a local feed. The feed of a tenant that is missing is not trimmed.
    async fn read_manifests(&self, heads: &mut BTreeMap<TenantId, ManifestHead>) {
        let groups: Vec<_> = self
            .peers
            .groups()
            .into_iter()
            .map(|group| group.shared.clone())
            .collect();
        let tenants = self.background.call(move || {
            let feeds = groups
                .iter()
                .flat_map(|shared| trimming::feeds(&*shared.store.view(), shared.space()));
            feeds.flatten().map(|feed| feed.tenant).collect::<BTreeSet<_>>()
        });
        let reads = stream::iter(tenants.await.unwrap_or_default()).map(|tenant| async move {
            let (shard, query) = (manifest_shard(tenant, self.rpc.router.shard_map()), ManifestQuery::Head);
            let page = self
                .rpc
                .leader(shard, ReadManifest { shard, tenant, query }, MANIFEST_TIMEOUT)
                .await;
            page.map(|page| (tenant, page.head))
        });
        let mut reads = reads.buffer_unordered(32);
        while let Some(head) = reads.next().await {
            heads.extend(head);
        }
    }

    /// Applies retention. The limits are reduced while the disk is nearly full, because telemetry takes priority over
    /// its copy in the feed.
    async fn trim(&self) {
        if !self.clock.is_settled() {
            return;
        }
        let mut limits = self.config.feed;
        limits.is_archived &= *self.level.borrow() >= Level::ARCHIVE;
        let mut manifests = BTreeMap::new();
        if limits.is_archived {
            let _ = tokio::time::timeout(MANIFEST_TIMEOUT, self.read_manifests(&mut manifests)).await;
        }
        if self.disk.is_below_fixed_watermark() {
            limits.bytes /= 8;
            limits.age /= 8;
        }
        let age_ms = u64::try_from(limits.age.as_millis()).unwrap_or(u64::MAX);
        let restore = self.config.policy.get().rules.restore();
        let now = restore.retention_time(self.clock.now(), age_ms);
        let steps = self.clock.steps();
        for group in self.peers.groups().into_iter().filter(|group| group.shared.has_feeds()) {
            let shared = group.shared.clone();
            let offset =
                |(tenant, head): (&TenantId, &ManifestHead)| Some((*tenant, *head.retain_from.get(&group.shard)?));
            let archived = manifests.iter().filter_map(offset).collect();
            let trimmed = self
                .background
                .call(move || trimming::trim(&shared, (now, &steps), limits, &archived))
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
