//! Schedules the unfinished erasures while this node leads the catalog, and deletes expired records. It keeps no
//! durable state.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::id::{ShardId, TenantId};
use cluster::api::{ErasureQuery, ErasureRecord, ErasureStep};
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::attempt::ErasureAttempt;
use crate::error::Result;
use crate::progress::StorageTier;
use crate::service::first_id_at;
use crate::ErasureService;

const TICK: Duration = Duration::from_secs(1);
const CONCURRENT_ATTEMPTS_MAX: usize = 4;
/// The pause between two attempts doubles after each failure, within this range.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(16);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);
pub(crate) const RECORD_RETENTION_DAYS: u64 = 90;

type ErasureKey = (TenantId, u64);

struct RetrySchedule {
    /// `None` while an attempt is running.
    due: Option<Instant>,
    pause: Duration,
}

pub(crate) async fn run(service: ErasureService) {
    let archive_lock = Mutex::new(());
    let mut schedules = BTreeMap::<ErasureKey, RetrySchedule>::new();
    let mut attempts = FuturesUnordered::new();
    // The erasures that were due at the last tick; the longest overdue is last.
    let mut queue = Vec::new();
    let mut next_tick = Instant::now();
    loop {
        while attempts.len() < CONCURRENT_ATTEMPTS_MAX {
            let Some(record) = queue.pop() else { break };
            let key = key(&record);
            schedules.entry(key).and_modify(|schedule| schedule.due = None);
            let attempt = ErasureAttempt::new(&service, record).run(&archive_lock);
            attempts.push(async move { (key, attempt.await) });
        }
        tokio::select! {
            Some((key, result)) = attempts.next() => {
                let is_healthy = result.unwrap_or_else(|error| {
                    tracing::warn!(%error, "failed to store the progress of an erasure; retrying");
                    false
                });
                if let Some(schedule) = schedules.get_mut(&key) {
                    schedule.pause = if is_healthy { PAUSE_MIN } else { PAUSE_MAX.min(schedule.pause * 2) };
                    schedule.due = Some(Instant::now() + schedule.pause);
                }
                continue;
            }
            () = tokio::time::sleep_until(next_tick) => {}
            () = service.created.notified() => {}
        }
        next_tick = cluster::aligned_tick::next(TICK);
        let led = service.cluster.led_erasures().unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read the unfinished erasures");
            None
        });
        if led.is_none() {
            attempts.clear();
        }
        queue = led.unwrap_or_default();
        report_backlog(&service, &queue);
        let (now, mut previous) = (Some(Instant::now()), std::mem::take(&mut schedules));
        for key in queue.iter().map(key) {
            schedules.insert(
                key,
                previous.remove(&key).unwrap_or(RetrySchedule {
                    due: now,
                    pause: PAUSE_MIN,
                }),
            );
        }
        queue.retain(|record| schedules[&key(record)].due.is_some_and(|due| Some(due) <= now));
        queue.sort_by_key(|record| std::cmp::Reverse(schedules[&key(record)].due));
    }
}

fn key(record: &ErasureRecord) -> ErasureKey {
    (record.subject.device.tenant, record.id)
}

fn report_backlog(service: &ErasureService, unfinished: &[ErasureRecord]) {
    let now = service.cluster.clock().now();
    let ages_ms = unfinished
        .iter()
        .map(|record| now.0.saturating_sub(record.subject.until.0));
    metrics::gauge!("holdfast_erasures_pending").set(unfinished.len() as f64);
    metrics::gauge!("holdfast_erasure_oldest_pending_seconds").set(ages_ms.max().unwrap_or(0) as f64 / 1e3);
}

/// Reopens the erasures that ran without a backup store, each time this node becomes the catalog's leader.
pub(crate) async fn complete_backup_records(service: ErasureService) {
    let (cluster, mut is_complete) = (&service.cluster, false);
    loop {
        cluster::aligned_tick::sleep(TICK).await;
        let is_leader = cluster.leader(ShardId::CATALOG) == Some(cluster.gateway().node) && cluster.caught_up();
        if !is_leader || is_complete {
            is_complete &= is_leader;
            continue;
        }
        is_complete = true;
        let tenants = cluster.tenants().borrow().clone();
        for tenant in tenants.all() {
            let reopened = service.reopen(tenant.id, &[StorageTier::Backups], |progress| {
                progress.had_no_backup_store
            });
            if let Err(error) = reopened.await {
                tracing::warn!(%error, "failed to find the erasures that the backup store lacks; retrying");
                is_complete = false;
                break;
            }
        }
    }
}

pub(crate) async fn expire_records(service: ErasureService) {
    let cluster = &service.cluster;
    loop {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
        if !service.is_supported() || cluster.leader(ShardId::CATALOG) != Some(cluster.gateway().node) {
            continue;
        }
        let tenants = cluster.tenants().borrow().clone();
        for tenant in tenants.all() {
            if let Err(error) = expire_tenant(&service, tenant.id).await {
                tracing::warn!(%error, "failed to delete expired erasure records; retrying in an hour");
            }
        }
    }
}

async fn expire_tenant(service: &ErasureService, tenant: TenantId) -> Result<()> {
    let cluster = &service.cluster;
    let cutoff = cluster.clock().now().minus_millis(RECORD_RETENTION_DAYS * 86_400_000);
    let query = ErasureQuery {
        tenant,
        id_max: first_id_at(cutoff),
        only_unfinished: false,
        limit: 10_000,
    };
    for record in service.read(query).await? {
        if record.finished_at.is_some_and(|at| at < cutoff) {
            cluster
                .apply_erasure_step(ShardId::CATALOG, ErasureStep::DeleteRecord(tenant, record.id))
                .await?;
        }
    }
    Ok(())
}
