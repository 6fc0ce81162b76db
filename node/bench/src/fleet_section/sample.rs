//! The results of the fleet section's runs, and their rows in the report.

use std::fmt;

use node_cost::measures::{FLEET_CPU, FLEET_MEMORY, FLEET_THROUGHPUT};

use crate::report::BenchReport;
use crate::systems::ComparedSystem;

pub const P99_MS_MAX: f64 = 100.0;
/// A system that acknowledges less of the offered rate is overloaded.
const THROUGHPUT_SHARE_MIN: f64 = 0.95;

/// One run; NaN marks values that were not measured.
#[derive(Clone, Copy, Debug)]
pub struct FleetSample {
    /// Messages per second.
    pub offered: f64,
    pub throughput: f64,
    /// Of all server processes, per acknowledged message.
    pub cpu_us: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub unanswered: f64,
    /// Per node, at the end of the run, which is too short to fill the caches.
    pub memory_bytes: f64,
    pub disk_bytes: f64,
    pub first_pass_cpu_us: f64,
    pub second_pass_cpu_us: f64,
    pub restart_secs: f64,
    pub page_ms: f64,
    /// The search for the maximum found no rate that fails.
    pub is_lower_bound: bool,
}

impl FleetSample {
    pub const MISSING: Self = Self {
        offered: f64::NAN,
        throughput: f64::NAN,
        cpu_us: f64::NAN,
        p50_ms: f64::NAN,
        p99_ms: f64::NAN,
        unanswered: f64::NAN,
        memory_bytes: f64::NAN,
        disk_bytes: f64::NAN,
        first_pass_cpu_us: f64::NAN,
        second_pass_cpu_us: f64::NAN,
        restart_secs: f64::NAN,
        page_ms: f64::NAN,
        is_lower_bound: false,
    };

    pub fn kept_up(&self) -> bool {
        self.unanswered == 0.0 && self.throughput >= self.offered * THROUGHPUT_SHARE_MIN
    }
}

impl fmt::Display for FleetSample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.0} of {:.0} msg/s, {:.0} µs/msg, p99 {:.1} ms, {} unanswered",
            self.throughput, self.offered, self.cpu_us, self.p99_ms, self.unanswered
        )
    }
}

/// Name, unit and accessor.
pub type FleetMetric = (&'static str, &'static str, fn(&FleetSample) -> f64);

pub const THROUGHPUT: FleetMetric = (FLEET_THROUGHPUT, "msg/s", |it| it.throughput);
pub const CPU: FleetMetric = (FLEET_CPU, "µs/msg", |it| it.cpu_us);
pub const FIRST_PASS_CPU: FleetMetric = ("server CPU in the first pass", "µs/msg", |it| it.first_pass_cpu_us);
pub const SECOND_PASS_CPU: FleetMetric = ("server CPU in the second pass", "µs/msg", |it| it.second_pass_cpu_us);
pub const MEMORY: FleetMetric = (FLEET_MEMORY, "bytes per node", |it| it.memory_bytes);
pub const DISK: FleetMetric = ("state store", "bytes per node", |it| it.disk_bytes);
pub const RESTART: FleetMetric = ("restart", "s", |it| it.restart_secs);
pub const PAGE: FleetMetric = ("page of 100 messages", "ms", |it| it.page_ms);
const P99: FleetMetric = ("p99", "ms", |it| it.p99_ms);
const METRICS: [FleetMetric; 11] = [
    THROUGHPUT,
    CPU,
    FIRST_PASS_CPU,
    SECOND_PASS_CPU,
    ("p50", "ms", |it| it.p50_ms),
    P99,
    ("unanswered at the end", "msg", |it| it.unanswered),
    MEMORY,
    DISK,
    RESTART,
    PAGE,
];

/// The repetitions of one system in one set-up.
pub struct FleetSeries<S> {
    pub name: String,
    pub system: ComparedSystem,
    pub setup: S,
    pub samples: Vec<FleetSample>,
}

impl<S> FleetSeries<S> {
    pub fn new(name: &str, system: ComparedSystem, setup: S) -> Self {
        Self {
            name: format!("fleet, {name}"),
            system,
            setup,
            samples: Vec::new(),
        }
    }

    pub fn add_to(&self, report: &mut BenchReport) {
        for (metric, unit, value) in METRICS {
            let (who, name) = self.system.row(format!("{}: {metric}", self.name));
            let added = report.add_for(who, name, unit, &self.values(value));
            if metric == P99.0 && self.system == ComparedSystem::Holdfast {
                added.valid_if(self.kept_up()).at_most(P99_MS_MAX);
            }
        }
    }

    /// Adds a ratio with its upper limit. It is not met if a run of either series fell behind, because overload makes
    /// batches larger and messages cheaper.
    pub fn add_ratio(&self, report: &mut BenchReport, metric: FleetMetric, other: &Self, label: &str, limit: f64) {
        let (quantity, _, value) = metric;
        let name = format!("{}: {quantity}, relative to {label}", self.name);
        let is_valid = self.kept_up() && other.kept_up();
        if !is_valid {
            report.note(format!("{name}: not met, because a run did not sustain the load"));
        }
        report
            .add_ratio(name, &self.values(value), &other.values(value))
            .valid_if(is_valid)
            .at_most(limit);
    }

    pub fn values(&self, value: fn(&FleetSample) -> f64) -> Vec<f64> {
        self.samples.iter().map(value).collect()
    }

    pub fn kept_up(&self) -> bool {
        self.samples.iter().all(FleetSample::kept_up)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_or_overloaded_run_meets_no_target() {
        let good = FleetSample {
            offered: 100.0,
            throughput: 100.0,
            cpu_us: 1.0,
            p99_ms: 1.0,
            unanswered: 0.0,
            ..FleetSample::MISSING
        };
        let slow = FleetSample {
            throughput: 80.0,
            ..good
        };
        let mut healthy = FleetSeries::new("healthy", ComparedSystem::Holdfast, ());
        healthy.samples = vec![good; 3];
        for (last, met) in [(good, 3), (slow, 0), (FleetSample::MISSING, 0)] {
            let mut series = FleetSeries::new("test", ComparedSystem::Holdfast, ());
            series.samples = vec![good, good, last];
            let mut report = BenchReport::default();
            series.add_to(&mut report);
            series.add_ratio(&mut report, CPU, &healthy, "healthy", 1.0);
            healthy.add_ratio(&mut report, CPU, &series, "test", 1.0);
            let json = serde_json::to_string(&report).unwrap();
            assert_eq!(json.matches("at most").count(), 3);
            assert_eq!(json.matches(": met").count(), met);
        }
    }
}
