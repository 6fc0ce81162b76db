//! The append-only, in-memory log object that a node is currently writing.

use std::collections::BTreeMap;

use actors::id::{NodeId, ShardId};
use actors::time::Timestamp;
use bytes::Bytes;
use cluster::services::backup::PlainLogEntry;

use crate::format::log::{encode_entries, encode_footer, BackupWatermark, LogEntrySpan, LogObjectFooter};
use crate::format::{BackupFormatError, FrameKeys};
use crate::layout::LogObjectName;

/// Size at which a new object is started.
pub const BYTES_MAX: u64 = 8 << 20;
/// A new object is also started once all versions of this one total this many bytes, because a versioned bucket retains
/// them all.
const VERSIONS_BYTES_MAX: u64 = 4 << 20;
/// Objects below this size are cheap to rewrite and stay open longer.
const SMALL_BYTES: u64 = 256 << 10;
const OPEN_MS: u64 = 5 * 60 * 1000;
const SMALL_OPEN_MS: u64 = 3600 * 1000;

pub struct OpenLogObject {
    pub name: LogObjectName,
    frames: Vec<Bytes>,
    bytes: u64,
    spans: Vec<LogEntrySpan>,
    watermarks: BTreeMap<ShardId, BackupWatermark>,
    /// Number of frames at the last seal.
    sealed: usize,
    /// Total size of all sealed versions.
    versions_bytes: u64,
}

/// A version of a log object, ready for upload.
#[derive(Clone, Debug)]
pub struct SealedLogObject {
    pub name: LogObjectName,
    pub parts: Vec<Bytes>,
    /// Whether this is the final version.
    pub is_last: bool,
    /// The last entry index per shard.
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

    /// Appends consecutive entries and returns their encoded size.
    pub fn append(
        &mut self,
        shard: ShardId,
        entries: &[PlainLogEntry],
        keys: FrameKeys<'_>,
    ) -> Result<u64, BackupFormatError> {
        let Some((first, last)) = entries.first().zip(entries.last()) else {
            return Ok(0);
        };
        let frame = encode_entries(shard, entries, keys)?;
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

    /// Whether entries were appended since the last seal.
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

    /// Whether a new object should be started.
    pub fn should_rotate(&self, now: Timestamp) -> bool {
        let age = now.0.saturating_sub(self.name.started.0);
        // If the clock was set back, the object would otherwise stay open indefinitely.
        let from_the_future = self.name.started.0 > now.0.saturating_add(OPEN_MS);
        let is_small = self.bytes < SMALL_BYTES;
        let is_costly = self.versions_bytes >= VERSIONS_BYTES_MAX;
        self.is_full() || is_costly || age >= SMALL_OPEN_MS || !is_small && age >= OPEN_MS || from_the_future
    }

    /// # Errors
    /// Fails if the footer is too large, which the size limits prevent.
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

/// The last entry index per shard.
pub fn last_indexes(contents: &LogObjectFooter) -> BTreeMap<ShardId, u64> {
    let mut last = BTreeMap::new();
    for span in &contents.spans {
        let known = last.entry(span.shard).or_insert(0);
        *known = span.last.max(*known);
    }
    last
}
