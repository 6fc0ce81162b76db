//! Tests of the supervision of long-lived tasks.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;

use super::*;
use crate::shell::run_on;
use crate::shell::supervisor::{
    RestartPolicy, StopSignal, SupervisedTask, Supervisor, SupervisorHandle, TaskError, TaskEscalation,
};

const GRACE: Duration = Duration::from_secs(60);

/// A task that counts its starts, fails the first `failures` times, and then runs until it is stopped.
fn task(name: &'static str, restart: RestartPolicy, failures: u64, starts: &Arc<AtomicU64>) -> SupervisedTask {
    let starts = Arc::clone(starts);
    let body = move |mut stop: StopSignal| -> BoxFuture<'static, Result<(), TaskError>> {
        let start = starts.fetch_add(1, Ordering::SeqCst);
        Box::pin(async move {
            if start < failures {
                if start.is_multiple_of(2) {
                    panic!("on purpose");
                }
                return Err("failed on purpose".into());
            }
            stop.stopped().await;
            Ok(())
        })
    };
    SupervisedTask {
        name,
        restart,
        start: Box::new(body),
    }
}

async fn supervisor(
    tasks: Vec<SupervisedTask>,
) -> (SupervisorHandle, Arc<ManualClock>, Arc<Mutex<Vec<TaskEscalation>>>) {
    let clock = Arc::new(ManualClock::default());
    let escalated = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&escalated);
    let supervisor = Supervisor::start(tasks, Arc::clone(&clock) as _, move |e| sink.lock().unwrap().push(e));
    (supervisor.await.unwrap(), clock, escalated)
}

/// A task that panics or returns an error is restarted and counted; other tasks are unaffected.
#[tokio::test]
async fn failed_task_is_restarted() {
    let (bad, good) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let always = RestartPolicy::Always {
        max: 3,
        within_ms: 1_000,
    };
    let (supervisor, _, escalated) =
        supervisor(vec![task("bad", always, 2, &bad), task("good", always, 0, &good)]).await;
    until(|| bad.load(Ordering::SeqCst) == 3 && good.load(Ordering::SeqCst) == 1).await;
    assert_eq!(supervisor.restarts("bad"), Some(2));
    assert_eq!(supervisor.restarts("good"), Some(0));
    assert_eq!(supervisor.restarts("nobody"), None);
    assert!(supervisor.stop(GRACE).await);
    assert_eq!((bad.load(Ordering::SeqCst), good.load(Ordering::SeqCst)), (3, 1));
    assert!(escalated.lock().unwrap().is_empty());
}

/// A task that fails too often within the window is not restarted, and the failure is escalated.
#[tokio::test]
async fn task_that_fails_too_often_escalates() {
    let starts = Arc::new(AtomicU64::new(0));
    let always = RestartPolicy::Always {
        max: 2,
        within_ms: 1_000,
    };
    let (supervisor, _, escalated) = supervisor(vec![task("bad", always, 100, &starts)]).await;
    until(|| !escalated.lock().unwrap().is_empty()).await;
    assert_eq!(starts.load(Ordering::SeqCst), 3);
    let escalation = escalated.lock().unwrap()[0].clone();
    assert_eq!((escalation.task, escalation.restarts), ("bad", 2));
    assert!(escalation.reason.contains("on purpose"), "{}", escalation.reason);
    assert!(supervisor.stop(GRACE).await);
}

/// The restart limit counts only failures within the window.
#[tokio::test]
async fn old_failures_do_not_count() {
    let starts = Arc::new(AtomicU64::new(0));
    let (starts_in, clock) = (Arc::clone(&starts), Arc::new(ManualClock::default()));
    let clock_in = Arc::clone(&clock);
    let body = move |mut stop: StopSignal| -> BoxFuture<'static, Result<(), TaskError>> {
        clock_in.advance(1_000);
        let fails = starts_in.fetch_add(1, Ordering::SeqCst) < 5;
        Box::pin(async move {
            if fails {
                return Err("failed on purpose".into());
            }
            stop.stopped().await;
            Ok(())
        })
    };
    let restart = RestartPolicy::Always {
        max: 1,
        within_ms: 1_000,
    };
    let tasks = vec![SupervisedTask {
        name: "slow",
        restart,
        start: Box::new(body),
    }];
    let supervisor = Supervisor::start(tasks, clock, |e| panic!("{e:?}")).await.unwrap();
    until(|| starts.load(Ordering::SeqCst) == 6).await;
    assert_eq!(supervisor.restarts("slow"), Some(5));
    assert!(supervisor.stop(GRACE).await);
}

/// `Never` does not escalate and `Escalate` does so immediately; neither task is restarted.
#[tokio::test]
async fn never_and_escalate_do_not_restart() {
    let (never, escalate) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let tasks = vec![
        task("never", RestartPolicy::Never, 100, &never),
        task("vital", RestartPolicy::Escalate, 100, &escalate),
    ];
    let (supervisor, _, escalated) = supervisor(tasks).await;
    until(|| !escalated.lock().unwrap().is_empty()).await;
    assert!(supervisor.stop(GRACE).await);
    assert_eq!((never.load(Ordering::SeqCst), escalate.load(Ordering::SeqCst)), (1, 1));
    assert_eq!(escalated.lock().unwrap().len(), 1);
    assert_eq!(escalated.lock().unwrap()[0].task, "vital");
}

/// A task that ignores the stop signal is cancelled after the grace period, and `stop` reports that.
#[tokio::test]
async fn unresponsive_task_is_cancelled_after_grace_period() {
    let token = Arc::new(());
    let guard = Arc::clone(&token);
    let body = move |_: StopSignal| -> BoxFuture<'static, Result<(), TaskError>> {
        let guard = Arc::clone(&guard);
        Box::pin(async move {
            std::future::pending::<()>().await;
            drop(guard);
            Ok(())
        })
    };
    let tasks = vec![SupervisedTask {
        name: "deaf",
        restart: RestartPolicy::Escalate,
        start: Box::new(body),
    }];
    let (supervisor, _, _) = supervisor(tasks).await;
    assert!(!supervisor.stop(Duration::from_millis(20)).await);
    until(|| Arc::strong_count(&token) == 1).await;
}

/// A task pinned to an arbiter is supervised like any other: its panic fails the task, and the arbiter keeps running.
#[test]
fn task_on_an_arbiter_is_restarted() {
    let test = async {
        let arbiter = actix_rt::Arbiter::new();
        let handle = arbiter.handle();
        let starts = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&starts);
        let body = move |stop: StopSignal| -> BoxFuture<'static, Result<(), TaskError>> {
            let (arbiter, starts) = (handle.clone(), Arc::clone(&counted));
            Box::pin(run_on(arbiter, stop, move |mut stop| async move {
                let not_send = Rc::new(starts);
                if not_send.fetch_add(1, Ordering::SeqCst) == 0 {
                    panic!("on purpose");
                }
                stop.stopped().await;
                Ok(())
            }))
        };
        let tasks = vec![SupervisedTask {
            name: "shard",
            restart: RestartPolicy::Always {
                max: 1,
                within_ms: 1_000,
            },
            start: Box::new(body),
        }];
        let (supervisor, _, escalated) = supervisor(tasks).await;
        until_cross_thread(|| starts.load(Ordering::SeqCst) == 2).await;
        assert_eq!(supervisor.restarts("shard"), Some(1));
        assert!(supervisor.stop(GRACE).await);
        assert!(escalated.lock().unwrap().is_empty());
        arbiter.stop();
    };
    actix_rt::System::new().block_on(test);
}

/// Waits for a condition that another thread makes true.
async fn until_cross_thread(done: impl Fn() -> bool) {
    let wait = async {
        while !done() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(GRACE, wait)
        .await
        .expect("the condition never became true");
}
