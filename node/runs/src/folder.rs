//! The directory that holds the state of one drill or load test.
//!
//! The drill process holds the locked `running` file as its standard input. The kernel releases the lock when the
//! process exits for any reason, so any node can check whether the run is in progress.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use node_api::drills::{DrillRequest, DrillRun, RunDetail, RunKind, RunState};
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
const REPORT_BYTES_MAX: u64 = 16 << 20;

/// Run metadata, written once after the process is spawned.
#[derive(Serialize, Deserialize)]
pub struct RunMetadata {
    pub wish: DrillRequest,
    pub by: String,
    pub at: String,
    pub pid: u32,
    #[serde(default)]
    pub kind: RunKind,
    /// The output directory of a run that was started on the command line.
    #[serde(default)]
    pub external_out: Option<PathBuf>,
}

impl RunMetadata {
    pub fn new(kind: RunKind, wish: DrillRequest, by: String) -> Self {
        let at = node_base::rfc3339::text(node_base::clock::now());
        Self {
            wish,
            by,
            at,
            pid: std::process::id(),
            kind,
            external_out: None,
        }
    }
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
        let lines = tail(&self.path.join(LOG_FILE), LOG_TAIL_BYTES_MAX).unwrap_or_default();
        let timeline = crate::timeline::read(&self.out(&self.run_metadata()?), run.kind);
        Some(RunDetail {
            run,
            lines,
            result,
            timeline,
        })
    }

    pub fn report(&self) -> Option<String> {
        let file = self.out(&self.run_metadata()?).join("report.html");
        (file.metadata().ok()?.len() <= REPORT_BYTES_MAX).then(|| fs::read_to_string(file).ok())?
    }

    /// Where the process writes its results.
    pub fn out(&self, metadata: &RunMetadata) -> PathBuf {
        match (&metadata.external_out, metadata.kind) {
            (Some(out), _) => out.clone(),
            (None, RunKind::Drill) => self.path.clone(),
            (None, RunKind::LoadTest) => self.path.join("run"),
        }
    }

    fn read(&self) -> Option<(DrillRun, Option<Value>)> {
        let metadata = self.run_metadata()?;
        let is_running = self.is_running();
        let result = if is_running { None } else { self.result(&metadata) };
        let RunMetadata {
            wish,
            by,
            at,
            kind,
            external_out,
            ..
        } = metadata;
        let verdict = result.as_ref().and_then(|result| result["verdict"].as_str());
        let run = DrillRun {
            id: self.id,
            kind,
            external: external_out.is_some(),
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

    fn result(&self, metadata: &RunMetadata) -> Option<Value> {
        let name = if metadata.kind == RunKind::Drill {
            "result.json"
        } else {
            "report.json"
        };
        let file = File::open(self.out(metadata).join(name)).ok()?;
        serde_json::from_reader(io::BufReader::new(file.take(RESULT_BYTES_MAX))).ok()
    }
}

/// The lines within the last `bytes_max` bytes of a file.
pub fn tail(path: &Path, bytes_max: u64) -> io::Result<Vec<String>> {
    let mut file = File::open(path)?;
    let from = file.metadata()?.len().saturating_sub(bytes_max);
    file.seek(SeekFrom::Start(from))?;
    let mut bytes = Vec::new();
    file.take(bytes_max).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    // The first line may be truncated.
    Ok(text.lines().skip(usize::from(from > 0)).map(str::to_owned).collect())
}
