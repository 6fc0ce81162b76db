//! Writes the CONNACK that accepts or rejects a client.

use std::num::NonZeroU16;
use std::time::Duration;

use actors::level::Level;
use actors::wire::topic;
use bytes::BytesMut;
use bytestring::ByteString;
use node_auth::identity::Dialect;
use node_base::client_address::ClientAddress;
use rmqtt_codec::types::QoS;
use rmqtt_codec::{v3, v5};

use super::open_session::OpenedMqttSession;
use super::AdmittedDevice;
use crate::connect::{ConnectReadError, MqttConnectRequest};
use crate::metrics;
use crate::proto::MqttProtocol;
use crate::reasons::ConnectRejection;
use crate::shared::GatewayContext;

pub(super) fn reject(cause: ConnectReadError, out: &mut BytesMut) {
    match cause {
        ConnectReadError::Silent(detail) => metrics::rejected(detail),
        ConnectReadError::WithConnack(level, rejection) => {
            metrics::rejected(rejection.label());
            // Higher levels are private variants of 3.1 and 3.1.1.
            let mut protocol = if (5..0x80).contains(&level) {
                MqttProtocol::V5(v5::Codec::default())
            } else {
                MqttProtocol::V3(v3::Codec::default(), 4)
            };
            write_rejection(&mut protocol, rejection, out);
        }
    }
}

pub(super) fn write_rejection(protocol: &mut MqttProtocol, rejection: ConnectRejection, out: &mut BytesMut) {
    write_connack(protocol, rejection, None, out);
}

pub(super) fn write_connack(
    protocol: &mut MqttProtocol,
    rejection: ConnectRejection,
    server: Option<ByteString>,
    out: &mut BytesMut,
) {
    let code3 = rejection.code3();
    if !protocol.is_v5() && code3.is_none() {
        return;
    }
    let v3 = v3::ConnectAck {
        return_code: code3.unwrap_or(v3::ConnectAckReason::ServiceUnavailable),
        session_present: false,
    };
    protocol.connack(out, v3, || v5::ConnectAck {
        reason_code: rejection.code5(),
        server_reference: server,
        ..v5::ConnectAck::default()
    });
}

/// The size of the largest packet with this remaining length, including its header.
fn packet_size_max(remaining_max: u32) -> u32 {
    let header = match remaining_max {
        0..=0x7f => 2,
        0x80..=0x3fff => 3,
        0x4000..=0x1f_ffff => 4,
        _ => 5,
    };
    remaining_max.saturating_add(header)
}

pub(super) fn accept(
    shared: &GatewayContext,
    mut protocol: MqttProtocol,
    request: &MqttConnectRequest,
    (peer, (opened, dialect, valid_for)): (ClientAddress, (OpenedMqttSession, Dialect, Option<Duration>)),
    out: &mut BytesMut,
) -> AdmittedDevice {
    let limits = &shared.limits;
    let before = out.len();
    let v3 = v3::ConnectAck {
        return_code: v3::ConnectAckReason::ConnectionAccepted,
        session_present: opened.session_present,
    };
    protocol.connack(out, v3, || v5::ConnectAck {
        session_present: opened.session_present,
        reason_code: v5::ConnectAckReason::Success,
        assigned_client_id: request.client_id.is_empty().then(|| opened.key.device.as_str().into()),
        session_expiry_interval_secs: (opened.expiry_secs != request.expiry_secs).then_some(opened.expiry_secs),
        receive_max: NonZeroU16::new(limits.receive_maximum).unwrap_or(NonZeroU16::MIN),
        max_qos: if shared.devices.level() >= Level::EXACTLY_ONCE {
            QoS::ExactlyOnce
        } else {
            QoS::AtLeastOnce
        },
        max_packet_size: Some(packet_size_max(limits.packet_bytes_max)),
        topic_alias_max: limits.topic_alias_max,
        // Existing firmware sets RETAIN. It has no effect, because the twin holds the last state.
        retain_available: opened.profile.is_some(),
        wildcard_subscription_available: true,
        subscription_identifiers_available: true,
        shared_subscription_available: false,
        response_info: request
            .wants_response_info
            .then(|| topic::tree(&opened.key.device).into()),
        ..v5::ConnectAck::default()
    });
    AdmittedDevice {
        key: opened.key,
        slot: opened.slot,
        peer,
        generation: opened.generation,
        protocol,
        dialect,
        profile: opened.profile,
        valid_for,
        mailbox: opened.mailbox,
        subscriptions: opened.subscriptions,
        keep_alive_secs: request.keep_alive_secs,
        expiry_secs: opened.expiry_secs,
        has_will: request.will.is_some(),
        client_receive_maximum: request.client_receive_maximum,
        wants_receipts: request.wants_problem_info,
        is_fresh: !opened.session_present,
        is_connack_unsent: out.len() == before,
        messages: opened.messages,
        desired: opened.desired,
    }
}
