//! Pauses the jobs that name an SLO while its error budget burns fast, and resumes them afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::ActiveJobs;
use crate::catalog::jobs::{JobChange, JobKey, JobStage};
use crate::handle::Cluster;
use crate::slo::BurnLevel;

const DEADLINE: Duration = Duration::from_secs(1);

/// Returns the changes to write, and the jobs that must not open a wave now.
pub async fn check(cluster: &Cluster, jobs: &ActiveJobs) -> (Vec<JobChange>, BTreeSet<JobKey>) {
    let eligible = jobs
        .iter()
        .filter(|(_, job)| job.stage.is_active() && job.stage != JobStage::Paused);
    let guarded: BTreeMap<_, _> = eligible
        .filter_map(|(at, job)| Some((*at, (job.slo()?, job.stage))))
        .collect();
    let is_named = |tenant, name: &str| guarded.iter().any(|(at, (slo, _))| at.0 == tenant && slo == name);
    let Ok(statuses) = cluster.slo_status(is_named, DEADLINE).await else {
        return (Vec::new(), guarded.into_keys().collect());
    };
    let (mut changes, mut blocked) = (Vec::new(), BTreeSet::new());
    for (at, (slo, stage)) in guarded {
        let is_paused = statuses
            .get(&(at.0, slo))
            .is_some_and(|status| status.level() == Some(BurnLevel::Fast));
        changes.extend(
            (is_paused != (stage == JobStage::PausedBySlo)).then_some(JobChange::SetSloPause { at, is_paused }),
        );
        blocked.extend(is_paused.then_some(at));
    }
    (changes, blocked)
}
