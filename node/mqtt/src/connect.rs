//! Reads the first packet, with a small buffer and a deadline.
//!
//! It converts CONNECT of any protocol version to one type. `handshake` decides whether to accept it.

use std::future::poll_fn;
use std::num::NonZeroU16;

use bytes::BytesMut;
use bytestring::ByteString;
use node_base::client_address::ClientAddress;
use rmqtt_codec::{v3, v5};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::codec::Decoder;

use super::peek;
use super::proto::MqttProtocol;
use super::reasons::ConnectRejection;
use super::shared::GatewayContext;
use super::socket::{PacketFrame, Socket};

/// The contents of a CONNECT of any protocol version.
#[derive(Clone)]
pub(super) struct MqttConnectRequest {
    pub(super) client_id: ByteString,
    pub(super) clean_start: bool,
    pub(super) expiry_secs: u32,
    pub(super) keep_alive_secs: u16,
    pub(super) username: Option<ByteString>,
    pub(super) password: Option<bytes::Bytes>,
    pub(super) will: Option<WillRequest>,
    pub(super) client_receive_maximum: u16,
    pub(super) user_properties: usize,
    pub(super) auth_method: bool,
    pub(super) wants_response_info: bool,
    /// Packets other than PUBLISH may carry user properties (MQTT 5).
    pub(super) wants_problem_info: bool,
}

/// A will is stored once, whatever its QoS.
#[derive(Clone)]
pub(super) struct WillRequest {
    pub(super) topic: ByteString,
    pub(super) payload: bytes::Bytes,
    pub(super) delay_secs: u32,
    pub(super) content_type: Option<ByteString>,
    pub(super) properties: v5::UserProperties,
}

/// Why no valid CONNECT was read.
pub(super) enum ConnectReadError {
    /// The connection is closed without a response.
    Silent(&'static str),
    /// The client gets a CONNACK for the protocol level that it sent.
    WithConnack(u8, ConnectRejection),
}

/// # Errors
/// The connection must be closed, with or without a CONNACK.
pub(super) async fn read_connect<S>(
    shared: &GatewayContext,
    socket: &mut Socket<S>,
    peer: ClientAddress,
) -> Result<(MqttProtocol, MqttConnectRequest), ConnectReadError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let limits = &shared.limits;
    let complete = async {
        loop {
            if let Some(result) = check_first_packet(&socket.input, limits.connect_bytes_max) {
                return result;
            }
            if poll_fn(|cx| socket.poll_fill(cx)).await == 0 {
                return Err(ConnectReadError::Silent("closed_before_connect"));
            }
        }
    };
    let level = tokio::time::timeout(limits.connect_timeout, complete)
        .await
        .unwrap_or(Err(ConnectReadError::Silent("connect_timeout")));
    socket.trace.is_active = node_trace::is_active();
    let tracer = super::trace::connect::undecoded(socket, peer);
    let result = level.and_then(|level| decode(level, shared, &mut socket.input));
    match (tracer, &result) {
        (Some(tracer), Err(ConnectReadError::Silent(reason))) => tracer.refused("CONNECT", reason),
        (Some(tracer), Err(ConnectReadError::WithConnack(_, reason))) => tracer.refused("CONNECT", reason.label()),
        _ => {}
    }
    if let Err(error) = &result {
        super::trace::rejections::unreadable_connect(shared, error, socket, peer);
    }
    result
}

/// Set in the protocol level by a bridging broker (Mosquitto's `try_private`). It has no effect, because a device never
/// receives its own publishes.
const BRIDGE: u8 = 0x80;
/// One of the connect flags.
const CLEAN_START: u8 = 0x02;

/// Checks the received part of the first packet. Returns `None` while more input is needed, and the protocol level once
/// the packet is complete.
fn check_first_packet(input: &[u8], bytes_max: u32) -> Option<Result<u8, ConnectReadError>> {
    const CONNECT: u8 = 0x10;
    if input.first().is_some_and(|first| *first != CONNECT) {
        return Some(Err(ConnectReadError::Silent("first_packet_not_connect")));
    }
    let (header, remaining, complete) = match super::socket::front(input) {
        PacketFrame::Partial => return None,
        PacketFrame::Malformed => return Some(Err(ConnectReadError::Silent("malformed"))),
        PacketFrame::Packet {
            header,
            remaining,
            is_complete: complete,
            ..
        } => (header, remaining, complete),
    };
    let body = &input[header..];
    let level = protocol_level(body);
    if remaining > bytes_max {
        // Rejects immediately, using the protocol level if it is known yet.
        return Some(Err(match level {
            Some(Ok(level)) => ConnectReadError::WithConnack(level, ConnectRejection::PacketTooLarge),
            _ => ConnectReadError::Silent("packet_too_large"),
        }));
    }
    // The length of the name tells "MQIsdp" from "MQTT".
    let is_supported = |level: u8| matches!((body.get(1), level & !BRIDGE), (Some(6), 3) | (Some(4), 4 | 5));
    match level {
        Some(Ok(level)) if is_supported(level) => complete.then_some(Ok(level & !BRIDGE)),
        Some(Ok(level)) => Some(Err(ConnectReadError::WithConnack(
            level,
            ConnectRejection::UnsupportedProtocol,
        ))),
        Some(Err(())) => Some(Err(ConnectReadError::Silent("not_mqtt"))),
        None if complete => Some(Err(ConnectReadError::Silent("malformed"))),
        None => None,
    }
}

/// Returns `None` if the level has not arrived yet, and `Err` if this is not MQTT.
fn protocol_level(body: &[u8]) -> Option<Result<u8, ()>> {
    let [high, low, rest @ ..] = body else {
        return None;
    };
    let name: &[u8] = match u16::from_be_bytes([*high, *low]) {
        4 => b"MQTT",
        6 => b"MQIsdp",
        _ => return Some(Err(())),
    };
    let available = rest.len().min(name.len());
    if rest[..available] != name[..available] {
        return Some(Err(()));
    }
    rest.get(name.len()).copied().map(Ok)
}

fn decode(
    level: u8,
    shared: &GatewayContext,
    input: &mut BytesMut,
) -> Result<(MqttProtocol, MqttConnectRequest), ConnectReadError> {
    let limits = &shared.limits;
    let malformed = |_| ConnectReadError::WithConnack(level, ConnectRejection::Malformed);
    let header = match super::socket::front(input) {
        PacketFrame::Packet { header, .. } => header,
        _ => 0,
    };
    // Fixed header, "MQIsdp" or "MQTT" with its length, level, flags.
    let level_at = header + if level == 3 { 8 } else { 6 };
    let flags = input.get(level_at + 1).copied().unwrap_or(0);
    // The codec does not support the bridge flag.
    if let Some(level_byte) = input.get_mut(level_at) {
        *level_byte = level;
    }
    if peek::has_will_flags_without_will(flags) || level == 5 && peek::is_padded(input, header) {
        return Err(ConnectReadError::WithConnack(level, ConnectRejection::Malformed));
    }
    if level == 5 {
        if let Some(at) = peek::will_expiry_zero(input, header) {
            // The will becomes telemetry, which is subject to normal retention.
            input[at] = 1;
        }
        // The codec rejects an empty client id without clean start, which MQTT 5 allows.
        if super::trace::connect::client_id(input) == Some("") {
            input[level_at + 1] |= CLEAN_START;
        }
        let mut codec = v5::Codec::new(limits.packet_bytes_max, 0);
        let Some((v5::Packet::Connect(mut connect), _)) = codec.decode(input).map_err(malformed)? else {
            return Err(ConnectReadError::WithConnack(level, ConnectRejection::Malformed));
        };
        connect.clean_start = flags & CLEAN_START != 0;
        if let Some(max) = connect.max_packet_size {
            codec.set_max_outbound_size(max.get());
        }
        return Ok((MqttProtocol::V5(codec), request5(*connect)));
    }
    // In 3.1.1 a password requires a user name, which the codec does not check.
    let mut codec = v3::Codec::new(limits.packet_bytes_max);
    let decoded = codec.decode(input).map_err(|error| match error {
        rmqtt_codec::error::DecodeError::InvalidClientId => {
            ConnectReadError::WithConnack(level, ConnectRejection::BadClientId)
        }
        _ => ConnectReadError::WithConnack(level, ConnectRejection::Malformed),
    })?;
    match decoded {
        Some((v3::Packet::Connect(connect), _)) if flags & 0xc0 != 0x40 => {
            Ok((MqttProtocol::V3(codec, level), request3(*connect)))
        }
        _ => Err(ConnectReadError::WithConnack(level, ConnectRejection::Malformed)),
    }
}

fn request3(connect: v3::Connect) -> MqttConnectRequest {
    MqttConnectRequest {
        client_id: connect.client_id,
        clean_start: connect.clean_session,
        // A 3.1.1 session without clean start lasts as long as the policy allows.
        expiry_secs: if connect.clean_session { 0 } else { u32::MAX },
        keep_alive_secs: connect.keep_alive,
        username: connect.username,
        password: connect.password,
        will: connect.last_will.map(|will| WillRequest {
            topic: will.topic,
            payload: will.message,
            delay_secs: 0,
            content_type: None,
            properties: Vec::new(),
        }),
        client_receive_maximum: u16::MAX,
        user_properties: 0,
        auth_method: false,
        wants_response_info: false,
        wants_problem_info: true,
    }
}

fn request5(connect: v5::Connect) -> MqttConnectRequest {
    MqttConnectRequest {
        client_id: connect.client_id,
        clean_start: connect.clean_start,
        expiry_secs: connect.session_expiry_interval_secs,
        keep_alive_secs: connect.keep_alive,
        username: connect.username,
        password: connect.password,
        user_properties: connect.user_properties.len()
            + connect.last_will.as_ref().map_or(0, |will| will.user_properties.len()),
        will: connect.last_will.map(|will| WillRequest {
            topic: will.topic,
            payload: will.message,
            delay_secs: will.will_delay_interval_sec.unwrap_or(0),
            content_type: will.content_type,
            properties: will.user_properties,
        }),
        client_receive_maximum: connect.receive_max.map_or(u16::MAX, NonZeroU16::get),
        wants_response_info: connect.request_response_info,
        wants_problem_info: connect.request_problem_info,
        auth_method: connect.auth_method.is_some() || connect.auth_data.is_some(),
    }
}
