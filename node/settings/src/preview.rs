//! Counts the stored data that a change of settings would delete.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::id::{NodeId, ShardId, TenantId};
use actors::time::Timestamp;
use cluster::audit::CLUSTER;
use cluster::requests::settings::{CountExcess, ExcessMeasure, ExcessQuery};
use cluster::Cluster;
use futures::future::{join_all, LocalBoxFuture};
use futures::{stream, StreamExt as _};
use node_api::settings::SettingDeletion;
use node_backup::BackupService;
use node_regions::StampService;
use tokio::time::Instant;

use crate::{SettingsPlan, SettingsSnapshot};

/// Data that expires this soon after a change leaves no time to notice a mistake, so it needs confirmation too.
const SOON_MS: u64 = 3_600_000;
const CONCURRENT_SHARDS: usize = 8;

pub struct DeletionPreview<'a> {
    pub cluster: &'a Cluster,
    pub backups: Option<&'a BackupService>,
    pub stamps: &'a StampService,
    pub snapshot: &'a SettingsSnapshot,
    pub plan: &'a SettingsPlan,
    /// The counts are lower bounds if they are not complete by then.
    pub until: Instant,
}

#[derive(Clone, Copy, Default, PartialEq)]
struct ExcessCount {
    count: u64,
    is_partial: bool,
}

impl ExcessCount {
    const UNKNOWN: Self = Self {
        count: 0,
        is_partial: true,
    };
}

impl DeletionPreview<'_> {
    /// Empty only if it is certain that nothing is deleted. The longer retention of another stamp does not count,
    /// because that stamp may be lowering it at the same time.
    pub fn deletions(&self) -> LocalBoxFuture<'_, Vec<SettingDeletion>> {
        let all = join_all(self.plan.shortened().map(|(key, limit)| self.deletion(key, limit)));
        Box::pin(async { all.await.into_iter().flatten().collect() })
    }

    async fn deletion(&self, key: &str, limit: u64) -> Option<SettingDeletion> {
        use ExcessMeasure::*;
        let by_count = async |measure, when| (self.total(key, measure).await, when);
        let (unit, (found, when)) = match key {
            "retention.telemetry_age" => ("telemetry messages", self.by_age(key, limit, TelemetryBefore).await),
            "retention.telemetry_count" => (
                "telemetry messages",
                by_count(TelemetryBeyond(limit), " as their devices send").await,
            ),
            "retention.telemetry_bytes" => (
                "bytes of telemetry",
                (self.node_excess(key, limit).await, " on the fullest node (estimated)"),
            ),
            "retention.audit_age" => ("audit records", self.by_age(key, limit, AuditBefore).await),
            "retention.audit_records" => ("audit records", by_count(AuditBeyond(limit), "").await),
            "feed.retention" => ("feed records", self.by_age(key, limit, FeedBefore).await),
            "feed.retention_bytes" => ("bytes of feed records", by_count(FeedBytesBeyond(limit), "").await),
            "messages.dead_letters_max" => ("dead letters", by_count(DeadLettersBeyond(limit), "").await),
            "messages.feedback_max" => ("feedback records", by_count(FeedbackBeyond(limit), "").await),
            "backup.retention" => ("backup objects", (self.backup_objects(limit).await?, "")),
            "messages.deliveries_max" => (
                "queued messages",
                by_count(DeliveriesFrom(limit), " at their next delivery attempt").await,
            ),
            "replication.backlog_bytes" => {
                let (count, is_partial) = self.stamps.backlog_beyond(limit).await;
                let outcome = ", so the standby cannot take over until it has a new copy";
                (
                    "bytes of unreplicated changes",
                    (ExcessCount { count, is_partial }, outcome),
                )
            }
            _ if node_config::keys::DELETE_NOTHING.contains(&key) => return None,
            _ => ("data", (ExcessCount::UNKNOWN, "")),
        };
        let detail = match (found.count, found.is_partial) {
            (0, false) => return None,
            (0, true) => format!("{key} may delete {unit}; failed to count them in time"),
            (count, false) => format!("{key} deletes {count} {unit}{when}"),
            (count, true) => format!("{key} deletes at least {count} {unit}{when}; failed to count all in time"),
        };
        Some(SettingDeletion {
            key: key.to_owned(),
            count: Some(found.count).filter(|count| *count > 0),
            unit: unit.to_owned(),
            detail,
        })
    }

    async fn by_age(
        &self,
        key: &str,
        age_ms: u64,
        measure: fn(Timestamp) -> ExcessMeasure,
    ) -> (ExcessCount, &'static str) {
        let cutoff = self.cluster.clock().now().minus_millis(age_ms);
        let expired = self.total(key, measure(cutoff)).await;
        if expired != ExcessCount::default() {
            return (expired, "");
        }
        (
            self.total(key, measure(cutoff.plus_millis(SOON_MS))).await,
            " within an hour",
        )
    }

    async fn backup_objects(&self, age_ms: u64) -> Option<ExcessCount> {
        let counting = self
            .backups?
            .count_expired(Duration::from_millis(age_ms), self.cluster.clock().now());
        let count = tokio::time::timeout_at(self.until, counting)
            .await
            .ok()
            .and_then(Result::ok);
        Some(ExcessCount {
            count: count.unwrap_or(0) as u64,
            is_partial: count.is_none(),
        })
    }

    async fn node_excess(&self, key: &str, bytes_max: u64) -> ExcessCount {
        let (shards, catalog) = (
            self.by_shard(key, ExcessMeasure::TelemetryBytes).await,
            self.cluster.catalog(),
        );
        let mut nodes = BTreeMap::<NodeId, u64>::new();
        for (shard, found) in &shards {
            for node in catalog.placement(*shard).iter().flat_map(|it| &it.holders) {
                *nodes.entry(*node).or_default() += found.count;
            }
        }
        ExcessCount {
            count: nodes.into_values().max().unwrap_or(0).saturating_sub(bytes_max),
            is_partial: shards.values().any(|found| found.is_partial),
        }
    }

    async fn total(&self, key: &str, measure: ExcessMeasure) -> ExcessCount {
        let shards = self.by_shard(key, measure).await;
        ExcessCount {
            count: shards.values().map(|found| found.count).sum(),
            is_partial: shards.values().any(|found| found.is_partial),
        }
    }

    async fn by_shard(&self, key: &str, measure: ExcessMeasure) -> BTreeMap<ShardId, ExcessCount> {
        let query = &ExcessQuery {
            measure,
            tenants: self.affected_tenants(key),
            from: None,
        };
        let shards = stream::iter(self.cluster.shard_map().shards_and_catalog());
        let counts = shards.map(|shard| async move { (shard, self.in_shard(shard, query.clone()).await) });
        counts.buffer_unordered(CONCURRENT_SHARDS).collect().await
    }

    async fn in_shard(&self, shard: ShardId, mut query: ExcessQuery) -> ExcessCount {
        let mut found = ExcessCount::UNKNOWN;
        while let Some(remaining) = self
            .until
            .checked_duration_since(Instant::now())
            .filter(|_| found.is_partial)
        {
            let Ok(page) = self
                .cluster
                .rpc()
                .leader(shard, CountExcess(shard, query.clone()), remaining)
                .await
            else {
                break;
            };
            found.count += page.count;
            found.is_partial = page.next.is_some();
            query.from = page.next;
        }
        found
    }

    fn affected_tenants(&self, key: &str) -> BTreeSet<TenantId> {
        if self.plan.owner != CLUSTER {
            return [self.plan.owner].into();
        }
        let tenants = self.cluster.tenants().borrow().clone();
        let follows = |id: &TenantId| self.snapshot.document(*id).is_ok_and(|it| !it.values.contains_key(key));
        tenants
            .all()
            .map(|tenant| tenant.id)
            .filter(follows)
            .chain([CLUSTER])
            .collect()
    }
}
