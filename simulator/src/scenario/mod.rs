//! Loads and validates scenario files, and reports each error with its line and key.
//!
//! [`LoadedScenario`] is the one description of a load. Command-line options, drills and capacity searches change its
//! typed form and validate it again. The text that is stored or sent to workers is generated from it.

pub mod check;
pub mod document;
pub mod from_model;
pub mod limits;
pub mod locate;
pub mod messages;
mod model;
mod overrides;
mod resize;
mod scrub;
pub mod secrets;
pub mod shape;
mod span;
mod starter;
pub mod text;

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

pub use check::IgnoredKey;
pub use from_model::scenario_from_model;
pub use model::{
    AbortOn, CredentialsSpec, DeviceProtocol, GeneratorSettings, HistoryRetention, KeyPresentation, LoadPhase,
    LoadPhaseKind, LoadScenario, LoopMode, OperatorSettings, ReplaySpec, RunThresholds, ScenarioAudit, ScenarioFleet,
    ScenarioJob, ScenarioTarget, ScenarioTls, ScopedThresholds, TargetKind, WindowOverflow,
};
pub use overrides::ScenarioOverrides;
pub use span::{HumanDuration, ParseDurationError};
pub use starter::{without_file, STARTER, STARTERS};

use crate::credentials::{FleetCredentials, SimDeviceKey};
use crate::profiles::{self, DeviceProfile};
use crate::trace::{self, ReplayTrace};
use locate::TomlLocator;

/// A validated scenario with all the files that it references.
#[derive(Clone, Debug)]
pub struct LoadedScenario {
    pub path: PathBuf,
    /// The text of the file, for the line numbers of errors.
    source: String,
    /// All its paths are absolute.
    pub scenario: LoadScenario,
    /// The keys that were removed or changed after the file was read.
    pub ignored: Vec<IgnoredKey>,
    /// Every profile that a fleet uses, built-in or custom.
    pub profiles: BTreeMap<String, DeviceProfile>,
    /// Replayed traces, by fleet index.
    pub traces: BTreeMap<usize, ReplayTrace>,
    /// Credentials, by fleet index.
    pub credentials: BTreeMap<usize, FleetCredentials>,
    pub descriptors: messages::DescriptorSets,
    /// The group key of the fleets without credentials, if the run created their devices.
    pub generated_key: Option<SimDeviceKey>,
    /// The test run that owns what the controller creates, if the cluster records one.
    pub test_run: Option<crate::target::test_run::TestRunRef>,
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

/// Loads the scenario of a past run without its credentials and traces, which may no longer exist.
pub fn load_without_files(path: &Path) -> Result<LoadedScenario, ScenarioLoadError> {
    read(path, contents(path)?, ReferencedFiles::SecretsOnly)
}

/// Parses a scenario from another host. Reads no file or environment variable that it names.
pub(crate) fn parse_without_files(text: String) -> Result<LoadedScenario, ScenarioLoadError> {
    read(Path::new("scenario"), text, ReferencedFiles::None)
}

/// Loads a scenario that a program has built. Its paths are relative to `base`.
pub fn from_typed(scenario: &LoadScenario, base: &Path) -> Result<LoadedScenario, ScenarioLoadError> {
    assemble(&base.join("scenario"), String::new(), scenario, ReferencedFiles::All)?.validated()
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

/// Which of the files that a scenario references are read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReferencedFiles {
    All,
    /// The file from which a stored scenario takes its secrets, if it still exists.
    SecretsOnly,
    None,
}

/// Like [`load`], but from text. `path` is used in messages and to locate traces.
pub fn parse(path: &Path, text: String) -> Result<LoadedScenario, ScenarioLoadError> {
    read(path, text, ReferencedFiles::All)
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
    let mut loaded = assemble(path, text, &scenario, files)?;
    // Only the file can contradict itself; `--tenant` overrides the key on purpose.
    if scenario.target.temporary_tenant && !crate::target::tenancy::wants_temporary_tenant(&scenario) {
        let reason = "every fleet has a tenant, of its own or from target.tenant";
        loaded.ignored.push(IgnoredKey::new("target.temporary_tenant", reason));
    }
    Ok(loaded)
}

/// Resolves the paths and secrets of a scenario, validates it, and reads its files.
fn assemble(
    path: &Path,
    source: String,
    scenario: &LoadScenario,
    files: ReferencedFiles,
) -> Result<LoadedScenario, ScenarioLoadError> {
    // Range errors come first because they are more specific than the check for implausible values.
    let mut found = check::problems(scenario);
    found.extend(TomlLocator::new(&source).implausible_numbers());
    let mut loaded = LoadedScenario {
        path: path.to_owned(),
        source,
        scenario: scenario.clone(),
        ignored: Vec::new(),
        profiles: BTreeMap::new(),
        traces: BTreeMap::new(),
        credentials: BTreeMap::new(),
        descriptors: BTreeMap::new(),
        generated_key: None,
        test_run: None,
    };
    if found.is_empty() && files != ReferencedFiles::None {
        let mut resolved = document::of(scenario);
        // A scenario that is read from a pipe has no directory of its own.
        let is_pipe = path == Path::new("/dev/stdin") || path.starts_with("/dev/fd");
        let base = path.parent().filter(|_| !is_pipe);
        document::resolve_paths(&mut resolved, base.unwrap_or(Path::new("")));
        let missing = secrets::restore(&mut resolved, path, &loaded.source);
        if files == ReferencedFiles::All {
            found.extend(missing);
        }
        match serde_json::from_value(resolved) {
            Ok(resolved) => loaded.scenario = resolved,
            Err(error) => found.push((String::new(), error.to_string())),
        }
    }
    if files == ReferencedFiles::All {
        (loaded.traces, loaded.credentials) = read_referenced_files(path, &loaded.scenario, &mut found);
    }
    let mut loaded = loaded.finish(found)?;
    if files == ReferencedFiles::All {
        let found = messages::load_descriptors(&mut loaded);
        return loaded.finish(found);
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

pub static SCHEMA: LazyLock<serde_json::Value> = LazyLock::new(schema);

impl LoadedScenario {
    /// Validates the scenario after a change. Fleets must keep their indexes, traces and credentials.
    pub fn validated(mut self) -> Result<Self, ScenarioLoadError> {
        let mut found = check::problems(&self.scenario);
        // The rows of a passwords file are assigned by the numbers of the devices, which may have changed.
        for (at, credentials) in &mut self.credentials {
            let fleet = &self.scenario.fleet[*at];
            if found.is_empty()
                && fleet
                    .credentials
                    .as_ref()
                    .is_some_and(|with| with.passwords_file.is_some())
            {
                match FleetCredentials::of_fleet(fleet, Path::new("")) {
                    Ok(Some(current)) => *credentials = current,
                    Ok(None) => {}
                    Err((key, reason)) => found.push((format!("fleet[{at}]{key}"), reason)),
                }
            }
        }
        if found.is_empty() {
            found = crate::credentials::login_problems(&self.scenario, &self.credentials);
        }
        self.finish(found)
    }

    fn finish(mut self, found: Vec<check::KeyedError>) -> Result<Self, ScenarioLoadError> {
        if !found.is_empty() {
            return Err(self.invalid(found));
        }
        let scenario = &mut self.scenario;
        // TOML has no larger integers.
        if scenario.seed > i64::MAX as u64 {
            scenario.seed = i64::MAX as u64;
            let text = format!("was lowered to its maximum, {}", scenario.seed);
            self.ignored.push(IgnoredKey::adjusted("seed", text));
        }
        self.profiles = profiles::builtin_profiles();
        self.profiles.extend(scenario.profile.clone());
        self.profiles
            .retain(|name, _| scenario.fleet.iter().any(|fleet| fleet.profile == *name));
        Ok(self)
    }

    fn invalid(&self, found: Vec<check::KeyedError>) -> ScenarioLoadError {
        ScenarioLoadError::Invalid {
            path: self.path.clone(),
            problems: TomlLocator::new(&self.source).problems(found),
        }
    }

    /// The scenario as TOML, including its secrets.
    pub fn to_toml(&self) -> String {
        document::to_toml(document::of(&self.scenario))
    }

    /// Writes the scenario to `file`, without its secrets.
    pub fn store(&self, file: &Path) -> std::io::Result<()> {
        std::fs::write(file, secrets::stored_text(self, file))
    }

    /// Whether the factors of the phases change the rate of any fleet.
    pub fn follows_phases(&self) -> bool {
        let mut fleets = self.scenario.fleet.iter().enumerate();
        fleets.any(|(at, fleet)| fleet.replay.is_none() && self.profile(at).stream.iter().any(|stream| !stream.align))
    }

    /// Whether a fleet sends messages that the server acknowledges.
    pub fn is_acknowledged(&self, fleet: usize) -> bool {
        let (spec, profile) = (&self.scenario.fleet[fleet], self.profile(fleet));
        spec.qos.unwrap_or(profile.qos) > 0 && (spec.replay.is_some() || !profile.stream.is_empty())
    }

    /// Whether a fleet sends each message once, with QoS 2.
    pub fn publishes_exactly_once(&self, fleet: usize) -> bool {
        let (spec, profile) = (&self.scenario.fleet[fleet], self.profile(fleet));
        spec.qos.unwrap_or(profile.qos) == 2
            && spec
                .protocols
                .get(&DeviceProtocol::Http)
                .is_none_or(|weight| *weight == 0)
            && profile.stream.iter().all(|stream| stream.duplicate_every == 0)
    }

    /// Whether a fleet sends at its [`Self::rate`] for the whole run, apart from the factors of the phases.
    pub fn has_constant_rate(&self, fleet: usize) -> bool {
        let (spec, profile) = (&self.scenario.fleet[fleet], self.profile(fleet));
        let is_fixed = |stream: &profiles::StreamProfile| {
            matches!(
                stream.spread,
                profiles::IntervalSpread::Fixed | profiles::IntervalSpread::Even
            ) && !stream.align
                && stream.by.is_none()
                && stream.intervals.is_empty()
        };
        let is_steered = profile.twin.as_ref().is_some_and(|twin| !twin.obey.is_empty());
        let pauses = profile.connectivity.is_some() || profile.firmware.is_some() || profile.misbehave.is_some();
        let is_scheduled = self.scenario.run.mode == LoopMode::Open && spec.replay.is_none();
        is_scheduled
            && spec.joins.or(spec.leaves).is_none()
            && !is_steered
            && !pauses
            && profile.stream.iter().all(is_fixed)
    }

    /// The keys that are not honoured as written.
    pub fn ignored_keys(&self) -> Vec<IgnoredKey> {
        [self.ignored.clone(), check::ineffective_keys(self)].concat()
    }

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

    /// Warnings about keys and traces, which `check`, the start of a run and its results show.
    pub fn notes(&self) -> Vec<String> {
        let mut notes = Vec::from_iter(self.ignored_keys().iter().map(IgnoredKey::to_string));
        notes.extend(check::ineffective_thresholds(self));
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
