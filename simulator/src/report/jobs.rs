//! Results and threshold checks of a scenario's jobs.

use node_formats::numbers::{grouped, millis};
use serde::{Deserialize, Serialize};

use super::attribution::ProblemCause;
use super::requests::{check_share, list_counts};
use super::verdict::ThresholdCheck;
use crate::run::directory::RunDir;
use crate::run::job_status::SimJobStatus;
use crate::run::jobs::{SimJobRecord, FILE};
use crate::scenario::{HumanDuration, LoadScenario, RunThresholds};

/// An execution can fail because of the server, the device's profile or the job's definition.
const CAUSE: ProblemCause = ProblemCause::Unclear;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JobResults {
    /// The name in the scenario, or else the position, such as `#1`.
    pub name: String,
    /// The ID that the cluster assigned; `None` if the job was not started.
    pub id: Option<String>,
    pub started_us: Option<u64>,
    /// `None` if the status could not be read.
    pub status: Option<SimJobStatus>,
}

impl JobResults {
    pub const HEADER: [&'static str; 6] = ["job", "state", "succeeded", "failed", "duration", "executions"];

    pub(super) fn read(scenario: &LoadScenario, files: &RunDir) -> Vec<Self> {
        let records: Vec<SimJobRecord> = files.read_json(FILE).unwrap_or_default();
        let mut found = Vec::new();
        for (number, job) in scenario.job.iter().enumerate() {
            let name = job.order.get("name").and_then(|name| name.as_str());
            let record = records.iter().find(|record| record.number == number);
            // Earlier versions did not store the status that they read.
            if record.is_some_and(|record| record.addressed.is_some() && record.status.is_none()) {
                continue;
            }
            found.push(Self {
                name: name.map_or_else(|| format!("#{}", number + 1), str::to_owned),
                id: record.map(|record| record.id.clone()),
                started_us: record.map(|record| record.at_us),
                status: record.and_then(|record| record.status.clone()),
            });
        }
        found
    }

    /// The cells below [`Self::HEADER`], as plain text.
    pub fn row(&self) -> Vec<String> {
        let status = self.status.clone().unwrap_or_else(|| SimJobStatus {
            state: "unknown".into(),
            ..Default::default()
        });
        vec![
            format!("{} ({})", self.name, self.id.as_deref().unwrap_or("not started")),
            status.state.clone(),
            grouped(status.succeeded()),
            grouped(status.failed()),
            status.duration_ms.map_or("-".into(), millis),
            list_counts(&status.counts),
        ]
    }

    /// Describes the executions if any of them did not succeed.
    pub fn failures(&self) -> Option<String> {
        let status = self
            .status
            .as_ref()
            .filter(|status| status.succeeded() < status.targeted)?;
        Some(format!("the job {} is {}", self.name, outcome(status)))
    }

    /// Checks the job at `now_us`, in real µs since the start of the run.
    pub(super) fn checks(&self, thresholds: &RunThresholds, now_us: u64) -> Vec<ThresholdCheck> {
        let mut found = vec![self.check_outcome(thresholds.job_failed_share_max)];
        found.extend(
            thresholds
                .job_duration_max
                .map(|limit| self.check_duration(limit, now_us)),
        );
        found
    }

    /// Without a limit, a job fails only if it was stopped or succeeded on no device.
    pub(super) fn check_outcome(&self, limit: Option<f64>) -> ThresholdCheck {
        let name = format!("job {}", self.name);
        let Some(status) = self.status.as_ref().filter(|status| status.targeted > 0) else {
            let reason = match (&self.id, &self.status) {
                (None, _) => "the job was not started",
                (_, None) => "the status of the job could not be read",
                _ => "the job targeted no device",
            };
            return ThresholdCheck::not_evaluated(&name, "successful".into(), reason);
        };
        let evaluate = |failed: u64| match limit {
            Some(limit) => check_share(
                &format!("failed share of the {name}"),
                limit,
                (failed, status.targeted),
                CAUSE,
            ),
            None => {
                let holds = failed < status.targeted && status.state != "stopped";
                let allowed = "successful on a device and not stopped".into();
                ThresholdCheck::new(&name, allowed, outcome(status), holds, CAUSE)
            }
        };
        let mut check = evaluate(status.failed());
        if check.holds && !evaluate(status.failed() + status.unfinished()).holds {
            check.mark_not_evaluated(&format!("{} executions had not finished", grouped(status.unfinished())));
        }
        check
    }

    pub(super) fn check_duration(&self, limit: HumanDuration, now_us: u64) -> ThresholdCheck {
        let (name, limit_ms) = (format!("duration of the job {}", self.name), limit.as_secs_f64() * 1e3);
        let allowed = format!("at most {}", millis(limit_ms));
        let running_ms = now_us.saturating_sub(self.started_us.unwrap_or(now_us)) as f64 / 1e3;
        match self.status.as_ref().and_then(|status| status.duration_ms) {
            Some(ms) => ThresholdCheck::new(&name, allowed, millis(ms), ms <= limit_ms, CAUSE),
            None if running_ms > limit_ms => ThresholdCheck::new(
                &name,
                allowed,
                format!("more than {}", millis(running_ms)),
                false,
                CAUSE,
            ),
            None => ThresholdCheck::not_evaluated(&name, allowed, "the job had not finished"),
        }
    }
}

fn outcome(status: &SimJobStatus) -> String {
    format!(
        "{}successful on {} and failed on {} of {} devices",
        if status.state == "stopped" { "stopped, " } else { "" },
        grouped(status.succeeded()),
        grouped(status.failed()),
        grouped(status.targeted)
    )
}

/// Checks all jobs of a run that ended at `end_us`.
pub(super) fn checks(jobs: &[JobResults], thresholds: &RunThresholds, end_us: u64) -> Vec<ThresholdCheck> {
    if jobs.is_empty() && (thresholds.job_failed_share_max.is_some() || thresholds.job_duration_max.is_some()) {
        return vec![ThresholdCheck::not_evaluated(
            "jobs",
            "successful".into(),
            "the scenario has no job",
        )];
    }
    jobs.iter().flat_map(|job| job.checks(thresholds, end_us)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn job(state: &str, [done, failed, sent]: [u64; 3]) -> JobResults {
        let view = json!({
            "state": state,
            "addressed": done + failed + sent,
            "counts": { "done": done, "failed": failed, "sent": sent },
            "created_at": "2026-01-01T00:00:00Z",
            "ended_at": (sent == 0).then_some("2026-01-01T00:00:05Z"),
        });
        JobResults {
            name: "defrost".into(),
            id: Some("j-1".into()),
            started_us: Some(0),
            status: SimJobStatus::of(&view),
        }
    }

    #[test]
    fn failed_or_undecided_job_does_not_pass() {
        for (state, counts, limit, expected) in [
            ("ended", [9, 1, 0], None, "passed"),
            ("ended", [0, 10, 0], None, "FAILED"),
            ("stopped", [5, 5, 0], None, "FAILED"),
            ("running", [0, 5, 5], None, "NOT EVALUATED"),
            ("ended", [0, 0, 0], Some(1.0), "NOT EVALUATED"),
            ("addressing", [0, 0, 5], None, "NOT EVALUATED"),
            ("stopped", [0, 10, 0], Some(1.0), "passed"),
            ("ended", [9, 1, 0], Some(0.1), "passed"),
            ("running", [1, 2, 7], Some(0.1), "FAILED"),
            ("running", [8, 0, 2], Some(0.1), "NOT EVALUATED"),
        ] {
            let check = job(state, counts).check_outcome(limit);
            assert_eq!(check.status_label(), expected, "{state} {counts:?} {limit:?}");
        }
    }

    #[test]
    fn running_job_counts_with_its_age() {
        for (sent, limit_secs, expected) in [
            (0, 6, "passed"),
            (0, 4, "FAILED"),
            (1, 6, "FAILED"),
            (1, 60, "NOT EVALUATED"),
        ] {
            let check = job("running", [1, 0, sent]).check_duration(HumanDuration::secs(limit_secs), 10_000_000);
            assert_eq!(check.status_label(), expected, "{sent} {limit_secs}");
        }
    }
}
