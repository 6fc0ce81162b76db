//! The leases of an agent. They are injected by the same fault agent process that local drills use, so they are
//! journaled first and healed even if this process is killed or hangs. That process runs only while a lease exists.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use serde_json::json;

use super::request_log::{self, AgentRequestLog};
use crate::agent::{finish, pending_cleanups, AgentHandle, FaultOwner, HealReport, InjectionRequest, FAULTS_MAX};
use crate::fault_step::InjectionOutcome;
use crate::host_agent::lock;
use crate::host_agent::node::ManagedNode;
use crate::host_agent::protocol::HostStatus;
use crate::target_cluster::TargetCluster;

/// Interval between retries of failed cleanups.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(30);

/// Receives the outcome of an injection.
pub type OutcomeSlot = Arc<OnceLock<InjectionOutcome>>;

pub struct HostLeaseTable {
    program: PathBuf,
    journals: PathBuf,
    log: Arc<AgentRequestLog>,
    active: Mutex<ActiveHostLeases>,
    epoch: AtomicU64,
    is_recovery_requested: AtomicBool,
    recovered_at: Mutex<Instant>,
    cleanup_error: Mutex<Option<String>>,
    recent_hits: Mutex<Vec<(String, u64)>>,
}

#[derive(Default)]
struct ActiveHostLeases {
    injector: Option<AgentHandle>,
    leases: BTreeMap<String, OutcomeSlot>,
}

impl HostLeaseTable {
    pub fn new(program: PathBuf, state_dir: &Path, log: Arc<AgentRequestLog>) -> Self {
        Self {
            program,
            journals: state_dir.join("journal"),
            log,
            active: Mutex::default(),
            epoch: AtomicU64::new(0),
            is_recovery_requested: AtomicBool::new(false),
            recovered_at: Mutex::new(Instant::now()),
            cleanup_error: Mutex::default(),
            recent_hits: Mutex::default(),
        }
    }

    /// Increases whenever all faults are healed early, which invalidates the running drills.
    pub fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::SeqCst)
    }

    pub fn inject(&self, node: Option<ManagedNode>, request: &InjectionRequest) -> Result<OutcomeSlot, String> {
        let journals =
            pending_cleanups(&self.journals).map_err(|error| format!("failed to read the journal: {error}"))?;
        if journals
            .iter()
            .any(|journal| journal.agent.is_none() && !journal.open.is_empty())
        {
            return Err("an earlier fault is not healed; run `holdfast chaos heal --agents FILE`".into());
        }
        let mut active = lock(&self.active);
        if active.leases.contains_key(&request.fault) {
            return Err("a lease with this ID already exists".into());
        }
        let injector = match active.injector.take() {
            Some(injector) => injector,
            None => self.start_injector(node)?,
        };
        active
            .injector
            .insert(injector)
            .inject(request)
            .map_err(|error| error.to_string())?;
        Ok(active.leases.entry(request.fault.clone()).or_default().clone())
    }

    fn start_injector(&self, managed: Option<ManagedNode>) -> Result<AgentHandle, String> {
        let site = TargetCluster {
            program: self.program.clone(),
            managed,
            ..Default::default()
        };
        let log = self.journals.with_file_name("faults.log");
        request_log::rotate(&log);
        let owner = FaultOwner::current("holdfast agent".into(), false);
        AgentHandle::start(&self.program, &["chaos", "warden"], &site, &self.journals, &log, &owner)
            .map_err(|error| error.to_string())
    }

    /// Starts to heal one lease, or all, and requests a retry of failed cleanups.
    pub fn heal(&self, lease: Option<&str>) {
        if lease.is_none() {
            self.epoch.fetch_add(1, Ordering::SeqCst);
        }
        self.is_recovery_requested.store(true, Ordering::SeqCst);
        let ActiveHostLeases {
            injector: Some(injector),
            leases,
        } = &mut *lock(&self.active)
        else {
            return;
        };
        for id in leases.keys().filter(|id| lease.is_none_or(|lease| lease == *id)) {
            // If the fault agent has exited, `supervise` heals from its journal.
            let _ = injector.heal(id);
        }
    }

    /// Collects results, stops an idle fault agent and retries failed cleanups. May block for a cleanup.
    pub fn supervise(&self) {
        if let Some(Err(error)) = self.collect().map(AgentHandle::shutdown) {
            *lock(&self.cleanup_error) = Some(error.to_string());
        }
        let is_due = lock(&self.recovered_at).elapsed() >= RECOVERY_INTERVAL;
        if is_due || self.is_recovery_requested.load(Ordering::SeqCst) {
            self.recover();
            self.is_recovery_requested.store(false, Ordering::SeqCst);
        }
    }

    /// Removes the leases that have ended. Returns the fault agent if it is no longer needed.
    fn collect(&self) -> Option<AgentHandle> {
        let mut active = lock(&self.active);
        let ActiveHostLeases { injector, leases } = &mut *active;
        let running = injector.as_mut()?;
        let (exit_reason, healed) = (running.exit_reason(), running.healed());
        leases.retain(|id, slot| {
            if let Some(outcome) = running.take_outcome(id) {
                let _ = self
                    .log
                    .append(json!({ "lease": id, "outcome": outcome.label(), "detail": outcome.detail() }));
                let _ = slot.set(outcome);
            }
            !matches!(slot.get(), Some(InjectionOutcome::Skipped(_)))
        });
        for report in healed {
            if leases.remove(&report.fault).is_some() {
                self.record(report);
            }
        }
        if let Some(reason) = exit_reason {
            let _ = self.log.append(json!({ "error": reason }));
            self.epoch.fetch_add(1, Ordering::SeqCst);
            self.is_recovery_requested.store(true, Ordering::SeqCst);
            for slot in std::mem::take(leases).into_values() {
                let _ = slot.set(InjectionOutcome::Indeterminate(reason.clone()));
            }
        }
        injector.take_if(|_| leases.is_empty())
    }

    /// Runs the cleanups in the journals of fault agents that have exited.
    pub fn recover(&self) {
        let journals = pending_cleanups(&self.journals).unwrap_or_default();
        for pending in journals.iter().filter(|pending| pending.agent.is_none()) {
            match finish(&pending.journal, true) {
                Ok(reports) => reports.into_iter().for_each(|report| self.record(report)),
                Err(error) => *lock(&self.cleanup_error) = Some(error.to_string()),
            }
        }
        *lock(&self.recovered_at) = Instant::now();
    }

    fn record(
        &self,
        HealReport {
            fault,
            by,
            problem,
            hits,
        }: HealReport,
    ) {
        if let Some(hits) = hits {
            let mut recent = lock(&self.recent_hits);
            recent.insert(0, (fault.clone(), hits));
            recent.truncate(FAULTS_MAX);
        }
        let _ = self
            .log
            .append(json!({ "lease": fault, "healed": problem.is_none(), "by": by, "error": problem }));
        if problem.is_some() {
            *lock(&self.cleanup_error) = problem;
        }
    }

    /// The fields of the agent's status that describe leases.
    pub fn status(&self) -> HostStatus {
        let recovering = self.is_recovery_requested.load(Ordering::SeqCst);
        let active = lock(&self.active);
        let journals = pending_cleanups(&self.journals).unwrap_or_default();
        let journaled = journals.into_iter().flat_map(|journal| journal.open.into_keys());
        let unhealed: Vec<String> = journaled.filter(|id| !active.leases.contains_key(id)).collect();
        HostStatus {
            active: active.leases.keys().cloned().collect(),
            cleanup_error: lock(&self.cleanup_error).clone().filter(|_| !unhealed.is_empty()),
            unhealed,
            recovering,
            recent_hits: lock(&self.recent_hits).clone(),
            ..Default::default()
        }
    }
}
