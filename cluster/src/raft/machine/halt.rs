//! Halts a replica at a committed entry that it cannot decode. Skipping the entry would leave the replica with other
//! data than those that can apply it.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::OnceLock;

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct UndecodableEntry(String);

/// The error for bytes of a log entry that cannot be decoded. Not for stored rows, where that means corruption.
pub fn undecodable(reason: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, UndecodableEntry(reason.to_string()))
}

pub(super) fn is_undecodable(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|source| source.is::<UndecodableEntry>())
}

#[derive(Default)]
pub struct ReplicaHalt {
    reason: OnceLock<String>,
    is_replaying: AtomicBool,
}

impl ReplicaHalt {
    /// Why the replica has halted, if it has. It then writes no state until the process restarts.
    pub fn reason(&self) -> Option<&str> {
        self.reason.get().map(String::as_str)
    }

    pub(super) fn set(&self, reason: String) -> io::Error {
        tracing::error!(reason, "failed to apply a committed entry; the replica has halted");
        undecodable(self.reason.get_or_init(|| reason))
    }

    pub fn set_replaying(&self, is_replaying: bool) {
        self.is_replaying.store(is_replaying, Relaxed);
    }

    /// An error stops a running group, but during the replay at startup it would keep the whole node from starting.
    pub(super) fn hides(&self, error: &io::Error) -> bool {
        self.is_replaying.load(Relaxed) && is_undecodable(error)
    }
}
