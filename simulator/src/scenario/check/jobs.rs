//! Validates a scenario's jobs. The cluster validates the job definitions themselves.

use super::ScenarioValidator;
use crate::scenario::limits::JOBS_MAX;
use crate::scenario::{LoadScenario, TargetKind};

/// Maximum number of devices that a job may list by ID.
const LISTED_DEVICES_MAX: u64 = 100_000;

impl ScenarioValidator {
    pub(super) fn jobs(&mut self, scenario: &LoadScenario) {
        if scenario.job.len() > JOBS_MAX {
            let reason = format!("has {} entries, but must have 0 to {JOBS_MAX}", scenario.job.len());
            return self.reject("job", reason);
        }
        if !scenario.job.is_empty() && scenario.target.kind == TargetKind::Mqtt {
            self.reject("job", "needs a Holdfast target; a plain broker has no jobs");
        }
        let end: f64 = scenario.phase.iter().map(|phase| phase.duration.as_secs_f64()).sum();
        for (at, job) in scenario.job.iter().enumerate() {
            let key = format!("job[{at}]");
            if job.at.as_secs_f64() >= end {
                self.reject(
                    format!("{key}.at"),
                    format!("is {}, but the run ends after {end} s", job.at),
                );
            }
            if !job.order.contains_key("do") {
                self.reject(
                    &key,
                    "missing field `do`; a job has the same keys as a file for `holdfast job run`",
                );
            }
            let is_targeted = |name: &String| job.fleet.as_ref().is_none_or(|fleet| fleet == name);
            for name in &job.must_finish {
                if !is_targeted(name) || !scenario.fleet.iter().any(|fleet| fleet.name == *name) {
                    let reason = format!("{name:?} is not a fleet that this job addresses");
                    self.reject(format!("{key}.must_finish"), reason);
                }
            }
            let fleets = scenario.fleet.iter().filter(|fleet| is_targeted(&fleet.name));
            let devices: Vec<u64> = fleets.map(|fleet| u64::from(fleet.count)).collect();
            let has_selector = job.order.contains_key("where") || job.order.contains_key("devices");
            if devices.is_empty() {
                self.reject(format!("{key}.fleet"), "is not a fleet of this scenario");
            } else if !has_selector && devices.iter().sum::<u64>() > LISTED_DEVICES_MAX {
                self.reject(
                    &key,
                    format!("targets more than {LISTED_DEVICES_MAX} devices; select them with `where`"),
                );
            }
        }
    }
}
