//! The log object that a node is writing, in memory: frames that only grow in number.

use std::collections::BTreeMap;

use actors::id::{NodeId, ShardId};
use actors::time::Timestamp;
use bytes::Bytes;
use cluster::backup::PlainLogEntry;

use crate::format::log::{encode_entries, encode_footer, BackupWatermark, LogEntrySpan, LogObjectFooter};
use crate::format::BackupFormatError;
use crate::layout::LogObjectName;

/// Bytes after which the next object begins.
pub const BYTES_MAX: u64 = 8 << 20;
/// The next object also begins once all versions of this one add up to so many bytes. A versioned bucket keeps them all.
const VERSIONS_BYTES_MAX: u64 = 4 << 20;
/// An object that costs little to write again may grow for longer.
const SMALL_BYTES: u64 = 256 << 10;
const OPEN_MS: u64 = 5 * 60 * 1000;
const SMALL_OPEN_MS: u64 = 3600 * 1000;

pub struct OpenLogObject {
    pub name: LogObjectName,
    frames: Vec<Bytes>,
    bytes: u64,
    spans: Vec<LogEntrySpan>,
    watermarks: BTreeMap<ShardId, BackupWatermark>,
    /// Frames that were there when it was last sealed.
    sealed: usize,
    /// Bytes of all its versions.
    versions_bytes: u64,
}

/// An object as it stands, ready to be sent.
#[derive(Clone, Debug)]
pub struct SealedLogObject {
    pub name: LogObjectName,
    pub parts: Vec<Bytes>,
    /// No newer version of it follows.
    pub is_last: bool,
    /// The last entry of each shard in it.
    pub last: BTreeMap<ShardId, u64>,
}

impl SealedLogObject {
    pub fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.len() as u64).sum()
    }
}

impl OpenLogObject {
    pub fn new(name: LogObjectName) -> Self {
        Self {
            name,
            frames: Vec::new(),
            bytes: 0,
            spans: Vec::new(),
            watermarks: BTreeMap::new(),
            sealed: 0,
            versions_bytes: 0,
        }
    }

    /// Takes consecutive entries, and says how many bytes they became.
    ///
    /// # Errors
    /// One of them is too long for a backup.
    pub fn append(&mut self, shard: ShardId, entries: &[PlainLogEntry]) -> Result<u64, BackupFormatError> {
        let Some((first, last)) = entries.first().zip(entries.last()) else {
            return Ok(0);
        };
        let frame = encode_entries(shard, entries)?;
        let bytes = frame.len() as u64;
        self.spans.push(LogEntrySpan {
            shard,
            first: first.index,
            last: last.index,
            offset: self.bytes,
            bytes,
        });
        self.bytes += bytes;
        self.frames.push(frame);
        Ok(bytes)
    }

    pub fn set_watermark(&mut self, watermark: BackupWatermark) {
        self.watermarks.insert(watermark.shard, watermark);
    }

    /// Whether entries came since it was last sealed.
    pub fn has_unsealed_entries(&self) -> bool {
        self.frames.len() > self.sealed
    }

    pub fn has_watermarks(&self) -> bool {
        !self.watermarks.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    /// Whether the next one should begin.
    pub fn should_rotate(&self, now: Timestamp) -> bool {
        let age = now.0.saturating_sub(self.name.started.0);
        // A clock that was set back would keep it open for ever.
        let from_the_future = self.name.started.0 > now.0.saturating_add(OPEN_MS);
        let is_small = self.bytes < SMALL_BYTES;
        let is_costly = self.versions_bytes >= VERSIONS_BYTES_MAX;
        self.is_full() || is_costly || age >= SMALL_OPEN_MS || !is_small && age >= OPEN_MS || from_the_future
    }

    /// # Errors
    /// It holds too much, which its bounds prevent.
    pub fn seal(&mut self, (node, boot): (NodeId, u64), now: Timestamp) -> Result<SealedLogObject, BackupFormatError> {
        let contents = LogObjectFooter {
            node,
            boot,
            begun: self.name.started,
            written: now,
            spans: self.spans.clone(),
            claims: self.watermarks.values().copied().collect(),
        };
        let mut parts = self.frames.clone();
        parts.extend(encode_footer(&contents)?);
        self.sealed = self.frames.len();
        self.versions_bytes += parts.iter().map(|part| part.len() as u64).sum::<u64>();
        Ok(SealedLogObject {
            name: self.name,
            parts,
            is_last: self.is_empty() || self.should_rotate(now),
            last: last_indexes(&contents),
        })
    }
}

/// The last entry of each shard.
pub fn last_indexes(contents: &LogObjectFooter) -> BTreeMap<ShardId, u64> {
    let mut last = BTreeMap::new();
    for span in &contents.spans {
        let known = last.entry(span.shard).or_insert(0);
        *known = span.last.max(*known);
    }
    last
}
