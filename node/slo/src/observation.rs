//! Collects the counters of all nodes, and decides how much of the time since the last evaluation was downtime.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use actors::id::{GatewayId, NodeId, ShardId};
use actors::time::{ClockSteps, Timestamp};
use cluster::requests::usage::{NodeSliSample, SampleSlis};
use cluster::slo::history::{SloHead, SloKey};
use cluster::slo::{EventCounts, Objective, SloIndicator};
use cluster::Cluster;
use futures::future::join_all;

use crate::accounting::SloObservation;

const SAMPLE_TIMEOUT: Duration = Duration::from_secs(1);
/// A longer time between two evaluations means that the history shard had no quorum. A failover takes less.
const EVALUATION_GAP_MS_MAX: u64 = 15_000;

pub struct ClusterSample {
    at: Timestamp,
    clock_steps: ClockSteps,
    nodes: Vec<(NodeId, NodeSliSample)>,
    /// The share of the shards that had no leader at both this evaluation and the previous one.
    leaderless_share: f64,
    /// The share of the shards whose leader accepts no telemetry. Devices then wait, and cause no events.
    blocked_share: f64,
}

impl ClusterSample {
    pub async fn collect(cluster: &Cluster, leaderless: &mut BTreeSet<ShardId>) -> Self {
        let catalog = cluster.catalog();
        let samples = catalog
            .present()
            .map(async |(node, _)| Some((node, cluster.rpc().node(node, SampleSlis, SAMPLE_TIMEOUT).await.ok()?)));
        let nodes: Vec<_> = join_all(samples).await.into_iter().flatten().collect();
        let led: BTreeSet<_> = nodes.iter().flat_map(|(_, node)| node.led.iter().copied()).collect();
        let before = std::mem::replace(
            leaderless,
            cluster
                .shard_map()
                .shards()
                .filter(|shard| !led.contains(shard))
                .collect(),
        );
        Self {
            at: cluster.clock().now(),
            blocked_share: nodes
                .iter()
                .map(|(_, node)| f64::from(node.blocked_shards))
                .sum::<f64>()
                / f64::from(cluster.shard_count()),
            clock_steps: cluster.clock().steps(),
            nodes,
            leaderless_share: before.intersection(leaderless).count() as f64 / f64::from(cluster.shard_count()),
        }
    }

    /// The caller sets the event rate.
    pub fn observe(&self, (tenant, name): &SloKey, objective: &Objective, head: &SloHead) -> SloObservation {
        let elapsed_ms = self.clock_steps.elapsed_ms(Timestamp(head.totals.time_ms), self.at);
        let have_all_restarted = self
            .nodes
            .iter()
            .all(|(_, node)| node.uptime < Duration::from_millis(elapsed_ms));
        let down_share = match objective.indicator {
            // There is no device, archive or standby to measure.
            indicator if indicator.is_sampled() && head.totals.events.total() == 0 => 0.0,
            _ if have_all_restarted || elapsed_ms > EVALUATION_GAP_MS_MAX => 1.0,
            SloIndicator::Ingest => (self.leaderless_share + self.blocked_share).min(1.0),
            _ => self.leaderless_share,
        };

        let id = (name.clone(), objective.since);
        let samples = self.nodes.iter().filter_map(|(node, it)| {
            Some((
                GatewayId {
                    node: *node,
                    boot: it.boot,
                },
                it.tenants.get(tenant)?,
            ))
        });
        let lags = samples.clone().filter_map(|(_, sample)| match objective.indicator {
            SloIndicator::Archive => sample.gauges.archive_lag,
            SloIndicator::Replication => sample.gauges.replication_lag,
            _ => None,
        });
        SloObservation {
            at: self.at,
            sampled: lags
                .max()
                .map(|lag| EventCounts::of(Some(lag) <= objective.threshold, 1))
                .unwrap_or_default(),
            counters: samples
                .filter_map(|(process, sample)| Some((process, *sample.counts.get(&id)?)))
                .collect(),
            down_ms: (elapsed_ms as f64 * down_share) as u64,
            events_per_ms: 0.0,
        }
    }
}

pub fn update_blocked_shards(cluster: &Cluster) {
    let is_blocked = cluster.is_disk_low() || cluster.telemetry_rejection_reason().is_some();
    let blocked = if is_blocked {
        cluster.led_shards().count() as u16
    } else {
        0
    };
    cluster.meters().blocked_shards.store(blocked, Relaxed);
}
