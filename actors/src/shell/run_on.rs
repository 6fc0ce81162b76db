//! Runs a supervised task that must stay on one arbiter, such as a shard's host and its Raft tasks.
//!
//! The supervisor's actors are `Send`, but a shard is not. The supervised task waits here while its body runs on the
//! arbiter.

use std::future::Future;

use actix_rt::ArbiterHandle;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::supervisor::{StopSignal, TaskError};

type TaskResult = Result<(), TaskError>;

/// Runs `body` on `arbiter` and returns its result. Dropping the future cancels the body at its next await.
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
    // The send fails only if the supervisor is gone too.
    let _ = result_tx.send(result.unwrap_or_else(|panic| Err(panic.into())));
}
