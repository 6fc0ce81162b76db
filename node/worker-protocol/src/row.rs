//! A telemetry message on its way to or from a Parquet file.

use serde::{Deserialize, Serialize};

/// The fixed columns of the `telemetry` table. Times are milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageRow {
    pub device: String,
    pub seq: u64,
    /// The event time.
    pub time: i64,
    pub enqueued_at: i64,
    pub device_time: Option<i64>,
    pub stream: String,
    pub content_type: Option<String>,
    pub message_id: Option<String>,
    pub properties: Vec<(String, String)>,
    #[serde(with = "serde_bytes")]
    pub payload: Vec<u8>,
}
