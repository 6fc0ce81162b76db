//! Encodes a device's telemetry message as an MQTT packet or an HTTP request.

use super::context::DriveContext;
use super::device::SimDevice;
use super::ingest;
use super::packet::{self, SimPublishHeader, SimPublishOptions};
use crate::payloads::template::put_unsigned;
use crate::protocol::MESSAGE_ID_PROPERTY;
use crate::scenario::DeviceProtocol;

impl SimDevice {
    /// Whether the messages of a stream carry an ID. With MQTT 3.1.1 the ID is part of Holdfast's own topic.
    pub fn carries_id(&self, stream: u8) -> bool {
        let has_field = self.plan.protocol.is_v5() || self.plan.protocol == DeviceProtocol::Http;
        self.fleet.message_ids && (has_field || self.fleet.publications[usize::from(stream)].topic.is_none())
    }

    pub fn encode_message(
        &self,
        subject: u16,
        stream: u8,
        n: u64,
        packet_id: u16,
        payload: &[u8],
        cx: &mut DriveContext,
    ) -> Vec<u8> {
        let id = &self.subjects[usize::from(subject)].id;
        let publication = &self.fleet.publications[usize::from(stream)];
        let stream = self.fleet.streams[usize::from(stream)].name.as_str();
        cx.text.clear();
        put_unsigned(u64::from(cx.run), 1, &mut cx.text);
        cx.text.push(b'-');
        put_unsigned(n, 1, &mut cx.text);
        let mut bytes = Vec::with_capacity(payload.len() + 128);
        if self.plan.protocol == DeviceProtocol::Http {
            let message_id = std::str::from_utf8(&cx.text).unwrap_or_default();
            let request = ingest::SimIngestRequest {
                host: &self.http_host,
                device: id,
                stream,
                token: cx.endpoints.token.as_deref(),
                tenant: self.fleet.tenant.as_deref(),
                message_id: self.fleet.message_ids.then_some(message_id),
                content_type: publication.content_type.as_deref(),
            };
            ingest::request(&request, payload, &mut bytes);
            return bytes;
        }
        let v5 = self.plan.protocol.is_v5();
        cx.topic.clear();
        if let Some(topic) = &publication.topic {
            topic.write(self.topic_inputs(id), &mut cx.topic);
        } else {
            let message_id = (self.fleet.message_ids && !v5).then_some(&cx.text[..]);
            let content_type = publication.topic_content_type.as_deref().filter(|_| !v5);
            write_holdfast_topic(id, stream, message_id, content_type, &mut cx.topic);
        }
        let property = [(MESSAGE_ID_PROPERTY.as_bytes(), &cx.text[..])];
        let head = SimPublishHeader {
            v5,
            packet_id: (packet_id != 0).then_some(packet_id),
            topic: &cx.topic,
            properties: if v5 && self.fleet.message_ids { &property } else { &[] },
        };
        let options = SimPublishOptions {
            is_qos2: self.fleet.qos == 2,
            retain: publication.retain,
            content_type: publication.content_type.as_deref(),
        };
        packet::publish_with(&head, options, payload, &mut bytes);
        bytes
    }
}

/// A message ID or a content type needs the topic with a property bag, which cannot name the stream.
fn write_holdfast_topic(
    device: &str,
    stream: &str,
    message_id: Option<&[u8]>,
    content_type: Option<&str>,
    out: &mut Vec<u8>,
) {
    out.extend_from_slice(b"devices/");
    out.extend_from_slice(device.as_bytes());
    match (message_id, content_type) {
        (Some(id), _) => {
            out.extend_from_slice(b"/messages/events/$.mid=");
            out.extend_from_slice(id);
            out.extend(content_type.map(|_| b'&'));
        }
        (None, Some(_)) => out.extend_from_slice(b"/messages/events/"),
        (None, None) => {
            out.extend_from_slice(b"/telemetry");
            if !stream.is_empty() {
                out.push(b'/');
                out.extend_from_slice(stream.as_bytes());
            }
        }
    }
    out.extend_from_slice(content_type.unwrap_or_default().as_bytes());
}
