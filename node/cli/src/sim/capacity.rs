//! `sim capacity`: runs the steps of a capacity search and prints the result.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use node_formats::numbers::{millis, rate};
use serde_json::json;
use simulator::capacity::{
    Bottleneck, CapacityBounds, CapacityDimension, CapacityReport, CapacitySearch, CapacityStep, ExhaustedResource,
    StepScenario,
};
use simulator::run::directory::RunDir;
use simulator::scenario::limits::FACTOR_MAX;
use simulator::scenario::HumanDuration;

use super::drive::{self, ScenarioRunner};
use super::{plan, ScenarioOverrideArgs};
use crate::agent::AgentsArg;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

const FILE: &str = "capacity.json";
const PAGE: &str = "report.html";
/// The threshold of a search without a file.
const LATENCY_P99: HumanDuration = HumanDuration::secs(1);
/// Buffers can absorb the excess load of a shorter step.
const RELIABLE_STEP_MIN: Duration = Duration::from_secs(30);

#[derive(Args, Clone, Debug)]
pub struct SimCapacityArgs {
    /// Scenario file; its thresholds decide whether a load holds. Optional with --grow, --devices or --rate
    #[arg(value_name = "SCENARIO")]
    scenario: Option<PathBuf>,
    /// What grows from step to step: the rate of each device, or the number of devices [default: rate]
    #[arg(long, value_name = "WHAT", value_parser = ["rate", "devices"])]
    grow: Option<String>,
    /// Highest p99 latency at which a load holds; overrides the scenario [default without a file: 1s]
    #[arg(long, value_name = "DURATION")]
    latency_p99: Option<HumanDuration>,
    /// Directory for report.html, capacity.json and the run of each step [default: ./sim-NAME-N]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Duration of each step's load (2s..1h) [default: --duration, or the longest steady phase, from 5s to 1m]
    #[arg(long, value_name = "DURATION", value_parser = step_duration, conflicts_with = "duration")]
    step_duration: Option<Duration>,
    /// Load of the first step, as a multiple of the scenario's message rate or devices (0.001..10000)
    #[arg(long, value_name = "FACTOR", default_value = "1", value_parser = factor)]
    start_factor: f64,
    /// Highest load to try, as a multiple of the scenario's message rate or devices (0.001..10000)
    #[arg(long, value_name = "FACTOR", default_value = "1024", value_parser = factor)]
    max_factor: f64,
    /// Maximum number of steps (1..64)
    #[arg(long, value_name = "NUMBER", default_value = "16", value_parser = clap::value_parser!(u8).range(1..=64))]
    max_steps: u8,
    /// Stop when the lowest failed load is within this percentage of the highest passed load (1..100)
    #[arg(long, value_name = "PERCENT", default_value = "10%", value_parser = percentage)]
    precision: f64,
    #[command(flatten)]
    agents: AgentsArg,
    #[command(flatten)]
    changes: ScenarioOverrideArgs,
}

fn number_in(text: &str, range: RangeInclusive<f64>) -> Result<f64, String> {
    let number = text.trim().parse().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| format!("must be a number from {} to {}", range.start(), range.end()))
}

fn factor(text: &str) -> Result<f64, String> {
    number_in(text, 0.001..=FACTOR_MAX)
}

fn percentage(text: &str) -> Result<f64, String> {
    Ok(number_in(text.trim_end_matches('%'), 1.0..=100.0)? / 100.0)
}

fn step_duration(text: &str) -> Result<Duration, String> {
    let duration = text.parse::<HumanDuration>().map_err(|error| error.to_string())?;
    if (2.0..=3_600.0).contains(&duration.as_secs_f64()) {
        Ok(duration.0)
    } else {
        Err("must be from 2s to 1h".into())
    }
}

pub fn run(args: &SimCapacityArgs, output: OutputMode) -> Result<u8, CliError> {
    plan::require_load(args.scenario.is_some() || args.grow.is_some(), &args.changes)?;
    let mut changes = args.changes.clone();
    let given = changes.duration.take().map(|given| step_duration(&given.to_string()));
    let given = given
        .transpose()
        .map_err(|reason| unsuitable(format!("--duration {reason}")))?;
    let step_duration = args.step_duration.or(given);
    let mut loaded = plan::load(args.scenario.as_deref(), &changes)?;
    let limit = &mut loaded.scenario.thresholds.latency_p99;
    *limit = args
        .latency_p99
        .or(*limit)
        .or(args.scenario.is_none().then_some(LATENCY_P99));
    let grow = match args.grow.as_deref() {
        Some("devices") => CapacityDimension::Devices,
        _ => CapacityDimension::Rate,
    };
    let scenario = StepScenario::new(loaded, grow, step_duration).map_err(unsuitable)?;
    let loaded = &scenario.loaded;
    let out = RunDir(
        args.out
            .clone()
            .unwrap_or_else(|| drive::free_directory(&loaded.scenario.name)),
    );
    if out.file(FILE).exists() {
        let message = format!("{} already contains a capacity search", out.0.display());
        return Err(CliError::new(Exit::BadInput, message).advise("specify another --out"));
    }
    let mut runner = ScenarioRunner::new(loaded, &args.agents, output);
    let mut search = CapacitySearch::new(CapacityBounds {
        start_factor: args.start_factor,
        factor_max: args.max_factor.min(scenario.factor_max()),
        steps_max: usize::from(args.max_steps),
        precision: args.precision,
    });
    (search.name, search.grow, search.warnings) = (loaded.scenario.name.clone(), grow, loaded.notes());
    let note = short_step_note(scenario.duration);
    search.warnings.extend(note.clone());
    let save = |report: &CapacityReport| {
        out.write_json(FILE, report)
            .and_then(|()| out.write(PAGE, report.to_html().as_bytes()))
            .map_err(|error| CliError::disk(format!("failed to write the results to {}", out.0.display()), &error))
    };
    let mut interruption = None;
    while let Some(factor) = search.next_factor() {
        let number = search.steps.len() + 1;
        if runner.is_stopped() {
            interruption = Some("the search was stopped".to_owned());
            break;
        }
        let (step, devices) = match scenario.at(factor) {
            Ok(step) => (step, scenario.devices(factor)),
            Err(error) if number == 1 => return Err(unsuitable(error)),
            Err(error) => {
                interruption = Some(format!("step {number}: {error}"));
                break;
            }
        };
        let load = match grow {
            CapacityDimension::Rate => format!("{factor} × the scenario's rate"),
            CapacityDimension::Devices => plan::describe_size(&step),
        };
        output::warn(&format!("step {number}: {load} for {:?}", scenario.duration));
        let dir = out.file(&format!("step-{number:02}"));
        match runner.run(step, &dir) {
            Ok(report) => search.steps.push(CapacityStep::evaluate(factor, &report, &dir)),
            Err(error) if number == 1 => return Err(error),
            Err(error) => {
                let Some(limit) = exceeded_limit(&error).filter(|_| grow == CapacityDimension::Devices) else {
                    interruption = Some(format!("step {number}: {}: {}", error.message, error.cause));
                    break;
                };
                search
                    .steps
                    .push(CapacityStep::over_limit(factor, devices, limit, &dir));
            }
        }
        save(&search.report(Some("the search was killed or is still running".into())))?;
    }
    let report = search.report(interruption);
    save(&report)?;
    output.print(&json!(report), || print(&report, &out.file(PAGE)));
    if let Some(note) = note.filter(|_| report.capacity.is_some()) {
        output::warn(&format!("note: {note}"));
    }
    Ok(report.verdict.exit_code())
}

fn short_step_note(step: Duration) -> Option<String> {
    (step < RELIABLE_STEP_MIN).then(|| {
        format!(
            "steps of {step:?} can overstate the capacity, because buffers absorb the excess; confirm the result \
             with --step-duration {RELIABLE_STEP_MIN:?} or more"
        )
    })
}

/// The limit that prevented a step from starting, if it was one.
fn exceeded_limit(error: &CliError) -> Option<Bottleneck> {
    let resource = match error.message.as_str() {
        drive::OVER_QUOTA => ExhaustedResource::Quota,
        drive::OVER_MACHINE_LIMITS => ExhaustedResource::Generator,
        _ => return None,
    };
    let evidence = error.cause.clone();
    Some(Bottleneck { resource, evidence })
}

fn unsuitable(error: impl std::fmt::Display) -> CliError {
    CliError::new(Exit::BadInput, "the scenario cannot be used for a capacity search").because(error)
}

fn print(report: &CapacityReport, file: &Path) {
    let rows = report.steps.iter().enumerate().map(|(at, step)| {
        vec![
            (at + 1).to_string(),
            step.factor.to_string(),
            step.devices.to_string(),
            format!("{}/s", rate(step.offered_per_second)),
            format!("{}/s", rate(step.acked_per_second)),
            if step.latency_ms.count == 0 {
                "-".into()
            } else {
                millis(step.latency_ms.p99)
            },
            step.outcome.label().to_owned(),
        ]
    });
    output::table(
        &["step", "factor", "devices", "offered", "acknowledged", "p99", ""],
        rows.collect(),
    );
    let load = |step: &CapacityStep, per_second: f64| match report.grow {
        CapacityDimension::Rate => format!("{} messages/s", rate(per_second)),
        CapacityDimension::Devices if per_second == 0.0 => format!("{} devices", step.devices),
        CapacityDimension::Devices => format!("{} devices with {} messages/s", step.devices, rate(per_second)),
    };
    if let Some(step) = &report.capacity {
        let bound = if report.is_lower_bound { "at least " } else { "" };
        output::line(&format!(
            "capacity: {bound}{} (factor {})",
            load(step, step.acked_per_second),
            step.factor
        ));
    }
    if let Some(step) = &report.breaking_point {
        output::line(&format!(
            "failed at {}: {}",
            load(step, step.offered_per_second),
            step.reasons.join("; ")
        ));
        output::line(&match &report.bottleneck {
            Some(found) => format!("bottleneck: {}: {}", found.resource.title(), found.evidence),
            None => "bottleneck: unknown: the generator kept up, and the target reported no exhausted resource".into(),
        });
    }
    output::line(&format!("report: {}", file.display()));
    output::line(&format!("verdict: {}: {}", report.verdict, report.reason));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_short_steps_get_a_note() {
        let note = |secs| short_step_note(Duration::from_secs(secs));
        assert!(note(29).is_some_and(|note| note.contains("--step-duration 30s")));
        assert_eq!(note(30), None);
    }
}
