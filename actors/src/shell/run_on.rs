//! Runs a supervised task that must stay on one arbiter: a shard's host and its Raft tasks.
//!
//! The actors of the supervisor are Send; a shard is not. Its task waits here, and the body runs there.

use std::future::Future;

use actix_rt::ArbiterHandle;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::supervisor::{StopSignal, TaskError};

type TaskResult = Result<(), TaskError>;

/// Runs `body` on `arbiter` and says how it ended; its panic becomes an error. Dropped, it drops
/// the body at its next await.
///
/// # Errors
/// Those of `body`, its panic, or that the arbiter has stopped.
pub async fn run_on<F, B>(arbiter: ArbiterHandle, stop: StopSignal, body: F) -> Result<(), TaskError>
where
    F: FnOnce(StopSignal) -> B + Send + 'static,
    B: Future<Output = Result<(), TaskError>> + 'static,
{
    let (result_tx, result_rx) = oneshot::channel();
    let start = move || {
        let task = actix_rt::spawn(async move { body(stop).await });
        actix_rt::spawn(forward_result(task, result_tx));
    };
    if !arbiter.spawn_fn(start) {
        return Err("the arbiter has stopped".into());
    }
    result_rx
        .await
        .unwrap_or_else(|_| Err("the arbiter stopped while the task ran".into()))
}

async fn forward_result(mut task: JoinHandle<TaskResult>, mut result_tx: oneshot::Sender<TaskResult>) {
    let result = tokio::select! {
        result = &mut task => result,
        () = result_tx.closed() => return task.abort(),
    };
    // Nobody to tell: the supervisor is gone as well.
    let _ = result_tx.send(result.unwrap_or_else(|panic| Err(panic.into())));
}
