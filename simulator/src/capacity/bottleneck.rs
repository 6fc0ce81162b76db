//! Names the resources that were exhausted during a step, from the nodes' metrics and the generator's own.

use std::collections::BTreeMap;
use std::ops::Range;

use node_formats::numbers::{grouped, millis};
use serde::Serialize;

use crate::drive::errors::failed_logins;
use crate::leak_detection::NodeSample;
use crate::report::{ProblemCause, SimulatorReport};
use crate::run::window::StatsWindow;

/// A resource counts as exhausted from this fraction of its limit. At 7/8 of its memory, a node passivates devices.
const EXHAUSTED: f64 = 0.875;
/// Mean delay of a node's timers from which its threads are waiting for a processor, in ms.
const TIMER_DELAY_MS: f64 = 10.0;
/// Group commit keeps even a fast disk busy. A busy disk is the bottleneck only if a sync takes this long, in ms, or this
/// fraction of the median latency.
const SLOW_SYNC_MS: f64 = 20.0;
const SLOW_SYNC_LATENCY_SHARE: f64 = 0.25;
const BUSY_DISK_SHARE: f64 = 0.5;

/// Ordered from hard limits to symptoms: admission control, for example, also reacts to a slow disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ExhaustedResource {
    Quota,
    /// The test has more devices than accounts, keys or certificates.
    Credentials,
    Memory,
    DiskSpace,
    FileDescriptors,
    Generator,
    NodeCpu,
    DiskSync,
    Admission,
    InFlightWindow,
}

impl ExhaustedResource {
    pub fn title(self) -> &'static str {
        match self {
            Self::Quota => "tenant quota",
            Self::Credentials => "device credentials",
            Self::Memory => "node memory",
            Self::DiskSpace => "disk space",
            Self::FileDescriptors => "file descriptors",
            Self::Generator => "load generator",
            Self::NodeCpu => "node CPU",
            Self::DiskSync => "disk (fsync)",
            Self::Admission => "admission control",
            Self::InFlightWindow => "in-flight window",
        }
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct Bottleneck {
    pub resource: ExhaustedResource,
    pub evidence: String,
}

/// Returns the resources that were exhausted in `period_us`, most specific first. It is empty without evidence.
pub fn find(
    report: &SimulatorReport,
    samples: &[NodeSample],
    windows: &[StatsWindow],
    period_us: Range<u64>,
) -> Vec<Bottleneck> {
    let mut nodes: BTreeMap<u64, NodeUsage<'_>> = BTreeMap::new();
    for sample in samples
        .iter()
        .filter(|sample| sample.up && period_us.contains(&sample.at_us))
    {
        nodes.entry(sample.node).or_default().0.push(sample);
    }
    let of_nodes = nodes
        .iter()
        .flat_map(|(node, usage)| usage.bottlenecks(*node, report.latency_ms.p50));
    let mut found: Vec<Bottleneck> = of_nodes.collect();
    let logins = failed_logins(&report.errors);
    if logins > 0 && report.run.connected_at_end < report.run.devices {
        found.push(Bottleneck {
            resource: ExhaustedResource::Credentials,
            evidence: format!(
                "{} connection attempts had wrong or missing credentials; provide them for all {} devices",
                grouped(logins),
                grouped(report.run.devices.into())
            ),
        });
    }
    let generator_cores = report.counts.busy_us as f64 / period_us.end.saturating_sub(period_us.start).max(1) as f64;
    let threads = f64::from(report.run.workers) * f64::from(report.run.threads);
    let is_blamed = report
        .checks
        .iter()
        .any(|check| check.who == Some(ProblemCause::Generator));
    if is_blamed || generator_cores >= threads * EXHAUSTED {
        found.push(Bottleneck {
            resource: ExhaustedResource::Generator,
            evidence: format!(
                "its threads were {:.0} % busy and its p99 send lag was {}; add threads, workers or machines",
                (generator_cores / threads).min(1.0) * 100.0,
                millis(report.send_lag_ms.p99)
            ),
        });
    }
    // The number of processors is known only for a cluster on this machine.
    let is_local = report
        .run
        .endpoints
        .http
        .iter()
        .all(|endpoint| endpoint.address.ip().is_loopback());
    let (cores, processors): (f64, _) = (
        nodes.values().map(|usage| usage.rate("cpu")).sum(),
        report.run.machine.processors,
    );
    if is_local && cores > 0.0 && cores + generator_cores >= processors as f64 * EXHAUSTED {
        found.push(Bottleneck {
            resource: ExhaustedResource::NodeCpu,
            evidence: format!(
                "the nodes used {cores:.1} and the generator {generator_cores:.1} of this machine's {processors} cores"
            ),
        });
    }
    let last = windows.iter().rfind(|window| period_us.contains(&window.to_us));
    found.extend(last.and_then(|window| full_windows(window, &nodes)));
    found.sort_by_key(|bottleneck| bottleneck.resource);
    found
}

/// With full windows, the rate is the number of messages in flight divided by the target's response time.
fn full_windows(window: &StatsWindow, nodes: &BTreeMap<u64, NodeUsage<'_>>) -> Option<Bottleneck> {
    let (in_flight, acked) = (window.states.outstanding, window.counts.acked);
    let unsent = window.states.backlog.telemetry.count().saturating_sub(in_flight);
    if acked == 0 || unsent <= in_flight || window.states.connecting + window.states.backing_off > 0 {
        return None;
    }
    let mut evidence = format!(
        "{} messages waited behind {} in flight, which the target answered in {} each",
        grouped(unsent),
        grouped(in_flight),
        millis(in_flight as f64 / acked as f64 * window.seconds() * 1e3)
    );
    let highest = |name| nodes.values().map(|usage| usage.rate(name)).reduce(f64::max);
    if let Some((cores, syncing)) = highest("cpu").zip(highest("sync_time")) {
        evidence += &format!(
            " (per node, up to {cores:.1} CPU cores and {:.0} % of the time in fsync)",
            syncing * 100.0
        );
    }
    Some(Bottleneck {
        resource: ExhaustedResource::InFlightWindow,
        evidence: evidence + "; more devices or a larger window may reach a higher rate",
    })
}

/// The samples of one node, oldest first.
#[derive(Default)]
struct NodeUsage<'a>(Vec<&'a NodeSample>);

impl NodeUsage<'_> {
    /// A counter is absent until its first increment.
    fn values(&self, name: &str) -> Vec<f64> {
        self.0
            .iter()
            .map(|sample| sample.metrics.get(name).copied().unwrap_or(0.0))
            .collect()
    }

    fn peak(&self, name: &str) -> f64 {
        self.values(name).into_iter().fold(0.0, f64::max)
    }

    fn increase(&self, name: &str) -> f64 {
        self.values(name)
            .windows(2)
            .map(|pair| (pair[1] - pair[0]).max(0.0))
            .sum()
    }

    fn rate(&self, name: &str) -> f64 {
        let us: u64 = self
            .0
            .windows(2)
            .map(|pair| pair[1].at_us.saturating_sub(pair[0].at_us))
            .sum();
        self.increase(name) / (us.max(1) as f64 / 1e6)
    }

    fn bottlenecks(&self, node: u64, latency_p50_ms: f64) -> Vec<Bottleneck> {
        use ExhaustedResource::{Admission, DiskSpace, DiskSync, FileDescriptors, Memory, NodeCpu, Quota};
        let mut found = Vec::new();
        let mut add = |resource, text: String| {
            found.push(Bottleneck {
                resource,
                evidence: format!("node {node} {text}"),
            })
        };
        for (resource, counter, event) in [
            (
                Quota,
                "quota_refusals",
                "delayed or rejected operations because of a tenant quota",
            ),
            (DiskSpace, "disk_waits", "paused writes because its disk was full"),
            (
                Admission,
                "share_refusals",
                "held a tenant to its share of a common limit",
            ),
        ] {
            if self.increase(counter) > 0.0 {
                add(
                    resource,
                    format!("{event} ({} times)", grouped(self.increase(counter) as u64)),
                );
            }
        }
        for (resource, gauge) in [(Memory, "memory"), (FileDescriptors, "descriptors")] {
            let used = self.peak(gauge) / self.peak(&format!("{gauge}_limit"));
            if used.is_finite() && used >= EXHAUSTED {
                add(resource, format!("used {:.0} % of its limit", used * 100.0));
            }
        }
        let mean_ms = |sum, count| self.increase(sum) / self.increase(count).max(1.0) * 1e3;
        let delay_ms = mean_ms("timer_delay", "timer_ticks");
        if delay_ms >= TIMER_DELAY_MS {
            add(
                NodeCpu,
                format!(
                    "used {:.1} cores, and its timers ran {} late",
                    self.rate("cpu"),
                    millis(delay_ms)
                ),
            );
        }
        let (sync_ms, busy) = (mean_ms("sync_time", "fsyncs"), self.rate("sync_time").min(1.0));
        if busy >= BUSY_DISK_SHARE && sync_ms >= SLOW_SYNC_MS.min(latency_p50_ms * SLOW_SYNC_LATENCY_SHARE) {
            add(
                DiskSync,
                format!(
                    "spent {:.0} % of the time syncing its log, {} per sync",
                    busy * 100.0,
                    millis(sync_ms)
                ),
            );
        }
        if self.peak("admission_queue") > 0.0 {
            add(
                Admission,
                format!(
                    "queued {} connections at a shard's concurrency limit",
                    self.peak("admission_queue")
                ),
            );
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::ExhaustedResource::*;
    use super::*;
    use crate::leak_detection::scrape::parse;

    #[test]
    fn windows_are_full_when_messages_queue_behind_them() {
        let mut window = StatsWindow {
            to_us: 1_000_000,
            ..Default::default()
        };
        (window.counts.acked, window.states.outstanding) = (5_000, 100);
        window.states.backlog.telemetry.record(1, 100);
        assert!(full_windows(&window, &BTreeMap::new()).is_none());
        window.states.backlog.telemetry.record(1, 900);
        assert!(full_windows(&window, &BTreeMap::new())
            .unwrap()
            .evidence
            .contains("in 20 ms"));
    }

    /// Each case is a node's metrics page, one second after an empty one.
    #[test]
    fn resource_is_named_only_with_evidence() {
        for (page, expected) in [
            ("process_resident_memory_bytes 90", None),
            (
                "process_resident_memory_bytes 90\nholdfast_memory_limit_bytes 100",
                Some(Memory),
            ),
            ("process_open_fds 99\nprocess_max_fds 100", Some(FileDescriptors)),
            ("holdfast_tenant_refusals_total{tenant=\"a\"} 3", Some(Quota)),
            ("holdfast_disk_waits_total{store=\"log\"} 1", Some(DiskSpace)),
            ("holdfast_log_sync_seconds_sum 0.9\nholdfast_log_fsyncs_total 900", None),
            (
                "holdfast_log_sync_seconds_sum 0.9\nholdfast_log_fsyncs_total 9",
                Some(DiskSync),
            ),
            (
                "holdfast_arbiter_late_seconds_sum 0.02\nholdfast_arbiter_late_seconds_count 20",
                None,
            ),
            (
                "holdfast_arbiter_late_seconds_sum 0.5\nholdfast_arbiter_late_seconds_count 10",
                Some(NodeCpu),
            ),
            ("holdfast_mqtt_connections_waiting 7", Some(Admission)),
        ] {
            let later = NodeSample {
                at_us: 1_000_000,
                metrics: parse(page).0,
                ..Default::default()
            };
            let found = NodeUsage(vec![&NodeSample::default(), &later]).bottlenecks(1, 500.0);
            assert_eq!(found.first().map(|found| found.resource), expected, "{page}");
        }
    }
}
