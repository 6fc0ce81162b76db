//! Route definitions and progress. A route delivers matching records of a tenant's feed to a destination.
//!
//! The catalog stores the definition as text. Progress is stored in the consumer group `route/NAME`, with a
//! [`RouteOffsetMetadata`] next to each shard's offset.

use actors::expr::{Expr, ExprDialect};
use actors::feed::FeedTopic;
use actors::id::{NodeId, TenantId};
use actors::time::Timestamp;
use cluster::api::{FeedCursor, FeedGroupKey, CURSOR_METADATA_BYTES_MAX};
use cluster::catalog::{DefinitionKind, DefinitionSource, DefinitionType, InvalidDefinition, StoredDefinition};
use serde::{Deserialize, Serialize};

/// Maximum evaluation cost of a condition, because the records of all devices pass through one thread.
pub const WEIGHT_MAX: usize = 128;
/// Maximum length of a destination's error in a [`RouteOffsetMetadata`].
const ERROR_BYTES_MAX: usize = 240;

/// A route definition, stored as JSON in the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteDefinition {
    /// The name of a feed.
    pub feed: String,
    /// Only records that match this condition are delivered.
    #[serde(rename = "where", default, skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// The name of a destination.
    pub to: String,
    #[serde(default)]
    pub from: RouteStartOffset,
    /// For a webhook: a template for the JSON body of one request per record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
}

/// The starting offset of a new route.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RouteStartOffset {
    #[default]
    End,
    Oldest,
}

impl RouteStartOffset {
    pub fn name(self) -> &'static str {
        match self {
            Self::End => "end",
            Self::Oldest => "oldest",
        }
    }
}

/// A route with its validated topic and parsed condition.
#[derive(Clone, Debug, PartialEq)]
pub struct ParsedRoute {
    pub definition: RouteDefinition,
    pub topic: FeedTopic,
    pub condition: Option<Expr>,
}

impl RouteDefinition {
    pub fn read(&self) -> Result<ParsedRoute, String> {
        let names = || FeedTopic::ALL.map(FeedTopic::name).join(" and ");
        let topic = FeedTopic::from_name(&self.feed)
            .ok_or_else(|| format!("feed: unknown feed {:?}; the feeds are {}", self.feed, names()))?;
        let condition = self
            .condition
            .as_deref()
            .map(|text| Expr::parse(text, ExprDialect::Event));
        let condition = condition.transpose().map_err(|error| format!("where: {error}"))?;
        if condition
            .as_ref()
            .is_some_and(|condition| condition.weight() > WEIGHT_MAX)
        {
            return Err(format!(
                "where: the condition is too long: names, values and LIKE characters may total at most {WEIGHT_MAX}"
            ));
        }
        Ok(ParsedRoute {
            definition: self.clone(),
            topic,
            condition,
        })
    }
}

impl DefinitionType for ParsedRoute {
    const KIND: DefinitionKind = DefinitionKind::Route;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        source.json::<RouteDefinition>()?.read().map_err(InvalidDefinition)
    }
}

/// The consumer group that stores a route's offsets.
pub fn group(tenant: TenantId, name: &str) -> FeedGroupKey {
    let name = format!("route/{name}");
    FeedGroupKey { tenant, name }
}

/// Whether the route needs its offsets in `topic`. An unreadable route keeps all of them for its replacement.
pub(crate) fn may_read(stored: &StoredDefinition<ParsedRoute>, topic: FeedTopic) -> bool {
    !stored
        .fields::<RouteDefinition>()
        .is_ok_and(|route| route.feed != topic.name())
}

/// Whether a worker committed the offset. Requests write no metadata.
pub(crate) fn is_claimed(cursor: &FeedCursor) -> bool {
    !cursor.metadata.is_empty()
}

/// Identifies one process run of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteOwner {
    pub node: NodeId,
    pub run: u64,
}

/// Metadata committed with a route's offset in one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteOffsetMetadata {
    /// The node that delivers this shard's records. If `None`, the next leader takes over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<RouteOwner>,
    #[serde(flatten)]
    pub told: RouteDeliveryStats,
}

/// Delivery statistics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteDeliveryStats {
    /// Records delivered to the destination.
    #[serde(skip_serializing_if = "is_zero")]
    pub sent: u64,
    /// Records deleted by retention before delivery.
    #[serde(skip_serializing_if = "is_zero")]
    pub missed: u64,
    /// The destination rejected them while it accepted others, and they were skipped.
    #[serde(skip_serializing_if = "is_zero")]
    pub refused: u64,
    /// Records that were not sent because the route's condition could not be evaluated.
    #[serde(skip_serializing_if = "is_zero")]
    pub unevaluated: u64,
    /// Time of the last successful delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub taken_at: Option<u64>,
    /// The current delivery error, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl RouteDeliveryStats {
    pub fn record_delivery(&mut self, records: u64, at: Timestamp) {
        self.sent += records;
        self.taken_at = Some(at.0);
        self.error = None;
    }

    /// Merges the statistics of another shard.
    pub fn add(&mut self, other: &Self) {
        self.sent += other.sent;
        self.missed += other.missed;
        self.refused += other.refused;
        self.unevaluated += other.unevaluated;
        self.taken_at = self.taken_at.max(other.taken_at);
        if let (None, Some(error)) = (&self.error, &other.error) {
            self.error = Some(error.clone());
        }
    }
}

impl RouteOffsetMetadata {
    /// Returns the default for empty or invalid text, as after an operator resets the offsets.
    pub fn read(text: &str) -> Self {
        serde_json::from_str(text).unwrap_or_default()
    }

    pub fn text(&self) -> String {
        let text = serde_json::to_string(self).expect("strings and numbers always serialize");
        if text.len() <= CURSOR_METADATA_BYTES_MAX {
            return text;
        }
        // Only possible if JSON escaping greatly expands the error text.
        let stats = RouteDeliveryStats {
            error: Some("the destination's error is too long to show; see the node's log".to_owned()),
            ..self.told.clone()
        };
        serde_json::to_string(&Self { told: stats, ..*self }).expect("strings and numbers always serialize")
    }
}

/// Truncates a reason to fit a [`RouteOffsetMetadata`]. It can quote a broker, so control characters are replaced.
pub fn truncate_error(mut reason: String) -> String {
    reason = reason.replace(char::is_control, " ");
    reason.truncate(reason.floor_char_boundary(ERROR_BYTES_MAX));
    reason
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(text: &str) -> RouteDefinition {
        serde_json::from_str(text).expect("valid route")
    }

    #[test]
    fn invalid_routes_are_rejected() {
        let route = |feed: &str, condition: &str| RouteDefinition {
            feed: feed.to_owned(),
            condition: Some(condition.to_owned()),
            to: "pager".to_owned(),
            from: RouteStartOffset::End,
            body: None,
        };
        for (feed, condition, expected) in [
            (
                "events",
                "true",
                "feed: unknown feed \"events\"; the feeds are telemetry and changes",
            ),
            ("telemetry", "body.t >", "where: at position"),
            (
                "telemetry",
                &format!("body.t LIKE '{}'", "_".repeat(WEIGHT_MAX)),
                "too long",
            ),
        ] {
            let reason = route(feed, condition).read().expect_err(expected);
            assert!(reason.contains(expected), "{reason}");
        }
        assert!(route("changes", "kind = 'twin' AND device LIKE 'a%'").read().is_ok());
    }

    #[test]
    fn minimal_route_uses_defaults() {
        let route = route(r#"{"feed":"telemetry","to":"pager"}"#);
        assert_eq!((route.from, &route.condition), (RouteStartOffset::End, &None));
        assert!(route.read().expect("valid route").condition.is_none());
        let is_valid_name = |name: &str| ParsedRoute::KIND.check_name(name).is_ok();
        assert!(
            is_valid_name("a-1.b_2") && !is_valid_name("a/b") && !is_valid_name("") && !is_valid_name(&"a".repeat(65))
        );
    }

    #[test]
    fn offset_metadata_round_trips_within_size_limit() {
        let mut told = RouteDeliveryStats {
            missed: 3,
            error: Some("away".into()),
            ..RouteDeliveryStats::default()
        };
        told.record_delivery(7, Timestamp(1_000));
        assert_eq!((told.sent, &told.error), (7, &None));
        let note = RouteOffsetMetadata {
            by: Some(RouteOwner { node: 3, run: u64::MAX }),
            told,
        };
        assert_eq!(RouteOffsetMetadata::read(&note.text()), note);
        assert_eq!(RouteOffsetMetadata::read(""), RouteOffsetMetadata::default());
        let oversized = RouteOffsetMetadata {
            told: RouteDeliveryStats {
                error: Some("\u{1}".repeat(5_000)),
                ..note.told.clone()
            },
            ..note
        };
        assert!(oversized.text().len() <= CURSOR_METADATA_BYTES_MAX);
        assert_eq!(RouteOffsetMetadata::read(&oversized.text()).told.sent, 7);
    }

    #[test]
    fn route_groups_are_reserved() {
        let name = group(TenantId::DEFAULT, "all").name;
        assert!(node_auth::access::internal_group::is_reserved(&name));
    }
}
