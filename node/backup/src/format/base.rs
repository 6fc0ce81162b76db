//! Reads and writes full backups: the rows of one shard at one point in time.

use bytes::Bytes;
use cluster::services::backup::{BackupRow, FullBackupHeader};
use node_objectstore::{BlobStore, BlobStoreError};
use serde::{Deserialize, Serialize};

use super::frame::{self, BackupFormatError, BackupFrameKind, FrameContentCursor};
use super::stream::BackupFrameStream;
use crate::format::FrameKeys;

/// The footer that readers use to verify a full backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FullBackupFooter {
    pub rows: u64,
    /// Uncompressed size of all keys and values.
    pub bytes: u64,
    /// The result of [`cluster::services::backup::FullBackup::digest`].
    pub digest: String,
}

/// Encodes the frames of a full backup in order.
#[derive(Default)]
pub struct FullBackupWriter {
    end: FullBackupFooter,
}

impl FullBackupWriter {
    pub fn head(&self, head: &FullBackupHeader) -> Result<Bytes, BackupFormatError> {
        let text = serde_json::to_vec(head).map_err(|error| BackupFormatError::Invalid(error.to_string()))?;
        frame::seal(BackupFrameKind::BaseHead, &text, None)
    }

    pub fn rows(&mut self, rows: &[BackupRow], keys: FrameKeys<'_>) -> Result<Bytes, BackupFormatError> {
        let bytes: usize = rows.iter().map(|(key, value)| key.len() + value.len()).sum();
        let mut content = Vec::with_capacity(bytes + 8 * rows.len());
        for (key, value) in rows {
            for part in [key, value] {
                let length = u32::try_from(part.len()).map_err(|_| BackupFormatError::new("a row is too long"))?;
                content.extend_from_slice(&length.to_le_bytes());
            }
            content.extend_from_slice(key);
            content.extend_from_slice(value);
        }
        self.end.rows += rows.len() as u64;
        self.end.bytes += bytes as u64;
        frame::seal(BackupFrameKind::Rows, &content, keys)
    }

    /// Returns the footer frame and trailer, and the footer's content.
    pub fn end(self, digest: String) -> Result<([Bytes; 2], FullBackupFooter), BackupFormatError> {
        let end = FullBackupFooter { digest, ..self.end };
        let text = serde_json::to_vec(&end).map_err(|error| BackupFormatError::Invalid(error.to_string()))?;
        let last = frame::seal(BackupFrameKind::BaseEnd, &text, None)?;
        let trailer = frame::trailer(last.len());
        Ok(([last, trailer], end))
    }
}

/// Streams a full backup, buffering a few MiB.
pub struct FullBackupReader {
    pub head: FullBackupHeader,
    frames: BackupFrameStream,
    seen: FullBackupFooter,
    end: Option<FullBackupFooter>,
}

impl FullBackupReader {
    pub async fn open(store: &BlobStore, object: &str) -> Result<Self, BlobStoreError> {
        let mut frames = BackupFrameStream::open(store, object).await?;
        let first = frames
            .next()
            .await?
            .filter(|first| first.kind == BackupFrameKind::BaseHead);
        let first = first.ok_or_else(|| frames.corruption_error(&BackupFormatError::new("not a full backup")))?;
        let head = serde_json::from_slice(&first.content);
        let head = head.map_err(|error| BlobStoreError::damaged(object, first.offset, error))?;
        Ok(Self {
            head,
            frames,
            seen: FullBackupFooter::default(),
            end: None,
        })
    }

    /// Returns the next rows in key order. Returns an empty batch at the end, after verifying the row count.
    pub async fn rows(&mut self) -> Result<Vec<BackupRow>, BlobStoreError> {
        while let Some(frame) = self.frames.next().await? {
            match frame.kind {
                BackupFrameKind::Rows => {
                    let rows =
                        decode_rows(frame.content).map_err(|corruption| self.frames.corruption_error(&corruption))?;
                    self.seen.rows += rows.len() as u64;
                    self.seen.bytes += rows
                        .iter()
                        .map(|(key, value)| (key.len() + value.len()) as u64)
                        .sum::<u64>();
                    if !rows.is_empty() {
                        return Ok(rows);
                    }
                }
                BackupFrameKind::BaseEnd => {
                    let end = serde_json::from_slice(&frame.content);
                    let end: FullBackupFooter = end.map_err(|error| {
                        self.frames
                            .corruption_error(&BackupFormatError::Invalid(error.to_string()))
                    })?;
                    if (end.rows, end.bytes) != (self.seen.rows, self.seen.bytes) {
                        return Err(self
                            .frames
                            .corruption_error(&BackupFormatError::new("the footer does not match the rows read")));
                    }
                    self.end = Some(end);
                }
                _ => {
                    return Err(self
                        .frames
                        .corruption_error(&BackupFormatError::new("unexpected frame kind in a full backup")))
                }
            }
        }
        match self.end {
            Some(_) => Ok(Vec::new()),
            None => Err(self
                .frames
                .corruption_error(&BackupFormatError::new("the footer is missing"))),
        }
    }

    /// Byte offset of the next rows in the object.
    pub fn offset(&self) -> u64 {
        self.frames.offset()
    }

    /// The footer; `None` until [`Self::rows`] has reached the end.
    pub fn end(&self) -> Option<&FullBackupFooter> {
        self.end.as_ref()
    }
}

fn decode_rows(content: Bytes) -> Result<Vec<BackupRow>, BackupFormatError> {
    let (mut cursor, mut rows) = (FrameContentCursor(content), Vec::new());
    while !cursor.is_empty() {
        let (key, value) = (cursor.u32()? as usize, cursor.u32()? as usize);
        rows.push((cursor.take(key)?.to_vec(), cursor.take(value)?.to_vec()));
    }
    Ok(rows)
}
