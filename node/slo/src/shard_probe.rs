//! Probes the write path from this node to every shard, while any SLO exists.

use std::sync::Arc;
use std::time::Duration;

use actors::ports::CallError;
use cluster::slo::ProbeSubject;
use cluster::Cluster;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::Objectives;

const INTERVAL: Duration = Duration::from_secs(5);
/// A failing probe retries until its deadline, so it finds the end of an outage almost at once.
const INTERVAL_WHILE_FAILING: Duration = Duration::from_millis(500);

pub async fn run(cluster: &Cluster, mut definitions: watch::Receiver<Arc<Objectives>>) {
    let probes = &cluster.meters().probes;
    while definitions.wait_for(|all| !all.is_empty()).await.is_ok() {
        let (started, targets) = (Instant::now(), probes.targets(cluster.shard_map()));
        let results = join_all(targets.iter().map(|(_, key)| cluster.probe_shard(key))).await;
        let errors = targets.iter().zip(results);
        let errors: Vec<_> = errors
            .filter_map(|((shard, _), it)| Some((*shard, it.err()?)))
            .collect();
        let silent = errors.iter().filter(|it| !matches!(it.1, CallError::Overloaded { .. }));
        let at = if errors.is_empty() { Instant::now() } else { started };
        for (subject, failing) in [
            (ProbeSubject::Shards, silent.count()),
            (ProbeSubject::Telemetry, errors.len()),
        ] {
            probes.record(subject, at, failing as f64 / targets.len() as f64);
        }
        probes.set_failing_shards(errors.iter().map(|it| it.0).collect());
        if errors.is_empty() {
            cluster::aligned_tick::sleep(INTERVAL).await;
        } else {
            cluster.meters().note_disruption(started.elapsed() + INTERVAL);
            tokio::time::sleep(INTERVAL_WHILE_FAILING).await;
        }
        if definitions.borrow().is_empty() {
            probes.forget(|_| true);
        }
    }
}
