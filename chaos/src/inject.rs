//! `chaos inject`: injects a single fault, which is healed when its duration ends, on Ctrl-C, or when this command
//! dies.

use std::time::{Duration, Instant};

use node_command::failure::{CliError, Exit};
use node_command::progress;

use crate::agent::{remote, AgentHandle, FaultOwner, HealReport, InjectionRequest};
use crate::drill::{predict, resolve_targets, ObservedCluster, PlannedFault};
use crate::fault_step::InjectionOutcome;
use crate::host_agent::controller::DrillAgents;
use crate::setup;
use crate::target_cluster::TargetCluster;

pub struct InjectedFault {
    pub nodes: Vec<u64>,
    pub outcome: InjectionOutcome,
    pub healed: Option<HealReport>,
}

/// Injects the fault, and heals it after `length` or an interruption.
pub fn inject_fault(
    site: &TargetCluster,
    planned: &PlannedFault,
    view: &ObservedCluster,
    mut hosts: Option<DrillAgents>,
    length: Duration,
    is_interrupted: impl Fn() -> bool,
) -> Result<InjectedFault, CliError> {
    let mut targeted = resolve_targets(planned, view)
        .map_err(|reason| CliError::new(Exit::BadInput, "the fault has no target").because(reason))?;
    if planned.entry.family == "load" {
        return Err(CliError::new(Exit::Unavailable, format!("{} is skipped", planned.kind))
            .because("load faults need simulated devices, which only a drill has")
            .advise("run a drill that includes it: holdfast chaos run reconnect-storm --dir …"));
    }
    let log = std::env::temp_dir().join(format!("holdfast-warden-{}.log", std::process::id()));
    if !predict(&targeted, view, &|_| 0).majority_survives {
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
    let owner = FaultOwner::current(format!("fault {}", planned.kind), false);
    setup::register(hosts.as_mut(), &owner)?;
    if let Some(hosts) = &hosts {
        hosts.route(planned, view, &mut targeted);
    }
    let lost_host = || hosts.as_ref().and_then(DrillAgents::failure);
    let mut agent = setup::start_agent(site, &log, &owner)?;
    setup::ensure_no_remote_drill(site, &remote::marker(&owner), false)?;
    let agent_exited = |error| {
        CliError::new(Exit::Harness, "the fault agent exited")
            .because(error)
            .advise("holdfast chaos heal")
    };
    let request = InjectionRequest {
        fault: planned.id.clone(),
        deeds: targeted.steps,
        ttl_ms: length.as_millis() as u64,
        stays: false,
    };
    agent.inject(&request).map_err(agent_exited)?;
    let outcome = agent.await_outcome(&planned.id).map_err(agent_exited)?;
    if let InjectionOutcome::Installed(description) = &outcome {
        progress::warn(&format!(
            "{}: {description}; for {:?}, Ctrl-C heals it immediately",
            planned.kind, length
        ));
        let end = Instant::now() + length;
        while Instant::now() < end && !is_interrupted() && agent.exit_reason().or_else(lost_host).is_none() {
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    if let Some(reason) = agent.exit_reason() {
        return heal_from_journal(&planned.id, &reason, &agent);
    }
    if let Some(reason) = lost_host() {
        let error = CliError::new(Exit::Harness, format!("{} was interrupted", planned.id)).because(reason);
        return Err(match agent.shutdown() {
            Ok(()) => error,
            Err(_) => {
                error.advise("the agent heals the fault by itself; confirm it with `holdfast chaos heal --agents`")
            }
        });
    }
    agent.heal_all().map_err(agent_exited)?;
    let healed = agent.healed().into_iter().find(|healed| healed.fault == planned.id);
    agent.shutdown().map_err(agent_exited)?;
    let _ = std::fs::remove_file(&log);
    Ok(InjectedFault {
        nodes: targeted.nodes,
        outcome,
        healed,
    })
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
