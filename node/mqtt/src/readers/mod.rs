//! Applications that read the data of all devices of their tenant over MQTT (`docs/internals/adr/0061`).
//!
//! They authenticate with an API token instead of device credentials and subscribe across all devices' topics. Their
//! messages come from the feeds: [`source`] tracks a subscription's offsets, [`claims`] assigns the shards of a shared
//! subscription, [`message`] converts records to messages, and [`session`] serves one client.

mod claims;
mod filter;
mod message;
mod session;
mod session_store;
mod source;

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::sync::Arc;

use bytes::BytesMut;
use cluster::audit::CLUSTER;
use node_auth::access::operation::Operation;
use node_auth::consumer_auth::{ConsumerAuthenticator, ConsumerConnectionPermit, ConsumerRejection, FeedPrincipal};
use node_trace::rejections::{report, ClientRejection, RejectedOperation};
use rmqtt_codec::types::QoS;
use rmqtt_codec::{v3, v5};
use serde_json::json;

use super::connect::MqttConnectRequest;
use super::denial::Denial;
use super::metrics;
use super::proto::MqttProtocol;
use super::reasons::ConnectRejection;
use super::shared::GatewayContext;

/// Maximum readers per node. Each may have a few hundred kilobytes in flight.
pub const READERS_MAX: usize = 256;

/// One of the [`READERS_MAX`] slots.
struct MqttReaderSlot {
    _permit: ConsumerConnectionPermit,
}

impl MqttReaderSlot {
    fn new(permit: ConsumerConnectionPermit) -> Self {
        metrics::reader_connected();
        Self { _permit: permit }
    }
}

impl Drop for MqttReaderSlot {
    fn drop(&mut self) {
        metrics::reader_disconnected();
    }
}

/// An authenticated application.
pub struct MqttFeedReader {
    _slot: MqttReaderSlot,
    protocol: MqttProtocol,
    principal: FeedPrincipal,
    client_id: String,
    peer: SocketAddr,
    pub keep_alive_secs: u16,
    /// Maximum unacknowledged QoS 1 messages.
    receive_maximum: u16,
    /// The session expiry interval; 0: the session ends with the connection.
    expiry_secs: u32,
    /// The client requested a clean start.
    is_clean: bool,
}

impl MqttFeedReader {
    fn report_rejection(&self, operation: RejectedOperation, reason: &'static str, topic: &str) {
        let rejected = || ClientRejection::new(operation, reason).client(&self.client_id);
        report(|| rejected().over("mqtt", self.peer).subject(topic));
    }

    fn is_persistent(&self) -> bool {
        self.expiry_secs > 0
    }
}

/// Returns the authenticator if this CONNECT carries an API token.
pub(super) fn authenticator<'a>(
    shared: &'a GatewayContext,
    request: &MqttConnectRequest,
) -> Option<&'a Arc<ConsumerAuthenticator>> {
    let password = std::str::from_utf8(request.password.as_deref()?).ok()?;
    shared
        .consumer_authenticator
        .as_ref()
        .filter(|authenticator| authenticator.is_token(password))
}

/// # Errors
/// The rejection, with the protocol in which to send it.
pub(super) async fn admit_reader(
    shared: &Arc<GatewayContext>,
    authenticator: &ConsumerAuthenticator,
    mut protocol: MqttProtocol,
    request: &MqttConnectRequest,
    (peer, out): (SocketAddr, &mut BytesMut),
) -> Result<MqttFeedReader, (MqttProtocol, ConnectRejection)> {
    if shared.stopping().is_some() {
        return Err((protocol, ConnectRejection::Draining));
    }
    if request.auth_method {
        return Err((protocol, ConnectRejection::BadAuthMethod));
    }
    let password = std::str::from_utf8(request.password.as_deref().unwrap_or_default()).unwrap_or_default();
    let user = request.username.as_deref().unwrap_or_default();
    let principal = authenticator
        .authenticate(|authenticator| authenticator.sign_in(user, password))
        .await;
    let principal = match principal.and_then(|principal| principal.authorize(Operation::ReadFeed).map(|()| principal)) {
        Ok(principal) => principal,
        Err(ConsumerRejection::Unavailable) => return Err((protocol, ConnectRejection::Unavailable)),
        Err(reason) => {
            tracing::info!(%peer, why = %reason, "failed to authenticate an MQTT application");
            let denial = Denial {
                actor: "nobody".into(),
                operation: "MQTT CONNECT",
                device: &request.client_id,
                after: json!({ "refused": "not-authorised", "why": reason.to_string() }),
            };
            denial.record(shared, CLUSTER, peer.ip().to_canonical());
            return Err((protocol, ConnectRejection::NotAuthorised));
        }
    };
    let Ok(slot) = authenticator
        .admit(principal.tenant, &shared.readers)
        .await
        .map(MqttReaderSlot::new)
    else {
        return Err((protocol, ConnectRejection::Busy));
    };
    // SUBSCRIBE checks this again, but clients report and retry only a rejected CONNECT.
    if !request.client_id.is_empty() {
        match session_store::authorize((&**shared, authenticator), &principal, &request.client_id, peer).await {
            Ok(()) => {}
            Err(ConsumerRejection::Denied(_)) => return Err((protocol, ConnectRejection::NotAuthorised)),
            Err(_) => return Err((protocol, ConnectRejection::Unavailable)),
        }
    }
    let (client_id, assigned) = match &*request.client_id {
        "" => {
            let generated = format!("reader-{:016x}", rand::random::<u64>());
            (generated.clone(), Some(generated.into()))
        }
        given => (given.to_owned(), None),
    };
    let v3 = v3::ConnectAck {
        return_code: v3::ConnectAckReason::ConnectionAccepted,
        session_present: false,
    };
    metrics::connect(protocol.name(), "back_end");
    protocol.connack(out, v3, || v5::ConnectAck {
        receive_max: NonZeroU16::new(shared.limits.receive_maximum).unwrap_or(NonZeroU16::MIN),
        max_qos: QoS::AtLeastOnce,
        assigned_client_id: assigned,
        retain_available: false,
        shared_subscription_available: true,
        ..v5::ConnectAck::default()
    });
    Ok(MqttFeedReader {
        _slot: slot,
        protocol,
        principal,
        client_id,
        peer,
        keep_alive_secs: request.keep_alive_secs,
        receive_maximum: request.client_receive_maximum.max(1),
        expiry_secs: request.expiry_secs,
        is_clean: request.clean_start,
    })
}
