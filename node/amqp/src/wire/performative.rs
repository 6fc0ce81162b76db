//! The nine AMQP performatives, with the fields that this server uses.

use super::value::{AmqpReader, AmqpValue, MalformedAmqp};

const OPEN: u64 = 0x10;
const BEGIN: u64 = 0x11;
const ATTACH: u64 = 0x12;
const FLOW: u64 = 0x13;
const TRANSFER: u64 = 0x14;
const DISPOSITION: u64 = 0x15;
const DETACH: u64 = 0x16;
const END: u64 = 0x17;
const CLOSE: u64 = 0x18;
const ERROR: u64 = 0x1d;

#[derive(Clone, Debug, PartialEq)]
pub enum Performative {
    Open(OpenFrame),
    Begin(BeginFrame),
    Attach(Box<Attach>),
    Flow(FlowFrame),
    /// The message, or part of it, follows in the frame.
    Transfer(Transfer),
    Disposition(Disposition),
    Detach {
        handle: u32,
        /// The link is closed permanently.
        closed: bool,
        error: Option<Error>,
    },
    End {
        error: Option<Error>,
    },
    Close {
        error: Option<Error>,
    },
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct OpenFrame {
    pub container: String,
    /// The host that the client wants to reach.
    pub hostname: Option<String>,
    pub frame_bytes_max: Option<u32>,
    pub channel_max: Option<u16>,
    pub idle_ms: Option<u32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BeginFrame {
    /// In a response, the channel of the peer's session.
    pub remote_channel: Option<u16>,
    pub next_outgoing: u32,
    pub incoming_window: u32,
    pub outgoing_window: u32,
    pub handle_max: Option<u32>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Attach {
    pub name: String,
    pub handle: u32,
    /// Whether the sender of this frame is the link's receiver.
    pub receives: bool,
    /// 0: unsettled, 1: settled, 2: mixed.
    pub sender_settles: u8,
    pub receiver_settles: u8,
    pub source: AmqpValue,
    pub target: AmqpValue,
    pub delivery_count: Option<u32>,
    pub message_bytes_max: Option<u64>,
    /// A symbol, or a list of symbols.
    pub desired_capabilities: AmqpValue,
    pub properties: AmqpValue,
}

impl Attach {
    pub fn desires(&self, capability: &str) -> bool {
        match &self.desired_capabilities {
            AmqpValue::List(all) => all.iter().any(|one| one.as_text() == Some(capability)),
            one => one.as_text() == Some(capability),
        }
    }

    /// The link's address: the source for a receiver, the target for a sender.
    pub fn address(&self) -> &str {
        let terminus = if self.receives { &self.source } else { &self.target };
        match terminus.undescribed() {
            AmqpValue::List(fields) => fields.first().and_then(AmqpValue::as_text).unwrap_or_default(),
            _ => "",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlowFrame {
    pub next_incoming: Option<u32>,
    pub incoming_window: u32,
    pub next_outgoing: u32,
    pub outgoing_window: u32,
    pub handle: Option<u32>,
    pub delivery_count: Option<u32>,
    pub credit: Option<u32>,
    /// Requests that unused credit be returned.
    pub drain: bool,
    pub echo: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Transfer {
    pub handle: u32,
    pub delivery: Option<u32>,
    pub tag: Vec<u8>,
    /// The message format; 0 is standard AMQP.
    pub format: u32,
    pub settled: bool,
    pub more: bool,
    pub aborted: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Disposition {
    /// Whether the sender of this frame is the receiver of the deliveries.
    pub by_receiver: bool,
    pub first: u32,
    pub last: Option<u32>,
    pub settled: bool,
    pub state: AmqpValue,
}

/// Descriptors of delivery outcomes.
pub const ACCEPTED: u64 = 0x24;
pub const REJECTED: u64 = 0x25;
pub const RELEASED: u64 = 0x26;
pub const MODIFIED: u64 = 0x27;

#[derive(Clone, Debug, PartialEq)]
pub struct Error {
    /// An AMQP or Azure error condition.
    pub condition: String,
    pub description: String,
    pub info: Vec<(AmqpValue, AmqpValue)>,
}

impl Error {
    pub fn new(condition: &str, description: impl Into<String>) -> Self {
        Self {
            condition: condition.to_owned(),
            description: description.into(),
            info: Vec::new(),
        }
    }

    pub fn value(&self) -> AmqpValue {
        let info = if self.info.is_empty() {
            AmqpValue::Null
        } else {
            AmqpValue::Map(self.info.clone())
        };
        let fields = vec![
            AmqpValue::symbol(&self.condition),
            AmqpValue::text(&self.description),
            info,
        ];
        described(ERROR, fields)
    }

    fn read(value: &AmqpValue) -> Option<Self> {
        let AmqpValue::List(fields) = value.undescribed() else {
            return None;
        };
        let text = |at: usize| {
            fields
                .get(at)
                .and_then(AmqpValue::as_text)
                .unwrap_or_default()
                .to_owned()
        };
        Some(Self {
            condition: text(0),
            description: text(1),
            info: Vec::new(),
        })
    }
}

pub fn described(code: u64, fields: Vec<AmqpValue>) -> AmqpValue {
    AmqpValue::Described(AmqpValue::Ulong(code).into(), AmqpValue::List(fields).into())
}

/// Returns the descriptor code and the fields of a described list.
pub fn fields(value: AmqpValue) -> Option<(u64, Vec<AmqpValue>)> {
    match value {
        AmqpValue::Described(descriptor, value) => match (*descriptor, *value) {
            (AmqpValue::Ulong(code), AmqpValue::List(fields)) => Some((code, fields)),
            _ => None,
        },
        _ => None,
    }
}

/// Fields by position. Omitted fields are null.
struct PerformativeFields(Vec<AmqpValue>);

impl PerformativeFields {
    fn take(&mut self, at: usize) -> AmqpValue {
        self.0
            .get_mut(at)
            .map_or(AmqpValue::Null, |value| std::mem::replace(value, AmqpValue::Null))
    }

    fn u32(&mut self, at: usize) -> Option<u32> {
        self.take(at).as_u32()
    }

    fn required_u32(&mut self, at: usize) -> Result<u32, MalformedAmqp> {
        self.u32(at)
            .ok_or(MalformedAmqp("performative lacks a mandatory numeric field"))
    }

    fn bool(&mut self, at: usize) -> bool {
        self.take(at).as_bool().unwrap_or(false)
    }

    fn text(&mut self, at: usize) -> Option<String> {
        self.take(at).as_text().map(str::to_owned)
    }

    fn u8(&mut self, at: usize) -> Option<u8> {
        self.u32(at).and_then(|number| number.try_into().ok())
    }
}

impl Performative {
    /// Decodes the performative of a frame body. The payload remains in `reader`.
    pub fn read(reader: &mut AmqpReader<'_>) -> Result<Self, MalformedAmqp> {
        let (code, list) = fields(reader.value()?).ok_or(MalformedAmqp("frame without a performative"))?;
        let mut fields = PerformativeFields(list);
        Ok(match code {
            OPEN => Self::Open(OpenFrame {
                container: fields.text(0).unwrap_or_default(),
                hostname: fields.text(1),
                frame_bytes_max: fields.u32(2),
                channel_max: fields.u32(3).and_then(|number| number.try_into().ok()),
                idle_ms: fields.u32(4),
            }),
            BEGIN => Self::Begin(BeginFrame {
                remote_channel: fields.u32(0).and_then(|number| number.try_into().ok()),
                next_outgoing: fields.required_u32(1)?,
                incoming_window: fields.required_u32(2)?,
                outgoing_window: fields.required_u32(3)?,
                handle_max: fields.u32(4),
            }),
            ATTACH => Self::Attach(Box::new(Attach {
                name: fields.text(0).ok_or(MalformedAmqp("attach without a link name"))?,
                handle: fields.required_u32(1)?,
                receives: fields.bool(2),
                sender_settles: fields.u8(3).unwrap_or(2),
                receiver_settles: fields.u8(4).unwrap_or(0),
                source: fields.take(5),
                target: fields.take(6),
                delivery_count: fields.u32(9),
                message_bytes_max: fields.take(10).as_u64(),
                desired_capabilities: fields.take(12),
                properties: fields.take(13),
            })),
            FLOW => Self::Flow(FlowFrame {
                next_incoming: fields.u32(0),
                incoming_window: fields.required_u32(1)?,
                next_outgoing: fields.required_u32(2)?,
                outgoing_window: fields.required_u32(3)?,
                handle: fields.u32(4),
                delivery_count: fields.u32(5),
                credit: fields.u32(6),
                drain: fields.bool(8),
                echo: fields.bool(9),
            }),
            TRANSFER => Self::Transfer(Transfer {
                handle: fields.required_u32(0)?,
                delivery: fields.u32(1),
                tag: match fields.take(2) {
                    AmqpValue::Binary(tag) => tag,
                    _ => Vec::new(),
                },
                format: fields.u32(3).unwrap_or(0),
                settled: fields.bool(4),
                more: fields.bool(5),
                aborted: fields.bool(9),
            }),
            DISPOSITION => Self::Disposition(Disposition {
                by_receiver: fields.bool(0),
                first: fields.required_u32(1)?,
                last: fields.u32(2),
                settled: fields.bool(3),
                state: fields.take(4),
            }),
            DETACH => Self::Detach {
                handle: fields.required_u32(0)?,
                closed: fields.bool(1),
                error: Error::read(&fields.take(2)),
            },
            END => Self::End {
                error: Error::read(&fields.take(0)),
            },
            CLOSE => Self::Close {
                error: Error::read(&fields.take(0)),
            },
            _ => return Err(MalformedAmqp("unknown performative")),
        })
    }

    pub fn write(self, out: &mut Vec<u8>) {
        let (code, mut fields) = self.fields();
        // AMQP allows omitting trailing null fields, but Azure's Python SDK requires all of them.
        let count = match code {
            OPEN => 10,
            BEGIN => 8,
            ATTACH => 14,
            FLOW | TRANSFER => 11,
            DISPOSITION => 6,
            DETACH => 3,
            _ => 1,
        };
        fields.resize(count, AmqpValue::Null);
        described(code, fields).write(out);
    }

    fn fields(self) -> (u64, Vec<AmqpValue>) {
        let uint = |number: Option<u32>| number.map_or(AmqpValue::Null, AmqpValue::Uint);
        let ushort = |number: Option<u16>| number.map_or(AmqpValue::Null, AmqpValue::Ushort);
        let text = |text: Option<String>| text.map_or(AmqpValue::Null, AmqpValue::Text);
        let error = |error: Option<Error>| error.map_or(AmqpValue::Null, |error| error.value());
        match self {
            Self::Open(open) => (
                OPEN,
                vec![
                    AmqpValue::Text(open.container),
                    text(open.hostname),
                    uint(open.frame_bytes_max),
                    ushort(open.channel_max),
                    uint(open.idle_ms),
                ],
            ),
            Self::Begin(begin) => (
                BEGIN,
                vec![
                    ushort(begin.remote_channel),
                    AmqpValue::Uint(begin.next_outgoing),
                    AmqpValue::Uint(begin.incoming_window),
                    AmqpValue::Uint(begin.outgoing_window),
                    uint(begin.handle_max),
                ],
            ),
            Self::Attach(attach) => (
                ATTACH,
                vec![
                    AmqpValue::Text(attach.name),
                    AmqpValue::Uint(attach.handle),
                    AmqpValue::Bool(attach.receives),
                    AmqpValue::Ubyte(attach.sender_settles),
                    AmqpValue::Ubyte(attach.receiver_settles),
                    attach.source,
                    attach.target,
                    AmqpValue::Null,
                    AmqpValue::Null,
                    uint(attach.delivery_count),
                    attach.message_bytes_max.map_or(AmqpValue::Null, AmqpValue::Ulong),
                    AmqpValue::Null,
                    attach.desired_capabilities,
                    attach.properties,
                ],
            ),
            Self::Flow(flow) => (
                FLOW,
                vec![
                    uint(flow.next_incoming),
                    AmqpValue::Uint(flow.incoming_window),
                    AmqpValue::Uint(flow.next_outgoing),
                    AmqpValue::Uint(flow.outgoing_window),
                    uint(flow.handle),
                    uint(flow.delivery_count),
                    uint(flow.credit),
                    AmqpValue::Null,
                    AmqpValue::Bool(flow.drain),
                    AmqpValue::Bool(flow.echo),
                ],
            ),
            Self::Transfer(transfer) => (
                TRANSFER,
                vec![
                    AmqpValue::Uint(transfer.handle),
                    uint(transfer.delivery),
                    match transfer.delivery {
                        Some(_) => AmqpValue::Binary(transfer.tag),
                        None => AmqpValue::Null,
                    },
                    transfer
                        .delivery
                        .map_or(AmqpValue::Null, |_| AmqpValue::Uint(transfer.format)),
                    AmqpValue::Bool(transfer.settled),
                    AmqpValue::Bool(transfer.more),
                ],
            ),
            Self::Disposition(disposition) => (
                DISPOSITION,
                vec![
                    AmqpValue::Bool(disposition.by_receiver),
                    AmqpValue::Uint(disposition.first),
                    uint(disposition.last),
                    AmqpValue::Bool(disposition.settled),
                    disposition.state,
                ],
            ),
            Self::Detach {
                handle,
                closed,
                error: cause,
            } => (
                DETACH,
                vec![AmqpValue::Uint(handle), AmqpValue::Bool(closed), error(cause)],
            ),
            Self::End { error: cause } => (END, vec![error(cause)]),
            Self::Close { error: cause } => (CLOSE, vec![error(cause)]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn performatives_round_trip() {
        let all = [
            Performative::Open(OpenFrame {
                container: "me".into(),
                hostname: Some("hub.test".into()),
                frame_bytes_max: Some(65_536),
                channel_max: Some(7),
                idle_ms: Some(1_000),
            }),
            Performative::Begin(BeginFrame {
                remote_channel: Some(1),
                next_outgoing: 2,
                incoming_window: 3,
                outgoing_window: 4,
                handle_max: Some(5),
            }),
            Performative::Attach(Box::new(Attach {
                name: "link".into(),
                handle: 1,
                receives: true,
                sender_settles: 1,
                receiver_settles: 1,
                source: described(0x28, vec![AmqpValue::text("telemetry")]),
                target: described(0x29, vec![]),
                delivery_count: Some(0),
                message_bytes_max: Some(9),
                desired_capabilities: AmqpValue::symbol("wish"),
                properties: AmqpValue::Map(Vec::new()),
            })),
            Performative::Flow(FlowFrame {
                handle: Some(1),
                credit: Some(10),
                drain: true,
                ..FlowFrame::default()
            }),
            Performative::Transfer(Transfer {
                handle: 1,
                delivery: Some(2),
                tag: vec![3],
                settled: true,
                ..Transfer::default()
            }),
            Performative::Disposition(Disposition {
                by_receiver: true,
                first: 1,
                last: Some(2),
                settled: true,
                state: described(ACCEPTED, vec![]),
            }),
            Performative::Detach {
                handle: 1,
                closed: true,
                error: Some(Error::new("amqp:not-found", "there is none")),
            },
            Performative::End { error: None },
            Performative::Close { error: None },
        ];
        for performative in all {
            let mut bytes = Vec::new();
            performative.clone().write(&mut bytes);
            bytes.extend(b"payload");
            let mut reader = AmqpReader::new(&bytes);
            assert_eq!(Performative::read(&mut reader), Ok(performative));
            assert_eq!(reader.rest(), b"payload");
        }
    }
}
