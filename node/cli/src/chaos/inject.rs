//! Arguments and output of `chaos inject`.

use std::time::Duration;

use chaos::agent::HealReport;
use chaos::catalogue::Mechanism;
use chaos::drill::{single, PlannedFault};
use chaos::fault_step::InjectionOutcome;
use chaos::inject::{inject_fault, InjectedFault};
use chaos::permissions;
use chaos::run::observe_each;
use chaos::setup::http;
use chaos::signals::Signals;
use clap::Args;
use serde_json::json;

use super::{agents, environment, DrillTargetArgs};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
pub struct InjectArgs {
    /// Fault name, from `holdfast chaos list`
    #[arg(value_name = "FAULT")]
    fault: String,
    /// Target: busiest, idlest, random, all, minority, catalog, node:N, shard:N, zone:NAME
    #[arg(long, default_value = "random", value_name = "TARGET")]
    on: String,
    /// Duration (1s..1h)
    #[arg(long = "for", default_value = "10s", value_name = "TIME", value_parser = chaos::harness::parse_duration)]
    length: Duration,
    /// Fault parameter, such as percent=20; may be repeated
    #[arg(long = "with", value_name = "KEY=VALUE")]
    with: Vec<String>,
    /// Inject and keep the fault even if, together with another failure, it costs a shard its in-sync majority
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    pub(super) reach: DrillTargetArgs,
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
    if let Some(dir) = args.reach.dev_node.as_ref().filter(|_| ends_process(&planned)) {
        let summary = format!("{} would end the development node", planned.kind);
        return Err(CliError::new(Exit::Usage, summary).advise(format!(
            "select a cluster with --dir or --url; with --dir {}, this node restarts in the background",
            crate::shell::quote(dir.display())
        )));
    }
    let mut site = environment::site(&args.reach)?.ok_or_else(|| {
        CliError::new(Exit::Usage, "no cluster was specified")
            .advise("pass --dir for a local cluster, or --url and --token")
    })?;
    super::kubernetes::attach(&args.reach, Some(&mut site), std::slice::from_ref(&planned))?;
    permissions::check(&site, &permissions::for_faults(std::slice::from_ref(&planned)))?;
    let view = observe_each(&http(&site)?, &site.nodes)
        .ok_or_else(|| CliError::new(Exit::Unavailable, "no node of the cluster is reachable"))?;
    let hosts = agents::check(&args.reach.agents, Some(&site), std::slice::from_ref(&planned))?;
    let signals = Signals::install()?;
    let InjectedFault { nodes, outcome, healed } =
        inject_fault(&site, &planned, &view, hosts, args.force, || signals.received() > 0)?;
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

fn ends_process(fault: &PlannedFault) -> bool {
    matches!(fault.entry.mechanism, Mechanism::Signal | Mechanism::Files)
        && !matches!(fault.kind, "process.pause" | "process.double_start")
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
