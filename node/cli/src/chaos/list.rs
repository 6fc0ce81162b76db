//! `chaos list`: lists the fault catalogue and the built-in drills.

use chaos::catalogue::{self, FaultSpec, Mechanism, ParamType};
use chaos::drill::model::DrillClusterSpec;
use chaos::drill::{builtin, parse, plan, Drill};
use chaos::scripted::ScriptedDrill;
use clap::Args;
use node_api::drills::ShippedDrill;
use serde_json::json;

use crate::failure::{CliError, Exit};
use crate::near_names;
use crate::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
pub struct ChaosListArgs {
    /// `faults`, `drills`, or the name of a fault or drill to show in detail [default: both lists]
    #[arg(value_name = "WHAT")]
    what: Option<String>,
}

pub fn list(args: &ChaosListArgs, output: OutputMode) -> Result<u8, CliError> {
    match args.what.as_deref() {
        None => print_lists(true, true, output),
        Some("faults") => print_lists(true, false, output),
        Some("drills") => print_lists(false, true, output),
        Some(name) => return print_details(name, output),
    }
    Ok(Exit::Success as u8)
}

fn print_lists(with_faults: bool, with_drills: bool, output: OutputMode) {
    if output == OutputMode::Json {
        let faults: Vec<_> = catalogue::all().filter(|_| with_faults).map(fault_json).collect();
        let drills: Vec<_> = drills().into_iter().filter(|_| with_drills).collect();
        output::json(&json!({ "faults": faults, "drills": drills }));
        return;
    }
    if with_faults {
        let rows = catalogue::all().map(|entry| {
            vec![
                entry.id.to_owned(),
                entry.mechanism.name().to_owned(),
                entry.scope.name().to_owned(),
                entry.does.to_owned(),
            ]
        });
        output::table(&["fault", "mechanism", "scope", "effect"], rows.collect());
    }
    if with_drills {
        let rows = drills().into_iter().map(|drill| vec![drill.name, drill.title]);
        output::table(&["drill", "description"], rows.collect());
    }
}

fn drills() -> Vec<ShippedDrill> {
    let describe = |(name, text): &(&str, &str)| {
        let drill = parse(std::path::Path::new(name), (*text).to_owned()).ok()?.drill;
        Some(ShippedDrill {
            name: (*name).to_owned(),
            anywhere: runs_anywhere(&drill),
            title: drill.title,
            teaches: drill.teaches,
        })
    };
    let scripts = chaos::scripted::ALL.iter().map(|drill| ShippedDrill {
        name: drill.name.to_owned(),
        title: drill.title.to_owned(),
        teaches: drill.teaches.to_owned(),
        anywhere: false,
    });
    builtin::ALL.iter().filter_map(describe).chain(scripts).collect()
}

/// Whether the drill runs on any local cluster and leaves its files, certificates and members unchanged.
fn runs_anywhere(drill: &Drill) -> bool {
    use Mechanism::{Fleet, Lease, Proxy, Signal};
    let is_any_cluster = drill.cluster
        == DrillClusterSpec {
            env: drill.cluster.env.clone(),
            ..DrillClusterSpec::default()
        };
    let mut faults = plan(drill, drill.seed).into_iter();
    is_any_cluster && faults.all(|planned| matches!(planned.entry.mechanism, Signal | Lease | Proxy | Fleet))
}

fn fault_json(entry: &'static FaultSpec) -> serde_json::Value {
    json!({
        "id": entry.id, "family": entry.family, "does": entry.does, "mechanism": entry.mechanism, "scope": entry.scope,
        "needs": entry.needs, "heals": entry.heals, "proof": entry.proof,
        "params": entry.params.iter().map(|param| json!({
            "name": param.name, "takes": allowed_values(param.sort), "default": param.default_value(), "about": param.about,
        })).collect::<Vec<_>>(),
    })
}

fn allowed_values(sort: ParamType) -> String {
    match sort {
        ParamType::Number(low, high) => format!("{low}..={high}"),
        ParamType::Command => "a shell command, or [program, arguments…]".into(),
        ParamType::Timeout => "1s..=5m".into(),
        ParamType::Share => "0..=1".into(),
        ParamType::Word(words) => words.join(" | "),
        ParamType::Peer => "a node id, or \"*\"".into(),
        ParamType::End => "a node id, \"*\" or \"clients\"".into(),
    }
}

pub fn drill_names<'a>() -> impl Iterator<Item = &'a str> {
    let from_files = builtin::ALL.iter().map(|(name, _)| *name);
    from_files.chain(chaos::scripted::ALL.iter().map(|drill| drill.name))
}

fn print_details(name: &str, output: OutputMode) -> Result<u8, CliError> {
    if let Some(drill) = chaos::scripted::find(name) {
        describe(drill, output);
        return Ok(Exit::Success as u8);
    }
    if let Some(text) = builtin::source(name) {
        output::text(text);
        return Ok(Exit::Success as u8);
    }
    let Some(entry) = catalogue::find(name) else {
        let near = near_names::question(name, drill_names().chain(catalogue::all().map(|entry| entry.id)));
        return Err(
            CliError::new(Exit::BadInput, format!("there is no fault or drill named {name:?}"))
                .advise(format!("{near}`holdfast chaos list` shows all of them")),
        );
    };
    if output == OutputMode::Json {
        output::json(&fault_json(entry));
        return Ok(Exit::Success as u8);
    }
    output::line(&format!("{}: {}", entry.id, entry.does));
    for (label, text) in [
        ("mechanism", entry.mechanism.name()),
        ("scope", entry.scope.name()),
        ("needs", entry.needs),
        ("heals", entry.heals),
    ] {
        output::line(&format!("  {label}: {text}"));
    }
    let rows = entry.params.iter().map(|param| {
        let default = param.default.unwrap_or("required");
        vec![
            param.name.to_owned(),
            allowed_values(param.sort),
            default.to_owned(),
            param.about.to_owned(),
        ]
    });
    if !entry.params.is_empty() {
        output::table(&["parameter", "values", "default", "description"], rows.collect());
    }
    Ok(Exit::Success as u8)
}

pub fn describe(drill: &ScriptedDrill, output: OutputMode) {
    if output == OutputMode::Json {
        return output::json(&serde_json::json!({ "drill": drill.name, "title": drill.title, "steps": drill.steps }));
    }
    output::line(&format!("{}: {}\n{}", drill.name, drill.title, drill.teaches));
    (1..)
        .zip(drill.steps)
        .for_each(|(number, step)| output::line(&format!("  {number}. {step}")));
}
