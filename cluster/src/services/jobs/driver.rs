//! Advances jobs: collects execution counts from the shards and writes each job's next step to the catalog. Runs on the
//! catalog leader; steps from a former leader are rejected or have no effect.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use actors::device::jobs::POSITIONS_END;
use actors::device::ExecutionReason;
use actors::id::ShardId;
use actors::level::Level;
use actors::ports::CallError;
use actors::time::Timestamp;

use super::outage::{is_next_wave_last, LastCounts, PartialCounts};
use super::progress::{self, JobStep};
use super::rate_limiter::RateLimiter;
use super::ActiveJobs;
use crate::catalog::jobs::{JobKey, JobStage, JobTallies, JobTotals};
use crate::catalog::{write_catalog, CatalogCommand, JobChange, JobRecord};
use crate::handle::Cluster;
use crate::requests::jobs::{TallyForDriver, TallyJobs};

const TICK: Duration = Duration::from_millis(500);
const DEADLINE: Duration = Duration::from_secs(5);
/// While a shard is slow or unavailable, thresholds are evaluated on the shards that answer within this time.
const PARTIAL_DEADLINE: Duration = Duration::from_secs(1);
/// Larger waves are opened by their fraction of the rollout position range, which is accurate enough at that size.
const EXACT_MAX: u64 = 900;

/// Lost when the catalog's leader changes.
#[derive(Default)]
struct DriverState {
    limiter: RateLimiter,
    last_counts: LastCounts,
}

pub async fn run(cluster: Cluster) {
    let state = RefCell::new(DriverState::default());
    loop {
        crate::aligned_tick::sleep(TICK).await;
        if cluster.leader(ShardId::CATALOG) == Some(cluster.gateway().node) {
            // The checks run only while a round is slow.
            let unavailable = tokio::select! {
                unavailable = round(&cluster, &state) => unavailable,
                never = keep_checking_thresholds(&cluster, &state) => match never {},
            };
            if !unavailable.is_empty() {
                tracing::debug!(?unavailable, "shards failed to report their job counts");
                partial_round(&cluster, &state, &unavailable).await;
            }
        } else {
            state.replace(DriverState::default());
        }
    }
}

async fn keep_checking_thresholds(cluster: &Cluster, state: &RefCell<DriverState>) -> std::convert::Infallible {
    loop {
        tokio::time::sleep(TICK).await;
        partial_round(cluster, state, &[]).await;
    }
}

/// Stops the jobs that exceed their failure threshold. Waves proceed only without shards that are `unavailable`, which
/// means that they have missed a whole round: a leader election is no reason to leave a shard out.
async fn partial_round(cluster: &Cluster, state: &RefCell<DriverState>, unavailable: &[ShardId]) {
    let active_jobs = super::active(cluster, &cluster.jobs());
    let blocked = apply_slo_pauses(cluster, &active_jobs).await;
    let counted = count(cluster, state, &active_jobs, PARTIAL_DEADLINE).await;
    let missing = counted.missing.as_slice();
    let is_outage = !missing.is_empty() && missing.iter().all(|shard| unavailable.contains(shard));
    let (now, level) = (cluster.clock().now(), cluster.running.router.level.get());
    for ((at, job), current) in active_jobs.iter().zip(&counted.tallies) {
        let stale = state.borrow().last_counts.of(*at, missing);
        let counts = PartialCounts {
            current,
            stale,
            missing,
            shard_count: counted.shard_count,
        };
        let step = if !matches!(job.stage, JobStage::Stopping(_)) && counts.exceeds_threshold(job) {
            JobStep::SetStage(JobStage::Stopping(ExecutionReason::ByThreshold))
        } else if is_outage && !blocked.contains(at) {
            counts.next(job, now, level)
        } else {
            continue;
        };
        take_step(cluster, (*at, job.as_ref()), step, &counts.evidence(), missing).await;
    }
}

/// The counts of each job over the shards that answer. The requests carry the start permits of rate-limited jobs.
async fn count(
    cluster: &Cluster,
    state: &RefCell<DriverState>,
    active_jobs: &ActiveJobs,
    deadline: Duration,
) -> JobTallies {
    let mut counted = JobTallies::new(active_jobs.len(), cluster.shard_count());
    let granted = state.borrow_mut().limiter.grant(active_jobs, cluster.clock().now());
    let granted = &granted;
    if active_jobs.is_empty() {
        return counted;
    }
    let running = &cluster.running;
    let shards = || cluster.shard_map().shards();
    let jobs: Vec<_> = active_jobs.iter().map(|(at, job)| (*at, job.opened)).collect();
    let requests = shards().map(|shard| {
        (
            shard,
            TallyJobs {
                shard,
                jobs: jobs.clone(),
            },
        )
    });
    let answers = if running.router.level.get() < Level::JOB_DRIVER_CONTACT {
        running.rpc.each_leader(requests, deadline).await
    } else {
        let permits = |shard| granted.get(&shard).cloned().unwrap_or_default();
        let requests = requests.map(|(shard, request)| {
            (
                shard,
                TallyForDriver {
                    request,
                    permits: permits(shard),
                },
            )
        });
        let reports = shards().zip(running.rpc.each_leader(requests, deadline).await);
        let observed = reports.map(|(shard, report)| {
            let report = report.inspect(|report| state.borrow_mut().limiter.observe(shard, active_jobs, report));
            report.map(|report| report.tallies)
        });
        observed.collect()
    };
    for (shard, answer) in shards().zip(answers) {
        if let Ok(tallies) = &answer {
            state.borrow_mut().last_counts.record(shard, active_jobs, tallies);
        }
        counted.add(shard, answer.ok());
    }
    counted
}

/// Takes each job's next step if all shards answer. Otherwise returns the shards that do not.
async fn round(cluster: &Cluster, state: &RefCell<DriverState>) -> Vec<ShardId> {
    let active_jobs = super::active(cluster, &cluster.jobs());
    let blocked = apply_slo_pauses(cluster, &active_jobs).await;
    let counted = count(cluster, state, &active_jobs, DEADLINE).await;
    if counted.missing.is_empty() {
        let (now, level) = (cluster.clock().now(), cluster.running.router.level.get());
        for ((at, job), tally) in active_jobs.iter().zip(&counted.tallies) {
            let step = progress::next(job, tally, (cluster.shard_count(), now), level);
            if !(blocked.contains(at) && matches!(step, JobStep::Open(_) | JobStep::Extend(_))) {
                take_step(cluster, (*at, job.as_ref()), step, tally, &[]).await;
            }
        }
    }
    counted.missing
}

/// Returns the jobs that must not open a wave.
async fn apply_slo_pauses(cluster: &Cluster, jobs: &ActiveJobs) -> BTreeSet<JobKey> {
    let (changes, blocked) = super::slo_pause::check(cluster, jobs).await;
    for change in changes {
        write(cluster, change.at(), change, cluster.clock().now()).await;
    }
    blocked
}

/// Writes the step to the catalog. `tally` leaves out the `missing` shards.
async fn take_step(
    cluster: &Cluster,
    (at, job): (JobKey, &JobRecord),
    step: JobStep,
    tally: &JobTotals,
    missing: &[ShardId],
) {
    let now = cluster.clock().now();
    let change = match step {
        JobStep::Nothing => return,
        JobStep::SetThresholdMet(since) => JobChange::SetThresholdMet { at, since },
        JobStep::SetStage(to) => JobChange::SetStage { at, to, now },
        JobStep::Open(reach) | JobStep::Extend(reach) => {
            let opened = match wave_position(cluster, (at, job), reach, tally, missing).await {
                Ok(opened) => opened,
                Err(error) => {
                    tracing::debug!(job = %at.1, %error, "failed to select the devices of a wave; it is retried");
                    return;
                }
            };
            let is_new_wave = matches!(step, JobStep::Open(_));
            // A canary wave that covers all shards that answer must not open all devices of the missing ones.
            let may_open_all = missing.is_empty() || (is_new_wave && is_next_wave_last(job));
            if opened >= POSITIONS_END && !may_open_all {
                return;
            }
            if is_new_wave {
                JobChange::OpenWave { at, opened, now }
            } else {
                JobChange::Extend { at, opened }
            }
        }
    };
    write(cluster, at, change, now).await;
}

/// The rollout position below which `reach` of all executions lie.
async fn wave_position(
    cluster: &Cluster,
    (at, job): (JobKey, &JobRecord),
    reach: u64,
    tally: &JobTotals,
    missing: &[ShardId],
) -> Result<u64, CallError> {
    let all = tally.counts.total();
    if reach >= all {
        return Ok(POSITIONS_END);
    }
    let waiting = tally
        .counts
        .0
        .get(&actors::device::ExecutionReason::Queued)
        .copied()
        .unwrap_or_default();
    let new = reach.saturating_sub(all - waiting);
    let opened = match u32::try_from(new) {
        Ok(new) if u64::from(new) <= EXACT_MAX => {
            let position = cluster.position_after(at, new, missing, DEADLINE).await?;
            position.map_or(POSITIONS_END, u64::from)
        }
        _ => u64::try_from(u128::from(reach) * u128::from(POSITIONS_END) / u128::from(all.max(1)))
            .unwrap_or(POSITIONS_END),
    };
    // A wave that adds no devices completes immediately.
    Ok(opened.max(job.opened + 1))
}

async fn write(cluster: &Cluster, at: JobKey, change: JobChange, now: Timestamp) {
    let Some(group) = cluster.running.service.catalog.get() else {
        return;
    };
    tracing::info!(job = %at.1, ?change, at = now.0, "advancing job");
    let change = CatalogCommand::Jobs(Box::new(change));
    if let Err(error) = write_catalog(group, &change).await {
        tracing::debug!(job = %at.1, ?error, "failed to advance job: this node no longer leads the catalog");
    }
}
