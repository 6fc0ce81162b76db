//! Handling of a full disk: a store waits until space is available and then continues. Only a disk failure is
//! permanent.

use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Interval at which a waiting store checks for free space.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Whether the disk has free space. Called before every write to the log, so it must be cheap. It may free space
/// itself.
pub type HasSpace = Arc<dyn Fn() -> bool + Send + Sync>;

/// For stores whose disk is not monitored.
pub fn unmonitored() -> HasSpace {
    Arc::new(|| true)
}

/// A store that waits for free space. Logs the beginning and the end of the wait.
pub struct DiskFullWait {
    store: &'static str,
    waited: bool,
}

impl DiskFullWait {
    pub fn new(store: &'static str) -> Self {
        Self { store, waited: false }
    }

    /// Sleeps for one poll interval. Writes that were already accepted can only wait for space.
    #[allow(clippy::disallowed_methods)] // the writer threads have no async timer
    pub fn pause(&mut self) {
        if !std::mem::replace(&mut self.waited, true) {
            tracing::error!(
                store = self.store,
                "the disk is full; writes are blocked until space is freed"
            );
            metrics::counter!("holdfast_disk_waits_total", "store" => self.store).increment(1);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

impl Drop for DiskFullWait {
    fn drop(&mut self) {
        if self.waited {
            tracing::warn!(store = self.store, "stopped waiting for free disk space");
        }
    }
}

pub fn is_full(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::StorageFull
}

/// A failed fsync is permanent, also for a full disk: the kernel may already have dropped the dirty pages.
pub fn permanent(error: io::Error) -> io::Error {
    io::Error::other(error)
}
