//! The protocol state of one AMQP connection. It consumes frames and produces output bytes; `connection` owns the
//! socket.

use std::collections::BTreeMap;
use std::rc::Rc;

use actors::id::{DeviceId, TenantId};
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use node_auth::access::operation::Operation;
use node_auth::consumer_auth::{ConsumerConnectionPermit, ConsumerRejection, FeedPrincipal};
use tokio::sync::mpsc;

use super::access::TokenGrant;
use super::address::{self, AmqpAddress, AmqpDeviceEndpoint};
use super::connection::AmqpContext;
use super::device::mqtt::AmqpPeerInfo;
use super::device::{AmqpDevice, DeviceBridgeEvent};
use super::events::reader::{PartitionPage, PartitionReader};
use super::feedback::FeedbackReader;
use super::request_nodes::TokenRequest;
use super::session::{accepted, AmqpLink, AmqpSession, IncomingDelivery, OutgoingDelivery, LINKS_MAX};
use super::wire::frame::AmqpFrame;
use super::wire::message::AmqpMessage;
use super::wire::performative::Error;
use super::wire::{
    AmqpBody, AmqpFrameType, AmqpProperties, AmqpReader, AmqpValue, Attach, MalformedAmqp, OpenFrame, Performative,
};

/// Maximum frame size in both directions.
pub const FRAME_BYTES_MAX: u32 = 64 << 10;
/// Maximum sessions per connection. Lower limits on sessions and links apply before authentication.
const SESSIONS_MAX: usize = 64;
const UNAUTHENTICATED_SESSIONS_MAX: usize = 4;
const UNAUTHENTICATED_LINKS_MAX: usize = 8;
/// Maximum devices multiplexed over one connection.
pub const DEVICES_MAX: usize = 1_000;
/// The advertised idle timeout. The connection is closed after twice this time without input.
pub const IDLE_MS: u32 = 120_000;

pub enum LinkPurpose {
    /// Carries the client's requests to `$cbs` or `$management`.
    Requests(RequestNode),
    /// Carries responses from `$cbs` or `$management`, with the client's reply address.
    Responses(RequestNode, Option<String>),
    Events(Box<PartitionReader>),
    ToDevices(TenantId),
    Feedback(Box<FeedbackReader>),
    Device(String, AmqpDeviceEndpoint),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestNode {
    Cbs,
    Management,
}

/// Identifies a link by session channel and link handle.
pub type AmqpLinkId = (u16, u32);

/// The result of an asynchronous call to the cluster.
pub enum AmqpCompletion {
    /// The purpose of an attaching link was resolved.
    LinkResolved {
        channel: u16,
        attach: Box<Attach>,
        purpose: Result<LinkPurpose, Error>,
    },
    /// Records for a reader.
    Read {
        at: AmqpLinkId,
        serial: u64,
        page: Result<PartitionPage, Error>,
    },
    /// Whether a reader still owns its partition.
    OwnershipChecked {
        at: AmqpLinkId,
        serial: u64,
        is_owner: bool,
    },
    /// The outcome of a message that the client sent.
    Settled {
        at: AmqpLinkId,
        id: u32,
        settled: bool,
        result: Result<(), Error>,
    },
    /// A token was checked against the latest catalog.
    TokenChecked(Box<(TokenRequest, Result<FeedPrincipal, ConsumerRejection>)>),
    /// A response from `$cbs` or `$management`.
    Response {
        channel: u16,
        node: RequestNode,
        reply_to: Option<String>,
        message: Box<AmqpMessage>,
    },
    /// Delivery feedback for cloud-to-device messages.
    Feedback {
        at: AmqpLinkId,
        batch: super::feedback::FeedbackBatch,
    },
}

pub struct AmqpClient {
    pub shared: Rc<AmqpContext>,
    pub peer_info: AmqpPeerInfo,
    pub hostname: String,
    pub is_open: bool,
    /// The client's maximum frame size.
    frame_bytes: usize,
    /// The client's idle timeout, which sets the heartbeat interval.
    pub peer_idle_ms: Option<u32>,
    pub sessions: BTreeMap<u16, AmqpSession<LinkPurpose>>,
    pub grants: Vec<TokenGrant>,
    /// One for each tenant whose token the connection has presented.
    pub permits: BTreeMap<TenantId, ConsumerConnectionPermit>,
    pub devices: BTreeMap<String, AmqpDevice>,
    pub completions: FuturesUnordered<LocalBoxFuture<'static, AmqpCompletion>>,
    pub output: Vec<u8>,
    /// Number of failed authentication attempts.
    pub auth_failures: u32,
    /// Number of tokens awaiting a check against the latest catalog.
    pub token_checks: u32,
    /// Incremented for each device login.
    pub incarnation: u64,
    /// Receives events from the MQTT bridges of this connection's devices.
    pub device_events: mpsc::UnboundedSender<DeviceBridgeEvent>,
    /// The connection closes once `output` is written.
    pub is_closing: bool,
}

impl AmqpClient {
    pub fn new(
        shared: Rc<AmqpContext>,
        peer_info: AmqpPeerInfo,
        device_events: mpsc::UnboundedSender<DeviceBridgeEvent>,
    ) -> Self {
        Self {
            shared,
            peer_info,
            hostname: String::new(),
            is_open: false,
            frame_bytes: 512,
            peer_idle_ms: None,
            sessions: BTreeMap::new(),
            grants: Vec::new(),
            permits: BTreeMap::new(),
            devices: BTreeMap::new(),
            completions: FuturesUnordered::new(),
            output: Vec::new(),
            auth_failures: 0,
            token_checks: 0,
            incarnation: 0,
            device_events,
            is_closing: false,
        }
    }

    pub fn close(&mut self, error: Error) {
        if !self.is_closing {
            self.trace_close(&error);
            self.report_close(&error);
            self.is_closing = true;
            self.put(0, Performative::Close { error: Some(error) });
        }
    }

    /// Whether an application or a device has authenticated.
    pub fn is_authenticated(&self) -> bool {
        !self.grants.is_empty() || self.devices.values().any(AmqpDevice::is_open)
    }

    /// Bytes received from the client that are still buffered.
    pub fn buffered_bytes(&self) -> usize {
        self.sessions.values().map(AmqpSession::buffered_bytes).sum()
    }

    /// The links of all sessions.
    pub fn links(&self) -> impl Iterator<Item = (AmqpLinkId, &AmqpLink<LinkPurpose>)> {
        self.sessions.iter().flat_map(|(channel, session)| {
            let links = session.links.iter();
            links.map(|(handle, link)| ((*channel, *handle), link))
        })
    }

    fn put(&mut self, channel: u16, performative: Performative) {
        AmqpFrame::put(&mut self.output, AmqpFrameType::Amqp, channel, |out| {
            performative.write(out)
        });
    }

    /// Writes the messages that links have queued, and starts reads for links with credit.
    pub fn pump(&mut self) {
        if self.is_closing {
            return;
        }
        self.poll_readers();
        self.poll_feedback();
        for session in self.sessions.values_mut() {
            session.pump(&mut self.output, self.frame_bytes);
        }
    }

    pub fn on_frame(&mut self, frame: &AmqpFrame) -> Result<(), MalformedAmqp> {
        if frame.body.is_empty() || self.is_closing {
            return Ok(());
        }
        let mut reader = AmqpReader::new(&frame.body);
        let performative = Performative::read(&mut reader)?;
        match performative {
            Performative::Open(open) if !self.is_open => {
                self.open(open);
                return Ok(());
            }
            Performative::Close { .. } => {
                self.put(0, Performative::Close { error: None });
                self.is_closing = true;
                return Ok(());
            }
            _ if !self.is_open => return Err(MalformedAmqp("frame received before the open frame")),
            Performative::Open(_) => return Err(MalformedAmqp("duplicate open frame")),
            Performative::Begin(begin) => {
                let limit = if self.is_authenticated() {
                    SESSIONS_MAX
                } else {
                    UNAUTHENTICATED_SESSIONS_MAX
                };
                if self.sessions.len() >= limit || self.sessions.contains_key(&frame.channel) {
                    return Err(MalformedAmqp("too many sessions, or the channel is in use"));
                }
                let session = AmqpSession::new(frame.channel, &begin);
                session.send_begin(&mut self.output);
                self.sessions.insert(frame.channel, session);
                return Ok(());
            }
            _ => {}
        }
        let channel = frame.channel;
        // Ignores frames that were in flight when the session ended.
        let Some(session) = self.sessions.get_mut(&channel) else {
            return Ok(());
        };
        let out = &mut self.output;
        match performative {
            Performative::Attach(attach) => self.attach(channel, attach)?,
            Performative::Flow(flow) => session.on_flow(out, &flow),
            Performative::Transfer(transfer) => {
                if let Some(delivery) = session.on_transfer(out, transfer, reader.rest())? {
                    self.on_delivery(channel, delivery);
                }
            }
            Performative::Disposition(disposition) => {
                let settled = session.on_disposition(out, &disposition);
                for (handle, token) in settled {
                    self.on_disposition((channel, handle), token, &disposition.state);
                }
            }
            Performative::Detach { handle, .. } => {
                if let Some(link) = session.end_link(out, handle, None) {
                    self.release_link(link);
                }
            }
            Performative::End { .. } => {
                session.put(out, Performative::End { error: None });
                let links = self.sessions.remove(&channel).map(|session| session.links);
                for link in links.unwrap_or_default().into_values() {
                    self.release_link(link);
                }
            }
            Performative::Open(_) | Performative::Begin(_) | Performative::Close { .. } => {}
        }
        Ok(())
    }

    fn open(&mut self, open: OpenFrame) {
        self.is_open = true;
        self.hostname = open.hostname.unwrap_or_default();
        let negotiated = open.frame_bytes_max.unwrap_or(u32::MAX).clamp(512, FRAME_BYTES_MAX);
        self.frame_bytes = negotiated as usize;
        self.peer_idle_ms = open.idle_ms.filter(|ms| *ms > 0);
        let response = OpenFrame {
            container: "holdfast".to_owned(),
            hostname: None,
            frame_bytes_max: Some(FRAME_BYTES_MAX),
            channel_max: Some(SESSIONS_MAX as u16 - 1),
            idle_ms: Some(IDLE_MS),
        };
        self.put(0, Performative::Open(response));
    }

    fn attach(&mut self, channel: u16, attach: Box<Attach>) -> Result<(), MalformedAmqp> {
        let Some(session) = self.sessions.get(&channel) else {
            return Ok(());
        };
        let limit = if self.is_authenticated() {
            LINKS_MAX
        } else {
            UNAUTHENTICATED_LINKS_MAX
        };
        if session.links.len() >= limit || session.links.contains_key(&attach.handle) {
            return Err(MalformedAmqp("too many links, or the handle is in use"));
        }
        let address = attach.address().to_owned();
        let resolved = match address::parse(&address) {
            Ok(parsed) => self.resolve_link(channel, &attach, &address, parsed),
            Err(reason) => Some(Err(Error::new("amqp:not-found", reason))),
        };
        if let Some(resolved) = resolved {
            self.complete_attach(channel, &attach, resolved);
        }
        Ok(())
    }

    /// Resolves the purpose of a link. Returns `None` if it is resolved asynchronously.
    fn resolve_link(
        &mut self,
        channel: u16,
        attach: &Attach,
        path: &str,
        address: AmqpAddress,
    ) -> Option<Result<LinkPurpose, Error>> {
        let refused = |reason: &str| Some(Err(Error::new("amqp:not-allowed", reason)));
        let node = |node| {
            let own = match attach.target.undescribed() {
                AmqpValue::List(fields) => fields.first().and_then(AmqpValue::as_text).map(str::to_owned),
                _ => None,
            };
            Some(Ok(if attach.receives {
                LinkPurpose::Responses(node, own)
            } else {
                LinkPurpose::Requests(node)
            }))
        };
        match (address, attach.receives) {
            (AmqpAddress::Cbs, _) => node(RequestNode::Cbs),
            (AmqpAddress::Management, _) => node(RequestNode::Management),
            (AmqpAddress::BuiltIn, _) => Some(Err(self.redirect())),
            (
                AmqpAddress::Partition {
                    topic,
                    group,
                    partition,
                },
                true,
            ) => {
                let part = (topic, partition);
                self.resolve_reader_link((channel, attach), path, part, &group)
            }
            (AmqpAddress::Partition { .. } | AmqpAddress::Hub(_), _) => {
                refused("event hubs are read-only; read from /ConsumerGroups/$Default/Partitions/0")
            }
            (AmqpAddress::ToDevices, false) => {
                let reader = self.authorize(path, Operation::SendMessage);
                Some(reader.map(|reader| LinkPurpose::ToDevices(reader.tenant)))
            }
            (AmqpAddress::Feedback, true) => match self.authorize(path, Operation::ConsumeFeedback) {
                Ok(reader) => {
                    let tenant = reader.tenant;
                    self.resolve_feedback_link((channel, attach), tenant);
                    None
                }
                Err(error) => Some(Err(error)),
            },
            (AmqpAddress::ToDevices, true) => {
                refused("this address only accepts messages for devices; attach a sender")
            }
            (AmqpAddress::Feedback, false) => refused("the feedback address is read-only; attach a receiver"),
            (AmqpAddress::Device(device, part), receives) => {
                self.resolve_device_link((channel, attach), device, (part, receives))
            }
        }
    }

    /// Redirects an IoT Hub client to the event hub, which this node also serves.
    fn redirect(&self) -> Error {
        let host = self.hostname.clone();
        let (name, port) = host.rsplit_once(':').unwrap_or((&host, "5671"));
        let address = format!("amqps://{host}/telemetry/");
        let info = [
            ("hostname", AmqpValue::text(name)),
            ("network-host", AmqpValue::text(name)),
            ("port", AmqpValue::Uint(port.parse().unwrap_or(5671))),
            ("address", AmqpValue::Text(address)),
        ];
        Error {
            info: info.map(|(name, value)| (AmqpValue::symbol(name), value)).into(),
            ..Error::new("amqp:link:redirect", "the event hub is named telemetry")
        }
    }

    pub fn complete_attach(&mut self, channel: u16, attach: &Attach, resolved: Result<LinkPurpose, Error>) {
        if let Err(error) = &resolved {
            self.trace_refused_attach(attach.address(), error);
            self.report_refused_attach(attach, error);
        }
        let Some(session) = self.sessions.get_mut(&channel) else {
            return;
        };
        match resolved {
            Ok(purpose) => session.accept_attach(&mut self.output, attach, purpose),
            Err(error) => session.reject_attach(&mut self.output, attach, error),
        }
    }

    fn on_delivery(&mut self, channel: u16, delivery: IncomingDelivery) {
        let at = (channel, delivery.handle);
        let mut messages = match AmqpMessage::read_all(delivery.format, &delivery.bytes) {
            Ok(messages) => messages,
            Err(error) => {
                let error = Error::new("amqp:decode-error", error.to_string());
                return self.settle(at, (delivery.id, delivery.settled), Err(error));
            }
        };
        let Some(link) = self
            .sessions
            .get(&channel)
            .and_then(|session| session.links.get(&delivery.handle))
        else {
            return;
        };
        let delivery_ref = (delivery.id, delivery.settled);
        if let LinkPurpose::Device(device, AmqpDeviceEndpoint::Telemetry) = &link.purpose {
            let device = device.clone();
            return self.publish(&device, (at, delivery_ref), messages);
        }
        let (Some(message), true) = (messages.pop(), messages.is_empty()) else {
            let error = Error::new(
                "amqp:not-implemented",
                "this address does not accept batches; send one message at a time",
            );
            return self.settle(at, delivery_ref, Err(error));
        };
        match &link.purpose {
            LinkPurpose::Requests(node) => {
                let node = *node;
                self.settle(at, delivery_ref, Ok(()));
                self.on_request(channel, node, message);
            }
            LinkPurpose::ToDevices(_) => {
                let address = link.address.clone();
                self.send_to_device((at, &address), delivery_ref, message);
            }
            LinkPurpose::Device(device, part) => {
                let (device, part) = (device.clone(), *part);
                self.on_device_message((&device, part), (at, delivery_ref), message);
            }
            LinkPurpose::Responses(..) | LinkPurpose::Events(_) | LinkPurpose::Feedback(_) => {}
        }
    }

    /// Sends the client the outcome of its message.
    pub fn settle(&mut self, (channel, handle): AmqpLinkId, (id, settled): (u32, bool), result: Result<(), Error>) {
        let state = match result {
            Ok(()) => accepted(),
            Err(error) => {
                self.trace_refused_transfer((channel, handle), &error);
                self.report_refused_transfer((channel, handle), &error);
                super::device::translate::rejected(&error)
            }
        };
        if let Some(session) = self.sessions.get_mut(&channel) {
            session.settle(&mut self.output, handle, id, (!settled).then_some(state));
        }
    }

    /// Handles the client's disposition of a message sent to it.
    fn on_disposition(&mut self, at: AmqpLinkId, token: u64, state: &AmqpValue) {
        let session = self.sessions.get(&at.0);
        match session
            .and_then(|session| session.links.get(&at.1))
            .map(|link| &link.purpose)
        {
            Some(LinkPurpose::Device(device, _)) => {
                let device = device.clone();
                self.on_message_disposition(&device, at, token, state);
            }
            Some(LinkPurpose::Feedback(_)) => self.on_feedback_disposition(at, state),
            _ => {}
        }
    }

    fn release_link(&mut self, link: AmqpLink<LinkPurpose>) {
        match link.purpose {
            LinkPurpose::Device(device, part) if link.receives => self.unsubscribe(&device, part),
            LinkPurpose::Events(reading) => reading.release(self.shared.backend.clone()),
            _ => {}
        }
    }

    /// Queues a message on a link.
    pub fn send(&mut self, (channel, handle): AmqpLinkId, message: AmqpMessage, token: Option<u64>) {
        let session = self.sessions.get_mut(&channel);
        if let Some(link) = session.and_then(|session| session.links.get_mut(&handle)) {
            let message = message.bytes();
            link.send(OutgoingDelivery { message, token });
        }
    }

    /// Sends a `$cbs` or `$management` response on the client's reply link.
    pub fn respond(&mut self, channel: u16, (node, reply_to): (RequestNode, Option<&str>), message: AmqpMessage) {
        let Some(session) = self.sessions.get(&channel) else {
            return;
        };
        let reply_links = session.links.iter().filter_map(|(handle, link)| match &link.purpose {
            LinkPurpose::Responses(of, own) if *of == node => Some((*handle, own.as_deref())),
            _ => None,
        });
        let reply_links: Vec<_> = reply_links.collect();
        let matching = reply_links.iter().find(|(_, own)| own.is_some() && *own == reply_to);
        if let Some((handle, _)) = matching.or(reply_links.first()).copied() {
            self.send((channel, handle), message, None);
        }
    }

    pub fn on_completion(&mut self, completion: AmqpCompletion) {
        if matches!(
            completion,
            AmqpCompletion::Read { .. } | AmqpCompletion::Feedback { .. }
        ) {
            // The read may have waited for records since the last check.
            self.revalidate_grants();
        }
        match completion {
            AmqpCompletion::LinkResolved {
                channel,
                attach,
                purpose,
            } => self.complete_attach(channel, &attach, purpose),
            AmqpCompletion::Read { at, serial, page } => self.on_page(at, serial, page),
            AmqpCompletion::OwnershipChecked { at, serial, is_owner } => {
                self.on_ownership_checked(at, serial, is_owner)
            }
            AmqpCompletion::Settled {
                at,
                id,
                settled,
                result,
            } => self.settle(at, (id, settled), result),
            AmqpCompletion::Response {
                channel,
                node,
                reply_to,
                message,
            } => {
                self.respond(channel, (node, reply_to.as_deref()), *message);
            }
            AmqpCompletion::TokenChecked(checked) => {
                self.token_checks -= 1;
                let (request, verdict) = *checked;
                self.respond_to_put_token(request, verdict);
            }
            AmqpCompletion::Feedback { at, batch } => self.on_feedback_batch(at, batch),
        }
    }

    /// Detaches a link with an error.
    pub fn end_link(&mut self, (channel, handle): AmqpLinkId, error: Error) {
        self.report_detach((channel, handle), &error);
        let session = self.sessions.get_mut(&channel);
        let link = session.and_then(|session| session.end_link(&mut self.output, handle, Some(error)));
        if let Some(link) = link {
            self.release_link(link);
        }
    }
}

/// Builds a status response, with both property spellings that clients expect.
pub fn status(request: &AmqpMessage, code: i32, reason: &str, body: AmqpValue) -> AmqpMessage {
    let correlation = match &request.properties.correlation_id {
        AmqpValue::Null => request.properties.message_id.clone(),
        id => id.clone(),
    };
    let application = [
        ("status-code", AmqpValue::Int(code)),
        ("status-description", AmqpValue::text(reason)),
        ("statusCode", AmqpValue::Int(code)),
        ("statusDescription", AmqpValue::text(reason)),
    ];
    AmqpMessage {
        properties: AmqpProperties {
            correlation_id: correlation,
            ..AmqpProperties::default()
        },
        application: application.map(|(name, value)| (AmqpValue::text(name), value)).into(),
        body: AmqpBody::Value(body),
        ..AmqpMessage::default()
    }
}

/// Parses the device ID of an address. Fails with `amqp:not-found` if it is invalid.
pub fn device_id(text: &str) -> Result<DeviceId, Error> {
    DeviceId::parse(text).map_err(|error| Error::new("amqp:not-found", error.to_string()))
}
