//! The binary record format, and the only module that uses bincode directly.
//!
//! Layout: `version u8 | crc32c u32 LE (over version and body) | bincode body`.

use bincode::de::read::{BorrowReader, Reader};
use bincode::de::{BorrowDecode, Decoder, DecoderImpl};
use bincode::error::DecodeError;
use bincode::serde::BorrowCompat;
use serde::de::DeserializeOwned;
use serde::Serialize;

/// The format version that this binary writes.
pub const FORMAT_VERSION: u8 = 1;
/// Length of the header that precedes the body.
pub const HEADER_LEN: usize = 5;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("truncated record: only {0} bytes")]
    Truncated(usize),
    #[error("checksum does not match")]
    Checksum,
    #[error("format version {0} is not supported by this binary")]
    Version(u8),
    #[error("malformed body: {0}")]
    Body(String),
}

/// bincode allocates whatever a length prefix claims, so decoding is limited to this multiple of the input's size
/// class. The factor is needed because bincode counts a number at its full width even if it was encoded in one byte.
const ALLOCATION_FACTOR: usize = 16;
const SMALL: usize = 16 * 1024;
const MEDIUM: usize = 1024 * 1024;
/// Longer bodies may be rejected.
const LARGE: usize = 64 * 1024 * 1024;

fn config() -> bincode::config::Configuration {
    bincode::config::standard()
}

/// Serialises `value` into a sealed record: header and body.
pub fn seal<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    let mut out = vec![FORMAT_VERSION, 0, 0, 0, 0];
    encode_into(&mut out, value);
    let crc = checksum(out[0], &out[HEADER_LEN..]);
    out[1..HEADER_LEN].copy_from_slice(&crc.to_le_bytes());
    out
}

/// Verifies and decodes a sealed record.
///
/// # Errors
/// Fails if the record is corrupt or in an unknown format. Such a record must not be served.
pub fn open<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decode(verify(bytes)?)
}

/// Verifies the header and returns the body.
pub fn verify(bytes: &[u8]) -> Result<&[u8], CodecError> {
    if bytes.len() < HEADER_LEN {
        return Err(CodecError::Truncated(bytes.len()));
    }
    let stored = u32::from_le_bytes([bytes[1], bytes[2], bytes[3], bytes[4]]);
    let body = &bytes[HEADER_LEN..];
    if checksum(bytes[0], body) != stored {
        return Err(CodecError::Checksum);
    }
    if bytes[0] != FORMAT_VERSION {
        return Err(CodecError::Version(bytes[0]));
    }
    Ok(body)
}

/// Encodes plain bincode without a header, for data that has its own envelope.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    let mut out = Vec::new();
    encode_into(&mut out, value);
    out
}

/// Appends plain bincode to `out`.
pub fn encode_into<T: Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) {
    bincode::serde::encode_into_writer(value, AppendingWriter(out), config())
        .expect("serialising to memory cannot fail");
}

/// The only writer, because every type's encoder is compiled once per writer. It is cheaper than bincode's adapter for
/// `io::Write`, which counts the bytes of every field.
struct AppendingWriter<'a>(&'a mut Vec<u8>);

impl bincode::enc::write::Writer for AppendingWriter<'_> {
    #[inline(always)]
    fn write(&mut self, bytes: &[u8]) -> Result<(), bincode::error::EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Decodes plain bincode from the start of `bytes`, and returns the number of bytes consumed.
pub fn decode_prefix<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, usize), CodecError> {
    read(bytes).map_err(|e| CodecError::Body(e.to_string()))
}

/// Encodes `value`, followed by `extension` unless that is the default. A row without one keeps its earlier format.
pub fn encode_extended<T: Serialize, E: Serialize + Default + PartialEq>(value: &T, extension: &E) -> Vec<u8> {
    let mut row = encode(value);
    if *extension != E::default() {
        encode_into(&mut row, extension);
    }
    row
}

/// Decodes the output of [`encode_extended`].
pub fn decode_extended<T: DeserializeOwned, E: DeserializeOwned + Default>(row: &[u8]) -> Result<(T, E), CodecError> {
    let (value, used) = decode_prefix(row)?;
    let extension = if used < row.len() {
        decode(&row[used..])?
    } else {
        E::default()
    };
    Ok((value, extension))
}

/// Decodes plain bincode.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (value, used) = decode_prefix(bytes)?;
    if used != bytes.len() {
        return Err(CodecError::Body(format!("{} trailing bytes", bytes.len() - used)));
    }
    Ok(value)
}

fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, usize), DecodeError> {
    // The limit is a type parameter, so a limit per size class would compile every decoder three times. Instead, a
    // smaller class starts with part of the largest limit used up.
    let limited = config().with_limit::<{ LARGE * ALLOCATION_FACTOR }>();
    let mut decoder = DecoderImpl::new(UnreadBytes(bytes), limited, ());
    decoder.claim_bytes_read((LARGE - size_class(bytes.len())) * ALLOCATION_FACTOR)?;
    let BorrowCompat(value) = BorrowCompat::borrow_decode(&mut decoder)?;
    Ok((value, bytes.len() - decoder.reader().0.len()))
}

#[inline]
fn size_class(len: usize) -> usize {
    [SMALL, MEDIUM].into_iter().find(|class| len <= *class).unwrap_or(LARGE)
}

/// Like bincode's `SliceReader`, which does not reveal how much it has read.
struct UnreadBytes<'a>(&'a [u8]);

impl Reader for UnreadBytes<'_> {
    #[inline]
    fn read(&mut self, bytes: &mut [u8]) -> Result<(), DecodeError> {
        bytes.copy_from_slice(self.take_bytes(bytes.len())?);
        Ok(())
    }

    #[inline]
    fn peek_read(&mut self, len: usize) -> Option<&[u8]> {
        self.0.get(..len)
    }

    #[inline]
    fn consume(&mut self, len: usize) {
        self.0 = self.0.get(len..).unwrap_or_default();
    }
}

impl<'a> BorrowReader<'a> for UnreadBytes<'a> {
    #[inline]
    fn take_bytes(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        self.0.split_off(..len).ok_or_else(|| DecodeError::UnexpectedEnd {
            additional: len - self.0.len(),
        })
    }
}

/// Reads plain bincode field by field without allocating: a fast path for the one type that every replica decodes for
/// every message. Methods return `None` for anything that [`encode`] would not have written; the caller then falls back
/// to [`decode`].
pub struct FieldReader<'a>(pub &'a [u8]);

impl<'a> FieldReader<'a> {
    /// Reads any unsigned integer except `u8`, a length, or an enum variant index.
    #[inline]
    pub fn number<T: TryFrom<u64>>(&mut self) -> Option<T> {
        let (number, min) = match self.take::<1>()? {
            [small @ ..=250] => (small.into(), 0),
            [251] => (u16::from_le_bytes(self.take()?).into(), 251),
            [252] => (u32::from_le_bytes(self.take()?).into(), 1 << 16),
            [253] => (u64::from_le_bytes(self.take()?), 1 << 32),
            _ => return None,
        };
        T::try_from(number).ok().filter(|_| number >= min)
    }

    #[inline]
    pub fn flag(&mut self) -> Option<bool> {
        match self.take()? {
            [0] => Some(false),
            [1] => Some(true),
            _ => None,
        }
    }

    #[inline]
    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = self.number()?;
        self.0.split_off(..len)
    }

    #[inline]
    pub fn text(&mut self) -> Option<&'a str> {
        std::str::from_utf8(self.bytes()?).ok()
    }

    #[inline]
    pub fn optional<T>(&mut self, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<Option<T>> {
        if self.flag()? {
            read(self).map(Some)
        } else {
            Some(None)
        }
    }

    #[inline]
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (first, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*first)
    }
}

fn checksum(version: u8, body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&[version]), body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_length_prefix_cannot_claim_more_than_the_size_class_allows() {
        for (len, class) in [(20, SMALL), (SMALL, SMALL), (SMALL + 1, MEDIUM), (MEDIUM + 1, LARGE)] {
            let read_claiming = |claimed: usize| {
                let mut bytes = encode(&claimed);
                bytes.resize(len, 0);
                read::<String>(&bytes).unwrap_err()
            };
            let allowed = class * ALLOCATION_FACTOR - size_of::<u64>();
            assert!(
                matches!(read_claiming(allowed), DecodeError::UnexpectedEnd { .. }),
                "{len}"
            );
            assert!(
                matches!(read_claiming(allowed + 1), DecodeError::LimitExceeded),
                "{len}"
            );
        }
    }
}
