//! AMQP framing.

use super::value::MalformedAmqp;

/// The protocol header that precedes the first frame. The fifth byte is the protocol ID.
pub const HEADER: [u8; 8] = *b"AMQP\0\x01\0\0";
/// Protocol IDs.
pub const PLAIN: u8 = 0;
pub const SASL: u8 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AmqpFrameType {
    Amqp,
    Sasl,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AmqpFrame {
    pub kind: AmqpFrameType,
    pub channel: u16,
    /// Empty for a heartbeat.
    pub body: Vec<u8>,
}

/// Size of the frame header.
const FRAME_HEADER_BYTES: usize = 8;

impl AmqpFrame {
    /// Removes one complete frame from the front of `bytes`. Returns `None` if more input is needed.
    pub fn take(bytes: &mut Vec<u8>, bytes_max: usize) -> Result<Option<Self>, MalformedAmqp> {
        let Some(length) = bytes.first_chunk::<4>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*length) as usize;
        if length > bytes_max {
            return Err(MalformedAmqp("frame exceeds the negotiated maximum size"));
        }
        if length < FRAME_HEADER_BYTES {
            return Err(MalformedAmqp("frame is shorter than its header"));
        }
        if bytes.len() < length {
            return Ok(None);
        }
        let frame: Vec<u8> = bytes.drain(..length).collect();
        let offset = usize::from(frame[4]) * 4;
        let kind = match frame[5] {
            0 => AmqpFrameType::Amqp,
            1 => AmqpFrameType::Sasl,
            _ => return Err(MalformedAmqp("unknown frame type")),
        };
        let body = frame
            .get(offset.max(FRAME_HEADER_BYTES)..)
            .filter(|_| offset >= FRAME_HEADER_BYTES);
        Ok(Some(Self {
            kind,
            channel: u16::from_be_bytes([frame[6], frame[7]]),
            body: body.ok_or(MalformedAmqp("invalid frame data offset"))?.to_vec(),
        }))
    }

    /// Appends a frame whose body `write` adds.
    pub fn put(out: &mut Vec<u8>, kind: AmqpFrameType, channel: u16, write: impl FnOnce(&mut Vec<u8>)) {
        let start = out.len();
        out.extend([0, 0, 0, 0, 2, u8::from(kind == AmqpFrameType::Sasl)]);
        out.extend(channel.to_be_bytes());
        write(out);
        let length = u32::try_from(out.len() - start).expect("messages are split into frames beforehand");
        out[start..start + 4].copy_from_slice(&length.to_be_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_reassembled_from_partial_input() {
        let mut sent = Vec::new();
        AmqpFrame::put(&mut sent, AmqpFrameType::Amqp, 3, |out| out.extend(b"body"));
        AmqpFrame::put(&mut sent, AmqpFrameType::Sasl, 0, |_| ());
        let (mut bytes, mut frames) = (Vec::new(), Vec::new());
        for byte in sent {
            bytes.push(byte);
            frames.extend(AmqpFrame::take(&mut bytes, 64).unwrap());
        }
        assert!(bytes.is_empty());
        let [one, two] = &frames[..] else { panic!("{frames:?}") };
        assert_eq!(
            (one.kind, one.channel, &one.body[..]),
            (AmqpFrameType::Amqp, 3, &b"body"[..])
        );
        assert_eq!((two.kind, two.body.len()), (AmqpFrameType::Sasl, 0));
    }

    #[test]
    fn invalid_frames_are_rejected_immediately() {
        for bytes in [
            [0, 0, 1, 0, 2, 0, 0, 0],
            [0, 0, 0, 7, 2, 0, 0, 0],
            [0, 0, 0, 8, 1, 0, 0, 0],
            [0, 0, 0, 8, 9, 0, 0, 0],
            [0, 0, 0, 8, 2, 2, 0, 0],
        ] {
            assert!(AmqpFrame::take(&mut bytes.to_vec(), 64).is_err(), "{bytes:?}");
        }
    }
}
