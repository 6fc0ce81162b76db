//! The injector's client for the fault agent: starts the agent, sends requests and collects its responses.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use super::{finish, AgentMessage, AgentRequest, FaultOwner, HealReport, InjectionRequest};
use crate::fault_step::{FaultStep, InjectionOutcome};
use crate::process::ProcessHandle;
use crate::target_cluster::TargetCluster;

/// Time allowed for the agent to report that it is ready.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
/// Time allowed for an injection. A replacement copies all data of a node.
const INJECT_TIMEOUT: Duration = crate::launcher::DATA_COMMAND_DEADLINE;
/// Time allowed for cleanup. A replaced node must receive its state from its peers.
const HEAL_TIMEOUT: Duration = crate::launcher::DATA_COMMAND_DEADLINE;
/// Longer than any drill.
const CLEANUP_TTL_MS: u64 = 366 * 86_400_000;

#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    #[error("failed to start the fault agent: {0}")]
    Start(io::Error),
    #[error("the fault agent has exited: {0}")]
    Exited(String),
    /// Another drill or injection is using this cluster.
    #[error("{0}")]
    Busy(String),
    #[error("failed to register a cleanup: {0}")]
    NotRegistered(String),
    #[error("failed to heal {0}: {1}")]
    CleanupFailed(String, String),
    #[error("the fault agent did not {what} within {waited:?}")]
    Timeout { what: &'static str, waited: Duration },
}

#[derive(Default)]
struct AgentResponses {
    journal: Option<PathBuf>,
    proxies: Option<Vec<(u64, String)>>,
    outcomes: BTreeMap<String, InjectionOutcome>,
    healed: VecDeque<HealReport>,
    all_healed: u32,
    failed: Option<String>,
    busy: Option<String>,
    has_exited: bool,
}

/// A running fault agent. Dropping the handle closes the pipe, and the agent heals all faults.
pub struct AgentHandle {
    child: Child,
    input: Option<ChildStdin>,
    responses: Arc<(Mutex<AgentResponses>, Condvar)>,
    /// The names of the registered cleanups that have not run.
    cleanups: Vec<String>,
    cleanups_registered: u64,
}

impl AgentHandle {
    /// Starts `program` with `arguments`, which must make it call [`super::serve`]. Its log is written to `log`.
    pub fn start(
        program: &Path,
        arguments: &[&str],
        site: &TargetCluster,
        state: &Path,
        log: &Path,
        owner: &FaultOwner,
    ) -> Result<Self, AgentError> {
        let log = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(log)
            .map_err(AgentError::Start)?;
        let mut child = Command::new(program)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .map_err(AgentError::Start)?;
        let responses: Arc<(Mutex<AgentResponses>, Condvar)> = Arc::default();
        if let Some(output) = child.stdout.take() {
            let responses = responses.clone();
            std::thread::spawn(move || listen(BufReader::new(output), &responses));
        }
        let input = child.stdin.take();
        let mut handle = Self {
            child,
            input,
            responses,
            cleanups: Vec::new(),
            cleanups_registered: 0,
        };
        let me =
            ProcessHandle::from_pid(std::process::id()).map_err(|error| AgentError::Start(io::Error::other(error)))?;
        handle.send(&AgentRequest::Begin {
            site: Box::new(site.clone()),
            injector: (me.pid, me.started_ticks()),
            state: state.to_owned(),
            who: owner.clone(),
        })?;
        handle.wait("start", READY_TIMEOUT, |responses| responses.journal.clone())?;
        Ok(handle)
    }

    /// Updates the agent's target cluster.
    pub fn site(&mut self, site: &TargetCluster) -> Result<(), AgentError> {
        self.send(&AgentRequest::Site(Box::new(site.clone())))
    }

    /// Makes the drains of later faults belong to this test run.
    pub fn test_run(&mut self, id: Option<&str>) -> Result<(), AgentError> {
        self.send(&AgentRequest::TestRun(id.map(str::to_owned)))
    }

    /// Opens a proxy in front of each node and returns the node IDs and proxy addresses.
    pub fn proxies(&mut self) -> Result<Vec<(u64, String)>, AgentError> {
        self.send(&AgentRequest::Proxies)?;
        self.wait("open its proxies", READY_TIMEOUT, |responses| responses.proxies.clone())
    }

    /// Requests an injection; [`AgentHandle::outcome`] returns its result.
    pub fn inject(&mut self, request: &InjectionRequest) -> Result<(), AgentError> {
        // The rounds of a soak test reuse fault names.
        self.lock().outcomes.remove(&request.fault);
        self.send(&AgentRequest::Inject(request.clone()))
    }

    /// Journals the cleanup of a resource that the drill is about to create. It runs at the latest when the agent exits.
    pub fn register_cleanup(&mut self, kind: &str, step: FaultStep) -> Result<(), AgentError> {
        self.cleanups_registered += 1;
        let name = format!("{kind}-{}", self.cleanups_registered);
        self.inject(&InjectionRequest {
            fault: name.clone(),
            deeds: vec![step],
            ttl_ms: CLEANUP_TTL_MS,
            stays: true,
        })?;
        let outcome = self.await_outcome(&name)?;
        self.take_outcome(&name);
        self.cleanups.push(name);
        match outcome {
            InjectionOutcome::Installed(_) => Ok(()),
            other => Err(AgentError::NotRegistered(other.detail().to_owned())),
        }
    }

    /// Runs the registered cleanups and waits for them. One that fails is retried at shutdown.
    pub fn run_cleanups(&mut self) -> Result<(), AgentError> {
        while let Some(name) = self.cleanups.pop() {
            self.heal(&name)?;
            self.wait("clean up", HEAL_TIMEOUT, |responses| {
                responses.healed.iter().position(|report| report.fault == name)
            })?;
        }
        Ok(())
    }

    /// The outcome of an injection, if it has been reported.
    pub fn outcome(&self, fault: &str) -> Option<InjectionOutcome> {
        self.lock().outcomes.get(fault).cloned()
    }

    /// Like [`AgentHandle::outcome`], but removes it, so that a long-lived handle does not grow.
    pub fn take_outcome(&self, fault: &str) -> Option<InjectionOutcome> {
        self.lock().outcomes.remove(fault)
    }

    /// Waits for the outcome of an injection.
    pub fn await_outcome(&self, fault: &str) -> Result<InjectionOutcome, AgentError> {
        self.wait("inject", INJECT_TIMEOUT, |responses| {
            responses.outcomes.get(fault).cloned()
        })
    }

    /// Requests that a fault be healed.
    pub fn heal(&mut self, fault: &str) -> Result<(), AgentError> {
        self.send(&AgentRequest::Heal {
            fault: fault.to_owned(),
        })
    }

    /// Faults that were healed since the last call.
    pub fn healed(&self) -> Vec<HealReport> {
        self.lock().healed.drain(..).collect()
    }

    /// Describes the agent's exit, if it has exited.
    pub fn exit_reason(&mut self) -> Option<String> {
        match self.child.try_wait() {
            Ok(None) if !self.lock().has_exited => None,
            Ok(Some(status)) => Some(format!("the fault agent has exited ({status})")),
            _ => Some("the fault agent has exited".to_owned()),
        }
    }

    /// After the agent has exited, runs its remaining cleanup or waits for another process that does. Returns the
    /// errors by fault. With `with_environment`, also tears down the drill's environment.
    pub fn finish(&self, with_environment: bool) -> Vec<(String, String)> {
        let Some(journal) = self.lock().journal.clone() else {
            return Vec::new();
        };
        let problem = |healed: HealReport| healed.problem.map(|reason| (healed.fault, reason));
        match finish(&journal, with_environment) {
            Ok(all) => all.into_iter().filter_map(problem).collect(),
            Err(error) => vec![(journal.display().to_string(), error.to_string())],
        }
    }

    /// Heals all faults except the drill's environment, and waits for completion.
    ///
    /// # Errors
    /// Fails if the agent has exited or times out. Its journal then lists the remaining cleanup.
    pub fn heal_all(&mut self) -> Result<(), AgentError> {
        let before = self.lock().all_healed;
        self.send(&AgentRequest::HealAll)?;
        self.wait("heal all faults", HEAL_TIMEOUT, |responses| {
            (responses.all_healed > before).then_some(())
        })
    }

    /// Heals everything and waits for the agent to exit.
    pub fn shutdown(mut self) -> Result<(), AgentError> {
        let _ = self.send(&AgentRequest::End);
        self.input = None;
        let deadline = Instant::now() + HEAL_TIMEOUT;
        while Instant::now() < deadline {
            if let Ok(Some(_)) = self.child.try_wait() {
                return match self.finish(true).first() {
                    None => Ok(()),
                    Some((fault, reason)) => Err(AgentError::CleanupFailed(fault.clone(), reason.clone())),
                };
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Err(AgentError::Timeout {
            what: "exit",
            waited: HEAL_TIMEOUT,
        })
    }

    fn send(&mut self, request: &AgentRequest) -> Result<(), AgentError> {
        let exited = |reason: String| AgentError::Exited(reason);
        let mut line = serde_json::to_vec(request).map_err(|error| exited(error.to_string()))?;
        line.push(b'\n');
        let input = self.input.as_mut().ok_or_else(|| exited("it was shut down".into()))?;
        input
            .write_all(&line)
            .and_then(|()| input.flush())
            .map_err(|error| exited(error.to_string()))
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, AgentResponses> {
        self.responses
            .0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn wait<T>(
        &self,
        what: &'static str,
        waited: Duration,
        found: impl Fn(&AgentResponses) -> Option<T>,
    ) -> Result<T, AgentError> {
        let deadline = Instant::now() + waited;
        let mut responses = self.lock();
        loop {
            if let Some(value) = found(&responses) {
                return Ok(value);
            }
            if let Some(owner) = &responses.busy {
                return Err(AgentError::Busy(owner.clone()));
            }
            if responses.has_exited {
                return Err(AgentError::Exited(
                    responses
                        .failed
                        .clone()
                        .unwrap_or_else(|| "see its log for the reason".into()),
                ));
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return Err(AgentError::Timeout { what, waited });
            }
            responses = match self.responses.1.wait_timeout(responses, remaining) {
                Ok((responses, _)) => responses,
                Err(poisoned) => poisoned.into_inner().0,
            };
        }
    }
}

fn listen(lines: impl BufRead, shared: &(Mutex<AgentResponses>, Condvar)) {
    let change = |change: &dyn Fn(&mut AgentResponses)| {
        change(&mut shared.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner));
        shared.1.notify_all();
    };
    for line in lines.lines().map_while(Result::ok) {
        let Ok(message) = serde_json::from_str::<AgentMessage>(&line) else {
            continue;
        };
        change(&|responses| match message.clone() {
            AgentMessage::Ready { journal } => responses.journal = Some(journal),
            AgentMessage::Proxies(all) => responses.proxies = Some(all),
            AgentMessage::Outcome { fault, outcome } => drop(responses.outcomes.insert(fault, outcome)),
            AgentMessage::Healed(healed) => responses.healed.push_back(healed),
            AgentMessage::AllHealed => responses.all_healed += 1,
            AgentMessage::Failed(reason) => responses.failed = Some(reason),
            AgentMessage::Busy(owner) => responses.busy = Some(owner),
        });
    }
    change(&|responses| responses.has_exited = true);
}
