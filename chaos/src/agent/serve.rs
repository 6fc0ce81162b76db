//! The warden's own process: takes orders from standard input, tells on standard output, and
//! undoes everything when nobody is there any more.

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
use crate::site::TargetCluster;

/// How often it is looked whether the injector lives, beside its end of the pipe.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

struct RunningFault {
    heal: Sender<HealTrigger>,
    thread: JoinHandle<()>,
    stays: bool,
    /// A node has less than it had until this is healed.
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

/// Serves one injector until it wants no more or is gone, or `ended` says that this process shall
/// end. Everything is undone when this returns, or told to be in the journal.
///
/// # Errors
/// It could not begin: nothing was done.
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
        return Err(io::Error::other("the first line does not begin"));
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
            Err(RecvTimeoutError::Disconnected) => break agent.shutdown(HealTrigger::Warden),
            Err(RecvTimeoutError::Timeout) => agent.standby.ensure_running(),
        }
        // A pipe may have been inherited by somebody who lives on; the process itself cannot.
        if !injector.is_alive() || should_stop.load(Ordering::Relaxed) {
            break agent.shutdown(HealTrigger::Warden);
        }
    }
}

/// What nobody reads any more is lost, and nothing else happens.
fn send_message(message: AgentMessage) {
    if let Ok(mut line) = serde_json::to_vec(&message) {
        line.push(b'\n');
        let mut out = io::stdout().lock();
        let _ = out.write_all(&line).and_then(|()| out.flush());
    }
}

/// Lines as they come; ends with the input.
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
                Err(error) => send_message(AgentMessage::Failed(format!("an order cannot be read: {error}"))),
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
            AgentRequest::Begin { .. } => send_message(AgentMessage::Failed("it has begun already".into())),
            AgentRequest::End => {}
        }
    }

    /// The drill's own cluster is there only after its undoing is, and one that was restored is another.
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
            // Whoever asked for it is gone, and hears nothing.
            if let AgentMessage::Healed(healed) = &message {
                if healed.by == HealTrigger::Warden {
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

    /// Why this is not done now, if so.
    fn rejection_reason(&self, injection: &InjectionRequest) -> Option<&'static str> {
        if self.faults.len() >= FAULTS_MAX {
            return Some("there are 64 faults already");
        }
        if self.faults.contains_key(&injection.fault) {
            return Some("there is a fault of this name already");
        }
        let has_data_loss = self.faults.values().any(|fault| fault.loses_data);
        (loses_data(injection) && has_data_loss)
            .then_some("a node has lost data to another fault, and is not whole again yet")
    }

    fn open_proxies(&mut self) {
        for node in self.context.site.current_nodes() {
            match self.context.proxies.open(node.id, &node.mqtt) {
                Ok(listen) => self.proxies.push((node.id, listen.to_string())),
                Err(error) => send_message(AgentMessage::Failed(format!("no proxy for node {}: {error}", node.id))),
            }
        }
        send_message(AgentMessage::Proxies(self.proxies.clone()));
    }

    /// Heals those that `which` names, all at once, and waits for them.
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

    /// Faults first, then the environment.
    fn shutdown(mut self, by: HealTrigger) -> io::Result<()> {
        self.heal(by, |fault| !fault.stays);
        self.heal(by, |_| true);
        send_message(AgentMessage::AllHealed);
        let Ok(journal) = Arc::try_unwrap(self.journal) else {
            return Ok(());
        };
        let journal = journal.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
        match journal.open().is_empty() {
            true => journal.remove(),
            false => Ok(()),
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
