//! Moves each job on: reads what its shares have come to, and writes the next step into the catalog. Works where that
//! is led; a former leader's step is refused or changes nothing.

use std::cell::RefCell;
use std::time::Duration;

use actors::device::jobs::EVERYBODY;
use actors::device::Why;
use actors::id::ShardId;
use actors::level::Level;
use actors::ports::CallError;
use actors::shell::supervisor::TaskError;
use actors::time::Timestamp;

use super::outage::{is_next_wave_last, LastCounts, PartialCounts};
use super::progress::{self, Step};
use super::rate_limiter::RateLimiter;
use super::Live;
use crate::catalog::jobs::{JobKey, JobTallies, Stage, Tally};
use crate::catalog::{write_catalog, CatalogCommand, Job, JobChange};
use crate::requests::jobs::{TallyForDriver, TallyJobs};
use crate::Cluster;

const TICK: Duration = Duration::from_millis(500);
const DEADLINE: Duration = Duration::from_secs(5);
/// While a shard is slow or unavailable, thresholds are evaluated on the shards that answer within this time.
const PARTIAL_DEADLINE: Duration = Duration::from_secs(1);
/// A wave with more new devices than this opens by their share of all places, which is as exact.
const EXACT_MAX: u64 = 900;

/// Lost when the catalog's leader changes.
#[derive(Default)]
struct DriverState {
    limiter: RateLimiter,
    last_counts: LastCounts,
}

pub async fn run(cluster: Cluster) -> Result<(), TaskError> {
    let state = RefCell::new(DriverState::default());
    loop {
        crate::grid::sleep(TICK).await;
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
    let live = super::active(cluster, &cluster.jobs());
    let counted = count(cluster, state, &live, PARTIAL_DEADLINE).await;
    let missing = counted.missing.as_slice();
    let is_outage = !missing.is_empty() && missing.iter().all(|shard| unavailable.contains(shard));
    let (now, level) = (cluster.clock().now(), cluster.running.router.level.get());
    for ((at, job), current) in live.iter().zip(&counted.tallies) {
        let stale = state.borrow().last_counts.of(*at, missing);
        let counts = PartialCounts {
            current,
            stale,
            missing,
            shard_count: counted.shard_count,
        };
        let step = if !matches!(job.stage, Stage::Stopping(_)) && counts.exceeds_threshold(job) {
            Step::Turn(Stage::Stopping(Why::ByThreshold))
        } else if is_outage {
            counts.next(job, now, level)
        } else {
            continue;
        };
        take_step(cluster, (*at, job.as_ref()), step, &counts.evidence(), missing).await;
    }
}

/// The counts of each job over the shards that answer. The requests carry the start permits of rate-limited jobs.
async fn count(cluster: &Cluster, state: &RefCell<DriverState>, live: &Live, deadline: Duration) -> JobTallies {
    let mut counted = JobTallies::new(live.len(), cluster.shard_count());
    let granted = state.borrow_mut().limiter.grant(live, cluster.clock().now());
    let granted = &granted;
    if live.is_empty() {
        return counted;
    }
    let running = &cluster.running;
    let shards = || (0..cluster.shard_count()).map(ShardId);
    let requests = shards().map(|shard| async move {
        let jobs = live.iter().map(|(at, job)| (*at, job.opened)).collect();
        let request = TallyJobs { shard, jobs };
        let tallies = if running.router.level.get() < Level::JOB_DRIVER_CONTACT {
            running.asking.leader(shard, request, deadline).await?
        } else {
            let permits = granted.get(&shard).cloned().unwrap_or_default();
            let request = TallyForDriver { request, permits };
            let report = running.asking.leader(shard, request, deadline).await?;
            state.borrow_mut().limiter.observe(shard, live, &report);
            report.tallies
        };
        state.borrow_mut().last_counts.record(shard, live, &tallies);
        Ok::<_, CallError>(tallies)
    });
    let answers = futures::future::join_all(requests).await;
    for (shard, answer) in shards().zip(answers) {
        counted.add(shard, answer.ok());
    }
    counted
}

/// Takes each job's next step if all shards answer. Otherwise returns the shards that do not.
async fn round(cluster: &Cluster, state: &RefCell<DriverState>) -> Vec<ShardId> {
    let live = super::active(cluster, &cluster.jobs());
    let counted = count(cluster, state, &live, DEADLINE).await;
    if counted.missing.is_empty() {
        let (now, level) = (cluster.clock().now(), cluster.running.router.level.get());
        for ((at, job), tally) in live.iter().zip(&counted.tallies) {
            let step = progress::next(job, tally, (cluster.shard_count(), now), level);
            take_step(cluster, (*at, job.as_ref()), step, tally, &[]).await;
        }
    }
    counted.missing
}

/// Writes the step to the catalog. `tally` leaves out the `missing` shards.
async fn take_step(cluster: &Cluster, (at, job): (JobKey, &Job), step: Step, tally: &Tally, missing: &[ShardId]) {
    let now = cluster.clock().now();
    let change = match step {
        Step::Nothing => return,
        Step::Proven(since) => JobChange::Proven { at, since },
        Step::Turn(to) => JobChange::Steer { at, to, now },
        Step::Open(reach) | Step::Extend(reach) => {
            let opened = match opens(cluster, (at, job), reach, tally, missing).await {
                Ok(opened) => opened,
                Err(error) => {
                    tracing::debug!(job = %at.1, %error, "failed to select the devices of a wave; it is retried");
                    return;
                }
            };
            let is_new_wave = matches!(step, Step::Open(_));
            // A canary wave that covers all shards that answer must not open all devices of the missing ones.
            let may_open_all = missing.is_empty() || (is_new_wave && is_next_wave_last(job));
            if opened >= EVERYBODY && !may_open_all {
                return;
            }
            match is_new_wave {
                true => JobChange::Open { at, opened, now },
                false => JobChange::Extend { at, opened },
            }
        }
    };
    write(cluster, at, change, now).await;
}

/// The place below which `reach` of all shares lie.
async fn opens(
    cluster: &Cluster,
    (at, job): (JobKey, &Job),
    reach: u64,
    tally: &Tally,
    missing: &[ShardId],
) -> Result<u64, CallError> {
    let all = tally.counts.all();
    if reach >= all {
        return Ok(EVERYBODY);
    }
    let waiting = tally
        .counts
        .0
        .get(&actors::device::Why::Turn)
        .copied()
        .unwrap_or_default();
    let new = reach.saturating_sub(all - waiting);
    let opened = match u32::try_from(new) {
        Ok(new) if u64::from(new) <= EXACT_MAX => {
            let behind = cluster.place_behind(at, new, missing, DEADLINE).await?;
            behind.map_or(EVERYBODY, u64::from)
        }
        _ => u64::try_from(u128::from(reach) * u128::from(EVERYBODY) / u128::from(all.max(1))).unwrap_or(EVERYBODY),
    };
    // A wave that lets nobody new begin is over at once.
    Ok(opened.max(job.opened + 1))
}

async fn write(cluster: &Cluster, at: JobKey, change: JobChange, now: Timestamp) {
    let Some(group) = cluster.running.service.catalog.get() else {
        return;
    };
    tracing::info!(job = %at.1, ?change, at = now.0, "a job goes on");
    let change = CatalogCommand::Jobs(Box::new(change));
    if let Err(error) = write_catalog(group, &change).await {
        tracing::debug!(job = %at.1, ?error, "another node leads the catalog now");
    }
}
