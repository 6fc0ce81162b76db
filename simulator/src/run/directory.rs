//! The layout of a run directory.
//!
//! ```text
//! DIR/scenario.toml   the scenario as it was run, without its secrets
//!     run.json        run metadata and events; rewritten during the run
//!     windows.jsonl   counts and latencies per time window
//!     nodes.jsonl     samples of each node's /metrics
//!     history/        every operation
//!     jobs.json       started jobs and their observed state
//!     consumers.json  results of the consumers, if there are any
//!     restored.jsonl  restores of the cluster, if any were recorded
//!     audit.json      audit findings; written when the audit completes
//!     report.html report.json junit.xml
//! ```

use std::fmt;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::distributed::LoadAgentSummary;
use super::interruption::RunInterruptions;
use super::window::StatsWindow;
use crate::audit::AuditFindings;
use crate::drive::Endpoints;
use crate::plan::curve::PhaseSpan;
use crate::scenario::LoadedScenario;

#[derive(Clone, Debug)]
pub struct RunDir(pub PathBuf);

/// The contents of `run.json`. Times are real µs since the start of the run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RunFile {
    pub name: String,
    pub description: String,
    pub version: String,
    /// Run IDs used in message IDs; each resumption adds one.
    pub runs: Vec<u32>,
    pub seed: u64,
    /// `open` or `closed`.
    pub loop_mode: String,
    pub target: String,
    pub endpoints: Endpoints,
    pub begin_unix_us: u64,
    /// Earliest time at which a device may have been registered for the run; 0 if unknown.
    #[serde(default)]
    pub prepared_unix_us: u64,
    pub compression: f64,
    pub planned_us: u64,
    /// Time at which sending ended. `ended_us` is when the last response arrived or was abandoned.
    pub sending_ended_us: Option<u64>,
    pub ended_us: Option<u64>,
    pub phases: Vec<PhaseSpan>,
    pub devices: u32,
    pub workers: u16,
    pub threads: u16,
    /// Number of devices connected when sending ended.
    pub connected_at_end: u32,
    /// For each fleet, the lowest number of subscribed devices that must receive each of its messages.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fan_out: Vec<u32>,
    /// Events during the run: stops, failures and reported faults.
    pub notes: Vec<RunNote>,
    /// Warnings about the scenario, such as keys that had no effect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scenario_warnings: Vec<String>,
    /// The reason why the run is incomplete, if so.
    pub incomplete: Option<String>,
    /// `None` unless the run was resumed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interruptions: Option<RunInterruptions>,
    /// The threshold that aborted the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aborted: Option<String>,
    /// The machine on which the generator ran.
    #[serde(default)]
    pub machine: GeneratorMachine,
    /// The agents that generated the load; empty for a local run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub agents: Vec<LoadAgentSummary>,
    /// The version that the target reported, if any.
    #[serde(default)]
    pub target_version: String,
    /// CPU time of all generator workers, in µs.
    pub cpu_us: u64,
    /// Findings of sampled audits during the run, if any.
    #[serde(default)]
    pub samples: Option<AuditFindings>,
}

/// A short description of a machine; empty if unknown.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GeneratorMachine {
    pub host: String,
    pub processors: usize,
    pub memory_mib: u64,
    pub kernel: String,
}

impl fmt::Display for GeneratorMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.processors {
            0 => Ok(()),
            processors => write!(
                f,
                "{}, {processors} processors, {} MiB, Linux {}",
                self.host, self.memory_mib, self.kernel
            ),
        }
    }
}

impl GeneratorMachine {
    pub fn detect() -> Self {
        let line = |path: &str| fs::read_to_string(path).unwrap_or_default().trim().to_owned();
        let memory = line("/proc/meminfo");
        let kib = memory.split_whitespace().nth(1).and_then(|kib| kib.parse::<u64>().ok());
        Self {
            host: line("/proc/sys/kernel/hostname"),
            processors: std::thread::available_parallelism().map_or(0, usize::from),
            memory_mib: kib.unwrap_or(0) / 1_024,
            kernel: line("/proc/sys/kernel/osrelease"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunNote {
    pub at_us: u64,
    /// End time, for events with a duration such as faults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_us: Option<u64>,
    pub text: String,
}

impl RunFile {
    /// Whether the last operations of some devices are unknown because their agent was lost.
    pub fn has_lost_agent(&self) -> bool {
        self.agents.iter().any(|agent| agent.lost)
    }

    /// Whether the run reached its planned end.
    pub fn is_complete(&self) -> bool {
        self.ended_us.is_some() && self.incomplete.is_none() && self.aborted.is_none()
    }
}

impl RunDir {
    pub fn history(&self) -> PathBuf {
        self.0.join("history")
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Creates the directory for a new run.
    ///
    /// # Errors
    /// Fails if it already contains a run or cannot be created.
    pub fn create(&self, scenario: &LoadedScenario) -> io::Result<()> {
        if self.file("run.json").exists() {
            let message = format!(
                "{} already contains a run; use another --out, or resume it",
                self.0.display()
            );
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, message));
        }
        fs::create_dir_all(&self.0)?;
        scenario.store(&self.file("scenario.toml"))
    }

    /// Replaces a file atomically.
    pub fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let next = self.file(&format!("{name}.new"));
        fs::write(&next, bytes)?;
        fs::rename(next, self.file(name))
    }

    pub fn write_json(&self, name: &str, value: &impl Serialize) -> io::Result<()> {
        let mut bytes = serde_json::to_vec_pretty(value).map_err(io::Error::other)?;
        bytes.push(b'\n');
        self.write(name, &bytes)
    }

    /// Removes a file if it exists.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.file(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }

    pub fn read_json<T: DeserializeOwned>(&self, name: &str) -> io::Result<T> {
        let bytes = fs::read(self.file(name))?;
        serde_json::from_slice(&bytes).map_err(io::Error::other)
    }

    /// Reads the windows written so far, skipping a torn last line.
    pub fn windows(&self) -> io::Result<Vec<StatsWindow>> {
        read_lines(&self.file("windows.jsonl"))
    }
}

/// Appends JSON values to a file, one per line.
pub struct JsonLinesWriter(File);

impl JsonLinesWriter {
    pub fn append(path: &Path) -> io::Result<Self> {
        Ok(Self(File::options().create(true).append(true).open(path)?))
    }

    pub fn write_line(&mut self, value: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(value).map_err(io::Error::other)?;
        line.push(b'\n');
        self.0.write_all(&line)
    }
}

/// Reads a JSON Lines file, skipping invalid lines such as one torn by a crash.
pub fn read_lines<T: DeserializeOwned>(path: &Path) -> io::Result<Vec<T>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let mut found = Vec::new();
    for line in BufReader::new(file).lines() {
        if let Ok(value) = serde_json::from_str(&line?) {
            found.push(value);
        }
    }
    Ok(found)
}
