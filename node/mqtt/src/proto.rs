//! One interface for MQTT 3.1, 3.1.1 and 5.0: decodes packets to [`ClientPacket`] and has one method for each
//! outgoing packet.
//!
//! It decodes complete packets only; the socket checks the length first. Strings with U+0000 are rejected here because
//! the codec accepts them.

use std::num::{NonZeroU16, NonZeroU32};

use bytes::BytesMut;
use bytestring::ByteString;
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::{v3, v5};
use tokio_util::codec::{Decoder, Encoder};

use super::peek;
use super::reasons::ProtocolViolation;
use super::socket::{front, PacketFrame};

/// A packet after CONNECT.
#[derive(Debug)]
pub enum ClientPacket {
    Publish(Box<Publish>),
    PubAck {
        packet_id: NonZeroU16,
        /// Always true in 3.1.1.
        accepted: bool,
    },
    PubRel {
        packet_id: NonZeroU16,
    },
    Subscribe(SubscribePacket),
    Unsubscribe {
        packet_id: NonZeroU16,
        filters: Vec<ByteString>,
    },
    Ping,
    Disconnect {
        with_will: bool,
        expiry_secs: Option<u32>,
    },
    Connect,
    /// A packet that only servers send, a PUBREC, a PUBCOMP, or one for enhanced authentication.
    Unexpected,
}

#[derive(Debug)]
pub struct SubscribePacket {
    pub packet_id: NonZeroU16,
    pub filters: Vec<(ByteString, QoS)>,
    /// The subscription identifier; 0 if there is none.
    pub identifier: u32,
    pub properties: usize,
}

/// A message to publish to the device.
#[derive(Clone, Debug)]
pub struct OutgoingPublish {
    pub topic: String,
    pub payload: Vec<u8>,
    pub at_least_once: bool,
    /// Properties for MQTT 5 clients, if any.
    pub properties: Option<Box<v5::PublishProperties>>,
}

#[derive(Debug)]
pub enum MqttProtocol {
    /// With the protocol level: 3 for MQTT 3.1, and 4 for 3.1.1.
    V3(v3::Codec, u8),
    V5(v5::Codec),
}

impl MqttProtocol {
    pub fn is_v5(&self) -> bool {
        matches!(self, MqttProtocol::V5(_))
    }

    pub fn level(&self) -> u8 {
        match self {
            MqttProtocol::V3(_, level) => *level,
            MqttProtocol::V5(_) => 5,
        }
    }

    pub fn name(&self) -> &'static str {
        match self.level() {
            3 => "3.1",
            4 => "3.1.1",
            _ => "5",
        }
    }

    /// Decodes the complete packet at the front of `input`.
    ///
    /// # Errors
    /// The client violated the protocol, so the connection must close.
    pub fn decode(&mut self, input: &mut BytesMut) -> Result<ClientPacket, ProtocolViolation> {
        self.check_empty(input)?;
        // MQTT 3.1 also sets the DUP flag when it resends PUBREL, SUBSCRIBE or UNSUBSCRIBE.
        if let (3, Some(first @ (0x6a | 0x8a | 0xaa))) = (self.level(), input.first().copied()) {
            input[0] = first & !0x08;
        }
        if let (MqttProtocol::V5(_), PacketFrame::Packet { header, .. }) = (&*self, front(input)) {
            if peek::is_padded(input, header) {
                return Err(ProtocolViolation::Malformed);
            }
            if peek::has_alias_zero(input, header) {
                return Err(ProtocolViolation::TopicAlias);
            }
            if let Some(at) = peek::expiry_zero(input, header) {
                // Telemetry is subject to normal retention, regardless of the expiry interval.
                input[at] = 1;
            }
        }
        match self {
            MqttProtocol::V3(codec, _) => {
                let (packet, _) = codec.decode(input)?.ok_or(ProtocolViolation::Malformed)?;
                from_v3(packet)
            }
            MqttProtocol::V5(codec) => {
                let (packet, _) = codec.decode(input)?.ok_or(ProtocolViolation::Malformed)?;
                from_v5(packet)
            }
        }
    }

    /// The codec ignores the body of packets that must not have one.
    fn check_empty(&self, packet: &[u8]) -> Result<(), ProtocolViolation> {
        match packet {
            [0xc0, length, ..] if *length > 0 => Err(ProtocolViolation::Malformed),
            [0xe0, length, ..] if *length > 0 && !self.is_v5() => Err(ProtocolViolation::Malformed),
            _ => Ok(()),
        }
    }

    pub fn connack(&mut self, out: &mut BytesMut, mut v3: v3::ConnectAck, v5: impl FnOnce() -> v5::ConnectAck) {
        // The flag is reserved in MQTT 3.1.
        v3.session_present &= self.level() > 3;
        match self {
            MqttProtocol::V3(codec, _) => put(codec, v3::Packet::ConnectAck(v3), out),
            MqttProtocol::V5(codec) => put5(codec, v5::Packet::ConnectAck(Box::new(v5())), out),
        };
    }

    /// `reason` is sent only in MQTT 5. Like the other acknowledgement methods, returns whether the packet fits the
    /// client's maximum packet size. If not, it is not sent.
    pub fn puback(
        &mut self,
        out: &mut BytesMut,
        packet_id: NonZeroU16,
        reason: v5::PublishAckReason,
        properties: v5::UserProperties,
    ) -> bool {
        match self {
            MqttProtocol::V3(codec, _) => put(codec, v3::Packet::PublishAck { packet_id }, out),
            MqttProtocol::V5(codec) => {
                let ack = v5::PublishAck {
                    packet_id,
                    reason_code: reason,
                    properties,
                    reason_string: None,
                };
                put5(codec, v5::Packet::PublishAck(ack), out)
            }
        }
    }

    pub fn pubrec(
        &mut self,
        out: &mut BytesMut,
        packet_id: NonZeroU16,
        reason: v5::PublishAckReason,
        properties: v5::UserProperties,
    ) -> bool {
        const PUBREC: u8 = 0x50;
        // It differs from a PUBACK only in its type.
        let start = out.len();
        let fits = self.puback(out, packet_id, reason, properties);
        if fits {
            out[start] = PUBREC;
        }
        fits
    }

    /// Its short form means success in all versions. It is smaller than the CONNACK, so it fits any client.
    pub fn pubcomp(&mut self, out: &mut BytesMut, packet_id: NonZeroU16) {
        let [high, low] = packet_id.get().to_be_bytes();
        out.extend_from_slice(&[0x70, 2, high, low]);
    }

    pub fn suback(&mut self, out: &mut BytesMut, packet_id: NonZeroU16, status: Vec<v5::SubscribeAckReason>) -> bool {
        match self {
            MqttProtocol::V3(codec, _) => {
                let status = status.into_iter().map(suback3).collect();
                put(codec, v3::Packet::SubscribeAck { packet_id, status }, out)
            }
            MqttProtocol::V5(codec) => {
                let ack = v5::SubscribeAck {
                    packet_id,
                    properties: Vec::new(),
                    reason_string: None,
                    status,
                };
                put5(codec, v5::Packet::SubscribeAck(ack), out)
            }
        }
    }

    pub fn unsuback(
        &mut self,
        out: &mut BytesMut,
        packet_id: NonZeroU16,
        status: Vec<v5::UnsubscribeAckReason>,
    ) -> bool {
        match self {
            MqttProtocol::V3(codec, _) => put(codec, v3::Packet::UnsubscribeAck { packet_id }, out),
            MqttProtocol::V5(codec) => {
                let ack = v5::UnsubscribeAck {
                    packet_id,
                    properties: Vec::new(),
                    reason_string: None,
                    status,
                };
                put5(codec, v5::Packet::UnsubscribeAck(ack), out)
            }
        }
    }

    /// Returns whether the packet fits the client's maximum packet size. If not, it is not sent.
    pub fn publish(&mut self, out: &mut BytesMut, outgoing: OutgoingPublish, packet_id: Option<NonZeroU16>) -> bool {
        let publish = Box::new(Publish {
            dup: false,
            retain: false,
            qos: if packet_id.is_some() {
                QoS::AtLeastOnce
            } else {
                QoS::AtMostOnce
            },
            topic: outgoing.topic.into(),
            packet_id,
            payload: outgoing.payload.into(),
            properties: self
                .is_v5()
                .then(|| outgoing.properties.map(|p| *p).unwrap_or_default()),
        });
        self.publish_packet(out, publish)
    }

    /// Like [`Self::publish`], for a prebuilt packet.
    pub fn publish_packet(&mut self, out: &mut BytesMut, publish: Box<Publish>) -> bool {
        match self {
            MqttProtocol::V3(codec, _) => put(codec, v3::Packet::Publish(publish), out),
            MqttProtocol::V5(codec) => put5(codec, v5::Packet::Publish(publish), out),
        }
    }

    pub fn pong(&mut self, out: &mut BytesMut) {
        out.extend_from_slice(&[0xd0, 0]);
    }

    /// Sends DISCONNECT, with a reason string if it fits. Does nothing in 3.1.1, where servers send none.
    pub fn disconnect(
        &mut self,
        out: &mut BytesMut,
        reason: v5::DisconnectReasonCode,
        description: &'static str,
        server: Option<ByteString>,
    ) {
        if let MqttProtocol::V5(codec) = self {
            let mut packet = v5::Disconnect::new(reason);
            packet.server_reference = server;
            packet.reason_string = Some(ByteString::from_static(description));
            if !put5(codec, v5::Packet::Disconnect(packet), out) {
                put5(codec, v5::Packet::Disconnect(v5::Disconnect::new(reason)), out);
            }
        }
    }
}

/// Encodes the packet, or leaves `out` unchanged if that fails.
fn put<P, C: Encoder<P>>(codec: &mut C, packet: P, out: &mut BytesMut) -> bool {
    let before = out.len();
    let fits = codec.encode(packet, out).is_ok();
    if !fits {
        out.truncate(before);
    }
    fits
}

/// Like [`put`]. The codec subtracts the minimum size of these acknowledgements from the client's maximum without an
/// underflow check.
fn put5(codec: &mut v5::Codec, packet: v5::Packet, out: &mut BytesMut) -> bool {
    let min_size = match &packet {
        v5::Packet::PublishAck(_) => 7,
        v5::Packet::SubscribeAck(ack) => 3 + ack.status.len(),
        _ => 0,
    };
    // 0 means no limit.
    let max = codec.max_outbound_size() as usize;
    (max == 0 || min_size <= max) && put(codec, packet, out)
}

fn suback3(reason: v5::SubscribeAckReason) -> v3::SubscribeReturnCode {
    match reason {
        v5::SubscribeAckReason::GrantedQos0 => v3::SubscribeReturnCode::Success(QoS::AtMostOnce),
        v5::SubscribeAckReason::GrantedQos1 => v3::SubscribeReturnCode::Success(QoS::AtLeastOnce),
        _ => v3::SubscribeReturnCode::Failure,
    }
}

fn from_v3(packet: v3::Packet) -> Result<ClientPacket, ProtocolViolation> {
    Ok(match packet {
        v3::Packet::Publish(publish) => ClientPacket::Publish(publish),
        v3::Packet::PublishAck { packet_id } => ClientPacket::PubAck {
            packet_id,
            accepted: true,
        },
        v3::Packet::Subscribe {
            packet_id,
            topic_filters,
        } => ClientPacket::Subscribe(SubscribePacket {
            packet_id,
            filters: topic_filters,
            identifier: 0,
            properties: 0,
        }),
        v3::Packet::Unsubscribe {
            packet_id,
            topic_filters,
        } => ClientPacket::Unsubscribe {
            packet_id,
            filters: topic_filters,
        },
        v3::Packet::PublishRelease { packet_id } => ClientPacket::PubRel { packet_id },
        v3::Packet::PingRequest => ClientPacket::Ping,
        v3::Packet::Disconnect => ClientPacket::Disconnect {
            with_will: false,
            expiry_secs: None,
        },
        v3::Packet::Connect(_) => ClientPacket::Connect,
        _ => ClientPacket::Unexpected,
    })
}

fn from_v5(packet: v5::Packet) -> Result<ClientPacket, ProtocolViolation> {
    Ok(match packet {
        v5::Packet::Publish(publish) => {
            check_publish_properties(&publish)?;
            ClientPacket::Publish(publish)
        }
        v5::Packet::PublishAck(ack) => ClientPacket::PubAck {
            packet_id: ack.packet_id,
            accepted: (ack.reason_code as u8) < 0x80,
        },
        v5::Packet::Subscribe(subscribe) => ClientPacket::Subscribe(SubscribePacket {
            packet_id: subscribe.packet_id,
            filters: subscribe
                .topic_filters
                .into_iter()
                .map(|(filter, options)| (filter, options.qos))
                .collect(),
            identifier: subscribe.id.map_or(0, NonZeroU32::get),
            properties: subscribe.user_properties.len(),
        }),
        v5::Packet::Unsubscribe(unsubscribe) => ClientPacket::Unsubscribe {
            packet_id: unsubscribe.packet_id,
            filters: unsubscribe.topic_filters,
        },
        v5::Packet::PublishRelease(release) => ClientPacket::PubRel {
            packet_id: release.packet_id,
        },
        v5::Packet::PingRequest => ClientPacket::Ping,
        v5::Packet::Disconnect(disconnect) => ClientPacket::Disconnect {
            with_will: disconnect.reason_code != v5::DisconnectReasonCode::NormalDisconnection,
            expiry_secs: disconnect.session_expiry_interval_secs,
        },
        v5::Packet::Connect(_) => ClientPacket::Connect,
        _ => ClientPacket::Unexpected,
    })
}

fn check_publish_properties(publish: &Publish) -> Result<(), ProtocolViolation> {
    let Some(properties) = &publish.properties else {
        return Ok(());
    };
    // Servers send subscription identifiers, clients must not.
    if !properties.subscription_ids.is_empty() {
        return Err(ProtocolViolation::Protocol);
    }
    let mut texts = properties
        .user_properties
        .iter()
        .flat_map(|(name, value)| [name, value]);
    let nul = |text: &ByteString| text.contains('\0');
    if texts.any(nul) || properties.content_type.as_ref().is_some_and(nul) {
        return Err(ProtocolViolation::Malformed);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
