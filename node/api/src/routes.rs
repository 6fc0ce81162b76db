//! Routes, which send matching records of a feed to a destination.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = RouteGiven)]
pub struct RouteSpecBody {
    /// `telemetry` or `changes`.
    pub feed: String,
    /// Only records that match this condition, with the same syntax as for live events. Default: all.
    #[serde(rename = "where", skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// The name of a destination in the nodes' configuration.
    pub to: String,
    /// Where a new route starts: `end` (the default) or `oldest`.
    #[serde(default)]
    pub from: RouteStartPosition,
    /// For a webhook: a Jinja template with `number` and `event` for the JSON body. Each record is then one request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = RouteBegin)]
pub enum RouteStartPosition {
    #[default]
    End,
    Oldest,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RouteView {
    pub name: String,
    pub feed: String,
    #[serde(rename = "where")]
    pub condition: Option<String>,
    pub to: String,
    pub from: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    pub updated_at: String,
    pub by: String,
    /// Lag: records not yet processed; null if a shard did not respond.
    pub behind: Option<u64>,
    /// Records delivered to the destination, possibly including duplicates.
    pub sent: u64,
    /// Records deleted by retention before the route reached them.
    pub missed: u64,
    /// Records that were skipped because the destination rejected them while it accepted others.
    pub refused: u64,
    /// Records that were not sent because `where` could not be evaluated, for example for text in place of a number.
    // Nodes of version 0.2.0 do not send it.
    #[schema(value_type = u64, required = true)]
    pub unevaluated: Option<u64>,
    /// Skipped records that can be replayed; null if a shard did not respond.
    pub dead_letters: Option<u64>,
    /// Dead letters evicted from a full list since it was last purged; null if a shard did not respond.
    pub dead_letters_dropped: Option<u64>,
    /// `ok`, or `down` while delivery fails in any shard.
    // Nodes of version 0.2.0 do not send it.
    #[schema(value_type = String, required = true)]
    pub state: Option<String>,
    /// Time of the last successful delivery.
    pub last_success_at: Option<String>,
    /// The current delivery error.
    pub last_error: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RouteList {
    /// Ordered by name.
    pub items: Vec<RouteView>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn route_of_version_0_2_0_has_no_state_or_newer_counts() {
        let route = json!({
            "name": "hot", "feed": "telemetry", "where": null, "to": "pager", "from": "end",
            "updated_at": "2026-03-01T08:00:00.000Z", "by": "config", "behind": 4, "sent": 3, "missed": 0, "refused": 0,
            "last_success_at": null, "last_error": null,
        });
        let route: RouteView = serde_json::from_value(route).unwrap();
        assert_eq!((route.unevaluated, route.dead_letters, route.state), (None, None, None));
    }
}
