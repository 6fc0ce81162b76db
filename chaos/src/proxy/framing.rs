//! Tracks MQTT packet boundaries in a byte stream, so that the proxy corrupts only a packet's first byte and never a
//! payload. Holdfast relies on TCP's checksum, so a payload modified by the proxy would be stored as received.

#[derive(Default)]
pub struct PacketBoundaryTracker {
    state: BoundaryState,
}

#[derive(Default)]
enum BoundaryState {
    #[default]
    First,
    /// Decoding the Remaining Length field.
    Length {
        value: u64,
        shift: u32,
    },
    Body(u64),
}

/// Packet type 0 is reserved, so no valid packet starts with this byte.
const INVALID_FIRST_BYTE: u8 = 0x0F;

impl PacketBoundaryTracker {
    /// Advances over `bytes` and corrupts the first byte of each packet for which `hit` returns true. Returns whether
    /// any byte was corrupted.
    pub fn corrupt(&mut self, bytes: &mut [u8], mut hit: impl FnMut() -> bool) -> bool {
        let (mut at, mut corrupted) = (0, false);
        while at < bytes.len() {
            match &mut self.state {
                BoundaryState::First => {
                    if hit() {
                        bytes[at] = INVALID_FIRST_BYTE;
                        corrupted = true;
                    }
                    self.state = BoundaryState::Length { value: 0, shift: 0 };
                    at += 1;
                }
                BoundaryState::Length { value, shift } => {
                    let byte = bytes[at];
                    *value |= u64::from(byte & 0x7f) << *shift;
                    *shift += 7;
                    at += 1;
                    if byte < 0x80 || *shift >= 28 {
                        self.state = match *value {
                            0 => BoundaryState::First,
                            length => BoundaryState::Body(length),
                        };
                    }
                }
                BoundaryState::Body(remaining) => {
                    let take = (*remaining).min((bytes.len() - at) as u64);
                    *remaining -= take;
                    at += take as usize;
                    if *remaining == 0 {
                        self.state = BoundaryState::First;
                    }
                }
            }
        }
        corrupted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only first bytes change, however the stream is split.
    #[test]
    fn only_first_bytes_are_corrupted() {
        let long = [&[0x30, 0x80, 0x01][..], &[7; 128]].concat();
        let stream = [&[0x10, 2, 9, 9][..], &[0xC0, 0], &long, &[0x30, 1, 5]].concat();
        let firsts = [0, 4, 6, stream.len() - 3];
        for size in 1..stream.len() {
            let (mut framing, mut out) = (PacketBoundaryTracker::default(), Vec::new());
            for chunk in stream.chunks(size) {
                let mut chunk = chunk.to_vec();
                framing.corrupt(&mut chunk, || true);
                out.extend(chunk);
            }
            for (at, (before, after)) in stream.iter().zip(&out).enumerate() {
                assert_eq!(before != after, firsts.contains(&at), "byte {at} in chunks of {size}");
            }
        }
    }
}
