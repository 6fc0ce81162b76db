//! Runs jobs. On every node, the [`dispatcher`] starts job executions in the shards led there. On the catalog leader,
//! the [`driver`] opens waves and stops and finishes jobs. Neither has durable state: each device actor decides and
//! stores the state of its own executions.

mod client;
mod dispatcher;
mod driver;
mod outage;
pub mod progress;
mod rate_limiter;
mod slo_pause;

use std::sync::Arc;

use crate::catalog::jobs::{JobKey, JobStage};
use crate::catalog::{JobRecord, JobRegistry};
use crate::handle::Cluster;

pub use outage::has_enough_shards;

type ActiveJobs = Vec<(JobKey, Arc<JobRecord>)>;

pub(super) fn start(cluster: &Cluster) {
    cluster.start_service("the job dispatcher", |cluster| {
        dispatcher::JobDispatcher::new(cluster).run()
    });
    cluster.start_service("the job driver", driver::run);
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
