//! Loads and validates scenario files, and reports each error with its line and key.

pub mod check;
pub mod from_model;
pub mod limits;
pub mod locate;
pub mod messages;
mod model;
mod overrides;
pub mod shape;
mod span;
mod starter;
pub mod text;

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

pub use from_model::scenario_from_model;
pub use model::{
    AbortOn, CredentialsSpec, DeviceProtocol, GeneratorSettings, HistoryRetention, KeyPresentation, LoadPhase,
    LoadPhaseKind, LoadScenario, LoopMode, OperatorSettings, ReplaySpec, RunThresholds, ScenarioAudit, ScenarioFleet,
    ScenarioJob, ScenarioTarget, ScenarioTls, ScopedThresholds, TargetKind, WindowOverflow,
};
pub use overrides::ScenarioOverrides;
pub use span::{HumanDuration, ParseDurationError};
pub use starter::{STARTER, STARTERS};

use crate::credentials::{FleetCredentials, SimDeviceKey};
use crate::profiles::{self, DeviceProfile};
use crate::trace::{self, ReplayTrace};
use locate::TomlLocator;

/// A validated scenario with all the files that it references.
#[derive(Clone, Debug)]
pub struct LoadedScenario {
    pub path: PathBuf,
    pub text: String,
    pub scenario: LoadScenario,
    /// Every profile that a fleet uses, built-in or custom.
    pub profiles: BTreeMap<String, DeviceProfile>,
    /// Replayed traces, by fleet index.
    pub traces: BTreeMap<usize, ReplayTrace>,
    /// Credentials, by fleet index.
    pub credentials: BTreeMap<usize, FleetCredentials>,
    pub descriptors: messages::DescriptorSets,
    /// The group key of the fleets without credentials, if the run created their devices.
    pub generated_key: Option<SimDeviceKey>,
}

/// A validation error in a file.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct FileValidationError {
    pub line: usize,
    pub key: String,
    pub reason: String,
}

impl FileValidationError {
    /// Creates an error that applies to the entire file.
    pub fn for_file(reason: String) -> Self {
        Self {
            line: 1,
            key: String::new(),
            reason,
        }
    }
}

impl fmt::Display for FileValidationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.key.as_str() {
            "" => write!(f, "{}: {}", self.line, self.reason),
            key => write!(f, "{}: {key}: {}", self.line, self.reason),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ScenarioLoadError {
    /// The file cannot be read.
    #[error("failed to read {path}: {source}")]
    Unreadable {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// The scenario is invalid. Line numbers refer to the file.
    #[error("{}", lines(path, problems))]
    Invalid {
        path: PathBuf,
        problems: Vec<FileValidationError>,
    },
}

fn lines(path: &Path, problems: &[FileValidationError]) -> String {
    let line = |problem: &FileValidationError| format!("{}:{problem}", path.display());
    let mut lines: Vec<String> = problems.iter().map(line).collect();
    if problems.len() >= shape::ERRORS_MAX {
        lines.push("further errors are omitted".to_owned());
    }
    lines.join("\n")
}

/// Reads and validates a scenario, its custom profiles and its traces.
pub fn load(path: &Path) -> Result<LoadedScenario, ScenarioLoadError> {
    parse(path, contents(path)?)
}

/// Reloads a scenario from new text, reusing the traces and credentials already read.
pub fn reload_with_text(loaded: LoadedScenario, text: String) -> Result<LoadedScenario, ScenarioLoadError> {
    let reloaded = read(
        &loaded.path,
        text,
        ReferencedFiles::Known(loaded.traces, loaded.credentials),
    )?;
    Ok(LoadedScenario {
        descriptors: loaded.descriptors,
        ..reloaded
    })
}

/// Loads the scenario of a past run without its credentials and traces, which may no longer exist.
pub fn load_without_files(path: &Path) -> Result<LoadedScenario, ScenarioLoadError> {
    read(
        path,
        contents(path)?,
        ReferencedFiles::Known(BTreeMap::new(), BTreeMap::new()),
    )
}

/// Parses a scenario from another host. Reads no file or environment variable that it names.
pub(crate) fn parse_without_files(text: String) -> Result<LoadedScenario, ScenarioLoadError> {
    read(
        Path::new("scenario"),
        text,
        ReferencedFiles::Known(BTreeMap::new(), BTreeMap::new()),
    )
}

fn contents(path: &Path) -> Result<String, ScenarioLoadError> {
    text::read(path, limits::FILE_BYTES_MAX).map_err(|source| match source.kind() {
        std::io::ErrorKind::InvalidData => ScenarioLoadError::Invalid {
            path: path.to_owned(),
            problems: vec![FileValidationError::for_file(source.to_string())],
        },
        _ => ScenarioLoadError::Unreadable {
            path: path.to_owned(),
            source,
        },
    })
}

/// Whether the referenced files must be read or are already loaded.
enum ReferencedFiles {
    Read,
    Known(BTreeMap<usize, ReplayTrace>, BTreeMap<usize, FleetCredentials>),
}

/// Like [`load`], but from text. `path` is used in messages and to locate traces.
pub fn parse(path: &Path, text: String) -> Result<LoadedScenario, ScenarioLoadError> {
    read(path, text, ReferencedFiles::Read)
}

fn read(path: &Path, text: String, files: ReferencedFiles) -> Result<LoadedScenario, ScenarioLoadError> {
    let locator = TomlLocator::new(&text);
    let invalid = |problems| ScenarioLoadError::Invalid {
        path: path.to_owned(),
        problems,
    };
    let schema_errors = toml::from_str(&text).map(|document| shape::problems(&document, &SCHEMA));
    if let Some(found) = schema_errors.ok().filter(|found| !found.is_empty()) {
        return Err(invalid(locator.problems(found)));
    }
    let scenario: LoadScenario =
        toml::from_str(&text).map_err(|error| invalid(vec![syntax_error(&text, &locator, &error)]))?;
    // Range errors come first because they are more specific than the check for implausible values.
    let mut found = check::problems(&scenario);
    found.extend(locator.implausible_numbers());
    let reads_files = matches!(files, ReferencedFiles::Read);
    let (traces, credentials) = match files {
        ReferencedFiles::Known(traces, credentials) => (traces, credentials),
        ReferencedFiles::Read => read_referenced_files(path, &scenario, &mut found),
    };
    if !found.is_empty() {
        return Err(invalid(locator.problems(found)));
    }
    let mut profiles = profiles::builtin_profiles();
    profiles.extend(scenario.profile.clone());
    profiles.retain(|name, _| scenario.fleet.iter().any(|fleet| fleet.profile == *name));
    let mut loaded = LoadedScenario {
        path: path.to_owned(),
        text: text.clone(),
        scenario,
        profiles,
        traces,
        credentials,
        descriptors: BTreeMap::new(),
        generated_key: None,
    };
    if reads_files {
        found = messages::load_descriptors(&mut loaded);
    }
    if !found.is_empty() {
        return Err(invalid(locator.problems(found)));
    }
    Ok(loaded)
}

/// Reads the fleets' traces and credentials. A trace shared by several fleets is read once.
fn read_referenced_files(
    path: &Path,
    scenario: &LoadScenario,
    found: &mut Vec<check::KeyedError>,
) -> (BTreeMap<usize, ReplayTrace>, BTreeMap<usize, FleetCredentials>) {
    let (mut traces, mut credentials) = (BTreeMap::new(), BTreeMap::new());
    let base = path.parent().unwrap_or(Path::new("."));
    for (at, fleet) in scenario.fleet.iter().enumerate().take(limits::FLEETS_MAX) {
        match FleetCredentials::of_fleet(fleet, base) {
            Ok(loaded) => credentials.extend(loaded.map(|loaded| (at, loaded))),
            Err((key, reason)) => found.push((format!("fleet[{at}]{key}"), reason)),
        }
    }
    let mut known: BTreeMap<(&str, Option<trace::TraceTimeFormat>), usize> = BTreeMap::new();
    for (at, fleet) in scenario.fleet.iter().enumerate().take(limits::FLEETS_MAX) {
        let Some(replay) = &fleet.replay else { continue };
        let key = format!("fleet[{at}].replay.file");
        if let Some(same) = known.get(&(replay.file.as_str(), replay.time)) {
            if let Some(trace) = traces.get(same).cloned() {
                traces.insert(at, trace);
            }
            continue;
        }
        known.insert((replay.file.as_str(), replay.time), at);
        let file = base.join(&replay.file);
        match trace::read(&file, replay.time) {
            Ok(trace) => drop(traces.insert(at, trace)),
            Err(error) => found.push((key, format!("{}: {error}", file.display()))),
        }
    }
    (traces, credentials)
}

fn syntax_error(text: &str, locator: &TomlLocator<'_>, error: &toml::de::Error) -> FileValidationError {
    let offset = error.span().map(|span| span.start);
    let key = offset.and_then(|at| locator.key_at(at).or_else(|| locate::key_by_text(text, at)));
    let message = error.message().lines().collect::<Vec<_>>().join("; ");
    let reason = if message.contains("as i128") {
        "is an integer far out of range".to_owned()
    } else {
        message + &offset.and_then(|at| suggest_fix(text, at)).unwrap_or_default()
    };
    match key.as_ref().and_then(|key| offending_key(text, locator, key, error)) {
        Some(key) => FileValidationError {
            line: locator.line(&key),
            key,
            reason,
        },
        None => FileValidationError {
            line: offset.map_or(1, |at| locate::line_of(text, at)),
            key: key.unwrap_or_default(),
            reason,
        },
    }
}

/// When an entire table is rejected, as happens for tables with a `kind`, finds the key whose removal changes the
/// error.
fn offending_key(text: &str, locator: &TomlLocator<'_>, table: &str, error: &toml::de::Error) -> Option<String> {
    // Removing keys cannot locate a missing field. Large files are skipped because each key requires a full parse.
    if error.message().starts_with("missing field") || text.len() > 64 * 1024 {
        return None;
    }
    let causes_error = |key: &String| {
        let rest = locate::without_key(text, key).map(|rest| toml::from_str::<LoadScenario>(&rest));
        rest.is_some_and(|read| read.err().is_none_or(|other| other.message() != error.message()))
    };
    let keys = locator.children(table).into_iter();
    keys.filter(|key| !key.ends_with(".kind")).find(causes_error)
}

/// Suggests the correct spelling of the value at a TOML syntax error.
fn suggest_fix(text: &str, offset: usize) -> Option<String> {
    let line = text.lines().nth(locate::line_of(text, offset) - 1)?;
    if line.contains(['“', '”', '„', '‘', '’']) {
        return Some("; write straight quotes, not curly ones".to_owned());
    }
    let value = line.split_once('=')?.1.split('#').next()?.trim();
    let number = shape::number(value).filter(|number| number != value);
    let suggestion = shape::parse_boolean(value).map(str::to_owned).or(number);
    let suggestion = suggestion.or_else(|| value.parse::<HumanDuration>().ok().map(|_| format!("{value:?}")));
    suggestion.map(|suggestion| format!("; write {suggestion}"))
}

/// The JSON schema of scenario files, for editors.
pub fn schema() -> serde_json::Value {
    schemars::schema_for!(LoadScenario).to_value()
}

static SCHEMA: LazyLock<serde_json::Value> = LazyLock::new(schema);

impl LoadedScenario {
    pub fn profile(&self, fleet: usize) -> &DeviceProfile {
        &self.profiles[&self.scenario.fleet[fleet].profile]
    }

    /// Converts scenario time to real time, in µs.
    pub fn real_us(&self, scenario_us: u64) -> u64 {
        (scenario_us as f64 / self.scenario.compression) as u64
    }

    /// A fleet's message rate per second of real time, at factor 1.
    pub fn rate(&self, fleet: usize) -> f64 {
        let spec = &self.scenario.fleet[fleet];
        let (Some(trace), Some(replay)) = (self.traces.get(&fleet), &spec.replay) else {
            return check::fleet_rate(spec, self.profile(fleet)) * self.scenario.compression;
        };
        let seconds = (trace.length_us as f64 / 1e6).max(1.0);
        trace.rows_of(spec.count) as f64 / seconds * replay.speed * self.scenario.compression
    }

    /// Notes about the traces to show before they are replayed.
    pub fn notes(&self) -> Vec<String> {
        let mut notes = check::ineffective_thresholds(&self.scenario);
        notes.extend(check::message_notes(self));
        for (at, trace) in &self.traces {
            let fleet = &self.scenario.fleet[*at];
            let file = fleet.replay.as_ref().map_or("", |replay| replay.file.as_str());
            notes.extend(trace.summary.notes.iter().map(|note| format!("{file}: {note}")));
            if (fleet.count as usize) < trace.series.len() {
                notes.push(format!(
                    "{file}: has {} devices, but fleet {:?} replays only the first {}",
                    trace.series.len(),
                    fleet.name,
                    fleet.count
                ));
            }
            let length: f64 = self
                .scenario
                .phase
                .iter()
                .map(|phase| phase.duration.as_secs_f64())
                .sum();
            let speed = fleet.replay.as_ref().map_or(1.0, |replay| replay.speed);
            let seconds = trace.length_us as f64 / 1e6 / speed;
            if seconds > length {
                notes.push(format!(
                    "{file}: lasts {seconds:.0} s, but the phases end after {length:.0} s; later messages are not sent"
                ));
            }
        }
        notes
    }

    /// Converts real time to scenario time, in µs.
    pub fn scenario_us(&self, real_us: u64) -> u64 {
        (real_us as f64 * self.scenario.compression) as u64
    }
}

#[cfg(test)]
mod tests;
