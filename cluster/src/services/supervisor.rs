//! Runs the background tasks of features under the [`Supervisor`], and reports their failures as a health issue. These
//! tasks keep no state that a restart would lose, and the node serves devices without them.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use actors::shell::run_on;
use actors::shell::supervisor::{RestartPolicy, SupervisedTask, Supervisor, TaskEscalation};
use actors::time::Clock;
use futures::future::{FutureExt, LocalBoxFuture};
use tokio::sync::watch;

use crate::api::ArbiterHandle;
use crate::fitness::{NodeHealth, UnhealthyReason};
use crate::handle::Cluster;

const RESTART_DELAY: Duration = Duration::from_secs(1);
/// How long a failure remains a health issue. It must exceed the delay of the `HoldfastNodeUnfit` alert.
const ISSUE_DURATION: Duration = Duration::from_secs(300);

impl Cluster {
    /// Runs a task on `arbiter` until the node stops, and restarts it if it ends or panics.
    pub fn supervise<F: Future<Output = ()> + 'static>(
        &self,
        arbiter: &ArbiterHandle,
        name: &'static str,
        start: impl Fn() -> F + Send + Sync + 'static,
    ) {
        let task = ServiceTask {
            name,
            start: Box::new(move || start().boxed_local()),
            stop: self.running.stop.subscribe(),
        };
        Arc::new(task).spawn(arbiter, self.health(), self.clock());
    }

    /// Like [`Self::supervise`], on the first arbiter.
    pub fn start_service<F: Future<Output = ()> + 'static>(&self, name: &'static str, run: fn(Cluster) -> F) {
        let cluster = self.clone();
        self.supervise(&self.running.arbiter_handles[0], name, move || run(cluster.clone()));
    }
}

struct ServiceTask {
    name: &'static str,
    start: Box<dyn Fn() -> LocalBoxFuture<'static, ()> + Send + Sync>,
    stop: watch::Receiver<bool>,
}

impl ServiceTask {
    fn spawn(self: Arc<Self>, arbiter: &ArbiterHandle, health: Arc<NodeHealth>, clock: Arc<dyn Clock>) {
        let task = self.clone().into_supervised(arbiter.clone());
        let (sender, failures) = watch::channel(String::new());
        let on_failure = move |TaskEscalation { task, reason, .. }| {
            tracing::error!(reason, "{task} failed; restarting");
            sender.send_replace(format!("{task}: {reason}"));
        };
        arbiter.spawn(async move {
            match Supervisor::start(vec![task], clock, on_failure).await {
                Ok(_supervisor) => tokio::select! {
                    biased;
                    () = self.stopped() => {}
                    () = report_failures(&health, self.name, failures) => {}
                },
                Err(error) => health.report(UnhealthyReason::TaskFailed, Some(format!("{}: {error}", self.name))),
            }
        });
    }

    fn into_supervised(self: Arc<Self>, arbiter: ArbiterHandle) -> SupervisedTask {
        SupervisedTask {
            name: self.name,
            restart: RestartPolicy::Delayed { delay: RESTART_DELAY },
            start: Box::new(move |stop| {
                let task = self.clone();
                Box::pin(run_on(arbiter.clone(), stop, |_| async move {
                    tokio::select! {
                        biased;
                        () = task.stopped() => Ok(()),
                        () = (task.start)() => Err("the task ended".into()),
                    }
                }))
            }),
        }
    }

    async fn stopped(&self) {
        let _ = self.stop.clone().wait_for(|stopped| *stopped).await;
    }
}

async fn report_failures(health: &NodeHealth, task: &str, mut failures: watch::Receiver<String>) {
    loop {
        match tokio::time::timeout(ISSUE_DURATION, failures.changed()).await {
            Ok(Ok(())) => health.report(UnhealthyReason::TaskFailed, Some(failures.borrow().clone())),
            Ok(Err(_)) => return,
            Err(_) => {
                // The issue names the task that failed last, and only that task clears it.
                let detail = health.changes().borrow().get(&UnhealthyReason::TaskFailed).cloned();
                if detail.is_some_and(|detail| detail.starts_with(task)) {
                    health.report(UnhealthyReason::TaskFailed, None);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::time::{sleep, Instant};

    use super::*;
    use crate::transport::testing::TokioTestClock;

    #[test]
    fn failing_task_restarts_and_is_reported_until_it_has_recovered() {
        static STARTS: AtomicU32 = AtomicU32::new(0);
        async fn run() {
            match STARTS.fetch_add(1, Ordering::SeqCst) {
                0..9 => {}
                9 => panic!("on purpose"),
                _ => std::future::pending().await,
            }
        }
        actix_rt::System::new().block_on(async {
            tokio::time::pause();
            let health = Arc::<NodeHealth>::default();
            let (stop, stopped) = watch::channel(false);
            let task = Arc::new(ServiceTask {
                name: "the test task",
                start: Box::new(|| run().boxed_local()),
                stop: stopped,
            });
            task.clone().spawn(
                &actix_rt::Arbiter::current(),
                health.clone(),
                Arc::new(TokioTestClock(Instant::now())),
            );

            sleep(RESTART_DELAY / 2).await;
            assert_eq!(STARTS.load(Ordering::SeqCst), 1);
            sleep(ISSUE_DURATION).await;
            assert_eq!(STARTS.load(Ordering::SeqCst), 11);
            assert!(health.current()[0].detail.contains("on purpose"));
            sleep(RESTART_DELAY * 10).await;
            assert_eq!(health.current(), []);

            stop.send_replace(true);
            sleep(RESTART_DELAY).await;
            assert_eq!(Arc::strong_count(&task), 1, "the task outlived the node");
        });
    }
}
