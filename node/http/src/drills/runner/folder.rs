//! The directory that holds the state of one drill run.
//!
//! The drill process holds the locked `running` file as its standard input. The kernel releases the lock when the
//! process exits for any reason, so any node can check whether the run is in progress.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use node_api::drills::{DrillRequest, DrillRun, RunDetail, RunState};
use serde::{Deserialize, Serialize};
use serde_json::Value;

const METADATA_FILE: &str = "run.json";
const RUNNING: &str = "running";
const STOPPED: &str = "stopped";
const LOG_FILE: &str = "drill.log";
/// Maximum bytes read from the end of the drill's log.
const LOG_TAIL_BYTES_MAX: u64 = 32 * 1024;
/// Larger result files are ignored.
const RESULT_BYTES_MAX: u64 = 4 << 20;

/// Run metadata, written once after the process is spawned.
#[derive(Serialize, Deserialize)]
pub struct RunMetadata {
    pub wish: DrillRequest,
    pub by: String,
    pub at: String,
    pub pid: u32,
}

#[derive(Clone, Debug)]
pub struct RunDirectory {
    pub id: u64,
    pub path: PathBuf,
}

impl RunDirectory {
    pub fn at(dir: &Path, id: u64) -> Self {
        let path = dir.join(id.to_string());
        Self { id, path }
    }

    /// Creates the directory. Returns the lock file that the process must hold, and its log file.
    pub fn create(&self) -> io::Result<(File, File)> {
        fs::create_dir(&self.path)?;
        let running = File::create(self.path.join(RUNNING))?;
        running.lock()?;
        Ok((running, File::create(self.path.join(LOG_FILE))?))
    }

    pub fn remove(&self) -> io::Result<()> {
        fs::remove_dir_all(&self.path)
    }

    pub fn write_metadata(&self, run_metadata: &RunMetadata) -> io::Result<()> {
        fs::write(self.path.join(METADATA_FILE), serde_json::to_vec(run_metadata)?)
    }

    pub fn run_metadata(&self) -> Option<RunMetadata> {
        serde_json::from_slice(&fs::read(self.path.join(METADATA_FILE)).ok()?).ok()
    }

    pub fn mark_stopped(&self) -> io::Result<()> {
        File::create(self.path.join(STOPPED)).map(drop)
    }

    pub fn is_running(&self) -> bool {
        let is_locked = |file: File| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        File::open(self.path.join(RUNNING)).is_ok_and(is_locked)
    }

    pub fn run(&self) -> Option<DrillRun> {
        self.read().map(|(run, _)| run)
    }

    pub fn detail(&self) -> Option<RunDetail> {
        let (run, result) = self.read()?;
        let lines = self.log_tail().unwrap_or_default();
        Some(RunDetail { run, lines, result })
    }

    fn read(&self) -> Option<(DrillRun, Option<Value>)> {
        let RunMetadata { wish, by, at, .. } = self.run_metadata()?;
        let is_running = self.is_running();
        let result = if is_running { None } else { self.result() };
        let verdict = result.as_ref().and_then(|result| result["verdict"].as_str());
        let run = DrillRun {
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

    fn log_tail(&self) -> io::Result<Vec<String>> {
        let mut file = File::open(self.path.join(LOG_FILE))?;
        let from = file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES_MAX);
        file.seek(SeekFrom::Start(from))?;
        let mut bytes = Vec::new();
        file.take(LOG_TAIL_BYTES_MAX).read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes);
        // The first line may be truncated.
        Ok(text.lines().skip(usize::from(from > 0)).map(str::to_owned).collect())
    }
}
