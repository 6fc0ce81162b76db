//! Jobs of the operator. What they do is the cluster's to judge.

use super::Check;
use crate::scenario::limits::JOBS_MAX;
use crate::scenario::{Scenario, TargetKind};

/// Devices that a job may name.
const NAMED_MAX: u64 = 100_000;

impl Check {
    pub(super) fn jobs(&mut self, scenario: &Scenario) {
        if scenario.job.len() > JOBS_MAX {
            let reason = format!("there are {}, allowed is 0..={JOBS_MAX}", scenario.job.len());
            return self.refuse("job", reason);
        }
        if !scenario.job.is_empty() && scenario.target.kind == TargetKind::Mqtt {
            self.refuse("job", "needs a Holdfast; a plain broker has no jobs");
        }
        let end: f64 = scenario.phase.iter().map(|phase| phase.duration.as_secs_f64()).sum();
        for (at, job) in scenario.job.iter().enumerate() {
            let key = format!("job[{at}]");
            if job.at.as_secs_f64() >= end {
                self.refuse(
                    format!("{key}.at"),
                    format!("is {}, and the run ends after {end} s", job.at),
                );
            }
            if !job.order.contains_key("do") {
                self.refuse(
                    &key,
                    "missing field `do`; the keys are those of a file for `holdfast job run`",
                );
            }
            let meant = |name: &String| job.fleet.as_ref().is_none_or(|fleet| fleet == name);
            for name in &job.must_finish {
                if !meant(name) || !scenario.fleet.iter().any(|fleet| fleet.name == *name) {
                    let reason = format!("{name:?} is not a fleet that this job addresses");
                    self.refuse(format!("{key}.must_finish"), reason);
                }
            }
            let fleets = scenario.fleet.iter().filter(|fleet| meant(&fleet.name));
            let devices: Vec<u64> = fleets.map(|fleet| u64::from(fleet.count)).collect();
            let says_whom = job.order.contains_key("where") || job.order.contains_key("devices");
            if devices.is_empty() {
                self.refuse(format!("{key}.fleet"), "names no fleet of this scenario");
            } else if !says_whom && devices.iter().sum::<u64>() > NAMED_MAX {
                self.refuse(
                    &key,
                    format!("is for more than {NAMED_MAX} devices; select them by `where`"),
                );
            }
        }
    }
}
