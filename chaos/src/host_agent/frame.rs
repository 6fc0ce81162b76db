//! Framing of the agent protocol: two big-endian `u32` lengths, a JSON message, and a binary attachment.

use std::io::{self, ErrorKind, Read, Write};

use serde::de::DeserializeOwned;
use serde::Serialize;

/// Limit of a message, and separately of its attachment.
pub const PART_BYTES_MAX: usize = 4 << 20;

pub fn write(stream: &mut impl Write, message: &impl Serialize, attachment: &[u8]) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    let lengths = [checked(json.len())?, checked(attachment.len())?].map(|length| (length as u32).to_be_bytes());
    stream.write_all(&[&lengths[0][..], &lengths[1], &json, attachment].concat())?;
    stream.flush()
}

/// # Errors
/// `InvalidData` if the frame is too large or does not contain a `T`.
pub fn read<T: DeserializeOwned>(stream: &mut impl Read) -> io::Result<(T, Vec<u8>)> {
    let mut buffer = || -> io::Result<Vec<u8>> {
        let mut length = [0; 4];
        stream.read_exact(&mut length)?;
        Ok(vec![0; checked(u32::from_be_bytes(length) as usize)?])
    };
    let (mut json, mut attachment) = (buffer()?, buffer()?);
    stream.read_exact(&mut json)?;
    stream.read_exact(&mut attachment)?;
    let message = serde_json::from_slice(&json)
        .map_err(|error| io::Error::new(ErrorKind::InvalidData, format!("invalid message: {error}")))?;
    Ok((message, attachment))
}

fn checked(length: usize) -> io::Result<usize> {
    if length <= PART_BYTES_MAX {
        Ok(length)
    } else {
        Err(io::Error::new(
            ErrorKind::InvalidData,
            format!("a message of {length} bytes exceeds the limit of {PART_BYTES_MAX}"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use simulator::payloads::seeded_rng::SeededRng;

    use super::*;
    use crate::host_agent::protocol::ControllerRequest;

    #[test]
    fn oversized_frames_are_rejected_before_their_content_is_read() {
        for header in [[0xff; 8], [0, 0, 0, 1, 0, 0x40, 0, 1]] {
            let error = read::<ControllerRequest>(&mut &header[..]).unwrap_err();
            assert!(error.to_string().contains("exceeds the limit"), "{error}");
        }
    }

    #[test]
    fn corrupt_frames_never_panic_and_truncated_frames_never_parse() {
        for seed in 0..2_000 {
            let mut rng = SeededRng::new(seed);
            let attachment = vec![7; rng.below(40) as usize];
            let lease = Some(seed.to_string());
            let mut bytes = Vec::new();
            write(&mut bytes, &ControllerRequest::Heal { lease }, &attachment).unwrap();
            let parse = |mut bytes: &[u8]| read::<ControllerRequest>(&mut bytes);
            assert_eq!(parse(&bytes).unwrap().1, attachment, "seed {seed}");
            let at = rng.below(bytes.len() as u64) as usize;
            assert!(parse(&bytes[..at]).is_err(), "seed {seed}");
            bytes[at] = rng.below(256) as u8;
            let _ = parse(&bytes);
        }
    }
}
