//! Client-side MQTT codec with one interface for MQTT 3.1.1 and 5.
//!
//! The PUBLISH packets that make up the load are encoded directly by `drive::packet`; this module handles all other
//! packets. It keeps no per-device state: `drive::in_flight` tracks unacknowledged publishes.

use std::num::NonZeroU16;

use actor_types::wire::receipt::Receipt;
use bytes::{Bytes, BytesMut};
use bytestring::ByteString;
use rmqtt_codec::types::{Protocol, Publish, MQTT_LEVEL_311};
use rmqtt_codec::v5::QoS;
use rmqtt_codec::{v3, v5};
use tokio_util::codec::{Decoder, Encoder};

/// Maximum size of an incoming packet in bytes. A larger packet closes the connection.
const PACKET_BYTES_MAX: u32 = 1 << 20;
/// PUBACK user property that carries the receipt.
const RECEIPT_PROPERTY: &str = "holdfast-receipt";
/// PUBLISH user property that carries the message id.
pub const MESSAGE_ID_PROPERTY: &str = "message-id";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimMqttVersion {
    V311,
    V5,
}

#[derive(Debug, thiserror::Error)]
pub enum SimProtocolError {
    #[error("failed to decode a packet from the server: {0}")]
    Decode(String),
    #[error("failed to encode a packet: {0}")]
    Encode(String),
}

impl From<SimProtocolError> for std::io::Error {
    fn from(error: SimProtocolError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// The result of a publish, according to its PUBACK.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SimPubackOutcome {
    /// Stored durably, with the receipt if the server sent a valid one.
    Stored(Option<Receipt>),
    /// Rejected with this MQTT 5 reason code (0x80 or higher).
    Refused(u8),
}

/// The limits and settings in a CONNACK. MQTT 3.1.1 has none, which gives the defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimServerLimits {
    pub receive_maximum: u16,
    pub qos_max: u8,
    pub packet_bytes_max: u32,
    pub is_retain_available: bool,
    /// Replaces the client's keep-alive interval.
    pub keep_alive_secs: Option<u16>,
    /// Replaces the client ID.
    pub assigned_client_id: Option<Box<str>>,
}

impl Default for SimServerLimits {
    fn default() -> Self {
        Self {
            receive_maximum: u16::MAX,
            qos_max: 2,
            packet_bytes_max: u32::MAX,
            is_retain_available: true,
            keep_alive_secs: None,
            assigned_client_id: None,
        }
    }
}

/// A packet from the server, independent of the MQTT version.
#[derive(Debug)]
pub enum SimIncomingPacket {
    Connected {
        session_present: bool,
        limits: SimServerLimits,
    },
    ConnectRefused {
        code: u8,
        is_final: bool,
        server_reference: Option<ByteString>,
    },
    /// The last packet of a publish: PUBACK, PUBCOMP, or a PUBREC that rejects it.
    Acknowledged {
        packet_id: NonZeroU16,
        outcome: SimPubackOutcome,
    },
    /// PUBREC: the server accepted a QoS 2 publish.
    Received(NonZeroU16),
    /// PUBREL: the server will not resend its QoS 2 publish.
    Released(NonZeroU16),
    Subscribed {
        refused: bool,
        packet_id: NonZeroU16,
        /// The granted QoS, or a reason code of 0x80 or higher.
        code: u8,
    },
    Message {
        topic: ByteString,
        payload: Bytes,
        packet_id: Option<NonZeroU16>,
        message_id: Option<ByteString>,
        is_qos2: bool,
        is_retained: bool,
    },
    Disconnected {
        code: u8,
        server_reference: Option<ByteString>,
    },
    Other,
}

/// One device's encoder and decoder. It retains a partially read packet between reads.
pub enum SimMqttCodec {
    V311(v3::Codec),
    V5(v5::Codec),
}

pub struct SimConnectOptions<'a> {
    pub client_id: &'a str,
    pub clean_start: bool,
    pub keep_alive_secs: u16,
    pub session_expiry_secs: u32,
    pub username: Option<&'a str>,
    pub password: Option<&'a str>,
}

impl<'a> SimConnectOptions<'a> {
    /// A clean session without credentials.
    pub fn new(client_id: &'a str, keep_alive_secs: u16) -> Self {
        Self {
            client_id,
            clean_start: true,
            keep_alive_secs,
            session_expiry_secs: 0,
            username: None,
            password: None,
        }
    }
}

impl SimMqttCodec {
    pub fn new(version: SimMqttVersion) -> Self {
        match version {
            SimMqttVersion::V311 => Self::V311(v3::Codec::new(PACKET_BYTES_MAX)),
            SimMqttVersion::V5 => Self::V5(v5::Codec::new(PACKET_BYTES_MAX, 0)),
        }
    }

    /// # Errors
    /// Fails if the packet exceeds a protocol limit. Nothing usable is written in that case.
    pub fn connect(&mut self, options: &SimConnectOptions<'_>, out: &mut BytesMut) -> Result<(), SimProtocolError> {
        let v311_packet = || v3::Connect {
            protocol: Protocol(MQTT_LEVEL_311),
            clean_session: options.clean_start,
            keep_alive: options.keep_alive_secs,
            client_id: options.client_id.into(),
            username: options.username.map(ByteString::from),
            password: options.password.map(|text| Bytes::copy_from_slice(text.as_bytes())),
            ..Default::default()
        };
        let v5_packet = || v5::Connect {
            clean_start: options.clean_start,
            keep_alive: options.keep_alive_secs,
            session_expiry_interval_secs: options.session_expiry_secs,
            client_id: options.client_id.into(),
            username: options.username.map(ByteString::from),
            password: options.password.map(|text| Bytes::copy_from_slice(text.as_bytes())),
            ..Default::default()
        };
        self.write(|| v311_packet().into(), || v5_packet().into(), out)
    }

    /// Subscribes to one filter.
    pub fn subscribe(
        &mut self,
        packet_id: NonZeroU16,
        filter: &str,
        qos: u8,
        out: &mut BytesMut,
    ) -> Result<(), SimProtocolError> {
        let qos = match qos {
            0 => QoS::AtMostOnce,
            1 => QoS::AtLeastOnce,
            _ => QoS::ExactlyOnce,
        };
        let v311_packet = || v3::Packet::Subscribe {
            packet_id,
            topic_filters: vec![(filter.into(), qos)],
        };
        let options = v5::SubscriptionOptions {
            qos,
            ..Default::default()
        };
        let v5_packet = || {
            v5::Packet::Subscribe(v5::Subscribe {
                packet_id,
                id: None,
                user_properties: Vec::new(),
                topic_filters: vec![(filter.into(), options)],
            })
        };
        self.write(v311_packet, v5_packet, out)
    }

    pub fn acknowledge(&mut self, packet_id: NonZeroU16, out: &mut BytesMut) -> Result<(), SimProtocolError> {
        let v5_packet = || {
            v5::Packet::PublishAck(v5::PublishAck {
                packet_id,
                ..Default::default()
            })
        };
        self.write(|| v3::Packet::PublishAck { packet_id }, v5_packet, out)
    }

    pub fn disconnect(&mut self, out: &mut BytesMut) -> Result<(), SimProtocolError> {
        let v5_packet = || {
            v5::Packet::Disconnect(v5::Disconnect {
                reason_code: v5::DisconnectReasonCode::NormalDisconnection,
                session_expiry_interval_secs: None,
                server_reference: None,
                reason_string: None,
                user_properties: Vec::new(),
            })
        };
        self.write(|| v3::Packet::Disconnect, v5_packet, out)
    }

    /// Consumes the next complete packet from `input`. Returns `None` if more bytes are needed.
    ///
    /// # Errors
    /// Fails if the bytes are not valid for this MQTT version. The connection is then unusable.
    pub fn read(&mut self, input: &mut BytesMut) -> Result<Option<SimIncomingPacket>, SimProtocolError> {
        let decode_error = |e: rmqtt_codec::error::DecodeError| SimProtocolError::Decode(format!("{e:?}"));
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
        v311_packet: impl FnOnce() -> v3::Packet,
        v5_packet: impl FnOnce() -> v5::Packet,
        out: &mut BytesMut,
    ) -> Result<(), SimProtocolError> {
        match self {
            Self::V311(codec) => codec.encode(v311_packet(), out),
            Self::V5(codec) => codec.encode(v5_packet(), out),
        }
        .map_err(encode_error)
    }
}

fn encode_error(error: rmqtt_codec::error::EncodeError) -> SimProtocolError {
    SimProtocolError::Encode(format!("{error:?}"))
}

fn from_v311(packet: v3::Packet) -> SimIncomingPacket {
    match packet {
        v3::Packet::ConnectAck(ack) => match u8::from(ack.return_code) {
            0 => SimIncomingPacket::Connected {
                session_present: ack.session_present,
                limits: SimServerLimits::default(),
            },
            code => SimIncomingPacket::ConnectRefused {
                code,
                is_final: code != 3,
                server_reference: None,
            },
        },
        v3::Packet::PublishReceived { packet_id } => SimIncomingPacket::Received(packet_id),
        v3::Packet::PublishRelease { packet_id } => SimIncomingPacket::Released(packet_id),
        v3::Packet::PublishAck { packet_id } | v3::Packet::PublishComplete { packet_id } => {
            SimIncomingPacket::Acknowledged {
                packet_id,
                outcome: SimPubackOutcome::Stored(None),
            }
        }
        v3::Packet::SubscribeAck { packet_id, status } => match status.first() {
            Some(v3::SubscribeReturnCode::Success(qos)) => subscribed(packet_id, u8::from(*qos)),
            _ => subscribed(packet_id, 0x80),
        },
        v3::Packet::Publish(publish) => message(*publish),
        _ => SimIncomingPacket::Other,
    }
}

fn from_v5(packet: v5::Packet) -> SimIncomingPacket {
    match packet {
        v5::Packet::ConnectAck(ack) => match u8::from(ack.reason_code) {
            0 => SimIncomingPacket::Connected {
                session_present: ack.session_present,
                limits: SimServerLimits {
                    receive_maximum: ack.receive_max.get(),
                    qos_max: ack.max_qos.into(),
                    packet_bytes_max: ack.max_packet_size.unwrap_or(u32::MAX),
                    is_retain_available: ack.retain_available,
                    keep_alive_secs: ack.server_keepalive_sec,
                    assigned_client_id: ack.assigned_client_id.map(|id| Box::from(&*id)),
                },
            },
            // Unavailable, busy, quota exceeded, use another server and rate exceeded are retryable. All other codes
            // are permanent.
            code => SimIncomingPacket::ConnectRefused {
                code,
                is_final: !matches!(code, 0x88 | 0x89 | 0x97 | 0x9c | 0x9f),
                server_reference: ack.server_reference,
            },
        },
        v5::Packet::PublishReceived(ack) if u8::from(ack.reason_code) < 0x80 => {
            SimIncomingPacket::Received(ack.packet_id)
        }
        v5::Packet::PublishRelease(release) => SimIncomingPacket::Released(release.packet_id),
        // "Packet identifier not found" is the response to a repeated PUBREL, and no error.
        v5::Packet::PublishComplete(complete) => SimIncomingPacket::Acknowledged {
            packet_id: complete.packet_id,
            outcome: SimPubackOutcome::Stored(None),
        },
        v5::Packet::PublishAck(ack) | v5::Packet::PublishReceived(ack) => {
            let code = u8::from(ack.reason_code);
            let outcome = if code < 0x80 {
                SimPubackOutcome::Stored(receipt(&ack.properties))
            } else {
                SimPubackOutcome::Refused(code)
            };
            SimIncomingPacket::Acknowledged {
                packet_id: ack.packet_id,
                outcome,
            }
        }
        v5::Packet::SubscribeAck(ack) => subscribed(
            ack.packet_id,
            ack.status.first().map_or(0x80, |status| u8::from(*status)),
        ),
        v5::Packet::Publish(publish) => message(*publish),
        v5::Packet::Disconnect(disconnect) => SimIncomingPacket::Disconnected {
            code: u8::from(disconnect.reason_code),
            server_reference: disconnect.server_reference,
        },
        _ => SimIncomingPacket::Other,
    }
}

fn subscribed(packet_id: NonZeroU16, code: u8) -> SimIncomingPacket {
    SimIncomingPacket::Subscribed {
        refused: code >= 0x80,
        packet_id,
        code,
    }
}

fn message(publish: Publish) -> SimIncomingPacket {
    let mut properties = publish.properties.into_iter().flat_map(|all| all.user_properties);
    let message_id = properties.find(|(name, _)| name == MESSAGE_ID_PROPERTY || name == "hf-message-id");
    SimIncomingPacket::Message {
        message_id: message_id.map(|(_, id)| id),
        topic: publish.topic,
        payload: publish.payload,
        packet_id: publish.packet_id,
        is_qos2: publish.qos == QoS::ExactlyOnce,
        is_retained: publish.retain,
    }
}

fn receipt(properties: &v5::UserProperties) -> Option<Receipt> {
    let (_, text) = properties.iter().find(|(name, _)| name == RECEIPT_PROPERTY)?;
    text.parse().ok()
}
