//! Samples this node's metrics for the console's charts, and records when each health issue began.

use std::sync::Arc;
use std::time::Duration;

use actors::time::Timestamp;
use cluster::metrics_history::SAMPLE_INTERVAL;
use cluster::Cluster;
use node_base::clock::now;
use node_base::observe::metrics::MetricsExporter;
use node_base::observe::sampler::MetricsSampler;
use node_http::HttpServer;

/// Sampling intervals between two status queries, which contact all nodes.
const INTERVALS_PER_STATUS: u32 = 3;
/// All nodes sample at the same offset into an interval, so each interval has one sample of each node.
const SAMPLE_OFFSET_MS: u64 = 1_000;
/// By then the other nodes have taken their samples.
const CHECKPOINT_OFFSET_MS: u64 = 2_000;

/// Runs until the node stops.
pub fn start(cluster: &Cluster, metrics: MetricsExporter, http: Arc<HttpServer>) {
    // Separate tasks: neither a hung peer nor a hung disk may delay sampling.
    cluster.supervise_local("the metrics sampler", metrics, |cluster, metrics| async move {
        let mut sampler = MetricsSampler::default();
        loop {
            if let Some(sample) = sampler.take_sample(&metrics.render(), now()) {
                cluster.record_sample(sample);
            }
            tokio::time::sleep(until_offset(now(), SAMPLE_OFFSET_MS)).await;
        }
    });
    cluster.supervise_local("the metrics checkpoint", (), |cluster, ()| async move {
        loop {
            tokio::time::sleep(until_offset(now(), CHECKPOINT_OFFSET_MS)).await;
            cluster.checkpoint_history().await;
        }
    });
    cluster.supervise_local("the health issue tracker", http, |cluster, http| async move {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        loop {
            http.track_health_issues(&cluster.status().await);
            tokio::time::sleep(SAMPLE_INTERVAL * INTERVALS_PER_STATUS).await;
        }
    });
}

/// The time until `offset_ms` into the next sampling interval.
fn until_offset(now: Timestamp, offset_ms: u64) -> Duration {
    let interval_ms = SAMPLE_INTERVAL.as_secs() * 1_000;
    Duration::from_millis(interval_ms - now.0 % interval_ms + offset_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_early_or_late_timer_still_gives_one_sample_per_interval() {
        for now in [20_000, 20_999, 21_000, 21_400, 29_999] {
            let wait = until_offset(Timestamp(now), SAMPLE_OFFSET_MS);
            assert_eq!(u128::from(now) + wait.as_millis(), 31_000, "{now}");
        }
    }
}
