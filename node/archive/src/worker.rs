//! Starts `holdfast-worker` processes, and keeps those of file tasks for the next task.

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use tokio::net::UnixStream;
use tokio::process::{Child, Command};

use crate::error::{ArchiveError, Result};

const NAME: &str = "holdfast-worker";
/// An idle worker holds memory, which may contain telemetry.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);
const PROBE_MEMORY_BYTES: u64 = 1 << 30;
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

/// The location of the worker. It is searched at each start, so that it can be installed while the node runs.
#[derive(Clone, Debug)]
pub struct WorkerProgram {
    candidates: Vec<PathBuf>,
}

/// Dropping `child` kills the process.
pub struct WorkerProcess {
    pub socket: UnixStream,
    pub child: Child,
}

/// The CPU priority of a file task. A thread or process cannot raise its priority, so each has its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TaskPriority {
    Low,
    /// That of device traffic.
    Normal,
}

/// File workers whose last task succeeded, with the time at which it ended.
#[derive(Default)]
pub(crate) struct IdleWorkers(Mutex<Vec<(Instant, TaskPriority, WorkerProcess)>>);

impl TaskPriority {
    pub fn worker_mode(self) -> &'static str {
        match self {
            Self::Low => "files",
            Self::Normal => "flush",
        }
    }
}

impl IdleWorkers {
    /// The most recently used one with this priority that is still running. At most `others_max` others remain.
    pub fn take(&self, priority: TaskPriority, others_max: usize) -> Option<WorkerProcess> {
        self.stop_unused();
        let mut workers = self.0.lock().expect("lock is not poisoned");
        let latest = workers.iter().rposition(|(_, own, _)| *own == priority);
        let taken = latest.map(|position| workers.remove(position).2);
        workers.truncate(others_max);
        taken
    }

    pub fn put(&self, priority: TaskPriority, worker: WorkerProcess) {
        let mut workers = self.0.lock().expect("lock is not poisoned");
        workers.push((Instant::now(), priority, worker));
    }

    pub fn stop_unused(&self) {
        let mut workers = self.0.lock().expect("lock is not poisoned");
        workers.retain_mut(|(since, _, it)| since.elapsed() < IDLE_TIME_MAX && matches!(it.child.try_wait(), Ok(None)));
    }
}

impl WorkerProgram {
    /// Without a path, the worker is searched next to this executable and then in `PATH`.
    pub fn new(path: Option<PathBuf>) -> Self {
        let candidates = path.map(|path| vec![path]).unwrap_or_else(|| {
            let sibling = std::env::current_exe().map(|own| own.with_file_name(NAME));
            let search_path = std::env::var_os("PATH").unwrap_or_default();
            let folders = std::env::split_paths(&search_path).filter(|folder| folder.is_absolute());
            sibling
                .into_iter()
                .chain(folders.map(|folder| folder.join(NAME)))
                .collect()
        });
        Self { candidates }
    }

    pub fn path(&self) -> Result<&PathBuf> {
        self.candidates.iter().find(|path| path.is_file()).ok_or_else(|| {
            let expected = self.candidates.first().cloned().unwrap_or_else(|| NAME.into());
            ArchiveError::WorkerMissing(format!("{} does not exist", expected.display()))
        })
    }

    /// Whether a worker starts and accepts this node's protocol. It gets no task, and so exits at once.
    pub async fn probe(&self) -> bool {
        let mode = TaskPriority::Normal.worker_mode();
        let Ok(WorkerProcess { socket, mut child }) = self.spawn(mode, PROBE_MEMORY_BYTES) else {
            return false;
        };
        drop(socket);
        let exit = tokio::time::timeout(PROBE_TIMEOUT, child.wait()).await;
        matches!(exit, Ok(Ok(status)) if status.success())
    }

    /// `mode` is `files`, `flush` or `sql`.
    pub fn spawn(&self, mode: &str, memory_bytes: u64) -> Result<WorkerProcess> {
        let path = self.path()?;
        let start = || -> std::io::Result<WorkerProcess> {
            let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
            ours.set_nonblocking(true)?;
            let child = Command::new(path)
                .args([mode, "--protocol", &worker_protocol::VERSION.to_string()])
                .args(["--memory-bytes", &memory_bytes.to_string()])
                .env_clear()
                .stdin(OwnedFd::from(theirs))
                .stdout(Stdio::null())
                .kill_on_drop(true)
                .spawn()?;
            let socket = UnixStream::from_std(ours)?;
            Ok(WorkerProcess { socket, child })
        };
        start().map_err(|error| ArchiveError::WorkerMissing(format!("{}: {error}", path.display())))
    }
}
