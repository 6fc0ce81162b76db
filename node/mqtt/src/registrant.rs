//! A connection of a client of Azure's Device Provisioning Service: a few requests and answers, no
//! session, no device.
//!
//! Everything is bounded and short: one request at a time, small packets, a few minutes.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actors::wire::azure::{self, RegistrationRequestKind};
use bytes::Buf as _;
use node_base::provisioning::{Registrant, Registrar, RegistrationError, RegistrationOperation};
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::{PublishAckReason, SubscribeAckReason, UnsubscribeAckReason};
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};

use super::connect::MqttConnectRequest;
use super::metrics;
use super::proto::{ClientPacket, MqttProtocol, OutgoingPublish};
use super::shared::GatewayContext;
use super::socket::{PacketFrame, Socket};

/// How long a connection may last, and how long it may be silent.
const LIFETIME_MAX: Duration = Duration::from_secs(300);
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Requests of one connection.
const REQUESTS_MAX: u32 = 64;
/// Largest packet.
const PACKET_BYTES_MAX: u32 = 16 * 1024;

/// A client that wants to be registered.
pub struct DpsConnection {
    pub protocol: MqttProtocol,
    registrar: Arc<Registrar>,
    /// `None`: what it presented proves nothing, and it is told so in its own words.
    registrant: Option<Registrant>,
    is_subscribed: bool,
}

/// `{scope}/registrations/{id}/api-version=…`; `None`: it wants something else.
fn parse_username(username: &str) -> Option<(&str, &str)> {
    let (scope, rest) = username.split_once("/registrations/")?;
    let (id, query) = rest.split_once('/')?;
    let query = query.strip_prefix('?').unwrap_or(query);
    let is_azure = query.split('&').any(|part| part.starts_with("api-version="));
    is_azure.then_some((scope, id))
}

/// Whether this CONNECT is of a client that wants to be registered.
pub(super) fn is_dps_request(request: &MqttConnectRequest) -> bool {
    request.username.as_deref().and_then(parse_username).is_some()
}

impl DpsConnection {
    /// # Errors
    /// Nobody is registered here, or not under this name; the protocol to say so in.
    pub(super) fn new(
        shared: &GatewayContext,
        protocol: MqttProtocol,
        request: &MqttConnectRequest,
        (peer, chain): (SocketAddr, &[CertificateDer<'static>]),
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
            registrant: Registrant::new(scope, id, token, chain).map(|it| it.origin(Some(peer), "DPS over MQTT")),
            registrar: registrar.clone(),
            is_subscribed: false,
        })
    }

    /// Serves until the client has what it came for.
    pub async fn serve<S: AsyncRead + AsyncWrite + Unpin>(mut self, socket: &mut Socket<S>) {
        let served = tokio::time::timeout(LIFETIME_MAX, async {
            // The CONNACK.
            if poll_fn(|cx| socket.poll_flush(cx)).await.is_err() {
                return;
            }
            let mut requests = 0;
            while requests < REQUESTS_MAX && self.handle_packet(socket).await {
                requests += 1;
            }
        });
        // Whoever stays longer is cut off.
        let _ = served.await;
    }

    /// Answers one packet; `false`: it is over, as where the client takes no packets of the answer's size.
    async fn handle_packet<S: AsyncRead + AsyncWrite + Unpin>(&mut self, socket: &mut Socket<S>) -> bool {
        let is_complete = tokio::time::timeout(IDLE_TIMEOUT, wait_for_packet(socket)).await;
        if !matches!(is_complete, Ok(true)) {
            return false;
        }
        if skip_puback(socket) {
            return true;
        }
        let keep_open = match self.protocol.decode(&mut socket.input) {
            Ok(ClientPacket::SubscribePacket(subscribe)) => {
                let granted = |(filter, _): &(bytestring::ByteString, QoS)| **filter == *azure::REGISTRATION_FILTER;
                self.is_subscribed |= subscribe.filters.iter().any(granted);
                let status = subscribe.filters.iter().map(|asked| match granted(asked) {
                    true => SubscribeAckReason::GrantedQos1,
                    false => SubscribeAckReason::NotAuthorized,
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
            Ok(ClientPacket::Disconnect { .. } | ClientPacket::Connect | ClientPacket::Unexpected) | Err(_) => false,
        };
        poll_fn(|cx| socket.poll_flush(cx)).await.is_ok() && keep_open
    }

    async fn handle_publish<S: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        publish: &Publish,
        socket: &mut Socket<S>,
    ) -> bool {
        let Some((request, rid)) = azure::parse_registration(&publish.topic) else {
            return false;
        };
        if publish.qos == QoS::ExactlyOnce {
            return false;
        }
        if let Some(packet_id) = publish.packet_id {
            let reason = PublishAckReason::Success;
            if !self.protocol.puback(&mut socket.output, packet_id, reason, Vec::new()) {
                return false;
            }
        }
        let (status, retry_after, body) = self.respond(request, &publish.payload).await;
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

    /// An operation is over when it is answered: asking for it tells what the device is by now.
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
            None => Err(RegistrationError::Unauthenticated),
        };
        metrics::registration(result.is_ok());
        match result {
            Ok(registered) => (200, None, registered.body()),
            Err(error) => (error.status(), error.retry_after(), error.body()),
        }
    }
}

/// Azure's SDK for .NET acknowledges answers that ask for nothing, with a packet id that is none.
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

/// Whether a whole packet of a lawful size is there.
async fn wait_for_packet<S: AsyncRead + AsyncWrite + Unpin>(socket: &mut Socket<S>) -> bool {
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
