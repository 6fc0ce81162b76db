//! Frames on an authenticated stream: `len u32 | crc32c u32 | payload`, little-endian.
//!
//! The checksum covers the connection key, the direction, the frame number and the payload, so altered, truncated,
//! repeated, reordered or replayed frames fail. It detects corruption and replay, but does not stop an attacker who can
//! observe the traffic; the TLS layer below does that. The payload is opaque.

use std::io;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};

pub const FRAME_HEADER_LEN: usize = 8;
/// Minimum size of a new read buffer.
const READ_BYTES: usize = 64 << 10;
/// A new buffer is reserved when less than this much capacity remains.
const READ_BYTES_MIN: usize = 16 << 10;

/// The direction of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameDirection {
    FromDialer,
    FromAcceptor,
}

/// Numbers and checks the frames of one direction of one connection.
pub struct FrameChecker {
    key: [u8; 16],
    direction: FrameDirection,
    next: u64,
}

impl FrameChecker {
    pub fn new(key: [u8; 16], direction: FrameDirection) -> Self {
        Self {
            key,
            direction,
            next: 0,
        }
    }

    fn checksum(&mut self, payload: &[u8]) -> u32 {
        let mut seed = [0; 25];
        seed[..16].copy_from_slice(&self.key);
        seed[16] = self.direction as u8;
        seed[17..].copy_from_slice(&self.next.to_le_bytes());
        self.next += 1;
        crc32c::crc32c_append(crc32c::crc32c(&seed), payload)
    }

    /// Fills in the header of `frame`, whose first [`FRAME_HEADER_LEN`] bytes are reserved for it.
    pub fn seal(&mut self, frame: &mut [u8]) {
        let (header, payload) = frame.split_at_mut(FRAME_HEADER_LEN);
        let len = u32::try_from(payload.len()).expect("frames are bounded far below 4 GiB");
        header[..4].copy_from_slice(&len.to_le_bytes());
        header[4..].copy_from_slice(&self.checksum(payload).to_le_bytes());
    }
}

/// Why no further frame can be read.
#[derive(Debug, thiserror::Error)]
pub enum FrameReadError {
    #[error("frame checksum does not match")]
    Checksum,
    #[error("frame of {0} bytes is longer than allowed")]
    Oversized(usize),
    #[error("empty frame")]
    Empty,
    #[error("stream ended inside a frame")]
    Truncated,
    #[error("read failed: {0}")]
    Io(#[from] io::Error),
}

/// Reads frames from a stream, several per read if available.
pub struct FrameReader<R> {
    stream: R,
    checker: FrameChecker,
    buffer: BytesMut,
    payload_bytes_max: usize,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub fn new(stream: R, checker: FrameChecker, payload_bytes_max: usize) -> Self {
        Self {
            stream,
            checker,
            buffer: BytesMut::new(),
            payload_bytes_max,
        }
    }

    /// Returns the next frame's payload, or `None` if the stream ended at a frame boundary.
    ///
    /// # Errors
    /// The connection is unusable and must be closed.
    pub async fn next(&mut self) -> Result<Option<Bytes>, FrameReadError> {
        loop {
            let missing = match self.take_frame()? {
                Ok(payload) => return Ok(Some(payload)),
                Err(missing) => missing,
            };
            // Earlier payloads are still in use, so each reservation allocates a new buffer.
            if self.buffer.capacity() - self.buffer.len() < missing.max(READ_BYTES_MIN) {
                self.buffer.reserve(missing.max(READ_BYTES));
            }
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return if self.buffer.is_empty() {
                    Ok(None)
                } else {
                    Err(FrameReadError::Truncated)
                };
            }
        }
    }

    /// Returns a fully buffered frame, or the number of missing bytes.
    fn take_frame(&mut self) -> Result<Result<Bytes, usize>, FrameReadError> {
        let Some(header) = self.buffer.first_chunk::<FRAME_HEADER_LEN>() else {
            return Ok(Err(FRAME_HEADER_LEN - self.buffer.len()));
        };
        let [a, b, c, d, w, x, y, z] = *header;
        let (len, checksum) = (
            u32::from_le_bytes([a, b, c, d]) as usize,
            u32::from_le_bytes([w, x, y, z]),
        );
        // Check the length before allocating.
        if len > self.payload_bytes_max {
            return Err(FrameReadError::Oversized(len));
        }
        if len == 0 {
            return Err(FrameReadError::Empty);
        }
        let frame_len = FRAME_HEADER_LEN + len;
        if self.buffer.len() < frame_len {
            return Ok(Err(frame_len - self.buffer.len()));
        }
        let payload = self.buffer.split_to(frame_len).freeze().slice(FRAME_HEADER_LEN..);
        if self.checker.checksum(&payload) != checksum {
            return Err(FrameReadError::Checksum);
        }
        Ok(Ok(payload))
    }
}
