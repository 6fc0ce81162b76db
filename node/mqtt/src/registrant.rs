//! Serves clients of Azure's Device Provisioning Service (DPS). These connections exchange a few requests and responses
//! and have no session or device.
//!
//! Resources are limited: one request at a time, small packets, and a lifetime of a few minutes.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use actors::id::TenantId;
use actors::wire::azure::{self, RegistrationRequestKind};
use bytes::Buf as _;
use node_auth::provisioning::{Registrant, Registrar, RegistrationError, RegistrationOperation};
use node_base::client_address::ClientAddress;
use node_trace::rejections::{report, ClientRejection, RejectedOperation};
use node_trace::{DeviceTracer, TraceEventKind};
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::{PublishAckReason, SubscribeAckReason, UnsubscribeAckReason};
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};

use super::connect::MqttConnectRequest;
use super::metrics;
use super::proto::{ClientPacket, MqttProtocol, OutgoingPublish};
use super::shared::GatewayContext;
use super::socket::{PacketFrame, Socket};
use super::trace::packets;

/// Maximum lifetime of a connection, and its idle timeout.
const LIFETIME_MAX: Duration = Duration::from_secs(300);
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Maximum number of requests per connection.
const REQUESTS_MAX: u32 = 64;
/// Maximum packet size.
const PACKET_BYTES_MAX: u32 = 16 * 1024;

/// The connection of a DPS client.
pub struct DpsConnection {
    pub protocol: MqttProtocol,
    shared: Arc<GatewayContext>,
    registrar: Arc<Registrar>,
    /// `None` if the credentials are invalid; requests then receive a DPS error response.
    registrant: Option<Registrant>,
    is_subscribed: bool,
    /// The tenant, registration id and address, for traces.
    claim: (TenantId, String, ClientAddress),
}

/// Parses `{scope}/registrations/{id}/api-version=…`. Returns `None` for other user names.
pub(super) fn parse_username(username: &str) -> Option<(&str, &str)> {
    let (scope, rest) = username.split_once("/registrations/")?;
    let (id, query) = rest.split_once('/')?;
    let query = query.strip_prefix('?').unwrap_or(query);
    let is_azure = query.split('&').any(|part| part.starts_with("api-version="));
    is_azure.then_some((scope, id))
}

/// Returns whether the CONNECT is from a DPS client.
pub(super) fn is_dps_request(request: &MqttConnectRequest) -> bool {
    request.username.as_deref().and_then(parse_username).is_some()
}

impl DpsConnection {
    /// # Errors
    /// Returns the protocol for sending the rejection if provisioning is disabled, or the scope or client id does not
    /// match.
    pub(super) fn new(
        shared: &Arc<GatewayContext>,
        protocol: MqttProtocol,
        request: &MqttConnectRequest,
        (peer, chain): (ClientAddress, &[CertificateDer<'static>]),
    ) -> Result<Self, MqttProtocol> {
        let parsed = request.username.as_deref().and_then(parse_username);
        let registrar = shared.registrar.as_ref();
        let (Some((scope, id)), Some(registrar)) = (parsed, registrar) else {
            return Err(protocol);
        };
        let scope = registrar.scope(scope).filter(|_| *request.client_id == *id);
        let Some(scope) = scope else {
            return Err(protocol);
        };
        let password = request.password.as_deref().unwrap_or_default();
        let token = std::str::from_utf8(password).unwrap_or_default();
        Ok(Self {
            protocol,
            claim: (scope.tenant, id.to_owned(), peer),
            registrant: Registrant::new(scope, id, token, chain)
                .map(|it| it.origin(Some(peer.socket()), "DPS over MQTT")),
            shared: shared.clone(),
            registrar: registrar.clone(),
            is_subscribed: false,
        })
    }

    /// Serves requests until the client disconnects or a limit is reached.
    pub async fn serve<S: AsyncRead + AsyncWrite + Unpin>(mut self, socket: &mut Socket<S>) {
        let served = tokio::time::timeout(LIFETIME_MAX, async {
            // Flush the CONNACK.
            if poll_fn(|cx| socket.poll_flush(cx)).await.is_err() {
                return;
            }
            let mut requests = 0;
            while requests < REQUESTS_MAX && self.handle_packet(socket).await {
                requests += 1;
            }
        });
        // A timeout just closes the connection.
        let _ = served.await;
        if let Some(tracer) = self.tracer() {
            tracer.record(TraceEventKind::Disconnected, "the provisioning connection ended");
        }
    }

    fn tracer(&self) -> Option<DeviceTracer> {
        let (tenant, id, peer) = &self.claim;
        Some(DeviceTracer::of_registration(Some(*tenant), id)?.over("provisioning", peer))
    }

    fn report_rejection(&self, operation: RejectedOperation, reason: &'static str, topic: &str) {
        let (tenant, id, peer) = &self.claim;
        if operation == RejectedOperation::Session {
            crate::denial::record_violation(&self.shared, (*tenant, id.as_str(), peer.ip()), reason);
        }
        let rejected = || ClientRejection::new(operation, reason).client(id).subject(topic);
        report(|| rejected().over("provisioning", peer.socket()));
    }

    /// Handles one packet. Returns `false` if the connection must close, for example because the response exceeds the
    /// client's maximum packet size.
    async fn handle_packet<S: AsyncRead + AsyncWrite + Unpin>(&mut self, socket: &mut Socket<S>) -> bool {
        let is_complete = tokio::time::timeout(IDLE_TIMEOUT, wait_for_packet(socket)).await;
        if !matches!(is_complete, Ok(true)) {
            return false;
        }
        if skip_puback(socket) {
            return true;
        }
        let (tracer, packet) = (self.tracer(), self.protocol.decode(&mut socket.input));
        match (&tracer, &packet) {
            (Some(tracer), Ok(packet)) => tracer.record(TraceEventKind::Received, &packets::received(packet, "")),
            (Some(tracer), Err(violation)) => tracer.refused("packet", violation.label()),
            (None, _) => {}
        }
        let keep_open = match packet {
            Ok(ClientPacket::Subscribe(subscribe)) => {
                let granted = |(filter, _): &(bytestring::ByteString, QoS)| **filter == *azure::REGISTRATION_FILTER;
                self.is_subscribed |= subscribe.filters.iter().any(granted);
                let status = subscribe.filters.iter().map(|asked| {
                    if granted(asked) {
                        SubscribeAckReason::GrantedQos1
                    } else {
                        self.report_rejection(RejectedOperation::Subscription, "registration_topic", &asked.0);
                        SubscribeAckReason::NotAuthorized
                    }
                });
                let status = status.collect();
                self.protocol.suback(&mut socket.output, subscribe.packet_id, status)
            }
            Ok(ClientPacket::Unsubscribe { packet_id, filters }) => {
                let status = vec![UnsubscribeAckReason::Success; filters.len()];
                self.protocol.unsuback(&mut socket.output, packet_id, status)
            }
            Ok(ClientPacket::Publish(publish)) => self.handle_publish(&publish, socket).await,
            Ok(ClientPacket::Ping) => {
                self.protocol.pong(&mut socket.output);
                true
            }
            Ok(ClientPacket::PubAck { .. }) => true,
            Ok(ClientPacket::Disconnect { .. }) => false,
            Ok(ClientPacket::Connect | ClientPacket::Unexpected | ClientPacket::PubRel { .. }) => {
                self.report_rejection(RejectedOperation::Session, "unexpected_packet", "");
                false
            }
            Err(violation) => {
                self.report_rejection(RejectedOperation::Session, violation.label(), "");
                false
            }
        };
        if let Some(tracer) = tracer {
            packets::record_sent(&tracer, &socket.output, self.protocol.is_v5());
        }
        poll_fn(|cx| socket.poll_flush(cx)).await.is_ok() && keep_open
    }

    async fn handle_publish<S: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        publish: &Publish,
        socket: &mut Socket<S>,
    ) -> bool {
        let Some((request, rid)) = azure::parse_registration(&publish.topic) else {
            self.report_rejection(RejectedOperation::Session, "registration_topic", &publish.topic);
            return false;
        };
        if publish.qos == QoS::ExactlyOnce {
            self.report_rejection(RejectedOperation::Session, "qos2", &publish.topic);
            return false;
        }
        if let Some(packet_id) = publish.packet_id {
            let reason = PublishAckReason::Success;
            if !self.protocol.puback(&mut socket.output, packet_id, reason, Vec::new()) {
                return false;
            }
        }
        let (status, retry_after, body) = self.respond(request, &publish.payload).await;
        if status >= 400 {
            let (_, id, peer) = &self.claim;
            let rejected = || ClientRejection::new(RejectedOperation::Message, "registration_failed").client(id);
            report(|| rejected().over("provisioning", peer.socket()).detail(&body));
        }
        if self.is_subscribed {
            let outgoing = OutgoingPublish {
                topic: azure::registration_response(status, &rid, retry_after),
                payload: body.to_string().into_bytes(),
                at_least_once: false,
                properties: None,
            };
            return self.protocol.publish(&mut socket.output, outgoing, None);
        }
        true
    }

    /// Registration completes synchronously, so a status request returns the device's current registration.
    async fn respond(&self, request: RegistrationRequestKind, payload: &[u8]) -> (u16, Option<u32>, serde_json::Value) {
        let attempt = match request {
            RegistrationRequestKind::Register => RegistrationOperation::Register,
            RegistrationRequestKind::Status => RegistrationOperation::QueryStatus,
        };
        let result = match &self.registrant {
            Some(registrant) => {
                let registrant = registrant.clone().with_payload(payload);
                self.registrar.register(&registrant, attempt).await
            }
            None => {
                if let Some(tracer) = self.tracer() {
                    tracer.refused("registration", Registrant::UNUSABLE);
                }
                Err(RegistrationError::Unauthenticated)
            }
        };
        metrics::registration(result.is_ok());
        match result {
            Ok(registered) => (200, None, registered.body()),
            Err(error) => (error.status(), error.retry_after(), error.body()),
        }
    }
}

/// Skips a PUBACK. Azure's .NET SDK acknowledges QoS 0 responses, with an invalid packet id.
fn skip_puback<S: AsyncRead + AsyncWrite + Unpin>(socket: &mut Socket<S>) -> bool {
    const PUBACK: u8 = 0x40;
    let bytes = match socket.front() {
        PacketFrame::Packet { header, remaining, .. } if socket.input.first() == Some(&PUBACK) => {
            header + usize::try_from(remaining).unwrap_or(usize::MAX)
        }
        _ => return false,
    };
    socket.input.advance(bytes.min(socket.input.len()));
    true
}

/// Waits for a complete packet. Returns `false` if it is malformed or too large, or the socket closes.
pub(super) async fn wait_for_packet<S: AsyncRead + AsyncWrite + Unpin>(socket: &mut Socket<S>) -> bool {
    loop {
        match socket.front() {
            PacketFrame::Malformed => return false,
            PacketFrame::Packet { remaining, .. } if remaining > PACKET_BYTES_MAX => return false,
            PacketFrame::Packet { is_complete: true, .. } => return true,
            PacketFrame::Packet { .. } | PacketFrame::Partial => {}
        }
        if poll_fn(|cx| socket.poll_fill(cx)).await == 0 {
            return false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_dps_user_names() {
        let username = "0ne00TEST01/registrations/reg1/api-version=2019-03-31&ClientVersion=azure-iot%2F1.9.1";
        assert_eq!(parse_username(username), Some(("0ne00TEST01", "reg1")));
        assert_eq!(parse_username("s/registrations/r/?api-version=1"), Some(("s", "r")));
        assert_eq!(
            parse_username("s/registrations/r/ClientVersion=x&api-version=1"),
            Some(("s", "r"))
        );
        for other in [
            "hub.test/dev1/?api-version=1",
            "s/registrations/r",
            "s/registrations/r/x",
            "lamp",
            "",
        ] {
            assert_eq!(parse_username(other), None, "{other}");
        }
    }
}
