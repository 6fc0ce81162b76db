//! Handles CONNECT, from the first byte of a connection to a committed session and its CONNACK.
//!
//! It authenticates and authorizes the client, and commits a new session generation before sending the CONNACK.

mod attempt;
mod authorize;
mod commit;
mod connack;
mod identify;
mod login;
mod open_session;
mod password;
mod profile;
mod refusals;
mod self_registration;
mod will;

use std::sync::Arc;
use std::time::Duration;

use actors::device::SessionSubscription;
use actors::id::DeviceKey;
use bytes::BytesMut;
use cluster::quota::ConnectionSlot;
use node_auth::identity::{AuthFailure, Dialect};
use node_base::client_address::ClientAddress;
use node_trace::rejections::{report, ClientRejection};
use node_trace::DeviceTracer;
use rmqtt_codec::{v3, v5};
use rustls::pki_types::CertificateDer;

use crate::connect::{read_connect, MqttConnectRequest};
use crate::mailbox::ConnectionMailbox;
use crate::profile::ProfileConnection;
use crate::proto::MqttProtocol;
use crate::readers::{self, MqttFeedReader};
use crate::reasons::ConnectRejection;
use crate::registrant::{self, DpsConnection};
use crate::shared::GatewayContext;
use crate::socket::Socket;
use crate::stream::ClientStream;
use crate::{metrics, probe, trace, turn_away};
use attempt::{unknown_client_rejection, ConnectAttempt, ConnectDenial};
use connack::{accept, reject, write_connack, write_rejection};
use password::CredentialReading;

/// A client with a committed session.
pub struct AdmittedDevice {
    pub key: DeviceKey,
    pub peer: ClientAddress,
    pub slot: ConnectionSlot,
    pub generation: u64,
    pub protocol: MqttProtocol,
    pub dialect: Dialect,
    /// Set if a profile translates the topics instead of `dialect`.
    pub profile: Option<Box<ProfileConnection>>,
    /// Remaining validity of the client's credentials; `None` if they do not expire.
    pub valid_for: Option<Duration>,
    pub mailbox: Arc<ConnectionMailbox>,
    pub subscriptions: Vec<SessionSubscription>,
    /// In seconds; 0 disables keep-alive.
    pub keep_alive_secs: u16,
    /// The granted session expiry.
    pub expiry_secs: u32,
    pub has_will: bool,
    /// Maximum unacknowledged QoS 1 downlinks.
    pub client_receive_maximum: u16,
    /// A PUBACK may carry user properties.
    pub wants_receipts: bool,
    /// The session was created by this connection.
    pub is_fresh: bool,
    /// The CONNACK exceeds the client's maximum packet size and was not sent.
    pub is_connack_unsent: bool,
    /// Number of messages in the device's queue.
    pub messages: u32,
    /// Version of the desired section.
    pub desired: u64,
}

/// The kind of client that was admitted.
pub enum AdmittedClient {
    /// Boxed because it is moved several times.
    Device(Box<AdmittedDevice>),
    Registration(Box<DpsConnection>),
    Application(Box<MqttFeedReader>),
}

/// Returns `None` if the connection must be closed. Any response is in the output buffer.
pub async fn admit(
    shared: &Arc<GatewayContext>,
    socket: &mut Socket<ClientStream>,
    peer: ClientAddress,
) -> Option<AdmittedClient> {
    let (mut protocol, request) = match read_connect(shared, socket, peer).await {
        Ok(read) => read,
        Err(cause) => {
            reject(cause, &mut socket.output);
            return None;
        }
    };
    if let Some(cluster) = probe::recognize(shared, &request, peer) {
        match check_serving(shared).and_then(|()| shared.handshakes.try_guard().map(drop).ok_or(ConnectRejection::Busy))
        {
            // A failure closes the connection, which is how the probe learns of it.
            Ok(()) => {
                _ = tokio::time::timeout(shared.limits.connect_timeout, probe::serve(cluster, protocol, socket)).await
            }
            Err(rejection) => write_rejection(&mut protocol, rejection, &mut socket.output),
        }
        return None;
    }
    let (tracer, is_v5) = (
        trace::connect::attempt(shared, (socket, peer), &protocol, &request),
        protocol.is_v5(),
    );
    let admitted = respond(shared, (socket, peer), protocol, request, tracer.as_ref()).await;
    if let Some(tracer) = tracer {
        trace::packets::record_sent(&tracer, &socket.output, is_v5);
    }
    admitted
}

async fn respond(
    shared: &Arc<GatewayContext>,
    (socket, peer): (&mut Socket<ClientStream>, ClientAddress),
    mut protocol: MqttProtocol,
    request: MqttConnectRequest,
    tracer: Option<&DeviceTracer>,
) -> Option<AdmittedClient> {
    let attempt = ConnectAttempt {
        shared,
        protocol: &protocol,
        request: &request,
        peer,
        stream: socket.stream(),
        tracer,
        reading: CredentialReading::Usual,
        login: None,
    };
    // Other clients are refused as devices.
    let is_allowed = attempt.is_network_allowed();
    if is_allowed && registrant::is_dps_request(&request) {
        let chain = socket.stream().certificates().to_vec();
        let registered = register(shared, protocol, &request, (peer, &chain), &mut socket.output, tracer);
        return registered
            .inspect_err(|rejection| refusals::record(shared, (socket.stream(), peer), &request, *rejection))
            .ok();
    }
    let applications = readers::authenticator(shared, &request).filter(|_| is_allowed);
    let opened = match applications {
        Some(applications) => Box::pin(attempt.open_unless_application(applications)).await,
        None => Some(match attempt.register_unknown_client().await {
            Ok(registered) => {
                let request = registered.as_deref().unwrap_or(&request);
                ConnectAttempt { request, ..attempt }.open().await
            }
            Err(rejection) => Err(rejection.into()),
        }),
    };
    if let (Some(authenticator), None) = (applications, &opened) {
        let from = (peer.socket(), &mut socket.output);
        return match readers::admit_reader(shared, authenticator, protocol, &request, from).await {
            Ok(reading) => Some(AdmittedClient::Application(Box::new(reading))),
            Err((mut protocol, rejection)) => {
                metrics::connect(protocol.name(), rejection.label());
                if rejection != ConnectRejection::NotAuthorised {
                    refusals::record(shared, (socket.stream(), peer), &request, rejection);
                }
                let reason = match rejection {
                    ConnectRejection::NotAuthorised => "application_not_authorised",
                    other => other.label(),
                };
                let rejected = || ClientRejection::connection(reason).client(&request.client_id);
                report(|| rejected().over(socket.trace.protocol(), peer.socket()));
                write_rejection(&mut protocol, rejection, &mut socket.output);
                None
            }
        };
    }
    match opened? {
        Ok(opened) => {
            metrics::connect(protocol.name(), "accepted");
            let admitted = accept(shared, protocol, &request, (peer, opened), &mut socket.output);
            Some(AdmittedClient::Device(Box::new(admitted)))
        }
        Err(ConnectDenial {
            entry,
            detail,
            server,
            as_device,
            concealed,
            ..
        }) => {
            let request = as_device.map_or(request, |request| *request);
            if entry.is_server_failure() {
                turn_away::count_device(shared, &request, socket.stream(), peer);
            }
            let request = concealed.map_or(request, |request| *request);
            metrics::connect(protocol.name(), entry.label());
            if detail.is_none() {
                refusals::record(shared, (socket.stream(), peer), &request, entry);
            }
            let reason = detail.map_or(entry.label(), AuthFailure::name);
            trace::rejections::device_connect(shared, (socket, peer), &request, reason);
            match (tracer, detail) {
                (None, _) => {}
                // The exact reason is already recorded.
                (Some(tracer), None | Some(AuthFailure::InvalidCredentials)) => {
                    tracer.refused("CONNECT", entry.label())
                }
                (Some(tracer), Some(failure)) => tracer.refused("CONNECT", failure),
            }
            let detail = detail.map(|detail| detail.to_string()).unwrap_or_default();
            tracing::debug!(%peer, client = ?&*request.client_id, reason = entry.label(), why = detail, "CONNECT rejected");
            write_connack(&mut protocol, entry, server, &mut socket.output);
            None
        }
    }
}

/// Admits a client that wants to register. Its registration request is authorized later.
fn register(
    shared: &Arc<GatewayContext>,
    protocol: MqttProtocol,
    request: &MqttConnectRequest,
    from: (ClientAddress, &[CertificateDer<'static>]),
    out: &mut BytesMut,
    tracer: Option<&DeviceTracer>,
) -> Result<AdmittedClient, ConnectRejection> {
    let mut registration = match shared.stopping() {
        Some(_) => Err((protocol, ConnectRejection::Draining)),
        None if !shared.devices.caught_up() => Err((protocol, ConnectRejection::Unavailable)),
        None => {
            let created = DpsConnection::new(shared, protocol, request, from);
            created.map_err(|protocol| (protocol, unknown_client_rejection(shared)))
        }
    };
    match &mut registration {
        Ok(registration) => {
            metrics::connect(registration.protocol.name(), "registration");
            let v3 = v3::ConnectAck {
                return_code: v3::ConnectAckReason::ConnectionAccepted,
                session_present: false,
            };
            registration.protocol.connack(out, v3, v5::ConnectAck::default);
        }
        Err((protocol, rejection)) => {
            metrics::connect(protocol.name(), rejection.label());
            let reason = match *rejection {
                ConnectRejection::NotAuthorised => "registration_failed",
                other => other.label(),
            };
            let rejected = || ClientRejection::connection(reason).client(&request.client_id);
            report(|| rejected().over("provisioning", from.0.socket()));
            if let Some(tracer) = tracer {
                let reason = match *rejection {
                    ConnectRejection::NotAuthorised => "unknown id scope, or the client id is not the registration id",
                    other => other.label(),
                };
                tracer.refused("CONNECT", reason);
            }
            write_rejection(protocol, *rejection, out);
        }
    }
    registration
        .map_err(|(_, rejection)| rejection)
        .map(|registration| AdmittedClient::Registration(Box::new(registration)))
}

/// Sends a CONNACK in the client's protocol version to a client that exceeds the connection limit.
pub async fn reject_unadmitted(
    shared: &GatewayContext,
    socket: &mut Socket<ClientStream>,
    peer: ClientAddress,
    rejection: ConnectRejection,
) {
    let (mut protocol, request) = match read_connect(shared, socket, peer).await {
        Ok(read) => read,
        Err(cause) => return reject(cause, &mut socket.output),
    };
    if probe::recognize(shared, &request, peer).is_none() {
        if let Some(tracer) = trace::connect::attempt(shared, (socket, peer), &protocol, &request) {
            match rejection {
                ConnectRejection::Busy => tracer.refused("CONNECT", "the node has reached limits.connections_max"),
                _ => tracer.refused("CONNECT", rejection.label()),
            }
        }
        metrics::connect(protocol.name(), rejection.label());
        turn_away::count_device(shared, &request, socket.stream(), peer);
    }
    write_rejection(&mut protocol, rejection, &mut socket.output);
}

fn check_serving(shared: &GatewayContext) -> Result<(), ConnectRejection> {
    if shared.stopping().is_some() {
        return Err(ConnectRejection::Draining);
    }
    // The tenant may have been created, enabled or disabled without this node's knowledge.
    if !shared.devices.serves_devices() {
        return Err(ConnectRejection::Unavailable);
    }
    Ok(())
}
