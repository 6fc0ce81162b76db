//! AMQP messages, encoded as a sequence of sections.

use super::value::{decoded_bytes_max, AmqpReader, AmqpValue, MalformedAmqp};

const HEADER: u64 = 0x70;
const DELIVERY_ANNOTATIONS: u64 = 0x71;
const ANNOTATIONS: u64 = 0x72;
const PROPERTIES: u64 = 0x73;
const APPLICATION: u64 = 0x74;
const DATA: u64 = 0x75;
const SEQUENCE: u64 = 0x76;
const VALUE: u64 = 0x77;
const FOOTER: u64 = 0x78;
/// Message format of a transfer that carries a batch.
const BATCH: u32 = 0x8001_3700;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct AmqpMessage {
    /// Encoded, but ignored when decoding.
    pub delivery_annotations: Vec<(AmqpValue, AmqpValue)>,
    pub annotations: Vec<(AmqpValue, AmqpValue)>,
    pub properties: AmqpProperties,
    pub application: Vec<(AmqpValue, AmqpValue)>,
    pub body: AmqpBody,
}

#[derive(Clone, Debug, PartialEq)]
pub enum AmqpBody {
    Data(Vec<u8>),
    Value(AmqpValue),
}

impl Default for AmqpBody {
    fn default() -> Self {
        Self::Data(Vec::new())
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct AmqpProperties {
    /// A string, a number or a UUID.
    pub message_id: AmqpValue,
    pub user_id: AmqpValue,
    pub to: Option<String>,
    pub subject: Option<String>,
    pub reply_to: Option<String>,
    pub correlation_id: AmqpValue,
    pub content_type: Option<String>,
    pub content_encoding: Option<String>,
    /// Milliseconds since the Unix epoch.
    pub expires_at: Option<i64>,
}

impl AmqpMessage {
    pub fn read(bytes: &[u8]) -> Result<Self, MalformedAmqp> {
        Self::read_sections(&mut AmqpReader::new(bytes))
    }

    fn read_sections(reader: &mut AmqpReader<'_>) -> Result<Self, MalformedAmqp> {
        let mut message = Self::default();
        let mut has_data = false;
        while !reader.is_empty() {
            let AmqpValue::Described(descriptor, value) = reader.value()? else {
                return Err(MalformedAmqp("message section without a descriptor"));
            };
            match (descriptor.as_u64(), *value) {
                (Some(HEADER | DELIVERY_ANNOTATIONS | FOOTER), _) => {}
                (Some(ANNOTATIONS), AmqpValue::Map(pairs)) => message.annotations = pairs,
                (Some(PROPERTIES), AmqpValue::List(fields)) => message.properties = AmqpProperties::read(fields),
                (Some(APPLICATION), AmqpValue::Map(pairs)) => message.application = pairs,
                // Multiple data sections are concatenated.
                (Some(DATA), AmqpValue::Binary(bytes)) => match &mut message.body {
                    AmqpBody::Data(data) if has_data => data.extend(bytes),
                    body => (*body, has_data) = (AmqpBody::Data(bytes), true),
                },
                (Some(VALUE), value) => message.body = AmqpBody::Value(value),
                (Some(SEQUENCE), value @ AmqpValue::List(_)) => message.body = AmqpBody::Value(value),
                _ => return Err(MalformedAmqp("unknown or invalid message section")),
            }
        }
        Ok(message)
    }

    /// Decodes the messages of a transfer. Azure's SDKs batch several into one, each in a data section.
    pub fn read_all(format: u32, bytes: &[u8]) -> Result<Vec<Self>, MalformedAmqp> {
        if format != BATCH {
            return Self::read(bytes).map(|message| vec![message]);
        }
        let (mut reader, mut all) = (AmqpReader::new(bytes), Vec::new());
        // The messages share one budget, so that many small messages cannot multiply the limit.
        let mut budget_bytes = decoded_bytes_max(bytes.len());
        while !reader.is_empty() {
            if let AmqpValue::Described(descriptor, value) = reader.value()? {
                if let (Some(DATA), AmqpValue::Binary(bytes)) = (descriptor.as_u64(), *value) {
                    let mut sections = AmqpReader::with_budget(&bytes, budget_bytes);
                    all.push(Self::read_sections(&mut sections)?);
                    budget_bytes = sections.budget_bytes();
                }
            }
        }
        Ok(all)
    }

    pub fn bytes(self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut put = |code: u64, value: AmqpValue| {
            AmqpValue::Described(AmqpValue::Ulong(code).into(), value.into()).write(&mut out)
        };
        if !self.delivery_annotations.is_empty() {
            put(DELIVERY_ANNOTATIONS, AmqpValue::Map(self.delivery_annotations));
        }
        if !self.annotations.is_empty() {
            put(ANNOTATIONS, AmqpValue::Map(self.annotations));
        }
        let properties = self.properties.fields();
        if !properties.is_empty() {
            put(PROPERTIES, AmqpValue::List(properties));
        }
        if !self.application.is_empty() {
            put(APPLICATION, AmqpValue::Map(self.application));
        }
        match self.body {
            AmqpBody::Data(data) => put(DATA, AmqpValue::Binary(data)),
            AmqpBody::Value(value) => put(VALUE, value),
        }
        out
    }

    /// Looks up an application property.
    pub fn application_property(&self, name: &str) -> Option<&AmqpValue> {
        let mut pairs = self.application.iter();
        pairs
            .find(|(key, _)| key.as_text() == Some(name))
            .map(|(_, value)| value)
    }

    /// Looks up a message annotation.
    pub fn annotation(&self, name: &str) -> Option<&AmqpValue> {
        let mut pairs = self.annotations.iter();
        pairs
            .find(|(key, _)| key.as_text() == Some(name))
            .map(|(_, value)| value)
    }
}

impl AmqpBody {
    /// Converts a binary or scalar body to bytes.
    pub fn into_bytes(self) -> Result<Vec<u8>, MalformedAmqp> {
        match self {
            Self::Data(bytes) | Self::Value(AmqpValue::Binary(bytes)) => Ok(bytes),
            Self::Value(AmqpValue::Null) => Ok(Vec::new()),
            Self::Value(value) => match value.to_text() {
                Some(text) => Ok(text.into_bytes()),
                None => Err(MalformedAmqp(
                    "list and map bodies are not supported; send bytes or text",
                )),
            },
        }
    }
}

impl AmqpProperties {
    fn read(fields: Vec<AmqpValue>) -> Self {
        let mut fields = fields.into_iter();
        let mut next = || fields.next().unwrap_or_default();
        let text = |value: AmqpValue| value.as_text().map(str::to_owned);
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
                AmqpValue::Timestamp(at) => Some(at),
                _ => None,
            },
        }
    }

    fn fields(self) -> Vec<AmqpValue> {
        let text = |text: Option<String>| text.map_or(AmqpValue::Null, AmqpValue::Text);
        let symbol = |text: Option<String>| text.map_or(AmqpValue::Null, AmqpValue::Symbol);
        let mut fields = vec![
            self.message_id,
            self.user_id,
            text(self.to),
            text(self.subject),
            text(self.reply_to),
            self.correlation_id,
            symbol(self.content_type),
            symbol(self.content_encoding),
            self.expires_at.map_or(AmqpValue::Null, AmqpValue::Timestamp),
        ];
        while fields.last().is_some_and(AmqpValue::is_null) {
            fields.pop();
        }
        fields
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_round_trips() {
        let message = AmqpMessage {
            annotations: vec![(AmqpValue::symbol("x-opt-offset"), AmqpValue::text("7"))],
            properties: AmqpProperties {
                message_id: AmqpValue::text("m-1"),
                content_type: Some("application/json".into()),
                expires_at: Some(5),
                ..AmqpProperties::default()
            },
            application: vec![(AmqpValue::text("room"), AmqpValue::text("4"))],
            body: AmqpBody::Data(b"{}".to_vec()),
            ..AmqpMessage::default()
        };
        assert_eq!(AmqpMessage::read(&message.clone().bytes()), Ok(message));
        let empty = AmqpMessage::default();
        assert_eq!(AmqpMessage::read(&empty.clone().bytes()), Ok(empty));
    }

    #[test]
    fn data_sections_are_concatenated() {
        let mut bytes = Vec::new();
        for piece in [b"a".to_vec(), b"b".to_vec()] {
            AmqpValue::Described(AmqpValue::Ulong(DATA).into(), AmqpValue::Binary(piece).into()).write(&mut bytes);
        }
        assert_eq!(AmqpMessage::read(&bytes).unwrap().body, AmqpBody::Data(b"ab".to_vec()));
        let message = |text: &str| AmqpMessage {
            body: AmqpBody::Data(text.as_bytes().to_vec()),
            ..AmqpMessage::default()
        };
        let mut batch = Vec::new();
        for text in ["a", "b"] {
            let bytes = AmqpValue::Binary(message(text).bytes());
            AmqpValue::Described(AmqpValue::Ulong(DATA).into(), bytes.into()).write(&mut batch);
        }
        assert_eq!(
            AmqpMessage::read_all(BATCH, &batch),
            Ok(vec![message("a"), message("b")])
        );
        let list = AmqpBody::Value(AmqpValue::List(vec![AmqpValue::Null]));
        assert!(list.into_bytes().is_err());
        assert_eq!(AmqpBody::Value(AmqpValue::text("on")).into_bytes(), Ok(b"on".to_vec()));
    }
}
