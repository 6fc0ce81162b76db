//! The rule service: alarm queries and background tasks. On every node, [`reloader`] updates devices that would not
//! otherwise notice a changed rule. On the catalog leader, [`groups`] evaluates rules over groups of devices.
//! Per-device evaluation happens in `actors`.

mod client;
mod groups;
mod reloader;
mod skip_metrics;
mod window_queue;

use std::fmt::Debug;
use std::future::Future;
use std::time::Duration;

use crate::api::ArbiterHandle;
use crate::handle::Cluster;

/// Delay before a failed task is restarted.
const RESTART_DELAY: Duration = Duration::from_secs(1);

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

async fn supervise<F>(task_name: &str, start: impl Fn() -> F)
where
    F: Future<Output: Debug> + 'static,
{
    loop {
        let ended = tokio::task::spawn_local(start()).await;
        tracing::error!(?ended, "{task_name} failed; restarting");
        tokio::time::sleep(RESTART_DELAY).await;
    }
}
