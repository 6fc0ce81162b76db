//! Moves each job on: reads what its shares have come to, and writes the next step into the catalog. Works where that
//! is led; a former leader's step is refused or changes nothing.

use std::time::Duration;

use actors::device::jobs::EVERYBODY;
use actors::id::ShardId;
use actors::ports::CallError;
use actors::shell::supervisor::TaskError;
use actors::time::Timestamp;

use super::progress::{self, Step};
use crate::catalog::jobs::JobKey;
use crate::catalog::{write_catalog, CatalogCommand, Job, JobChange};
use crate::Cluster;

const TICK: Duration = Duration::from_millis(500);
const DEADLINE: Duration = Duration::from_secs(5);
/// A wave with more new devices than this opens by their share of all places, which is as exact.
const EXACT_MAX: u64 = 900;

pub async fn run(cluster: Cluster) -> Result<(), TaskError> {
    loop {
        crate::grid::sleep(TICK).await;
        if cluster.leader(ShardId::CATALOG) == Some(cluster.gateway().node) {
            if let Err(error) = round(&cluster).await {
                tracing::debug!(%error, "jobs are looked at again later");
            }
        }
    }
}

async fn round(cluster: &Cluster) -> Result<(), CallError> {
    let jobs = cluster.jobs();
    let live: Vec<_> = jobs.live().map(|(at, job)| (at, job.clone())).collect();
    let asked = live.iter().map(|(at, job)| (*at, job.opened)).collect();
    let tallies = cluster.tallies(asked, DEADLINE).await?;
    let now = cluster.clock().now();
    for ((at, job), tally) in live.into_iter().zip(tallies) {
        let change = match progress::next(&job, &tally, (cluster.shard_count(), now)) {
            Step::Nothing => continue,
            Step::Proven(since) => JobChange::Proven { at, since },
            Step::Turn(to) => JobChange::Steer { at, to, now },
            Step::Open(reach) => {
                let opened = opens(cluster, (at, &job), (reach, tally.counts.all()), &tally).await?;
                JobChange::Open { at, opened, now }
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
    tally: &crate::catalog::jobs::Tally,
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
