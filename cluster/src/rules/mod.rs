//! Rules at work: on every node [`reloader`] has devices go by what is defined, and looks after those who would not notice
//! by themselves that a rule has come or gone; on the catalog's leader [`groups`] judges rules over many devices. What a
//! rule does is decided by the device, in `actors`.

mod groups;
mod reloader;
mod skip_metrics;
mod window_queue;

use std::fmt::Debug;
use std::future::Future;
use std::time::Duration;

pub(crate) use reloader::DefinitionCache;

use crate::Cluster;

/// Before it begins again after a failure.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Works until the node stops. Runs on a `LocalSet`.
pub async fn run(cluster: Cluster) {
    let mut stop = cluster.running.stop.subscribe();
    let reload = supervise("whoever looks after rules", || {
        reloader::RuleReloader::new(cluster.clone()).run()
    });
    let evaluate = supervise("whoever judges groups", || groups::run(cluster.clone()));
    let export = supervise("the exporter of rule metrics", || skip_metrics::run(cluster.clone()));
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
        tracing::error!(?ended, "{task_name} has failed, and begins again");
        tokio::time::sleep(RESTART_DELAY).await;
    }
}
