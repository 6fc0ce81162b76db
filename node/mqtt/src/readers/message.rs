//! What a back end is told of a record: telemetry under the topic to which the device sent it, with its body as it was;
//! changes as JSON, under `devices/ID/changes/KIND`.

use actors::feed::{DecodedFeedRecord, FeedTopic};
use actors::id::{ShardId, TenantId};
use actors::wire::topic;
use node_base::rfc3339;
use node_live::mqtt_text::escape;
use node_live::record;
use rmqtt_codec::v5::PublishProperties;

use crate::proto::OutgoingPublish;

/// Without a QoS. The properties are for MQTT 5, and as Kafka's readers have them.
pub fn record_to_message(shard: ShardId, tenant: TenantId, record: &DecodedFeedRecord) -> OutgoingPublish {
    let (topic, payload, headers) = match record {
        DecodedFeedRecord::Telemetry(sent) => (
            topic::telemetry(&sent.device, &sent.telemetry.stream),
            sent.telemetry.body.clone(),
            record::headers(sent),
        ),
        DecodedFeedRecord::Change(changed) => {
            let (kind, text) = record::to_json(shard, tenant, record);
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
