//! Installs the recorder of the process, and renders its metrics in the Prometheus text format.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use metrics::Unit;
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};

use super::{find, names, MetricKind, ALL};
use crate::observe::tenant_series::{NodeRecorder, TenantSeries};
use crate::observe::{mqtt, process};

/// Upper bounds of the latency histograms, in seconds: 100 µs to 30 s.
pub const SECONDS_BUCKETS: &[f64] = &[
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0,
];

/// Upper bounds of the batch histogram, in items.
pub const ITEMS_BUCKETS: &[f64] = &[
    1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 4096.0,
];

/// Renders the metrics of the process.
#[derive(Clone)]
pub struct MetricsExporter {
    handle: PrometheusHandle,
    tenants: Arc<TenantSeries>,
    /// The rendered series of gauges that are set with [`MetricsExporter::replace`], by name.
    replaced: Arc<Mutex<BTreeMap<&'static str, String>>>,
}

/// One series of a gauge.
#[derive(Clone, Debug)]
pub struct GaugeSample {
    /// Label values, in the order of [`super::Metric::labels`].
    pub labels: Vec<String>,
    pub value: f64,
}

#[derive(Debug, thiserror::Error)]
pub enum MetricsInstallError {
    #[error("metrics buckets: {0}")]
    Buckets(#[from] BuildError),
    /// The recorder can only be installed once per process.
    #[error("the metrics recorder is already installed")]
    AlreadyInstalled,
}

impl MetricsExporter {
    /// Installs the global metrics recorder.
    pub fn install() -> Result<Self, MetricsInstallError> {
        let (metrics, recorder) = Self::detached()?;
        metrics::set_global_recorder(recorder).map_err(|_| MetricsInstallError::AlreadyInstalled)?;
        describe();
        init_counters();
        metrics::gauge!(names::PROCESS_START).set(unix_seconds());
        metrics::gauge!(names::BUILD_INFO, "version" => env!("CARGO_PKG_VERSION")).set(1.0);
        Ok(metrics)
    }

    /// Creates a recorder without installing it globally, for tests.
    ///
    /// # Errors
    /// Never in practice: the buckets are constant.
    pub fn detached() -> Result<(Self, NodeRecorder), MetricsInstallError> {
        let builder = PrometheusBuilder::new()
            .set_buckets_for_metric(Matcher::Suffix("_seconds".into()), SECONDS_BUCKETS)?
            .set_buckets_for_metric(Matcher::Suffix("_items".into()), ITEMS_BUCKETS)?;
        let (tenants, others) = (Arc::<TenantSeries>::default(), builder.build_recorder());
        let exporter = Self {
            handle: others.handle(),
            tenants: tenants.clone(),
            replaced: Arc::default(),
        };
        Ok((exporter, NodeRecorder { tenants, others }))
    }

    /// Removes the series of the tenants for whose name `keeps` returns `false`.
    pub fn retain_tenants(&self, keeps: &dyn Fn(&str) -> bool) {
        self.tenants.retain(keeps);
    }

    /// Replaces all series of a gauge. For gauges whose series disappear while their tenant exists.
    pub fn replace(&self, name: &'static str, samples: &[GaugeSample]) {
        let metric = find(name).expect("names come from the table");
        let mut text = String::new();
        if !samples.is_empty() {
            text = format!("# HELP {name} {}\n# TYPE {name} gauge\n", metric.description);
            for GaugeSample { labels, value } in samples {
                let pairs = metric.labels.iter().zip(labels);
                let pairs: Vec<String> = pairs
                    .map(|(label, value)| format!("{label}=\"{}\"", escape_label(value)))
                    .collect();
                writeln!(text, "{name}{{{}}} {value}", pairs.join(",")).expect("writing to memory cannot fail");
            }
            text.push('\n');
        }
        let mut replaced = self.replaced.lock().unwrap_or_else(PoisonError::into_inner);
        replaced.insert(name, text);
    }

    /// Renders all metrics in the Prometheus text format.
    pub fn render(&self) -> String {
        let mut text = self.handle.render();
        self.tenants.render(&mut text);
        for series in self.replaced.lock().unwrap_or_else(PoisonError::into_inner).values() {
            text.push_str(series);
        }
        let stats = process::read();
        for (name, value) in [
            (names::PROCESS_RESIDENT_MEMORY, stats.resident_bytes as f64),
            (names::PROCESS_CPU, stats.cpu_seconds),
            (names::PROCESS_OPEN_FDS, stats.open_fds as f64),
            (names::PROCESS_MAX_FDS, stats.max_fds as f64),
            (names::PROCESS_THREADS, stats.threads as f64),
        ] {
            let metric = find(name).expect("names come from the table");
            let kind = metric.kind.name();
            writeln!(
                text,
                "# HELP {name} {}\n# TYPE {name} {kind}\n{name} {value}\n",
                metric.description
            )
            .expect("writing to memory cannot fail");
        }
        text
    }

    /// Aggregates buffered histogram samples. Call it every few seconds.
    pub fn upkeep(&self) {
        self.handle.run_upkeep();
    }
}

/// Clients choose some label values. Control characters become visible escapes, such as `\u{1b}`.
fn escape_label(value: &str) -> String {
    let mut visible = String::with_capacity(value.len());
    for character in value.chars() {
        if character.is_control() {
            visible.extend(character.escape_unicode())
        } else {
            visible.push(character)
        }
    }
    visible.replace('\\', "\\\\").replace('"', "\\\"")
}

/// Registers the metric descriptions with the current recorder.
fn describe() {
    for metric in ALL {
        // The names already include their units, following Prometheus conventions.
        match metric.kind {
            MetricKind::Counter => metrics::describe_counter!(metric.name, Unit::Count, metric.description),
            MetricKind::Gauge => metrics::describe_gauge!(metric.name, Unit::Count, metric.description),
            MetricKind::Histogram => metrics::describe_histogram!(metric.name, Unit::Count, metric.description),
        }
    }
}

/// Initializes unlabelled counters to zero. Otherwise their first increment is invisible to alerts.
fn init_counters() {
    let own = ALL
        .iter()
        .filter(|metric| metric.kind == MetricKind::Counter && metric.labels.is_empty());
    let gateway = mqtt::METRICS.iter();
    let gateway = gateway.filter(|(_, kind, labels, _)| *kind == "counter" && labels.is_empty());
    for name in own.map(|metric| metric.name).chain(gateway.map(|(name, ..)| *name)) {
        if !name.starts_with("process_") {
            metrics::counter!(name).increment(0);
        }
    }
}

fn unix_seconds() -> f64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.unwrap_or_default().as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::metrics::markdown;

    #[test]
    fn replaced_series_are_escaped_and_disappear() {
        let (metrics, _) = MetricsExporter::detached().unwrap();
        let sample = GaugeSample {
            labels: ["default", "a\"\\\n", "telemetry"].map(str::to_owned).into(),
            value: 7.0,
        };
        metrics.replace(names::CONSUMER_LAG, &[sample]);
        let line = r#"holdfast_consumer_group_lag{tenant="default",group="a\"\\\\u{a}",topic="telemetry"} 7"#;
        assert!(metrics.render().lines().any(|rendered| rendered == line));
        metrics.replace(names::CONSUMER_LAG, &[]);
        assert!(!metrics.render().contains(names::CONSUMER_LAG));
    }

    #[test]
    fn renders_counters_buckets_and_process_metrics() {
        let (metrics, recorder) = MetricsExporter::detached().unwrap();
        metrics::with_local_recorder(&recorder, || {
            describe();
            init_counters();
            metrics::counter!(names::INGEST_MESSAGES, "outcome" => "acknowledged").increment(2);
            metrics::histogram!(names::STAGE_SECONDS, "stage" => "fsync").record(0.003);
        });
        metrics.upkeep();
        let text = metrics.render();
        for line in [
            "# TYPE holdfast_ingest_messages_total counter",
            "holdfast_ingest_messages_total{outcome=\"acknowledged\"} 2",
            "holdfast_stage_seconds_bucket{stage=\"fsync\",le=\"0.005\"} 1",
            "holdfast_stage_seconds_bucket{stage=\"fsync\",le=\"0.0025\"} 0",
            "# TYPE process_resident_memory_bytes gauge",
            "holdfast_devices_quarantined_total 0",
        ] {
            assert!(text.contains(line), "{line} is missing in\n{text}");
        }
        for name in text
            .lines()
            .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next())
        {
            assert!(markdown().contains(&format!("`{name}`")), "{name} is not in the table");
        }
    }
}
