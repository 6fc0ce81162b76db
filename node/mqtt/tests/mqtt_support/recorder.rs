//! The metrics recorder of the test process.

use std::sync::OnceLock;

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};

/// Installs the recorder on first use. Call it before the events that a test counts.
pub fn metrics() -> &'static PrometheusHandle {
    static HANDLE: OnceLock<PrometheusHandle> = OnceLock::new();
    HANDLE.get_or_init(|| PrometheusBuilder::new().install_recorder().unwrap())
}

/// The sum of the series that contain `line`.
pub fn metric_value(line: &str) -> u64 {
    let rendered = metrics().render();
    let series = rendered.lines().filter(|it| it.contains(line));
    series.filter_map(|it| it.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}

/// Whether a series that contains `line` has a value other than 0.
pub fn has_metric(line: &str) -> bool {
    metrics()
        .render()
        .lines()
        .any(|l| l.contains(line) && !l.ends_with(" 0"))
}
