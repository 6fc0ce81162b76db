//! Keeps the cluster's time over a restart, in a small file beside the stores.
//!
//! The machine counts on while no node runs, so that after a restart of the process the time is known
//! without any clock. After a restart of the machine it is known how late it was at least.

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
    /// The run of the machine through which `steady_ms` counts; 0: unknown.
    pub boot: u128,
    pub steady_ms: u64,
    pub time: Timestamp,
    pub steps: ClockSteps,
}

/// `None` in a new directory.
pub(super) fn read(dir: &Path) -> Option<PersistedClock> {
    match read_file(dir) {
        Ok(Some(persisted)) => return Some(persisted),
        Ok(None) => {}
        Err(error) => tracing::warn!(%error, "what was written down of the time cannot be read"),
    }
    // When its log was last written, the time was that at least.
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
