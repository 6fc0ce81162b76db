//! Skips a publish that exceeds the size limit and rejects it like any other. If the connection were closed instead,
//! the client would resend the same publish.

use std::num::NonZeroU16;

use actors::device::{RejectedMessage, REJECTED_BYTES_MAX};
use bytes::Buf;
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::PublishAckReason;
use tokio::io::{AsyncRead, AsyncWrite};

use super::connection::MqttConnection;
use super::reasons::{DisconnectCause, ProtocolViolation};
use super::rejection::sample;
use super::socket::PacketFrame;

/// Maximum size of a packet that is skipped. A larger one closes the connection.
const SKIP_BYTES_MAX: u32 = 16 * 1024 * 1024;

/// A packet whose remaining bytes are being discarded.
#[derive(Debug)]
pub(super) struct OversizedPublish {
    /// The publish without its payload.
    publish: Publish,
    left: usize,
    payload_bytes: usize,
    payload_start: Vec<u8>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    /// Starts to skip the packet at the front of the input. Returns `false` if too little has arrived to identify it.
    pub(super) fn skip_oversized(&mut self) -> Result<bool, DisconnectCause> {
        const PUBLISH: u8 = 3;
        let too_large = Err(ProtocolViolation::PacketTooLarge);
        let parsed = match self.socket.front() {
            PacketFrame::Packet {
                first,
                header,
                remaining,
                ..
            } if first >> 4 == PUBLISH && remaining <= SKIP_BYTES_MAX => {
                let parsed = head(first, &self.socket.input[header..], self.protocol.is_v5());
                parsed.map(|parsed| {
                    parsed.map(|(publish, head_bytes)| OversizedPublish {
                        publish,
                        left: header + remaining as usize,
                        payload_bytes: (remaining as usize).saturating_sub(head_bytes),
                        payload_start: Vec::new(),
                    })
                })
            }
            _ => too_large,
        };
        let parsed = parsed.map_err(|violation| self.protocol_violation(violation))?;
        let Some(oversized) = parsed else {
            return Ok(false);
        };
        if oversized.publish.qos == QoS::ExactlyOnce && !self.accepts_qos2() {
            return Err(self.protocol_violation(ProtocolViolation::PacketTooLarge));
        }
        self.oversized = Some(Box::new(oversized));
        self.drop_oversized();
        Ok(true)
    }

    /// Leaves the rest of such a packet to [`super::socket::Socket::discard_input`]. Returns whether it has QoS 0.
    pub(super) fn abandon_oversized(&mut self) -> bool {
        let Some(oversized) = self.oversized.take() else {
            return false;
        };
        self.socket.undiscarded = oversized.left;
        oversized.publish.packet_id.is_none()
    }

    /// Discards the received bytes of such a packet, and rejects it once all have arrived.
    pub(super) fn drop_oversized(&mut self) {
        let Some(oversized) = &mut self.oversized else {
            return;
        };
        let available = oversized.left.min(self.socket.input.len());
        let before_payload = oversized.left.saturating_sub(oversized.payload_bytes).min(available);
        let sample_left = REJECTED_BYTES_MAX - oversized.payload_start.len();
        let payload = &self.socket.input[before_payload..available];
        oversized.payload_start.extend(payload.iter().take(sample_left));
        self.socket.input.advance(available);
        oversized.left -= available;
        if oversized.left == 0 {
            if let Some(oversized) = self.oversized.take() {
                let (publish, reason) = (&oversized.publish, "packet_too_large");
                let profile = self.profile.as_deref();
                let is_ignored = profile.is_some_and(|it| it.ignores(&publish.topic, &oversized.payload_start));
                let message = RejectedMessage {
                    payload_bytes: oversized.payload_bytes as u64,
                    payload_start: oversized.payload_start,
                    ..sample(publish).with_reason(reason, &self.explain(reason))
                };
                if !self.start_exchange(publish) {
                    return;
                }
                if is_ignored {
                    self.acknowledge_in_order(publish);
                } else {
                    self.reject(publish, (PublishAckReason::QuotaExceeded, reason), message);
                }
            }
        }
    }
}

/// Topic and packet id of a publish, and the offset of its payload in `body`; `None`: more bytes are needed.
fn head(first: u8, body: &[u8], has_properties: bool) -> Result<Option<(Publish, usize)>, ProtocolViolation> {
    let qos = match first >> 1 & 3 {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        2 => QoS::ExactlyOnce,
        _ => return Err(ProtocolViolation::PacketTooLarge),
    };
    let [high, low, rest @ ..] = body else {
        return Ok(None);
    };
    let length = usize::from(u16::from_be_bytes([*high, *low]));
    let (Some(topic), Some(id)) = (rest.get(..length), rest.get(length..length + 2)) else {
        return Ok(None);
    };
    let topic = std::str::from_utf8(topic).map_err(|_| ProtocolViolation::Malformed)?;
    let packet_id = match qos {
        QoS::AtLeastOnce | QoS::ExactlyOnce => {
            Some(NonZeroU16::new(u16::from_be_bytes([id[0], id[1]])).ok_or(ProtocolViolation::Malformed)?)
        }
        QoS::AtMostOnce => None,
    };
    let mut offset = 2 + length + if packet_id.is_some() { 2 } else { 0 };
    if has_properties {
        let Some(bytes) = properties_bytes(&body[offset..])? else {
            return Ok(None);
        };
        offset += bytes;
    }
    let publish = Publish {
        dup: first & 8 > 0,
        retain: false,
        qos,
        topic: topic.into(),
        packet_id,
        payload: bytes::Bytes::new(),
        properties: None,
    };
    Ok(Some((publish, offset)))
}

/// The size of MQTT 5 properties with their length prefix; `None`: the prefix is incomplete.
fn properties_bytes(bytes: &[u8]) -> Result<Option<usize>, ProtocolViolation> {
    match super::peek::number(bytes) {
        Some((length, rest)) => Ok(Some(bytes.len() - rest.len() + length)),
        None if bytes.len() < 4 => Ok(None),
        None => Err(ProtocolViolation::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publish_header_is_parsed_from_a_prefix() {
        let body = [0, 3, b'a', b'/', b'b', 0, 7, 1, 2, 3];
        for cut in 0..7 {
            assert!(matches!(head(0x32, &body[..cut], false), Ok(None)), "{cut}");
        }
        let (publish, _) = head(0x3a, &body, false).ok().flatten().expect("the header is complete");
        assert_eq!(
            (&*publish.topic, publish.packet_id, publish.dup),
            ("a/b", NonZeroU16::new(7), true)
        );
        assert!(matches!(
            head(0x30, &body, false),
            Ok(Some((Publish { packet_id: None, .. }, 5)))
        ));
        assert!(matches!(head(0x32, &body, true), Ok(Some((_, 9)))));
        assert!(matches!(head(0x32, &body[..7], true), Ok(None)));
        assert!(head(0x32, &[0, 1, b'a', 0, 0], false).is_err(), "no packet id");
        assert!(head(0x32, &[0, 1, 0xff, 0, 1], false).is_err(), "invalid UTF-8");
    }
}
