//! Serves Prometheus metrics of a running fleet from a dedicated thread.

use std::fmt::Write as _;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use node_formats::numbers::LatencyPercentiles;

use super::latency_metrics::LatencyMetrics;
use crate::run::RunProgress;

/// Holds the current metrics page.
#[derive(Clone, Default)]
pub struct SimMetricsExporter {
    page: Arc<Mutex<String>>,
    latency: Arc<Mutex<LatencyMetrics>>,
}

impl SimMetricsExporter {
    /// Serves the latest page on every path until the process exits.
    pub fn serve(&self, address: SocketAddr) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind(address)?;
        let bound = listener.local_addr()?;
        let page = self.page.clone();
        std::thread::Builder::new().name("metrics".into()).spawn(move || {
            for stream in listener.incoming() {
                let Ok(mut stream) = stream else { continue };
                let _ = stream.set_read_timeout(Some(Duration::from_secs(1)));
                let _ = stream.set_write_timeout(Some(Duration::from_secs(1)));
                let mut request = [0u8; 4_096];
                let _ = stream.read(&mut request);
                let body = page.lock().map(|page| page.clone()).unwrap_or_default();
                let head = format!(
                    "HTTP/1.1 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\nContent-Length: {}\r\n\
                     Connection: close\r\n\r\n",
                    body.len()
                );
                let _ = stream
                    .write_all(head.as_bytes())
                    .and_then(|()| stream.write_all(body.as_bytes()));
            }
        })?;
        Ok(bound)
    }

    /// Starts the histograms from zero, for another run.
    pub fn reset(&self) {
        if let Ok(mut latency) = self.latency.lock() {
            *latency = LatencyMetrics::default();
        }
    }

    /// The latest page; empty before the first update.
    pub fn page(&self) -> String {
        self.page.lock().map(|page| page.clone()).unwrap_or_default()
    }

    pub fn set(&self, view: &RunProgress<'_>) {
        if let (Ok(mut page), Ok(mut latency)) = (self.page.lock(), self.latency.lock()) {
            *page = text(view) + &latency.render(view.total, &view.states.backlog);
        }
    }
}

/// Renders the metrics in the Prometheus text format.
pub fn text(view: &RunProgress<'_>) -> String {
    let counts = &view.total.counts;
    let states = &view.states;
    let mut out = format!(
        "# HELP holdfast_sim_run Name and loop mode of the run. Closed-loop latencies hide server stalls.\n\
         # TYPE holdfast_sim_run gauge\nholdfast_sim_run{{name=\"{}\",loop=\"{}\"}} 1\n",
        label_value(view.name),
        view.loop_mode.name()
    );
    let counters = [
        ("sent", "Telemetry messages published for the first time.", counts.sent),
        ("acked", "Telemetry messages acknowledged.", counts.acked),
        ("refused", "Telemetry messages rejected.", counts.refused),
        (
            "unknown",
            "Telemetry messages unanswered at the end of the run.",
            counts.unknown,
        ),
        (
            "dropped",
            "Telemetry messages that were due but never sent.",
            counts.dropped,
        ),
        ("resent", "Publishes resent.", counts.resent),
        (
            "received",
            "Messages that subscribed devices received.",
            counts.received,
        ),
        ("reports_acked", "Twin reports acknowledged.", counts.reports_acked),
        ("connects", "Connections opened.", counts.connects),
        ("connects_failed", "Failed connection attempts.", counts.connects_failed),
        (
            "tls_handshakes",
            "TLS connections opened with a full handshake.",
            counts.tls_full,
        ),
        (
            "tls_resumed",
            "TLS connections opened by resuming a session.",
            counts.tls_resumed,
        ),
        (
            "tls_failed",
            "Connection attempts that failed in TLS.",
            counts.tls_failed,
        ),
        ("connections_lost", "Connections lost unexpectedly.", counts.lost),
    ];
    for (name, help, value) in counters {
        let name = format!("holdfast_sim_{name}_total");
        let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} counter\n{name} {value}");
    }
    let _ = writeln!(
        out,
        "# HELP holdfast_sim_devices Devices by state.\n# TYPE holdfast_sim_devices gauge"
    );
    for (state, value) in [
        ("waiting", states.waiting),
        ("connecting", states.connecting),
        ("connected", states.connected),
        ("backing_off", states.backing_off),
        ("away", states.offline),
        ("done", states.done),
    ] {
        let _ = writeln!(out, "holdfast_sim_devices{{state=\"{state}\"}} {value}");
    }
    for (name, help, latency) in [
        (
            "latency",
            "Latency of acknowledged telemetry, measured from the intended send time.",
            &view.total.latency,
        ),
        ("send_lag", "Send delay caused by the load generator.", &view.total.lag),
    ] {
        let percentiles = LatencyPercentiles::from(latency);
        let name = format!("holdfast_sim_{name}_seconds");
        let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} summary");
        for (quantile, ms) in [
            ("0.5", percentiles.p50),
            ("0.9", percentiles.p90),
            ("0.99", percentiles.p99),
            ("0.999", percentiles.p999),
        ] {
            let _ = writeln!(out, "{name}{{quantile=\"{quantile}\"}} {:.6}", ms / 1e3);
        }
        let _ = writeln!(
            out,
            "{name}_sum {:.6}\n{name}_count {}",
            percentiles.mean / 1e3 * percentiles.count as f64,
            percentiles.count
        );
    }
    let _ = writeln!(
        out,
        "# HELP holdfast_sim_errors_total Errors by kind.\n# TYPE holdfast_sim_errors_total counter"
    );
    for (kind, count) in &view.total.errors {
        let _ = writeln!(
            out,
            "holdfast_sim_errors_total{{kind=\"{}\"}} {count}",
            label_value(kind)
        );
    }
    crate::consumer::output::metrics(view.consumers, &mut out);
    out
}

/// Sanitizes a label value.
fn label_value(text: &str) -> String {
    text.replace(['"', '\\', '\n'], " ")
}
