//! The fault agent's main loop: reads requests from standard input, writes responses to standard output, and heals all
//! faults when the injector exits.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{channel, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use super::fault_runner::run_fault;
use super::journal::FaultJournal;
use super::standby::StandbyProcess;
use super::{heal_log, AgentMessage, AgentRequest, FaultOwner, HealReport, HealTrigger, InjectionRequest, FAULTS_MAX};
use crate::fault_step::{InjectionOutcome, StepContext};
use crate::process::ProcessHandle;
use crate::proxy::Proxies;
use crate::target_cluster::TargetCluster;

/// Interval for checking that the injector is alive, in addition to watching its pipe.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

struct RunningFault {
    heal: Sender<HealTrigger>,
    thread: JoinHandle<()>,
    stays: bool,
    /// A node is missing data until this fault is healed.
    loses_data: bool,
}

struct FaultAgent {
    context: Arc<StepContext>,
    proxies: Vec<(u64, String)>,
    journal: Arc<Mutex<FaultJournal>>,
    faults: BTreeMap<String, RunningFault>,
    standby: StandbyProcess,
    owner: FaultOwner,
}

/// Serves one injector until it sends `End` or exits, or until `should_stop` is set. On return, every fault is either
/// healed or still recorded in the journal.
///
/// # Errors
/// Fails if the agent cannot start. No fault has been injected then.
pub fn serve(input: impl BufRead + Send + 'static, should_stop: &AtomicBool) -> io::Result<()> {
    let requests = read_requests(input);
    let first = requests.recv().map_err(io::Error::other)?;
    let AgentRequest::Begin {
        site,
        injector,
        state,
        who: owner,
    } = first
    else {
        return Err(io::Error::other("the first message must be `begin`"));
    };
    let injector = ProcessHandle::from_parts(injector.0, injector.1);
    let mut agent = match FaultAgent::start(*site, &state, &owner) {
        Ok(agent) => agent,
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
            send_message(AgentMessage::Busy(error.to_string()));
            return Ok(());
        }
        Err(error) => {
            send_message(AgentMessage::Failed(error.to_string()));
            return Err(error);
        }
    };
    loop {
        match requests.recv_timeout(POLL_INTERVAL) {
            Ok(AgentRequest::End) => break agent.shutdown(HealTrigger::Asked),
            Ok(request) => agent.handle(request),
            Err(RecvTimeoutError::Disconnected) => break agent.shutdown(HealTrigger::Agent),
            Err(RecvTimeoutError::Timeout) => agent.standby.ensure_running(),
        }
        // Another process may have inherited the pipe and keep it open, so also check the injector's process.
        if !injector.is_alive() || should_stop.load(Ordering::Relaxed) {
            break agent.shutdown(HealTrigger::Agent);
        }
    }
}

/// Sends a message to the injector. Write errors are ignored, because the injector may have exited.
fn send_message(message: AgentMessage) {
    if let Ok(mut line) = serde_json::to_vec(&message) {
        line.push(b'\n');
        let mut out = io::stdout().lock();
        let _ = out.write_all(&line).and_then(|()| out.flush());
    }
}

/// Reads requests on a background thread until EOF.
fn read_requests(input: impl BufRead + Send + 'static) -> Receiver<AgentRequest> {
    let (send, requests) = channel();
    std::thread::spawn(move || {
        for line in input.lines() {
            let Ok(line) = line else { return };
            match serde_json::from_str(&line) {
                Ok(request) => {
                    if send.send(request).is_err() {
                        return;
                    }
                }
                Err(error) => send_message(AgentMessage::Failed(format!("failed to parse a request: {error}"))),
            }
        }
    });
    requests
}

fn lock(journal: &Mutex<FaultJournal>) -> std::sync::MutexGuard<'_, FaultJournal> {
    journal.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

fn loses_data(injection: &InjectionRequest) -> bool {
    injection.deeds.iter().any(|step| step.data_loss_node().is_some())
}

impl FaultAgent {
    fn start(site: TargetCluster, state: &Path, owner: &FaultOwner) -> io::Result<Self> {
        let journal = FaultJournal::create(state, &site, owner)?;
        let standby = StandbyProcess::start(&site.program, journal.path());
        let context = Arc::new(StepContext {
            site,
            proxies: Arc::new(Proxies::new()?),
        });
        send_message(AgentMessage::Ready {
            journal: journal.path().to_owned(),
        });
        Ok(Self {
            context,
            proxies: Vec::new(),
            journal: Arc::new(Mutex::new(journal)),
            faults: BTreeMap::new(),
            standby,
            owner: owner.clone(),
        })
    }

    fn handle(&mut self, request: AgentRequest) {
        self.faults.retain(|_, fault| !fault.thread.is_finished());
        match request {
            AgentRequest::Inject(injection) => self.inject(injection),
            AgentRequest::Proxies => self.open_proxies(),
            AgentRequest::Site(site) => self.site(*site),
            AgentRequest::TestRun(test_run) => {
                let site = self.context.site.clone();
                self.site(TargetCluster { test_run, ..site });
            }
            AgentRequest::Heal { fault } => match self.faults.get(&fault) {
                Some(found) => drop(found.heal.send(HealTrigger::Asked)),
                None => send_message(AgentMessage::Healed(HealReport {
                    fault,
                    by: HealTrigger::Asked,
                    problem: None,
                    hits: None,
                })),
            },
            AgentRequest::HealAll => {
                self.heal(HealTrigger::Asked, |fault| !fault.stays);
                send_message(AgentMessage::AllHealed);
            }
            AgentRequest::Begin { .. } => {
                send_message(AgentMessage::Failed("the fault agent has already been started".into()))
            }
            AgentRequest::End => {}
        }
    }

    /// Updates the target cluster. A drill's own cluster is created only after its cleanup is journaled, and a restore
    /// replaces the cluster.
    fn site(&mut self, site: TargetCluster) {
        let written = lock(&self.journal).site(&site);
        let proxies = self.context.proxies.clone();
        match written {
            Ok(()) => self.context = Arc::new(StepContext { site, proxies }),
            Err(error) => send_message(AgentMessage::Failed(error.to_string())),
        }
    }

    fn inject(&mut self, injection: InjectionRequest) {
        if let Some(reason) = self.rejection_reason(&injection) {
            return send_message(AgentMessage::Outcome {
                fault: injection.fault,
                outcome: InjectionOutcome::Skipped(reason.to_owned()),
            });
        }
        let (heal, heal_requests) = channel();
        let (context, journal) = (self.context.clone(), self.journal.clone());
        let (name, stays, is_lossy) = (injection.fault.clone(), injection.stays, loses_data(&injection));
        let owner = self.owner.clone();
        let on_message = move |message: AgentMessage, context: &StepContext, journal: &Mutex<FaultJournal>| {
            // The injector has exited, so write the result to the heal log.
            if let AgentMessage::Healed(healed) = &message {
                if healed.by == HealTrigger::Agent {
                    heal_log::append(lock(journal).path(), &context.site, &owner, healed);
                }
            }
            send_message(message);
        };
        let thread = std::thread::spawn(move || {
            run_fault(&injection, &context, &journal, &heal_requests, &|message| {
                on_message(message, &context, &journal)
            });
        });
        let fault = RunningFault {
            heal,
            thread,
            stays,
            loses_data: is_lossy,
        };
        self.faults.insert(name, fault);
    }

    /// The reason to reject this injection, if any.
    fn rejection_reason(&self, injection: &InjectionRequest) -> Option<&'static str> {
        if self.faults.len() >= FAULTS_MAX {
            return Some("the limit of 64 concurrent faults is reached");
        }
        if self.faults.contains_key(&injection.fault) {
            return Some("a fault with this name already exists");
        }
        let has_data_loss = self.faults.values().any(|fault| fault.loses_data);
        (loses_data(injection) && has_data_loss)
            .then_some("a node has not yet recovered from the data loss of another fault")
    }

    fn open_proxies(&mut self) {
        for node in self.context.site.current_nodes() {
            if self.proxies.iter().any(|(id, _)| *id == node.id) {
                continue;
            }
            match self
                .context
                .proxies
                .open(node.id, &node.mqtt, self.context.site.ca.as_deref())
            {
                Ok(listen) => self.proxies.push((node.id, listen.to_string())),
                Err(error) => send_message(AgentMessage::Failed(format!(
                    "failed to open a proxy for node {}: {error}",
                    node.id
                ))),
            }
        }
        send_message(AgentMessage::Proxies(self.proxies.clone()));
    }

    /// Heals the faults that match `which` concurrently, and waits for them.
    fn heal(&mut self, by: HealTrigger, which: impl Fn(&RunningFault) -> bool) {
        let names: Vec<String> = self
            .faults
            .iter()
            .filter(|(_, fault)| which(fault))
            .map(|(name, _)| name.clone())
            .collect();
        let faults: Vec<RunningFault> = names.iter().filter_map(|name| self.faults.remove(name)).collect();
        for fault in &faults {
            let _ = fault.heal.send(by);
        }
        for fault in faults {
            let _ = fault.thread.join();
        }
    }

    /// Heals the faults first, then tears down the environment.
    fn shutdown(mut self, by: HealTrigger) -> io::Result<()> {
        self.heal(by, |fault| !fault.stays);
        self.heal(by, |_| true);
        send_message(AgentMessage::AllHealed);
        let Ok(journal) = Arc::try_unwrap(self.journal) else {
            return Ok(());
        };
        let journal = journal.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
        if journal.open().is_empty() {
            journal.remove()
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::journal::tests::site;
    use super::*;
    use crate::fault_step::FaultStep;

    #[test]
    fn only_one_data_loss_fault_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let mut agent = FaultAgent::start(site(), dir.path(), &FaultOwner::default()).unwrap();
        let injection = |step: FaultStep| InjectionRequest {
            fault: "second".into(),
            deeds: vec![step],
            ttl_ms: 1_000,
            stays: false,
        };
        let copy = injection(FaultStep::OldCopy { node: 2 });
        assert_eq!(agent.rejection_reason(&copy), None);
        let first = RunningFault {
            heal: channel().0,
            thread: std::thread::spawn(|| {}),
            stays: false,
            loses_data: true,
        };
        agent.faults.insert("first".into(), first);
        assert!(agent.rejection_reason(&copy).is_some());
        assert_eq!(agent.rejection_reason(&injection(FaultStep::Kill { node: 2 })), None);
    }
}
