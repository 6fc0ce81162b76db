//! Rules at work: on every node [`keeper`] has devices go by what is defined, and looks after those who would not notice
//! by themselves that a rule has come or gone; on the catalog's leader [`groups`] judges rules over many devices. What a
//! rule does is decided by the device, in `actors`.

mod groups;
mod keeper;
mod skip_metrics;
mod window_queue;

use std::fmt::Debug;
use std::future::Future;
use std::time::Duration;

pub(crate) use keeper::Library;

use crate::Cluster;

/// Before it begins again after a failure.
const PAUSE: Duration = Duration::from_secs(1);

/// Works until the node stops. Runs on a `LocalSet`.
pub async fn run(cluster: Cluster) {
    let mut stop = cluster.running.stop.subscribe();
    let keep = keep_up("whoever looks after rules", || {
        keeper::Keeper::new(cluster.clone()).run()
    });
    let judge = keep_up("whoever judges groups", || groups::run(cluster.clone()));
    let export = keep_up("the exporter of rule metrics", || skip_metrics::run(cluster.clone()));
    tokio::select! {
        _ = stop.wait_for(|stopped| *stopped) => {}
        () = keep => {}
        () = judge => {}
        () = export => {}
    }
}

async fn keep_up<F>(who: &str, begin: impl Fn() -> F)
where
    F: Future<Output: Debug> + 'static,
{
    loop {
        let ended = tokio::task::spawn_local(begin()).await;
        tracing::error!(?ended, "{who} has failed, and begins again");
        tokio::time::sleep(PAUSE).await;
    }
}
