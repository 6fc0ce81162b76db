//! Describes packets without their payloads and properties. `id` is the traced device.

use bytes::BytesMut;
use node_trace::{redact, DeviceTracer, TraceEventKind};
use rmqtt_codec::types::Publish;
use rmqtt_codec::{v3, v5};
use tokio_util::codec::Decoder as _;

use crate::proto::ClientPacket;
use crate::socket::{front, PacketFrame};

pub(crate) fn publish(publish: &Publish, id: &str) -> String {
    let packet_id = publish.packet_id.map(|it| format!(" id={it}")).unwrap_or_default();
    format!("PUBLISH {}{packet_id}", redact::topic(&publish.topic, id))
}

fn publish_in_full(packet: &Publish, id: &str) -> String {
    let dup = if packet.dup { " dup" } else { "" };
    format!(
        "{} qos={} bytes={}{dup}",
        publish(packet, id),
        packet.qos as u8,
        packet.payload.len()
    )
}

pub(crate) fn received(packet: &ClientPacket, id: &str) -> String {
    match packet {
        ClientPacket::Publish(packet) => publish_in_full(packet, id),
        ClientPacket::PubAck { packet_id, accepted } => format!("PUBACK id={packet_id} accepted={accepted}"),
        ClientPacket::Subscribe(subscribe) => {
            let filters: Vec<_> = subscribe
                .filters
                .iter()
                .map(|(filter, _)| redact::topic(filter, id))
                .collect();
            format!("SUBSCRIBE id={} {}", subscribe.packet_id, filters.join(", "))
        }
        ClientPacket::Unsubscribe { packet_id, filters } => {
            let filters: Vec<_> = filters.iter().map(|filter| redact::topic(filter, id)).collect();
            format!("UNSUBSCRIBE id={packet_id} {}", filters.join(", "))
        }
        ClientPacket::PubRel { packet_id } => format!("PUBREL id={packet_id}"),
        ClientPacket::Ping => "PINGREQ".to_owned(),
        ClientPacket::Disconnect { .. } => "DISCONNECT".to_owned(),
        ClientPacket::Connect => "CONNECT".to_owned(),
        ClientPacket::Unexpected => "an unsupported packet".to_owned(),
    }
}

/// Decodes the encoded packet again, so that the code that sends packets needs no hooks.
pub(crate) fn sent(packet: &[u8], is_v5: bool, id: &str) -> String {
    let mut bytes = BytesMut::from(packet);
    let described = if is_v5 {
        v5::Codec::default()
            .decode(&mut bytes)
            .ok()
            .flatten()
            .and_then(|(packet, _)| sent_v5(packet, id))
    } else {
        v3::Codec::default()
            .decode(&mut bytes)
            .ok()
            .flatten()
            .and_then(|(packet, _)| sent_v3(packet, id))
    };
    described.unwrap_or_else(|| format!("a packet of {} bytes", packet.len()))
}

fn sent_v3(packet: v3::Packet, id: &str) -> Option<String> {
    Some(match packet {
        v3::Packet::ConnectAck(ack) => format!("CONNACK {:?} session_present={}", ack.return_code, ack.session_present),
        v3::Packet::Publish(packet) => publish_in_full(&packet, id),
        v3::Packet::PublishAck { packet_id } => format!("PUBACK id={packet_id}"),
        v3::Packet::PublishReceived { packet_id } => format!("PUBREC id={packet_id}"),
        v3::Packet::PublishComplete { packet_id } => format!("PUBCOMP id={packet_id}"),
        v3::Packet::SubscribeAck { packet_id, status } => format!("SUBACK id={packet_id} {status:?}"),
        v3::Packet::UnsubscribeAck { packet_id } => format!("UNSUBACK id={packet_id}"),
        v3::Packet::PingResponse => "PINGRESP".to_owned(),
        _ => return None,
    })
}

fn sent_v5(packet: v5::Packet, id: &str) -> Option<String> {
    Some(match packet {
        v5::Packet::ConnectAck(ack) => format!("CONNACK {:?} session_present={}", ack.reason_code, ack.session_present),
        v5::Packet::Publish(packet) => publish_in_full(&packet, id),
        v5::Packet::PublishAck(ack) => format!("PUBACK id={} {:?}", ack.packet_id, ack.reason_code),
        v5::Packet::PublishReceived(ack) => format!("PUBREC id={} {:?}", ack.packet_id, ack.reason_code),
        v5::Packet::PublishComplete(ack) => format!("PUBCOMP id={}", ack.packet_id),
        v5::Packet::SubscribeAck(ack) => format!("SUBACK id={} {:?}", ack.packet_id, ack.status),
        v5::Packet::UnsubscribeAck(ack) => format!("UNSUBACK id={} {:?}", ack.packet_id, ack.status),
        v5::Packet::PingResponse => "PINGRESP".to_owned(),
        v5::Packet::Disconnect(packet) => format!("DISCONNECT {:?}", packet.reason_code),
        _ => return None,
    })
}

pub(crate) fn record_sent(tracer: &DeviceTracer, output: &[u8], is_v5: bool) {
    for (packet, _) in split(output) {
        tracer.record(TraceEventKind::Sent, &sent(packet, is_v5, ""));
    }
}

/// The encoded packets, each with its topic if it is a PUBLISH.
pub(crate) fn split(mut output: &[u8]) -> impl Iterator<Item = (&[u8], &str)> {
    const PUBLISH: u8 = 3;
    std::iter::from_fn(move || {
        let PacketFrame::Packet {
            first,
            header,
            remaining,
            ..
        } = front(output)
        else {
            return None;
        };
        let (packet, rest) = output.split_at_checked(header + remaining as usize)?;
        output = rest;
        let topic = string(&packet[header..]).filter(|_| first >> 4 == PUBLISH);
        Some((packet, topic.map_or("", |(topic, _)| topic)))
    })
}

/// A length-prefixed string, and the bytes after it.
pub(super) fn string(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (text, rest) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
    Some((std::str::from_utf8(text).ok()?, rest))
}
