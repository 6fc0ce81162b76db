//! Restarts the background tasks of services, which keep no state that a restart would lose.

use std::fmt::Debug;
use std::future::Future;
use std::time::Duration;

use crate::api::ArbiterHandle;
use crate::handle::Cluster;

const RESTART_DELAY: Duration = Duration::from_secs(1);

impl Cluster {
    /// Runs a task on `arbiter` until the node stops, and restarts it if it ends or panics.
    pub fn supervise<F: Future<Output = ()> + 'static>(
        &self,
        arbiter: &ArbiterHandle,
        task_name: &'static str,
        start: impl Fn() -> F + Send + 'static,
    ) {
        let mut stop = self.running.stop.subscribe();
        arbiter.spawn(async move {
            loop {
                let mut task = tokio::task::spawn_local(start());
                tokio::select! {
                    _ = stop.wait_for(|stopped| *stopped) => return task.abort(),
                    ended = &mut task => tracing::error!(?ended, "{task_name} failed; restarting"),
                }
                tokio::time::sleep(RESTART_DELAY).await;
            }
        });
    }
}

/// Requires a `LocalSet`.
pub async fn supervise<F: Future<Output: Debug> + 'static>(task_name: &str, start: impl Fn() -> F) {
    loop {
        let ended = tokio::task::spawn_local(start()).await;
        tracing::error!(?ended, "{task_name} failed; restarting");
        tokio::time::sleep(RESTART_DELAY).await;
    }
}
