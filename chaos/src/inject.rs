//! `chaos inject`: injects a single fault, which is healed when its duration ends, on Ctrl-C, or when this command
//! dies. The quorum guard of drills applies unless it is overridden.

use std::time::{Duration, Instant};

use node_command::failure::{CliError, Exit};
use node_command::progress;

use crate::agent::{remote, AgentHandle, FaultOwner, HealReport, InjectionRequest};
use crate::drill::{predict, selector_warning, Disruption, ObservedCluster, PlannedFault};
use crate::fault_step::{FaultStep, InjectionOutcome};
use crate::guard::{resolve_fault, Admission, ClusterWatch, GuardStop, QuorumGuard};
use crate::host_agent::controller::DrillAgents;
use crate::launcher::DATA_COMMAND_DEADLINE;
use crate::setup;
use crate::target_cluster::TargetCluster;
use crate::test_runs::FaultRun;

const TICK: Duration = Duration::from_millis(50);
const OVERRIDE_ADVICE: &str = "check `holdfast status` and repair the cluster, or pass --force to accept the outage";

pub struct InjectedFault {
    pub nodes: Vec<u64>,
    pub outcome: InjectionOutcome,
    pub healed: Option<HealReport>,
}

/// Injects the fault, and heals it after its length or an interruption. `is_forced` disables the quorum guard.
pub fn inject_fault(
    site: &TargetCluster,
    planned: &PlannedFault,
    view: &ObservedCluster,
    mut hosts: Option<DrillAgents>,
    is_forced: bool,
    is_interrupted: impl Fn() -> bool,
) -> Result<InjectedFault, CliError> {
    let length = planned.length;
    let (targeted, disruption) = resolve_fault(planned, view, hosts.as_ref())
        .map_err(|reason| CliError::new(Exit::BadInput, "the fault has no target").because(reason))?;
    if planned.entry.family == "load" {
        return Err(CliError::new(Exit::Unavailable, format!("{} is skipped", planned.kind))
            .because("load faults need simulated devices, which only a drill has")
            .advise("run a drill that includes it: holdfast chaos run reconnect-storm"));
    }
    if let Some(text) = selector_warning(planned.kind, &planned.on, site.disk.is_some()) {
        progress::warn(&format!("warning: --on {text}"));
    }
    let log = std::env::temp_dir().join(format!("holdfast-warden-{}.log", std::process::id()));
    let owner = FaultOwner::current(format!("fault {}", planned.kind), false);
    setup::register(hosts.as_mut(), &owner)?;
    let lost_host = || hosts.as_ref().and_then(DrillAgents::failure);
    let mut agent = setup::start_agent(site, &log, &owner)?;
    setup::ensure_no_remote_drill(site, &remote::marker(&owner), false)?;
    let agent_exited = |error| {
        CliError::new(Exit::Harness, "the fault agent exited")
            .because(error)
            .advise("holdfast chaos heal")
    };
    let is_drain = |step: &FaultStep| matches!(step, FaultStep::Drain { .. } | FaultStep::Shuffle);
    let test_run = FaultRun::start(site, planned.kind, targeted.steps.iter().any(is_drain))?;
    agent.test_run(test_run.id()).map_err(agent_exited)?;
    let lost_host = || lost_host().or_else(|| test_run.loss());
    let guard = (!is_forced).then(|| InjectionGuard::start(site, view));
    let mut guard = guard.transpose()?;
    if let Some(Err(refusal)) = guard.as_mut().map(|it| it.admit(planned, &disruption, &is_interrupted)) {
        agent.shutdown().map_err(agent_exited)?;
        let _ = std::fs::remove_file(&log);
        return Err(refusal);
    }
    if !predict(&disruption, &Disruption::default(), view, &|_| 0).majority_survives {
        let health_issues = view.health_issues();
        let current_issues = if health_issues.is_empty() {
            String::new()
        } else {
            format!(" ({})", health_issues.join("; "))
        };
        progress::warn(&format!(
            "at least one shard has no quorum during this fault{current_issues}"
        ));
    }
    let mut stop = None;
    let request = InjectionRequest {
        fault: planned.id.clone(),
        deeds: targeted.steps,
        ttl_ms: length.as_millis() as u64,
        stays: false,
    };
    agent.inject(&request).map_err(agent_exited)?;
    // An injection can take minutes, so the guard also watches until its outcome is known.
    let (mut outcome, mut end) = (None, Instant::now() + DATA_COMMAND_DEADLINE);
    while Instant::now() < end && !is_interrupted() && agent.exit_reason().or_else(lost_host).is_none() {
        std::thread::sleep(TICK);
        if outcome.is_none() {
            outcome = agent.outcome(&planned.id);
            match &outcome {
                Some(InjectionOutcome::Installed(description)) => {
                    progress::warn(&format!(
                        "{}: {description}; for {length:?}, Ctrl-C heals it immediately",
                        planned.kind
                    ));
                    end = Instant::now() + length;
                }
                Some(_) => break,
                None => {}
            }
        }
        stop = guard.as_mut().and_then(|guard| guard.observe().err());
        if let Some(stop) = &stop {
            progress::warn(&format!("healing {} early: {stop}", planned.kind));
            break;
        }
    }
    if let Some(reason) = agent.exit_reason() {
        return heal_from_journal(&planned.id, &reason, &agent);
    }
    if let Some(reason) = lost_host() {
        let error = CliError::new(Exit::Harness, format!("{} was interrupted", planned.id)).because(reason);
        return Err(match agent.shutdown() {
            Ok(()) => error,
            Err(_) => error.advise("the agent heals the fault by itself; confirm it with `holdfast chaos heal`"),
        });
    }
    agent.heal_all().map_err(agent_exited)?;
    let outcome = agent.await_outcome(&planned.id).map_err(agent_exited)?;
    let healed = agent.healed().into_iter().find(|healed| healed.fault == planned.id);
    agent.shutdown().map_err(agent_exited)?;
    let _ = std::fs::remove_file(&log);
    if let Some(stop) = stop.filter(|_| healed.as_ref().is_none_or(|healed| healed.problem.is_none())) {
        let error = CliError::new(Exit::Harness, format!("{} was healed early", planned.id));
        return Err(error.because(stop).advise(OVERRIDE_ADVICE));
    }
    Ok(InjectedFault {
        nodes: targeted.nodes,
        outcome,
        healed,
    })
}

/// The quorum guard, with its own clock and view of the cluster.
struct InjectionGuard {
    guard: QuorumGuard,
    watch: ClusterWatch,
    started: Instant,
}

impl InjectionGuard {
    fn start(site: &TargetCluster, view: &ObservedCluster) -> Result<Self, CliError> {
        let started = Instant::now();
        let watch = ClusterWatch::start(site, |_, _, _| {})
            .map_err(|error| CliError::new(Exit::Internal, "failed to watch the cluster").because(error))?;
        Ok(Self {
            guard: QuorumGuard::new(view.clone(), Duration::ZERO),
            watch,
            started,
        })
    }

    fn observe(&mut self) -> Result<(), GuardStop> {
        let now_us = self.started.elapsed().as_micros() as u64;
        self.guard.observe(now_us, self.watch.reports(now_us))
    }

    /// Waits until the fault is safe, and registers it.
    fn admit(
        &mut self,
        planned: &PlannedFault,
        disruption: &Disruption,
        is_interrupted: &impl Fn() -> bool,
    ) -> Result<(), CliError> {
        let refusal = |exit| CliError::new(exit, format!("{} was not injected", planned.kind));
        while !is_interrupted() {
            // `admit` also refuses while a shard has no majority, but waits longer for a node that is starting.
            let _ = self.observe();
            match self.guard.admit(disruption, |_| true) {
                Ok(Admission::Inject) => {
                    let loss = self.guard.majority_loss(disruption);
                    if let Some(loss) = loss.filter(|_| self.guard.is_single_failure(disruption)) {
                        let error = refusal(Exit::Unavailable).because(format!("it would take {loss}"));
                        return Err(error.advise("add replicas or zones, or pass --force to accept the outage"));
                    }
                    self.guard.begin(&planned.id, disruption.clone());
                    return Ok(());
                }
                Ok(Admission::Wait) => std::thread::sleep(TICK),
                Err(stop) => return Err(refusal(Exit::Unavailable).because(stop).advise(OVERRIDE_ADVICE)),
            }
        }
        Err(refusal(Exit::Harness).because("interrupted"))
    }
}

/// Handles a killed fault agent by cleaning up from its journal.
fn heal_from_journal(id: &str, reason: &str, agent: &AgentHandle) -> Result<InjectedFault, CliError> {
    progress::warn(&format!("{reason}; healing its faults from its journal"));
    match agent.finish(true).into_iter().next() {
        None => Err(CliError::new(Exit::Harness, format!("{id} was healed early")).because(reason)),
        Some((_, problem)) => Err(CliError::new(Exit::Harness, format!("failed to heal {id}"))
            .because(problem)
            .advise("fix the problem, then run `holdfast chaos heal`")),
    }
}
