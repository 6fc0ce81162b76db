//! Persists cluster time across restarts in a small file in the data directory.
//!
//! The machine's steady clock keeps running while the process is down, so after a process restart the time is known
//! without a wall clock. After a reboot, the file provides a lower bound.

use std::fs;
use std::io;
use std::path::Path;
use std::time::UNIX_EPOCH;

use actors::time::{ClockSteps, Timestamp};
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use crate::storage::file;

const FILE: &str = "clock";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PersistedClock {
    /// The boot that `steady_ms` refers to. 0 means unknown.
    pub boot: u128,
    pub steady_ms: u64,
    pub time: Timestamp,
    pub steps: ClockSteps,
}

/// Returns `None` for a new data directory.
pub(super) fn read(dir: &Path) -> Option<PersistedClock> {
    match read_file(dir) {
        Ok(Some(persisted)) => return Some(persisted),
        Ok(None) => {}
        Err(error) => tracing::warn!(%error, "failed to read the persisted cluster time"),
    }
    // Fall back to the log's last modification time as a lower bound.
    let entries = fs::read_dir(dir.join("log")).ok()?;
    let times = entries.filter_map(|entry| entry.ok()?.metadata().ok()?.modified().ok());
    let last = times.max()?.duration_since(UNIX_EPOCH).ok()?;
    Some(PersistedClock {
        boot: 0,
        steady_ms: 0,
        time: Timestamp(u64::try_from(last.as_millis()).ok()?),
        steps: ClockSteps::default(),
    })
}

fn read_file(dir: &Path) -> io::Result<Option<PersistedClock>> {
    let Some(body) = file::read(&dir.join(FILE))? else {
        return Ok(None);
    };
    let persisted =
        codec::decode(&body).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))?;
    Ok(Some(persisted))
}

impl PersistedClock {
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        file::replace(&dir.join(FILE), &codec::encode(self))
    }
}
