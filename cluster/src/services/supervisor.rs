//! Restarts the background tasks of services, which keep no state that a restart would lose.

use std::fmt::Debug;
use std::future::Future;
use std::time::Duration;

const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Requires a `LocalSet`.
pub async fn supervise<F: Future<Output: Debug> + 'static>(task_name: &str, start: impl Fn() -> F) {
    loop {
        let ended = tokio::task::spawn_local(start()).await;
        tracing::error!(?ended, "{task_name} failed; restarting");
        tokio::time::sleep(RESTART_DELAY).await;
    }
}
