//! A record as clients of event hubs read it: the body as the device sent it, and what an IoT Hub says of it.

use actors::feed::{Record, Sent};
use actors::id::{ShardId, TenantId};
use actors::time::Timestamp;
use node_live::record;

use crate::wire::{Body, Message, Properties, Value};

/// What Azure's SDKs send as properties of their own, in the names under which MQTT has them.
const CORRELATION: &str = "$.cid";
const USER: &str = "$.uid";
const ENCODING: &str = "$.ce";

/// The newest record of a partition, for readers that track their lag.
#[derive(Clone, Copy, Debug)]
pub struct LastEnqueued {
    pub number: u64,
    pub at: Timestamp,
    pub retrieved_at: Timestamp,
}

impl LastEnqueued {
    fn annotations(self) -> Vec<(Value, Value)> {
        let number = i64::try_from(self.number).unwrap_or(i64::MAX);
        let annotations = [
            ("last_enqueued_sequence_number", Value::Long(number)),
            ("last_enqueued_offset", Value::Text(number.to_string())),
            ("last_enqueued_time_utc", timestamp(self.at)),
            ("runtime_info_retrieval_time_utc", timestamp(self.retrieved_at)),
        ];
        annotations.map(|(name, value)| (Value::symbol(name), value)).into()
    }
}

pub fn event(shard: ShardId, tenant: TenantId, number: u64, record: &Record, last: Option<LastEnqueued>) -> Vec<u8> {
    let message = match record {
        Record::Sent(sent) => telemetry(sent),
        Record::Changed(_) => {
            let (kind, text) = record::told(shard, tenant, record);
            Message {
                properties: Properties {
                    content_type: Some("application/json".to_owned()),
                    content_encoding: Some("utf-8".to_owned()),
                    ..Properties::default()
                },
                application: vec![(Value::text("hf-kind"), Value::text(kind))],
                body: Body::Data(text.as_bytes().to_vec()),
                ..Message::default()
            }
        }
    };
    let source = match record {
        Record::Sent(_) => "Telemetry",
        Record::Changed(_) => "changes",
    };
    let (device, at) = (record.device().as_str(), timestamp(record.at()));
    let number = i64::try_from(number).unwrap_or(i64::MAX);
    let annotations = [
        ("x-opt-sequence-number", Value::Long(number)),
        ("x-opt-offset", Value::Text(number.to_string())),
        ("x-opt-enqueued-time", at.clone()),
        ("x-opt-partition-key", Value::text(device)),
        ("iothub-connection-device-id", Value::text(device)),
        ("iothub-enqueuedtime", at),
        ("iothub-message-source", Value::text(source)),
    ];
    let annotations = annotations.map(|(name, value)| (Value::symbol(name), value));
    Message {
        delivery_annotations: last.map(LastEnqueued::annotations).unwrap_or_default(),
        annotations: annotations.into(),
        ..message
    }
    .bytes()
}

fn telemetry(sent: &Sent) -> Message {
    let telemetry = &sent.telemetry;
    let own = |name: &str| {
        let mut properties = telemetry.properties.iter();
        properties
            .find(|(known, _)| known == name)
            .map(|(_, value)| value.clone())
    };
    let text = |text: Option<String>| text.map_or(Value::Null, Value::Text);
    let system = [CORRELATION, USER, ENCODING];
    let headers = record::headers(sent).into_iter();
    let application = headers.filter(|(name, _)| !system.contains(&&**name) && name != "content-type");
    Message {
        properties: Properties {
            message_id: text(telemetry.message_id.clone()),
            user_id: own(USER).map_or(Value::Null, |user| Value::Binary(user.into_bytes())),
            correlation_id: text(own(CORRELATION)),
            content_type: telemetry.content_type.clone(),
            content_encoding: own(ENCODING),
            ..Properties::default()
        },
        application: application
            .map(|(name, value)| (Value::Text(name.into_owned()), Value::Text(value.into_owned())))
            .collect(),
        body: Body::Data(telemetry.body.clone()),
        ..Message::default()
    }
}

pub fn timestamp(at: Timestamp) -> Value {
    Value::Timestamp(i64::try_from(at.0).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use actors::device::Telemetry;
    use actors::id::DeviceId;

    use super::*;

    #[test]
    fn an_event_says_what_an_iot_hub_says() {
        let sent = Sent {
            device: DeviceId::parse("pump").expect("a lawful id"),
            seq: 7,
            at: Timestamp(1_000),
            term: 1,
            index: 1,
            will: false,
            telemetry: Telemetry {
                body: b"{}".to_vec(),
                message_id: Some("m".into()),
                properties: [("room", "4"), (CORRELATION, "c")]
                    .map(|(name, value)| (name.into(), value.into()))
                    .into(),
                ..Telemetry::default()
            },
        };
        let bytes = event(ShardId(3), TenantId::DEFAULT, 41, &Record::Sent(sent.into()), None);
        let message = Message::read(&bytes).expect("a message");
        assert_eq!(message.annotated("x-opt-offset"), Some(&Value::text("41")));
        assert_eq!(
            message.annotated("iothub-connection-device-id"),
            Some(&Value::text("pump"))
        );
        assert_eq!(message.asked("room"), Some(&Value::text("4")));
        assert_eq!(message.asked(CORRELATION), None);
        assert_eq!(message.properties.correlation_id, Value::text("c"));
        assert_eq!(message.body, Body::Data(b"{}".to_vec()));
    }
}
