//! A log object: committed entries of the shards that one node led for a while, and how far they certainly go.
//!
//! It is written anew until it is full. What once stood in it stays at its place, so that a reader of an older version
//! finds it in a newer one.

use std::ops::Range;

use actors::id::{NodeId, ShardId};
use actors::time::Timestamp;
use bytes::Bytes;
use cluster::backup::{PlainLogEntry, RaftPosition};
use serde::{Deserialize, Serialize};

use super::frame::{self, BackupFormatError, BackupFrameKind, FrameContentCursor, TRAILER_BYTES};
use super::stream::BackupFrameStream;
use crate::blob_store::{BlobStore, BlobStoreError};

/// Stands for the length of a payload that is not there.
const NO_PAYLOAD: u32 = u32::MAX;
/// Bytes of an object's end that are read at first.
const TAIL_BYTES: u64 = 64 << 10;

/// What is in a log object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogObjectFooter {
    pub node: NodeId,
    /// Of the node's run.
    pub boot: u64,
    /// The cluster's time when it was begun …
    pub begun: Timestamp,
    /// … and when it was written like this.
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

/// Everything that the shard had acknowledged before `at` lies at or before `position`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupWatermark {
    pub shard: ShardId,
    pub at: Timestamp,
    pub position: RaftPosition,
}

/// The frame of consecutive entries, at least one.
///
/// # Errors
/// They are too many for one frame.
pub fn encode_entries(shard: ShardId, entries: &[PlainLogEntry]) -> Result<Bytes, BackupFormatError> {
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
    frame::seal(BackupFrameKind::Entries, &content)
}

/// What ends an object.
///
/// # Errors
/// It holds too many spans.
pub fn encode_footer(contents: &LogObjectFooter) -> Result<[Bytes; 2], BackupFormatError> {
    let text = serde_json::to_vec(contents).map_err(|error| BackupFormatError(error.to_string()))?;
    let last = frame::seal(BackupFrameKind::LogEnd, &text)?;
    let trailer = frame::trailer(last.len());
    Ok([last, trailer])
}

/// The entries of a frame that was read by its span.
///
/// # Errors
/// It holds something else.
pub fn decode_span(span: &LogEntrySpan, frame: &Bytes) -> Result<Vec<PlainLogEntry>, BackupFormatError> {
    let (kind, content) = frame::open(frame)?;
    let (shard, entries) = decode_entries(kind, content)?;
    let ends = entries.first().zip(entries.last());
    match ends.map(|(first, last)| (shard, first.index, last.index)) == Some((span.shard, span.first, span.last)) {
        true => Ok(entries),
        false => Err(BackupFormatError::new("other entries than the contents say")),
    }
}

fn decode_entries(kind: BackupFrameKind, content: Bytes) -> Result<(ShardId, Vec<PlainLogEntry>), BackupFormatError> {
    if kind != BackupFrameKind::Entries {
        return Err(BackupFormatError::new("no entries are here"));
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
            return Err(BackupFormatError::new("entries that do not follow one another"));
        }
        let payload = match length {
            NO_PAYLOAD => None,
            length => Some(cursor.take(length as usize)?),
        };
        entries.push(PlainLogEntry { index, term, payload });
    }
    Ok((shard, entries))
}

/// What an object's end says of it.
///
/// # Errors
/// `Damaged`, or any other.
pub async fn contents(store: &BlobStore, object: &str) -> Result<LogObjectFooter, BlobStoreError> {
    let (mut tail, size) = store.tail(object, TAIL_BYTES).await?;
    let damaged = |corruption: BackupFormatError| BlobStoreError::damaged(object, size, corruption);
    let needed = frame::last_frame_bytes(&tail).map_err(damaged)? + TRAILER_BYTES;
    if needed > tail.len() {
        tail = store.tail(object, needed as u64).await?.0;
    }
    parse_footer(&tail).map_err(damaged)
}

/// … by bytes that hold at least its end.
///
/// # Errors
/// They do not.
pub fn parse_footer(tail: &Bytes) -> Result<LogObjectFooter, BackupFormatError> {
    let needed = frame::last_frame_bytes(tail)? + TRAILER_BYTES;
    let from = tail.len().checked_sub(needed);
    let from = from.ok_or_else(|| BackupFormatError::new("it is shorter than its end says"))?;
    let (kind, content) = frame::open(&tail.slice(from..tail.len() - TRAILER_BYTES))?;
    if kind != BackupFrameKind::LogEnd {
        return Err(BackupFormatError::new("this is no log object"));
    }
    serde_json::from_slice(&content).map_err(|error| BackupFormatError(error.to_string()))
}

/// Reads a whole log object, to check it.
pub struct LogObjectReader {
    frames: BackupFrameStream,
    seen: Vec<LogEntrySpan>,
    contents: Option<LogObjectFooter>,
}

impl LogObjectReader {
    /// # Errors
    /// See [`BlobStoreError`].
    pub async fn open(store: &BlobStore, object: &str) -> Result<Self, BlobStoreError> {
        Ok(Self {
            frames: BackupFrameStream::open(store, object).await?,
            seen: Vec::new(),
            contents: None,
        })
    }

    /// The next entries, of any shard; `None` at the end, once they were found to be those that the end tells of.
    ///
    /// # Errors
    /// `Damaged`, or any other.
    pub async fn next(&mut self) -> Result<Option<(ShardId, Vec<PlainLogEntry>)>, BlobStoreError> {
        let Some(found) = self.frames.next().await? else {
            let contents = self.contents.as_ref().map(|contents| &contents.spans);
            return match contents == Some(&self.seen) {
                true => Ok(None),
                false => Err(self
                    .frames
                    .corruption_error(&BackupFormatError::new("other frames than its end tells of"))),
            };
        };
        if found.kind == BackupFrameKind::LogEnd {
            let contents = serde_json::from_slice(&found.content);
            self.contents =
                Some(contents.map_err(|error| self.frames.corruption_error(&BackupFormatError(error.to_string())))?);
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
