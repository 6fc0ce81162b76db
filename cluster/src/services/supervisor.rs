//! Runs the background tasks of features under the [`Supervisor`], and reports their failures as a health issue. These
//! tasks keep no state that a restart would lose, and the node serves devices without them.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use actors::shell::run_on;
use actors::shell::supervisor::{RestartPolicy, SupervisedTask, Supervisor, TaskEscalation};
use actors::time::Clock;
use cluster_base::task_panics;
use futures::future::{FutureExt, LocalBoxFuture};
use tokio::sync::watch;

use crate::api::ArbiterHandle;
use crate::fitness::NodeHealth;
use crate::handle::Cluster;

const RESTART_DELAY: Duration = Duration::from_secs(1);
/// How long a failure remains a health issue. It must exceed the delay of the `HoldfastNodeUnfit` alert.
const ISSUE_DURATION: Duration = Duration::from_secs(300);

impl Cluster {
    /// Runs a task on `arbiter` until the node stops, and restarts it if it ends or panics. `name` must be unique.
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

    /// Like [`Self::supervise`], on the current arbiter. Each start gets a clone of `state`.
    pub fn supervise_local<S, F>(&self, name: &'static str, state: S, run: fn(Cluster, S) -> F)
    where
        S: Clone + Send + Sync + 'static,
        F: Future<Output = ()> + 'static,
    {
        let cluster = self.clone();
        let start = move || run(cluster.clone(), state.clone());
        self.supervise(&actix_rt::Arbiter::current(), name, start);
    }

    /// Reports the earlier and future [`task_panics`] of this process as a health issue of this node.
    pub fn report_task_panics(&self) {
        self.start_service("the panic reporter", |cluster| report_panics(cluster.health()));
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
            sender.send_replace(reason);
        };
        arbiter.spawn(async move {
            match Supervisor::start(vec![task], clock, on_failure).await {
                Ok(_supervisor) => tokio::select! {
                    biased;
                    () = self.stopped() => {}
                    () = report_failures(&health, self.name, failures) => {}
                },
                Err(error) => health.report_task(self.name, Some(error.to_string())),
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

async fn report_failures(health: &NodeHealth, task: &'static str, mut failures: watch::Receiver<String>) {
    loop {
        match tokio::time::timeout(ISSUE_DURATION, failures.changed()).await {
            Ok(Ok(())) => health.report_task(task, Some(failures.borrow().clone())),
            Ok(Err(_)) => return,
            Err(_) => health.report_task(task, None),
        }
    }
}

async fn report_panics(health: Arc<NodeHealth>) {
    let mut panicked = task_panics::subscribe();
    panicked.mark_changed();
    while panicked.changed().await.is_ok() {
        let tasks = panicked.borrow_and_update().clone();
        for task in tasks {
            health.report_task(task, Some("panicked, restart the node".to_owned()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::time::{sleep, Instant};

    use super::*;
    use crate::transport::testing::TokioTestClock;

    #[tokio::test(start_paused = true)]
    async fn panic_stays_reported_after_another_task_has_recovered() {
        async fn fail() {
            panic!("on purpose");
        }
        task_panics::report_panic("finished", async {}).await;
        assert!(tokio::spawn(task_panics::report_panic("writer", fail())).await.is_err());
        let health = Arc::<NodeHealth>::default();
        tokio::spawn(report_panics(health.clone()));
        sleep(ISSUE_DURATION * 2).await;

        let panicked = "writer: panicked, restart the node";
        health.report_task("driver", Some("ended".to_owned()));
        assert_eq!(health.current()[0].detail, format!("driver: ended; {panicked}"));
        health.report_task("driver", None);
        assert_eq!(health.current()[0].detail, panicked);
    }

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
