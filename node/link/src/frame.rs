//! Requests and responses inside the TLS stream: a length, an id and the payload.

use std::io;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use tokio_util::codec::{Decoder, Encoder};

pub const FRAME_BYTES_MAX: usize = 64 << 20;
const HEADER_BYTES: usize = 8;

pub struct FrameCodec {
    /// Limit of a received payload.
    pub bytes_max: usize,
}

fn too_large(bytes: usize) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("a frame of {bytes} bytes exceeds the limit"),
    )
}

impl Decoder for FrameCodec {
    type Item = (u32, Bytes);
    type Error = io::Error;

    fn decode(&mut self, input: &mut BytesMut) -> io::Result<Option<Self::Item>> {
        let Some(mut header) = input.get(..HEADER_BYTES) else {
            return Ok(None);
        };
        let (length, id) = (header.get_u32() as usize, header.get_u32());
        if length > self.bytes_max {
            return Err(too_large(length));
        }
        if input.len() < HEADER_BYTES + length {
            input.reserve(HEADER_BYTES + length - input.len());
            return Ok(None);
        }
        input.advance(HEADER_BYTES);
        Ok(Some((id, input.split_to(length).freeze())))
    }
}

impl Encoder<(u32, Bytes)> for FrameCodec {
    type Error = io::Error;

    fn encode(&mut self, (id, payload): (u32, Bytes), output: &mut BytesMut) -> io::Result<()> {
        if payload.len() > FRAME_BYTES_MAX {
            return Err(too_large(payload.len()));
        }
        output.put_u32(payload.len() as u32);
        output.put_u32(id);
        output.extend_from_slice(&payload);
        Ok(())
    }
}
