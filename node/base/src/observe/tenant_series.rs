//! Stores the series that have a `tenant` label. The Prometheus recorder cannot remove a series, so each deleted tenant
//! would use memory until a restart, and the last value of a gauge could keep an alert firing.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::atomic::Ordering;
use std::sync::Arc;

use metrics::atomics::AtomicU64;
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Label, Metadata, Recorder, SharedString, Unit};
use metrics_exporter_prometheus::formatting::{sanitize_label_value, write_help_line, write_type_line};
use metrics_exporter_prometheus::PrometheusRecorder;
use metrics_util::registry::{AtomicStorage, Registry};

use super::metrics::{find, MetricKind};

pub(super) struct TenantSeries(Registry<Key, AtomicStorage>);

impl Default for TenantSeries {
    fn default() -> Self {
        Self(Registry::atomic())
    }
}

impl TenantSeries {
    /// A series stays while a handle to it exists, because the handle could not add it again.
    pub fn retain(&self, keeps: &dyn Fn(&str) -> bool) {
        let is_kept =
            |key: &Key, value: &Arc<AtomicU64>| Arc::strong_count(value) > 1 || tenant(key).is_some_and(keeps);
        self.0.retain_counters(is_kept);
        self.0.retain_gauges(is_kept);
    }

    /// Appends the series in the Prometheus text format.
    pub fn render(&self, text: &mut String) {
        let mut families = BTreeMap::<String, String>::new();
        let mut add = |key: &Key, kind: MetricKind, value: String| {
            let name = key.name();
            let family = families.entry(name.to_owned()).or_insert_with(|| header(name, kind));
            let pair = |label: &Label| format!("{}=\"{}\"", label.key(), sanitize_label_value(label.value()));
            let pairs: Vec<String> = key.labels().map(pair).collect();
            writeln!(family, "{name}{{{}}} {value}", pairs.join(",")).expect("writing to memory cannot fail");
        };
        self.0
            .visit_counters(|key, count| add(key, MetricKind::Counter, count.load(Ordering::Acquire).to_string()));
        self.0.visit_gauges(|key, bits| {
            let value = f64::from_bits(bits.load(Ordering::Acquire));
            add(key, MetricKind::Gauge, value.to_string());
        });
        for family in families.values() {
            text.push_str(family);
            text.push('\n');
        }
    }
}

/// Passes all series except the counters and gauges of tenants to the Prometheus recorder.
pub struct NodeRecorder {
    pub(super) tenants: Arc<TenantSeries>,
    pub(super) others: PrometheusRecorder,
}

impl Recorder for NodeRecorder {
    fn describe_counter(&self, name: KeyName, unit: Option<Unit>, description: SharedString) {
        self.others.describe_counter(name, unit, description);
    }

    fn describe_gauge(&self, name: KeyName, unit: Option<Unit>, description: SharedString) {
        self.others.describe_gauge(name, unit, description);
    }

    fn describe_histogram(&self, name: KeyName, unit: Option<Unit>, description: SharedString) {
        self.others.describe_histogram(name, unit, description);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        if tenant(key).is_none() {
            return self.others.register_counter(key, metadata);
        }
        let registry = &self.tenants.0;
        registry.get_or_create_counter(key, |value| Counter::from_arc(Arc::clone(value)))
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        if tenant(key).is_none() {
            return self.others.register_gauge(key, metadata);
        }
        let registry = &self.tenants.0;
        registry.get_or_create_gauge(key, |value| Gauge::from_arc(Arc::clone(value)))
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        self.others.register_histogram(key, metadata)
    }
}

fn tenant(key: &Key) -> Option<&str> {
    key.labels().find(|label| label.key() == "tenant").map(Label::value)
}

fn header(name: &str, kind: MetricKind) -> String {
    let mut text = String::new();
    if let Some(metric) = find(name) {
        write_help_line(&mut text, name, None, None, metric.description);
    }
    write_type_line(&mut text, name, None, None, kind.name());
    text
}

#[cfg(test)]
mod tests {
    use crate::observe::metrics::{names, MetricKind, MetricsExporter, ALL};

    #[test]
    fn the_series_of_a_deleted_tenant_are_freed() {
        let (exporter, recorder) = MetricsExporter::detached().unwrap();
        let held = metrics::with_local_recorder(&recorder, || {
            for tenant in ["live", "gone"] {
                metrics::counter!(names::ARCHIVE_ROWS, "tenant" => tenant).increment(2);
                metrics::gauge!(names::ARCHIVE_LAG, "tenant" => tenant).set(1.5);
            }
            metrics::gauge!(names::ROUTE_BEHIND, "tenant" => "gone", "route" => "r")
        });
        let series = || {
            exporter.retain_tenants(&|name| name == "live");
            let text = exporter.render();
            Vec::from_iter(text.lines().filter(|line| line.contains("{tenant=")).map(str::to_owned))
        };
        assert_eq!(series().len(), 3);
        drop(held);
        let expected = [
            "holdfast_archive_lag_seconds{tenant=\"live\"} 1.5",
            "holdfast_archive_rows_total{tenant=\"live\"} 2",
        ];
        assert_eq!(series(), expected);
        assert!(exporter
            .render()
            .contains("# TYPE holdfast_archive_rows_total counter\n"));
    }

    #[test]
    fn no_histogram_has_a_tenant_label() {
        let mut histograms = ALL.iter().filter(|metric| metric.kind == MetricKind::Histogram);
        assert!(histograms.all(|metric| !metric.labels.contains(&"tenant")));
    }
}
