//! The envelope around a request and its response: a marker, a header, and the message, compressed if that pays. It
//! requires [`actors::level::Level::UNATTENDED_EDGES`]. An upstream without it answers a bare [`EdgeError::Invalid`].

use std::borrow::Cow;
use std::io::{Read as _, Write as _};

use actors::wire::codec;
use bytes::Bytes;
use flate2::bufread::DeflateDecoder;
use flate2::write::DeflateEncoder;
use flate2::Compression;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::protocol::EdgeError;
use crate::Result;

/// Neither a bare request nor a bare response starts with this byte.
const MARKER: u8 = 0xE1;
const COMPRESSED_BYTES_MIN: usize = 128;
/// Higher levels cost an edge much more CPU time, and save little on telemetry.
const LEVEL: u32 = 3;
/// The largest request or response, as sent, that may share the connection of the polls.
pub const SHARED_BYTES_MAX: usize = 4 * 1024;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestHeader {
    /// The request shares the connection of the polls, so a large response must not be sent.
    pub is_shared: bool,
    /// Of a poll: the previous one was [`ResponseHeader::Refused`], so this one has no report. Upstream waits for the
    /// refusal to end, and then answers [`EdgeError::Invalid`].
    pub was_refused: bool,
    /// Of a poll: see [`actors::edge::InstanceClaim::predecessor`].
    pub predecessor: Option<u32>,
    /// Set by upstream for a request without an envelope.
    #[serde(skip)]
    pub is_bare: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResponseHeader {
    Complete,
    /// There is no message. The edge repeats the request on another connection.
    TooLarge,
    /// The message is [`EdgeError::Denied`], but upstream knows the key and keeps the connection open.
    Refused,
}

/// A message as it was received.
pub struct PackedMessage<'a> {
    bytes: &'a [u8],
    /// The size that the sender declares, if it has compressed the message.
    inflated_bytes: Option<u32>,
}

pub fn is_enveloped(bytes: &[u8]) -> bool {
    bytes.first() == Some(&MARKER)
}

pub fn seal(header: &impl Serialize, message: &[u8]) -> Bytes {
    let deflated = deflate(message);
    let inflated_bytes = deflated.as_ref().map(|_| message.len() as u32);
    let mut sealed = codec::encode(&(MARKER, header, inflated_bytes));
    sealed.extend_from_slice(deflated.as_deref().unwrap_or(message));
    sealed.into()
}

pub fn open<H: DeserializeOwned>(bytes: &[u8]) -> Result<(H, PackedMessage<'_>)> {
    let ((_, header, inflated_bytes), used): ((u8, H, _), _) = codec::decode_prefix(bytes).map_err(|_| malformed())?;
    let bytes = &bytes[used..];
    Ok((header, PackedMessage { bytes, inflated_bytes }))
}

impl<'a> PackedMessage<'a> {
    pub fn bare(bytes: &'a [u8]) -> Self {
        Self {
            bytes,
            inflated_bytes: None,
        }
    }

    pub fn unpacked_bytes(&self) -> usize {
        self.inflated_bytes.map_or(self.bytes.len(), |bytes| bytes as usize)
    }

    /// Never produces more than the declared size, which must not exceed `bytes_max`.
    pub fn unpack(&self, bytes_max: usize) -> Result<Cow<'a, [u8]>> {
        let size = self.unpacked_bytes();
        if size > bytes_max {
            return Err(EdgeError::Invalid(format!(
                "a message of {size} bytes exceeds the limit of {bytes_max} bytes"
            )));
        }
        if self.inflated_bytes.is_none() {
            return Ok(Cow::Borrowed(self.bytes));
        }
        let (mut decoder, mut message) = (DeflateDecoder::new(self.bytes), vec![0; size]);
        match decoder.read_exact(&mut message).and_then(|()| decoder.read(&mut [0])) {
            Ok(0) => Ok(Cow::Owned(message)),
            _ => Err(malformed()),
        }
    }
}

/// `None` if that saves nothing.
fn deflate(message: &[u8]) -> Option<Vec<u8>> {
    if message.len() < COMPRESSED_BYTES_MIN {
        return None;
    }
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::new(LEVEL));
    encoder.write_all(message).ok()?;
    encoder.finish().ok().filter(|deflated| deflated.len() < message.len())
}

fn malformed() -> EdgeError {
    EdgeError::Invalid("failed to unpack a message of the edge protocol".to_owned())
}

#[cfg(test)]
mod tests {
    use rand::{Rng, SeedableRng};

    use super::*;

    fn unpacked(sealed: &[u8], bytes_max: usize) -> Result<Vec<u8>> {
        Ok(open::<ResponseHeader>(sealed)?.1.unpack(bytes_max)?.into_owned())
    }

    #[test]
    fn a_message_shrinks_or_grows_only_by_the_header() {
        let mut noise = vec![0; 10_000];
        rand::rngs::StdRng::seed_from_u64(1).fill(&mut noise[..]);
        for (message, sealed_max) in [(Vec::new(), 3), (noise, 10_003), (b"reading".repeat(10_000), 1_000)] {
            let sealed = seal(&ResponseHeader::Complete, &message);
            assert!(is_enveloped(&sealed) && sealed.len() <= sealed_max);
            assert_eq!(unpacked(&sealed, message.len()), Ok(message));
        }
    }

    #[test]
    fn a_message_must_have_its_declared_size_within_the_limit() {
        let deflated = deflate(&[0; 10_000]).unwrap();
        for (declared, bytes_max, is_valid) in [
            (10_000, 10_000, true),
            (10_000, 9_999, false),
            (100, 20_000, false),
            (10_001, 20_000, false),
            (u32::MAX, 20_000, false),
        ] {
            let header = codec::encode(&(MARKER, ResponseHeader::Complete, Some(declared)));
            let result = unpacked(&[header, deflated.clone()].concat(), bytes_max);
            assert_eq!(result.is_ok(), is_valid, "{declared} of at most {bytes_max} bytes");
        }
    }
}
