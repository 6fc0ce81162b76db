//! Jobs at work. On every node the [`foreman`] lets shares begin in the shards led there; where the catalog is led, the
//! [`driver`] opens waves, stops and ends jobs. Neither keeps anything that matters: what a device has got is decided
//! and written by the device.

mod driver;
mod foreman;
mod outage;
pub mod progress;
mod rate_limiter;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use actors::shell::supervisor::TaskError;

use crate::catalog::jobs::{JobKey, Stage};
use crate::catalog::{Job, Jobs};
use crate::Cluster;

pub use outage::has_enough_shards;

/// Before a part that failed begins again.
const PAUSE: Duration = Duration::from_secs(1);

type Live = Vec<(JobKey, Arc<Job>)>;

/// Works until the node stops. Runs on a `LocalSet`.
pub async fn run(cluster: Cluster) {
    let mut stop = cluster.running.stop.subscribe();
    let foreman = again("foreman", || foreman::Foreman::new(cluster.clone()).run());
    let driver = again("job driver", || driver::run(cluster.clone()));
    tokio::select! {
        _ = stop.wait_for(|stopped| *stopped) => {}
        () = foreman => {}
        () = driver => {}
    }
}

/// The jobs to work on. Those of a disabled tenant or a paused cluster wait, unless they are being stopped.
fn active(cluster: &Cluster, jobs: &Jobs) -> Live {
    let tenants = cluster.running.tenants.borrow().clone();
    let restore = cluster.policy().get().rules.restore();
    jobs.live()
        .filter(|(_, job)| !job.is_held_by(restore))
        .filter(|(at, job)| tenants.is_enabled(at.0) || matches!(job.stage, Stage::Stopping(_)))
        .map(|(at, job)| (at, job.clone()))
        .collect()
}

/// A part that panicked is told and begins again, with nothing lost.
async fn again<F: Future<Output = Result<(), TaskError>> + 'static>(part: &str, begin: impl Fn() -> F) {
    loop {
        let ended = tokio::task::spawn_local(begin()).await;
        tracing::error!(part, ?ended, "a part of the jobs has failed, and begins again");
        tokio::time::sleep(PAUSE).await;
    }
}
