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

use super::progress::{self, Step};
use super::rate_limiter::RateLimiter;
use super::Live;
use crate::catalog::jobs::{JobKey, Stage, Tally};
use crate::catalog::{write_catalog, CatalogCommand, Job, JobChange};
use crate::requests::jobs::{TallyForDriver, TallyJobs};
use crate::Cluster;

const TICK: Duration = Duration::from_millis(500);
const DEADLINE: Duration = Duration::from_secs(5);
/// While a shard is slow or unavailable, thresholds are evaluated on the shards that answer within this time.
const PARTIAL_DEADLINE: Duration = Duration::from_secs(1);
/// A wave with more new devices than this opens by their share of all places, which is as exact.
const EXACT_MAX: u64 = 900;

pub async fn run(cluster: Cluster) -> Result<(), TaskError> {
    let limiter = RefCell::new(RateLimiter::default());
    loop {
        crate::grid::sleep(TICK).await;
        if cluster.leader(ShardId::CATALOG) == Some(cluster.gateway().node) {
            // The checks run only while a round is slow.
            let done = tokio::select! {
                done = round(&cluster, &limiter) => done,
                never = keep_checking_thresholds(&cluster, &limiter) => match never {},
            };
            if let Err(error) = done {
                tracing::debug!(%error, "not every shard reported its job counts; no wave opens");
                check_thresholds(&cluster, &limiter).await;
            }
        } else {
            limiter.replace(RateLimiter::default());
        }
    }
}

async fn keep_checking_thresholds(cluster: &Cluster, limiter: &RefCell<RateLimiter>) -> std::convert::Infallible {
    loop {
        tokio::time::sleep(TICK).await;
        check_thresholds(cluster, limiter).await;
    }
}

/// Stops the jobs that exceed their failure threshold on the shards that answer.
async fn check_thresholds(cluster: &Cluster, limiter: &RefCell<RateLimiter>) {
    let live = super::active(cluster, &cluster.jobs());
    let (tallies, _) = count(cluster, limiter, &live, PARTIAL_DEADLINE).await;
    for ((at, job), tally) in live.into_iter().zip(tallies) {
        if !matches!(job.stage, Stage::Stopping(_)) && progress::exceeds_threshold(&job, &tally) {
            let (to, now) = (Stage::Stopping(Why::ByThreshold), cluster.clock().now());
            write(cluster, at, JobChange::Steer { at, to, now }, now).await;
        }
    }
}

/// The counts of each job over the shards that answer, and the error of a shard that does not. The requests carry
/// the start permits of rate-limited jobs.
async fn count(
    cluster: &Cluster,
    limiter: &RefCell<RateLimiter>,
    live: &Live,
    deadline: Duration,
) -> (Vec<Tally>, Option<CallError>) {
    let (mut all, mut failed) = (vec![Tally::default(); live.len()], None);
    let granted = limiter.borrow_mut().grant(live, cluster.clock().now());
    let granted = &granted;
    if live.is_empty() {
        return (all, failed);
    }
    let running = &cluster.running;
    let requests = (0..cluster.shard_count()).map(ShardId).map(|shard| async move {
        let jobs = live.iter().map(|(at, job)| (*at, job.opened)).collect();
        let request = TallyJobs { shard, jobs };
        if running.router.level.get() < Level::JOB_DRIVER_CONTACT {
            return running.asking.leader(shard, request, deadline).await;
        }
        let permits = granted.get(&shard).cloned().unwrap_or_default();
        let request = TallyForDriver { request, permits };
        let report = running.asking.leader(shard, request, deadline).await?;
        limiter.borrow_mut().observe(shard, live, &report);
        Ok(report.tallies)
    });
    for answer in futures::future::join_all(requests).await {
        match answer {
            Ok(counts) => all.iter_mut().zip(&counts).for_each(|(all, one)| all.add(one)),
            Err(error) => failed = Some(error),
        }
    }
    (all, failed)
}

/// Opening a wave and ending a job need the counts of all shards.
async fn round(cluster: &Cluster, limiter: &RefCell<RateLimiter>) -> Result<(), CallError> {
    let live = super::active(cluster, &cluster.jobs());
    let (tallies, failed) = count(cluster, limiter, &live, DEADLINE).await;
    if let Some(error) = failed {
        return Err(error);
    }
    let (now, level) = (cluster.clock().now(), cluster.running.router.level.get());
    for ((at, job), tally) in live.into_iter().zip(tallies) {
        let change = match progress::next(&job, &tally, (cluster.shard_count(), now), level) {
            Step::Nothing => continue,
            Step::Proven(since) => JobChange::Proven { at, since },
            Step::Turn(to) => JobChange::Steer { at, to, now },
            Step::Open(reach) => {
                let opened = opens(cluster, (at, &job), (reach, tally.counts.all()), &tally).await?;
                JobChange::Open { at, opened, now }
            }
            Step::Extend(reach) => {
                let opened = opens(cluster, (at, &job), (reach, tally.counts.all()), &tally).await?;
                JobChange::Extend { at, opened }
            }
        };
        write(cluster, at, change, now).await;
    }
    Ok(())
}

/// The place below which `reach` of all shares lie.
async fn opens(
    cluster: &Cluster,
    (at, job): (JobKey, &Job),
    (reach, all): (u64, u64),
    tally: &Tally,
) -> Result<u64, CallError> {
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
            let behind = cluster.place_behind(at, new, DEADLINE).await?;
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
