//! Converts feed records to MQTT messages for applications. Telemetry keeps its original topic and body; changes are
//! sent as JSON on `devices/ID/changes/KIND`.

use actors::feed::{DecodedFeedRecord, FeedTopic};
use actors::id::{ShardId, TenantId};
use actors::wire::topic;
use node_base::rfc3339;
use node_live::mqtt_text::escape;
use node_live::record;
use rmqtt_codec::v5::PublishProperties;

use crate::proto::OutgoingPublish;

/// Builds the message; the caller sets the QoS. The MQTT 5 properties match the headers that Kafka consumers receive.
pub fn record_to_message(shard: ShardId, tenant: TenantId, record: &DecodedFeedRecord) -> OutgoingPublish {
    let (topic, payload, headers) = match record {
        DecodedFeedRecord::Telemetry(sent) => (
            topic::telemetry(&sent.device, &sent.telemetry.stream),
            sent.telemetry.body.clone(),
            record::headers(sent),
        ),
        DecodedFeedRecord::Change(changed) => {
            let (kind, text) = record::change_to_json(shard, tenant, record);
            let topic = format!("devices/{}/{}/{kind}", changed.device, FeedTopic::Changes.name());
            (topic, text.as_bytes().to_vec(), record::json_headers(kind))
        }
    };
    let mut properties = PublishProperties::default();
    for (name, value) in headers {
        match &*name {
            "content-type" => properties.content_type = Some(escape(&value).into_owned().into()),
            _ => properties
                .user_properties
                .push((escape(&name).into_owned().into(), escape(&value).into_owned().into())),
        }
    }
    let stored = ("hf-time".into(), rfc3339::text(record.at()).into());
    properties.user_properties.push(stored);
    OutgoingPublish {
        topic,
        payload,
        at_least_once: false,
        properties: Some(Box::new(properties)),
    }
}
