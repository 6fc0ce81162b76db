//! Live events of devices.

use serde::Deserialize;
use utoipa::IntoParams;

/// Selects the events to receive. Lists are comma-separated, and a parameter may be repeated.
#[derive(Clone, Debug, Default, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct EventParams {
    /// Device ids, or id prefixes followed by `*`. Default: all.
    pub devices: Option<String>,
    /// Only telemetry of these streams; `default` is the unnamed stream.
    pub streams: Option<String>,
    /// `telemetry`, `twin`, `session`, `registration`, `message`. Default: all. Markers (`failover`, `gap`, `missed`)
    /// are always sent.
    pub kinds: Option<String>,
    /// A condition on the event's JSON, such as `body.temperature > 30`.
    #[param(rename = "where")]
    pub condition: Option<String>,
    /// Resume after the event with this cursor, like `Last-Event-ID`.
    pub after: Option<String>,
}

/// The main fields of an event or marker, as a subscriber reads them. Which fields are present depends on `kind`.
/// Events are written by `node/live`, which borrows from the log entry and includes further fields.
#[derive(Clone, Debug, Deserialize)]
pub struct EventSummary {
    pub kind: String,
    /// `None` for a marker (`failover`, `gap`, `missed`), which describes the stream itself.
    pub device: Option<String>,
    pub time: Option<String>,
    pub seq: Option<u64>,
    pub stream: Option<String>,
    pub section: Option<String>,
    pub section_version: Option<u64>,
    pub change: Option<String>,
    pub status: Option<String>,
    pub cause: Option<String>,
    /// A telemetry payload or a twin section.
    pub body: Option<serde_json::Value>,
    pub body_base64: Option<String>,
    pub decoded: Option<serde_json::Value>,
    pub shard: Option<u16>,
    pub term: Option<u64>,
    pub leader: Option<u64>,
    pub count: Option<u64>,
    pub reason: Option<String>,
}
