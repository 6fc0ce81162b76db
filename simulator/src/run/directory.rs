//! The directory of a run: what lies where.
//!
//! ```text
//! DIR/scenario.toml   as it was run
//!     run.json        who, when, against what, what happened; rewritten as the run goes on
//!     windows.jsonl   counts and latencies per window of time
//!     nodes.jsonl     what /metrics of each node said
//!     history/        every operation
//!     jobs.json       jobs that were begun, and what was seen of them
//!     restored.jsonl  returns of the cluster to a former moment, if somebody noted any
//!     audit.json      what reading back found; not there before it came to its end
//!     report.html report.json junit.xml
//! ```

use std::fmt;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::window::StatsWindow;
use crate::audit::AuditFindings;
use crate::drive::Endpoints;
use crate::plan::curve::PhaseSpan;

#[derive(Clone, Debug)]
pub struct RunDir(pub PathBuf);

/// About a run as a whole. Times are real µs since it began.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RunFile {
    pub name: String,
    pub description: String,
    pub version: String,
    /// Names the run in message ids; each resumption adds one.
    pub runs: Vec<u32>,
    pub seed: u64,
    /// `open` or `closed`.
    pub loop_mode: String,
    pub target: String,
    pub endpoints: Endpoints,
    pub begin_unix_us: u64,
    /// When the first device may have been registered for it; 0: not known.
    #[serde(default)]
    pub prepared_unix_us: u64,
    pub compression: f64,
    pub planned_us: u64,
    /// When sending ended, and when the last answer was in or given up.
    pub sending_ended_us: Option<u64>,
    pub ended_us: Option<u64>,
    pub phases: Vec<PhaseSpan>,
    pub devices: u32,
    pub workers: u16,
    pub threads: u16,
    /// How many were connected when sending ended.
    pub connected_at_end: u32,
    /// What happened meanwhile: stops, failures, faults that somebody told of.
    pub notes: Vec<RunNote>,
    /// Why the run says less than it should, if it does.
    pub incomplete: Option<String>,
    /// The threshold that ended it before its time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aborted: Option<String>,
    /// Where the generator ran.
    #[serde(default)]
    pub machine: GeneratorMachine,
    /// What the target said of its build, where it says so.
    #[serde(default)]
    pub target_version: String,
    /// CPU time of the generator, all workers. µs.
    pub cpu_us: u64,
    /// What samples during the run found, if there were any.
    #[serde(default)]
    pub samples: Option<AuditFindings>,
}

/// A machine in a few words; empty where nothing is known.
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
    /// For stretches, such as a fault, its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_us: Option<u64>,
    pub text: String,
}

impl RunFile {
    /// Whether the run came to its planned end.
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

    /// Makes the directory for a new run.
    ///
    /// # Errors
    /// It holds a run already, or cannot be made.
    pub fn create(&self, scenario: &str) -> io::Result<()> {
        if self.file("run.json").exists() {
            let message = format!(
                "{} holds a run already; name another --out, or resume it",
                self.0.display()
            );
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, message));
        }
        fs::create_dir_all(&self.0)?;
        fs::write(self.file("scenario.toml"), scenario)
    }

    /// Replaces a file as a whole, so that a reader never sees half of it.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let next = self.file(&format!("{name}.new"));
        fs::write(&next, bytes)?;
        fs::rename(next, self.file(name))
    }

    /// # Errors
    /// As [`RunDir::write`].
    pub fn write_json(&self, name: &str, value: &impl Serialize) -> io::Result<()> {
        let mut bytes = serde_json::to_vec_pretty(value).map_err(io::Error::other)?;
        bytes.push(b'\n');
        self.write(name, &bytes)
    }

    /// Removes a file, if it is there.
    ///
    /// # Errors
    /// It stays.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.file(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }

    /// # Errors
    /// It is not there, or holds something else.
    pub fn read_json<T: DeserializeOwned>(&self, name: &str) -> io::Result<T> {
        let bytes = fs::read(self.file(name))?;
        serde_json::from_slice(&bytes).map_err(io::Error::other)
    }

    /// The windows written so far. A torn last line is left out.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn windows(&self) -> io::Result<Vec<StatsWindow>> {
        read_lines(&self.file("windows.jsonl"))
    }
}

/// Appends JSON, a line at a time.
pub struct JsonLinesWriter(File);

impl JsonLinesWriter {
    /// # Errors
    /// The file cannot be opened.
    pub fn append(path: &Path) -> io::Result<Self> {
        Ok(Self(File::options().create(true).append(true).open(path)?))
    }

    /// # Errors
    /// The line cannot be written.
    pub fn write_line(&mut self, value: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(value).map_err(io::Error::other)?;
        line.push(b'\n');
        self.0.write_all(&line)
    }
}

/// Every line that is whole. One that is not, at the end of a crash, is left out.
///
/// # Errors
/// The file cannot be read.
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
