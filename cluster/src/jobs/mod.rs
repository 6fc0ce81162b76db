//! Jobs at work. On every node the [`dispatcher`] lets shares begin in the shards led there; where the catalog is led, the
//! [`driver`] opens waves, stops and ends jobs. Neither keeps anything that matters: what a device has got is decided
//! and written by the device.

mod dispatcher;
mod driver;
mod outage;
pub mod progress;
mod rate_limiter;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use actors::shell::supervisor::TaskError;

use crate::catalog::jobs::{JobKey, JobStage};
use crate::catalog::{JobRecord, JobRegistry};
use crate::Cluster;

pub use outage::has_enough_shards;

/// Before a part that failed begins again.
const RESTART_DELAY: Duration = Duration::from_secs(1);

type ActiveJobs = Vec<(JobKey, Arc<JobRecord>)>;

/// Works until the node stops. Runs on a `LocalSet`.
pub async fn run(cluster: Cluster) {
    let mut stop = cluster.running.stop.subscribe();
    let dispatcher = restart_forever("foreman", || dispatcher::JobDispatcher::new(cluster.clone()).run());
    let driver = restart_forever("job driver", || driver::run(cluster.clone()));
    tokio::select! {
        _ = stop.wait_for(|stopped| *stopped) => {}
        () = dispatcher => {}
        () = driver => {}
    }
}

/// The jobs to work on. Those of a disabled tenant or a paused cluster wait, unless they are being stopped.
fn active(cluster: &Cluster, jobs: &JobRegistry) -> ActiveJobs {
    let tenants = cluster.running.tenants.borrow().clone();
    let restore = cluster.policy().get().rules.restore();
    jobs.unfinished()
        .filter(|(_, job)| !job.is_paused_by(restore))
        .filter(|(at, job)| tenants.is_enabled(at.0) || matches!(job.stage, JobStage::Stopping(_)))
        .map(|(at, job)| (at, job.clone()))
        .collect()
}

/// A part that panicked is told and begins again, with nothing lost.
async fn restart_forever<F: Future<Output = Result<(), TaskError>> + 'static>(part: &str, start: impl Fn() -> F) {
    loop {
        let ended = tokio::task::spawn_local(start()).await;
        tracing::error!(part, ?ended, "a part of the jobs has failed, and begins again");
        tokio::time::sleep(RESTART_DELAY).await;
    }
}
