//! CONNECT: from the first byte of a connection to a committed session and its CONNACK.
//!
//! Who it is, whether it may, and a session generation that is committed before the CONNACK.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actors::device::{
    check_telemetry, Answer, Command, OpenSession, Proof, Refusal, Subscription, Will, EXPIRY_NEVER_SECS,
};
use actors::id::{DeviceKey, TenantId};
use actors::ports::CallError;
use actors::time::Timestamp;
use actors::wire::topic;
use bytes::BytesMut;
use cluster::audit::CLUSTER;
use cluster::quota::ConnectionSlot;
use node_base::clock::now;
use node_base::identity::policy::{self, Vouched, DEVICE_CONNECT};
use node_base::identity::{Certificate, Claim, Dialect, Identity, Rejection, Why};
use rmqtt_codec::types::QoS;
use rmqtt_codec::{v3, v5};
use rustls::pki_types::CertificateDer;
use serde_json::json;
use tokio::io::{AsyncRead, AsyncWrite};

use super::connect::{read_connect, Refused, Request, WillRequest};
use super::denial::Denial;
use super::mailbox::{Mailbox, Stop, OWN};
use super::port::ask;
use super::proto::Protocol;
use super::quota_check::QuotaGrant;
use super::readers::{self, Reading};
use super::reasons::{self, NoEntry};
use super::registrant::{self, Registration};
use super::shared::Shared;
use super::socket::Socket;
use super::stream::Stream;
use super::{closer, metrics};

/// A client with a committed session.
pub struct Admitted {
    pub key: DeviceKey,
    pub peer: IpAddr,
    pub slot: ConnectionSlot,
    pub generation: u64,
    pub protocol: Protocol,
    pub dialect: Dialect,
    /// How long what the client has proven itself with lasts; `None`: for good.
    pub valid_for: Option<Duration>,
    pub mailbox: Arc<Mailbox>,
    pub subscriptions: Vec<Subscription>,
    /// Seconds; 0: none.
    pub keep_alive_secs: u16,
    /// As granted.
    pub expiry_secs: u32,
    /// QoS 1 downlinks the client takes unacknowledged.
    pub client_receive_maximum: u16,
    /// User properties may come with a PUBACK.
    pub wants_receipts: bool,
    /// The session began with this connection.
    pub is_fresh: bool,
    /// No CONNACK fits the packets the client takes.
    pub is_unheard: bool,
    /// In the device's queue.
    pub messages: u32,
    /// Version of the desired section.
    pub desired: u64,
}

/// Who was let in.
pub enum Entry {
    /// Boxed: it moves about.
    Device(Box<Admitted>),
    Registration(Box<Registration>),
    BackEnd(Box<Reading>),
}

/// `None`: the connection is to be closed; an answer, if there is one, is in the output.
pub async fn admit(shared: &Arc<Shared>, socket: &mut Socket<Stream>, peer: SocketAddr) -> Option<Entry> {
    let (mut protocol, request) = match read_connect(shared, socket).await {
        Ok(read) => read,
        Err(refused) => {
            refuse(refused, &mut socket.output);
            return None;
        }
    };
    if registrant::is_meant(&request) {
        let chain = socket.stream().certificates().to_vec();
        return register(shared, protocol, &request, (peer, &chain), &mut socket.output);
    }
    if let Some(door) = readers::door(shared, &request) {
        let from = (peer, &mut socket.output);
        return match readers::let_in(shared, door, protocol, &request, from).await {
            Ok(reading) => Some(Entry::BackEnd(Box::new(reading))),
            Err((mut protocol, no)) => {
                metrics::connect(protocol.name(), no.label());
                say_no(&mut protocol, no, &mut socket.output);
                None
            }
        };
    }
    let opened = open(shared, &protocol, &request, peer, socket.stream()).await;
    match opened {
        Ok(opened) => {
            metrics::connect(protocol.name(), "accepted");
            let admitted = accept(shared, protocol, &request, (peer, opened), &mut socket.output);
            Some(Entry::Device(Box::new(admitted)))
        }
        Err(No { entry, why }) => {
            metrics::connect(protocol.name(), entry.label());
            let why = why.map(|why| why.to_string()).unwrap_or_default();
            tracing::debug!(client = ?&*request.client_id, reason = entry.label(), why, "CONNECT refused");
            say_no(&mut protocol, entry, &mut socket.output);
            None
        }
    }
}

/// Lets a client in that wants to be registered; whether it may be is told when it asks.
fn register(
    shared: &Shared,
    protocol: Protocol,
    request: &Request,
    from: (SocketAddr, &[CertificateDer<'static>]),
    out: &mut BytesMut,
) -> Option<Entry> {
    let mut registration = match shared.stopping() {
        Some(_) => Err((protocol, NoEntry::Draining)),
        None if !shared.devices.caught_up() => Err((protocol, NoEntry::Unavailable)),
        None => {
            let begun = Registration::new(shared, protocol, request, from);
            begun.map_err(|protocol| (protocol, unknown_here(shared)))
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
        Err((protocol, no)) => {
            metrics::connect(protocol.name(), no.label());
            say_no(protocol, *no, out);
        }
    }
    registration
        .ok()
        .map(|registration| Entry::Registration(Box::new(registration)))
}

/// Tells a client for which there is no room to come back, in words of its own version.
pub async fn turn_away<S>(shared: &Shared, socket: &mut Socket<S>)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    match read_connect(shared, socket).await {
        Ok((mut protocol, _)) => {
            metrics::connect(protocol.name(), NoEntry::Busy.label());
            say_no(&mut protocol, NoEntry::Busy, &mut socket.output);
        }
        Err(refused) => refuse(refused, &mut socket.output),
    }
}

fn refuse(refused: Refused, out: &mut BytesMut) {
    match refused {
        Refused::Silently(why) => metrics::rejected(why),
        Refused::Told(level, no) => {
            metrics::rejected(no.label());
            // Beyond are private levels of 3.1 and 3.1.1.
            let mut protocol = if (5..0x80).contains(&level) {
                Protocol::V5(v5::Codec::default())
            } else {
                Protocol::V3(v3::Codec::default())
            };
            say_no(&mut protocol, no, out);
        }
    }
}

fn say_no(protocol: &mut Protocol, no: NoEntry, out: &mut BytesMut) {
    let code3 = no.code3();
    if !protocol.is_v5() && code3.is_none() {
        return;
    }
    let v3 = v3::ConnectAck {
        return_code: code3.unwrap_or(v3::ConnectAckReason::ServiceUnavailable),
        session_present: false,
    };
    protocol.connack(out, v3, || v5::ConnectAck {
        reason_code: no.code5(),
        ..v5::ConnectAck::default()
    });
}

/// What a client that is refused hears, and why, which only operators are told.
struct No {
    entry: NoEntry,
    why: Option<Why>,
}

impl From<NoEntry> for No {
    fn from(entry: NoEntry) -> Self {
        Self { entry, why: None }
    }
}

struct Opened {
    key: DeviceKey,
    slot: ConnectionSlot,
    mailbox: Arc<Mailbox>,
    generation: u64,
    session_present: bool,
    expiry_secs: u32,
    subscriptions: Vec<Subscription>,
    messages: u32,
    desired: u64,
}

async fn open(
    shared: &Arc<Shared>,
    protocol: &Protocol,
    request: &Request,
    peer: SocketAddr,
    stream: &Stream,
) -> Result<(Opened, Dialect, Option<Duration>), No> {
    if request.auth_method {
        return Err(NoEntry::BadAuthMethod.into());
    }
    if request.user_properties > shared.limits.user_properties_max {
        return Err(NoEntry::TooManyProperties.into());
    }
    if shared.stopping().is_some() {
        return Err(NoEntry::Draining.into());
    }
    // The tenant may have been created, enabled or disabled without this node's knowledge.
    if !shared.devices.serves_devices() {
        return Err(NoEntry::Unavailable.into());
    }
    let certificate = Certificate::of(stream.certificates(), &shared.authenticator.authority);
    let tenants = shared.devices.tenants();
    let claim = Claim {
        peer,
        client_id: &request.client_id,
        username: request.username.as_deref(),
        password: request.password.as_deref(),
        certificate: certificate.as_ref(),
        dialled: stream.dialled(),
        is_private: stream.is_private(),
    };
    let identity = shared.authenticator.identify(&claim, &tenants.borrow());
    let identity = identity.map_err(|turned| match turned {
        Rejection::ClientId => No::from(NoEntry::BadClientId),
        Rejection::NotAuthorised(why) => {
            note_refusal(shared, CLUSTER, (&request.client_id, why), peer);
            let entry = unknown_here(shared);
            No { entry, why: Some(why) }
        }
    })?;
    let refused = Why::refused(&identity.proof, now(), shared.policy.get().token_tolerance_secs);
    let tenant = identity.tenant;
    // A certificate that is presented beside a password is not used, and its validity does not matter.
    let certificate = certificate.filter(|_| matches!(identity.proof, Proof::Certificate { .. }));
    if let Some(Err(why)) = certificate.as_ref().map(|it| it.check_validity(now())) {
        note_refusal(shared, tenant, (&request.client_id, why), peer);
        let entry = NoEntry::NotAuthorised;
        return Err(No { entry, why: Some(why) });
    }
    let noted = |entry| {
        let is_refusal = entry == NoEntry::NotAuthorised;
        if is_refusal {
            note_refusal(shared, tenant, (&request.client_id, refused), peer);
        }
        let why = is_refusal.then_some(refused);
        No { entry, why }
    };
    let vouched = vouched(shared, &identity).map_err(noted)?;
    let will = request
        .will
        .as_ref()
        .filter(|will| !topic::is_bridge_state(&will.topic));
    let will = will.map(|will| will_of(&identity, will)).transpose()?;
    let command = OpenSession {
        gateway: shared.devices.gateway(),
        clean_start: request.clean_start,
        expiry_secs: wanted_expiry(identity.dialect, request.expiry_secs),
        keep_alive_secs: request.keep_alive_secs,
        protocol: if protocol.is_v5() { 5 } else { 4 },
        will,
        via: None,
        proof: vouched.as_ref().map_or(identity.proof, |by| Proof::Policy(by.key)),
        connect_id: rand::random(),
        model: identity.model,
    };
    let key = DeviceKey::new(tenant, identity.device);
    let share = shared.handshake_shares.try_acquire(tenant, 1);
    let Some(_place) = share.zip(shared.handshakes.hold()) else {
        return Err(NoEntry::Busy.into());
    };
    let QuotaGrant { slot, takes_over } = QuotaGrant::request(shared, &key).await?;
    let opened = commit(shared, (key, slot), command).await.map_err(noted);
    // Who is connected is nobody else's business, so that all are told the same.
    let opened = opened.map_err(|no| match takes_over {
        true => No {
            entry: NoEntry::Busy,
            ..no
        },
        false => no,
    })?;
    // Disabled meanwhile: whoever told the connections of it may not have found this one yet.
    if !tenants.borrow().is_enabled(tenant) {
        opened.mailbox.stop(Stop::Disabled);
    }
    if let Some(by) = vouched {
        shared.registry.vouched(&opened.key, &opened.mailbox, by.clone());
        // Likewise.
        if !by.lasts(&shared.devices.access().borrow(), tenant) {
            opened.mailbox.stop(Stop::Disabled);
        }
    }
    // A token lasts a little longer than it says, because the device's clock may differ.
    let tolerance_ms = u64::from(shared.policy.get().token_tolerance_secs) * 1000;
    let token_end = identity.expires_at.map(|end| end.plus_millis(tolerance_ms));
    let valid_for = token_end.or(certificate.map(|it| it.validity.end)).map(left);
    Ok((opened, identity.dialect, valid_for))
}

/// The key of a shared access policy that speaks for the device, if it brings one in the place of its own.
fn vouched(shared: &Shared, identity: &Identity) -> Result<Option<Vouched>, NoEntry> {
    let Some(name) = &identity.policy else {
        return Ok(None);
    };
    if !shared.devices.caught_up() {
        return Err(NoEntry::Unavailable);
    }
    let access = shared.devices.access().borrow().clone();
    let (now, rules) = (now(), shared.policy.get());
    let of = (identity.tenant, name.as_str());
    let judged = policy::judge(
        &access,
        of,
        &identity.proof,
        rules.keys,
        (now, rules.token_tolerance_secs),
    );
    match judged {
        Ok((vouched, by)) if by.rights.iter().any(|right| right == DEVICE_CONNECT) => Ok(Some(vouched)),
        Ok(_) | Err(Refusal::NotProven) => Err(unknown_here(shared)),
        Err(_) => Err(NoEntry::Unavailable),
    }
}

/// Turns away whom the catalog does not know, for good only while its leader is heard of: without one, who
/// was let in lately may not be known here.
fn unknown_here(shared: &Shared) -> NoEntry {
    match shared.devices.hears_catalog() {
        true => NoEntry::NotAuthorised,
        false => NoEntry::Unavailable,
    }
}

/// For the audit log: somebody was not who they said, or may not come in.
fn note_refusal(shared: &Shared, tenant: TenantId, (client_id, why): (&str, Why), peer: SocketAddr) {
    let denial = Denial {
        who: "nobody".into(),
        what: "MQTT CONNECT",
        device: client_id,
        after: json!({ "refused": "not-authorised", "why": why.name() }),
    };
    denial.note(shared, tenant, peer.ip().to_canonical());
}

/// The time until `end`.
fn left(end: Timestamp) -> Duration {
    let left = end.0.saturating_sub(now().0);
    // Longer than any process lives, and short enough to be added to a time.
    Duration::from_millis(left).min(Duration::from_secs(100 * 365 * 24 * 3600))
}

/// Azure's SDKs subscribe once in a program's life, and their hub ends no session for being away: nor is one of
/// theirs ended here while there is the device.
fn wanted_expiry(dialect: Dialect, asked_secs: u32) -> u32 {
    match (dialect, asked_secs) {
        (_, 0) => 0,
        (Dialect::Azure, _) => EXPIRY_NEVER_SECS,
        // As long as the policy allows.
        (Dialect::Native, EXPIRY_NEVER_SECS) => u32::MAX,
        (Dialect::Native, secs) => secs,
    }
}

fn will_of(identity: &Identity, will: &WillRequest) -> Result<Will, NoEntry> {
    if will.qos == QoS::ExactlyOnce {
        return Err(NoEntry::WillQos);
    }
    let target = identity.dialect.parse_publish(&identity.device, &will.topic);
    let target = target.map_err(|_| NoEntry::WillTopic)?;
    let telemetry = super::publish::telemetry(target, will.content_type.as_ref(), &will.properties, &will.payload);
    let telemetry = telemetry.ok_or(NoEntry::WillTopic)?;
    check_telemetry(&telemetry).map_err(|_| NoEntry::WillInvalid)?;
    Ok(Will {
        delay_secs: will.delay_secs,
        telemetry,
    })
}

/// Registered before it is opened, so that no takeover note for the new generation is missed.
async fn commit(
    shared: &Arc<Shared>,
    (key, slot): (DeviceKey, ConnectionSlot),
    open: OpenSession,
) -> Result<Opened, NoEntry> {
    let mailbox = Arc::new(Mailbox::default());
    let entry = Registered::new(shared, &key, &mailbox);
    let answer = open_until(shared, &key, Box::new(open)).await?;
    let Answer::SessionOpened {
        generation,
        session_present,
        expiry_secs,
        subscriptions,
        messages,
        desired,
    } = answer
    else {
        return Err(NoEntry::Unavailable);
    };
    shared.registry.opened(&key, &mailbox, generation);
    entry.keep();
    Ok(Opened {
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

/// Takes the registry's entry back unless the session was opened.
struct Registered<'a> {
    shared: &'a Shared,
    key: &'a DeviceKey,
    mailbox: &'a Arc<Mailbox>,
    kept: bool,
}

impl<'a> Registered<'a> {
    fn new(shared: &'a Shared, key: &'a DeviceKey, mailbox: &'a Arc<Mailbox>) -> Self {
        shared.registry.opening(key, mailbox, OWN);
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

impl Drop for Registered<'_> {
    fn drop(&mut self) {
        if !self.kept {
            self.shared.registry.remove(self.key, self.mailbox);
        }
    }
}

async fn open_until(shared: &Arc<Shared>, key: &DeviceKey, open: Box<OpenSession>) -> Result<Answer, NoEntry> {
    let connect_id = open.connect_id;
    let command = Command::OpenSession(open);
    let limits = &shared.limits;
    let deadline = Instant::now() + limits.open_timeout;
    let mut pause = limits.retry_min;
    let mut in_doubt = false;
    let gate = shared.gates.of(shared.devices.shard_of(key));
    let no = loop {
        let left = deadline.saturating_duration_since(Instant::now());
        // Held for one attempt, so that a shard without a leader keeps nobody waiting here.
        let Ok(permit) = tokio::time::timeout(left, gate.opening.acquire()).await else {
            break NoEntry::Busy;
        };
        let left = deadline.saturating_duration_since(Instant::now());
        let asked = ask(&*shared.devices, key, command.clone());
        let error = match tokio::time::timeout(left, asked).await {
            Ok(Ok(reply)) => match reply.answer {
                Answer::Refused(refusal) => CallError::Refused(refusal),
                answer => return Ok(answer),
            },
            Ok(Err(error)) => error,
            Err(_) => CallError::Unknown,
        };
        in_doubt |= error == CallError::Unknown;
        if let Some(no) = reasons::no_entry(&error) {
            break no;
        }
        if Instant::now() + pause >= deadline {
            break NoEntry::Unavailable;
        }
        drop(permit);
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(limits.retry_max);
    };
    if in_doubt {
        closer::settle(shared, key.clone(), connect_id);
    }
    Err(no)
}

/// The largest whole packet whose remaining length is no more than this.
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
    shared: &Shared,
    mut protocol: Protocol,
    request: &Request,
    (peer, (opened, dialect, valid_for)): (SocketAddr, (Opened, Dialect, Option<Duration>)),
    out: &mut BytesMut,
) -> Admitted {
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
    Admitted {
        key: opened.key,
        slot: opened.slot,
        peer: peer.ip().to_canonical(),
        generation: opened.generation,
        protocol,
        dialect,
        valid_for,
        mailbox: opened.mailbox,
        subscriptions: opened.subscriptions,
        keep_alive_secs: request.keep_alive_secs,
        expiry_secs: opened.expiry_secs,
        client_receive_maximum: request.client_receive_maximum,
        wants_receipts: request.wants_problem_info,
        is_fresh: !opened.session_present,
        is_unheard: out.len() == before,
        messages: opened.messages,
        desired: opened.desired,
    }
}
