//! MQTT 3.1.1 and 5 packets of the reference fleet, written from the specifications.
//!
//! The server and the simulator share a codec library and the receipt parser, so a fault in either could cancel out.
//! This module uses neither.

use bytes::{Buf, BytesMut};

use super::ledger::WitnessReceipt;
use crate::clients::raw::{packet, parse_fixed_header, text};

/// The protocol levels of CONNECT.
pub const MQTT_311: u8 = 4;
pub const MQTT_5: u8 = 5;
pub const PINGREQ: [u8; 2] = [0xc0, 0];
pub const DISCONNECT: [u8; 2] = [0xe0, 0];
/// A flag in the first byte of PUBLISH.
pub const DUP: u8 = 0x08;

const PACKET_BYTES_MAX: usize = 1 << 20;
const SESSION_EXPIRY_INTERVAL: u8 = 0x11;
const RECEIVE_MAXIMUM: u8 = 0x21;
const USER_PROPERTY: u8 = 0x26;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the server sent a malformed or unexpected packet")]
pub struct WitnessProtocolError;

/// Result of a publish according to its PUBACK.
#[derive(Debug, PartialEq, Eq)]
pub enum PubackOutcome {
    /// Durably stored, with the receipt if the server sent a valid one.
    Stored(Option<WitnessReceipt>),
    /// MQTT 5 reason code, 0x80 or higher.
    Refused(u8),
}

/// A packet from the server.
#[derive(Debug, PartialEq, Eq)]
pub enum WitnessPacket {
    Connack {
        code: u8,
        session_present: bool,
        receive_maximum: u16,
    },
    Publish {
        topic: String,
        packet_id: Option<u16>,
        payload: Vec<u8>,
    },
    Puback(u16, PubackOutcome),
    Suback(u8),
    Pingresp,
    Disconnect(u8),
}

/// A CONNECT that resumes the device's session.
pub fn connect(version: u8, client_id: &str, keep_alive_secs: u16, session_expiry_secs: u32) -> Vec<u8> {
    let mut body = text("MQTT");
    body.extend([version, 0]);
    body.extend(keep_alive_secs.to_be_bytes());
    if version == MQTT_5 {
        body.extend([5, SESSION_EXPIRY_INTERVAL]);
        body.extend(session_expiry_secs.to_be_bytes());
    }
    body.extend(text(client_id));
    packet(0x10, &body)
}

pub fn puback(packet_id: u16) -> Vec<u8> {
    packet(0x40, &packet_id.to_be_bytes())
}

/// Whether a CONNACK code means unavailable, busy, quota exceeded, use another server or rate exceeded.
pub fn is_retryable(version: u8, code: u8) -> bool {
    matches!(
        (version, code),
        (MQTT_311, 3) | (MQTT_5, 0x88 | 0x89 | 0x97 | 0x9c | 0x9f)
    )
}

/// Consumes the next packet of `input`; returns `None` if more bytes are needed.
pub fn read(version: u8, input: &mut BytesMut) -> Result<Option<WitnessPacket>, WitnessProtocolError> {
    let (first, header, length) = match parse_fixed_header(input) {
        Some(fixed @ (_, _, ..=PACKET_BYTES_MAX)) => fixed,
        None if input.len() < 5 => return Ok(None),
        _ => return Err(WitnessProtocolError),
    };
    let Some(rest) = input.get(header..header + length) else {
        return Ok(None);
    };
    let decoded = PacketReader { version, rest }.packet(first);
    input.advance(header + length);
    decoded.map(Some).ok_or(WitnessProtocolError)
}

#[derive(Default)]
struct WitnessProperties {
    receive_maximum: Option<u16>,
    receipt: Option<WitnessReceipt>,
}

/// Reads from the front of a packet's body. Every method returns `None` for truncated or invalid input.
struct PacketReader<'a> {
    version: u8,
    rest: &'a [u8],
}

impl<'a> PacketReader<'a> {
    fn packet(mut self, first: u8) -> Option<WitnessPacket> {
        Some(match first {
            0x20 => WitnessPacket::Connack {
                session_present: self.byte()? == 1,
                code: self.byte()?,
                receive_maximum: self.properties()?.receive_maximum.unwrap_or(u16::MAX),
            },
            0x30..=0x3f => WitnessPacket::Publish {
                topic: self.text()?.to_owned(),
                packet_id: if first & 0x06 == 0 { None } else { Some(self.u16()?) },
                payload: self.properties().map(|_| self.rest.to_vec())?,
            },
            0x40 if self.version != MQTT_5 && self.rest.len() != 2 => return None,
            0x40 => match (self.u16()?, self.byte().unwrap_or(0)) {
                (id, code @ 0x80..) => WitnessPacket::Puback(id, PubackOutcome::Refused(code)),
                (id, 0 | 0x10) => WitnessPacket::Puback(id, PubackOutcome::Stored(self.properties()?.receipt)),
                _ => return None,
            },
            0x90 => WitnessPacket::Suback(*self.rest.last()?),
            0xd0 => WitnessPacket::Pingresp,
            0xe0 => WitnessPacket::Disconnect(self.byte().unwrap_or(0)),
            _ => return None,
        })
    }

    /// The identifiers and their types are those of table 2-4 of MQTT 5.
    fn properties(&mut self) -> Option<WitnessProperties> {
        let mut found = WitnessProperties::default();
        if self.version != MQTT_5 || self.rest.is_empty() {
            return Some(found);
        }
        let length = self.varint()?;
        let end = self.rest.len().checked_sub(length)?;
        while self.rest.len() > end {
            match self.byte()? {
                RECEIVE_MAXIMUM => found.receive_maximum = Some(self.u16()?),
                USER_PROPERTY => {
                    if let ("holdfast-receipt", value) = (self.text()?, self.text()?) {
                        found.receipt = WitnessReceipt::parse(value);
                    }
                }
                0x01 | 0x24 | 0x25 | 0x28..=0x2a => _ = self.byte()?,
                0x13 | 0x22 | 0x23 => _ = self.u16()?,
                0x02 | SESSION_EXPIRY_INTERVAL | 0x27 => _ = self.rest.split_off(..4)?,
                0x0b => _ = self.varint()?,
                0x03 | 0x08 | 0x09 | 0x12 | 0x15 | 0x16 | 0x1a | 0x1c | 0x1f => _ = self.binary()?,
                _ => return None,
            }
        }
        (self.rest.len() == end).then_some(found)
    }

    fn byte(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    fn u16(&mut self) -> Option<u16> {
        Some(u16::from_be_bytes([self.byte()?, self.byte()?]))
    }

    fn varint(&mut self) -> Option<usize> {
        let last = self.rest.iter().take(4).position(|byte| *byte < 0x80)?;
        let digits = self.rest.split_off(..=last)?.iter().rev();
        Some(digits.fold(0, |value, digit| value * 128 + usize::from(digit & 0x7f)))
    }

    fn binary(&mut self) -> Option<&'a [u8]> {
        let length = self.u16()?;
        self.rest.split_off(..usize::from(length))
    }

    fn text(&mut self) -> Option<&'a str> {
        std::str::from_utf8(self.binary()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pubacks_are_decoded_with_their_receipts() {
        let stored = |receipt| Ok(Some(WitnessPacket::Puback(7, PubackOutcome::Stored(receipt))));
        let full = b"\x40\x20\0\x07\0\x1c\x26\0\x10holdfast-receipt\0\x071-2-3-4";
        for (bytes, expected) in [
            (&full[..], stored(Some(WitnessReceipt { index: 3, seq: 4 }))),
            (&full[..33], Ok(None)),
            (&b"\x40\x02\0\x07"[..], stored(None)),
            (&b"\x40\x03\0\x07\x10"[..], stored(None)),
            (&b"\x40\x03\0\x07\x01"[..], Err(WitnessProtocolError)),
            (&b"\x40\x04\0\x07\0\x01"[..], Err(WitnessProtocolError)),
        ] {
            assert_eq!(read(MQTT_5, &mut bytes.into()), expected, "{bytes:?}");
        }
        let too_long = &b"\x40\x03\0\x07\0"[..];
        assert_eq!(read(MQTT_311, &mut too_long.into()), Err(WitnessProtocolError));
    }
}
