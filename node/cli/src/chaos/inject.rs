//! `chaos inject`: injects a single fault, which is healed when its duration ends, on Ctrl-C, or when this command
//! dies.

use std::time::{Duration, Instant};

use chaos::agent::{remote, AgentHandle, FaultOwner, HealReport, InjectionRequest};
use chaos::drill::{predict, resolve_targets, single, ObservedCluster, PlannedFault};
use chaos::fault_step::InjectionOutcome;
use chaos::host_agent::controller::DrillAgents;
use chaos::run::observe_each;
use chaos::site::TargetCluster;
use clap::Args;
use serde_json::json;

use super::{agents, environment, permissions, DrillTargetArgs};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::sim::screen::Signals;

#[derive(Args, Clone, Debug)]
pub struct InjectArgs {
    /// Fault name, from `holdfast chaos list`
    #[arg(value_name = "FAULT")]
    fault: String,
    /// Target: busiest, idlest, random, all, minority, catalog, node:N, shard:N, zone:NAME
    #[arg(long, default_value = "random", value_name = "TARGET")]
    on: String,
    /// Duration (1s..1h)
    #[arg(long = "for", default_value = "10s", value_name = "TIME", value_parser = node_bench::harness::parse_duration)]
    length: Duration,
    /// Fault parameter, such as percent=20; may be repeated
    #[arg(long = "with", value_name = "KEY=VALUE")]
    with: Vec<String>,
    #[command(flatten)]
    reach: DrillTargetArgs,
}

pub fn inject(args: &InjectArgs, output: OutputMode) -> Result<u8, CliError> {
    let with = parameters(&args.with)?;
    let planned = single(&args.fault, &args.on, args.length, &with).map_err(|problems| {
        let reason: Vec<String> = problems
            .into_iter()
            .map(|(key, reason)| format!("{key}: {reason}"))
            .collect();
        CliError::new(Exit::BadInput, "the fault is invalid")
            .because(reason.join("\n"))
            .advise("see `holdfast chaos list`")
    })?;
    let mut site = environment::site(&args.reach)?.ok_or_else(|| {
        CliError::new(Exit::Usage, "no cluster was specified")
            .advise("pass --dir for a local cluster, or --url and --token")
    })?;
    super::kubernetes::attach(&args.reach, Some(&mut site), std::slice::from_ref(&planned))?;
    permissions::check(&site, &permissions::for_faults(std::slice::from_ref(&planned)))?;
    let view = observe_each(&environment::http(&site)?, &site.nodes)
        .ok_or_else(|| CliError::new(Exit::Unavailable, "no node of the cluster is reachable"))?;
    let hosts = agents::check(&args.reach.agents, Some(&site), std::slice::from_ref(&planned))?;
    let signals = Signals::install()?;
    let InjectedFault { nodes, outcome, healed } =
        inject_fault(&site, &planned, &view, hosts, args.length, || signals.received() > 0)?;
    print_result(&planned.id, &nodes, &outcome, healed.as_ref(), output);
    match (outcome, healed.and_then(|healed| healed.problem)) {
        (_, Some(reason)) => Err(CliError::new(Exit::Harness, "failed to heal the fault")
            .because(reason)
            .advise("fix the problem, then run `holdfast chaos heal`")),
        (InjectionOutcome::Installed(_), None) => Ok(Exit::Success as u8),
        (InjectionOutcome::Skipped(reason), None) => {
            Err(CliError::new(Exit::Unavailable, "the fault was skipped").because(reason))
        }
        (InjectionOutcome::Indeterminate(reason), None) => {
            Err(CliError::new(Exit::Harness, "it is unknown whether the fault was injected").because(reason))
        }
    }
}

pub struct InjectedFault {
    pub nodes: Vec<u64>,
    pub outcome: InjectionOutcome,
    pub healed: Option<HealReport>,
}

/// Injects the fault, and heals it after `length` or an interruption.
fn inject_fault(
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
        output::warn(&format!(
            "at least one shard has no quorum during this fault{current_issues}"
        ));
    }
    let owner = FaultOwner::current(format!("fault {}", planned.kind), false);
    agents::register(hosts.as_mut(), &owner)?;
    if let Some(hosts) = &hosts {
        hosts.route(planned, view, &mut targeted);
    }
    let lost_host = || hosts.as_ref().and_then(DrillAgents::failure);
    let mut agent = environment::start_agent(site, &log, &owner)?;
    environment::ensure_no_remote_drill(site, &remote::marker(&owner), false)?;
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
        output::warn(&format!(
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
    output::warn(&format!("{reason}; healing its faults from its journal"));
    match agent.finish(true).into_iter().next() {
        None => Err(CliError::new(Exit::Harness, format!("{id} was healed early")).because(reason)),
        Some((_, problem)) => Err(CliError::new(Exit::Harness, format!("failed to heal {id}"))
            .because(problem)
            .advise("fix the problem, then run `holdfast chaos heal`")),
    }
}

fn print_result(id: &str, nodes: &[u64], outcome: &InjectionOutcome, healed: Option<&HealReport>, output: OutputMode) {
    let problem = healed.and_then(|healed| healed.problem.as_deref());
    let hits = healed.and_then(|healed| healed.hits);
    if hits == Some(0) {
        output::warn(&format!(
            "{id} was never triggered or was reverted externally, so it tested nothing"
        ));
    }
    match output {
        OutputMode::Json => output::json(&json!({
            "fault": id, "nodes": nodes, "outcome": outcome.label(), "why": outcome.detail(), "hits": hits,
            "healed": problem.is_none(), "problem": problem,
        })),
        OutputMode::Table if matches!(outcome, InjectionOutcome::Installed(_)) && problem.is_none() => {
            output::line("healed")
        }
        OutputMode::Table => {}
    }
}

/// Parses `key=value` pairs as TOML; a value that is not valid TOML is taken as a string.
fn parameters(pairs: &[String]) -> Result<toml::Table, CliError> {
    let mut table = toml::Table::new();
    for pair in pairs {
        let Some((key, value)) = pair.split_once('=') else {
            return Err(CliError::new(Exit::Usage, format!("{pair:?} is not KEY=VALUE")));
        };
        let parsed = toml::from_str::<toml::Table>(&format!("v = {value}"))
            .ok()
            .and_then(|mut table| table.remove("v"));
        table.insert(
            key.to_owned(),
            parsed.unwrap_or_else(|| toml::Value::String(value.to_owned())),
        );
    }
    Ok(table)
}
