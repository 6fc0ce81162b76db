//! Reads and writes log objects: the committed entries of the shards that one node led during a period, with their
//! watermarks.
//!
//! An object is rewritten until it is full. Existing frames keep their offsets, so that offsets from an older version
//! remain valid.

use std::ops::Range;

use actors::id::{NodeId, ShardId};
use actors::time::Timestamp;
use bytes::Bytes;
use cluster::services::backup::{PlainLogEntry, RaftPosition};
use node_objectstore::{BlobStore, BlobStoreError};
use serde::{Deserialize, Serialize};

use super::frame::{self, BackupFormatError, BackupFrameKind, FrameContentCursor, TRAILER_BYTES};
use super::stream::BackupFrameStream;
use crate::format::FrameKeys;

/// Length value that marks an entry without a payload.
const NO_PAYLOAD: u32 = u32::MAX;
/// Bytes initially read from the end of an object.
const TAIL_BYTES: u64 = 64 << 10;

/// The footer of a log object, which indexes its content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogObjectFooter {
    pub node: NodeId,
    /// The node's boot ID.
    pub boot: u64,
    /// Cluster time when the object was started.
    pub begun: Timestamp,
    /// Cluster time when this version was written.
    pub written: Timestamp,
    pub spans: Vec<LogEntrySpan>,
    pub claims: Vec<BackupWatermark>,
}

/// Consecutive entries of one shard, in one frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntrySpan {
    pub shard: ShardId,
    pub first: u64,
    pub last: u64,
    pub offset: u64,
    pub bytes: u64,
}

impl LogEntrySpan {
    pub fn range(&self) -> Range<u64> {
        self.offset..self.offset.saturating_add(self.bytes)
    }
}

/// A watermark: all writes that the shard acknowledged before `at` are at or before `position`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupWatermark {
    pub shard: ShardId,
    pub at: Timestamp,
    pub position: RaftPosition,
}

/// Encodes one or more consecutive entries as a frame.
pub fn encode_entries(
    shard: ShardId,
    entries: &[PlainLogEntry],
    keys: FrameKeys<'_>,
) -> Result<Bytes, BackupFormatError> {
    let payload = |entry: &PlainLogEntry| entry.payload.as_ref().map_or(0, Bytes::len);
    let bytes: usize = entries.iter().map(|entry| 20 + payload(entry)).sum();
    let mut content = Vec::with_capacity(2 + bytes);
    content.extend_from_slice(&shard.0.to_le_bytes());
    for entry in entries {
        content.extend_from_slice(&entry.index.to_le_bytes());
        content.extend_from_slice(&entry.term.to_le_bytes());
        let length = match &entry.payload {
            Some(payload) => {
                u32::try_from(payload.len()).map_err(|_| BackupFormatError::new("an entry is too long"))?
            }
            None => NO_PAYLOAD,
        };
        content.extend_from_slice(&length.to_le_bytes());
        content.extend_from_slice(entry.payload.as_deref().unwrap_or_default());
    }
    frame::seal(BackupFrameKind::Entries, &content, keys)
}

/// Encodes the footer frame and trailer.
pub fn encode_footer(contents: &LogObjectFooter) -> Result<[Bytes; 2], BackupFormatError> {
    let text = serde_json::to_vec(contents).map_err(|error| BackupFormatError::Invalid(error.to_string()))?;
    let last = frame::seal(BackupFrameKind::LogEnd, &text, None)?;
    let trailer = frame::trailer(last.len());
    Ok([last, trailer])
}

/// Decodes the frame that `span` points to.
pub fn decode_span(
    span: &LogEntrySpan,
    frame: &Bytes,
    keys: FrameKeys<'_>,
) -> Result<Vec<PlainLogEntry>, BackupFormatError> {
    let (kind, content) = frame::open(frame, keys)?;
    let (shard, entries) = decode_entries(kind, content)?;
    let ends = entries.first().zip(entries.last());
    if ends.map(|(first, last)| (shard, first.index, last.index)) == Some((span.shard, span.first, span.last)) {
        Ok(entries)
    } else {
        Err(BackupFormatError::new("the entries do not match the footer"))
    }
}

fn decode_entries(kind: BackupFrameKind, content: Bytes) -> Result<(ShardId, Vec<PlainLogEntry>), BackupFormatError> {
    if kind != BackupFrameKind::Entries {
        return Err(BackupFormatError::new("expected a frame of log entries"));
    }
    let mut cursor = FrameContentCursor(content);
    let shard = ShardId(cursor.number().map(u16::from_le_bytes)?);
    let mut entries: Vec<PlainLogEntry> = Vec::new();
    while !cursor.is_empty() {
        let (index, term, length) = (cursor.u64()?, cursor.u64()?, cursor.u32()?);
        if entries
            .last()
            .is_some_and(|last| last.index.checked_add(1) != Some(index))
        {
            return Err(BackupFormatError::new("log entries are not consecutive"));
        }
        let payload = match length {
            NO_PAYLOAD => None,
            length => Some(cursor.take(length as usize)?),
        };
        entries.push(PlainLogEntry { index, term, payload });
    }
    Ok((shard, entries))
}

/// Reads the footer of a log object.
pub async fn contents(store: &BlobStore, object: &str) -> Result<LogObjectFooter, BlobStoreError> {
    let (mut tail, size) = store.tail(object, TAIL_BYTES).await?;
    let damaged = |corruption: BackupFormatError| BlobStoreError::damaged(object, size, corruption);
    let needed = frame::last_frame_bytes(&tail).map_err(damaged)? + TRAILER_BYTES;
    if needed > tail.len() {
        tail = store.tail(object, needed as u64).await?.0;
    }
    parse_footer(&tail).map_err(damaged)
}

/// Parses the footer from the last bytes of an object.
pub fn parse_footer(tail: &Bytes) -> Result<LogObjectFooter, BackupFormatError> {
    let needed = frame::last_frame_bytes(tail)? + TRAILER_BYTES;
    let from = tail.len().checked_sub(needed);
    let from = from.ok_or_else(|| BackupFormatError::new("the object is shorter than its trailer specifies"))?;
    let (kind, content) = frame::open(&tail.slice(from..tail.len() - TRAILER_BYTES), None)?;
    if kind != BackupFrameKind::LogEnd {
        return Err(BackupFormatError::new("not a log object"));
    }
    serde_json::from_slice(&content).map_err(|error| BackupFormatError::Invalid(error.to_string()))
}

/// Streams a whole log object to verify it.
pub struct LogObjectReader {
    frames: BackupFrameStream,
    seen: Vec<LogEntrySpan>,
    contents: Option<LogObjectFooter>,
}

impl LogObjectReader {
    pub async fn open(store: &BlobStore, object: &str) -> Result<Self, BlobStoreError> {
        Ok(Self {
            frames: BackupFrameStream::open(store, object).await?,
            seen: Vec::new(),
            contents: None,
        })
    }

    /// Returns the next entries of any shard. Returns `None` at the end, after checking the frames against the footer.
    pub async fn next(&mut self) -> Result<Option<(ShardId, Vec<PlainLogEntry>)>, BlobStoreError> {
        let Some(found) = self.frames.next().await? else {
            let contents = self.contents.as_ref().map(|contents| &contents.spans);
            return if contents == Some(&self.seen) {
                Ok(None)
            } else {
                Err(self
                    .frames
                    .corruption_error(&BackupFormatError::new("the frames do not match the footer")))
            };
        };
        if found.kind == BackupFrameKind::LogEnd {
            let contents = serde_json::from_slice(&found.content);
            self.contents = Some(contents.map_err(|error| {
                self.frames
                    .corruption_error(&BackupFormatError::Invalid(error.to_string()))
            })?);
            return Box::pin(self.next()).await;
        }
        let after = self.frames.offset();
        let read = decode_entries(found.kind, found.content);
        let (shard, entries) = read.map_err(|corruption| self.frames.corruption_error(&corruption))?;
        if let Some((first, last)) = entries.first().zip(entries.last()) {
            self.seen.push(LogEntrySpan {
                shard,
                first: first.index,
                last: last.index,
                offset: found.offset,
                bytes: after - found.offset,
            });
        }
        Ok(Some((shard, entries)))
    }
}
