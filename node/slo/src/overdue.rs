//! Counts the messages to devices whose threshold has passed since the last count. It runs beside the evaluator,
//! because a scan of many queues must not delay an evaluation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actors::level::Level;
use actors::ports::CallError;
use actors::time::Timestamp;
use cluster::requests::slos::{CountOverdue, OverdueQuery};
use cluster::slo::history::SloKey;
use cluster::slo::{Objective, SloIndicator};
use cluster::Cluster;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::Objectives;

const INTERVAL_MIN: Duration = Duration::from_secs(4);
const INTERVAL_MAX: Duration = Duration::from_secs(30);
/// The pause as a multiple of the time that the count took, which bounds its cost with many queues.
const PAUSE_FACTOR: u32 = 20;
const SHARD_DEADLINE: Duration = Duration::from_secs(10);
/// Covers the difference between the clocks of the nodes.
const CLOCK_MARGIN_MS: u64 = 1_000;

/// The latest count of each SLO. It applies only to a history that is counted up to `after`.
pub type OverdueReport = BTreeMap<SloKey, OverdueCount>;

#[derive(Clone, Copy, Debug)]
pub struct OverdueCount {
    pub since: Timestamp,
    pub after: Timestamp,
    pub until: Timestamp,
    pub messages: u64,
}

/// The shortest threshold for which shards count overdue messages.
pub fn shortest_threshold(cluster: &Cluster, objectives: &Objectives) -> Option<Duration> {
    let shortest = objectives.values().filter_map(threshold).min();
    shortest.filter(|_| cluster.level() >= Level::SLO_PROBES)
}

fn threshold(objective: &Objective) -> Option<Duration> {
    objective
        .threshold
        .filter(|_| objective.indicator == SloIndicator::Delivery)
}

pub async fn run(
    cluster: &Cluster,
    mut definitions: watch::Receiver<Arc<Objectives>>,
    report: watch::Sender<OverdueReport>,
) {
    let is_needed = |all: &Arc<Objectives>| all.values().any(|it| threshold(it).is_some());
    while definitions.wait_for(is_needed).await.is_ok() {
        let (objectives, started) = (definitions.borrow().clone(), Instant::now());
        let mut pause = INTERVAL_MIN;
        if crate::is_evaluator(cluster) && cluster.level() >= Level::SLO_PROBES {
            match count(cluster, objectives).await {
                Ok(counts) => {
                    report.send_replace(counts);
                    pause = (started.elapsed() * PAUSE_FACTOR).clamp(INTERVAL_MIN, INTERVAL_MAX);
                }
                Err(error) => tracing::warn!(%error, "failed to count overdue messages for SLOs; retrying"),
            }
        }
        tokio::time::sleep(pause).await;
    }
}

async fn count(cluster: &Cluster, objectives: Arc<Objectives>) -> Result<OverdueReport, CallError> {
    let heads = crate::observation::current_heads(cluster, objectives.clone()).await?;
    let until = cluster.clock().now().minus_millis(CLOCK_MARGIN_MS);
    let (mut queries, mut counts) = (Vec::new(), Vec::new());
    for (slo, objective) in objectives.iter() {
        let after = heads.get(slo).map_or(objective.since, crate::cursors::overdue_until);
        let Some(threshold) = threshold(objective).filter(|_| cluster.freshness().writes.is_open(slo.0)) else {
            continue;
        };
        queries.push(OverdueQuery {
            tenant: slo.0,
            threshold_ms: threshold.as_millis() as u64,
            after,
            until,
        });
        let count = OverdueCount {
            since: objective.since,
            after,
            until,
            messages: 0,
        };
        counts.push((slo.clone(), count));
    }
    for shard in cluster.shard_map().shards().filter(|_| !queries.is_empty()) {
        let queries = queries.clone();
        let found = cluster
            .rpc()
            .leader(shard, CountOverdue { shard, queries }, SHARD_DEADLINE);
        for ((_, count), messages) in counts.iter_mut().zip(found.await?.0) {
            count.messages += messages;
        }
    }
    Ok(counts.into_iter().collect())
}
