//! One client's connection: what it asks and is told. Bytes come in and go out; sockets are `connection`'s.

use std::collections::BTreeMap;
use std::rc::Rc;

use actors::id::{DeviceId, TenantId};
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use node_base::access::operation::Operation;
use node_base::readers::{ConnectionPermit, Reader as Signed, Refused};
use tokio::sync::mpsc;

use super::access::Grant;
use super::address::{self, Address, Part};
use super::connection::Shared;
use super::desks::TokenRequest;
use super::device::mqtt::Way;
use super::device::{Device, FromDevice};
use super::events::reading::{Page, Reading};
use super::feedback::Outcomes;
use super::session::{accepted, Delivery, Link, Outgoing, Session, LINKS_MAX};
use super::wire::frame::Frame;
use super::wire::message::Message;
use super::wire::performative::Error;
use super::wire::{Attach, Body, Kind, Malformed, Open, Performative, Properties, Reader, Value};

/// Of one frame, either way.
pub const FRAME_BYTES_MAX: u32 = 64 << 10;
/// Sessions of one connection, and its links; and as long as nobody knows whose it is.
const SESSIONS_MAX: usize = 64;
const STRANGERS_SESSIONS_MAX: usize = 4;
const STRANGERS_LINKS_MAX: usize = 8;
/// Devices that one connection may speak for.
pub const DEVICES_MAX: usize = 1_000;
/// Whoever is silent for twice as long is let go.
pub const IDLE_MS: u32 = 120_000;

/// What a link is for.
pub enum Use {
    /// The client puts questions to `$cbs` or `$management`.
    Asks(Desk),
    /// … and hears answers, at this address of its own.
    Hears(Desk, Option<String>),
    Events(Box<Reading>),
    ToDevices(TenantId),
    Feedback(Box<Outcomes>),
    Device(String, Part),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Desk {
    Cbs,
    Management,
}

/// A link: by the session's channel and its own handle.
pub type At = (u16, u32);

/// What a question to the cluster has come to.
pub enum Note {
    /// A link's purpose was looked up.
    Found {
        channel: u16,
        attach: Box<Attach>,
        found: Result<Use, Error>,
    },
    /// Records for a reader.
    Read {
        at: At,
        serial: u64,
        page: Result<Page, Error>,
    },
    /// Whether a reader still has its partition.
    Looked { at: At, serial: u64, has_it: bool },
    /// What became of a client's message.
    Done {
        at: At,
        id: u32,
        settled: bool,
        result: Result<(), Error>,
    },
    /// A token was checked against the latest catalog.
    TokenChecked(Box<(TokenRequest, Result<Signed, Refused>)>),
    /// An answer to a question at a desk.
    Answer {
        channel: u16,
        desk: Desk,
        reply_to: Option<String>,
        message: Box<Message>,
    },
    /// What became of messages to devices.
    Outcomes { at: At, told: super::feedback::Told },
}

pub struct Client {
    pub shared: Rc<Shared>,
    pub way: Way,
    pub hostname: String,
    pub is_open: bool,
    /// Bytes of a frame that the client takes.
    frame_bytes: usize,
    /// How often it wants to hear of us.
    pub beat_ms: Option<u32>,
    pub sessions: BTreeMap<u16, Session<Use>>,
    pub grants: Vec<Grant>,
    /// One for each tenant whose token the connection has shown.
    pub permits: BTreeMap<TenantId, ConnectionPermit>,
    pub devices: BTreeMap<String, Device>,
    pub notes: FuturesUnordered<LocalBoxFuture<'static, Note>>,
    pub output: Vec<u8>,
    /// Wrong tokens.
    pub refusals: u32,
    /// Tokens that wait for the latest catalog.
    pub token_checks: u32,
    /// Counts devices that signed in.
    pub incarnation: u64,
    /// What devices are told comes here.
    pub told: mpsc::UnboundedSender<FromDevice>,
    /// Nothing more is to be said after the output.
    pub is_over: bool,
}

impl Client {
    pub fn new(shared: Rc<Shared>, way: Way, told: mpsc::UnboundedSender<FromDevice>) -> Self {
        Self {
            shared,
            way,
            hostname: String::new(),
            is_open: false,
            frame_bytes: 512,
            beat_ms: None,
            sessions: BTreeMap::new(),
            grants: Vec::new(),
            permits: BTreeMap::new(),
            devices: BTreeMap::new(),
            notes: FuturesUnordered::new(),
            output: Vec::new(),
            refusals: 0,
            token_checks: 0,
            incarnation: 0,
            told,
            is_over: false,
        }
    }

    pub fn close(&mut self, error: Error) {
        if !self.is_over {
            self.is_over = true;
            self.put(0, Performative::Close { error: Some(error) });
        }
    }

    /// Whether somebody has proven who they are.
    pub fn is_known(&self) -> bool {
        !self.grants.is_empty() || self.devices.values().any(Device::is_open)
    }

    /// Bytes that the client has sent and that are kept for it.
    pub fn held_bytes(&self) -> usize {
        self.sessions.values().map(Session::held_bytes).sum()
    }

    /// Those of all its sessions.
    pub fn links(&self) -> impl Iterator<Item = (At, &Link<Use>)> {
        self.sessions.iter().flat_map(|(channel, session)| {
            let links = session.links.iter();
            links.map(|(handle, link)| ((*channel, *handle), link))
        })
    }

    fn put(&mut self, channel: u16, performative: Performative) {
        Frame::put(&mut self.output, Kind::Amqp, channel, |out| performative.write(out));
    }

    /// Writes what links have ready, and asks for more where there is room.
    pub fn pump(&mut self) {
        if self.is_over {
            return;
        }
        self.read_on();
        self.look_for_outcomes();
        for session in self.sessions.values_mut() {
            session.pump(&mut self.output, self.frame_bytes);
        }
    }

    /// # Errors
    /// The client breaks the protocol.
    pub fn received(&mut self, frame: &Frame) -> Result<(), Malformed> {
        if frame.body.is_empty() || self.is_over {
            return Ok(());
        }
        let mut reader = Reader::new(&frame.body);
        let performative = Performative::read(&mut reader)?;
        match performative {
            Performative::Open(open) if !self.is_open => {
                self.open(open);
                return Ok(());
            }
            Performative::Close { .. } => {
                self.put(0, Performative::Close { error: None });
                self.is_over = true;
                return Ok(());
            }
            _ if !self.is_open => return Err(Malformed("a connection that was not opened")),
            Performative::Open(_) => return Err(Malformed("a connection that is opened twice")),
            Performative::Begin(begin) => {
                let most = if self.is_known() {
                    SESSIONS_MAX
                } else {
                    STRANGERS_SESSIONS_MAX
                };
                if self.sessions.len() >= most || self.sessions.contains_key(&frame.channel) {
                    return Err(Malformed("a session too many"));
                }
                let session = Session::new(frame.channel, &begin);
                session.begun(&mut self.output);
                self.sessions.insert(frame.channel, session);
                return Ok(());
            }
            _ => {}
        }
        let channel = frame.channel;
        // What was on its way when the session ended.
        let Some(session) = self.sessions.get_mut(&channel) else {
            return Ok(());
        };
        let out = &mut self.output;
        match performative {
            Performative::Attach(attach) => self.attach(channel, attach)?,
            Performative::Flow(flow) => session.flowed(out, &flow),
            Performative::Transfer(transfer) => {
                if let Some(delivery) = session.transferred(out, transfer, reader.rest())? {
                    self.delivered(channel, delivery);
                }
            }
            Performative::Disposition(disposition) => {
                let disposed = session.disposed(out, &disposition);
                for (handle, token) in disposed {
                    self.disposed((channel, handle), token, &disposition.state);
                }
            }
            Performative::Detach { handle, .. } => {
                if let Some(link) = session.end_link(out, handle, None) {
                    self.let_go(link);
                }
            }
            Performative::End { .. } => {
                session.put(out, Performative::End { error: None });
                let links = self.sessions.remove(&channel).map(|session| session.links);
                for link in links.unwrap_or_default().into_values() {
                    self.let_go(link);
                }
            }
            Performative::Open(_) | Performative::Begin(_) | Performative::Close { .. } => {}
        }
        Ok(())
    }

    fn open(&mut self, open: Open) {
        self.is_open = true;
        self.hostname = open.hostname.unwrap_or_default();
        let wanted = open.frame_bytes_max.unwrap_or(u32::MAX).clamp(512, FRAME_BYTES_MAX);
        self.frame_bytes = wanted as usize;
        self.beat_ms = open.idle_ms.filter(|ms| *ms > 0);
        let answer = Open {
            container: "holdfast".to_owned(),
            hostname: None,
            frame_bytes_max: Some(FRAME_BYTES_MAX),
            channel_max: Some(SESSIONS_MAX as u16 - 1),
            idle_ms: Some(IDLE_MS),
        };
        self.put(0, Performative::Open(answer));
    }

    fn attach(&mut self, channel: u16, attach: Box<Attach>) -> Result<(), Malformed> {
        let Some(session) = self.sessions.get(&channel) else {
            return Ok(());
        };
        let most = if self.is_known() {
            LINKS_MAX
        } else {
            STRANGERS_LINKS_MAX
        };
        if session.links.len() >= most || session.links.contains_key(&attach.handle) {
            return Err(Malformed("a link too many"));
        }
        let address = attach.address().to_owned();
        let found = match address::parse(&address) {
            Ok(meant) => self.find(channel, &attach, &address, meant),
            Err(why) => Some(Err(Error::new("amqp:not-found", why))),
        };
        if let Some(found) = found {
            self.found(channel, &attach, found);
        }
        Ok(())
    }

    /// What a link there is for; `None`: that is still looked up.
    fn find(&mut self, channel: u16, attach: &Attach, path: &str, address: Address) -> Option<Result<Use, Error>> {
        let refused = |why: &str| Some(Err(Error::new("amqp:not-allowed", why)));
        let desk = |desk| {
            let own = match attach.target.plain() {
                Value::List(fields) => fields.first().and_then(Value::as_text).map(str::to_owned),
                _ => None,
            };
            Some(Ok(if attach.receives {
                Use::Hears(desk, own)
            } else {
                Use::Asks(desk)
            }))
        };
        match (address, attach.receives) {
            (Address::Cbs, _) => desk(Desk::Cbs),
            (Address::Management, _) => desk(Desk::Management),
            (Address::BuiltIn, _) => Some(Err(self.redirect())),
            (
                Address::Partition {
                    topic,
                    group,
                    partition,
                },
                true,
            ) => {
                let part = (topic, partition);
                self.find_reader((channel, attach), path, part, &group)
            }
            (Address::Partition { .. } | Address::Hub(_), _) => {
                refused("nobody writes but devices; read /ConsumerGroups/$Default/Partitions/0")
            }
            (Address::ToDevices, false) => {
                let reader = self.authorize(path, Operation::SendMessage);
                Some(reader.map(|reader| Use::ToDevices(reader.tenant)))
            }
            (Address::Feedback, true) => match self.authorize(path, Operation::ConsumeFeedback) {
                Ok(reader) => {
                    let tenant = reader.tenant;
                    self.find_feedback((channel, attach), tenant);
                    None
                }
                Err(error) => Some(Err(error)),
            },
            (Address::ToDevices, true) => refused("messages to devices are sent there"),
            (Address::Feedback, false) => refused("feedback is read there"),
            (Address::Device(device, part), receives) => self.find_device((channel, attach), device, (part, receives)),
        }
    }

    /// Sends clients of an IoT Hub on to its event hub, which is here as well.
    fn redirect(&self) -> Error {
        let host = self.hostname.clone();
        let (name, port) = host.rsplit_once(':').unwrap_or((&host, "5671"));
        let address = format!("amqps://{host}/telemetry/");
        let info = [
            ("hostname", Value::text(name)),
            ("network-host", Value::text(name)),
            ("port", Value::Uint(port.parse().unwrap_or(5671))),
            ("address", Value::Text(address)),
        ];
        Error {
            info: info.map(|(name, value)| (Value::symbol(name), value)).into(),
            ..Error::new("amqp:link:redirect", "the event hub is called telemetry")
        }
    }

    pub fn found(&mut self, channel: u16, attach: &Attach, found: Result<Use, Error>) {
        let Some(session) = self.sessions.get_mut(&channel) else {
            return;
        };
        match found {
            Ok(what) => session.attached(&mut self.output, attach, what),
            Err(error) => session.refused(&mut self.output, attach, error),
        }
    }

    fn delivered(&mut self, channel: u16, delivery: Delivery) {
        let at = (channel, delivery.handle);
        let mut messages = match Message::read_all(delivery.format, &delivery.bytes) {
            Ok(messages) => messages,
            Err(error) => {
                let error = Error::new("amqp:decode-error", error.to_string());
                return self.done(at, (delivery.id, delivery.settled), Err(error));
            }
        };
        let Some(link) = self
            .sessions
            .get(&channel)
            .and_then(|session| session.links.get(&delivery.handle))
        else {
            return;
        };
        let which = (delivery.id, delivery.settled);
        if let Use::Device(device, Part::Telemetry) = &link.what {
            let device = device.clone();
            return self.publish(&device, (at, which), messages);
        }
        let (Some(message), true) = (messages.pop(), messages.is_empty()) else {
            let error = Error::new("amqp:not-implemented", "send one message at a time there");
            return self.done(at, which, Err(error));
        };
        match &link.what {
            Use::Asks(desk) => {
                let desk = *desk;
                self.done(at, which, Ok(()));
                self.asked(channel, desk, message);
            }
            Use::ToDevices(_) => {
                let address = link.address.clone();
                self.send_to_device((at, &address), which, message);
            }
            Use::Device(device, part) => {
                let (device, part) = (device.clone(), *part);
                self.take_from_device((&device, part), (at, which), message);
            }
            Use::Hears(..) | Use::Events(_) | Use::Feedback(_) => {}
        }
    }

    /// Tells the client what became of its message.
    pub fn done(&mut self, (channel, handle): At, (id, settled): (u32, bool), result: Result<(), Error>) {
        let state = match result {
            Ok(()) => accepted(),
            Err(error) => super::device::words::rejected(&error),
        };
        if let Some(session) = self.sessions.get_mut(&channel) {
            session.answer(&mut self.output, handle, id, (!settled).then_some(state));
        }
    }

    /// What became of a message that was sent to the client.
    fn disposed(&mut self, at: At, token: u64, state: &Value) {
        let session = self.sessions.get(&at.0);
        match session
            .and_then(|session| session.links.get(&at.1))
            .map(|link| &link.what)
        {
            Some(Use::Device(device, _)) => {
                let device = device.clone();
                self.message_answered(&device, at, token, state);
            }
            Some(Use::Feedback(_)) => self.outcomes_answered(at, state),
            _ => {}
        }
    }

    fn let_go(&mut self, link: Link<Use>) {
        match link.what {
            Use::Device(device, part) if link.receives => self.unsubscribe(&device, part),
            Use::Events(reading) => reading.release(self.shared.backend.clone()),
            _ => {}
        }
    }

    /// Puts a message on a link.
    pub fn send(&mut self, (channel, handle): At, message: Message, token: Option<u64>) {
        let session = self.sessions.get_mut(&channel);
        if let Some(link) = session.and_then(|session| session.links.get_mut(&handle)) {
            let message = message.bytes();
            link.send(Outgoing { message, token });
        }
    }

    /// Answers a question at a desk, where the client listens.
    pub fn answer(&mut self, channel: u16, (desk, reply_to): (Desk, Option<&str>), message: Message) {
        let Some(session) = self.sessions.get(&channel) else {
            return;
        };
        let hears = session.links.iter().filter_map(|(handle, link)| match &link.what {
            Use::Hears(of, own) if *of == desk => Some((*handle, own.as_deref())),
            _ => None,
        });
        let hears: Vec<_> = hears.collect();
        let meant = hears.iter().find(|(_, own)| own.is_some() && *own == reply_to);
        if let Some((handle, _)) = meant.or(hears.first()).copied() {
            self.send((channel, handle), message, None);
        }
    }

    pub fn noted(&mut self, note: Note) {
        if matches!(note, Note::Read { .. } | Note::Outcomes { .. }) {
            // The read may have waited for records since the last check.
            self.revalidate_grants();
        }
        match note {
            Note::Found { channel, attach, found } => self.found(channel, &attach, found),
            Note::Read { at, serial, page } => self.take_page(at, serial, page),
            Note::Looked { at, serial, has_it } => self.looked(at, serial, has_it),
            Note::Done {
                at,
                id,
                settled,
                result,
            } => self.done(at, (id, settled), result),
            Note::Answer {
                channel,
                desk,
                reply_to,
                message,
            } => {
                self.answer(channel, (desk, reply_to.as_deref()), *message);
            }
            Note::TokenChecked(checked) => {
                self.token_checks -= 1;
                let (request, verdict) = *checked;
                self.answer_token(request, verdict);
            }
            Note::Outcomes { at, told } => self.take_outcomes(at, told),
        }
    }

    /// Ends a link and says why.
    pub fn end_link(&mut self, (channel, handle): At, error: Error) {
        let session = self.sessions.get_mut(&channel);
        let link = session.and_then(|session| session.end_link(&mut self.output, handle, Some(error)));
        if let Some(link) = link {
            self.let_go(link);
        }
    }
}

/// A status, as the desks answer: in both spellings that clients look for.
pub fn status(question: &Message, code: i32, why: &str, body: Value) -> Message {
    let correlation = match &question.properties.correlation_id {
        Value::Null => question.properties.message_id.clone(),
        id => id.clone(),
    };
    let application = [
        ("status-code", Value::Int(code)),
        ("status-description", Value::text(why)),
        ("statusCode", Value::Int(code)),
        ("statusDescription", Value::text(why)),
    ];
    Message {
        properties: Properties {
            correlation_id: correlation,
            ..Properties::default()
        },
        application: application.map(|(name, value)| (Value::text(name), value)).into(),
        body: Body::Value(body),
        ..Message::default()
    }
}

/// Of an address; as error where it is none.
pub fn device_id(text: &str) -> Result<DeviceId, Error> {
    DeviceId::parse(text).map_err(|error| Error::new("amqp:not-found", error.to_string()))
}
