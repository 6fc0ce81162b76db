//! Handles CONNECT, from the first byte of a connection to a committed session and its CONNACK.
//!
//! It authenticates and authorizes the client, and commits a new session generation before sending the CONNACK.

use bytestring::ByteString;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actors::device::{
    check_telemetry, AuthProof, Command, CommandResponse, OpenSession, Refusal, SessionSubscription, Will,
    EXPIRY_NEVER_SECS,
};
use actors::id::{DeviceKey, TenantId};
use actors::ports::CallError;
use actors::time::Timestamp;
use actors::wire::topic;
use bytes::BytesMut;
use cluster::audit::CLUSTER;
use cluster::quota::ConnectionSlot;
use node_auth::identity::policy::{self, VerifiedPolicyKey, DEVICE_CONNECT};
use node_auth::identity::tenant::{claimed, ClaimedTenant};
use node_auth::identity::{AuthFailure, Certificate, ClaimedIdentity, ConnectClaim, Dialect, IdentityRejection};
use node_base::client_address::ClientAddress;
use node_base::clock::now;
use node_trace::rejections::{report, ClientRejection};
use node_trace::DeviceTracer;
use rmqtt_codec::types::QoS;
use rmqtt_codec::{v3, v5};
use rustls::pki_types::CertificateDer;
use serde_json::json;

use super::connect::{read_connect, ConnectReadError, MqttConnectRequest, WillRequest};
use super::denial::Denial;
use super::mailbox::{ConnectionMailbox, ConnectionStop, OWN_CHANNEL};
use super::port::call_device;
use super::proto::MqttProtocol;
use super::quota_check::QuotaGrant;
use super::readers::{self, MqttFeedReader};
use super::reasons::{self, ConnectRejection};
use super::registrant::{self, DpsConnection};
use super::shared::GatewayContext;
use super::socket::Socket;
use super::stream::ClientStream;
use super::{closer, metrics, probe, trace, turn_away};

/// A client with a committed session.
pub struct AdmittedDevice {
    pub key: DeviceKey,
    pub peer: ClientAddress,
    pub slot: ConnectionSlot,
    pub generation: u64,
    pub protocol: MqttProtocol,
    pub dialect: Dialect,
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
    if registrant::is_dps_request(&request) {
        let chain = socket.stream().certificates().to_vec();
        return register(shared, protocol, &request, (peer, &chain), &mut socket.output, tracer);
    }
    if let Some(authenticator) = readers::authenticator(shared, &request) {
        let from = (peer.socket(), &mut socket.output);
        return match readers::admit_reader(shared, authenticator, protocol, &request, from).await {
            Ok(reading) => Some(AdmittedClient::Application(Box::new(reading))),
            Err((mut protocol, rejection)) => {
                metrics::connect(protocol.name(), rejection.label());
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
    let opened = open(shared, &protocol, &request, peer, socket.stream(), tracer).await;
    match opened {
        Ok(opened) => {
            metrics::connect(protocol.name(), "accepted");
            let admitted = accept(shared, protocol, &request, (peer, opened), &mut socket.output);
            Some(AdmittedClient::Device(Box::new(admitted)))
        }
        Err(ConnectDenial { entry, detail, server }) => {
            metrics::connect(protocol.name(), entry.label());
            if entry.is_server_failure() {
                turn_away::count_device(shared, &request, socket.stream(), peer);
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
    shared: &GatewayContext,
    protocol: MqttProtocol,
    request: &MqttConnectRequest,
    from: (ClientAddress, &[CertificateDer<'static>]),
    out: &mut BytesMut,
    tracer: Option<&DeviceTracer>,
) -> Option<AdmittedClient> {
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
        .ok()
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

fn reject(cause: ConnectReadError, out: &mut BytesMut) {
    match cause {
        ConnectReadError::Silent(detail) => metrics::rejected(detail),
        ConnectReadError::WithConnack(level, rejection) => {
            metrics::rejected(rejection.label());
            // Higher levels are private variants of 3.1 and 3.1.1.
            let mut protocol = if (5..0x80).contains(&level) {
                MqttProtocol::V5(v5::Codec::default())
            } else {
                MqttProtocol::V3(v3::Codec::default())
            };
            write_rejection(&mut protocol, rejection, out);
        }
    }
}

fn write_rejection(protocol: &mut MqttProtocol, rejection: ConnectRejection, out: &mut BytesMut) {
    write_connack(protocol, rejection, None, out);
}

fn write_connack(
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

/// A rejected CONNECT: the reason sent to the client, and the cause that only operators see.
struct ConnectDenial {
    entry: ConnectRejection,
    detail: Option<AuthFailure>,
    /// The address that the client should use instead.
    server: Option<ByteString>,
}

impl From<ConnectRejection> for ConnectDenial {
    fn from(entry: ConnectRejection) -> Self {
        Self {
            entry,
            detail: None,
            server: None,
        }
    }
}

struct OpenedMqttSession {
    key: DeviceKey,
    slot: ConnectionSlot,
    mailbox: Arc<ConnectionMailbox>,
    generation: u64,
    session_present: bool,
    expiry_secs: u32,
    subscriptions: Vec<SessionSubscription>,
    messages: u32,
    desired: u64,
}

async fn open(
    shared: &Arc<GatewayContext>,
    protocol: &MqttProtocol,
    request: &MqttConnectRequest,
    peer: ClientAddress,
    stream: &ClientStream,
    tracer: Option<&DeviceTracer>,
) -> Result<(OpenedMqttSession, Dialect, Option<Duration>), ConnectDenial> {
    if request.auth_method {
        return Err(ConnectRejection::BadAuthMethod.into());
    }
    if request.user_properties > shared.limits.user_properties_max {
        return Err(ConnectRejection::TooManyProperties.into());
    }
    check_serving(shared)?;
    let certificate = Certificate::from_chain(stream.certificates(), &shared.authenticator.authority);
    let tenants = shared.devices.tenants();
    let claim = ConnectClaim {
        peer,
        client_id: &request.client_id,
        username: request.username.as_deref(),
        password: request.password.as_deref(),
        certificate: certificate.as_ref(),
        dialled: stream.dialled(),
        is_encrypted: stream.is_private(),
    };
    let identity = shared.authenticator.identify(&claim, &tenants.borrow());
    let identity = identity.map_err(|error| match error {
        IdentityRejection::ClientId => ConnectDenial::from(ConnectRejection::BadClientId),
        IdentityRejection::NotAuthorised(detail) => {
            audit_rejection(shared, CLUSTER, (&request.client_id, detail), peer);
            let entry = unknown_client_rejection(shared);
            ConnectDenial {
                entry,
                detail: Some(detail),
                server: None,
            }
        }
    })?;
    let cause = AuthFailure::classify(&identity.proof, now(), shared.policy.get().token_tolerance_secs);
    let tenant = identity.tenant;
    // Before authentication, because a standby may not have the device's current credentials.
    let redirected = || {
        let current = tenants.borrow().clone();
        current.stamps().redirect(tenant)?;
        let named = claimed(request.username.as_deref(), &request.client_id, &current);
        Some(ConnectDenial {
            server: shared.redirect(tenant, matches!(named, Ok(ClaimedTenant::Tenant(id)) if id == tenant)),
            ..ConnectRejection::Redirected.into()
        })
    };
    if let Some(denial) = redirected() {
        return Err(denial);
    }
    // A certificate that is presented beside a password is not used, and its validity does not matter.
    let certificate = certificate.filter(|_| matches!(identity.proof, AuthProof::Certificate { .. }));
    if let Some(Err(detail)) = certificate.as_ref().map(|it| it.check_validity(now())) {
        audit_rejection(shared, tenant, (&request.client_id, detail), peer);
        let entry = ConnectRejection::NotAuthorised;
        return Err(ConnectDenial {
            entry,
            detail: Some(detail),
            server: None,
        });
    }
    let audit_denial = |entry| {
        let is_refusal = entry == ConnectRejection::NotAuthorised;
        if is_refusal {
            audit_rejection(shared, tenant, (&request.client_id, cause), peer);
        }
        let detail = is_refusal.then_some(cause);
        ConnectDenial {
            entry,
            detail,
            server: None,
        }
    };
    let verify_policy_key = policy_key(shared, &identity);
    if let (Some(tracer), Err(ConnectRejection::NotAuthorised)) = (tracer, &verify_policy_key) {
        tracer.refused(
            "session",
            "no shared access policy with DeviceConnect accepts its token",
        );
    }
    let verify_policy_key = verify_policy_key.map_err(audit_denial)?;
    let will = request
        .will
        .as_ref()
        .filter(|will| !topic::is_bridge_state(&will.topic));
    let will = will.map(|will| will_of(&identity, will)).transpose()?;
    let command = OpenSession {
        gateway: shared.devices.gateway(),
        clean_start: request.clean_start,
        expiry_secs: requested_expiry(identity.dialect, request.expiry_secs),
        keep_alive_secs: request.keep_alive_secs,
        protocol: if protocol.is_v5() { 5 } else { 4 },
        will,
        via: None,
        proof: verify_policy_key
            .as_ref()
            .map_or(identity.proof, |by| AuthProof::Policy(by.key)),
        connect_id: rand::random(),
        model: identity.model,
    };
    let key = DeviceKey::new(tenant, identity.device);
    let share = shared.handshake_shares.try_acquire(tenant, 1);
    let Some(_permits) = share.zip(shared.handshakes.try_guard()) else {
        return Err(ConnectRejection::Busy.into());
    };
    let QuotaGrant { slot, takes_over } = QuotaGrant::request(shared, &key, tracer).await?;
    let opened = commit(shared, (key, slot), command, tracer).await.map_err(audit_denial);
    if let Some(denial) = redirected() {
        opened
            .iter()
            .for_each(|opened| shared.registry.remove(&opened.key, &opened.mailbox));
        return Err(denial);
    }
    // All failures look the same here, so that they do not reveal whether the device is connected.
    let opened = opened.map_err(|rejection| {
        if takes_over {
            ConnectDenial {
                entry: ConnectRejection::OverQuota,
                ..rejection
            }
        } else {
            rejection
        }
    })?;
    // If the tenant was disabled meanwhile, the task that closes its connections may have missed this one.
    if !tenants.borrow().is_enabled(tenant) {
        opened.mailbox.stop(ConnectionStop::Disabled);
    }
    if let Some(by) = verify_policy_key {
        shared
            .registry
            .set_delegated_key(&opened.key, &opened.mailbox, by.clone());
        // The same race applies to a removed policy key.
        if !by.is_valid(&shared.devices.access().borrow(), tenant) {
            opened.mailbox.stop(ConnectionStop::Disabled);
        }
    }
    // A token stays valid slightly beyond its expiry, to tolerate device clock skew.
    let tolerance_ms = u64::from(shared.policy.get().token_tolerance_secs) * 1000;
    let token_end = identity.expires_at.map(|end| end.plus_millis(tolerance_ms));
    let valid_for = token_end.or(certificate.map(|it| it.validity.end)).map(remaining);
    Ok((opened, identity.dialect, valid_for))
}

/// Verifies the shared access policy key, if the device presents one instead of its own.
fn policy_key(
    shared: &GatewayContext,
    identity: &ClaimedIdentity,
) -> Result<Option<VerifiedPolicyKey>, ConnectRejection> {
    let Some(name) = &identity.policy else {
        return Ok(None);
    };
    if !shared.devices.caught_up() {
        return Err(ConnectRejection::Unavailable);
    }
    let access = shared.devices.access().borrow().clone();
    let (now, rules) = (now(), shared.policy.get());
    let of = (identity.tenant, name.as_str());
    let verified = policy::verify(
        &access,
        of,
        &identity.proof,
        rules.keys,
        (now, rules.token_tolerance_secs),
    );
    match verified {
        Ok((policy_key, by)) if by.rights.iter().any(|right| right == DEVICE_CONNECT) => Ok(Some(policy_key)),
        Ok(_) | Err(Refusal::NotProven) => Err(unknown_client_rejection(shared)),
        Err(_) => Err(ConnectRejection::Unavailable),
    }
}

/// The rejection for a client that the catalog does not know. It is permanent only while the catalog leader is
/// reachable; otherwise this node may have missed a recent change.
fn unknown_client_rejection(shared: &GatewayContext) -> ConnectRejection {
    if shared.devices.is_catalog_reachable() {
        ConnectRejection::NotAuthorised
    } else {
        ConnectRejection::Unavailable
    }
}

/// Records a failed authentication or authorization in the audit log.
fn audit_rejection(
    shared: &GatewayContext,
    tenant: TenantId,
    (client_id, detail): (&str, AuthFailure),
    peer: ClientAddress,
) {
    let denial = Denial {
        actor: "nobody".into(),
        operation: "MQTT CONNECT",
        device: client_id,
        after: json!({ "refused": "not-authorised", "why": detail.name() }),
    };
    denial.record(shared, tenant, peer.ip());
}

/// The time until `end`.
fn remaining(end: Timestamp) -> Duration {
    let remaining = end.0.saturating_sub(now().0);
    // Capped at a value that outlasts any process and cannot overflow an `Instant`.
    Duration::from_millis(remaining).min(Duration::from_secs(100 * 365 * 24 * 3600))
}

/// Azure's SDKs subscribe once per process, and IoT Hub does not expire sessions, so their sessions last as long as the
/// device exists.
fn requested_expiry(dialect: Dialect, requested_secs: u32) -> u32 {
    match (dialect, requested_secs) {
        (_, 0) => 0,
        (Dialect::Azure, _) => EXPIRY_NEVER_SECS,
        // As long as the policy allows.
        (Dialect::Native, EXPIRY_NEVER_SECS) => u32::MAX,
        (Dialect::Native, secs) => secs,
    }
}

fn will_of(identity: &ClaimedIdentity, will: &WillRequest) -> Result<Will, ConnectRejection> {
    if will.qos == QoS::ExactlyOnce {
        return Err(ConnectRejection::WillQos);
    }
    let target = identity.dialect.parse_publish(&identity.device, &will.topic);
    let target = target.map_err(|_| ConnectRejection::WillTopic)?;
    let telemetry = super::publish::telemetry(target, will.content_type.as_ref(), &will.properties, &will.payload);
    let telemetry = telemetry.ok_or(ConnectRejection::WillTopic)?;
    check_telemetry(&telemetry).map_err(|_| ConnectRejection::WillInvalid)?;
    Ok(Will {
        delay_secs: will.delay_secs,
        telemetry,
    })
}

/// Registers the mailbox before opening the session, so that no takeover downlink for the new generation is missed.
async fn commit(
    shared: &Arc<GatewayContext>,
    (key, slot): (DeviceKey, ConnectionSlot),
    open: OpenSession,
    tracer: Option<&DeviceTracer>,
) -> Result<OpenedMqttSession, ConnectRejection> {
    let mailbox = Arc::new(ConnectionMailbox::default());
    let entry = RegistryEntryGuard::new(shared, &key, &mailbox);
    let answer = open_until(shared, &key, Box::new(open), tracer).await?;
    let CommandResponse::SessionOpened {
        generation,
        session_present,
        expiry_secs,
        subscriptions,
        messages,
        desired,
    } = answer
    else {
        return Err(ConnectRejection::Unavailable);
    };
    shared.registry.opened(&key, &mailbox, generation);
    entry.keep();
    Ok(OpenedMqttSession {
        key,
        slot,
        mailbox,
        generation,
        session_present,
        expiry_secs,
        subscriptions,
        messages,
        desired,
    })
}

/// Removes the registry entry on drop, unless the session was opened.
struct RegistryEntryGuard<'a> {
    shared: &'a GatewayContext,
    key: &'a DeviceKey,
    mailbox: &'a Arc<ConnectionMailbox>,
    kept: bool,
}

impl<'a> RegistryEntryGuard<'a> {
    fn new(shared: &'a GatewayContext, key: &'a DeviceKey, mailbox: &'a Arc<ConnectionMailbox>) -> Self {
        shared.registry.opening(key, mailbox, OWN_CHANNEL);
        Self {
            shared,
            key,
            mailbox,
            kept: false,
        }
    }

    fn keep(mut self) {
        self.kept = true;
    }
}

impl Drop for RegistryEntryGuard<'_> {
    fn drop(&mut self) {
        if !self.kept {
            self.shared.registry.remove(self.key, self.mailbox);
        }
    }
}

/// A module connects only while the device that it was created for exists, is enabled and is not revoked.
async fn check_module(shared: &GatewayContext, module: &DeviceKey, device: &DeviceKey) -> Result<(), CallError> {
    use actors::device::{Refusal, RegistrationStatus};
    if shared.devices.level() >= actors::level::Level::SECURITY {
        let read = |key| call_device(&*shared.devices, key, Command::ReadDevice);
        if let (CommandResponse::Device(device), CommandResponse::Device(module)) =
            (read(device).await?.answer, read(module).await?.answer)
        {
            if device.status == RegistrationStatus::Enabled
                && device.credentials != actors::device::CredentialsKind::Issued(None)
                && device.created_at <= module.created_at
            {
                return Ok(());
            }
        }
    }
    Err(CallError::Refused(Refusal::NotRegistered))
}

async fn open_until(
    shared: &Arc<GatewayContext>,
    key: &DeviceKey,
    open: Box<OpenSession>,
    tracer: Option<&DeviceTracer>,
) -> Result<CommandResponse, ConnectRejection> {
    let connect_id = open.connect_id;
    let command = Command::OpenSession(open);
    let limits = &shared.limits;
    // The command is forwarded, waits for the proposal or read in flight, and is then committed.
    let deadline = Instant::now() + limits.open_timeout + 4 * shared.devices.round_trip_max();
    let mut pause = limits.retry_min;
    let mut in_doubt = false;
    let limiter = shared.limiters.for_shard(shared.devices.shard_of(key));
    let rejection = loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        // Held for one attempt only, so that a shard without a leader does not block others here.
        let Ok(permit) = tokio::time::timeout(remaining, limiter.opening.acquire()).await else {
            break ConnectRejection::Busy;
        };
        let remaining = deadline.saturating_duration_since(Instant::now());
        let call = async {
            if let Some(device) = key.parent() {
                Box::pin(check_module(shared, key, &device)).await?;
            }
            call_device(&*shared.devices, key, command.clone()).await
        };
        let timer = tracer.map(|tracer| tracer.clone().time(&command));
        let result = tokio::time::timeout(remaining, call)
            .await
            .unwrap_or(Err(CallError::Unknown));
        if let Some(timer) = timer {
            timer.finish(&result);
        }
        let error = match result {
            Ok(reply) => match reply.answer {
                CommandResponse::Refused(refusal) => CallError::Refused(refusal),
                answer => return Ok(answer),
            },
            Err(error) => error,
        };
        in_doubt |= error == CallError::Unknown;
        if let Some(rejection) = reasons::connect_rejection(&error) {
            break rejection;
        }
        if Instant::now() + pause >= deadline {
            break ConnectRejection::Unavailable;
        }
        drop(permit);
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(limits.retry_max);
    };
    if in_doubt {
        closer::close_orphan(shared, key.clone(), connect_id);
    }
    Err(rejection)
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

fn accept(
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
        session_expiry_interval_secs: (opened.expiry_secs != request.expiry_secs).then_some(opened.expiry_secs),
        receive_max: NonZeroU16::new(limits.receive_maximum).unwrap_or(NonZeroU16::MIN),
        max_qos: QoS::AtLeastOnce,
        max_packet_size: Some(packet_size_max(limits.packet_bytes_max)),
        topic_alias_max: limits.topic_alias_max,
        retain_available: false,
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
