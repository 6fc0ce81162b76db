//! Disk fault injection hook for drills and tests. The stores consult it before each operation.
//!
//! It is optional; without an implementation the stores skip the checks.

use std::io;

/// Injected faults of one store's disk. Called on the writer thread: blocking simulates a slow disk, and an error is
/// treated as a real disk error.
pub trait DiskFaults: Send + Sync + 'static {
    /// Whether any fault is currently active. If not, the stores use their normal path.
    fn is_active(&self) -> bool {
        true
    }

    /// Called before a read.
    fn before_read(&self) -> io::Result<()> {
        Ok(())
    }

    /// Whether the disk should appear full.
    fn simulates_full_disk(&self) -> bool {
        false
    }

    /// Called before a write.
    ///
    /// # Errors
    /// The error with which the write fails; nothing is written.
    fn before_write(&self) -> io::Result<()> {
        Ok(())
    }

    /// Called before a sync.
    ///
    /// # Errors
    /// The error with which the sync fails; it is then unknown what is durable.
    fn before_sync(&self) -> io::Result<()> {
        Ok(())
    }
}
