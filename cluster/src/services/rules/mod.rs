//! The rule service: alarm queries and background tasks. On every node, [`reloader`] updates devices that would not
//! otherwise notice a changed rule. On the catalog leader, [`groups`] evaluates rules over groups of devices.
//! Per-device evaluation happens in `actors`.

mod client;
mod groups;
mod reloader;
mod skip_metrics;
mod window_queue;

use super::supervisor::supervise;
use crate::api::ArbiterHandle;
use crate::handle::Cluster;

/// Starts the reloader, the group rule evaluator and the metrics exporter on `arbiter`.
pub(super) fn start(cluster: &Cluster, arbiter: &ArbiterHandle) {
    arbiter.spawn(run(cluster.clone()));
}

/// Runs until the node stops. Requires a `LocalSet`.
async fn run(cluster: Cluster) {
    let mut stop = cluster.running.stop.subscribe();
    let reload = supervise("the rule reloader", || {
        reloader::RuleReloader::new(cluster.clone()).run()
    });
    let evaluate = supervise("the group rule evaluator", || groups::run(cluster.clone()));
    let export = supervise("the rule metrics exporter", || skip_metrics::run(cluster.clone()));
    tokio::select! {
        _ = stop.wait_for(|stopped| *stopped) => {}
        () = reload => {}
        () = evaluate => {}
        () = export => {}
    }
}
