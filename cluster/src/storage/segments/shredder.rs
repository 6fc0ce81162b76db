//! Gives back the space of segments that are done with, a little at a time.
//!
//! A file system that tells its disk of freed blocks (`discard`) does so as part of the deletion,
//! and every sync waits for it: a tenth of a second for 60 MB. So spent segments are moved to a
//! directory of their own, where they are cut shorter until nothing is left. What is not, because
//! the process ended, is found at the next start.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::storage::file::sync_dir;

/// Where they are, below the log's directory.
pub const SPENT: &str = "spent";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// 200 MB a second, more than a log takes in.
const STEP_BYTES: u64 = 1 << 20;
const STEP_INTERVAL: Duration = Duration::from_millis(5);

/// The thread that does it. Dropping it ends the thread.
pub struct SegmentDeleter {
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl SegmentDeleter {
    /// For the log in `dir`.
    ///
    /// # Errors
    /// No thread can be had.
    pub fn start(dir: &Path) -> io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        let dir = dir.to_owned();
        let thread = std::thread::Builder::new()
            .name("log-shredder".into())
            .spawn(move || run(&dir, &stopped))?;
        Ok(Self {
            stop: Some(stop),
            thread: Some(thread),
        })
    }
}

impl Drop for SegmentDeleter {
    fn drop(&mut self) {
        drop(self.stop.take());
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the log's shredder panicked");
        }
    }
}

fn run(dir: &Path, stopped: &Receiver<()>) {
    while pause(stopped, POLL_INTERVAL) {
        if let Err(error) = delete_all(dir, stopped) {
            tracing::debug!(%error, "spent log files stay for now");
        }
    }
}

/// `false` when the thread has to end.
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
    // Until its new place is durable, a loss of power puts a file back among those that are read at
    // the next start, where a short one is damage.
    sync_dir(&spent_dir)?;
    sync_dir(dir)?;
    for path in spent {
        if !delete_gradually(&path, stopped)? {
            break;
        }
    }
    Ok(())
}

/// `false` when the thread has to end.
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
        while left(&spent) > 0 {
            pause(&never, STEP_INTERVAL);
        }
        drop(deleter);
        assert_eq!(fs::read(dir.path().join("000009.log")).unwrap(), b"in use");
    }
}
