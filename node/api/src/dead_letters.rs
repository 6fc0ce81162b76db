//! Dead letters: records that a route skipped because its destination rejected them.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RouteDeadLetter {
    /// Feed, shard and record number, such as `telemetry-3-70`.
    pub id: String,
    pub feed: String,
    pub shard: u16,
    pub number: u64,
    pub device: String,
    /// When the record was committed.
    pub stored_at: String,
    /// When the destination last rejected it.
    pub rejected_at: String,
    pub reason: String,
    /// Size of the stored record.
    pub bytes: u64,
    /// A replay was requested and has not finished.
    pub replaying: bool,
    /// The record, in the shape of a live event. Only when one dead letter is requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub event: Option<Value>,
}

impl RouteDeadLetter {
    /// Returns whether `id` is safe as a path segment. An id that is empty or only dots would address the whole list,
    /// or the route itself.
    pub fn is_addressable(id: &str) -> bool {
        id.chars().any(|c| c != '.')
    }
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RouteDeadLetterList {
    /// Ordered by shard and record number.
    pub items: Vec<RouteDeadLetter>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
    /// Total number of the route's dead letters.
    pub total: u64,
    /// Number of dead letters evicted from the full list since it was last purged.
    pub dropped: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RouteDeadLettersChanged {
    /// Dead letters that were marked for replay, or purged.
    pub count: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DeadLetterParams {
    /// The `next` value of the previous page.
    pub after: Option<String>,
    /// 1 to 1000, default 100.
    pub limit: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}
