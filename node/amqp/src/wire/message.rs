//! Messages: sections behind one another.

use super::value::{Malformed, Reader, Value};

const HEADER: u64 = 0x70;
const DELIVERY_ANNOTATIONS: u64 = 0x71;
const ANNOTATIONS: u64 = 0x72;
const PROPERTIES: u64 = 0x73;
const APPLICATION: u64 = 0x74;
const DATA: u64 = 0x75;
const SEQUENCE: u64 = 0x76;
const VALUE: u64 = 0x77;
const FOOTER: u64 = 0x78;
/// Of a transfer with several messages.
const BATCH: u32 = 0x8001_3700;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Message {
    /// Only written.
    pub delivery_annotations: Vec<(Value, Value)>,
    pub annotations: Vec<(Value, Value)>,
    pub properties: Properties,
    pub application: Vec<(Value, Value)>,
    pub body: Body,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    Data(Vec<u8>),
    Value(Value),
}

impl Default for Body {
    fn default() -> Self {
        Self::Data(Vec::new())
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Properties {
    /// Text, a number, or 16 bytes.
    pub message_id: Value,
    pub user_id: Value,
    pub to: Option<String>,
    pub subject: Option<String>,
    pub reply_to: Option<String>,
    pub correlation_id: Value,
    pub content_type: Option<String>,
    pub content_encoding: Option<String>,
    /// Milliseconds since 1970.
    pub expires_at: Option<i64>,
}

impl Message {
    /// # Errors
    /// The bytes hold no message.
    pub fn read(bytes: &[u8]) -> Result<Self, Malformed> {
        let (mut reader, mut message) = (Reader::new(bytes), Self::default());
        let mut has_data = false;
        while !reader.is_empty() {
            let Value::Described(descriptor, value) = reader.value()? else {
                return Err(Malformed("a message whose section is nameless"));
            };
            match (descriptor.as_u64(), *value) {
                (Some(HEADER | DELIVERY_ANNOTATIONS | FOOTER), _) => {}
                (Some(ANNOTATIONS), Value::Map(pairs)) => message.annotations = pairs,
                (Some(PROPERTIES), Value::List(fields)) => message.properties = Properties::read(fields),
                (Some(APPLICATION), Value::Map(pairs)) => message.application = pairs,
                // There may be several, which are one.
                (Some(DATA), Value::Binary(bytes)) => match &mut message.body {
                    Body::Data(data) if has_data => data.extend(bytes),
                    body => (*body, has_data) = (Body::Data(bytes), true),
                },
                (Some(VALUE), value) => message.body = Body::Value(value),
                (Some(SEQUENCE), value @ Value::List(_)) => message.body = Body::Value(value),
                _ => return Err(Malformed("a message with an odd section")),
            }
        }
        Ok(message)
    }

    /// The messages of a transfer. Azure's SDKs put several into one, each in a data section.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_all(format: u32, bytes: &[u8]) -> Result<Vec<Self>, Malformed> {
        if format != BATCH {
            return Self::read(bytes).map(|message| vec![message]);
        }
        let (mut reader, mut all) = (Reader::new(bytes), Vec::new());
        while !reader.is_empty() {
            if let Value::Described(descriptor, value) = reader.value()? {
                if let (Some(DATA), Value::Binary(bytes)) = (descriptor.as_u64(), *value) {
                    all.push(Self::read(&bytes)?);
                }
            }
        }
        Ok(all)
    }

    pub fn bytes(self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut put =
            |code: u64, value: Value| Value::Described(Value::Ulong(code).into(), value.into()).write(&mut out);
        if !self.delivery_annotations.is_empty() {
            put(DELIVERY_ANNOTATIONS, Value::Map(self.delivery_annotations));
        }
        if !self.annotations.is_empty() {
            put(ANNOTATIONS, Value::Map(self.annotations));
        }
        let properties = self.properties.fields();
        if !properties.is_empty() {
            put(PROPERTIES, Value::List(properties));
        }
        if !self.application.is_empty() {
            put(APPLICATION, Value::Map(self.application));
        }
        match self.body {
            Body::Data(data) => put(DATA, Value::Binary(data)),
            Body::Value(value) => put(VALUE, value),
        }
        out
    }

    /// An application property, by its name.
    pub fn asked(&self, name: &str) -> Option<&Value> {
        let mut pairs = self.application.iter();
        pairs
            .find(|(key, _)| key.as_text() == Some(name))
            .map(|(_, value)| value)
    }

    /// An annotation, by its name.
    pub fn annotated(&self, name: &str) -> Option<&Value> {
        let mut pairs = self.annotations.iter();
        pairs
            .find(|(key, _)| key.as_text() == Some(name))
            .map(|(_, value)| value)
    }
}

impl Body {
    /// The content, whichever way the client wrote it.
    ///
    /// # Errors
    /// It is a list, a map or the like.
    pub fn into_bytes(self) -> Result<Vec<u8>, Malformed> {
        match self {
            Self::Data(bytes) | Self::Value(Value::Binary(bytes)) => Ok(bytes),
            Self::Value(Value::Null) => Ok(Vec::new()),
            Self::Value(value) => match value.told() {
                Some(text) => Ok(text.into_bytes()),
                None => Err(Malformed("a body of lists or maps; send bytes or text")),
            },
        }
    }
}

impl Properties {
    fn read(fields: Vec<Value>) -> Self {
        let mut fields = fields.into_iter();
        let mut next = || fields.next().unwrap_or_default();
        let text = |value: Value| value.as_text().map(str::to_owned);
        Self {
            message_id: next(),
            user_id: next(),
            to: text(next()),
            subject: text(next()),
            reply_to: text(next()),
            correlation_id: next(),
            content_type: text(next()),
            content_encoding: text(next()),
            expires_at: match next() {
                Value::Timestamp(at) => Some(at),
                _ => None,
            },
        }
    }

    fn fields(self) -> Vec<Value> {
        let text = |text: Option<String>| text.map_or(Value::Null, Value::Text);
        let symbol = |text: Option<String>| text.map_or(Value::Null, Value::Symbol);
        let mut fields = vec![
            self.message_id,
            self.user_id,
            text(self.to),
            text(self.subject),
            text(self.reply_to),
            self.correlation_id,
            symbol(self.content_type),
            symbol(self.content_encoding),
            self.expires_at.map_or(Value::Null, Value::Timestamp),
        ];
        while fields.last().is_some_and(Value::is_null) {
            fields.pop();
        }
        fields
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_read_as_it_was_written() {
        let message = Message {
            annotations: vec![(Value::symbol("x-opt-offset"), Value::text("7"))],
            properties: Properties {
                message_id: Value::text("m-1"),
                content_type: Some("application/json".into()),
                expires_at: Some(5),
                ..Properties::default()
            },
            application: vec![(Value::text("room"), Value::text("4"))],
            body: Body::Data(b"{}".to_vec()),
            ..Message::default()
        };
        assert_eq!(Message::read(&message.clone().bytes()), Ok(message));
        let empty = Message::default();
        assert_eq!(Message::read(&empty.clone().bytes()), Ok(empty));
    }

    #[test]
    fn a_body_of_several_pieces_is_one() {
        let mut bytes = Vec::new();
        for piece in [b"a".to_vec(), b"b".to_vec()] {
            Value::Described(Value::Ulong(DATA).into(), Value::Binary(piece).into()).write(&mut bytes);
        }
        assert_eq!(Message::read(&bytes).unwrap().body, Body::Data(b"ab".to_vec()));
        let message = |text: &str| Message {
            body: Body::Data(text.as_bytes().to_vec()),
            ..Message::default()
        };
        let mut batch = Vec::new();
        for text in ["a", "b"] {
            let bytes = Value::Binary(message(text).bytes());
            Value::Described(Value::Ulong(DATA).into(), bytes.into()).write(&mut batch);
        }
        assert_eq!(Message::read_all(BATCH, &batch), Ok(vec![message("a"), message("b")]));
        let list = Body::Value(Value::List(vec![Value::Null]));
        assert!(list.into_bytes().is_err());
        assert_eq!(Body::Value(Value::text("on")).into_bytes(), Ok(b"on".to_vec()));
    }
}
