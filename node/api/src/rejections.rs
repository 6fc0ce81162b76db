//! Messages of a device that were permanently rejected over MQTT or AMQP.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RejectedMessageList {
    /// The most recent rejected messages, oldest first.
    pub items: Vec<RejectedMessageItem>,
    /// Number of rejections since the list was last cleared, including evicted ones.
    pub total: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RejectedMessageItem {
    /// Sequence number, starting at 1 when the list was last cleared.
    pub number: u64,
    pub at: String,
    /// The first 256 bytes of the topic.
    pub topic: String,
    /// Such as `unknown_topic` or `packet_too_large`.
    pub reason: String,
    /// The rule or limit that the message violated.
    pub detail: String,
    /// 1 if the device received a PUBACK.
    pub qos: u8,
    /// Size of the complete payload.
    pub payload_bytes: u64,
    /// The first 256 bytes as text; bytes that are not UTF-8 are replaced.
    pub payload_start: String,
    /// The same bytes in base64.
    pub payload_start_base64: String,
}

/// The number of records that were deleted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RejectionsCleared {
    pub cleared: usize,
}
