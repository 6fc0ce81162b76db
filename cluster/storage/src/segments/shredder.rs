//! Deletes obsolete segments gradually.
//!
//! A file system mounted with `discard` trims freed blocks during deletion, and every sync waits for that: about 100 ms
//! for 60 MB. Obsolete segments are therefore moved to a separate directory and truncated in small steps. Files left
//! over when the process exits are deleted after the next start.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::file::sync_dir;

/// Subdirectory of the log directory that holds obsolete segments.
pub const SPENT: &str = "spent";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Equals 200 MB per second, which exceeds the log's write rate.
const STEP_BYTES: u64 = 1 << 20;
const STEP_INTERVAL: Duration = Duration::from_millis(5);

/// Handle of the deletion thread. Dropping it stops the thread.
pub struct SegmentDeleter {
    spent_dir: PathBuf,
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl SegmentDeleter {
    /// Starts the thread for the log in `dir`.
    pub fn start(dir: &Path) -> io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        let (dir, spent_dir) = (dir.to_owned(), dir.join(SPENT));
        let thread = std::thread::Builder::new()
            .name("log-shredder".into())
            .spawn(move || run(&dir, &stopped))?;
        Ok(Self {
            stop: Some(stop),
            thread: Some(thread),
            spent_dir,
        })
    }

    /// Whether a segment with a lower number may still await its deletion.
    pub fn has_segment_below(&self, limit: u32) -> bool {
        let Ok(files) = self.spent_dir.read_dir() else {
            return true;
        };
        let mut segments = files
            .flatten()
            .filter_map(|file| file.file_name().to_str()?.parse::<u32>().ok());
        segments.any(|segment| segment < limit)
    }
}

impl Drop for SegmentDeleter {
    fn drop(&mut self) {
        drop(self.stop.take());
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the log segment deletion thread panicked");
        }
    }
}

fn run(dir: &Path, stopped: &Receiver<()>) {
    while pause(stopped, POLL_INTERVAL) {
        if let Err(error) = delete_all(dir, stopped) {
            tracing::debug!(%error, "failed to delete obsolete log segments; retrying");
        }
    }
}

/// Returns `false` if the thread must stop.
fn pause(stopped: &Receiver<()>, time: Duration) -> bool {
    matches!(stopped.recv_timeout(time), Err(RecvTimeoutError::Timeout))
}

fn delete_all(dir: &Path, stopped: &Receiver<()>) -> io::Result<()> {
    let spent_dir = dir.join(SPENT);
    let spent: Vec<PathBuf> = match spent_dir.read_dir() {
        Ok(entries) => entries.flatten().map(|entry| entry.path()).collect(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    if spent.is_empty() {
        return Ok(());
    }
    // Make the rename durable first. Otherwise a power failure could return a truncated file to the log, where it would
    // count as corruption.
    sync_dir(&spent_dir)?;
    sync_dir(dir)?;
    for path in spent {
        if !delete_gradually(&path, stopped)? {
            break;
        }
    }
    Ok(())
}

/// Returns `false` if the thread must stop.
fn delete_gradually(path: &Path, stopped: &Receiver<()>) -> io::Result<bool> {
    let file = OpenOptions::new().write(true).open(path)?;
    let mut left = file.metadata()?.len();
    while left > STEP_BYTES {
        left -= STEP_BYTES;
        file.set_len(left)?;
        if !pause(stopped, STEP_INTERVAL) {
            return Ok(false);
        }
    }
    fs::remove_file(path)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn obsolete_files_are_deleted_and_live_ones_remain() {
        let dir = tempfile::tempdir().unwrap();
        let spent = dir.path().join(SPENT);
        fs::create_dir(&spent).unwrap();
        fs::write(dir.path().join("000009.log"), b"in use").unwrap();
        let left = |dir: &Path| dir.read_dir().unwrap().count();
        let deleter = SegmentDeleter::start(dir.path()).unwrap();
        for (name, bytes) in [("000001.log", 0), ("000002.log", 5 * STEP_BYTES + 1)] {
            let file = fs::File::create(spent.join(name)).unwrap();
            file.set_len(bytes).unwrap();
        }
        let (_keep, never) = mpsc::channel::<()>();
        let mut polls = 0;
        while left(&spent) > 0 {
            assert!(polls < 600, "obsolete segments were not deleted within 60 s");
            pause(&never, Duration::from_millis(100));
            polls += 1;
        }
        drop(deleter);
        assert_eq!(fs::read(dir.path().join("000009.log")).unwrap(), b"in use");
    }
}
