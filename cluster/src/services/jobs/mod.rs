//! Runs jobs. On every node, the [`dispatcher`] starts job executions in the shards led there. On the catalog leader,
//! the [`driver`] opens waves and stops and finishes jobs. Neither has durable state: each device actor decides and
//! stores the state of its own executions.

mod client;
mod dispatcher;
mod driver;
mod outage;
pub mod progress;
mod rate_limiter;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use actors::shell::supervisor::TaskError;

use crate::api::ArbiterHandle;
use crate::catalog::jobs::{JobKey, JobStage};
use crate::catalog::{JobRecord, JobRegistry};
use crate::handle::Cluster;

pub use outage::has_enough_shards;

/// Delay before a failed task is restarted.
const RESTART_DELAY: Duration = Duration::from_secs(1);

type ActiveJobs = Vec<(JobKey, Arc<JobRecord>)>;

/// Starts the dispatcher and the driver on `arbiter`.
pub(super) fn start(cluster: &Cluster, arbiter: &ArbiterHandle) {
    arbiter.spawn(run(cluster.clone()));
}

/// Runs until the node stops. Must run on a `LocalSet`.
async fn run(cluster: Cluster) {
    let mut stop = cluster.running.stop.subscribe();
    let dispatcher = restart_forever("job dispatcher", || {
        dispatcher::JobDispatcher::new(cluster.clone()).run()
    });
    let driver = restart_forever("job driver", || driver::run(cluster.clone()));
    tokio::select! {
        _ = stop.wait_for(|stopped| *stopped) => {}
        () = dispatcher => {}
        () = driver => {}
    }
}

/// The jobs to process. Jobs of a disabled tenant or a paused cluster are skipped, unless they are being stopped.
fn active(cluster: &Cluster, jobs: &JobRegistry) -> ActiveJobs {
    let tenants = cluster.running.tenants.borrow().clone();
    let restore = cluster.policy().get().rules.restore();
    jobs.unfinished()
        .filter(|(_, job)| !job.is_paused_by(restore))
        .filter(|(at, _)| cluster.freshness().writes.is_open(at.0))
        .filter(|(at, job)| tenants.is_enabled(at.0) || matches!(job.stage, JobStage::Stopping(_)))
        .map(|(at, job)| (at, job.clone()))
        .collect()
}

/// Runs a task, logging and restarting it whenever it ends or panics. No state is lost.
async fn restart_forever<F: Future<Output = Result<(), TaskError>> + 'static>(part: &str, start: impl Fn() -> F) {
    loop {
        let ended = tokio::task::spawn_local(start()).await;
        tracing::error!(part, ?ended, "job task failed; restarting");
        tokio::time::sleep(RESTART_DELAY).await;
    }
}
