//! What is known of one run: the files in its folder.
//!
//! The drill's process holds the lock of `running` as its standard input. The kernel releases the lock however the
//! process ends, so any node can tell whether the run goes on.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::{DrillTarget, DrillWish};

const BEGUN: &str = "run.json";
const RUNNING: &str = "running";
const STOPPED: &str = "stopped";
const SAID: &str = "drill.log";
/// The end of what a drill has said.
const SAID_BYTES_MAX: u64 = 32 * 1024;
/// A larger result counts as none.
const RESULT_BYTES_MAX: u64 = 4 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RunState {
    Running,
    /// It was asked to end, and undoes its faults.
    Stopping,
    Stopped,
    Ended,
}

/// One run of a drill.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Run {
    pub id: u64,
    pub drill: String,
    pub on: DrillTarget,
    pub brief: bool,
    pub by: String,
    pub started_at: String,
    pub state: RunState,
    /// `pass`, `violation` or `harness_failure`; null until the end, and where the drill could not begin.
    pub verdict: Option<String>,
}

/// A run with all that it has told.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct RunDetail {
    #[serde(flatten)]
    pub run: Run,
    /// The last lines that the drill has printed.
    pub lines: Vec<String>,
    /// `result.json`; null without a verdict.
    #[schema(value_type = Option<Object>)]
    pub result: Option<Value>,
}

/// Written once, when the process is there.
#[derive(Serialize, Deserialize)]
pub struct Begun {
    pub wish: DrillWish,
    pub by: String,
    pub at: String,
    pub pid: u32,
}

#[derive(Clone, Debug)]
pub struct Folder {
    pub id: u64,
    pub path: PathBuf,
}

impl Folder {
    pub fn at(dir: &Path, id: u64) -> Self {
        let path = dir.join(id.to_string());
        Self { id, path }
    }

    /// Makes the folder. Returns what the process has to hold while it runs, and where it prints.
    pub fn make(&self) -> io::Result<(File, File)> {
        fs::create_dir(&self.path)?;
        let running = File::create(self.path.join(RUNNING))?;
        running.lock()?;
        Ok((running, File::create(self.path.join(SAID))?))
    }

    pub fn remove(&self) -> io::Result<()> {
        fs::remove_dir_all(&self.path)
    }

    pub fn note_begun(&self, begun: &Begun) -> io::Result<()> {
        fs::write(self.path.join(BEGUN), serde_json::to_vec(begun)?)
    }

    pub fn begun(&self) -> Option<Begun> {
        serde_json::from_slice(&fs::read(self.path.join(BEGUN)).ok()?).ok()
    }

    pub fn note_stopped(&self) -> io::Result<()> {
        File::create(self.path.join(STOPPED)).map(drop)
    }

    pub fn is_running(&self) -> bool {
        let is_held = |file: File| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        File::open(self.path.join(RUNNING)).is_ok_and(is_held)
    }

    pub fn run(&self) -> Option<Run> {
        self.read().map(|(run, _)| run)
    }

    pub fn detail(&self) -> Option<RunDetail> {
        let (run, result) = self.read()?;
        let lines = self.said().unwrap_or_default();
        Some(RunDetail { run, lines, result })
    }

    fn read(&self) -> Option<(Run, Option<Value>)> {
        let Begun { wish, by, at, .. } = self.begun()?;
        let is_running = self.is_running();
        let result = if is_running { None } else { self.result() };
        let verdict = result.as_ref().and_then(|result| result["verdict"].as_str());
        let run = Run {
            id: self.id,
            drill: wish.drill,
            on: wish.on,
            brief: wish.brief,
            by,
            started_at: at,
            state: match (is_running, self.path.join(STOPPED).exists()) {
                (true, false) => RunState::Running,
                (true, true) => RunState::Stopping,
                (false, true) => RunState::Stopped,
                (false, false) => RunState::Ended,
            },
            verdict: verdict.map(str::to_owned),
        };
        Some((run, result))
    }

    fn result(&self) -> Option<Value> {
        let file = File::open(self.path.join("result.json")).ok()?;
        serde_json::from_reader(io::BufReader::new(file.take(RESULT_BYTES_MAX))).ok()
    }

    fn said(&self) -> io::Result<Vec<String>> {
        let mut file = File::open(self.path.join(SAID))?;
        let from = file.metadata()?.len().saturating_sub(SAID_BYTES_MAX);
        file.seek(SeekFrom::Start(from))?;
        let mut bytes = Vec::new();
        file.take(SAID_BYTES_MAX).read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes);
        // The first line may have lost its beginning.
        Ok(text.lines().skip(usize::from(from > 0)).map(str::to_owned).collect())
    }
}
