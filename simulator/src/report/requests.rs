//! Results and threshold checks of connects, twin operations and method calls.

use std::collections::BTreeMap;

use node_formats::numbers::{grouped, millis, LatencyPercentiles};
use serde::{Deserialize, Serialize};

use super::attribution::{ProblemCause, RunConditions};
use super::verdict::{ThresholdCheck, ThresholdMeasurements};
use crate::drive::backlog::BacklogAges;
use crate::drive::requests::{RequestOutcomes, RequestStats, RequestTally, SimRequestKind, DEVICE_OFFLINE};
use crate::scenario::{HumanDuration, ScopedThresholds};

/// Results of one kind of request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RequestResults {
    pub kind: SimRequestKind,
    #[serde(flatten)]
    pub outcomes: RequestOutcomes,
    /// Latency of the requests that the server served.
    pub latency_ms: LatencyPercentiles,
    pub causes: BTreeMap<String, u64>,
}

impl RequestResults {
    pub const HEADER: [&'static str; 6] = ["requests", "succeeded", "failed", "p50", "p99", "details"];

    pub(super) fn all(stats: &RequestStats) -> Vec<Self> {
        let results = stats.0.iter().map(|(kind, tally)| Self {
            kind: *kind,
            outcomes: tally.outcomes,
            latency_ms: (&tally.histogram()).into(),
            causes: tally.causes.clone(),
        });
        results.collect()
    }

    /// The cells below [`Self::HEADER`], as plain text.
    pub fn row(&self) -> Vec<String> {
        let latency = |ms| {
            if self.latency_ms.count == 0 {
                "-".into()
            } else {
                millis(ms)
            }
        };
        vec![
            self.kind.title(),
            grouped(self.outcomes.succeeded),
            grouped(self.outcomes.failed()),
            latency(self.latency_ms.p50),
            latency(self.latency_ms.p99),
            list_counts(&self.causes),
        ]
    }

    /// Describes the failures, if there were any.
    pub fn failures(&self) -> Option<String> {
        let (failed, all) = (grouped(self.outcomes.failed()), grouped(self.outcomes.evaluated()));
        let mut causes = self.causes.clone();
        causes.remove(DEVICE_OFFLINE);
        let (title, causes) = (self.kind.title(), list_counts(&causes));
        (self.outcomes.failed() > 0).then(|| format!("{failed} of {all} {title} failed ({causes})"))
    }

    /// Returns a reason against a pass if no request of this kind succeeded.
    pub fn untested_reason(&self) -> Option<String> {
        let (title, causes) = (self.kind.title(), list_counts(&self.causes));
        let is_untested = self.outcomes.succeeded == 0 && self.kind != SimRequestKind::Connect;
        is_untested.then(|| format!("none of the {title} succeeded, so they were not tested ({causes})"))
    }
}

/// Formats counts as `3 × a, 1 × b`.
pub(super) fn list_counts(counts: &BTreeMap<String, u64>) -> String {
    let items = counts
        .iter()
        .map(|(name, count)| format!("{} × {name}", grouped(*count)));
    items.collect::<Vec<_>>().join(", ")
}

/// Checks the request thresholds of a fleet, a phase or the entire run.
pub(super) fn checks(
    limits: &ScopedThresholds,
    measured: &ThresholdMeasurements<'_>,
    conditions: &RunConditions,
) -> Vec<ThresholdCheck> {
    let (of, backlog, cause) = (measured.of, measured.backlog, conditions.likely_cause());
    let connects = measured.requests.total(&[SimRequestKind::Connect]);
    let twins = measured.requests.total(&SimRequestKind::TWINS);
    let methods = measured.requests.total(&[SimRequestKind::MethodCall]);
    let mut found = Vec::new();
    for (name, limit, tally, waiting) in [
        ("connect", limits.connect_p99, &connects, &backlog.connects),
        ("twin", limits.twin_p99, &twins, &backlog.twins),
        ("method", limits.method_p99, &methods, &backlog.methods),
    ] {
        found.extend(limit.map(|limit| check_p99(&format!("{name} p99{of}"), limit, tally, waiting, cause)));
    }
    let counts = measured.counts;
    let failures = |tally: &RequestTally| (tally.outcomes.failed(), tally.outcomes.evaluated());
    let attempts = (counts.connects_failed, counts.connects_failed + counts.connects);
    // A simulated device returns errors because its profile says so, not because of the server or the load.
    let method_cause = if methods.outcomes.failed() == methods.outcomes.device_errors {
        ProblemCause::Unclear
    } else {
        cause
    };
    for (name, limit, share, cause) in [
        ("connection attempts", limits.connect_failed_share_max, attempts, cause),
        ("twin operations", limits.twin_failed_share_max, failures(&twins), cause),
        (
            "method calls",
            limits.method_failed_share_max,
            failures(&methods),
            method_cause,
        ),
    ] {
        found.extend(limit.map(|limit| check_share(&format!("failed {name}{of}"), limit, share, cause)));
    }
    // Each kind is checked separately, so that a high telemetry rate cannot hide failed requests.
    for (kind, RequestTally { outcomes, .. }) in &measured.requests.0 {
        for (name, limit, part) in [
            ("refused", limits.refused_share_max, outcomes.refused),
            ("unanswered", limits.unknown_share_max, outcomes.unanswered),
        ] {
            let limit = limit.filter(|_| *kind != SimRequestKind::Connect && outcomes.evaluated() > 0);
            let name = format!("{name} {}{of}", kind.title());
            found.extend(limit.map(|limit| check_share(&name, limit, (part, outcomes.evaluated()), cause)));
        }
    }
    found
}

const NO_REQUESTS: &str = "there were no such requests";

pub(super) fn check_share(name: &str, limit: f64, (part, all): (u64, u64), cause: ProblemCause) -> ThresholdCheck {
    let allowed = format!("at most {:.3} %", limit * 100.0);
    if all == 0 {
        return ThresholdCheck::not_evaluated(name, allowed, NO_REQUESTS);
    }
    let share = part as f64 / all as f64;
    let value = format!("{:.3} % ({} of {})", share * 100.0, grouped(part), grouped(all));
    ThresholdCheck::new(name, allowed, value, share <= limit, cause)
}

/// The p99 latency in ms of all requests that were due; `None` if there were none. A request that was refused or not
/// answered ranks above every latency, so the result is infinite if more than 1 % were.
pub(super) fn due_p99_ms(tally: &RequestTally, waiting: &BacklogAges) -> Option<f64> {
    let latency = waiting.merged_with(&tally.histogram());
    let due = latency.len() + tally.outcomes.refused + tally.outcomes.unanswered;
    let mut below = 0;
    let at_rank = latency.iter_recorded().find(|step| {
        below += step.count_at_value();
        below * 100 >= due * 99
    });
    (due > 0).then(|| at_rank.map_or(f64::INFINITY, |step| step.value_iterated_to() as f64 / 1e3))
}

fn check_p99(
    name: &str,
    limit: HumanDuration,
    tally: &RequestTally,
    waiting: &BacklogAges,
    cause: ProblemCause,
) -> ThresholdCheck {
    let limit_ms = limit.as_secs_f64() * 1e3;
    let allowed = format!("at most {}", millis(limit_ms));
    let Some(ms) = due_p99_ms(tally, waiting) else {
        return ThresholdCheck::not_evaluated(name, allowed, NO_REQUESTS);
    };
    let value = if ms.is_finite() {
        millis(ms)
    } else {
        format!(
            "unbounded ({} of {} not served)",
            grouped(tally.outcomes.refused + tally.outcomes.unanswered),
            grouped(tally.outcomes.evaluated())
        )
    };
    ThresholdCheck::new(name, allowed, value, ms <= limit_ms, cause)
}
