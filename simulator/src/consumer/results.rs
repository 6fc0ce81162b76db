//! The results of a run's consumers, and the evaluation of their thresholds.

use std::fmt;

use node_formats::latency::HistogramPairs;
use node_formats::numbers::{grouped, millis, LatencyPercentiles};
use serde::{Deserialize, Serialize};

use super::spec::{self, ConsumerProtocol, ScenarioConsumer};
use crate::drive::backlog::BacklogAges;
use crate::report::{ProblemCause, RunConditions, ThresholdCheck};
use crate::run::directory::RunDir;
use crate::scenario::{LoadScenario, RunThresholds};

/// The file in the run directory. It is rewritten during the run.
pub const FILE: &str = "consumers.json";
/// A consumer is the bottleneck if it is saturated for more than this fraction of a run.
const SATURATED_SHARE_MAX: f64 = 0.1;

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DeliveryCounts {
    /// Acknowledged messages, which must be delivered.
    pub expected: u64,
    /// Distinct messages delivered, including unacknowledged ones.
    pub received: u64,
    /// Acknowledged and not yet delivered: the consumer lag.
    pub pending: u64,
    pub lost: u64,
    /// Lost although a later message of the same device arrived, so consumer lag does not explain them.
    #[serde(default)]
    pub gaps: u64,
    /// QoS 0 messages that were not delivered. They are not lost, because they were never acknowledged.
    #[serde(default)]
    pub undelivered_qos0: u64,
    /// Deliveries that match no outstanding message.
    pub duplicates: u64,
    /// First deliveries that are out of order within their device.
    pub reordered: u64,
    /// Not tracked to the end, because the tracker was full or the run was aborted.
    pub unverified: u64,
    /// Failed connections and requests.
    pub errors: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ConsumerSample {
    pub at_us: u64,
    /// Since the previous sample; `None` if nothing was delivered.
    pub p99_ms: Option<f64>,
    pub pending: u64,
}

/// The results of one `[[consumer]]` table.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsumerResults {
    pub name: String,
    pub protocol: ConsumerProtocol,
    pub count: u16,
    #[serde(flatten)]
    pub counts: DeliveryCounts,
    /// From the time a message was due to its first delivery. Lost messages count with the time that they were awaited.
    pub end_to_end_ms: LatencyPercentiles,
    pub oldest_pending_ms: f64,
    /// Available only during the run.
    #[serde(skip)]
    pub pending_ages: BacklogAges,
    /// Fraction of the run in which the consumer's own thread was saturated.
    pub saturated_share: f64,
    pub lost_examples: Vec<String>,
    pub last_error: Option<String>,
    pub cleanup_error: Option<String>,
    pub timeline: Vec<ConsumerSample>,
    /// The histogram of `end_to_end_ms`. Reports leave it empty.
    pub latency_us: HistogramPairs,
}

/// Results without data for each consumer of the scenario.
pub fn empty(scenario: &LoadScenario) -> Vec<ConsumerResults> {
    let new = |(index, consumer): (usize, &ScenarioConsumer)| ConsumerResults {
        name: spec::name(scenario, index),
        protocol: consumer.protocol,
        count: consumer.count,
        ..Default::default()
    };
    scenario.consumer.iter().enumerate().map(new).collect()
}

/// Reads the stored results. A missing or corrupt file gives results without data, which never pass.
pub fn read(dir: &RunDir, scenario: &LoadScenario) -> Vec<ConsumerResults> {
    let stored = dir.read_json::<Vec<ConsumerResults>>(FILE).ok();
    stored
        .filter(|stored| stored.len() == scenario.consumer.len())
        .unwrap_or_else(|| empty(scenario))
}

impl ConsumerResults {
    /// Evaluates the thresholds. Loss and reordering are limited to 0 by default, and pending messages count with
    /// their age.
    pub fn checks(&self, limits: &RunThresholds, conditions: &RunConditions) -> Vec<ThresholdCheck> {
        let counts = &self.counts;
        let mut checks = Vec::new();
        for (name, value, limit) in [
            ("lost messages", counts.lost, limits.consumer_lost_max.or(Some(0))),
            (
                "reordered messages",
                counts.reordered,
                limits.consumer_reordered_max.or(Some(0)),
            ),
            ("duplicate messages", counts.duplicates, limits.consumer_duplicates_max),
        ] {
            checks.extend(limit.map(|limit| self.check(name, &grouped(limit), grouped(value), value <= limit)));
        }
        if let Some(limit) = limits.end_to_end_p99 {
            let p99 = match self.pending_ages.count() {
                0 => self.end_to_end_ms.p99,
                _ => LatencyPercentiles::from(&self.pending_ages.merged_with(&self.latency_us.histogram())).p99,
            };
            let limit_ms = limit.as_secs_f64() * 1e3;
            let mut check = self.check("end-to-end p99", &limit.to_string(), millis(p99), p99 <= limit_ms);
            let cause = if self.saturated_share > SATURATED_SHARE_MAX {
                Some((
                    ProblemCause::Generator,
                    "the simulated consumer was the bottleneck".to_owned(),
                ))
            } else {
                conditions.non_server_cause(p99, conditions.lag.p99, limit_ms)
            };
            if let (true, Some((who, reason))) = (check.is_failed(), cause) {
                (check.who, check.skip_reason) = (Some(who), Some(reason));
            }
            let is_unmeasured = check.holds && counts.undelivered_qos0 * 99 > counts.received;
            if let Some(reason) = self.undelivered_qos0().filter(|_| is_unmeasured) {
                check.mark_not_evaluated(&reason);
            }
            checks.push(check);
        }
        checks
    }

    /// Describes the QoS 0 messages that did not arrive, if there are any.
    pub fn undelivered_qos0(&self) -> Option<String> {
        let (name, count) = (&self.name, self.counts.undelivered_qos0);
        (count > 0).then(|| format!("the consumer {name} did not receive {} QoS 0 messages", grouped(count)))
    }

    fn check(&self, name: &str, limit: &str, value: String, holds: bool) -> ThresholdCheck {
        let name = format!("{name} of the consumer {}", self.name);
        let mut check = ThresholdCheck::new(&name, format!("at most {limit}"), value, holds, ProblemCause::Product);
        let unverified = self.counts.unverified + self.counts.pending;
        if holds && self.counts.received == 0 {
            check.mark_not_evaluated("the consumer received no message");
        } else if holds && unverified > 0 {
            let count = grouped(unverified);
            check.mark_not_evaluated(&format!(
                "{count} messages were not verified: the consumer lag was too high, or the run was aborted"
            ));
        }
        check
    }
}

/// A one-line summary, without the name.
impl fmt::Display for ConsumerResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = &self.counts;
        let [received, lost, duplicates, reordered] =
            [counts.received, counts.lost, counts.duplicates, counts.reordered].map(grouped);
        write!(
            f,
            "{received} received, {lost} lost, {duplicates} duplicates, {reordered} reordered"
        )?;
        if counts.pending > 0 {
            write!(f, ", lag {}", grouped(counts.pending))?;
        }
        match counts.received {
            0 => Ok(()),
            _ => write!(f, ", end-to-end p99 {}", millis(self.end_to_end_ms.p99)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_data_never_passes_and_never_hides_loss() {
        for (received, lost, unverified, expected) in [
            (5, 0, 0, "passed"),
            (0, 0, 0, "NOT EVALUATED"),
            (5, 0, 1, "NOT EVALUATED"),
            (0, 5, 1, "FAILED"),
        ] {
            let counts = DeliveryCounts {
                received,
                lost,
                unverified,
                ..Default::default()
            };
            let results = ConsumerResults {
                counts,
                ..Default::default()
            };
            assert_eq!(
                results.checks(&RunThresholds::default(), &RunConditions::default())[0].status_label(),
                expected,
                "{counts:?}"
            );
        }
    }
}
