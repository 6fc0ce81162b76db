//! Client-side packet encoding and decoding, with one interface for MQTT 3.1.1 and 5.
//!
//! The simulator has a similar module; the reference fleet keeps its own to stay independent. This module handles only
//! packets: `session` tracks outstanding publishes.

use std::num::NonZeroU16;

use actors::wire::receipt::Receipt;
use bytes::{Bytes, BytesMut};
use bytestring::ByteString;
use rmqtt_codec::types::{Protocol, Publish, MQTT_LEVEL_311};
use rmqtt_codec::v5::QoS;
use rmqtt_codec::{v3, v5};
use tokio_util::codec::{Decoder, Encoder};

/// Maximum incoming packet size in bytes; a larger packet closes the connection.
const PACKET_BYTES_MAX: u32 = 1 << 20;
/// PUBACK user property that carries the receipt.
const RECEIPT_PROPERTY: &str = "holdfast-receipt";
/// PUBLISH user property that carries the message id.
const MESSAGE_ID_PROPERTY: &str = "message-id";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WitnessMqttVersion {
    V311,
    V5,
}

#[derive(Debug, thiserror::Error)]
pub enum WitnessProtocolError {
    #[error("failed to decode packet from the server: {0}")]
    Unreadable(String),
    #[error("failed to encode packet: {0}")]
    Unwritable(String),
}

/// Result of a publish according to its PUBACK.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PubackOutcome {
    /// Durably stored, with the receipt if the server sent a valid one.
    Stored(Option<Receipt>),
    /// MQTT 5 reason code, 0x80 or higher.
    Refused(u8),
}

/// A packet from the server, independent of the protocol version.
#[derive(Debug)]
pub enum WitnessPacket {
    Connected {
        session_present: bool,
        receive_maximum: u16,
    },
    ConnectRefused {
        code: u8,
        is_final: bool,
    },
    Acknowledged {
        packet_id: NonZeroU16,
        outcome: PubackOutcome,
    },
    Subscribed {
        refused: bool,
    },
    Message {
        topic: ByteString,
        payload: Bytes,
        packet_id: Option<NonZeroU16>,
    },
    Disconnected {
        code: u8,
    },
    Other,
}

/// One device's encoder and decoder; buffers partial packets between reads.
pub enum WitnessCodec {
    V311(v3::Codec),
    V5(v5::Codec),
}

pub struct WitnessConnect<'a> {
    pub client_id: &'a str,
    pub clean_start: bool,
    pub keep_alive_secs: u16,
    pub session_expiry_secs: u32,
}

pub struct WitnessPublish {
    pub topic: ByteString,
    pub packet_id: NonZeroU16,
    pub dup: bool,
    pub payload: Bytes,
    /// Sent as a user property in MQTT 5, left out in 3.1.1.
    pub message_id: Option<String>,
}

impl WitnessCodec {
    pub fn new(version: WitnessMqttVersion) -> Self {
        match version {
            WitnessMqttVersion::V311 => Self::V311(v3::Codec::new(PACKET_BYTES_MAX)),
            WitnessMqttVersion::V5 => Self::V5(v5::Codec::new(PACKET_BYTES_MAX, 0)),
        }
    }

    /// # Errors
    /// Fails if the packet exceeds a protocol limit; the output is then unusable.
    pub fn connect(&mut self, params: &WitnessConnect<'_>, out: &mut BytesMut) -> Result<(), WitnessProtocolError> {
        let three = || v3::Connect {
            protocol: Protocol(MQTT_LEVEL_311),
            clean_session: params.clean_start,
            keep_alive: params.keep_alive_secs,
            client_id: params.client_id.into(),
            ..Default::default()
        };
        let five = || v5::Connect {
            clean_start: params.clean_start,
            keep_alive: params.keep_alive_secs,
            session_expiry_interval_secs: params.session_expiry_secs,
            client_id: params.client_id.into(),
            ..Default::default()
        };
        self.write(|| three().into(), || five().into(), out)
    }

    pub fn publish(&mut self, message: WitnessPublish, out: &mut BytesMut) -> Result<(), WitnessProtocolError> {
        let five = matches!(self, Self::V5(_));
        let properties = message.message_id.filter(|_| five).map(|id| v5::PublishProperties {
            user_properties: vec![(ByteString::from_static(MESSAGE_ID_PROPERTY), id.into())],
            ..Default::default()
        });
        let packet = Box::new(Publish {
            dup: message.dup,
            retain: false,
            qos: QoS::AtLeastOnce,
            topic: message.topic,
            packet_id: Some(message.packet_id),
            payload: message.payload,
            properties: if five {
                Some(properties.unwrap_or_default())
            } else {
                None
            },
        });
        match self {
            Self::V311(codec) => codec.encode(v3::Packet::Publish(packet), out),
            Self::V5(codec) => codec.encode(v5::Packet::Publish(packet), out),
        }
        .map_err(encode_error)
    }

    /// Subscribes to one filter with QoS 1.
    pub fn subscribe(
        &mut self,
        packet_id: NonZeroU16,
        filter: &str,
        out: &mut BytesMut,
    ) -> Result<(), WitnessProtocolError> {
        let three = || v3::Packet::Subscribe {
            packet_id,
            topic_filters: vec![(filter.into(), QoS::AtLeastOnce)],
        };
        let options = v5::SubscriptionOptions {
            qos: QoS::AtLeastOnce,
            ..Default::default()
        };
        let five = || {
            v5::Packet::Subscribe(v5::Subscribe {
                packet_id,
                id: None,
                user_properties: Vec::new(),
                topic_filters: vec![(filter.into(), options)],
            })
        };
        self.write(three, five, out)
    }

    pub fn acknowledge(&mut self, packet_id: NonZeroU16, out: &mut BytesMut) -> Result<(), WitnessProtocolError> {
        let five = || {
            v5::Packet::PublishAck(v5::PublishAck {
                packet_id,
                ..Default::default()
            })
        };
        self.write(|| v3::Packet::PublishAck { packet_id }, five, out)
    }

    pub fn ping(&mut self, out: &mut BytesMut) -> Result<(), WitnessProtocolError> {
        self.write(|| v3::Packet::PingRequest, || v5::Packet::PingRequest, out)
    }

    pub fn disconnect(&mut self, out: &mut BytesMut) -> Result<(), WitnessProtocolError> {
        let five = || {
            v5::Packet::Disconnect(v5::Disconnect {
                reason_code: v5::DisconnectReasonCode::NormalDisconnection,
                session_expiry_interval_secs: None,
                server_reference: None,
                reason_string: None,
                user_properties: Vec::new(),
            })
        };
        self.write(|| v3::Packet::Disconnect, five, out)
    }

    /// Decodes the next complete packet from `input`; returns `None` if more bytes are needed.
    ///
    /// # Errors
    /// Fails if the bytes are invalid for this MQTT version. The connection must then be closed.
    pub fn read(&mut self, input: &mut BytesMut) -> Result<Option<WitnessPacket>, WitnessProtocolError> {
        let decode_error = |e: rmqtt_codec::error::DecodeError| WitnessProtocolError::Unreadable(format!("{e:?}"));
        Ok(match self {
            Self::V311(codec) => codec
                .decode(input)
                .map_err(decode_error)?
                .map(|(packet, _)| from_v311(packet)),
            Self::V5(codec) => codec
                .decode(input)
                .map_err(decode_error)?
                .map(|(packet, _)| from_v5(packet)),
        })
    }

    fn write(
        &mut self,
        three: impl FnOnce() -> v3::Packet,
        five: impl FnOnce() -> v5::Packet,
        out: &mut BytesMut,
    ) -> Result<(), WitnessProtocolError> {
        match self {
            Self::V311(codec) => codec.encode(three(), out),
            Self::V5(codec) => codec.encode(five(), out),
        }
        .map_err(encode_error)
    }
}

fn encode_error(error: rmqtt_codec::error::EncodeError) -> WitnessProtocolError {
    WitnessProtocolError::Unwritable(format!("{error:?}"))
}

fn from_v311(packet: v3::Packet) -> WitnessPacket {
    match packet {
        v3::Packet::ConnectAck(ack) => match u8::from(ack.return_code) {
            0 => WitnessPacket::Connected {
                session_present: ack.session_present,
                receive_maximum: u16::MAX,
            },
            code => WitnessPacket::ConnectRefused {
                code,
                is_final: code != 3,
            },
        },
        v3::Packet::PublishAck { packet_id } => WitnessPacket::Acknowledged {
            packet_id,
            outcome: PubackOutcome::Stored(None),
        },
        v3::Packet::SubscribeAck { status, .. } => WitnessPacket::Subscribed {
            refused: status.contains(&v3::SubscribeReturnCode::Failure),
        },
        v3::Packet::Publish(publish) => message(*publish),
        _ => WitnessPacket::Other,
    }
}

fn from_v5(packet: v5::Packet) -> WitnessPacket {
    match packet {
        v5::Packet::ConnectAck(ack) => match u8::from(ack.reason_code) {
            0 => WitnessPacket::Connected {
                session_present: ack.session_present,
                receive_maximum: ack.receive_max.get(),
            },
            // Unavailable, busy, quota, use another server and rate limit are retriable. All other codes are permanent.
            code => WitnessPacket::ConnectRefused {
                code,
                is_final: !matches!(code, 0x88 | 0x89 | 0x97 | 0x9c | 0x9f),
            },
        },
        v5::Packet::PublishAck(ack) => {
            let code = u8::from(ack.reason_code);
            let outcome = if code < 0x80 {
                PubackOutcome::Stored(receipt(&ack.properties))
            } else {
                PubackOutcome::Refused(code)
            };
            WitnessPacket::Acknowledged {
                packet_id: ack.packet_id,
                outcome,
            }
        }
        v5::Packet::SubscribeAck(ack) => WitnessPacket::Subscribed {
            refused: ack.status.iter().any(|status| u8::from(*status) >= 0x80),
        },
        v5::Packet::Publish(publish) => message(*publish),
        v5::Packet::Disconnect(disconnect) => WitnessPacket::Disconnected {
            code: u8::from(disconnect.reason_code),
        },
        _ => WitnessPacket::Other,
    }
}

fn message(publish: Publish) -> WitnessPacket {
    WitnessPacket::Message {
        topic: publish.topic,
        payload: publish.payload,
        packet_id: publish.packet_id,
    }
}

fn receipt(properties: &v5::UserProperties) -> Option<Receipt> {
    let (_, text) = properties.iter().find(|(name, _)| name == RECEIPT_PROPERTY)?;
    text.parse().ok()
}
