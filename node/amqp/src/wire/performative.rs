//! What frames say: the nine performatives, as far as anybody here reads or writes them.

use super::value::{Malformed, Reader, Value};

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
    Open(Open),
    Begin(Begin),
    Attach(Box<Attach>),
    Flow(Flow),
    /// The message, or a part of it, follows in the frame.
    Transfer(Transfer),
    Disposition(Disposition),
    Detach {
        handle: u32,
        /// The link is gone for good.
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
pub struct Open {
    pub container: String,
    /// Whom the client means.
    pub hostname: Option<String>,
    pub frame_bytes_max: Option<u32>,
    pub channel_max: Option<u16>,
    pub idle_ms: Option<u32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Begin {
    /// Of the other's session, in an answer.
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
    /// Whoever says it receives.
    pub receives: bool,
    /// 0: unsettled, 1: settled, 2: both.
    pub sender_settles: u8,
    pub receiver_settles: u8,
    pub source: Value,
    pub target: Value,
    pub delivery_count: Option<u32>,
    pub message_bytes_max: Option<u64>,
    /// A symbol, or a list of symbols.
    pub desired_capabilities: Value,
    pub properties: Value,
}

impl Attach {
    pub fn desires(&self, capability: &str) -> bool {
        match &self.desired_capabilities {
            Value::List(all) => all.iter().any(|one| one.as_text() == Some(capability)),
            one => one.as_text() == Some(capability),
        }
    }

    /// Where the link leads: the source of whoever receives, the target of whoever sends.
    pub fn address(&self) -> &str {
        let terminus = if self.receives { &self.source } else { &self.target };
        match terminus.plain() {
            Value::List(fields) => fields.first().and_then(Value::as_text).unwrap_or_default(),
            _ => "",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flow {
    pub next_incoming: Option<u32>,
    pub incoming_window: u32,
    pub next_outgoing: u32,
    pub outgoing_window: u32,
    pub handle: Option<u32>,
    pub delivery_count: Option<u32>,
    pub credit: Option<u32>,
    /// Credit that is not used is to be given back.
    pub drain: bool,
    pub echo: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Transfer {
    pub handle: u32,
    pub delivery: Option<u32>,
    pub tag: Vec<u8>,
    /// How the message is written: 0 is AMQP's own way.
    pub format: u32,
    pub settled: bool,
    pub more: bool,
    pub aborted: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Disposition {
    /// Whoever says it received.
    pub by_receiver: bool,
    pub first: u32,
    pub last: Option<u32>,
    pub settled: bool,
    pub state: Value,
}

/// What became of a delivery.
pub const ACCEPTED: u64 = 0x24;
pub const REJECTED: u64 = 0x25;
pub const RELEASED: u64 = 0x26;
pub const MODIFIED: u64 = 0x27;

#[derive(Clone, Debug, PartialEq)]
pub struct Error {
    /// One of AMQP's, or of Azure's.
    pub condition: String,
    pub description: String,
    pub info: Vec<(Value, Value)>,
}

impl Error {
    pub fn new(condition: &str, description: impl Into<String>) -> Self {
        Self {
            condition: condition.to_owned(),
            description: description.into(),
            info: Vec::new(),
        }
    }

    pub fn value(&self) -> Value {
        let info = match self.info.is_empty() {
            true => Value::Null,
            false => Value::Map(self.info.clone()),
        };
        let fields = vec![Value::symbol(&self.condition), Value::text(&self.description), info];
        described(ERROR, fields)
    }

    fn read(value: &Value) -> Option<Self> {
        let Value::List(fields) = value.plain() else {
            return None;
        };
        let text = |at: usize| fields.get(at).and_then(Value::as_text).unwrap_or_default().to_owned();
        Some(Self {
            condition: text(0),
            description: text(1),
            info: Vec::new(),
        })
    }
}

pub fn described(code: u64, fields: Vec<Value>) -> Value {
    Value::Described(Value::Ulong(code).into(), Value::List(fields).into())
}

/// The code and fields of a list that is described by a number.
pub fn fields(value: Value) -> Option<(u64, Vec<Value>)> {
    match value {
        Value::Described(descriptor, value) => match (*descriptor, *value) {
            (Value::Ulong(code), Value::List(fields)) => Some((code, fields)),
            _ => None,
        },
        _ => None,
    }
}

/// Fields by their places; those that are left out are null.
struct Fields(Vec<Value>);

impl Fields {
    fn take(&mut self, at: usize) -> Value {
        self.0
            .get_mut(at)
            .map_or(Value::Null, |value| std::mem::replace(value, Value::Null))
    }

    fn u32(&mut self, at: usize) -> Option<u32> {
        self.take(at).as_u32()
    }

    fn must(&mut self, at: usize) -> Result<u32, Malformed> {
        self.u32(at)
            .ok_or(Malformed("a performative without a number that it needs"))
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
    /// Of a frame's body; what follows it there stays in `reader`.
    ///
    /// # Errors
    /// It is none, or lacks what it needs.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (code, list) = fields(reader.value()?).ok_or(Malformed("a frame without a performative"))?;
        let mut fields = Fields(list);
        Ok(match code {
            OPEN => Self::Open(Open {
                container: fields.text(0).unwrap_or_default(),
                hostname: fields.text(1),
                frame_bytes_max: fields.u32(2),
                channel_max: fields.u32(3).and_then(|number| number.try_into().ok()),
                idle_ms: fields.u32(4),
            }),
            BEGIN => Self::Begin(Begin {
                remote_channel: fields.u32(0).and_then(|number| number.try_into().ok()),
                next_outgoing: fields.must(1)?,
                incoming_window: fields.must(2)?,
                outgoing_window: fields.must(3)?,
                handle_max: fields.u32(4),
            }),
            ATTACH => Self::Attach(Box::new(Attach {
                name: fields.text(0).ok_or(Malformed("a link without a name"))?,
                handle: fields.must(1)?,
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
            FLOW => Self::Flow(Flow {
                next_incoming: fields.u32(0),
                incoming_window: fields.must(1)?,
                next_outgoing: fields.must(2)?,
                outgoing_window: fields.must(3)?,
                handle: fields.u32(4),
                delivery_count: fields.u32(5),
                credit: fields.u32(6),
                drain: fields.bool(8),
                echo: fields.bool(9),
            }),
            TRANSFER => Self::Transfer(Transfer {
                handle: fields.must(0)?,
                delivery: fields.u32(1),
                tag: match fields.take(2) {
                    Value::Binary(tag) => tag,
                    _ => Vec::new(),
                },
                format: fields.u32(3).unwrap_or(0),
                settled: fields.bool(4),
                more: fields.bool(5),
                aborted: fields.bool(9),
            }),
            DISPOSITION => Self::Disposition(Disposition {
                by_receiver: fields.bool(0),
                first: fields.must(1)?,
                last: fields.u32(2),
                settled: fields.bool(3),
                state: fields.take(4),
            }),
            DETACH => Self::Detach {
                handle: fields.must(0)?,
                closed: fields.bool(1),
                error: Error::read(&fields.take(2)),
            },
            END => Self::End {
                error: Error::read(&fields.take(0)),
            },
            CLOSE => Self::Close {
                error: Error::read(&fields.take(0)),
            },
            _ => return Err(Malformed("a performative that does not exist")),
        })
    }

    pub fn write(self, out: &mut Vec<u8>) {
        let (code, mut fields) = self.fields();
        // AMQP lets whoever writes leave out what is null at the end; Azure's SDK for Python wants all of it.
        let count = match code {
            OPEN => 10,
            BEGIN => 8,
            ATTACH => 14,
            FLOW | TRANSFER => 11,
            DISPOSITION => 6,
            DETACH => 3,
            _ => 1,
        };
        fields.resize(count, Value::Null);
        described(code, fields).write(out);
    }

    fn fields(self) -> (u64, Vec<Value>) {
        let uint = |number: Option<u32>| number.map_or(Value::Null, Value::Uint);
        let ushort = |number: Option<u16>| number.map_or(Value::Null, Value::Ushort);
        let text = |text: Option<String>| text.map_or(Value::Null, Value::Text);
        let error = |error: Option<Error>| error.map_or(Value::Null, |error| error.value());
        match self {
            Self::Open(open) => (
                OPEN,
                vec![
                    Value::Text(open.container),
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
                    Value::Uint(begin.next_outgoing),
                    Value::Uint(begin.incoming_window),
                    Value::Uint(begin.outgoing_window),
                    uint(begin.handle_max),
                ],
            ),
            Self::Attach(attach) => (
                ATTACH,
                vec![
                    Value::Text(attach.name),
                    Value::Uint(attach.handle),
                    Value::Bool(attach.receives),
                    Value::Ubyte(attach.sender_settles),
                    Value::Ubyte(attach.receiver_settles),
                    attach.source,
                    attach.target,
                    Value::Null,
                    Value::Null,
                    uint(attach.delivery_count),
                    attach.message_bytes_max.map_or(Value::Null, Value::Ulong),
                    Value::Null,
                    attach.desired_capabilities,
                    attach.properties,
                ],
            ),
            Self::Flow(flow) => (
                FLOW,
                vec![
                    uint(flow.next_incoming),
                    Value::Uint(flow.incoming_window),
                    Value::Uint(flow.next_outgoing),
                    Value::Uint(flow.outgoing_window),
                    uint(flow.handle),
                    uint(flow.delivery_count),
                    uint(flow.credit),
                    Value::Null,
                    Value::Bool(flow.drain),
                    Value::Bool(flow.echo),
                ],
            ),
            Self::Transfer(transfer) => (
                TRANSFER,
                vec![
                    Value::Uint(transfer.handle),
                    uint(transfer.delivery),
                    match transfer.delivery {
                        Some(_) => Value::Binary(transfer.tag),
                        None => Value::Null,
                    },
                    transfer.delivery.map_or(Value::Null, |_| Value::Uint(transfer.format)),
                    Value::Bool(transfer.settled),
                    Value::Bool(transfer.more),
                ],
            ),
            Self::Disposition(disposition) => (
                DISPOSITION,
                vec![
                    Value::Bool(disposition.by_receiver),
                    Value::Uint(disposition.first),
                    uint(disposition.last),
                    Value::Bool(disposition.settled),
                    disposition.state,
                ],
            ),
            Self::Detach {
                handle,
                closed,
                error: why,
            } => (DETACH, vec![Value::Uint(handle), Value::Bool(closed), error(why)]),
            Self::End { error: why } => (END, vec![error(why)]),
            Self::Close { error: why } => (CLOSE, vec![error(why)]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn performatives_are_read_as_they_were_written() {
        let all = [
            Performative::Open(Open {
                container: "me".into(),
                hostname: Some("hub.test".into()),
                frame_bytes_max: Some(65_536),
                channel_max: Some(7),
                idle_ms: Some(1_000),
            }),
            Performative::Begin(Begin {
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
                source: described(0x28, vec![Value::text("telemetry")]),
                target: described(0x29, vec![]),
                delivery_count: Some(0),
                message_bytes_max: Some(9),
                desired_capabilities: Value::symbol("wish"),
                properties: Value::Map(Vec::new()),
            })),
            Performative::Flow(Flow {
                handle: Some(1),
                credit: Some(10),
                drain: true,
                ..Flow::default()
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
            let mut reader = Reader::new(&bytes);
            assert_eq!(Performative::read(&mut reader), Ok(performative));
            assert_eq!(reader.rest(), b"payload");
        }
    }
}
