//! `sim check`, `init`, `profiles` and `schema`: the commands that generate no load.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use node_formats::numbers::{format_duration, grouped, rate};
use serde_json::json;
use simulator::plan::LoadPlan;
use simulator::profiles;
use simulator::scenario::limits::RATE_MAX;
use simulator::scenario::{self, HumanDuration, LoadedScenario, ScenarioLoadError};
use simulator::trace::{self, TraceSummary};

use super::ScenarioOverrideArgs;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

/// Number of devices, and of messages per stream, that the digest covers.
const DIGEST: (u32, u64) = (2_000, 200);

#[derive(Args, Clone, Debug)]
pub struct SimCheckArgs {
    /// Scenario file, or a trace to replay (.csv, .tsv)
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Also print a digest of the plan: devices, payloads, intended times. Equal digests mean
    /// equal plans
    #[arg(long)]
    digest: bool,
    #[command(flatten)]
    changes: ScenarioOverrideArgs,
}

#[derive(Args, Clone, Debug)]
pub struct SimInitArgs {
    /// Output file; `-` is standard output
    #[arg(value_name = "FILE", default_value = "scenario.toml")]
    file: PathBuf,
    /// Template: fleet (a mixed fleet under load) or firmware (an update job in which some devices fail)
    #[arg(long, value_name = "NAME", default_value = "fleet", value_parser = builtin_scenario)]
    scenario: &'static str,
    /// Simulate a fleet of the DTDL model in this file; may be repeated for its dependencies
    #[arg(long, value_name = "FILE", conflicts_with = "scenario", value_parser = crate::value_parsers::path())]
    model: Vec<PathBuf>,
}

/// Returns the text of a built-in scenario.
fn builtin_scenario(name: &str) -> Result<&'static str, String> {
    let found = scenario::STARTERS.iter().find(|(known, _)| *known == name);
    let names = || scenario::STARTERS.map(|(known, _)| known).join(" and ");
    found
        .map(|(_, text)| *text)
        .ok_or_else(|| format!("available scenarios are {}", names()))
}

#[derive(Args, Clone, Debug)]
pub struct ProfilesArgs {
    /// Print this profile as TOML [default: list all profiles]
    #[arg(value_name = "NAME")]
    name: Option<String>,
}

/// Parses `500`, `2k`, `500/s`, `600/min` or `60/h` as messages per second.
pub fn total_rate(text: &str) -> Result<f64, String> {
    let (number, unit) = text.split_once('/').unwrap_or((text, "s"));
    let number = scenario::shape::number(number).filter(|_| !number.contains(['%', 'B']));
    let number = number.and_then(|number| number.parse::<f64>().ok());
    let unit = format!("1{unit}").parse::<HumanDuration>().ok();
    let rate = number.zip(unit).map(|(number, unit)| number / unit.as_secs_f64());
    rate.filter(|rate| *rate > 0.0 && *rate <= RATE_MAX)
        .ok_or_else(|| format!("must be messages per second, above 0 and at most {RATE_MAX}, such as 500 or 600/min"))
}

pub fn run_duration(text: &str) -> Result<HumanDuration, String> {
    match text.parse::<HumanDuration>() {
        Ok(duration) if duration < HumanDuration::secs(1) => Err("must be at least 1s".into()),
        parsed => parsed.map_err(|error| error.to_string()),
    }
}

/// Parses `500`, `10k` or `1M`.
pub fn device_count(text: &str) -> Result<u32, String> {
    // Without a suffix, the point in `1.000` may separate thousands.
    let scaled = scenario::shape::number(text).filter(|_| text.ends_with(['k', 'K', 'M']));
    let count = scaled.as_deref().unwrap_or(text).parse::<u32>().ok();
    count
        .filter(|count| (1..=1_000_000).contains(count))
        .ok_or_else(|| "must be a whole number from 1 to 1000000, such as 500 or 10k".to_owned())
}

/// Fails unless the load is described, by the size options or otherwise.
pub fn require_load(is_described: bool, changes: &ScenarioOverrideArgs) -> Result<(), CliError> {
    if is_described || changes.devices.is_some() || changes.rate.is_some() || changes.duration.is_some() {
        return Ok(());
    }
    Err(CliError::new(Exit::Usage, "no load was specified")
        .advise("pass a scenario file, or options such as --devices 100 --rate 50 --duration 30s"))
}

/// Loads a scenario, or the built-in one if there is no file, and applies the command-line overrides.
pub fn load(file: Option<&Path>, changes: &ScenarioOverrideArgs) -> Result<LoadedScenario, CliError> {
    let loaded = file.map_or_else(|| Ok(scenario::without_file()), scenario::load);
    let loaded = loaded.map_err(|error| load_error(&error))?;
    let overrides = super::target::resolve(changes, &loaded.scenario.target)?;
    overrides.apply(loaded).map_err(|error| match error {
        ScenarioLoadError::Invalid { problems, .. } if file.is_none() => {
            let lines = problems.iter().map(|found| format!("{}: {}", found.key, found.reason));
            CliError::new(Exit::BadInput, "the options are invalid").because(Vec::from_iter(lines).join("\n"))
        }
        error => load_error(&error),
    })
}

/// Describes the size of the load, so that the meaning of --rate is visible.
pub fn describe_size(loaded: &LoadedScenario) -> String {
    let scenario = &loaded.scenario;
    let total: f64 = (0..scenario.fleet.len()).map(|at| loaded.rate(at)).sum();
    let per_device = total / f64::from(scenario.devices());
    let each = if per_device < 1.0 && per_device > 0.0 {
        format!("one every {} per device", format_duration((1e6 / per_device) as u64))
    } else {
        format!("{}/s per device", rate(per_device))
    };
    let devices = grouped(u64::from(scenario.devices()));
    format!("{devices} devices, {} messages/s in total ({each})", rate(total))
}

pub fn load_error(error: &ScenarioLoadError) -> CliError {
    match error {
        ScenarioLoadError::Unreadable { path, source } => {
            CliError::new(Exit::Disk, format!("cannot read {}", path.display()))
                .because(source)
                .advise("specify a scenario file; `holdfast sim init FILE` creates one")
        }
        ScenarioLoadError::Invalid { .. } => CliError::new(Exit::BadInput, "the scenario is invalid")
            .because(error)
            .advise("fix the listed lines; `holdfast sim init -` prints a commented scenario"),
    }
}

pub fn check(args: &SimCheckArgs, output: OutputMode) -> Result<u8, CliError> {
    let kind = args.file.extension().unwrap_or_default().to_ascii_lowercase();
    if kind == "csv" || kind == "tsv" {
        return check_trace(&args.file, output);
    }
    let loaded = scenario::load(&args.file).and_then(|loaded| args.changes.overrides().apply(loaded));
    let loaded = loaded.map_err(|error| {
        if output == OutputMode::Json {
            let problems = match &error {
                ScenarioLoadError::Invalid { problems, .. } => json!(problems),
                ScenarioLoadError::Unreadable { .. } => json!([]),
            };
            output::json(&json!({ "accepted": false, "problems": problems }));
        }
        load_error(&error)
    })?;
    let plan = LoadPlan::new(Arc::new(loaded));
    let digest = args.digest.then(|| plan.digest(DIGEST.0, DIGEST.1));
    let fleets: Vec<_> = fleets(&plan);
    let real_us = plan.loaded.real_us(plan.curve.end_us());
    match output {
        OutputMode::Json => output::json(&json!({
            "accepted": true,
            "name": plan.loaded.scenario.name,
            "devices": plan.roster.devices(),
            "subjects": plan.roster.subjects(),
            "real_seconds": real_us as f64 / 1e6,
            "fleets": fleets.iter().enumerate().map(|(at, fleet)| {
                let trace = plan.loaded.traces.get(&at).map(|trace| &*trace.summary);
                json!({ "name": fleet.0, "profile": fleet.1, "count": fleet.2, "rate": fleet.3, "trace": trace })
            }).collect::<Vec<_>>(),
            "notes": plan.loaded.notes(),
            "digest": digest,
        })),
        OutputMode::Table => {
            let shown = args.file.display();
            let name = &plan.loaded.scenario.name;
            let devices = grouped(u64::from(plan.roster.devices()));
            output::line(&format!(
                "{shown} is valid: {name:?}, {devices} devices, {} of real time",
                format_duration(real_us)
            ));
            let rows = fleets.into_iter().map(|(name, profile, count, per_second)| {
                vec![
                    name,
                    profile,
                    grouped(u64::from(count)),
                    format!("{}/s", rate(per_second)),
                ]
            });
            output::table(&["fleet", "profile", "devices", "messages"], rows.collect());
            for (at, trace) in &plan.loaded.traces {
                let replay = plan.loaded.scenario.fleet[*at].replay.as_ref();
                print_trace(replay.map_or("", |replay| replay.file.as_str()), &trace.summary);
            }
            warn_about(&plan.loaded);
            let spans = plan.curve.spans().iter().map(|span| {
                let middle = (span.start_us + span.end_us) / 2;
                vec![
                    span.title.clone(),
                    span.kind.clone(),
                    format_duration(plan.loaded.real_us(span.start_us)),
                    format_duration(plan.loaded.real_us(span.end_us - span.start_us)),
                    format!("{:.2}", plan.curve.factor(middle)),
                ]
            });
            output::table(&["phase", "kind", "from", "for", "factor at midpoint"], spans.collect());
            if let Some(digest) = digest {
                output::line(&format!("digest {digest}"));
            }
        }
    }
    Ok(Exit::Success as u8)
}

/// Validates a trace file without a scenario.
fn check_trace(file: &Path, output: OutputMode) -> Result<u8, CliError> {
    let read = trace::read(file, None);
    if let (Err(error), OutputMode::Json) = (&read, output) {
        output::json(&json!({ "accepted": false, "problems": [{ "reason": error.to_string() }] }));
    }
    let read = read.map_err(|error| {
        CliError::new(Exit::BadInput, "the trace is invalid").because(format!("{}: {error}", file.display()))
    })?;
    match output {
        OutputMode::Json => output::json(&json!({ "accepted": true, "trace": &*read.summary })),
        OutputMode::Table => {
            print_trace(&file.display().to_string(), &read.summary);
            read.summary.notes.iter().for_each(|text| note(text));
        }
    }
    Ok(Exit::Success as u8)
}

/// Prints how a trace was parsed, so that the user can verify it.
fn print_trace(file: &str, about: &TraceSummary) {
    output::line(&format!(
        "trace {file}: {} rows of {} devices in {}, {} messages per second",
        grouped(about.rows as u64),
        grouped(about.devices as u64),
        format_duration((about.seconds * 1e6) as u64),
        rate(about.rate)
    ));
    output::line(&format!(
        "times are {}, {}; cells are separated by {:?}, the text is {}",
        about.time,
        about
            .zone
            .map_or("without a zone".to_owned(), |zone| format!("in {zone}")),
        about.separator,
        about.encoding
    ));
    let rows = about.first.iter();
    let rows = rows.map(|shown| vec![shown.when.clone(), shown.device.clone(), shown.payload.clone()]);
    output::table(&["first sent at", "by", "payload"], rows.collect());
}

/// Prints the warnings about a scenario to stderr.
pub fn warn_about(loaded: &LoadedScenario) {
    for text in loaded.notes() {
        output::warn(&format!("warning: {text}"));
    }
}

/// Prints a note about the input to stderr.
pub fn note(text: &str) {
    output::warn(&format!("note: {text}"));
}

/// Name, profile, device count and messages per second of real time at factor 1, for each fleet.
fn fleets(plan: &LoadPlan) -> Vec<(String, String, u32, f64)> {
    let scenario = &plan.loaded.scenario;
    let fleets = scenario.fleet.iter().enumerate();
    let row = |(at, fleet): (usize, &scenario::ScenarioFleet)| {
        (
            fleet.name.clone(),
            fleet.profile.clone(),
            fleet.count,
            plan.loaded.rate(at),
        )
    };
    fleets.map(row).collect()
}

pub fn init(args: &SimInitArgs, output: OutputMode) -> Result<u8, CliError> {
    let text = if args.model.is_empty() {
        args.scenario.to_owned()
    } else {
        scenario::scenario_from_model(&*crate::model::files::local_model(&args.model)?).map_err(|reason| {
            CliError::new(Exit::BadInput, "failed to derive a scenario from the model").because(reason)
        })?
    };
    if args.file.as_os_str() == "-" {
        output::text(&text);
        return Ok(Exit::Success as u8);
    }
    let shown = args.file.display();
    output::new_file(&args.file, &text)?;
    let found = crate::default_target::find();
    let next = match &found {
        Ok(None) => "start `holdfast dev`",
        _ => "review it",
    };
    let option = found.ok().flatten().as_ref().and_then(super::target::required_option);
    let option = option.map_or(String::new(), |option| format!(" {option}"));
    match output {
        OutputMode::Json => output::json(&json!({ "file": args.file })),
        OutputMode::Table => output::line(&format!(
            "created {shown}; {next}, then run: holdfast sim run {}{option}",
            node_command::shell::quote(&shown)
        )),
    }
    Ok(Exit::Success as u8)
}

pub fn profiles(args: &ProfilesArgs, output: OutputMode) -> Result<u8, CliError> {
    if let Some(name) = &args.name {
        let Some(source) = profiles::source(name) else {
            let near = crate::near_names::question(name, profiles::NAMES.iter().copied());
            return Err(CliError::new(Exit::BadInput, format!("there is no profile {name:?}"))
                .advise(format!("{near}available profiles: {}", profiles::NAMES.join(", "))));
        };
        match output {
            OutputMode::Json => output::json(&json!({ "name": name, "profile": profiles::builtin_profiles()[name] })),
            OutputMode::Table => output::text(source),
        }
        return Ok(Exit::Success as u8);
    }
    let all = profiles::builtin_profiles();
    match output {
        OutputMode::Json => {
            let row =
                |(name, profile): (&String, &profiles::DeviceProfile)| json!({ "name": name, "title": profile.title });
            output::json(&json!(all.iter().map(row).collect::<Vec<_>>()));
        }
        OutputMode::Table => {
            let rows = all
                .iter()
                .map(|(name, profile)| vec![name.clone(), profile.title.clone()]);
            output::table(&["profile", "description"], rows.collect());
        }
    }
    Ok(Exit::Success as u8)
}

pub fn schema() -> Result<u8, CliError> {
    output::json(&scenario::schema());
    Ok(Exit::Success as u8)
}
