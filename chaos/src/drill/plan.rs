//! Builds a drill's fault schedule from its fixed faults and the nemesis's random ones. The same drill and seed always
//! produce the same schedule.

use std::path::PathBuf;
use std::time::Duration;

use serde::Serialize;
use simulator::payloads::seeded_rng::{salt, SeededRng};

use super::model::{Drill, Nemesis};
use crate::catalogue::{self, FaultSpec};

/// Maximum number of faults in one drill.
pub(super) const FAULTS_MAX: usize = 10_000;

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct PlannedFault {
    /// Unique ID within the drill, such as `1-process.kill`.
    pub id: String,
    #[serde(skip)]
    pub entry: &'static FaultSpec,
    pub kind: &'static str,
    pub on: String,
    /// Start time, relative to the start of the fault phase.
    pub at: Duration,
    pub length: Duration,
    /// Parameters, including defaults.
    pub with: toml::Table,
    /// Seed for selecting random targets.
    pub seed: u64,
    /// The working directory of a command fault.
    #[serde(skip)]
    pub dir: PathBuf,
}

impl PlannedFault {
    /// The parameters without the arguments of commands, for results and logs.
    pub fn public_parameters(&self) -> serde_json::Value {
        let mut parameters = serde_json::to_value(&self.with).unwrap_or_default();
        super::stored::redact_parameters(&mut parameters);
        parameters
    }

    /// Whether the fault takes a node out of service for a time that depends on the amount of data.
    pub fn is_maintenance(&self) -> bool {
        matches!(self.kind, "operator.upgrade" | "operator.replace")
    }

    /// Whether this fault is planned to be still active when `later` starts.
    pub fn overlaps(&self, later: &Self) -> bool {
        self.at + self.length > later.at
    }
}

/// All faults of the drill, sorted by start time.
pub fn plan(drill: &Drill, seed: u64) -> Vec<PlannedFault> {
    let mut schedule = Vec::new();
    let mut rng = SeededRng::fork(seed, &[salt("spread")]);
    for fault in &drill.fault {
        for round in 0..fault.repeat {
            let at = fault.at.0 + fault.every.0 * round + fault.spread.0.mul_f64(rng.unit());
            push(&mut schedule, &fault.kind, &fault.on, at, fault.length.0, &fault.with);
        }
    }
    if let Some(nemesis) = &drill.nemesis {
        draw(nemesis, drill.phases.faults.0, seed, &mut schedule);
    }
    schedule.sort_by_key(|planned| planned.at);
    schedule.truncate(FAULTS_MAX);
    for (number, planned) in (1u64..).zip(&mut schedule) {
        planned.id = format!("{number}-{}", planned.kind);
        planned.dir.clone_from(&drill.dir);
        planned.seed = seed ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
    schedule
}

fn push(schedule: &mut Vec<PlannedFault>, kind: &str, on: &str, at: Duration, length: Duration, with: &toml::Table) {
    let Some(entry) = catalogue::find(kind) else { return };
    schedule.push(PlannedFault {
        id: String::new(),
        entry,
        kind: entry.id,
        on: on.to_owned(),
        at,
        length,
        with: entry.with_defaults(with),
        seed: 0,
        dir: PathBuf::new(),
    });
}

fn draw(nemesis: &Nemesis, phase: Duration, seed: u64, schedule: &mut Vec<PlannedFault>) {
    let mut rng = SeededRng::fork(seed, &[salt("nemesis")]);
    let weights: Vec<f64> = nemesis.fault.iter().map(|choice| choice.weight).collect();
    let mut at = Duration::ZERO;
    let mut ends: Vec<Duration> = Vec::new();
    loop {
        at += nemesis.mean_between.0.mul_f64(rng.exponential().clamp(0.1, 4.0));
        if at >= phase || schedule.len() >= FAULTS_MAX {
            return;
        }
        let choice = &nemesis.fault[rng.weighted(&weights)];
        let length = nemesis
            .mean_length
            .0
            .mul_f64(rng.exponential().clamp(0.2, 3.0))
            .min(phase - at)
            .max(Duration::from_secs(1));
        ends.retain(|end| *end > at);
        if ends.len() >= nemesis.at_once as usize {
            continue;
        }
        ends.push(at + length);
        push(schedule, &choice.kind, &choice.on, at, length, &choice.with);
    }
}

/// Plans a single fault that starts immediately.
pub fn single(
    kind: &str,
    on: &str,
    length: Duration,
    with: &toml::Table,
) -> Result<PlannedFault, Vec<(String, String)>> {
    let Some(entry) = catalogue::find(kind) else {
        let near = catalogue::nearest(kind).map_or(String::new(), |near| format!("; did you mean {near}?"));
        return Err(vec![("fault".into(), format!("unknown fault {kind:?}{near}"))]);
    };
    if entry.mechanism == catalogue::Mechanism::Command {
        return Err(vec![("fault".into(), "commands run only from a drill file".into())]);
    }
    let mut problems = entry.validate(with);
    problems.extend(
        super::targeting::parse_for(entry, on)
            .err()
            .map(|reason| ("on".to_owned(), reason)),
    );
    if !problems.is_empty() {
        return Err(problems);
    }
    let mut schedule = Vec::new();
    push(&mut schedule, kind, on, Duration::ZERO, length, with);
    let mut planned = schedule.remove(0);
    planned.id = format!("inject-{kind}");
    planned.seed = u64::from(std::process::id());
    Ok(planned)
}
