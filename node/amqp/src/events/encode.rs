//! Encodes a feed record as an Event Hubs event: the body as the device sent it, plus the annotations that an IoT Hub
//! adds.

use actors::feed::{DecodedFeedRecord, TelemetryRecord};
use actors::id::{ShardId, TenantId};
use actors::time::Timestamp;
use node_live::record;

use crate::wire::{AmqpBody, AmqpMessage, AmqpProperties, AmqpValue};

/// The MQTT names of the system properties that Azure's SDKs send.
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
    fn annotations(self) -> Vec<(AmqpValue, AmqpValue)> {
        let number = i64::try_from(self.number).unwrap_or(i64::MAX);
        let annotations = [
            ("last_enqueued_sequence_number", AmqpValue::Long(number)),
            ("last_enqueued_offset", AmqpValue::Text(number.to_string())),
            ("last_enqueued_time_utc", timestamp(self.at)),
            ("runtime_info_retrieval_time_utc", timestamp(self.retrieved_at)),
        ];
        annotations.map(|(name, value)| (AmqpValue::symbol(name), value)).into()
    }
}

pub fn event(
    shard: ShardId,
    tenant: TenantId,
    number: u64,
    record: &DecodedFeedRecord,
    last: Option<LastEnqueued>,
) -> Vec<u8> {
    let message = match record {
        DecodedFeedRecord::Telemetry(sent) => telemetry(sent),
        DecodedFeedRecord::Change(_) => {
            let (kind, text) = record::change_to_json(shard, tenant, record);
            AmqpMessage {
                properties: AmqpProperties {
                    content_type: Some("application/json".to_owned()),
                    content_encoding: Some("utf-8".to_owned()),
                    ..AmqpProperties::default()
                },
                application: vec![(AmqpValue::text("hf-kind"), AmqpValue::text(kind))],
                body: AmqpBody::Data(text.as_bytes().to_vec()),
                ..AmqpMessage::default()
            }
        }
    };
    let source = match record {
        DecodedFeedRecord::Telemetry(_) => "Telemetry",
        DecodedFeedRecord::Change(_) => "changes",
    };
    let (device, at) = (record.device().owner(), timestamp(record.at()));
    let number = i64::try_from(number).unwrap_or(i64::MAX);
    let annotations = [
        ("x-opt-sequence-number", AmqpValue::Long(number)),
        ("x-opt-offset", AmqpValue::Text(number.to_string())),
        ("x-opt-enqueued-time", at.clone()),
        ("x-opt-partition-key", AmqpValue::text(device)),
        ("iothub-connection-device-id", AmqpValue::text(device)),
        ("iothub-enqueuedtime", at),
        ("iothub-message-source", AmqpValue::text(source)),
    ];
    let module = record
        .device()
        .module()
        .map(|id| ("iothub-connection-module-id", AmqpValue::text(id)));
    let annotations = annotations
        .into_iter()
        .chain(module)
        .map(|(name, value)| (AmqpValue::symbol(name), value));
    AmqpMessage {
        delivery_annotations: last.map(LastEnqueued::annotations).unwrap_or_default(),
        annotations: annotations.collect(),
        ..message
    }
    .bytes()
}

fn telemetry(sent: &TelemetryRecord) -> AmqpMessage {
    let telemetry = &sent.telemetry;
    let property = |name: &str| {
        let mut properties = telemetry.properties.iter();
        properties
            .find(|(known, _)| known == name)
            .map(|(_, value)| value.clone())
    };
    let text = |text: Option<String>| text.map_or(AmqpValue::Null, AmqpValue::Text);
    let system = [CORRELATION, USER, ENCODING];
    let headers = record::headers(sent).into_iter();
    let application = headers.filter(|(name, _)| !system.contains(&&**name) && name != "content-type");
    AmqpMessage {
        properties: AmqpProperties {
            message_id: text(telemetry.message_id.clone()),
            user_id: property(USER).map_or(AmqpValue::Null, |user| AmqpValue::Binary(user.into_bytes())),
            correlation_id: text(property(CORRELATION)),
            content_type: telemetry.content_type.clone(),
            content_encoding: property(ENCODING),
            ..AmqpProperties::default()
        },
        application: application
            .map(|(name, value)| (AmqpValue::Text(name.into_owned()), AmqpValue::Text(value.into_owned())))
            .collect(),
        body: AmqpBody::Data(telemetry.body.clone()),
        ..AmqpMessage::default()
    }
}

pub fn timestamp(at: Timestamp) -> AmqpValue {
    AmqpValue::Timestamp(i64::try_from(at.0).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use actors::device::TelemetryMessage;
    use actors::id::DeviceId;

    use super::*;

    #[test]
    fn event_has_iot_hub_annotations() {
        let sent = TelemetryRecord {
            device: DeviceId::parse("pump").expect("a valid id"),
            seq: 7,
            at: Timestamp(1_000),
            term: 1,
            index: 1,
            will: false,
            telemetry: TelemetryMessage {
                body: b"{}".to_vec(),
                message_id: Some("m".into()),
                properties: [("room", "4"), (CORRELATION, "c")]
                    .map(|(name, value)| (name.into(), value.into()))
                    .into(),
                ..TelemetryMessage::default()
            },
        };
        let bytes = event(
            ShardId(3),
            TenantId::DEFAULT,
            41,
            &DecodedFeedRecord::Telemetry(sent.into()),
            None,
        );
        let message = AmqpMessage::read(&bytes).expect("a message");
        assert_eq!(message.annotation("x-opt-offset"), Some(&AmqpValue::text("41")));
        assert_eq!(
            message.annotation("iothub-connection-device-id"),
            Some(&AmqpValue::text("pump"))
        );
        assert_eq!(message.application_property("room"), Some(&AmqpValue::text("4")));
        assert_eq!(message.application_property(CORRELATION), None);
        assert_eq!(message.properties.correlation_id, AmqpValue::text("c"));
        assert_eq!(message.body, AmqpBody::Data(b"{}".to_vec()));
    }
}
