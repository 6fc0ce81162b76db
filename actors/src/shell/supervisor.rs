//! Supervises the long-lived tasks of a node as ractor actors under one root.
//!
//! Each task declares a restart policy. The supervisor restarts tasks, counts restarts and reports failures; the caller
//! decides what an escalation means for the process. The actors are unnamed and join no group, because ractor's
//! registries are process-wide and would be shared by all nodes of a simulation.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef, SpawnErr, SupervisionEvent};
use tokio::sync::watch;

use crate::time::Clock;

/// Why a task failed.
pub type TaskError = Box<dyn std::error::Error + Send + Sync>;

/// The policy for a task that panics or returns an error. A task that returns `Ok` is finished and is not restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartPolicy {
    /// Restart immediately, at most `max` times within `within_ms`; the next failure escalates.
    Always { max: u32, within_ms: u64 },
    /// The node can run without the task: call `on_escalate` after every failure, and restart after `delay`.
    Delayed { delay: Duration },
    /// Log the failure and do not restart.
    Never,
    /// The task is essential to the node: call `on_escalate`.
    Escalate,
}

/// One long-lived task.
pub struct SupervisedTask {
    /// Unique within its supervisor; used in logs and metrics.
    pub name: &'static str,
    pub restart: RestartPolicy,
    /// Creates the task's future at each start. The future should finish soon after the stop signal.
    pub start: Box<dyn Fn(StopSignal) -> BoxFuture<'static, Result<(), TaskError>> + Send + Sync>,
}

/// Signals a task to stop.
#[derive(Clone)]
pub struct StopSignal(watch::Receiver<bool>);

impl StopSignal {
    /// Resolves when a stop is requested, or immediately if it already was.
    pub async fn stopped(&mut self) {
        // An error means that the supervisor itself is gone.
        let _ = self.0.wait_for(|stop| *stop).await;
    }

    pub fn is_stopped(&self) -> bool {
        *self.0.borrow() || self.0.has_changed().is_err()
    }
}

/// Reports a task that failed and is not restarted immediately. The other tasks keep running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskEscalation {
    pub task: &'static str,
    /// The number of earlier restarts.
    pub restarts: u64,
    pub reason: String,
}

/// Called on the supervisor's task; must not block.
pub type OnEscalate = Box<dyn Fn(TaskEscalation) + Send + Sync>;

/// The root of the supervision tree.
pub struct Supervisor {
    tasks: Vec<Arc<SupervisedTask>>,
    restarts: Arc<BTreeMap<&'static str, AtomicU64>>,
    clock: Arc<dyn Clock>,
    on_escalate: OnEscalate,
    stop: watch::Receiver<bool>,
}

/// Handle to a supervisor. Dropping it without [`Self::stop`] signals the tasks to stop but does not wait for them.
pub struct SupervisorHandle {
    root: ActorRef<SupervisorMsg>,
    root_task: Option<ractor::concurrency::JoinHandle<()>>,
    restarts: Arc<BTreeMap<&'static str, AtomicU64>>,
    stop: watch::Sender<bool>,
}

impl Supervisor {
    /// Starts all tasks, in order, on the current tokio runtime.
    ///
    /// # Errors
    /// Fails if an actor cannot be started; nothing is left running.
    pub async fn start(
        tasks: Vec<SupervisedTask>,
        clock: Arc<dyn Clock>,
        on_escalate: impl Fn(TaskEscalation) + Send + Sync + 'static,
    ) -> Result<SupervisorHandle, SpawnErr> {
        let restarts: Arc<BTreeMap<_, _>> = Arc::new(tasks.iter().map(|task| (task.name, AtomicU64::new(0))).collect());
        let (stop, stop_rx) = watch::channel(false);
        let supervisor = Supervisor {
            tasks: tasks.into_iter().map(Arc::new).collect(),
            restarts: Arc::clone(&restarts),
            clock,
            on_escalate: Box::new(on_escalate),
            stop: stop_rx,
        };
        let (root, root_task) = Actor::spawn(None, supervisor, ()).await?;
        Ok(SupervisorHandle {
            root,
            root_task: Some(root_task),
            restarts,
            stop,
        })
    }

    async fn start_task(
        &self,
        root: &ActorRef<SupervisorMsg>,
        state: &mut SupervisorState,
        task: usize,
        delay: Duration,
    ) -> Result<(), SpawnErr> {
        let body = TaskActor {
            task: Arc::clone(&self.tasks[task]),
            stop: StopSignal(self.stop.clone()),
        };
        let (actor, _) = Actor::spawn_linked(None, body, (), root.get_cell()).await?;
        state.running.insert(actor.get_id(), task);
        // Cannot fail: the actor is running and exits only after this message.
        let _ = actor.cast(RunTask { delay });
        Ok(())
    }

    async fn on_task_failed(
        &self,
        root: &ActorRef<SupervisorMsg>,
        state: &mut SupervisorState,
        task: usize,
        reason: String,
    ) {
        let SupervisedTask { name, restart, .. } = *self.tasks[task];
        if *self.stop.borrow() {
            tracing::warn!(task = name, reason, "task failed while stopping");
            return;
        }
        let delay = match restart {
            RestartPolicy::Never => {
                return tracing::warn!(task = name, reason, "task failed and will not be restarted")
            }
            RestartPolicy::Escalate => return self.escalate(name, reason),
            RestartPolicy::Always { max, within_ms } => {
                if !state.may_restart(task, self.clock.monotonic_ms(), max, within_ms) {
                    return self.escalate(name, reason);
                }
                tracing::warn!(task = name, reason, "task failed; restarting it");
                Duration::ZERO
            }
            RestartPolicy::Delayed { delay } => {
                let restarts = self.restarts[name].load(Ordering::Relaxed);
                (self.on_escalate)(TaskEscalation {
                    task: name,
                    restarts,
                    reason,
                });
                delay
            }
        };
        self.restarts[name].fetch_add(1, Ordering::Relaxed);
        if let Err(err) = self.start_task(root, state, task, delay).await {
            self.escalate(name, err.to_string());
        }
    }

    fn escalate(&self, task: &'static str, reason: String) {
        let restarts = self.restarts[task].load(Ordering::Relaxed);
        tracing::error!(task, reason, restarts, "task failed permanently");
        (self.on_escalate)(TaskEscalation { task, restarts, reason });
    }
}

impl SupervisorHandle {
    /// The number of restarts of a task; `None` for an unknown name.
    pub fn restarts(&self, task: &str) -> Option<u64> {
        self.restarts.get(task).map(|count| count.load(Ordering::Relaxed))
    }

    /// Signals all tasks to stop and waits for at most `grace`. Tasks that are still running are then cancelled at
    /// their next await. Returns whether all stopped in time.
    pub async fn stop(mut self, grace: Duration) -> bool {
        self.stop.send_replace(true);
        let _ = self.root.cast(SupervisorMsg::StopWhenEmpty);
        let Some(mut root_task) = self.root_task.take() else {
            return true;
        };
        if tokio::time::timeout(grace, &mut root_task).await.is_ok() {
            return true;
        }
        tracing::warn!("tasks did not stop within {} ms; cancelling them", grace.as_millis());
        for task in self.root.get_children() {
            task.kill();
        }
        let _ = root_task.await;
        false
    }
}

impl Drop for SupervisorHandle {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        let _ = self.root.cast(SupervisorMsg::StopWhenEmpty);
    }
}

/// Messages to the root, other than supervision events. Public only because ractor requires it.
#[doc(hidden)]
pub enum SupervisorMsg {
    StopWhenEmpty,
}

/// The running tasks and their restart times. Public only because ractor requires it.
#[doc(hidden)]
#[derive(Default)]
pub struct SupervisorState {
    running: BTreeMap<ActorId, usize>,
    /// Recent restart times per task, at most `max` entries each.
    restarted_ms: BTreeMap<usize, VecDeque<u64>>,
    closing: bool,
}

impl SupervisorState {
    fn may_restart(&mut self, task: usize, now_ms: u64, max: u32, within_ms: u64) -> bool {
        let recent = self.restarted_ms.entry(task).or_default();
        while recent.front().is_some_and(|at| at.saturating_add(within_ms) <= now_ms) {
            recent.pop_front();
        }
        if recent.len() >= max as usize {
            return false;
        }
        recent.push_back(now_ms);
        true
    }
}

impl Actor for Supervisor {
    type Msg = SupervisorMsg;
    type State = SupervisorState;
    type Arguments = ();

    async fn pre_start(&self, myself: ActorRef<SupervisorMsg>, (): ()) -> Result<SupervisorState, ActorProcessingErr> {
        let mut children = SupervisorState::default();
        for task in 0..self.tasks.len() {
            if let Err(err) = self.start_task(&myself, &mut children, task, Duration::ZERO).await {
                myself.stop_children(None);
                return Err(err.into());
            }
        }
        Ok(children)
    }

    async fn handle(
        &self,
        myself: ActorRef<SupervisorMsg>,
        message: SupervisorMsg,
        children: &mut SupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        let SupervisorMsg::StopWhenEmpty = message;
        children.closing = true;
        if children.running.is_empty() {
            myself.stop(None);
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<SupervisorMsg>,
        event: SupervisionEvent,
        children: &mut SupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        let task = event
            .actor_id()
            .filter(|_| !matches!(event, SupervisionEvent::ActorStarted(_)));
        let Some(task) = task.and_then(|id| children.running.remove(&id)) else {
            return Ok(());
        };
        match event {
            SupervisionEvent::ActorFailed(_, error) => {
                self.on_task_failed(&myself, children, task, error.to_string()).await
            }
            _ => tracing::debug!(task = self.tasks[task].name, "task finished"),
        }
        if children.closing && children.running.is_empty() {
            myself.stop(None);
        }
        Ok(())
    }
}

/// Runs one task's body once.
struct TaskActor {
    task: Arc<SupervisedTask>,
    stop: StopSignal,
}

struct RunTask {
    delay: Duration,
}

impl Actor for TaskActor {
    type Msg = RunTask;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<RunTask>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(
        &self,
        myself: ActorRef<RunTask>,
        RunTask { delay }: RunTask,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        if delay.is_zero() || tokio::time::timeout(delay, self.stop.clone().stopped()).await.is_err() {
            (self.task.start)(self.stop.clone()).await?;
        }
        myself.stop(None);
        Ok(())
    }
}
