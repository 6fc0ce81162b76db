//! Warnings that a reader needs in order to interpret a report's results.

use node_formats::numbers::{grouped, millis, LatencyPercentiles};

use super::attribution::{ProblemCause, RunConditions};
use super::is_bottleneck;
use crate::audit::AuditFindings;
use crate::drive::requests::{RequestStats, SimRequestKind};
use crate::drive::stats::LoadCounters;
use crate::leak_detection::GrowthFinding;
use crate::run::directory::RunFile;
use crate::scenario::{OperatorSettings, RunThresholds};

pub fn for_run(
    run: &RunFile,
    thresholds: &RunThresholds,
    counts: &LoadCounters,
    latency: &LatencyPercentiles,
    conditions: &RunConditions,
    growth: &[GrowthFinding],
) -> Vec<String> {
    let mut found = run.scenario_warnings.clone();
    if run.loop_mode == "closed" {
        found.push(
            "closed loop: devices wait for responses before they send, so a stalled server receives less load \
             and its stalls barely affect these latencies"
                .to_owned(),
        );
    }
    if conditions.is_saturated() {
        found.push(conditions.saturation_message());
    } else if run.loop_mode != "closed" && is_bottleneck(&conditions.lag, latency) {
        found.push(format!(
            "the generator was the bottleneck: its p99 send lag was {}, which is included in these latencies; use \
             more threads or workers, or less load",
            millis(conditions.lag.p99)
        ));
    }
    if conditions.taken_over > 0 {
        found.push(conditions.takeover_message());
    }
    found.extend(conditions.repeated_close_message());
    if counts.unconfirmed > 0 {
        found.push(format!(
            "{} messages were sent with QoS 0: they are not acknowledged, so they have no latency",
            grouped(counts.unconfirmed)
        ));
    }
    if counts.dropped > 0 {
        found.push(format!(
            "{} messages were due but never sent because a queue or window was full or the run ended; \
             those that waited for the server are included in the latencies with their waiting time",
            grouped(counts.dropped)
        ));
    }
    if let Some(reason) = &run.incomplete {
        found.push(format!("this run is incomplete: {reason}"));
    }
    if !run.is_complete() && (thresholds.throughput_min.is_some() || thresholds.connected_share_min.is_some()) {
        found.push("throughput and devices connected at the end are evaluated only for complete runs".to_owned());
    }
    let growing = growth.iter().filter(|growth| growth.hours_left.is_some());
    found.extend(growing.map(|growth| growth.text.clone()));
    found
}

/// Describes the devices that were not connected in the end, if connection attempts failed.
pub fn unconnected(run: &RunFile, counts: &LoadCounters, failed_logins: u64) -> Option<String> {
    let cause = match failed_logins {
        0 => "see the errors for the cause".to_owned(),
        count => format!("in {} of them, the credentials were wrong or missing", grouped(count)),
    };
    (counts.connects_failed > 0 && run.connected_at_end < run.devices).then(|| {
        format!(
            "{} of {} devices were not connected when sending ended, after {} failed attempts; {cause}",
            grouped(u64::from(run.devices - run.connected_at_end)),
            grouped(u64::from(run.devices)),
            grouped(counts.connects_failed)
        )
    })
}

/// Warnings about operator rates that produced no request.
pub fn for_operator(operator: &OperatorSettings, requests: &RequestStats) -> Vec<String> {
    let rates = [
        ("desired_rate", operator.desired_rate, SimRequestKind::DesiredWrite),
        ("read_rate", operator.read_rate, SimRequestKind::OperatorTwinRead),
        ("method_rate", operator.method_rate, SimRequestKind::MethodCall),
    ];
    let unused = rates
        .iter()
        .filter(|(_, rate, kind)| *rate > 0.0 && !requests.0.contains_key(kind));
    unused
        .map(|(key, ..)| {
            format!("operator.{key} produced no request: no profile supports it, or the run was too short")
        })
        .collect()
}

/// Warnings about undecoded messages, other senders and expired messages that the audit found.
pub fn for_audit(audit: &AuditFindings) -> Vec<String> {
    let mut found = audit.decoding.shortfalls();
    if audit.stored_during_run > 0 {
        found.push(format!(
            "{} messages from another sender were stored for this fleet's devices during the run: probably a second \
             run with the same IDs, or real devices ({})",
            grouped(audit.stored_during_run),
            ProblemCause::External
        ));
    }
    if audit.expired > 0 {
        found.push(format!(
            "{} of {} acknowledged messages were removed by retention before they were read back, and were not checked",
            grouped(audit.expired),
            grouped(audit.acked)
        ));
    }
    found
}
