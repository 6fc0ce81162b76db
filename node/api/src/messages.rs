//! Cloud-to-device messages: the queue of a device, its dead letters and delivery feedback.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use crate::telemetry::PropertyValues;
use crate::twins::given;

/// A message to queue. Exactly one of `payload` and `payload_base64` is required.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MessageBody {
    /// Any JSON value; the device receives its text verbatim.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<Value>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<Box<RawValue>>,
    /// A binary payload in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
    /// Sent as MQTT 5 user properties. Each value is a string or an array of strings.
    #[serde(default)]
    #[schema(value_type = Object)]
    pub properties: BTreeMap<String, PropertyValues>,
    /// Sent as the MQTT 5 content type. Defaults to `application/json` for a `payload`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// Time to live in seconds. Defaults to the node's setting (1 hour).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_secs: Option<u32>,
    /// 1 to 128 characters, from those allowed in device ids. Defaults to the `Idempotency-Key` or a generated id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_id: Option<String>,
}

/// The message is queued on a majority of the replicas.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct MessageStored {
    pub id: String,
    /// The same as `id`.
    pub message_id: String,
    /// `queued`, or `ended` for a duplicate of a message that has left the queue; see the feedback.
    pub state: String,
    pub enqueued_at: Option<String>,
    pub expires_at: Option<String>,
    /// Null for a duplicate; the first response contained the receipt.
    pub receipt: Option<String>,
    /// The id was already known, so the message was not queued again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repeated: bool,
}

/// A queued message or a dead letter. It has either `payload` or `payload_base64`.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct MessageItem {
    pub id: String,
    /// The same as `id`.
    pub message_id: String,
    /// `queued`, `delivering` (sent to the live connection, not acknowledged yet) or `dead`.
    pub state: String,
    /// Why the message was dead-lettered: `expired`, `max-deliveries`, `rejected` or `purged`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Number of delivery attempts.
    pub delivery_count: u16,
    pub enqueued_at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_at: Option<String>,
    pub content_type: Option<String>,
    #[schema(value_type = Object)]
    pub properties: BTreeMap<String, PropertyValues>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Value>)]
    pub payload: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
    /// Receipt of the write that first queued the message.
    pub receipt: String,
}

/// One page of messages.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct MessageList {
    pub items: Vec<MessageItem>,
    /// The `cursor` for the next page; null on the last page.
    pub next: Option<u64>,
}

/// The final outcome of a message.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct FeedbackItem {
    /// Sequence number per device, starting at 1, in order of completion.
    pub seq: u64,
    pub message_id: String,
    /// `completed`, `expired`, `max-deliveries`, `rejected` or `purged`.
    pub outcome: String,
    pub at: String,
    pub enqueued_at: String,
    pub delivery_count: u16,
}

/// One page of feedback.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct FeedbackList {
    pub items: Vec<FeedbackItem>,
    /// The `after_seq` for the next page; null on the last page.
    pub next: Option<u64>,
}

/// Options for replaying a dead letter.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplayBody {
    /// New time to live in seconds. Defaults to the node's setting (1 hour).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_secs: Option<u32>,
}

/// Pagination parameters for messages.
#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct MessageParams {
    /// The `next` value of the previous page.
    pub cursor: Option<String>,
    /// 1 to 1000, default 100. A page also ends at 4 MiB of payload.
    pub limit: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}

/// Pagination parameters for feedback.
#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct FeedbackParams {
    /// Only feedback with a greater seq. Default 0.
    pub after_seq: Option<String>,
    /// Alias of `after_seq`.
    pub cursor: Option<String>,
    /// 1 to 1000, default 100.
    pub limit: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}

/// The number of messages that were moved from the queue to the dead letters.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MessagesPurged {
    pub purged: u32,
}

/// The number of dead letters that were permanently deleted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MessagesDropped {
    pub dropped: u32,
}
