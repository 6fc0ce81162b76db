//! The archive's background work. Each node flushes the shards that it leads. The leader of the shard that stores a
//! tenant's manifest also maintains its files. The activities run independently, so that a hung store delays no metric.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::id::{ShardId, TenantId};
use actors::level::Level;
use cluster::api::FeedExtent;
use tokio::time::Instant;

use crate::error::{ArchiveError, Result};
use crate::flush::BATCH_BYTES;
use crate::health::{StoreInventory, ACCESS};
use crate::tenant::TenantArchive;
use crate::worker::TaskPriority;
use crate::Archive;

const TICK: Duration = Duration::from_secs(5);
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(60);
const INVENTORY_INTERVAL: Duration = Duration::from_secs(10);
const LAG_INTERVAL: Duration = Duration::from_secs(15);
/// `archive.delete_after` may be shortened at any time.
const CLEANUP_INTERVAL_MAX: Duration = Duration::from_secs(900);
/// Assumed until the first flush.
const ROW_BYTES: u64 = 256;
/// Saturated CPUs leave a few percent of their time to a low priority, which is enough for fewer messages.
const LOW_PRIORITY_MESSAGES_PER_SEC_MAX: u64 = 1_000;

pub async fn run(archive: Archive) {
    let settings = &archive.context.settings;
    let at_most = |interval: Duration| settings.flush_interval.min(interval);
    let (started, mut flushes) = (Instant::now(), BTreeMap::<TenantId, FlushState>::new());
    let flush = repeat(&archive, "flush", at_most(TICK), async |tenant: &TenantArchive| {
        // The first flush is early, so that frequent restarts cannot postpone it.
        let first = FlushState {
            started,
            due: started + at_most(MAINTENANCE_INTERVAL),
            priority: TaskPriority::Low,
            pending: BTreeMap::new(),
        };
        if !flushes.contains_key(&tenant.id) {
            flushes.retain(|id, _| tenant.cluster().tenant_name(*id).is_some());
        }
        flushes.entry(tenant.id).or_insert(first).step(&archive, tenant).await
    });
    let maintain = repeat(
        &archive,
        "maintenance",
        at_most(MAINTENANCE_INTERVAL),
        async |tenant: &TenantArchive| {
            if tenant.is_coordinator() && tenant.needs_maintenance().await? {
                tenant.maintain(false).await?;
            }
            Ok(false)
        },
    );
    let checkpoint = repeat(
        &archive,
        "checkpoint",
        MAINTENANCE_INTERVAL,
        async |tenant: &TenantArchive| {
            // Maintenance ends with a checkpoint, but can take long.
            if tenant.is_coordinator() && !tenant.is_published(&*tenant.manifest().await?) {
                tenant.publish().await?;
            }
            Ok(false)
        },
    );
    let policy = archive.context.cluster.policy();
    let clean_up = repeat(
        &archive,
        "cleanup",
        (policy.retention().limits.replaced_file_age / 4).min(CLEANUP_INTERVAL_MAX),
        async |tenant: &TenantArchive| {
            let retention = policy.retention();
            if tenant.is_coordinator() && retention.may_delete() {
                tenant
                    .clean_up(retention.limits.replaced_file_age.as_millis() as u64)
                    .await?;
                tenant.folder().await?.delete_incomplete_uploads().await;
            }
            Ok(false)
        },
    );
    let measure = repeat(&archive, "lag", at_most(LAG_INTERVAL), export_metrics);
    // An adoption through another node ends the pause, also if this node has nothing to write.
    let resume = repeat(&archive, "ownership", TICK, async |tenant: &TenantArchive| {
        if tenant.is_paused() {
            tenant.check_ownership().await?;
        }
        Ok(false)
    });
    // Requests to the store cost money, so it is checked only until a known failure ends.
    let check_access = repeat(&archive, ACCESS, TICK, async |tenant: &TenantArchive| {
        settings.worker.path()?;
        let has_failed = tenant.health.borrow().failures.contains_key(ACCESS);
        if !has_failed {
            return Ok(false);
        }
        match tenant.check_access().await {
            Ok(()) | Err(ArchiveError::Paused(_)) => Ok(false),
            Err(error) => Err(error),
        }
    });
    let stop_workers = async {
        loop {
            tokio::time::sleep(TICK).await;
            archive.context.idle_workers.stop_unused();
        }
    };
    let mut inventories = BTreeMap::<TenantId, StoreInventory>::new();
    let compare = repeat(
        &archive,
        "inventory",
        at_most(INVENTORY_INTERVAL),
        async |tenant: &TenantArchive| {
            if !inventories.contains_key(&tenant.id) {
                inventories.retain(|id, _| tenant.cluster().tenant_name(*id).is_some());
            }
            let inventory = inventories.entry(tenant.id).or_insert_with(StoreInventory::new);
            inventory.step(tenant).await.map(|()| false)
        },
    );
    futures::join!(
        stop_workers,
        flush,
        maintain,
        checkpoint,
        clean_up,
        measure,
        resume,
        check_access,
        compare
    );
}

/// Runs `step` for each tenant in turn. The next round starts at once if a step returns `true`, and early if one failed.
async fn repeat(
    archive: &Archive,
    activity: &'static str,
    interval: Duration,
    mut step: impl AsyncFnMut(&TenantArchive) -> Result<bool>,
) {
    let (cluster, mut pause) = (&archive.context.cluster, interval);
    loop {
        tokio::time::sleep(std::mem::replace(&mut pause, interval)).await;
        if cluster.level() < Level::ARCHIVE || !cluster.caught_up() {
            continue;
        }
        let tenants = cluster.tenants().borrow().clone();
        let complete = tenants
            .all()
            .filter(|record| tenants.stamps().phase(record.id).has_complete_copy());
        for tenant in complete.filter_map(|record| archive.tenant(record.id).ok()) {
            let result = step(&tenant).await;
            match result {
                Ok(true) => pause = Duration::ZERO,
                Ok(false) => {}
                Err(_) => pause = pause.min(MAINTENANCE_INTERVAL),
            }
            let failure = result.err().filter(|error| !matches!(error, ArchiveError::Conflict));
            tenant.record_outcome(activity, failure).await;
        }
    }
}

struct FlushState {
    /// The start of the latest flush, or of the scheduler.
    started: Instant,
    due: Instant,
    priority: TaskPriority,
    /// The rest of the current flush. Every shard reaches its extent before the next one starts.
    pending: BTreeMap<ShardId, FeedExtent>,
}

impl FlushState {
    /// Flushes at most one batch, and returns whether more is pending.
    async fn step(&mut self, archive: &Archive, tenant: &TenantArchive) -> Result<bool> {
        let (mut ends, manifest) = (tenant.cluster().led_telemetry_ends(tenant.id), tenant.cached_manifest());
        ends.retain(|(shard, end)| manifest.is_behind(*shard, *end));
        self.pending.retain(|shard, _| ends.iter().any(|(led, _)| led == shard));
        if self.pending.is_empty() {
            let offset = |shard| manifest.positions.get(shard).map_or(0, |position| position.offset);
            let records: u64 = ends.iter().map(|(shard, end)| end.saturating_sub(offset(shard))).sum();
            let bytes = records.saturating_mul(tenant.health.borrow().row_bytes.unwrap_or(ROW_BYTES));
            // Waiting would count as a recovery.
            let is_due = Instant::now() >= self.due || tenant.has_failed_to_flush();
            if ends.is_empty() || (!is_due && bytes < BATCH_BYTES * 3 / 4) || tenant.awaits_copied_files(&manifest) {
                return Ok(false);
            }
            self.pending = tenant.extents(ends.iter().map(|(shard, _)| *shard).collect()).await?;
            let (interval, lag_seconds) = (
                tenant.context.settings.flush_interval,
                tenant.health.borrow().lag_seconds,
            );
            self.priority = flush_priority(records, self.started.elapsed(), lag_seconds, interval);
            (self.started, self.due) = (Instant::now(), Instant::now() + interval);
        }
        let (mut pending, priority) = (self.pending.clone(), self.priority);
        let flush = archive.run_at(priority, tenant.id, move |tenant| async move {
            let flushed = tenant
                .flush_batch(&mut pending, priority, &mut Default::default())
                .await;
            flushed.map(|()| pending)
        });
        self.pending = flush.await?;
        Ok(!self.pending.is_empty())
    }
}

/// A flush competes with device traffic only if it might not keep up otherwise. `messages` arrived during `elapsed`.
fn flush_priority(messages: u64, elapsed: Duration, lag_seconds: u64, interval: Duration) -> TaskPriority {
    let is_busy = messages / elapsed.as_secs().max(1) > LOW_PRIORITY_MESSAGES_PER_SEC_MAX;
    if is_busy || Duration::from_secs(lag_seconds) > interval.max(TICK) * 2 {
        TaskPriority::Normal
    } else {
        TaskPriority::Low
    }
}

/// If the manifest cannot be read, the lag is measured against the cached one, so that it keeps growing.
async fn export_metrics(tenant: &TenantArchive) -> Result<bool> {
    let (ends, mut manifest) = (tenant.cluster().led_telemetry_ends(tenant.id), tenant.cached_manifest());
    if ends
        .iter()
        .any(|(shard, end)| *end > 0 && manifest.is_behind(*shard, *end))
    {
        manifest = tenant.manifest().await.unwrap_or(manifest);
    }
    let set = |name: &'static str, value: u64| metrics::gauge!(name, "tenant" => tenant.name.clone()).set(value as f64);
    set("holdfast_archive_paused", u64::from(tenant.is_paused()));
    set("holdfast_archive_failing", u64::from(tenant.own_failure().is_some()));
    set("holdfast_archive_damaged_files", tenant.own_damage().damaged_files());
    let is_coordinator = tenant.is_coordinator();
    let held = tenant.held_expiry(&manifest).into_iter().map(|held| held.expires.files);
    let reported = |value: u64| if is_coordinator { value } else { 0 };
    set("holdfast_archive_held_files", reported(held.sum()));
    set(
        "holdfast_archive_pending_deletions",
        reported(tenant.pending_deletions(&manifest)),
    );
    let lacks_history = tenant.lacks_history(&manifest);
    set("holdfast_archive_history_incomplete", reported(lacks_history.into()));
    set("holdfast_archive_files", reported(manifest.files.len() as u64));
    let (bytes, meter) = (
        reported(manifest.files.summary().bytes),
        tenant.cluster().quotas().meter(tenant.id),
    );
    set("holdfast_archive_bytes", bytes);
    meter.slis.gauges().archive_bytes = (is_coordinator && manifest.head.revision > 0).then_some(bytes);
    let (_, seconds) = tenant.lag(&manifest, &ends).await?;
    set("holdfast_archive_lag_seconds", seconds);
    meter.slis.gauges().archive_lag = Some(Duration::from_secs(seconds));
    tenant.health.send_modify(|health| health.lag_seconds = seconds);
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_busy_or_lagging_archive_flushes_at_normal_priority() {
        let interval = Duration::from_secs(600);
        for (messages, lag_seconds, expected) in [
            (600_000, 620, TaskPriority::Low),
            (6_000_000, 620, TaskPriority::Normal),
            (100, 1_300, TaskPriority::Normal),
        ] {
            assert_eq!(flush_priority(messages, interval, lag_seconds, interval), expected);
        }
    }
}
