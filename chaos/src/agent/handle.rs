//! The injector's side: starts a warden, gives orders, hears what came of them.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use super::{finish, AgentMessage, AgentRequest, FaultOwner, HealReport, InjectionRequest};
use crate::fault_step::InjectionOutcome;
use crate::process::ProcessHandle;
use crate::site::TargetCluster;

/// How long a warden may take to say that it is there.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a fault may take to be injected; damage to files takes two starts of a node.
const INJECT_TIMEOUT: Duration = Duration::from_secs(240);
/// How long undoing may take; a node that has to be replaced is given its state by others.
const HEAL_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    #[error("the warden cannot be started: {0}")]
    Start(io::Error),
    #[error("the warden is gone: {0}")]
    Exited(String),
    /// Somebody else is at work on this cluster.
    #[error("{0}")]
    Busy(String),
    #[error("{0} could not be undone: {1}")]
    CleanupFailed(String, String),
    #[error("the warden did not {what} within {waited:?}")]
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

/// A warden at work. Dropping it closes the pipe, and the warden undoes everything.
pub struct AgentHandle {
    child: Child,
    input: Option<ChildStdin>,
    responses: Arc<(Mutex<AgentResponses>, Condvar)>,
}

impl AgentHandle {
    /// Starts `program` with `arguments`, which has to call [`super::serve`]. Its log goes to `log`.
    ///
    /// # Errors
    /// It cannot be started, or does not answer.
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
        };
        let me =
            ProcessHandle::from_pid(std::process::id()).map_err(|error| AgentError::Start(io::Error::other(error)))?;
        handle.send(&AgentRequest::Begin {
            site: Box::new(site.clone()),
            injector: (me.pid, me.started_ticks()),
            state: state.to_owned(),
            who: owner.clone(),
        })?;
        handle.wait("begin", READY_TIMEOUT, |responses| responses.journal.clone())?;
        Ok(handle)
    }

    /// # Errors
    /// The warden is gone.
    pub fn site(&mut self, site: &TargetCluster) -> Result<(), AgentError> {
        self.send(&AgentRequest::Site(Box::new(site.clone())))
    }

    /// A proxy in front of each node; node and address.
    ///
    /// # Errors
    /// The warden is gone or late.
    pub fn proxies(&mut self) -> Result<Vec<(u64, String)>, AgentError> {
        self.send(&AgentRequest::Proxies)?;
        self.wait("open its proxies", READY_TIMEOUT, |responses| responses.proxies.clone())
    }

    /// Gives the order; [`AgentHandle::outcome`] tells what came of it.
    ///
    /// # Errors
    /// The warden is gone.
    pub fn inject(&mut self, request: &InjectionRequest) -> Result<(), AgentError> {
        self.send(&AgentRequest::Inject(request.clone()))
    }

    /// What came of an injection, if that is known yet.
    pub fn outcome(&self, fault: &str) -> Option<InjectionOutcome> {
        self.lock().outcomes.get(fault).cloned()
    }

    /// Waits for it.
    ///
    /// # Errors
    /// The warden is gone or late.
    pub fn await_outcome(&self, fault: &str) -> Result<InjectionOutcome, AgentError> {
        self.wait("inject", INJECT_TIMEOUT, |responses| {
            responses.outcomes.get(fault).cloned()
        })
    }

    /// # Errors
    /// The warden is gone.
    pub fn heal(&mut self, fault: &str) -> Result<(), AgentError> {
        self.send(&AgentRequest::Heal {
            fault: fault.to_owned(),
        })
    }

    /// Faults that were healed since the last call.
    pub fn healed(&self) -> Vec<HealReport> {
        self.lock().healed.drain(..).collect()
    }

    /// How the warden came to its end, if it has.
    pub fn exit_reason(&mut self) -> Option<String> {
        match self.child.try_wait() {
            Ok(None) if !self.lock().has_exited => None,
            Ok(Some(status)) => Some(format!("the warden has ended ({status})")),
            _ => Some("the warden has ended".to_owned()),
        }
    }

    /// After the warden's end: undoes what it has left, or waits for whoever does. Returns what could not
    /// be, by fault; everything else is undone. `with_ground`: also what the drill stands on.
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

    /// Heals everything that does not stay, and waits for it.
    ///
    /// # Errors
    /// The warden is gone or late: then its journal says what is left.
    pub fn heal_all(&mut self) -> Result<(), AgentError> {
        let before = self.lock().all_healed;
        self.send(&AgentRequest::HealAll)?;
        self.wait("heal everything", HEAL_TIMEOUT, |responses| {
            (responses.all_healed > before).then_some(())
        })
    }

    /// Heals everything, and waits for the warden's end.
    ///
    /// # Errors
    /// It is late, or something could not be undone.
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
            what: "end",
            waited: HEAL_TIMEOUT,
        })
    }

    fn send(&mut self, request: &AgentRequest) -> Result<(), AgentError> {
        let exited = |reason: String| AgentError::Exited(reason);
        let mut line = serde_json::to_vec(request).map_err(|error| exited(error.to_string()))?;
        line.push(b'\n');
        let input = self.input.as_mut().ok_or_else(|| exited("it was ended".into()))?;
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
                    responses.failed.clone().unwrap_or_else(|| "its log says why".into()),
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
