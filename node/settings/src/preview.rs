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
use node_config::keys::{self, KeyScope};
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
    /// Empty only if it is certain that nothing is deleted.
    pub fn deletions(&self) -> LocalBoxFuture<'_, Vec<SettingDeletion>> {
        let all = join_all(self.plan.shortened().map(|(key, limit)| self.deletion(key, limit)));
        Box::pin(async { all.await.into_iter().flatten().collect() })
    }

    async fn deletion(&self, key: &str, limit: u64) -> Option<SettingDeletion> {
        use ExcessMeasure::*;
        let by_count = async |measure: fn(u64) -> ExcessMeasure, when| (self.total(key, limit, &measure).await, when);
        let (unit, (found, when)) = match key {
            "retention.telemetry_age" => ("telemetry messages", self.by_age(key, limit, TelemetryBefore).await),
            "retention.telemetry_count" => (
                "telemetry messages",
                by_count(TelemetryBeyond, " as their devices send").await,
            ),
            "retention.telemetry_bytes" => (
                "bytes of telemetry",
                (self.node_excess(key, limit).await, " on the fullest node (estimated)"),
            ),
            "retention.audit_age" => ("audit records", self.by_age(key, limit, AuditBefore).await),
            "retention.audit_records" => ("audit records", by_count(AuditBeyond, "").await),
            "feed.retention" => ("feed records", self.by_age(key, limit, FeedBefore).await),
            "feed.retention_bytes" => ("bytes of feed records", by_count(FeedBytesBeyond, "").await),
            "messages.dead_letters_max" => ("dead letters", by_count(DeadLettersBeyond, "").await),
            "messages.feedback_max" => ("feedback records", by_count(FeedbackBeyond, "").await),
            "backup.retention" => ("backup objects", (self.backup_objects(limit).await?, "")),
            "messages.deliveries_max" => (
                "queued messages",
                by_count(DeliveriesFrom, " at their next delivery attempt").await,
            ),
            "replication.backlog_bytes" => {
                let (count, is_partial) = self.stamps.backlog_beyond(limit).await;
                let outcome = ", so the standby cannot take over until it has a new copy";
                (
                    "bytes of unreplicated changes",
                    (ExcessCount { count, is_partial }, outcome),
                )
            }
            // These limit future messages and sessions, or copies of data that remains.
            "archive.delete_after" | "limits.session_expiry_max" | "messages.ttl" | "messages.ttl_max" => return None,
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
        let now = self.cluster.clock().now();
        let expired = self
            .total(key, age_ms, &|age_ms| measure(now.minus_millis(age_ms)))
            .await;
        if expired != ExcessCount::default() {
            return (expired, "");
        }
        let soon = |age_ms| measure(now.plus_millis(SOON_MS).minus_millis(age_ms));
        (self.total(key, age_ms, &soon).await, " within an hour")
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
        let tenants = self.affected_tenants(key, bytes_max).into_values().flatten().collect();
        let shards = self.by_shard(tenants, ExcessMeasure::TelemetryBytes).await;
        let catalog = self.cluster.catalog();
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

    async fn total(&self, key: &str, limit: u64, measure: &dyn Fn(u64) -> ExcessMeasure) -> ExcessCount {
        let mut total = ExcessCount::default();
        for (limit, tenants) in self.affected_tenants(key, limit) {
            for found in self.by_shard(tenants, measure(limit)).await.into_values() {
                total.count += found.count;
                total.is_partial |= found.is_partial;
            }
        }
        total
    }

    async fn by_shard(&self, tenants: BTreeSet<TenantId>, measure: ExcessMeasure) -> BTreeMap<ShardId, ExcessCount> {
        let query = &ExcessQuery {
            measure,
            tenants,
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

    /// The tenants whose retention becomes shorter, by their new limit. That of another stamp can exceed `limit`.
    fn affected_tenants(&self, key: &str, limit: u64) -> BTreeMap<u64, BTreeSet<TenantId>> {
        let mut affected = BTreeMap::from([(limit, BTreeSet::from([self.plan.owner]))]);
        if self.plan.owner != CLUSTER {
            return affected;
        }
        let change = self.plan.changes.iter().find(|it| it.key == key);
        let of_tenants = keys::find(key).filter(|key| key.scope == KeyScope::Tenant);
        let before = of_tenants.and_then(|key| key.value_type.magnitude(change?.from.as_ref()?));
        let tenants = self.cluster.tenants().borrow().clone();
        let follows = |id: &TenantId| self.snapshot.document(*id).is_ok_and(|it| !it.values.contains_key(key));
        for tenant in tenants.all().map(|tenant| tenant.id).filter(follows) {
            let elsewhere = of_tenants.and_then(|_| self.snapshot.stamp_limit(Some(tenant), key));
            let after = elsewhere.map_or(limit, |(other, _)| other.max(limit));
            if before.is_none_or(|before| after < before) {
                affected.entry(after).or_default().insert(tenant);
            }
        }
        affected
    }
}
