//! Samples the node's metrics every ten seconds for the metrics history.

use actors::time::Timestamp;
use cluster::metrics_history::{MetricsSample, ResourceSample};

use super::metrics::names;

/// Derives rates from the difference between consecutive counter snapshots.
#[derive(Debug, Default)]
pub struct MetricsSampler {
    before: Option<(Timestamp, CounterSnapshot)>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct CounterSnapshot {
    messages: f64,
    refused: f64,
    cpu_secs: f64,
    /// Cumulative write latency histogram, as (upper bound in seconds, count).
    latency_buckets: Vec<(f64, f64)>,
    fsync_buckets: Vec<(f64, f64)>,
}

/// Outcomes that count as rejected, including throttling.
const REFUSED: [&str; 2] = ["outcome=\"refused\"", "outcome=\"overloaded\""];
const ACKNOWLEDGED: &str = "outcome=\"acknowledged\"";
/// The stage from proposal to commit on a quorum.
const REPLICATE_STAGE: &str = "stage=\"replicate\"";
const P99_QUANTILE: f64 = 0.99;

impl MetricsSampler {
    /// Takes a sample from `text` in the Prometheus format. Returns `None` on the first call, which has no baseline.
    pub fn take_sample(&mut self, text: &str, now: Timestamp) -> Option<ResourceSample> {
        let mut disk_free_bytes = None;
        let (mut counts, mut point) = (CounterSnapshot::default(), MetricsSample::default());
        for (name, labels, value) in text.lines().filter_map(parse_line) {
            match name {
                names::MQTT_CONNECTIONS => point.connections = value as u32,
                names::PROCESS_RESIDENT_MEMORY => point.memory_bytes = value as u64,
                names::PROCESS_CPU => counts.cpu_secs = value,
                names::INGEST_MESSAGES if labels.contains(ACKNOWLEDGED) => counts.messages += value,
                names::INGEST_MESSAGES if REFUSED.iter().any(|outcome| labels.contains(outcome)) => {
                    counts.refused += value;
                }
                _ if name.strip_suffix("_bucket") == Some(names::STAGE_SECONDS) && labels.contains(REPLICATE_STAGE) => {
                    counts
                        .latency_buckets
                        .extend(bucket_bound(labels).map(|upper_bound| (upper_bound, value)));
                }
                names::DISK_FREE => disk_free_bytes = Some(value as u64),
                _ if name.strip_suffix("_bucket") == Some(names::LOG_SYNC_SECONDS) => {
                    counts
                        .fsync_buckets
                        .extend(bucket_bound(labels).map(|upper_bound| (upper_bound, value)));
                }
                _ => {}
            }
        }
        let (since, before) = self.before.replace((now, counts.clone()))?;
        let secs = now.0.saturating_sub(since.0).max(1) as f64 / 1_000.0;
        let rate = |now: f64, before: f64| ((now - before) / secs).max(0.0);
        let load = MetricsSample {
            at: now,
            messages: rate(counts.messages, before.messages),
            refused: rate(counts.refused, before.refused),
            cpu: rate(counts.cpu_secs, before.cpu_secs),
            slowest_secs: p99(&counts.latency_buckets, &before.latency_buckets),
            ..point
        };
        Some(ResourceSample {
            load,
            disk_free_bytes,
            fsync_p99_secs: p99(&counts.fsync_buckets, &before.fsync_buckets),
        })
    }
}

/// Parses a `name{labels} value` line.
fn parse_line(line: &str) -> Option<(&str, &str, f64)> {
    let (series, value) = line.rsplit_once(' ').filter(|_| !line.starts_with('#'))?;
    let (name, labels) = series.split_once('{').unwrap_or((series, ""));
    Some((name, labels, value.parse().ok()?))
}

fn bucket_bound(labels: &str) -> Option<f64> {
    let (_, rest) = labels.split_once("le=\"")?;
    rest.split_once('"')?.0.parse().ok()
}

/// p99 of the observations between two snapshots, interpolated linearly within a bucket.
fn p99(now: &[(f64, f64)], before: &[(f64, f64)]) -> Option<f64> {
    let known = |bucket_bound: f64| {
        before
            .iter()
            .find(|(at, _)| *at == bucket_bound)
            .map_or(0.0, |(_, count)| *count)
    };
    let new: Vec<(f64, f64)> = now
        .iter()
        .map(|(bucket_bound, count)| (*bucket_bound, count - known(*bucket_bound)))
        .collect();
    let all = new.last().map(|(_, count)| *count).filter(|count| *count > 0.0)?;
    let rank = all * P99_QUANTILE;
    let (mut low, mut below) = (0.0, 0.0);
    for (high, count) in new {
        if count >= rank {
            // For the +Inf bucket, use its lower bound.
            let part = (rank - below) / (count - below).max(f64::MIN_POSITIVE);
            return Some(if high.is_finite() {
                low + (high - low) * part
            } else {
                low
            });
        }
        (low, below) = (high, count);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(acknowledged: u32, fast: u32, all: u32) -> String {
        format!(
            "# HELP holdfast_mqtt_connections Open device connections on this node.\n\
             holdfast_mqtt_connections 12\n\
             holdfast_ingest_messages_total{{outcome=\"acknowledged\"}} {acknowledged}\n\
             holdfast_ingest_messages_total{{outcome=\"refused\"}} 3\n\
             holdfast_ingest_messages_total{{outcome=\"overloaded\"}} 4\n\
             holdfast_stage_seconds_bucket{{stage=\"fsync\",le=\"0.1\"}} 900\n\
             holdfast_stage_seconds_bucket{{stage=\"replicate\",le=\"0.01\"}} {fast}\n\
             holdfast_stage_seconds_bucket{{stage=\"replicate\",le=\"0.1\"}} {all}\n\
             holdfast_stage_seconds_bucket{{stage=\"replicate\",le=\"+Inf\"}} {all}\n\
             process_cpu_seconds_total 5\n"
        )
    }

    #[test]
    fn counters_become_rates() {
        let mut sampler = MetricsSampler::default();
        assert_eq!(sampler.take_sample(&text(100, 50, 50), Timestamp(1_000)), None);
        let point = sampler
            .take_sample(&text(400, 50, 150), Timestamp(11_000))
            .unwrap()
            .load;
        assert_eq!(
            (point.connections, point.messages, point.refused, point.cpu),
            (12, 30.0, 0.0, 0.0)
        );
        // All 100 new writes took between 10 and 100 ms.
        let p99 = point.slowest_secs.unwrap();
        assert!((0.098..0.1).contains(&p99), "{p99}");
        let quiet = sampler
            .take_sample(&text(400, 50, 150), Timestamp(21_000))
            .unwrap()
            .load;
        assert_eq!((quiet.messages, quiet.slowest_secs), (0.0, None));
    }
}
