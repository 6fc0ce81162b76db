//! Encodes and decodes a publisher's packets in MQTT 5 or 3.1.1.

use std::num::NonZeroU16;

use bytes::{Bytes, BytesMut};
use rmqtt_codec::error::{DecodeError, EncodeError};
use rmqtt_codec::types::{Protocol, Publish, MQTT_LEVEL_311};
use rmqtt_codec::v5::ConnectAckReason;
use rmqtt_codec::{v3, v5};
use tokio_util::codec::{Decoder as _, Encoder as _};

use super::{unavailable_error, SinkError};

/// A publisher receives only small packets.
const PACKET_BYTES_MAX: u32 = 64 << 10;
const PUBACK: u8 = 0x40;

pub enum PublisherCodec {
    V5(v5::Codec),
    V311(v3::Codec),
}

/// A packet that a publisher can receive.
#[derive(Debug)]
pub enum BrokerPacket {
    Connected {
        /// Maximum number of unacknowledged publishes.
        window: usize,
    },
    /// CONNECT was rejected because of its protocol version.
    OtherVersion,
    /// CONNECT was rejected, or the broker is disconnecting.
    Refused(String),
    Acknowledged {
        packet_id: NonZeroU16,
        outcome: Result<(), SinkError>,
    },
    Other,
}

impl PublisherCodec {
    pub fn new(is_v311: bool) -> Self {
        if is_v311 {
            Self::V311(v3::Codec::new(PACKET_BYTES_MAX))
        } else {
            Self::V5(v5::Codec::new(PACKET_BYTES_MAX, 0))
        }
    }

    /// Encodes CONNECT with a clean session, because unacknowledged records are published again, and without
    /// keep-alive, because the connection is idle between batches.
    ///
    /// # Errors
    /// The user name or password is too long.
    pub fn connect(
        &mut self,
        client_id: String,
        (user, password): (Option<String>, Option<Bytes>),
        out: &mut BytesMut,
    ) -> Result<(), String> {
        let (client_id, username) = (client_id.into(), user.map(Into::into));
        let written = match self {
            Self::V5(codec) => codec.encode(
                v5::Packet::Connect(Box::new(v5::Connect {
                    clean_start: true,
                    client_id,
                    username,
                    password,
                    ..v5::Connect::default()
                })),
                out,
            ),
            Self::V311(codec) => codec.encode(
                v3::Packet::Connect(Box::new(v3::Connect {
                    protocol: Protocol(MQTT_LEVEL_311),
                    clean_session: true,
                    client_id,
                    username,
                    password,
                    ..v3::Connect::default()
                })),
                out,
            ),
        };
        written.map_err(|error| format!("failed to encode CONNECT: {error:?}"))
    }

    /// # Errors
    /// The packet exceeds the broker's maximum size.
    pub fn publish(&mut self, mut publish: Publish, out: &mut BytesMut) -> Result<(), String> {
        let written = match self {
            Self::V5(codec) => codec.encode(v5::Packet::Publish(Box::new(publish)), out),
            Self::V311(codec) => {
                publish.properties = None;
                codec.encode(v3::Packet::Publish(Box::new(publish)), out)
            }
        };
        written.map_err(|error| match error {
            EncodeError::OverMaxPacketSize { size, max } => {
                format!("the packet has {size} bytes; the broker accepts at most {max}")
            }
            error => format!("failed to encode PUBLISH: {error:?}"),
        })
    }

    /// Returns `None` if the packet is incomplete.
    pub fn next(&mut self, input: &mut BytesMut) -> Result<Option<BrokerPacket>, String> {
        let Some((head, length)) = complete_packet(input)? else {
            return Ok(None);
        };
        if input[0] == PUBACK && length >= 2 {
            let packet = input.split_to(head + length);
            let id = NonZeroU16::new(u16::from_be_bytes([packet[head], packet[head + 1]]));
            let packet_id = id.ok_or("the broker sent a PUBACK with packet id 0")?;
            let outcome = acknowledged(packet.get(head + 2).copied().unwrap_or(0));
            return Ok(Some(BrokerPacket::Acknowledged { packet_id, outcome }));
        }
        let incoming = match self {
            Self::V5(codec) => match codec.decode(input) {
                Ok(packet) => packet.map(|(packet, _)| from_v5(codec, packet)),
                // Brokers without MQTT 5 reject it with a 3.1.1 CONNACK.
                Err(_) if input.is_empty() => Some(BrokerPacket::OtherVersion),
                Err(error) => return Err(decode_error(&error)),
            },
            Self::V311(codec) => {
                let packet = codec.decode(input).map_err(|error| decode_error(&error))?;
                packet.map(|(packet, _)| from_v311(&packet))
            }
        };
        Ok(incoming)
    }
}

fn decode_error(error: &DecodeError) -> String {
    format!("invalid MQTT from the broker: {error:?}")
}

/// Returns the first packet's header length and remaining length, once it is complete.
fn complete_packet(input: &BytesMut) -> Result<Option<(usize, usize)>, String> {
    let mut length = 0;
    for (at, byte) in input.iter().skip(1).take(4).enumerate() {
        length |= usize::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            let head = at + 2;
            return if length > PACKET_BYTES_MAX as usize {
                Err("invalid MQTT from the broker: the packet is too long".to_owned())
            } else {
                Ok((input.len() >= head + length).then_some((head, length)))
            };
        }
    }
    if input.len() > 4 {
        Err("invalid MQTT from the broker: malformed remaining length".to_owned())
    } else {
        Ok(None)
    }
}

/// Interprets a PUBACK reason code. The codec supports fewer codes than brokers send.
fn acknowledged(reason: u8) -> Result<(), SinkError> {
    match reason {
        0..=0x7f => Ok(()),
        0x80 | 0x83 => Err(SinkError::Ambiguous(format!(
            "the broker rejected a message with 0x{reason:02X}"
        ))),
        // An ACL can deny the topic of one device.
        0x87 => Err(SinkError::Rejected("the user may not publish to the topic".to_owned())),
        0x90 => Err(SinkError::Rejected("the broker rejected the topic".to_owned())),
        0x95 => Err(SinkError::Rejected(
            "the message is too large for the broker".to_owned(),
        )),
        0x99 => Err(SinkError::Rejected("the broker rejected the payload".to_owned())),
        0x97 => Err(unavailable_error("the broker's quota is exceeded")),
        reason => Err(unavailable_error(format!(
            "the broker rejected a message with 0x{reason:02X}"
        ))),
    }
}

fn from_v5(codec: &mut v5::Codec, packet: v5::Packet) -> BrokerPacket {
    match packet {
        v5::Packet::ConnectAck(ack) => match ack.reason_code {
            ConnectAckReason::Success => {
                codec.set_max_outbound_size(ack.max_packet_size.unwrap_or(0));
                BrokerPacket::Connected {
                    window: usize::from(ack.receive_max.get()),
                }
            }
            ConnectAckReason::UnsupportedProtocolVersion => BrokerPacket::OtherVersion,
            reason => BrokerPacket::Refused(format!("{reason:?}")),
        },
        v5::Packet::Disconnect(cause) => BrokerPacket::Refused(format!("{:?}", cause.reason_code)),
        _ => BrokerPacket::Other,
    }
}

fn from_v311(packet: &v3::Packet) -> BrokerPacket {
    match packet {
        v3::Packet::ConnectAck(ack) => match ack.return_code {
            v3::ConnectAckReason::ConnectionAccepted => BrokerPacket::Connected { window: usize::MAX },
            v3::ConnectAckReason::UnacceptableProtocolVersion => BrokerPacket::OtherVersion,
            reason => BrokerPacket::Refused(reason.reason().to_owned()),
        },
        _ => BrokerPacket::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(is_v311: bool, bytes: &[u8]) -> Vec<String> {
        let (mut codec, mut input) = (PublisherCodec::new(is_v311), BytesMut::new());
        let mut found = Vec::new();
        // Feeds the input one byte at a time.
        for byte in bytes {
            input.extend_from_slice(&[*byte]);
            match codec.next(&mut input) {
                Ok(None) => {}
                Ok(Some(packet)) => found.push(format!("{packet:?}")),
                Err(cause) => {
                    found.push(cause);
                    break;
                }
            }
        }
        found
    }

    #[test]
    fn broker_packets_are_decoded() {
        for (is_v311, bytes, expected) in [
            (false, &[0x20, 3, 0, 0, 0][..], &["Connected { window: 65535 }"][..]),
            (false, &[0x20, 6, 0, 0, 3, 0x21, 0, 7], &["Connected { window: 7 }"]),
            (false, &[0x20, 2, 0, 1], &["OtherVersion"]),
            (false, &[0x20, 3, 0, 0x84, 0], &["OtherVersion"]),
            (false, &[0x20, 3, 0, 0x86, 0], &["Refused(\"BadUserNameOrPassword\")"]),
            (
                true,
                &[0x20, 2, 0, 5],
                &["Refused(\"Connection Refused, not authorized\")"],
            ),
            (
                true,
                &[0x20, 2, 0, 0, 0x40, 2, 0, 9],
                &[
                    "Connected { window: 18446744073709551615 }",
                    "Acknowledged { packet_id: 9, outcome: Ok(()) }",
                ],
            ),
            (
                false,
                &[0x40, 3, 0, 9, 0x95],
                &["Acknowledged { packet_id: 9, outcome: Err(Rejected(\"the message is too large for the broker\")) }"],
            ),
            (
                false,
                &[0x20, 0xff, 0xff, 0xff, 0xff],
                &["invalid MQTT from the broker: malformed remaining length"],
            ),
        ] {
            let found = read(is_v311, bytes);
            assert!(
                found.len() >= expected.len() && found.iter().zip(expected).all(|(a, b)| a == b),
                "{found:?}"
            );
        }
    }
}
