//! Drill definitions: parsing, validation, fault scheduling, target selection and impact prediction.

pub mod builtin;
mod check;
mod commands;
mod disruption;
mod feasibility;
pub mod model;
mod plan;
mod predict;
mod redundancy;
mod scenario;
mod stored;
mod targeting;
mod view;
mod warnings;
mod workload;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use simulator::consumer::ConsumerProtocol;
use simulator::scenario::locate::{line_of, TomlLocator};
use simulator::scenario::{shape, text, FileValidationError, HumanDuration};

pub(crate) use check::check_range;
pub use disruption::{Disruption, Loss};
pub use feasibility::SkipPredictor;
pub use model::Drill;
pub use plan::{plan, single, PlannedFault};
pub use predict::{predict, FaultImpact};
pub use scenario::{scenario, temporary_device_count, LoadTarget};
pub use targeting::{candidate_steps, resolve_targets, selected_nodes, selector_warning, TargetedFault};
pub use view::{ObservedCluster, ObservedNode, ObservedShard, ShardName};
pub use workload::DrillWorkload;

/// Maximum size of a drill file.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The longest fault phase that a file can ask for.
const FAULT_PHASE_MAX: HumanDuration = HumanDuration::secs(86_400);
/// Length of the fault phase in a brief run.
const BRIEF_FAULT_PHASE: Duration = Duration::from_secs(12);

/// A parsed and validated drill.
#[derive(Clone, Debug)]
pub struct LoadedDrill {
    /// A file path, or the name of a built-in drill.
    pub path: PathBuf,
    pub text: String,
    pub drill: Drill,
}

impl LoadedDrill {
    /// Adapts the drill to a cluster that it did not start. `is_remote` means that only its address is known.
    pub fn use_existing_cluster(&mut self, is_remote: bool) {
        let is_builtin = builtin::source(&self.drill.name) == Some(&self.text);
        if !is_builtin && self.drill.cluster != Default::default() {
            let text = "[cluster] has no effect: it describes only a temporary cluster";
            self.drill.warnings.push(text.into());
        }
        if is_remote && self.drill.checks.written_mb_max.is_some() {
            let text = "checks.written_mb_max has no effect: only local nodes are measured";
            self.drill.warnings.push(text.into());
        }
        // A webhook consumer has no destination on a remote cluster.
        let consumers = &mut self.drill.workload.load.consumer;
        let count = consumers.len();
        consumers.retain(|it| !(is_builtin && is_remote && it.protocol == ConsumerProtocol::Webhook));
        if consumers.len() < count {
            let text = "the webhook consumer is omitted: copy the drill and set its `destination` and `listen`";
            self.drill.warnings.push(text.into());
        }
    }
}

#[derive(Debug)]
pub enum DrillLoadError {
    Unreadable {
        path: PathBuf,
        source: std::io::Error,
    },
    /// The drill is invalid. Line numbers refer to the file.
    Invalid {
        path: PathBuf,
        problems: Vec<FileValidationError>,
    },
}

impl fmt::Display for DrillLoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreadable { path, source } => write!(f, "failed to read {}: {source}", path.display()),
            Self::Invalid { path, problems } => {
                let lines = problems.iter().map(|problem| format!("{}:{problem}", path.display()));
                f.write_str(&lines.collect::<Vec<_>>().join("\n"))
            }
        }
    }
}

impl std::error::Error for DrillLoadError {}

/// Loads a drill from a file, or a built-in drill by name.
pub fn load(path_or_name: &Path) -> Result<LoadedDrill, DrillLoadError> {
    let unreadable = |source| DrillLoadError::Unreadable {
        path: path_or_name.to_owned(),
        source,
    };
    if let Some(text) = path_or_name.to_str().and_then(builtin::source) {
        if !path_or_name.exists() || path_or_name.is_dir() {
            return parse(path_or_name, text.to_owned());
        }
    }
    match text::read(path_or_name, FILE_BYTES_MAX) {
        Ok(text) => parse_or_restore(path_or_name, text).and_then(check_machine),
        Err(error) if error.kind() == std::io::ErrorKind::InvalidData => Err(DrillLoadError::Invalid {
            path: path_or_name.to_owned(),
            problems: vec![FileValidationError::for_file(error.to_string())],
        }),
        Err(error) => Err(unreadable(error)),
    }
}

/// A copy from the results takes its omitted values and its directory from the original file.
fn parse_or_restore(path: &Path, text: String) -> Result<LoadedDrill, DrillLoadError> {
    let Some(origin) = stored::origin_of(&text) else {
        return parse(path, text);
    };
    let restored = stored::restore(&text, origin.clone()).map_err(|found| DrillLoadError::Invalid {
        path: path.to_owned(),
        problems: TomlLocator::new(&text).problems(found),
    })?;
    let source = if origin.is_file() { origin.as_path() } else { path };
    let mut loaded = parse(source, restored)?;
    path.clone_into(&mut loaded.path);
    Ok(loaded)
}

/// Checks that this machine has the programs, files and environment variables that the drill names.
fn check_machine(loaded: LoadedDrill) -> Result<LoadedDrill, DrillLoadError> {
    let mut found = commands::machine_problems(&loaded.drill);
    found.extend(crate::probe::machine_problems(&loaded.drill));
    if found.is_empty() {
        return Ok(loaded);
    }
    Err(DrillLoadError::Invalid {
        problems: TomlLocator::new(&loaded.text).problems(found),
        path: loaded.path,
    })
}

/// Like [`load`], but parses `text` and does not look for the files of probes and commands.
pub fn parse(path: &Path, text: String) -> Result<LoadedDrill, DrillLoadError> {
    let invalid = |problems| DrillLoadError::Invalid {
        path: path.to_owned(),
        problems,
    };
    let locator = TomlLocator::new(&text);
    let file = toml::from_str::<toml::Table>(&text).ok();
    let schema_problems = file.as_ref().map(|file| shape::problems(file, &SCHEMA));
    if let Some(found) = schema_problems.filter(|found| !found.is_empty()) {
        return Err(invalid(locator.problems(found)));
    }
    let table = file.as_ref().and_then(|file| file.get("workload")?.as_table());
    if let Some(Err(found)) = table.cloned().map(DrillWorkload::read) {
        return Err(invalid(locator.problems(workload::in_drill(found))));
    }
    let mut drill: Drill = toml::from_str(&text).map_err(|error| {
        let at = error.span().map(|span| span.start);
        invalid(vec![FileValidationError {
            line: at.map_or(1, |at| line_of(&text, at)),
            key: at.and_then(|at| locator.key_at(at)).unwrap_or_default(),
            reason: error.message().lines().collect::<Vec<_>>().join("; "),
        }])
    })?;
    // A drill that is read from a pipe has no directory of its own.
    let parent = path
        .parent()
        .filter(|_| path.is_file() && !path.starts_with("/dev/stdin"));
    drill.dir = std::env::current_dir()
        .unwrap_or_default()
        .join(parent.unwrap_or(Path::new("")));
    drill.file = drill.dir.join(path.file_name().unwrap_or_default());
    let file = file.unwrap_or_default();
    let has_fault_phase = file.get("phases").is_some_and(|phases| phases.get("faults").is_some());
    if !has_fault_phase {
        drill.phases.faults = drill.required_fault_phase().min(FAULT_PHASE_MAX);
    }
    let mut found = check::problems(&drill);
    let implausible = locator.implausible_numbers().into_iter();
    found.extend(implausible.filter(|(key, _)| key.starts_with("workload.")));
    if !found.is_empty() {
        return Err(invalid(locator.problems(found)));
    }
    drill.warnings = warnings::of_file(&drill, &file);
    let (given, required) = (drill.phases.faults, drill.required_fault_phase());
    if required > given {
        drill.phases.faults = required;
        let text = format!("phases.faults is extended from {given} to {required}, so that no fault is cut short");
        drill.warnings.push(text);
    }
    Ok(LoadedDrill {
        path: path.to_owned(),
        text,
        drill,
    })
}

static SCHEMA: LazyLock<serde_json::Value> = LazyLock::new(|| schemars::schema_for!(Drill).to_value());

impl Drill {
    /// The length of the fault phase, extended until the last scheduled fault has ended.
    fn required_fault_phase(&self) -> HumanDuration {
        let ends = self.fault.iter().map(|fault| fault.last_start() + fault.length.0);
        HumanDuration(ends.fold(self.phases.faults.0, Duration::max))
    }

    /// Shortens the drill by scaling down its phases, and the times of its faults, jobs and fleets.
    pub fn shorten(&mut self) {
        self.shorten_to(BRIEF_FAULT_PHASE);
    }

    /// Like [`Drill::shorten`], for a fault phase of at most `length`.
    pub fn shorten_to(&mut self, length: Duration) {
        let scale = (length.as_secs_f64() / self.phases.faults.as_secs_f64()).min(1.0);
        let shrink = |span: &mut HumanDuration| span.0 = span.0.mul_f64(scale).max(Duration::from_millis(500));
        shrink(&mut self.phases.faults);
        let (ramp, steady) = (self.phases.ramp.0, self.phases.steady.0);
        self.phases.steady.0 = steady.min(Duration::from_secs(4));
        let steady_scale = self.phases.steady.0.div_duration_f64(steady);
        self.workload.reschedule(|time| {
            let in_steady = time.saturating_sub(ramp).min(steady).mul_f64(steady_scale);
            time.min(ramp) + in_steady + time.saturating_sub(ramp + steady).mul_f64(scale)
        });
        for fault in &mut self.fault {
            shrink(&mut fault.at);
            fault.spread.0 = fault.spread.0.mul_f64(scale);
            shrink(&mut fault.length);
            shrink(&mut fault.every);
        }
        if let Some(nemesis) = &mut self.nemesis {
            shrink(&mut nemesis.mean_between);
            shrink(&mut nemesis.mean_length);
        }
        self.phases.faults = self.required_fault_phase();
    }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
