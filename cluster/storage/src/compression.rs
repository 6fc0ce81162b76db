//! Compresses log entries and shared packs once, before they are copied and checksummed (`docs/internals/adr/0107`).
//!
//! Format: `MARKER | original length u32 LE | LZ4 block`. Values that compress poorly stay as they are, so an original
//! must not start with the marker.

use std::io;
use std::ops::RangeInclusive;

pub const MARKER: u8 = 12;
/// Smaller values gain too little. The upper limit bounds the allocation for a corrupt length.
const ORIGINAL_BYTES: RangeInclusive<usize> = 1024..=64 << 20;
/// Values that are not tried after an incompressible one.
const SKIPPED_VALUES: u8 = 15;

#[derive(Default)]
pub struct ValueCompressor {
    to_skip: u8,
}

impl ValueCompressor {
    /// Returns `value` itself unless compression saves an eighth.
    pub fn compress<V: AsRef<[u8]> + From<Vec<u8>>>(&mut self, value: V) -> V {
        let original = value.as_ref();
        if self.to_skip > 0 || !ORIGINAL_BYTES.contains(&original.len()) {
            self.to_skip = self.to_skip.saturating_sub(1);
            return value;
        }
        let mut out = output_buffer(original.len() / 8 * 7);
        let Ok(length) = lz4::block::compress_to_buffer(original, None, true, &mut out[1..]) else {
            self.to_skip = SKIPPED_VALUES;
            return value;
        };
        out[..=length].to_vec().into()
    }
}

/// The length of the result of [`decompress`].
pub fn original_len(value: &[u8]) -> usize {
    let length = value.strip_prefix(&[MARKER]).and_then(<[u8]>::first_chunk);
    length.map_or(value.len(), |length| u32::from_le_bytes(*length) as usize)
}

/// Returns the original of any value.
pub fn decompress<V: AsRef<[u8]> + From<Vec<u8>>>(value: V) -> io::Result<V> {
    let Some(block) = value.as_ref().strip_prefix(&[MARKER]) else {
        return Ok(value);
    };
    let length = original_len(value.as_ref());
    if ORIGINAL_BYTES.contains(&length) {
        let mut out = output_buffer(length);
        if lz4::block::decompress_to_buffer(block, None, &mut out).is_ok_and(|written| written == length) {
            return Ok(out.into());
        }
    }
    Err(io::Error::new(
        io::ErrorKind::InvalidData,
        "failed to decompress a stored value",
    ))
}

/// Not zeroed: jemalloc would return the pages to the kernel for that, and each would fault again.
fn output_buffer(length: usize) -> Vec<u8> {
    vec![MARKER; length]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn values_round_trip_and_never_grow(part in prop::collection::vec(any::<u8>(), 0..4000), zeros in 1..4000usize) {
            let value = [&vec![0; zeros][..], &part].concat();
            let stored = ValueCompressor::default().compress(value.clone());
            prop_assert!(stored.len() <= value.len());
            prop_assert!(stored.len() < value.len() || zeros < 1024);
            prop_assert_eq!(original_len(&stored), value.len());
            prop_assert_eq!(decompress(stored).unwrap(), value);
        }

        #[test]
        fn fuzzed_values_fail_or_have_their_stated_length(at in 1..40usize, byte: u8, kept in 1..80usize) {
            let mut stored = ValueCompressor::default().compress(b"temperature ".repeat(500));
            stored[at] = byte;
            stored.truncate(kept);
            match decompress(stored.clone()) {
                Ok(original) => prop_assert_eq!(original.len(), original_len(&stored)),
                Err(error) => prop_assert_eq!(error.kind(), io::ErrorKind::InvalidData),
            }
        }
    }
}
