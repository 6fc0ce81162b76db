//! Stored telemetry, and its ingestion over HTTP.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

/// A stored telemetry message. Exactly one of `body` and `body_base64` is present.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TelemetryItem {
    /// Sequence number in commit order, starting at 1 and without gaps.
    pub seq: u64,
    pub enqueued_at: String,
    /// Empty for the default stream.
    pub stream: String,
    /// Each value is a string, or an array of strings if the name was repeated.
    #[schema(value_type = Object)]
    pub properties: BTreeMap<String, PropertyValues>,
    pub content_type: Option<String>,
    /// The original payload if it is JSON (by content type, or because it parses), at most 64 levels deep and with
    /// numbers that fit 64 bits.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Value>)]
    pub body: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
    /// With the next three fields: see `DecodedView`. Absent for JSON, unless a profile's payload is invalid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Value>)]
    pub decoded: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<ReadingView>>)]
    pub readings: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decode_error: Option<String>,
    /// The message's position in its shard's log.
    pub receipt: String,
    pub device_time: Option<String>,
    pub message_id: Option<String>,
    /// Whether this is the MQTT will message of a lost connection.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub will: bool,
}

/// The result of decoding a payload.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DecodedView {
    /// `cbor`, `senml`, `protobuf`, `text`, `influx` or `json`.
    pub format: String,
    /// The payload as JSON.
    pub decoded: Option<serde_json::Value>,
    /// For SenML and line protocol: the values of each time and component, oldest first.
    pub readings: Vec<ReadingView>,
    pub decode_error: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReadingView {
    pub time: String,
    /// The part of the records' names that precedes the field, usually the base name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub component: Option<String>,
    /// The first reading of each time also has the aliases of all fields of that time, such as their full names.
    pub body: serde_json::Value,
    /// By field.
    pub units: BTreeMap<String, String>,
}

/// The value of a property, or its values if the name was repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum PropertyValues {
    One(String),
    Many(Vec<String>),
}

/// One page of telemetry, ordered by seq.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TelemetryList {
    pub items: Vec<TelemetryItem>,
    /// `after_seq` for the next page; null on the last page.
    pub next: Option<u64>,
}

/// Acknowledgement of a stored message, new or duplicate.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TelemetryStored {
    /// Null for a duplicate of a message whose sequence number is no longer known.
    pub seq: Option<u64>,
    /// Null for a duplicate of a message that is no longer retained.
    pub receipt: Option<String>,
    /// The message id is a duplicate; the message was not stored again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repeated: bool,
}

/// Filters for reading telemetry.
#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct TelemetryParams {
    /// Rows with a greater seq. Default 0.
    pub after_seq: Option<String>,
    /// Rows enqueued at or after this time: RFC 3339, or milliseconds since 1970.
    pub from: Option<String>,
    /// Rows enqueued before this time.
    pub to: Option<String>,
    /// The time that `from` and `to` compare: `stored` (the default), or `device` with the stored time for messages
    /// that have none. With `device`, a page can be empty although `next` is set.
    pub time: Option<String>,
    /// 1 to 1000, default 100. A page also ends at 4 MiB of payload.
    pub limit: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}

/// One message of a batch. Exactly one of `body` and `body_base64` is required.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BatchItem {
    /// Any JSON value; stored verbatim.
    #[schema(value_type = Option<serde_json::Value>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
    #[serde(default)]
    pub stream: String,
    /// Defaults to `application/json` for a `body`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    #[serde(default)]
    #[schema(value_type = Object)]
    pub properties: BTreeMap<String, String>,
    /// RFC 3339, or milliseconds since the Unix epoch as a string or number.
    #[serde(default, deserialize_with = "time_text")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device_time: Option<String>,
    /// Defaults to the request's `Idempotency-Key` followed by the message's index in the batch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_id: Option<String>,
}

/// Deserializes a timestamp from a string or a number.
fn time_text<'de, D: Deserializer<'de>>(input: D) -> Result<Option<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "device_time must be a string or a whole number")]
    enum Time {
        Text(String),
        Number(u64),
    }
    let input = Option::<Time>::deserialize(input)?;
    Ok(input.map(|time| match time {
        Time::Text(text) => text,
        Time::Number(number) => number.to_string(),
    }))
}

/// The result of a batch.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct BatchStored {
    /// In the order of the request.
    pub items: Vec<BatchOutcome>,
    pub stored: usize,
    /// Number of messages that were already stored under the same message id.
    pub repeated: usize,
    pub refused: usize,
}

/// The result of one message, as if it had been sent alone.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct BatchOutcome {
    /// 201 if stored, 200 for a duplicate, or 400 if rejected.
    pub status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seq: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receipt: Option<String>,
    /// The reason for the rejection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
