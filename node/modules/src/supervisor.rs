//! Keeps one module at its desired version: installs it, restarts it with backoff, and rolls it back.
//!
//! The running version is replaced only after the new one is verified and downloaded.

use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use node_api::edges::EdgeModuleStatus;
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::node::{LocalNode, TOKEN_LIFETIME};
use crate::process::ModuleProcess;
use crate::signature;
use crate::spec::ModuleSpec;
use crate::store::ModuleStore;

/// Also the interval at which memory is sampled.
const TICK: Duration = Duration::from_millis(250);
const INSTALL_RETRY: Duration = Duration::from_secs(3);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// Failures after which a new version is rolled back before `healthy_after` has passed.
const FAILURES_MAX: u32 = 3;
const ERROR_CHARS_MAX: usize = 240;

#[derive(Clone)]
pub struct ModuleReport {
    pub status: EdgeModuleStatus,
    /// The desired specification once it is healthy (`Ok`) or has failed (`Err`).
    pub outcome: Option<Result<Value, Value>>,
    /// The last specification that was healthy.
    pub healthy: Option<Value>,
}

#[derive(Clone, PartialEq)]
enum ModuleGoal {
    /// The node has sent no valid specification yet, so the last healthy version runs.
    Unknown,
    /// With the number of the attempt.
    Run(Value, u64),
    Remove,
    Stop,
}

pub struct ModuleHandle {
    pub slot: u32,
    goal: watch::Sender<ModuleGoal>,
    report: watch::Receiver<ModuleReport>,
    task: JoinHandle<()>,
}

impl ModuleHandle {
    pub fn spawn(node: Arc<LocalNode>, store: ModuleStore) -> Self {
        store.state.process.iter().for_each(|orphan| orphan.kill_if_running());
        let (slot, active) = (
            store.state.slot,
            store.state.healthy.as_ref().and_then(ActiveVersion::of),
        );
        let supervisor = ModuleSupervisor {
            node,
            store,
            active,
            obstacle: None,
            restarts: 0,
        };
        let ((goal, goals), (reports, report)) =
            (watch::channel(ModuleGoal::Unknown), watch::channel(supervisor.report()));
        Self {
            slot,
            goal,
            report,
            task: tokio::spawn(supervisor.run(goals, reports)),
        }
    }

    /// `None` removes the module with its data.
    pub fn set_desired(&self, spec: Option<Value>, attempt: u64) {
        self.goal
            .send_replace(spec.map_or(ModuleGoal::Remove, |spec| ModuleGoal::Run(spec, attempt)));
    }

    pub fn status(&self) -> ModuleReport {
        self.report.borrow().clone()
    }

    pub fn has_ended(&self) -> bool {
        self.task.is_finished()
    }

    pub async fn stop(self) {
        self.goal.send_replace(ModuleGoal::Stop);
        let _ = self.task.await;
    }
}

/// The version that runs or is being restarted.
struct ActiveVersion {
    spec: ModuleSpec,
    since: Instant,
    process: Option<ModuleProcess>,
    start_at: Instant,
    /// Since it was last healthy, like `error`.
    failures: u32,
    error: Option<String>,
}

impl ActiveVersion {
    fn of(json: &Value) -> Option<Self> {
        Some(Self {
            spec: ModuleSpec::parse(json).ok()?,
            since: Instant::now(),
            process: None,
            start_at: Instant::now(),
            failures: 0,
            error: None,
        })
    }

    fn uptime(&self) -> Duration {
        self.process
            .as_ref()
            .map_or(Duration::ZERO, |process| process.started.elapsed())
    }

    async fn stop(&mut self) -> String {
        match self.process.take() {
            Some(process) => process.stop().await,
            None => String::new(),
        }
    }
}

/// Why the desired version is not the active one: the state to report, and the reason.
type InstallError = (&'static str, String);

struct ModuleSupervisor {
    node: Arc<LocalNode>,
    store: ModuleStore,
    active: Option<ActiveVersion>,
    /// With the specification and the time of the attempt.
    obstacle: Option<(InstallError, Value, Instant)>,
    restarts: u64,
}

impl ModuleSupervisor {
    async fn run(mut self, goals: watch::Receiver<ModuleGoal>, reports: watch::Sender<ModuleReport>) {
        let goal = loop {
            let goal = goals.borrow().clone();
            match &goal {
                ModuleGoal::Remove | ModuleGoal::Stop => break goal,
                ModuleGoal::Run(desired, attempt) => {
                    self.begin_attempt(*attempt);
                    self.follow(desired).await;
                    self.supervise().await;
                }
                ModuleGoal::Unknown => self.supervise().await,
            }
            let report = self.report();
            if reports.send_replace(report.clone()).status != report.status {
                tracing::info!(
                    module = self.store.name,
                    state = report.status.state,
                    error = report.status.error,
                    "the state of a module has changed"
                );
            }
            tokio::time::sleep(TICK).await;
        };
        self.activate(None).await;
        if let Err(error) = self.node.replace_token(&self.store.name, &[]).await {
            tracing::warn!(
                module = self.store.name,
                error,
                "failed to revoke the token of a stopped module"
            );
        }
        if goal == ModuleGoal::Remove {
            match std::fs::remove_dir_all(&self.store.dir) {
                Ok(()) => tracing::info!(module = self.store.name, "removed a module"),
                Err(error) => {
                    tracing::warn!(module = self.store.name, %error, "failed to delete the files of a module")
                }
            }
        }
    }

    /// Forgets the failures of an earlier attempt, so that the desired version starts again at once.
    fn begin_attempt(&mut self, attempt: u64) {
        if std::mem::replace(&mut self.store.state.attempt, attempt) == attempt {
            return;
        }
        if attempt > 0 {
            (self.store.state.rolled_back, self.obstacle) = (None, None);
            if let Some(active) = &mut self.active {
                let now = Instant::now();
                (active.failures, active.error, active.since, active.start_at) = (0, None, now, now);
            }
        }
        self.store.save();
    }

    async fn follow(&mut self, desired: &Value) {
        if self
            .store
            .state
            .rolled_back
            .take_if(|(failed, _)| failed != desired)
            .is_some()
        {
            self.store.save();
        }
        if self.store.state.rolled_back.is_some()
            || self.active.as_ref().is_some_and(|active| active.spec.json == *desired)
        {
            self.obstacle = None;
        } else if self
            .obstacle
            .as_ref()
            .is_none_or(|(_, tried, at)| tried != desired || at.elapsed() >= INSTALL_RETRY)
        {
            self.obstacle = self
                .install(desired)
                .await
                .err()
                .map(|error| (error, desired.clone(), Instant::now()));
            if self.obstacle.is_none() {
                self.activate(ActiveVersion::of(desired)).await;
            }
        }
    }

    async fn activate(&mut self, version: Option<ActiveVersion>) {
        if let Some(mut previous) = std::mem::replace(&mut self.active, version) {
            previous.stop().await;
        }
        if let Some(active) = &self.active {
            let healthy = self
                .store
                .state
                .healthy
                .as_ref()
                .and_then(|json| ModuleSpec::parse(json).ok());
            self.store
                .keep_programs(&[active.spec.artifact, healthy.as_ref().unwrap_or(&active.spec).artifact]);
        }
    }

    /// Verifies the signature, and makes sure that the program on disk has the signed digest.
    async fn install(&self, json: &Value) -> Result<ModuleSpec, InstallError> {
        let spec = ModuleSpec::parse(json).map_err(|reason| ("rejected", reason))?;
        signature::verify(spec.artifact, &spec.signature, &self.node.settings.keys_file)
            .map_err(|reason| ("rejected", reason))?;
        let (program, artifact) = (self.store.program(spec.artifact), spec.artifact);
        let is_intact = || async {
            let program = program.clone();
            tokio::task::spawn_blocking(move || signature::digest(&program).ok())
                .await
                .ok()
                .flatten()
                == Some(artifact)
        };
        if !is_intact().await {
            self.node
                .download(artifact, &program)
                .await
                .map_err(|reason| ("pending", reason))?;
            if !is_intact().await {
                return Err(("rejected", "the artifact does not match its digest".to_owned()));
            }
        }
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755))
            .map_err(|error| ("pending", error.to_string()))?;
        Ok(spec)
    }

    async fn supervise(&mut self) {
        let Some(mut active) = self.active.take() else { return };
        let failure = match &mut active.process {
            Some(process) => process.check(&active.spec),
            None if active.start_at <= Instant::now() => self.start(&mut active).await.err(),
            None => None,
        };
        let is_proven = self.store.state.healthy.as_ref() == Some(&active.spec.json);
        if let Some(reason) = failure {
            let output = active.stop().await;
            self.store.log().note_failure(&reason);
            let reason = if output.is_empty() {
                reason
            } else {
                format!("{reason}; last output: {output}")
            };
            tracing::warn!(module = self.store.name, reason, "a module has failed");
            active.start_at = Instant::now() + BACKOFF_MAX.min(Duration::from_secs(1 << active.failures.min(6)));
            (active.failures, active.error, self.restarts) =
                (active.failures + 1, Some(reason.clone()), self.restarts + 1);
            let has_failed = active.failures >= FAILURES_MAX || active.since.elapsed() >= active.spec.healthy_after;
            if let Some(previous) = self
                .store
                .state
                .healthy
                .as_ref()
                .filter(|_| has_failed && !is_proven)
                .and_then(ActiveVersion::of)
            {
                self.store.state.rolled_back = Some((std::mem::replace(&mut active, previous).spec.json, reason));
                self.store.save();
            }
        } else if active.uptime() >= TOKEN_LIFETIME / 2 {
            // A restart renews the token.
            active.stop().await;
        } else if active.uptime() >= active.spec.healthy_after {
            (active.failures, active.error) = (0, None);
            if !is_proven {
                self.store.state.healthy = Some(active.spec.json.clone());
                self.store.save();
            }
        }
        self.active = Some(active);
    }

    /// Fails only if the module is at fault. While the node is down, it tries again later.
    async fn start(&mut self, active: &mut ActiveVersion) -> Result<(), String> {
        let spec = self.install(&active.spec.json).await.map_err(|(_, reason)| reason)?;
        match self.node.replace_token(&self.store.name, &spec.permissions).await {
            Err(reason) => {
                (active.start_at, active.error) = (
                    Instant::now() + INSTALL_RETRY,
                    Some(format!("failed to create its token: {reason}")),
                )
            }
            Ok(token) => {
                let process = ModuleProcess::start(&self.node.settings, &self.store, &spec, token).map_err(|error| {
                    format!("failed to start it: {error}; it must be a binary for this machine, or a script with Unix line endings whose #! interpreter is installed")
                })?;
                self.store.state.process = process.identity();
                self.store.save();
                active.process = Some(process);
            }
        }
        Ok(())
    }

    fn report(&self) -> ModuleReport {
        let (stored, active) = (&self.store.state, self.active.as_ref());
        let healthy = active
            .filter(|it| it.process.is_some() && it.failures == 0 && stored.healthy.as_ref() == Some(&it.spec.json));
        let (state, error) = match (&self.obstacle, &stored.rolled_back, active) {
            (Some(((state, reason), ..)), ..) => (*state, Some(reason)),
            (_, Some((_, reason)), _) => ("rolled-back", Some(reason)),
            (.., None) => ("pending", None),
            _ if healthy.is_some() => ("running", None),
            (.., Some(active)) if active.process.is_none() && active.failures > 0 => ("backoff", active.error.as_ref()),
            (.., Some(active)) => ("starting", active.error.as_ref()),
        };
        let status = EdgeModuleStatus {
            state: state.to_owned(),
            sha256: active.map(|active| active.spec.artifact.digits()),
            restarts: self.restarts,
            attempt: Some(stored.attempt),
            error: error.map(|text| text.chars().filter(|c| !c.is_control()).take(ERROR_CHARS_MAX).collect()),
        };
        let rejected = self
            .obstacle
            .as_ref()
            .filter(|_| state == "rejected")
            .map(|(_, json, _)| json);
        let crashing = active.filter(|it| it.failures >= FAILURES_MAX).map(|it| &it.spec.json);
        let failed = rejected
            .or(stored.rolled_back.as_ref().map(|(json, _)| json))
            .or(crashing);
        ModuleReport {
            status,
            outcome: failed
                .cloned()
                .map(Err)
                .or(healthy.map(|active| Ok(active.spec.json.clone()))),
            healthy: stored.healthy.clone(),
        }
    }
}
