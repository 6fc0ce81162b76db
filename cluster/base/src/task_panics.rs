//! Records panics of long-lived tasks that the supervisor cannot restart. The record belongs to the process, because
//! some of these tasks start before the node's health exists, and only a new process clears it.

use std::collections::BTreeSet;
use std::future::{poll_fn, Future};
use std::panic::{catch_unwind, resume_unwind, AssertUnwindSafe};
use std::sync::LazyLock;

use tokio::sync::watch;

static PANICKED: LazyLock<watch::Sender<BTreeSet<&'static str>>> = LazyLock::new(|| watch::channel(BTreeSet::new()).0);

/// Runs `task`. A panic propagates, and is the health issue `task_failed` until the node restarts.
pub fn report_panic<F: Future>(name: &'static str, task: F) -> impl Future<Output = F::Output> {
    let mut task = Box::pin(task);
    poll_fn(move |context| {
        catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(context))).unwrap_or_else(|panic| {
            PANICKED.send_if_modified(|names| names.insert(name));
            resume_unwind(panic)
        })
    })
}

/// The names of the tasks that have panicked.
pub fn subscribe() -> watch::Receiver<BTreeSet<&'static str>> {
    PANICKED.subscribe()
}
