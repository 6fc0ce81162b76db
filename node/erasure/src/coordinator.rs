//! Schedules the unfinished erasures while this node leads the catalog, and deletes expired records. It keeps no
//! durable state.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use actors::id::{ShardId, TenantId};
use cluster::api::{ErasureQuery, ErasureRecord, ErasureStep};
use cluster::fitness::UnhealthyReason;
use futures::future::{FutureExt as _, LocalBoxFuture, Shared};
use futures::stream::{FuturesUnordered, StreamExt as _};
use node_archive::ExpiredErasures;
use tokio::time::Instant;

use crate::attempt::ErasureAttempt;
use crate::creation::first_id_at;
use crate::error::Result;
use crate::progress::{ErasureProgress, StorageTier};
use crate::report::id_text;
use crate::ErasureService;

const TICK: Duration = Duration::from_secs(1);
/// A tenant has a limit of its own, so that its erasures cannot occupy all attempts.
const TENANT_ATTEMPTS_MAX: usize = 4;
/// Beyond this number, only a tenant without a running attempt starts one.
const CONCURRENT_ATTEMPTS_MAX: usize = 16;
/// The pause between two attempts doubles after each failure, within this range.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(16);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);
pub(crate) const RECORD_RETENTION_DAYS: u64 = 90;

type ErasureKey = (TenantId, u64);

struct RetrySchedule<'a> {
    /// `None` while an attempt is running.
    due: Option<Instant>,
    pause: Duration,
    /// Completes once the archive lists the tenant's erasures that were first seen together with this one.
    announced: Shared<LocalBoxFuture<'a, ()>>,
}

pub(crate) async fn run(service: ErasureService) {
    let service = &service;
    let mut schedules = BTreeMap::<ErasureKey, RetrySchedule<'_>>::new();
    let (mut attempts, mut running) = (FuturesUnordered::new(), BTreeMap::<TenantId, usize>::new());
    // The erasures that were due at the last tick; the longest overdue is first.
    let mut queues = BTreeMap::<TenantId, VecDeque<ErasureRecord>>::new();
    let mut next_tick = Instant::now();
    loop {
        for (tenant, queue) in &mut queues {
            let running = running.entry(*tenant).or_default();
            while *running == 0 || (*running < TENANT_ATTEMPTS_MAX && attempts.len() < CONCURRENT_ATTEMPTS_MAX) {
                let Some(record) = queue.pop_front() else { break };
                let key = key(&record);
                let Some(schedule) = schedules.get_mut(&key) else {
                    continue;
                };
                let announced = schedule.announced.clone();
                (schedule.due, *running) = (None, *running + 1);
                attempts.push(async move {
                    announced.await;
                    (key, ErasureAttempt::new(service, record).run().await)
                });
            }
        }
        tokio::select! {
            Some((key, result)) = attempts.next() => {
                let is_healthy = result.unwrap_or_else(|error| {
                    tracing::warn!(%error, "failed to store the progress of an erasure; retrying");
                    false
                });
                running.entry(key.0).and_modify(|running| *running -= 1);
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
            running.clear();
        }
        running.retain(|_, running| *running > 0);
        let mut unfinished = led.unwrap_or_default();
        report_backlog(service, &unfinished);
        let now = Instant::now();
        schedules = reschedule(service, schedules, &unfinished, now);
        unfinished.retain(|record| schedules[&key(record)].due.is_some_and(|due| due <= now));
        unfinished.sort_by_key(|record| (schedules[&key(record)].due, record.id));
        queues.clear();
        for record in unfinished {
            queues.entry(key(&record).0).or_default().push_back(record);
        }
    }
}

/// Keeps the schedules of the unfinished erasures. New ones are due at once, but are first announced to the archive.
fn reschedule<'a>(
    service: &'a ErasureService,
    mut previous: BTreeMap<ErasureKey, RetrySchedule<'a>>,
    unfinished: &[ErasureRecord],
    now: Instant,
) -> BTreeMap<ErasureKey, RetrySchedule<'a>> {
    let (mut schedules, mut new) = (BTreeMap::new(), BTreeMap::<TenantId, Vec<ErasureRecord>>::new());
    for record in unfinished {
        match previous.remove(&key(record)) {
            Some(schedule) => drop(schedules.insert(key(record), schedule)),
            None => new.entry(key(record).0).or_default().push(record.clone()),
        }
    }
    for records in new.into_values() {
        service.note_edges(&records);
        let keys: Vec<_> = records.iter().map(key).collect();
        let announce = async move {
            for record in records {
                let is_needed = !ErasureProgress::of(&record).are_done(&[StorageTier::Archive]);
                if is_needed && !service.announce(&record).await {
                    break;
                }
            }
        };
        let announced = announce.boxed_local().shared();
        for key in keys {
            let (due, pause, announced) = (Some(now), PAUSE_MIN, announced.clone());
            schedules.insert(key, RetrySchedule { due, pause, announced });
        }
    }
    schedules
}

fn key(record: &ErasureRecord) -> ErasureKey {
    (record.subject.device.tenant, record.id)
}

fn report_backlog(service: &ErasureService, unfinished: &[ErasureRecord]) {
    let (cluster, now) = (&service.cluster, service.cluster.clock().now());
    let ages_ms = unfinished
        .iter()
        .map(|record| now.0.saturating_sub(record.subject.until.0));
    let stuck = unfinished
        .iter()
        .filter_map(|record| Some((key(record), service.stuck_reason(record)?)));
    let stuck: Vec<_> = stuck.collect();
    metrics::gauge!("holdfast_erasures_pending").set(unfinished.len() as f64);
    metrics::gauge!("holdfast_erasures_stuck").set(stuck.len() as f64);
    metrics::gauge!("holdfast_erasure_oldest_pending_seconds").set(ages_ms.max().unwrap_or(0) as f64 / 1e3);
    let detail = stuck.last().map(|((tenant, id), reason)| {
        let (tenant, id) = (cluster.tenant_name(*tenant).unwrap_or_default(), id_text(*id));
        match stuck.len() {
            1 => format!("erasure {id} of tenant {tenant}: {reason}"),
            count => format!("{count} erasures, such as {id} of tenant {tenant}: {reason}"),
        }
    });
    cluster.health().report(UnhealthyReason::ErasureStuck, detail);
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
            let reopened = service.reopen(tenant.id, &[StorageTier::Backups], |record| {
                ErasureProgress::of(record).had_no_backup_store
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
    // An erasure must outlast the backlogs that it applies to.
    let oldest = service.edges.oldest_possible_record(tenant).await?;
    let cutoff = oldest.map_or(cutoff, |oldest| oldest.min(cutoff));
    let query = ErasureQuery {
        tenant,
        id_max: first_id_at(cutoff),
        only_unfinished: false,
        limit: 10_000,
    };
    for record in service.read(query).await? {
        if let Some(finished_at) = record.finished_at.filter(|at| *at < cutoff) {
            let last_id = record.id;
            let expired = ExpiredErasures { last_id, finished_at };
            service.archive.note_expired_erasures(tenant, expired).await?;
            cluster
                .apply_erasure_step(ShardId::CATALOG, ErasureStep::DeleteRecord(tenant, record.id))
                .await?;
        }
    }
    Ok(())
}
