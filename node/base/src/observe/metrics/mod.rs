//! Defines all metrics and renders them for Prometheus.
//!
//! [`ALL`] is the source of truth, and `docs/reference/metrics.md` is checked against it. Code that emits a metric
//! takes its name from [`names`]. Crates below `node` repeat the name as a literal; the rendering test detects names
//! that are missing from the table.

mod exporter;
mod table;

use std::fmt::Write as _;

pub use self::exporter::{GaugeSample, MetricsExporter, MetricsInstallError, ITEMS_BUCKETS, SECONDS_BUCKETS};
pub use self::table::{names, ALL};
use super::mqtt;
pub use super::tenant_series::NodeRecorder;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    Counter,
    Gauge,
    Histogram,
}

impl MetricKind {
    pub fn name(self) -> &'static str {
        match self {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
        }
    }
}

/// The definition of a metric.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    pub name: &'static str,
    pub kind: MetricKind,
    pub labels: &'static [&'static str],
    /// `1` for dimensionless values.
    pub unit: &'static str,
    pub description: &'static str,
}

/// Looks up a metric definition by name.
pub fn find(name: &str) -> Option<&'static Metric> {
    ALL.iter().find(|metric| metric.name == name)
}

/// The table of `docs/reference/metrics.md`.
pub fn markdown() -> String {
    let mut text = String::from("| name | type | labels | unit | meaning |\n| --- | --- | --- | --- | --- |\n");
    for metric in ALL {
        let labels = metric
            .labels
            .iter()
            .map(|label| format!("`{label}`"))
            .collect::<Vec<_>>()
            .join(", ");
        let (name, kind, unit) = (metric.name, metric.kind.name(), metric.unit);
        writeln!(
            text,
            "| `{name}` | {kind} | {labels} | {unit} | {} |",
            metric.description
        )
        .expect("writing to memory cannot fail");
    }
    // The MQTT gateway has its own metric list.
    for (name, kind, labels, description) in mqtt::METRICS {
        if find(name).is_some() {
            continue;
        }
        let labels: Vec<String> = labels
            .split(", ")
            .filter(|label| !label.is_empty())
            .map(|label| format!("`{label}`"))
            .collect();
        let unit = if name.ends_with("_seconds") { "seconds" } else { "1" };
        writeln!(
            text,
            "| `{name}` | {kind} | {} | {unit} | {description}. |",
            labels.join(", ")
        )
        .expect("writing to memory cannot fail");
    }
    text
}
