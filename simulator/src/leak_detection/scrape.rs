//! Periodically scrapes `/metrics` on each node and records the samples.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::drive::{Endpoints, RunClock};
use crate::run::api::{nodes, runtime};
use crate::run::directory::JsonLinesWriter;

/// One sample of one node. Times are real µs since the start of the run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeSample {
    pub at_us: u64,
    /// The node ID from the cluster file, or else the node's 1-based position in the endpoint list.
    pub node: u64,
    /// Whether the scrape succeeded.
    pub up: bool,
    /// Metrics by name: `memory`, `descriptors`, `threads`, `cpu`, `disk_free`, `connections`, …
    #[serde(rename = "figures", default)]
    pub metrics: BTreeMap<String, f64>,
    /// Mean and p99 of each write stage since the previous sample, in seconds.
    #[serde(default)]
    pub stages: BTreeMap<String, (f64, f64)>,
}

const METRICS: &[(&str, &str)] = &[
    ("holdfast_stored_bytes", "stored"),
    ("process_resident_memory_bytes", "memory"),
    ("holdfast_memory_limit_bytes", "memory_limit"),
    ("process_open_fds", "descriptors"),
    ("process_max_fds", "descriptors_limit"),
    ("process_threads", "threads"),
    ("process_cpu_seconds_total", "cpu"),
    ("holdfast_disk_free_bytes", "disk_free"),
    ("holdfast_mqtt_connections", "connections"),
    ("holdfast_log_fsyncs_total", "fsyncs"),
    ("holdfast_log_bytes_total", "log_bytes"),
    ("holdfast_state_unflushed_bytes", "unflushed"),
    ("holdfast_log_sync_seconds_sum", "sync_time"),
    ("holdfast_arbiter_late_seconds_sum", "timer_delay"),
    ("holdfast_arbiter_late_seconds_count", "timer_ticks"),
    ("holdfast_tenant_refusals_total", "quota_refusals"),
    ("holdfast_tenant_share_refusals_total", "share_refusals"),
    ("holdfast_disk_waits_total", "disk_waits"),
    ("holdfast_mqtt_connections_waiting", "admission_queue"),
];
const STAGES: &str = "holdfast_stage_seconds";

/// Bucket bounds with cumulative counts, and the sum.
type ScrapedHistogram = (Vec<(f64, f64)>, f64);
/// Histograms by write stage.
type StageHistograms = BTreeMap<String, ScrapedHistogram>;

/// Parses the Prometheus text format. Malformed lines are skipped, because the values are only used for charts.
pub fn parse(text: &str) -> (BTreeMap<String, f64>, StageHistograms) {
    let (mut metrics, mut stages) = (BTreeMap::new(), StageHistograms::new());
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let Some((head, value)) = line.rsplit_once(' ') else {
            continue;
        };
        let Ok(value) = value.parse::<f64>() else { continue };
        let (name, labels) = head.split_once('{').unwrap_or((head, ""));
        if let Some((_, short)) = METRICS.iter().find(|(known, _)| *known == name) {
            *metrics.entry((*short).to_owned()).or_insert(0.0) += value;
        } else if let Some(part) = name.strip_prefix(STAGES) {
            let label = |label_name: &str| {
                let at = labels.find(&format!("{label_name}=\""))? + label_name.len() + 2;
                labels[at..].split('"').next()
            };
            let Some(stage) = label("stage") else { continue };
            let entry = stages.entry(stage.to_owned()).or_default();
            match (part, label("le")) {
                ("_bucket", Some(le)) => entry.0.push((le.parse().unwrap_or(f64::INFINITY), value)),
                ("_sum", _) => entry.1 = value,
                _ => {}
            }
        }
    }
    (metrics, stages)
}

/// Mean and p99 of the observations added between two samples.
fn delta_mean_and_p99(before: Option<&ScrapedHistogram>, now: &ScrapedHistogram) -> Option<(f64, f64)> {
    let old = |at: usize| {
        before
            .and_then(|before| before.0.get(at))
            .map_or(0.0, |bucket| bucket.1)
    };
    let added: Vec<(f64, f64)> = now
        .0
        .iter()
        .enumerate()
        .map(|(at, (le, count))| (*le, count - old(at)))
        .collect();
    let total = added.last()?.1;
    if total <= 0.0 {
        return None;
    }
    let mean = (now.1 - before.map_or(0.0, |before| before.1)) / total;
    let mut below = (0.0, 0.0);
    for (le, count) in added {
        if count >= total * 0.99 {
            // Interpolate linearly within the bucket.
            let upper = if le.is_finite() { le } else { below.0 };
            let part = (total * 0.99 - below.1) / (count - below.1).max(1e-9);
            return Some((mean, below.0 + (upper - below.0) * part));
        }
        below = (le, count);
    }
    None
}

/// A running scraper. Dropping it stops the thread.
pub struct Scraper {
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Scraper {
    /// Starts appending samples of every node to `path`.
    pub fn start(endpoints: &Endpoints, clock: RunClock, interval: Duration, path: &Path) -> std::io::Result<Self> {
        let lines = JsonLinesWriter::append(path)?;
        let stop = Arc::new(AtomicBool::new(false));
        let (stopped, endpoints) = (stop.clone(), endpoints.clone());
        let thread = std::thread::Builder::new().name("scraper".into()).spawn(move || {
            if let Ok(runtime) = runtime() {
                runtime.block_on(scrape(&endpoints, clock, interval, lines, &stopped));
            }
        })?;
        Ok(Self {
            stop,
            thread: Some(thread),
        })
    }
}

impl Drop for Scraper {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

async fn scrape(
    endpoints: &Endpoints,
    clock: RunClock,
    interval: Duration,
    mut lines: JsonLinesWriter,
    stop: &AtomicBool,
) {
    let Ok(nodes) = nodes(endpoints, Duration::from_secs(3)) else {
        return;
    };
    let mut before: BTreeMap<usize, StageHistograms> = BTreeMap::new();
    let mut next = tokio::time::Instant::now();
    while !stop.load(Ordering::Relaxed) {
        for (at, node) in nodes.iter().enumerate() {
            let mut request = node.client.get(format!("{}/metrics", node.base));
            if let Some(token) = &endpoints.token {
                request = request.bearer_auth(token);
            }
            let response = async { request.send().await?.error_for_status()?.text().await };
            let mut sample = NodeSample {
                at_us: clock.now_us(),
                node: endpoints.nodes.get(at).copied().unwrap_or(at as u64 + 1),
                ..Default::default()
            };
            if let Ok(text) = response.await {
                let (metrics, stages) = parse(&text);
                let old = before.get(&at);
                let of = |(name, now): (&String, &ScrapedHistogram)| {
                    let old = old.and_then(|old| old.get(name));
                    Some((name.clone(), delta_mean_and_p99(old, now)?))
                };
                sample.stages = stages.iter().filter_map(of).collect();
                (sample.up, sample.metrics) = (true, metrics);
                before.insert(at, stages);
            }
            if lines.write_line(&sample).is_err() {
                return;
            }
        }
        next += interval;
        while tokio::time::Instant::now() < next && !stop.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(100).min(interval)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# HELP x y\nprocess_resident_memory_bytes 1000\nholdfast_log_fsyncs_total 7\nother 3\n\
         holdfast_stage_seconds_bucket{stage=\"fsync\",le=\"0.001\"} 90\n\
         holdfast_stage_seconds_bucket{stage=\"fsync\",le=\"0.01\"} 100\n\
         holdfast_stage_seconds_bucket{stage=\"fsync\",le=\"+Inf\"} 100\n\
         holdfast_stage_seconds_sum{stage=\"fsync\"} 0.2\nholdfast_stage_seconds_count{stage=\"fsync\"} 100\n\
         nonsense\n";

    #[test]
    fn parses_metrics_and_stages() {
        let (metrics, stages) = parse(TEXT);
        assert_eq!(
            metrics,
            BTreeMap::from([("memory".into(), 1000.0), ("fsyncs".into(), 7.0)])
        );
        let (mean, p99) = delta_mean_and_p99(None, &stages["fsync"]).unwrap();
        assert!(
            (mean - 0.002).abs() < 1e-9 && (p99 - 0.0091).abs() < 1e-6,
            "{mean} {p99}"
        );
        assert_eq!(delta_mean_and_p99(Some(&stages["fsync"]), &stages["fsync"]), None);
    }
}
