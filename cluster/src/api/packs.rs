//! Types for reading a telemetry feed in the form in which it is stored: as compressed packs of one device each
//! (`docs/internals/adr/0107`). All require [`actors::level::Level::PACK_READS`].

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::FeedPage;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoredTelemetryPage {
    Packs(PackPage),
    /// The records at the requested offset are not stored in packs.
    Records(FeedPage),
}

/// The messages from the requested offset to the end of a log entry, in no particular order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackPage {
    /// The offset to read next.
    pub next: u64,
    /// The term and index of the last message. `None` if all records are erased.
    pub last_entry: Option<(u64, u64)>,
    pub packs: Vec<PackSlice>,
    /// The feed records that are in no pack, except erased ones. See [`actors::feed::split`].
    #[serde(with = "serde_bytes")]
    pub records: Vec<u8>,
}

/// Consecutive messages of one device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackSlice {
    #[serde(with = "serde_bytes")]
    pub device: Vec<u8>,
    pub first_seq: u64,
    /// The bytes of these messages in the decompressed pack.
    pub messages: Range<usize>,
    /// The whole pack. See [`crate::storage::compression`].
    #[serde(with = "serde_bytes")]
    pub stored: Vec<u8>,
}
