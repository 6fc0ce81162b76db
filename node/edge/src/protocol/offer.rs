//! An upload whose refused records the edge keeps, and what it reports about them.

use std::collections::{BTreeMap, BTreeSet};

use actors::edge::EdgeQueue;
use actors::id::DeviceId;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::UploadRow;

/// The records of one device in one queue. Upstream stores them in order, so it refuses them from some number on.
pub type RecordLane = (DeviceId, EdgeQueue);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    pub era: u64,
    /// The run of the sending process. The times of its own records are corrected.
    pub run: Option<u64>,
    /// What must be added to the edge's clock now.
    pub clock_offset_ms: i64,
    /// They may apply to the records of other runs.
    pub clock_errors: Vec<ClockError>,
    /// These have earlier records that are parked. Upstream only checks them for erasures.
    pub held: BTreeSet<RecordLane>,
    pub rows: Vec<UploadRow>,
    /// For each queue, the number below which the edge has released its records.
    pub retained_from: [u64; 4],
}

/// An error that the edge's clock may have had when it showed a time in `from..=to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockError {
    pub from: Timestamp,
    pub to: Timestamp,
    /// What must be added. `None` if the clock was ahead by an unknown amount.
    pub offset_ms: Option<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferResponse {
    /// How many of the rows were processed. The tenant's quota may defer the others.
    pub rows: usize,
    /// Records that will never be accepted.
    pub invalid: u64,
    /// The records that an erasure selects. They are not stored, and must not be parked.
    pub erased: BTreeSet<(EdgeQueue, u64)>,
    /// With the first refused number.
    pub refused: BTreeMap<RecordLane, (u64, RefusalReason)>,
    /// How long the quota admits no telemetry.
    pub quota_wait_ms: u64,
    /// Changes when the tenant gets an erasure.
    pub erasures: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RefusalReason {
    /// See [`Offer::held`].
    Held,
    /// An edge does not learn whether a device exists.
    NotAssigned,
    Disabled,
    Quarantined,
}

impl RefusalReason {
    pub fn text(self) -> &'static str {
        match self {
            Self::Held => "waits to be offered again",
            Self::NotAssigned => "is deleted or not assigned to the edge",
            Self::Disabled => "is disabled",
            Self::Quarantined => "is quarantined",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParkedDevice {
    pub device: DeviceId,
    pub records: u64,
    pub reason: RefusalReason,
}

/// The response to [`super::EdgeOperation::Replay`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayOutcome {
    /// The parked records before and after the operation.
    pub before: u64,
    pub after: u64,
    /// Otherwise it continues in the background.
    pub is_finished: bool,
}
