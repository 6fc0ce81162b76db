//! Collects the counters and probe results of all nodes, and decides how much of the time since the last evaluation
//! was downtime.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actors::id::{GatewayId, NodeId};
use actors::level::Level;
use actors::ports::CallError;
use actors::time::{ClockSteps, Timestamp};
use cluster::requests::slos::{NodeProbeSample, SampleProbes};
use cluster::requests::usage::SampleSlis;
use cluster::slo::history::{SloHead, SloKey};
use cluster::slo::{EventCounts, ListenerSet, Objective, ProbeSubject, SloIndicator, HISTORY_SHARD};
use cluster::Cluster;
use futures::future::join_all;

use crate::accounting::SloObservation;
use crate::cursors::HeadValue;
use crate::overdue::OverdueReport;
use crate::Objectives;

const SAMPLE_TIMEOUT: Duration = Duration::from_secs(1);
/// If the probes leave more of the time between two evaluations unexplained, all of it is downtime.
const EVALUATION_GAP_MS_MAX: u64 = 15_000;

pub struct ClusterSample {
    at: Timestamp,
    clock_steps: ClockSteps,
    nodes: Vec<(NodeId, NodeProbeSample)>,
    has_silent_node: bool,
    /// The time that the results of the probes cover.
    window: Duration,
    overdue: OverdueReport,
    level: Level,
}

/// The stored heads of the SLOs' current measurements.
pub async fn current_heads(
    cluster: &Cluster,
    objectives: Arc<Objectives>,
) -> Result<BTreeMap<SloKey, SloHead>, CallError> {
    let replica = cluster.local_shard(HISTORY_SHARD)?;
    let heads = replica.read_slo_history(move |history| {
        let mut heads = BTreeMap::new();
        for (slo, objective) in objectives.iter() {
            let head = history.head(&(slo.0, objective.history_name(&slo.1, objective.since)))?;
            heads.extend(
                head.filter(|it| it.since == objective.since)
                    .map(|it| (slo.clone(), it)),
            );
        }
        Ok(heads)
    });
    heads.await
}

impl ClusterSample {
    pub async fn collect(
        cluster: &Cluster,
        objectives: Arc<Objectives>,
        overdue: OverdueReport,
    ) -> Result<Self, CallError> {
        let heads = current_heads(cluster, objectives).await?;
        let active = heads
            .iter()
            .filter(|(slo, _)| cluster.freshness().writes.is_open(slo.0));
        let evaluated_at = active.map(|(_, head)| Timestamp(head.totals.time_ms)).max();
        let elapsed_ms = evaluated_at.map(|at| cluster.clock().steps().elapsed_ms(at, cluster.clock().now()));
        let window = Duration::from_millis(elapsed_ms.unwrap_or(0));
        let catalog = cluster.catalog();
        let samples = catalog
            .present()
            .map(async |(node, _)| Some((node, sample(cluster, node, window).await.ok()?)));
        let samples = join_all(samples).await;
        let has_silent_node = samples.iter().any(Option::is_none);
        Ok(Self {
            at: cluster.clock().now(),
            clock_steps: cluster.clock().steps(),
            nodes: samples.into_iter().flatten().collect(),
            has_silent_node,
            window,
            overdue,
            level: cluster.level(),
        })
    }

    /// The caller sets the event rates.
    pub fn observe(&self, slo: &SloKey, objective: &Objective, head: &SloHead) -> SloObservation {
        let elapsed_ms = self.clock_steps.elapsed_ms(Timestamp(head.totals.time_ms), self.at);
        let nodes = self.nodes.iter().map(|(_, it)| (it.slis.uptime, &it.downtime));
        let used = self.nodes.iter().filter_map(|(_, it)| it.listeners.get(&slo.0));
        let listeners = ListenerSet(used.fold(HeadValue::Listeners.read(head), |all, it| all | it.0));
        let downtime = ProbedDowntime::of(nodes, self.window, listeners);
        let (probed_ms, listener_down_ms) = match objective.indicator {
            SloIndicator::Ingest => (downtime.telemetry_ms, downtime.listener_ms.min(elapsed_ms)),
            _ => (downtime.shards_ms, 0),
        };
        let down_ms = match objective.indicator {
            // There is no device, archive or standby to measure.
            indicator if indicator.is_sampled() && head.totals.events.total() == 0 => 0,
            _ if elapsed_ms > probed_ms + EVALUATION_GAP_MS_MAX => elapsed_ms,
            _ => probed_ms.min(elapsed_ms),
        };

        let (tenant, id) = (&slo.0, (slo.1.clone(), objective.since));
        let processes = self.nodes.iter().map(|(node, it)| {
            let (node, boot) = (*node, it.slis.boot);
            (GatewayId { node, boot }, it)
        });
        let samples = processes
            .clone()
            .filter_map(|(process, it)| Some((process, it.slis.tenants.get(tenant)?)));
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
            recovery: processes
                .filter_map(|(process, it)| Some((process, *it.recovery.get(tenant)?.get(&id)?)))
                .collect(),
            has_silent_node: self.has_silent_node,
            overdue: self.overdue.get(slo).copied(),
            skips_overdue: objective.indicator == SloIndicator::Delivery && self.level < Level::SLO_PROBES,
            down_ms,
            listener_down_ms,
            is_connected: !downtime.is_http_down && self.nodes.iter().any(|(_, it)| it.connected.contains(tenant)),
            listeners,
            ..SloObservation::default()
        }
    }
}

/// During an upgrade, only the evaluator's own probe of the shards is used.
async fn sample(cluster: &Cluster, node: NodeId, since_evaluation: Duration) -> Result<NodeProbeSample, CallError> {
    let (rpc, request) = (cluster.rpc(), SampleProbes { since_evaluation });
    if cluster.level() >= Level::SLO_PROBES {
        return rpc.node(node, request, SAMPLE_TIMEOUT).await;
    }
    let mut downtime = rpc
        .node(cluster.gateway().node, request, SAMPLE_TIMEOUT)
        .await?
        .downtime;
    downtime.retain(|subject, _| !matches!(subject, ProbeSubject::Listener(_)));
    Ok(NodeProbeSample {
        slis: rpc.node(node, SampleSlis, SAMPLE_TIMEOUT).await?,
        downtime,
        recovery: BTreeMap::new(),
        listeners: BTreeMap::new(),
        connected: BTreeSet::new(),
        disruptions: BTreeMap::new(),
    })
}

/// Devices use any node that works, so each subject is down only for as long as on its best node.
#[derive(Debug, PartialEq, Eq)]
struct ProbedDowntime {
    shards_ms: u64,
    telemetry_ms: u64,
    /// Of the worst listener that the tenant needs.
    listener_ms: u64,
    /// Whether the tenant needs a failing listener for HTTP, whose devices have no lasting connections.
    is_http_down: bool,
}

impl ProbedDowntime {
    /// Takes the uptime and the results of each node. Before its start, a node was down.
    fn of<'a>(
        nodes: impl Iterator<Item = (Duration, &'a BTreeMap<ProbeSubject, Duration>)>,
        window: Duration,
        listeners: ListenerSet,
    ) -> Self {
        let mut shortest = BTreeMap::new();
        for (uptime, results) in nodes {
            let all = [&ProbeSubject::Shards, &ProbeSubject::Telemetry].into_iter();
            for subject in all.chain(results.keys()) {
                let down = results.get(subject).copied().unwrap_or_default() + window.saturating_sub(uptime);
                let ms = shortest.entry(subject.clone()).or_insert(u64::MAX);
                *ms = (down.as_millis() as u64).min(*ms);
            }
        }
        shortest.retain(|subject, _| match subject {
            ProbeSubject::Listener(name) => listeners.may_need(name),
            _ => true,
        });
        let is_http = |it: &ProbeSubject| matches!(it, ProbeSubject::Listener(name) if name.starts_with("http"));
        Self {
            is_http_down: shortest.iter().any(|(subject, ms)| *ms > 0 && is_http(subject)),
            shards_ms: shortest.remove(&ProbeSubject::Shards).unwrap_or(0),
            telemetry_ms: shortest.remove(&ProbeSubject::Telemetry).unwrap_or(0),
            listener_ms: shortest.into_values().max().unwrap_or(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each node has its uptime, and the downtime of the shards, of `mqtt` and of `https`, in seconds of the last ten.
    fn check(nodes: &[(u64, [u64; 3])], (shards, listener): (u64, u64)) {
        let listener_of = |name: &str| ProbeSubject::Listener(name.to_owned());
        let subjects = [ProbeSubject::Shards, listener_of("mqtt"), listener_of("https")];
        let results = |down: [u64; 3]| subjects.iter().cloned().zip(down.map(Duration::from_secs)).collect();
        let nodes: Vec<(_, BTreeMap<_, _>)> = nodes.iter().map(|it| (it.0, results(it.1))).collect();
        let nodes = nodes.iter().map(|(uptime, it)| (Duration::from_secs(*uptime), it));
        let found = ProbedDowntime::of(nodes, Duration::from_secs(10), ListenerSet::default());
        assert_eq!((found.shards_ms, found.listener_ms), (shards * 1000, listener * 1000));
    }

    #[test]
    fn only_the_listeners_of_the_tenant_count() {
        let window = Duration::from_secs(10);
        let results = BTreeMap::from([(ProbeSubject::Listener("mqtts".to_owned()), window)]);
        for (used, expected) in [(0b00, 10_000), (0b01, 0), (0b10, 10_000), (0b11, 10_000)] {
            let found = ProbedDowntime::of([(window, &results)].into_iter(), window, ListenerSet(used));
            assert_eq!(found.listener_ms, expected, "{used}");
        }
    }

    #[test]
    fn only_what_fails_on_every_node_is_downtime() {
        // A drained node, and one that has restarted.
        check(&[(99, [0, 10, 0]), (2, [1, 0, 0]), (99, [0, 0, 0])], (0, 0));
        check(&[(99, [0, 10, 0]), (99, [0, 0, 10])], (0, 0));
        check(&[(99, [0, 0, 10]), (99, [0, 10, 7])], (0, 7));
        // A lost quorum, and a restart of all nodes.
        check(&[(99, [6, 0, 0]), (2, [1, 0, 0])], (6, 0));
        check(&[(3, [1, 0, 0]), (2, [1, 0, 0])], (8, 7));
    }
}
