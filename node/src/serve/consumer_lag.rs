//! Exports the lag of the consumer groups that this node coordinates as Prometheus gauges.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use cluster::{Cluster, ConsumerLag};
use node_base::observe::metrics::{names, GaugeSample, MetricsExporter};

const INTERVAL: Duration = Duration::from_secs(5);
/// After a slow measurement, such as of long backlogs in a restored cluster, pause for this multiple of its duration.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Maximum number of series per gauge on one node.
const SERIES_MAX: usize = 2_000;

/// Spawns a task that runs until the node stops.
pub fn export(cluster: &Cluster, metrics: MetricsExporter) {
    cluster.supervise_local("the consumer lag exporter", metrics, |cluster, metrics| async move {
        loop {
            cluster::aligned_tick::sleep(INTERVAL).await;
            let started = tokio::time::Instant::now();
            let lags = limit(cluster.consumer_lag().await, SERIES_MAX);
            let tenants = cluster.tenants().borrow().clone();
            let samples = |value: fn(&ConsumerLag) -> u64| -> Vec<GaugeSample> {
                let sample = |lag: &ConsumerLag| {
                    let tenant = tenants.get(lag.group.tenant)?.name.clone();
                    Some(GaugeSample {
                        labels: vec![tenant, lag.group.name.clone(), lag.topic.name().to_owned()],
                        value: value(lag) as f64,
                    })
                };
                lags.iter().filter_map(sample).collect()
            };
            metrics.replace(names::CONSUMER_LAG, &samples(|lag| lag.records));
            metrics.replace(names::CONSUMER_EXPIRED, &samples(|lag| lag.expired));
            let pause = started.elapsed().saturating_mul(PAUSE_FACTOR).min(PAUSE_MAX);
            if pause > INTERVAL {
                tokio::time::sleep(pause).await;
            }
        }
    });
}

/// Keeps the worst groups of each tenant in turn, so that one tenant's groups cannot displace another's.
fn limit(mut lags: Vec<ConsumerLag>, series_max: usize) -> Vec<ConsumerLag> {
    lags.sort_by_key(|lag| Reverse((lag.expired, lag.records)));
    let mut counts = BTreeMap::new();
    let mut ranked = Vec::with_capacity(lags.len());
    for lag in lags {
        let rank = counts.entry(lag.group.tenant).or_insert(0_usize);
        *rank += 1;
        ranked.push((*rank, lag));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().take(series_max).map(|(_, lag)| lag).collect()
}

#[cfg(test)]
mod tests {
    use actors::feed::FeedTopic;
    use actors::id::TenantId;
    use cluster::api::FeedGroupKey;

    use super::*;

    #[test]
    fn the_series_limit_keeps_the_worst_groups_of_every_tenant() {
        let lag = |(tenant, records): (u32, u64)| ConsumerLag {
            group: FeedGroupKey {
                tenant: TenantId(tenant),
                name: records.to_string(),
            },
            topic: FeedTopic::Telemetry,
            records,
            expired: 0,
        };
        let all = [(1, 70), (1, 90), (1, 80), (2, 1)].map(lag);
        assert_eq!(limit(all.into(), 3), [(1, 90), (2, 1), (1, 80)].map(lag));
    }
}
