//! Evaluates `abort_on` during a run, with the same checks as the final verdict.

use super::attribution::RunConditions;
use super::jobs::JobResults;
use super::verdict::{check_disconnects, limits, ThresholdCheck, ThresholdMeasurements};
use crate::consumer::ConsumerResults;
use crate::drive::backlog::Backlog;
use crate::drive::stats::LoadStats;
use crate::run::directory::RunDir;
use crate::scenario::LoadScenario;

/// Default of `abort_after`, in µs.
const ABORT_AFTER_US: u64 = 10_000_000;
const CHECK_INTERVAL_US: u64 = 1_000_000;
/// Maximum number of groups of abandoned messages. Beyond it, the oldest are merged.
const ABANDONED_GROUPS_MAX: usize = 1_024;
/// Time allowed for the job runner to notice that a job has ended, in µs.
const JOB_POLL_DELAY_US: u64 = 2_000_000;

pub struct AbortEvaluator<'a> {
    scenario: &'a LoadScenario,
    files: RunDir,
    next_check_us: u64,
    /// Due time and number of abandoned messages. As in the final verdict, their wait grows until the run ends.
    abandoned: Vec<(u64, u64)>,
}

impl<'a> AbortEvaluator<'a> {
    pub fn new(scenario: &'a LoadScenario, files: RunDir) -> Self {
        Self {
            scenario,
            files,
            next_check_us: scenario
                .thresholds
                .abort_after
                .map_or(ABORT_AFTER_US, |after| after.micros()),
            abandoned: Vec::new(),
        }
    }

    /// Takes note of the statistics since the previous call.
    pub fn observe(&mut self, recent: &LoadStats, now_us: u64) {
        if !recent.waited.is_empty() {
            self.abandoned
                .push((now_us.saturating_sub(recent.waited.min()), recent.waited.len()));
        }
        if self.abandoned.len() > ABANDONED_GROUPS_MAX {
            let (_, count) = self.abandoned.remove(0);
            self.abandoned[0].1 += count;
        }
    }

    /// Describes a violated threshold of `abort_on`. Evaluates at most once per second.
    pub fn abort_reason(
        &mut self,
        total: &LoadStats,
        backlog: &Backlog,
        consumers: &[ConsumerResults],
        now_us: u64,
    ) -> Option<String> {
        if self.scenario.thresholds.abort_on.is_empty() || now_us < self.next_check_us {
            return None;
        }
        self.next_check_us = now_us + CHECK_INTERVAL_US;
        let failed = self
            .checks(total, backlog, consumers, now_us)
            .into_iter()
            .find(ThresholdCheck::is_failed)?;
        Some(failed.violation())
    }

    fn checks(
        &self,
        total: &LoadStats,
        backlog: &Backlog,
        consumers: &[ConsumerResults],
        now_us: u64,
    ) -> Vec<ThresholdCheck> {
        let thresholds = self.scenario.thresholds.aborting();
        // A latency that the generator's own delay explains is not a violation.
        let conditions = RunConditions {
            lag: (&total.lag).into(),
            limits_refusals: self.scenario.thresholds.refused_share_max.is_some(),
            ..Default::default()
        };
        let mut latency = backlog.telemetry.merged_with(&total.latency);
        for (due_us, count) in &self.abandoned {
            latency.saturating_record_n(now_us.saturating_sub(*due_us), *count);
        }
        let measured = ThresholdMeasurements {
            of: "",
            counts: &total.counts,
            unserved: total.waited.len() + backlog.telemetry.older_than(self.scenario.run.ack_timeout.micros()),
            latency: &(&latency).into(),
            per_second: None,
            qos0: Default::default(),
            requests: &total.requests,
            backlog,
        };
        let mut found = limits(&thresholds.limits(), &measured, &conditions);
        found.extend(check_disconnects(&thresholds, &total.counts, &conditions));
        found.extend(
            consumers
                .iter()
                .flat_map(|consumer| consumer.checks(&thresholds, &conditions)),
        );
        let (share, duration) = (thresholds.job_failed_share_max, thresholds.job_duration_max);
        if share.is_some() || duration.is_some() {
            for job in JobResults::read(self.scenario, &self.files) {
                found.extend(share.map(|limit| job.check_outcome(Some(limit))));
                found.extend(duration.map(|limit| job.check_duration(limit, now_us.saturating_sub(JOB_POLL_DELAY_US))));
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{HistoryOp, SimOpKind, SimOpOutcome};

    type Disturbance = fn(&mut LoadStats, &mut Backlog);

    /// Evaluates 1,000 fast messages and a disturbance, 20 s later.
    fn reason(thresholds: &str, disturb: Disturbance) -> Option<String> {
        let scenario: LoadScenario = toml::from_str(&format!("name = 't'\n[thresholds]\n{thresholds}")).unwrap();
        let (mut total, mut backlog) = (LoadStats::default(), Backlog::default());
        total.latency.record_n(1_000, 1_000).unwrap();
        total.counts.acked = 1_000;
        disturb(&mut total, &mut backlog);
        let mut evaluator = AbortEvaluator::new(&scenario, RunDir("unused".into()));
        evaluator.observe(&total, 1_000);
        assert_eq!(
            evaluator.abort_reason(&total, &backlog, &[], 1_000),
            None,
            "before abort_after"
        );
        evaluator.abort_reason(&total, &backlog, &[], 20_000_000)
    }

    fn call(total: &mut LoadStats, status: u16) {
        let mut op = HistoryOp::new(0, SimOpKind::Method, 1);
        op.outcome = SimOpOutcome::Refused(status);
        total.requests.record(&op, false);
    }

    #[test]
    fn send_lag_does_not_abort() {
        let found = reason("latency_p99 = '1s'\nabort_on = ['latency_p99']", |total, _| {
            total.latency.record_n(2_000_000, 100).unwrap();
            total.lag.record_n(1_900_000, 100).unwrap();
        });
        assert_eq!(found, None);
    }

    #[test]
    fn listed_thresholds_abort_on_what_was_due() {
        let cases: [(&str, &str, Disturbance); 12] = [
            ("latency_p99", "'1s'", |_, backlog| {
                backlog.telemetry.record(2_000_000, 20)
            }),
            ("latency_p99", "'1s'", |total, _| total.waited.record_n(1, 20).unwrap()),
            ("latency_max", "'1s'", |_, backlog| {
                backlog.telemetry.record(1_010_000, 1)
            }),
            ("unknown_share_max", "0", |_, backlog| {
                backlog.telemetry.record(11_000_000, 1)
            }),
            ("connect_p99", "'1s'", |_, backlog| {
                backlog.connects.record(2_000_000, 1)
            }),
            ("twin_p99", "'1s'", |_, backlog| backlog.twins.record(2_000_000, 1)),
            ("method_p99", "'1s'", |_, backlog| backlog.methods.record(2_000_000, 1)),
            ("method_p99", "'1s'", |total, _| call(total, 0)),
            ("method_failed_share_max", "0.5", |total, _| call(total, 404)),
            ("refused_share_max", "0.5", |total, _| call(total, 403)),
            ("connect_failed_share_max", "0", |total, _| {
                total.counts.connects_failed = 1
            }),
            ("disconnects_max", "2", |total, _| total.counts.lost = 3),
        ];
        for (key, limit, disturb) in cases {
            let listed = format!("{key} = {limit}\nabort_on = ['{key}']");
            assert!(reason(&listed, disturb).is_some(), "{key}");
            assert_eq!(
                reason(&listed, |_, backlog| backlog.telemetry.record(900_000, 500)),
                None
            );
            let unlisted = format!("{key} = {limit}\nlatency_p50 = '1h'\nabort_on = ['latency_p50']");
            assert_eq!(reason(&unlisted, disturb), None);
        }
    }

    #[test]
    fn only_listed_consumer_thresholds_abort() {
        let keys = [
            "end_to_end_p99",
            "consumer_lost_max",
            "consumer_duplicates_max",
            "consumer_reordered_max",
        ];
        let mut consumers = keys.map(|_| [ConsumerResults::default()]);
        // A stalled consumer has no latencies, only pending messages.
        consumers[0][0].pending_ages.record(2_000_000, 5);
        consumers[1][0].counts.lost = 1;
        consumers[2][0].counts.duplicates = 1;
        consumers[3][0].counts.reordered = 1;
        let limits = "name = 't'\n[thresholds]\nend_to_end_p99 = '1s'\nconsumer_duplicates_max = 0";
        for listed in keys {
            let scenario: LoadScenario = toml::from_str(&format!("{limits}\nabort_on = ['{listed}']")).unwrap();
            for (violated, consumer) in keys.into_iter().zip(&consumers) {
                let mut evaluator = AbortEvaluator::new(&scenario, RunDir("unused".into()));
                let reason = evaluator.abort_reason(&LoadStats::default(), &Backlog::default(), consumer, 20_000_000);
                assert_eq!(reason.is_some(), listed == violated, "{listed}, {violated}");
            }
        }
    }
}
