//! `chaos check`, `chaos init` and the dry run: the commands that inject no faults.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use chaos::drill::{
    self, builtin, plan, predict, Disruption, FaultImpact, LoadedDrill, ObservedCluster, PlannedFault, SkipPredictor,
};
use chaos::guard::resolve_fault;
use chaos::host_agent::controller::DrillAgents;
use clap::Args;
use node_formats::numbers::format_duration;
use serde_json::json;

use super::verdict;
use crate::failure::{CliError, Exit};
use crate::near_names;
use crate::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
pub struct ChaosCheckArgs {
    /// A drill file or the name of a built-in drill; or the output directory of a drill or simulator run, to check its
    /// history again without a cluster
    #[arg(value_name = "DRILL")]
    drill: PathBuf,
}

#[derive(Args, Clone, Debug)]
pub struct ChaosInitArgs {
    /// Output file; `-` is standard output
    #[arg(value_name = "FILE", default_value = "drill.toml")]
    file: PathBuf,
    /// Built-in drill to copy
    #[arg(long, value_name = "NAME", default_value = "leader-churn")]
    drill: String,
}

/// Loads and validates a drill.
pub fn load(path: &Path) -> Result<LoadedDrill, CliError> {
    drill::load(path).map_err(|error| {
        let advice = match error {
            drill::DrillLoadError::Unreadable { .. } => {
                let near = near_names::question(&path.to_string_lossy(), super::list::drill_names());
                format!("{near}pass a file, or a drill from `holdfast chaos list`")
            }
            drill::DrillLoadError::Invalid { .. } => {
                "fix these lines; `holdfast chaos list` describes every fault and its parameters".to_owned()
            }
        };
        CliError::new(Exit::BadInput, "the drill is invalid")
            .because(error)
            .advise(advice)
    })
}

/// Prints the warnings about a drill to stderr.
pub fn warn_about(drill: &drill::Drill) {
    for text in drill.all_warnings() {
        output::warn(&format!("warning: {text}"));
    }
}

pub fn check(args: &ChaosCheckArgs, output: OutputMode) -> Result<u8, CliError> {
    if args.drill.is_dir() {
        return verdict::check_history(&args.drill, output);
    }
    let loaded = load(&args.drill)?;
    let drill = &loaded.drill;
    let planned = plan(drill, drill.seed);
    warn_about(drill);
    match output {
        OutputMode::Json => output::json(&json!({
            "drill": drill.name, "title": drill.title, "seed": drill.seed, "faults": planned.len(),
            "warnings": drill.all_warnings(),
        })),
        OutputMode::Table => output::line(&format!(
            "{} is valid: {:?}, {} faults with seed {}",
            args.drill.display(),
            drill.title,
            planned.len(),
            drill.seed
        )),
    }
    Ok(Exit::Success as u8)
}

pub fn init(args: &ChaosInitArgs, output: OutputMode) -> Result<u8, CliError> {
    if chaos::scripted::find(&args.drill).is_some() {
        return Err(
            CliError::new(Exit::BadInput, format!("{} has no drill file", args.drill)).advise("run it by its name"),
        );
    }
    let Some(text) = builtin::source(&args.drill) else {
        let known: Vec<&str> = builtin::ALL.iter().map(|(name, _)| *name).collect();
        let near = near_names::question(&args.drill, known.iter().copied());
        return Err(
            CliError::new(Exit::BadInput, format!("there is no drill {:?}", args.drill))
                .advise(format!("{near}available drills: {}", known.join(", "))),
        );
    };
    if args.file.as_os_str() == "-" {
        output::text(text);
        return Ok(Exit::Success as u8);
    }
    let path_text = crate::shell::quote(args.file.display());
    output::new_file(&args.file, text)?;
    match output {
        OutputMode::Json => output::json(&json!({ "file": args.file })),
        OutputMode::Table => output::line(&format!(
            "wrote {path_text}; review it, then run: holdfast chaos run {path_text} --dry-run"
        )),
    }
    Ok(Exit::Success as u8)
}

/// Lists the commands, probes and alerts of a drill, none of which a dry run starts or queries.
fn print_user_checks(drill: &drill::Drill, planned: &[PlannedFault]) {
    for fault in planned.iter().filter(|fault| fault.kind == "command") {
        let commands = fault.public_parameters();
        output::line(&format!("{} has an unpredictable impact: {commands}", fault.id));
    }
    for probe in &drill.probe {
        output::line(&format!(
            "probe: {} ({}, every {})",
            probe.name,
            probe.kind(),
            probe.interval
        ));
    }
    for alert in &drill.expect_alert {
        output::line(&format!("expected alert: {}", alert.name));
    }
}

/// Prints the plan and its predicted impact on a cluster like this one. Leaders may differ in a real run.
pub fn dry_run(
    loaded: &LoadedDrill,
    seed: u64,
    view: &ObservedCluster,
    skips: &SkipPredictor<'_>,
    hosts: Option<&DrillAgents>,
    devices: u32,
    output: OutputMode,
) {
    let drill = &loaded.drill;
    let planned = plan(drill, seed);
    let per_node = devices / (view.nodes.len().max(1) as u32);
    let none = FaultImpact {
        majority_survives: true,
        ..Default::default()
    };
    let mut skipped = BTreeMap::new();
    let mut targeted: Vec<(&PlannedFault, String, FaultImpact)> = Vec::new();
    let mut running: Vec<(&PlannedFault, Disruption)> = Vec::new();
    for planned in &planned {
        running.retain(|(earlier, _)| earlier.overlaps(planned));
        let resolved = resolve_fault(planned, view, hosts)
            .and_then(|(fault, disruption)| skips.skip_reason(&fault.steps).map_or(Ok((fault, disruption)), Err));
        match resolved {
            Ok((fault, disruption)) => {
                let mut active = Disruption::default();
                running.iter().for_each(|(_, earlier)| active.add(earlier));
                let impact = predict(&disruption, &active, view, &|_| per_node);
                running.push((planned, disruption));
                let nodes: Vec<String> = fault.nodes.iter().map(u64::to_string).collect();
                targeted.push((planned, nodes.join(", "), impact));
            }
            Err(reason) => {
                targeted.push((planned, format!("skipped: {reason}"), none));
                skipped.insert(&planned.id, reason);
            }
        }
    }
    let health_issues = view.health_issues();
    let worst = targeted.iter().fold(none, |worst, (_, _, impact)| worst.worst(*impact));
    match output {
        OutputMode::Json => output::json(&json!({
            "drill": drill.name, "seed": seed, "devices": devices, "predicted": worst, "now": health_issues, "expected": drill.expect.text,
            "phases": { "ramp": drill.phases.ramp, "steady": drill.phases.steady, "faults": drill.phases.faults, "settle": drill.phases.settle },
            "faults": targeted.iter().map(|(planned, nodes, impact)| json!({
                "id": planned.id, "kind": planned.kind, "on": planned.on, "nodes": nodes, "at_ms": planned.at.as_millis() as u64,
                "for_ms": planned.length.as_millis() as u64, "mechanism": planned.entry.mechanism.name(),
                "with": planned.public_parameters(), "predicted": impact, "skipped": skipped.get(&planned.id),
            })).collect::<Vec<_>>(),
        })),
        OutputMode::Table => {
            output::line(&format!("{}: {} (seed {seed})", drill.name, drill.title));
            output::line(&format!(
                "set-up {}, steady {}, faults {}, then heal all, liveness within {}, audit, verdict",
                drill.phases.ramp, drill.phases.steady, drill.phases.faults, drill.phases.settle
            ));
            for issue in &health_issues {
                output::line(&format!("current health issue: {issue}"));
            }
            let yes = |is: bool| if is { "yes" } else { "no" };
            let rows = targeted.iter().map(|(planned, nodes, impact)| {
                vec![
                    format_duration(planned.at.as_micros() as u64),
                    format_duration(planned.length.as_micros() as u64),
                    planned.kind.to_owned(),
                    format!("{} → {nodes}", planned.on),
                    planned.entry.mechanism.name().to_owned(),
                    impact.shards_leaderless.to_string(),
                    impact.devices_reconnect.to_string(),
                    yes(impact.majority_survives).to_owned(),
                ]
            });
            let header = [
                "at",
                "for",
                "fault",
                "on",
                "by",
                "shards without leader",
                "devices reconnect",
                "majority survives",
            ];
            output::wrapped_table(&header, rows.collect());
            output::line(&format!(
                "predicted worst case: {} of {} shards briefly without a leader, {} of {devices} devices reconnect, a \
                 majority of every shard {}",
                worst.shards_leaderless,
                view.shards.len(),
                worst.devices_reconnect,
                if worst.majority_survives {
                    "survives"
                } else {
                    "does not survive"
                }
            ));
            if !skipped.is_empty() {
                output::line(&format!(
                    "{} of {} faults would be skipped",
                    skipped.len(),
                    planned.len()
                ));
            }
            print_user_checks(drill, &planned);
            if !drill.expect.text.is_empty() {
                output::line(&format!("expected: {}", drill.expect.text));
            }
            output::line("dry run: nothing was started and no fault was injected");
        }
    }
}
