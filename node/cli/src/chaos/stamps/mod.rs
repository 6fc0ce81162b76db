//! Drills with several linked clusters. They are scripts instead of drill files, because they consist of an operator's
//! commands, and they produce the same result files as other drills.

mod checks;
mod fleet;

mod regions;
mod scripts;

use std::path::Path;
use std::time::Duration;

use chaos::check::{HistoryStats, InvariantStatus};
use chaos::run::{DrillResult, DrillVerdict, PhaseRecord};
use node_bench::harness::{HarnessError, Interrupt};

use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use regions::{DrillFailure, Regions};
pub use scripts::{ALL, LOSS};

pub struct StampDrill {
    pub name: &'static str,
    pub title: &'static str,
    pub teaches: &'static str,
    steps: &'static [&'static str],
    has_witness: bool,
    /// Returns the stamp that is active at the end.
    script: fn(&mut Regions) -> Result<usize, DrillFailure>,
}

pub struct StampDrillOptions {
    pub devices: u32,
    /// In each of the two stamps.
    pub nodes: u16,
    /// The time between two steps.
    pub steady: Duration,
    pub base_port: Option<u16>,
    pub seed: u64,
    pub rerun: String,
}

pub fn find(name: &str) -> Option<&'static StampDrill> {
    ALL.into_iter().find(|drill| drill.name == name)
}

pub fn describe(drill: &StampDrill, output: OutputMode) {
    if output == OutputMode::Json {
        return output::json(&serde_json::json!({ "drill": drill.name, "title": drill.title, "steps": drill.steps }));
    }
    output::line(&format!("{}: {}\n{}", drill.name, drill.title, drill.teaches));
    (1..)
        .zip(drill.steps)
        .for_each(|(number, step)| output::line(&format!("  {number}. {step}")));
}

/// Runs the drill and writes its result files to `out`.
///
/// # Errors
/// Fails if the clusters cannot be started and linked, or the files cannot be written.
pub async fn run(drill: &'static StampDrill, options: StampDrillOptions, out: &Path) -> Result<DrillResult, CliError> {
    let failed = |error: HarnessError| CliError::new(Exit::Harness, "failed to start the drill").because(error);
    let (interrupt, dir) = (Interrupt::install().map_err(failed)?, out.to_owned());
    let result = tokio::task::spawn_blocking(move || execute(drill, options, &dir, interrupt)).await;
    let result = result
        .unwrap_or_else(|error| Err(HarnessError::new("the drill ended early", error)))
        .map_err(failed)?;
    let written = chaos::report::write(out, &result, &HistoryStats::default());
    written.map_err(|error| CliError::disk("failed to write the report", &error))?;
    Ok(result)
}

fn execute(
    drill: &StampDrill,
    options: StampDrillOptions,
    out: &Path,
    interrupt: Interrupt,
) -> Result<DrillResult, HarnessError> {
    let mut regions = Regions::start(&options, drill.has_witness, interrupt)?;
    let began_unix_us = node_base::clock::now().0 * 1_000;
    let outcome = (drill.script)(&mut regions);
    let (writes, to_us) = (regions.fleet.stop(), regions.fleet.elapsed_us());
    let audit = outcome.and_then(|active| checks::audit(&mut regions, active, &writes));
    regions.save_logs(out);
    checks::one_active_stamp(&mut regions, &writes);
    let mut reasons = Vec::new();
    match &audit {
        Ok(_) => regions.rule(
            "serves_again",
            "Every step completes.",
            "all steps completed".to_owned(),
            Vec::new(),
        ),
        Err(DrillFailure::Product(what)) => regions.rule(
            "serves_again",
            "Every step completes.",
            "a step failed".to_owned(),
            vec![what.clone()],
        ),
        Err(DrillFailure::Harness(error)) => reasons.push(error.to_string()),
    }
    let broken = regions
        .rulings
        .iter()
        .filter(|ruling| ruling.holds == InvariantStatus::No);
    let broken: Vec<String> = broken.map(|ruling| format!("{} is broken", ruling.invariant)).collect();
    let verdict = match (broken.is_empty(), reasons.is_empty()) {
        (false, _) => DrillVerdict::Violation,
        (true, false) => DrillVerdict::HarnessFailure,
        (true, true) => DrillVerdict::Pass,
    };
    reasons.extend(broken);
    reasons.extend((verdict == DrillVerdict::Pass).then(|| format!("all {} invariants hold", regions.rulings.len())));
    regions.notes.extend(checks::pauses(&writes));
    Ok(DrillResult {
        verdict,
        reasons,
        causes: Vec::new(),
        silence: None,
        notes: std::mem::take(&mut regions.notes),
        name: drill.name.to_owned(),
        title: drill.title.to_owned(),
        teaches: drill.teaches.to_owned(),
        seed: options.seed,
        version: format!("holdfast {}", env!("CARGO_PKG_VERSION")),
        rerun: options.rerun,
        began_unix_us,
        devices: options.devices,
        nodes: (1..=2 * u64::from(options.nodes)).collect(),
        shards: usize::from(regions::SHARDS),
        phases: vec![PhaseRecord {
            name: "faults".to_owned(),
            to_us,
            ..PhaseRecord::default()
        }],
        faults: std::mem::take(&mut regions.faults),
        cancelled_faults: Vec::new(),
        probes: Vec::new(),
        alerts: Vec::new(),
        requests: Vec::new(),
        jobs: Vec::new(),
        impacts: Default::default(),
        times: Default::default(),
        rulings: std::mem::take(&mut regions.rulings),
        sent: writes.len() as u64,
        acknowledged: writes.iter().filter(|write| write.ack.is_some()).count() as u64,
        findings: audit.ok(),
    })
}
