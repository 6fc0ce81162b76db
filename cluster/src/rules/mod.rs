//! Background tasks for rules. On every node, [`reloader`] reloads the definitions and updates devices that would not
//! otherwise notice a changed rule. On the catalog leader, [`groups`] evaluates rules over groups of devices.
//! Per-device evaluation happens in `actors`.

mod groups;
mod reloader;
mod skip_metrics;
mod window_queue;

use std::fmt::Debug;
use std::future::Future;
use std::time::Duration;

pub(crate) use reloader::DefinitionCache;

use crate::Cluster;

/// Delay before a failed task is restarted.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Runs until the node stops. Requires a `LocalSet`.
pub async fn run(cluster: Cluster) {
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
