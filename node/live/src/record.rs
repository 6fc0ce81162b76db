//! Renders feed records for consumers: as JSON in the format of live events, or as the headers that accompany a raw
//! body.

use std::borrow::Cow;
use std::sync::Arc;

use actors::feed::{DecodedFeedRecord, TelemetryRecord};
use actors::id::{DeviceKey, ShardId, TenantId};
use actors::payload::DecoderSet;
use actors::wire::receipt::Receipt;
use cluster::api::TelemetryRow;
use node_api::telemetry::TelemetryItem;
use node_base::rfc3339;
use serde::Serialize;

use super::cursor::EventPosition;
use super::event::CommittedEvent;
use super::telemetry::telemetry_item;

/// Prefix of the headers that Holdfast sets.
const RESERVED_PREFIX: &str = "hf-";

#[derive(Serialize)]
struct TelemetryRecordJson<'e> {
    kind: &'static str,
    device: &'e str,
    shard: u16,
    index: u64,
    term: u64,
    time: String,
    #[serde(flatten)]
    item: TelemetryItem,
}

/// Like [`to_json`], for a record of the change feed, which has no payload to decode.
pub fn change_to_json(shard: ShardId, tenant: TenantId, record: &DecodedFeedRecord) -> (&'static str, Arc<str>) {
    to_json(shard, tenant, record, DecoderSet::NONE)
}

/// Returns the record's kind and its JSON object.
pub fn to_json(
    shard: ShardId,
    tenant: TenantId,
    record: &DecodedFeedRecord,
    decoders: &DecoderSet,
) -> (&'static str, Arc<str>) {
    match record {
        DecodedFeedRecord::Change(changed) => {
            let committed = CommittedEvent {
                shard,
                term: changed.term,
                position: EventPosition {
                    index: changed.index,
                    position: (changed.position.0 << 16) | changed.position.1.min(0xffff),
                },
                key: &DeviceKey::new(tenant, changed.device.clone()),
                version: changed.version,
                at: changed.at,
                event: &changed.event,
            };
            match committed.kind() {
                Some(kind) => (kind.name(), committed.text(kind, decoders)),
                // An event from a newer version, or one that feeds do not publish.
                None => ("other", "{}".into()),
            }
        }
        DecodedFeedRecord::Telemetry(sent) => {
            let to_json = TelemetryRecordJson {
                kind: "telemetry",
                device: sent.device.as_str(),
                shard: shard.0,
                index: sent.index,
                term: sent.term,
                time: rfc3339::text(sent.at),
                item: telemetry_item(
                    decoders,
                    sent.device.as_str(),
                    TelemetryRow {
                        seq: sent.seq,
                        enqueued_at: sent.at,
                        receipt: Receipt {
                            shard,
                            term: sent.term,
                            index: sent.index,
                            seq: sent.seq,
                        },
                        will: sent.will,
                        telemetry: sent.telemetry.clone(),
                    },
                ),
            };
            let text = serde_json::to_string(&to_json).expect("strings and numbers always serialize");
            (to_json.kind, text.into())
        }
    }
}

/// A header name and value.
pub type FeedHeader<'a> = (Cow<'a, str>, Cow<'a, str>);

/// Returns the message's properties, followed by its metadata under names that start with `hf-`.
pub fn headers(sent: &TelemetryRecord) -> Vec<FeedHeader<'_>> {
    let telemetry = &sent.telemetry;
    let properties = telemetry.properties.iter().map(|(name, value)| {
        // Prevents a device from spoofing the reserved headers.
        let name = match name.get(..RESERVED_PREFIX.len()) {
            Some(start) if start.eq_ignore_ascii_case(RESERVED_PREFIX) => Cow::Owned(format!("x-{name}")),
            _ => Cow::Borrowed(name.as_str()),
        };
        (name, Cow::Borrowed(value.as_str()))
    });
    let mut all: Vec<FeedHeader<'_>> = properties.collect();
    let mut add = |name: &'static str, value: Cow<'_, str>| all.push((name.into(), Cow::Owned(value.into_owned())));
    add("hf-kind", "telemetry".into());
    add("hf-seq", sent.seq.to_string().into());
    if !telemetry.stream.is_empty() {
        add("hf-stream", telemetry.stream.as_str().into());
    }
    if let Some(id) = &telemetry.message_id {
        add("hf-message-id", id.as_str().into());
    }
    if let Some(at) = telemetry.device_time {
        add("hf-device-time", rfc3339::text(at).into());
    }
    if sent.will {
        add("hf-will", "true".into());
    }
    if let Some(content_type) = &telemetry.content_type {
        add("content-type", content_type.as_str().into());
    }
    all
}

/// Headers of a record that is delivered as JSON.
pub fn json_headers(kind: &str) -> Vec<FeedHeader<'_>> {
    vec![
        ("hf-kind".into(), kind.into()),
        ("content-type".into(), "application/json".into()),
    ]
}

#[cfg(test)]
mod tests {
    use actors::device::TelemetryMessage;
    use actors::id::DeviceId;
    use actors::time::Timestamp;

    use super::*;

    #[test]
    fn device_cannot_spoof_reserved_headers() {
        let properties = [("HF-seq", "8"), ("room", "4")];
        let sent = TelemetryRecord {
            device: DeviceId::parse("pump").unwrap(),
            seq: 7,
            at: Timestamp(1_000),
            term: 1,
            index: 1,
            will: false,
            telemetry: TelemetryMessage {
                properties: properties.map(|(name, value)| (name.into(), value.into())).into(),
                ..TelemetryMessage::default()
            },
        };
        let headers = headers(&sent);
        let names: Vec<&str> = headers.iter().map(|(name, _)| &**name).collect();
        assert_eq!(names, ["x-HF-seq", "room", "hf-kind", "hf-seq"]);
    }
}
