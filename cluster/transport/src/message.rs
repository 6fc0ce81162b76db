//! Messages inside a frame: `kind u8 | flags u8 | correlation u64 | len u32 | body`, little-endian.
//!
//! A frame consists of one or more consecutive messages and nothing else.

use bytes::Bytes;

pub const MESSAGE_HEADER_LEN: usize = 14;

/// The role of a message in the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum MessageRole {
    Request = 0,
    OneWay = 1,
    Response = 2,
    /// The handler will not respond to this request.
    NoResponse = 3,
    Ping = 4,
    Pong = 5,
}

impl MessageRole {
    fn from_flags(flags: u8) -> Option<Self> {
        Some(match flags {
            0 => Self::Request,
            1 => Self::OneWay,
            2 => Self::Response,
            3 => Self::NoResponse,
            4 => Self::Ping,
            5 => Self::Pong,
            _ => return None,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerMessageHeader {
    pub kind: u8,
    pub role: MessageRole,
    /// 0 for one-way messages.
    pub correlation: u64,
}

/// A frame with a valid checksum but invalid contents, which indicates an incompatible peer.
#[derive(Debug, PartialEq, Eq)]
pub struct MalformedFrame;

/// Appends a message. The caller has checked that `body` fits a frame.
pub fn put(out: &mut Vec<u8>, header: PeerMessageHeader, body: &[u8]) {
    let len = u32::try_from(body.len()).expect("bodies are bounded by the frame, far below 4 GiB");
    let mut head = [0; MESSAGE_HEADER_LEN];
    head[0] = header.kind;
    head[1] = header.role as u8;
    head[2..10].copy_from_slice(&header.correlation.to_le_bytes());
    head[10..].copy_from_slice(&len.to_le_bytes());
    out.extend_from_slice(&head);
    out.extend_from_slice(body);
}

/// The messages of a frame; bodies are slices of it, not copies.
pub struct FrameMessages(pub Bytes);

impl Iterator for FrameMessages {
    type Item = Result<(PeerMessageHeader, Bytes), MalformedFrame>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        Some(self.parse())
    }
}

impl FrameMessages {
    fn parse(&mut self) -> Result<(PeerMessageHeader, Bytes), MalformedFrame> {
        let head: &[u8; MESSAGE_HEADER_LEN] = self.0.first_chunk().ok_or(MalformedFrame)?;
        let role = MessageRole::from_flags(head[1]).ok_or(MalformedFrame)?;
        let correlation = u64::from_le_bytes(head[2..10].try_into().map_err(|_| MalformedFrame)?);
        let len = u32::from_le_bytes(head[10..].try_into().map_err(|_| MalformedFrame)?) as usize;
        let header = PeerMessageHeader {
            kind: head[0],
            role,
            correlation,
        };
        if self.0.len() - MESSAGE_HEADER_LEN < len {
            return Err(MalformedFrame);
        }
        let mut message = self.0.split_to(MESSAGE_HEADER_LEN + len);
        Ok((header, message.split_off(MESSAGE_HEADER_LEN)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn messages_round_trip(
            bodies in prop::collection::vec((any::<u8>(), 0u8..6, any::<u64>(), prop::collection::vec(any::<u8>(), 0..200)), 1..20)
        ) {
            let mut out = Vec::new();
            for (kind, role, correlation, body) in &bodies {
                let role = MessageRole::from_flags(*role).unwrap();
                put(&mut out, PeerMessageHeader { kind: *kind, role, correlation: *correlation }, body);
            }
            let back: Vec<_> = FrameMessages(out.into()).map(|m| m.unwrap()).collect();
            prop_assert_eq!(back.len(), bodies.len());
            for ((header, body), (kind, role, correlation, expected)) in back.iter().zip(&bodies) {
                prop_assert_eq!((header.kind, header.role as u8, header.correlation), (*kind, *role, *correlation));
                prop_assert_eq!(&body[..], &expected[..]);
            }
        }

        #[test]
        fn parser_handles_arbitrary_bytes(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            // An error closes the connection, so iteration never continues past one.
            let total: usize = FrameMessages(bytes.clone().into()).map_while(Result::ok).map(|(_, b)| b.len() + MESSAGE_HEADER_LEN).sum();
            prop_assert!(total <= bytes.len());
        }
    }
}
