//! Computes the verdict of a run from the scenario's thresholds and the audit's invariants.

use std::fmt;

use node_formats::numbers::{format_duration, grouped, millis, rate, LatencyPercentiles};
use serde::{Deserialize, Serialize};

use super::attribution::{ProblemCause, RunConditions};
use super::jobs::JobResults;
use super::qos0::Qos0Measurement;
use super::requests::{self, RequestResults};
use crate::audit::{AuditFindings, AuditInvariant, Qos0Counts};
use crate::drive::backlog::Backlog;
use crate::drive::requests::RequestStats;
use crate::drive::stats::LoadCounters;
use crate::leak_detection::{GrowthFinding, Trend};
use crate::run::directory::RunFile;
use crate::scenario::{RunThresholds, ScopedThresholds};

/// With a p99 latency below this, in ms, the server kept up with the offered load.
const KEPT_UP_MS: f64 = 500.0;

/// The result of one threshold check.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ThresholdCheck {
    pub name: String,
    pub limit: String,
    pub value: String,
    /// Also `false` if the threshold could not be evaluated.
    pub holds: bool,
    /// Why the result says nothing about the server: nothing was measured, or something else caused it.
    #[serde(rename = "not_judged", default, skip_serializing_if = "Option::is_none")]
    pub skip_reason: Option<String>,
    /// The likely cause if the check failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub who: Option<ProblemCause>,
}

impl ThresholdCheck {
    pub fn new(name: &str, limit: String, value: String, holds: bool, who: ProblemCause) -> Self {
        Self {
            name: name.to_owned(),
            limit,
            value,
            holds,
            skip_reason: None,
            who: (!holds).then_some(who),
        }
    }

    pub(super) fn not_evaluated(name: &str, limit: String, reason: &str) -> Self {
        Self {
            name: name.to_owned(),
            limit,
            value: "not measured".into(),
            holds: false,
            skip_reason: Some(reason.to_owned()),
            who: None,
        }
    }

    pub fn mark_not_evaluated(&mut self, reason: &str) {
        (self.holds, self.who, self.skip_reason) = (false, None, Some(reason.to_owned()));
    }

    pub fn is_failed(&self) -> bool {
        !self.holds && self.skip_reason.is_none()
    }

    /// Describes a failed check.
    pub fn violation(&self) -> String {
        format!("{} is {}, but must be {}", self.name, self.value, self.limit)
    }

    /// The status label for tables.
    pub fn status_label(&self) -> &'static str {
        match (self.holds, &self.skip_reason) {
            (true, _) => "passed",
            (false, None) => "FAILED",
            (false, Some(_)) => "NOT EVALUATED",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SimulatorVerdict {
    Pass,
    /// An invariant or a threshold was violated.
    Violation,
    /// The test itself failed or was stopped, so it says nothing about the server.
    HarnessFailure,
}

impl SimulatorVerdict {
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Pass => 0,
            Self::Violation => 1,
            Self::HarnessFailure => 75,
        }
    }
}

impl fmt::Display for SimulatorVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Pass => "pass",
            Self::Violation => "violation",
            Self::HarnessFailure => "no verdict",
        })
    }
}

/// Measurements of a fleet, a phase or the entire run.
pub struct ThresholdMeasurements<'a> {
    /// Suffix for check names, such as ` of the fleet meters`; empty for the entire run.
    pub of: &'a str,
    pub counts: &'a LoadCounters,
    /// Messages that waited for the server and were not served.
    pub unserved: u64,
    pub latency: &'a LatencyPercentiles,
    /// Acknowledged messages per second. `None` if nothing was to be sent or the run is incomplete.
    pub per_second: Option<f64>,
    pub qos0: Qos0Measurement,
    pub requests: &'a RequestStats,
    /// Requests that were still waiting, and are therefore not in `requests`.
    pub backlog: &'a Backlog,
}

/// Inputs for the thresholds that apply only to the entire run.
pub struct RunLevelInputs<'a> {
    pub run: &'a RunFile,
    pub lag: &'a LatencyPercentiles,
    pub growth: &'a [GrowthFinding],
    pub conditions: &'a RunConditions,
}

/// Checks the thresholds of a fleet, a phase or the entire run.
pub fn limits(
    limits: &ScopedThresholds,
    measured: &ThresholdMeasurements<'_>,
    conditions: &RunConditions,
) -> Vec<ThresholdCheck> {
    let mut found = Vec::new();
    let (counts, latency) = (measured.counts, measured.latency);
    let no_data_reason = match counts.unconfirmed {
        0 => "nothing was acknowledged",
        _ => "QoS 0 messages are not acknowledged, so latency cannot be measured",
    };
    let limits_refusals = conditions.limits_refusals || limits.refused_share_max.is_some();
    for (name, limit, ms, own_ms, above_per_mille) in [
        ("latency p50", limits.latency_p50, latency.p50, conditions.lag.p50, 500),
        ("latency p99", limits.latency_p99, latency.p99, conditions.lag.p99, 10),
        (
            "latency p99.9",
            limits.latency_p999,
            latency.p999,
            conditions.lag.p999,
            1,
        ),
        ("latency max", limits.latency_max, latency.max, conditions.lag.max, 0),
    ] {
        let Some(limit) = limit else { continue };
        let (name, limit_ms) = (format!("{name}{}", measured.of), limit.as_secs_f64() * 1e3);
        let allowed = format!("at most {}", millis(limit_ms));
        if latency.count == 0 {
            found.push(ThresholdCheck::not_evaluated(&name, allowed, no_data_reason));
            continue;
        }
        // A server that refuses messages responds quickly, but has not served them.
        let due = latency.count + counts.refused;
        if !limits_refusals && counts.refused * 1_000 > due * above_per_mille {
            let value = format!("unbounded ({} of {} refused)", grouped(counts.refused), grouped(due));
            found.push(ThresholdCheck::new(&name, allowed, value, false, ProblemCause::Product));
            continue;
        }
        let mut check = ThresholdCheck::new(&name, allowed, millis(ms), ms <= limit_ms, conditions.likely_cause());
        if let (false, Some((who, reason))) = (check.holds, conditions.non_server_cause(ms, own_ms, limit_ms)) {
            (check.who, check.skip_reason) = (Some(who), Some(reason));
        }
        found.push(check);
    }
    // The server gives no reason for dropping a QoS 0 message, so the message counts as both refused and unanswered.
    // QoS 0 has its own share, so that a large fleet of one kind cannot dilute the failures of the other.
    let qos0 = measured.qos0.audited;
    let completed = counts.acked + counts.refused + measured.unserved;
    for (name, limit, part, who) in [
        (
            "refused",
            limits.refused_share_max,
            counts.refused,
            ProblemCause::Product,
        ),
        (
            "unknown",
            limits.unknown_share_max,
            measured.unserved,
            conditions.likely_cause(),
        ),
    ] {
        let Some(limit) = limit else { continue };
        let (name, allowed) = (
            format!("share {name}{}", measured.of),
            format!("at most {:.3} %", limit * 100.0),
        );
        if completed == 0 && qos0.lost_share().is_none() {
            let reason = match counts.unconfirmed {
                0 => no_data_reason,
                _ => "QoS 0 messages are not acknowledged, and no audit or consumer counted them here",
            };
            found.push(ThresholdCheck::not_evaluated(&name, allowed, reason));
            continue;
        }
        let share = (part as f64 / completed.max(1) as f64).max(qos0.lost_share().unwrap_or(0.0));
        let value = format!("{:.3} %{}", share * 100.0, measured.qos0.loss_remark());
        found.push(ThresholdCheck::new(&name, allowed, value, share <= limit, who));
    }
    if let (Some(limit), Some(acked)) = (limits.throughput_min, measured.per_second) {
        let reached = acked + measured.qos0.per_second();
        let name = format!("throughput{}", measured.of);
        let allowed = format!("at least {}/s", rate(limit));
        // Every due message was acknowledged promptly, so the offered load was too low.
        let all_acked = counts.refused + measured.unserved + qos0.lost == 0
            && latency.p99 < KEPT_UP_MS
            && !conditions.is_saturated();
        let who = if all_acked {
            ProblemCause::Generator
        } else {
            conditions.likely_cause()
        };
        found.push(ThresholdCheck::new(
            &name,
            allowed,
            format!("{}/s{}", rate(reached), measured.qos0.throughput_remark()),
            reached >= limit,
            who,
        ));
    }
    found.extend(requests::checks(limits, measured, conditions));
    found
}

/// Checks the thresholds that apply only to the entire run.
pub fn check_run_thresholds(
    thresholds: &RunThresholds,
    counts: &LoadCounters,
    inputs: &RunLevelInputs<'_>,
) -> Vec<ThresholdCheck> {
    let mut found = Vec::new();
    let conditions = inputs.conditions;
    if let Some(limit) = thresholds.send_lag_p99 {
        let (limit_ms, ms) = (limit.as_secs_f64() * 1e3, inputs.lag.p99);
        let allowed = format!("at most {}", millis(limit_ms));
        found.push(match inputs.lag.count {
            0 => ThresholdCheck::not_evaluated("send lag p99", allowed, "no message was sent on a schedule"),
            _ => ThresholdCheck::new(
                "send lag p99",
                allowed,
                millis(ms),
                ms <= limit_ms,
                ProblemCause::Generator,
            ),
        });
    }
    if let (Some(limit), true) = (thresholds.connected_share_min, inputs.run.is_complete()) {
        let share = f64::from(inputs.run.connected_at_end) / f64::from(inputs.run.devices.max(1));
        found.push(ThresholdCheck::new(
            "devices connected at the end",
            format!("at least {:.1} %", limit * 100.0),
            format!("{:.1} %", share * 100.0),
            share >= limit,
            conditions.likely_cause(),
        ));
    }
    found.extend(check_disconnects(thresholds, counts, conditions));
    if let Some(limit) = thresholds.memory_growth_max {
        found.extend(memory(limit, inputs.growth));
    }
    found
}

fn memory(limit: f64, growth: &[GrowthFinding]) -> Vec<ThresholdCheck> {
    let allowed = format!("at most {limit} MiB/h");
    let memory = growth.iter().filter(|growth| growth.figure == "memory");
    let check = |growth: &GrowthFinding| {
        let name = format!("memory growth of node {}", growth.node.unwrap_or(0));
        if growth.trend == Trend::Unknown {
            return ThresholdCheck::not_evaluated(
                &name,
                allowed.clone(),
                "the run was too short to distinguish growth from noise",
            );
        }
        let holds = growth.slope.is_none_or(|slope| slope.low <= limit);
        ThresholdCheck::new(
            &name,
            allowed.clone(),
            growth.text.clone(),
            holds,
            ProblemCause::Product,
        )
    };
    let found: Vec<ThresholdCheck> = memory.map(check).collect();
    if found.is_empty() {
        vec![ThresholdCheck::not_evaluated(
            "memory growth",
            allowed,
            "no node reported its memory usage",
        )]
    } else {
        found
    }
}

pub fn check_disconnects(
    thresholds: &RunThresholds,
    counts: &LoadCounters,
    conditions: &RunConditions,
) -> Option<ThresholdCheck> {
    let limit = thresholds.disconnects_max?;
    Some(ThresholdCheck::new(
        "connections lost",
        format!("at most {limit}"),
        counts.lost.to_string(),
        counts.lost <= limit,
        conditions.likely_cause(),
    ))
}

pub struct VerdictInputs<'a> {
    pub run: &'a RunFile,
    pub counts: &'a LoadCounters,
    pub unserved: u64,
    pub checks: &'a [ThresholdCheck],
    pub requests: &'a [RequestResults],
    pub jobs: &'a [JobResults],
    pub audit: Option<&'a AuditFindings>,
    pub qos0: Qos0Counts,
    pub conditions: &'a RunConditions,
    /// Failures of the simulator itself.
    pub harness_failures: &'a [String],
    /// What the run did not test. A pass states it.
    pub caveats: &'a [String],
    /// Whether the scenario sends any messages.
    pub sends: bool,
}

/// Returns the verdict and its reasons, most important first.
pub fn verdict(case: &VerdictInputs<'_>) -> (SimulatorVerdict, Vec<String>) {
    let mut violations = violation_reasons(case);
    if !violations.is_empty() {
        if case.conditions.has_failed_logins {
            violations.push("some devices were not connected, and logins failed; check their credentials".to_owned());
        }
        return (SimulatorVerdict::Violation, violations);
    }
    let reasons = inconclusive_reasons(case);
    if !reasons.is_empty() {
        return (SimulatorVerdict::HarnessFailure, reasons);
    }
    let mut summary = format!(
        "all checks passed in a run of {}",
        format_duration(case.run.ended_us.unwrap_or(0))
    );
    if case.unserved > 0 {
        summary += &format!(
            "; {} due messages were never served, which the thresholds allow",
            grouped(case.unserved)
        );
    }
    if case.counts.refused > 0 {
        summary += &format!(
            "; {} messages were refused, which the thresholds allow",
            grouped(case.counts.refused)
        );
    }
    let failures = case.requests.iter().filter_map(RequestResults::failures);
    for failure in failures.chain(case.jobs.iter().filter_map(JobResults::failures)) {
        summary += &format!("; {failure}, which the thresholds allow");
    }
    let interruptions = case.run.interruptions.map(|it| it.describe(case.run.planned_us));
    for caveat in interruptions.iter().chain(case.caveats) {
        summary += &format!("; {caveat}");
    }
    (SimulatorVerdict::Pass, vec![summary])
}

fn violation_reasons(case: &VerdictInputs<'_>) -> Vec<String> {
    let mut reasons = Vec::new();
    if let Some(audit) = case.audit {
        let violations = audit.counts.iter().map(|(fact, count)| {
            let who = violation_cause(*fact, audit);
            format!("{fact} was violated {count} times ({who})")
        });
        reasons.extend(violations);
    }
    // Requests to the devices of a lost agent fail, which says nothing about the server.
    if case.run.has_lost_agent() {
        return reasons;
    }
    let ended = case.run.aborted.iter();
    reasons.extend(ended.map(|reason| format!("ended early: {reason} ({})", case.conditions.likely_cause())));
    let failed = case.checks.iter().filter(|check| check.is_failed());
    reasons.extend(failed.map(|check| {
        let who = check.who.unwrap_or_default();
        format!("{} ({who})", check.violation())
    }));
    reasons
}

/// Attributes a storage invariant violation to the server, unless the missing devices may have been deleted.
fn violation_cause(fact: AuditInvariant, audit: &AuditFindings) -> String {
    let is_about_loss = matches!(
        fact,
        AuditInvariant::AckedSurvive | AuditInvariant::TwinWritesSurvive | AuditInvariant::SeqGapFree
    );
    match audit.deleted.first() {
        Some(device) if is_about_loss => {
            let count = audit.deleted.len();
            format!(
                "{count} devices are no longer registered or were recreated, such as {device}: they were deleted, \
                 or the server lost them; {}",
                ProblemCause::Unclear
            )
        }
        _ => ProblemCause::Product.to_string(),
    }
}

/// Returns the reasons why the run cannot be declared a pass.
fn inconclusive_reasons(case: &VerdictInputs<'_>) -> Vec<String> {
    let (run, counts, conditions) = (case.run, case.counts, case.conditions);
    let mut reasons = case.harness_failures.to_vec();
    if let Some(reason) = &run.incomplete {
        reasons.push(format!("incomplete: {reason}"));
    }
    let interruptions = run.interruptions.filter(|it| it.prevents_pass(run.planned_us));
    reasons.extend(interruptions.map(|it| it.describe(run.planned_us)));
    if run.ended_us.is_none() {
        reasons
            .push("the run was interrupted or is still running; resume it with `holdfast sim run DIR --resume`".into());
    }
    if counts.sent > 0 && counts.acked == 0 && counts.unconfirmed < counts.sent {
        reasons.push("nothing was acknowledged, so nothing was tested".into());
    }
    if counts.acked == 0 && case.qos0.lost > 0 && case.qos0.stored == 0 {
        reasons.push("none of the QoS 0 messages arrived, so nothing was tested".into());
    }
    if counts.connects == 0 {
        reasons.push("no device ever connected, so nothing was tested".into());
    } else if case.sends && counts.sent + counts.dropped + counts.reports == 0 {
        reasons.push("nothing was sent, so nothing was tested: the run was shorter than the devices' intervals".into());
    }
    reasons.extend(case.requests.iter().filter_map(RequestResults::untested_reason));
    if conditions.taken_over > 0 {
        reasons.push(format!(
            "{} ({})",
            conditions.takeover_message(),
            ProblemCause::External
        ));
    }
    // A few misbehaving devices do not invalidate the run.
    let are_many = conditions.repeatedly_closed * 10 >= u64::from(run.devices);
    reasons.extend(conditions.repeated_close_message().filter(|_| are_many));
    reasons.extend(conditions.unresponsive_message().filter(|_| counts.acked > 0));
    for check in case.checks {
        if let Some(reason) = &check.skip_reason {
            let cause_suffix = check.who.map_or(String::new(), |who| format!(" ({who})"));
            reasons.push(format!("{} could not be evaluated: {reason}{cause_suffix}", check.name));
        }
    }
    reasons.extend(case.audit.and_then(|audit| empty_audit_reason(audit, counts)));
    reasons.extend(case.audit.into_iter().flat_map(AuditFindings::unfinished_job_reasons));
    reasons
}

/// Returns a reason if the audit checked no acknowledged message and therefore proves nothing.
fn empty_audit_reason(audit: &AuditFindings, counts: &LoadCounters) -> Option<String> {
    let checked = audit.acked - audit.expired.min(audit.acked);
    if counts.acked == 0 || checked > 0 {
        return None;
    }
    Some(match audit.expired {
        0 => {
            "the audit checked none of the acknowledged messages: the scenario or the history does not belong to this \
             run"
            .into()
        }
        _ => "the audit had nothing to check: retention has removed every acknowledged message".into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::HumanDuration;

    fn evaluate_limits(p99: f64, counts: LoadCounters, conditions: &RunConditions) -> Vec<ThresholdCheck> {
        let latency = LatencyPercentiles {
            count: counts.acked,
            p99,
            ..Default::default()
        };
        let measured = ThresholdMeasurements {
            of: "",
            counts: &counts,
            unserved: 0,
            latency: &latency,
            per_second: None,
            qos0: Qos0Measurement::default(),
            requests: &RequestStats::default(),
            backlog: &Backlog::default(),
        };
        let thresholds = ScopedThresholds {
            latency_p99: Some(HumanDuration::millis(100)),
            refused_share_max: Some(0.5),
            ..Default::default()
        };
        limits(&thresholds, &measured, conditions)
    }

    /// Without acknowledgements, both limits neither pass nor fail.
    #[test]
    fn limit_without_data_is_not_evaluated() {
        let counts = LoadCounters {
            sent: 10,
            unconfirmed: 10,
            ..Default::default()
        };
        for check in evaluate_limits(0.0, counts, &RunConditions::default()) {
            assert!(!check.holds && !check.is_failed(), "{check:?}");
            assert!(check.skip_reason.unwrap().contains("QoS 0"));
        }
    }

    /// Each case gives the stored and lost messages of 100 per second, and whether the refused share, the unknown share
    /// and the throughput hold. Without an audit, the shares cannot be evaluated.
    #[test]
    fn qos0_loss_counts_against_the_thresholds() {
        let thresholds = ScopedThresholds {
            refused_share_max: Some(0.01),
            unknown_share_max: Some(0.01),
            throughput_min: Some(90.0),
            ..Default::default()
        };
        for (stored, lost, expected) in [
            (100, 0, ["passed", "passed", "passed"]),
            (95, 5, ["FAILED", "FAILED", "passed"]),
            (12, 88, ["FAILED", "FAILED", "FAILED"]),
            (0, 0, ["NOT EVALUATED", "NOT EVALUATED", "passed"]),
        ] {
            let measured = ThresholdMeasurements {
                of: "",
                counts: &LoadCounters::default(),
                unserved: 0,
                latency: &LatencyPercentiles::default(),
                per_second: Some(0.0),
                qos0: Qos0Measurement::new(100, 1_000_000, Some(&Qos0Counts { stored, lost })),
                requests: &RequestStats::default(),
                backlog: &Backlog::default(),
            };
            let checks = limits(&thresholds, &measured, &RunConditions::default());
            let labels: Vec<_> = checks.iter().map(ThresholdCheck::status_label).collect();
            assert_eq!(labels, expected, "{stored} stored, {lost} lost");
        }
    }

    #[test]
    fn the_server_is_not_blamed_for_devices_that_cannot_log_in() {
        let conditions = RunConditions {
            has_failed_logins: true,
            ..Default::default()
        };
        assert_eq!(conditions.likely_cause(), ProblemCause::Unclear);
    }

    /// Each case gives latency, send lag and takeovers, then whether the check fails and the expected cause.
    #[test]
    fn failed_limit_names_its_cause() {
        let counts = LoadCounters {
            acked: 1_000,
            ..Default::default()
        };
        for (p99, lag, taken_over, is_failed, who) in [
            (90.0, 0.0, 0, false, None),
            (300.0, 5.0, 0, true, Some(ProblemCause::Product)),
            (300.0, 250.0, 0, false, Some(ProblemCause::Generator)),
            (300.0, 5.0, 3, false, Some(ProblemCause::External)),
        ] {
            let conditions = RunConditions {
                taken_over,
                lag: LatencyPercentiles {
                    p99: lag,
                    ..Default::default()
                },
                ..Default::default()
            };
            let check = evaluate_limits(p99, counts, &conditions).remove(0);
            assert_eq!(
                (check.is_failed(), check.who),
                (is_failed, who),
                "{p99} {lag} {taken_over}"
            );
        }
    }
}
