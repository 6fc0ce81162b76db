//! Splits a streamed object into frames.

use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use node_objectstore::{BlobReader, BlobStore, BlobStoreError};

use super::frame::{BackupFormatError, BackupFrameHeader, BackupFrameKind, HEADER_BYTES, TRAILER_BYTES};

/// Reads the frames of an object in order. Holds one frame and two chunks in memory.
pub struct BackupFrameStream {
    object: String,
    reader: BlobReader,
    store: BlobStore,
    buffer: BytesMut,
    /// Object offset of the start of `buffer`.
    offset: u64,
    /// Size of the last returned frame.
    last: usize,
}

/// A verified and decompressed frame.
pub struct BackupFrame {
    pub offset: u64,
    pub kind: BackupFrameKind,
    pub content: Bytes,
}

impl BackupFrameStream {
    pub async fn open(store: &BlobStore, object: &str) -> Result<Self, BlobStoreError> {
        Ok(Self {
            object: object.to_owned(),
            reader: store.read(object).await?,
            store: store.clone(),
            buffer: BytesMut::new(),
            offset: 0,
            last: 0,
        })
    }

    /// Returns the next frame, or `None` at the end after verifying the trailer.
    ///
    /// # Errors
    /// `Damaged` contains the offset. Nothing after it is read.
    pub async fn next(&mut self) -> Result<Option<BackupFrame>, BlobStoreError> {
        if self.reader.bytes - self.offset <= TRAILER_BYTES as u64 {
            let end = super::frame::last_frame_bytes(&self.rest().await?);
            let end = end.map_err(|corruption| self.corruption_error(&corruption))?;
            return if end == self.last {
                Ok(None)
            } else {
                Err(self.corruption_error(&BackupFormatError::new(
                    "the trailer does not match the length of the last frame",
                )))
            };
        }
        self.fill(HEADER_BYTES).await?;
        let header = self.buffer.first_chunk().map(BackupFrameHeader::read);
        let header = header.unwrap_or_else(|| Err(BackupFormatError::new("truncated frame")));
        let header = header.map_err(|corruption| self.corruption_error(&corruption))?;
        self.fill(HEADER_BYTES + header.stored).await?;
        if self.buffer.len() < HEADER_BYTES + header.stored {
            return Err(self.corruption_error(&BackupFormatError::new("truncated frame")));
        }
        let frame = self.buffer.split_to(HEADER_BYTES + header.stored).freeze();
        let content = header.open(frame.slice(HEADER_BYTES..), self.store.root_keys());
        let content = content.map_err(|corruption| self.corruption_error(&corruption))?;
        let offset = self.offset;
        self.last = frame.len();
        self.offset += frame.len() as u64;
        Ok(Some(BackupFrame {
            offset,
            kind: header.kind,
            content,
        }))
    }

    /// Offset of the next frame.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Reads until the buffer has `bytes` bytes or the object ends.
    async fn fill(&mut self, bytes: usize) -> Result<(), BlobStoreError> {
        while self.buffer.len() < bytes {
            match self.reader.chunks.next().await {
                Some(chunk) => self.buffer.extend_from_slice(&chunk?),
                None => break,
            }
        }
        Ok(())
    }

    async fn rest(&mut self) -> Result<Bytes, BlobStoreError> {
        self.fill(TRAILER_BYTES + 1).await?;
        Ok(self.buffer.clone().freeze())
    }

    pub fn corruption_error(&self, corruption: &BackupFormatError) -> BlobStoreError {
        corruption.in_object(&self.object, self.offset)
    }
}
