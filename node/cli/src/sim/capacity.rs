//! `sim capacity`: runs the steps of a capacity search and prints the result.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use node_formats::numbers::{millis, rate};
use serde_json::json;
use simulator::capacity::{CapacityBounds, CapacityReport, CapacitySearch, CapacityStep, StepScenario};
use simulator::run::directory::RunDir;
use simulator::scenario::limits::FACTOR_MAX;
use simulator::scenario::HumanDuration;

use super::drive::{self, ScenarioRunner};
use super::{plan, ScenarioOverrideArgs};
use crate::agent::AgentsArg;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

const FILE: &str = "capacity.json";

#[derive(Args, Clone, Debug)]
pub struct SimCapacityArgs {
    /// Scenario file; its thresholds decide whether a load holds
    #[arg(value_name = "SCENARIO")]
    scenario: PathBuf,
    /// Directory for capacity.json and the run of each step [default: ./sim-NAME-N]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Duration of each step's load (2s..1h) [default: the longest steady phase, from 5s to 1m]
    #[arg(long, value_name = "DURATION", value_parser = step_duration)]
    step_duration: Option<Duration>,
    /// Load of the first step, as a multiple of the scenario's message rate (0.001..10000)
    #[arg(long, value_name = "FACTOR", default_value = "1", value_parser = factor)]
    start_factor: f64,
    /// Highest load to try, as a multiple of the scenario's message rate (0.001..10000)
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
    drive::verify_target(&args.changes)?;
    let loaded = plan::load(&args.scenario, &args.changes)?;
    let scenario = StepScenario::new(loaded.clone(), args.step_duration).map_err(unsuitable)?;
    let out = RunDir(
        args.out
            .clone()
            .unwrap_or_else(|| drive::free_directory(&loaded.scenario.name)),
    );
    if out.file(FILE).exists() {
        let message = format!("{} already contains a capacity search", out.0.display());
        return Err(CliError::new(Exit::BadInput, message).advise("specify another --out"));
    }
    if !scenario.ignored.is_empty() {
        plan::note(&format!("a capacity search ignores {}", scenario.ignored.join(", ")));
    }
    let mut runner = ScenarioRunner::new(&loaded, &args.agents, output);
    let mut search = CapacitySearch::new(CapacityBounds {
        start_factor: args.start_factor,
        factor_max: args.max_factor.min(scenario.factor_max()),
        steps_max: usize::from(args.max_steps),
        precision: args.precision,
    });
    let save = |report: &CapacityReport| {
        out.write_json(FILE, report)
            .map_err(|error| CliError::disk(format!("failed to write {}", out.file(FILE).display()), &error))
    };
    let mut interruption = None;
    while let Some(factor) = search.next_factor() {
        let number = search.steps.len() + 1;
        if runner.is_stopped() {
            interruption = Some("the search was stopped".to_owned());
            break;
        }
        output::warn(&format!(
            "step {number}: {factor} × the scenario's rate for {:?}",
            scenario.duration
        ));
        let dir = out.file(&format!("step-{number:02}"));
        match runner.run(scenario.at(factor).map_err(unsuitable)?, &dir) {
            Ok(report) => search.steps.push(CapacityStep::evaluate(factor, &report, &dir)),
            Err(error) if number == 1 => return Err(error),
            Err(error) => {
                interruption = Some(format!("step {number}: {}: {}", error.message, error.cause));
                break;
            }
        }
        save(&search.report(Some("the search was killed or is still running".into())))?;
    }
    let report = search.report(interruption);
    save(&report)?;
    output.print(&json!(report), || print(&report, &out.file(FILE)));
    Ok(report.verdict.exit_code())
}

fn unsuitable(error: impl std::fmt::Display) -> CliError {
    CliError::new(Exit::BadInput, "the scenario cannot be used for a capacity search").because(error)
}

fn print(report: &CapacityReport, file: &Path) {
    let rows = report.steps.iter().enumerate().map(|(at, step)| {
        vec![
            (at + 1).to_string(),
            step.factor.to_string(),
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
        &["step", "factor", "offered", "acknowledged", "p99", ""],
        rows.collect(),
    );
    if let Some(step) = &report.capacity {
        let bound = if report.is_lower_bound { "at least " } else { "" };
        output::line(&format!(
            "capacity: {bound}{} messages/s (factor {})",
            rate(step.acked_per_second),
            step.factor
        ));
    }
    if let Some(step) = &report.breaking_point {
        output::line(&format!(
            "failed at {} messages/s: {}",
            rate(step.offered_per_second),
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
