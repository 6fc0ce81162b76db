//! Rules, which define alarm conditions and actions: `/api/v1/rules`.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::alias::field_aliases;
use crate::unevaluated::UnevaluatedView;

/// A rule as it was submitted, with its author.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RuleView {
    /// The severity of a rule that names none, unless it is `warning`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_severity: Option<String>,
    pub name: String,
    pub updated_at: String,
    pub by: String,
    /// The rule's definition: `on`, `where`, `raise` and its other keys.
    #[serde(flatten)]
    #[schema(value_type = Object)]
    pub rule: Map<String, Value>,
    /// Evaluation status; omitted from lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub watch: Option<RuleWatchView>,
    /// Problems that did not prevent storing the rule, such as a missing table. Only in the response to a PUT.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warnings: Option<Vec<String>>,
}

/// A rule's evaluation status, aggregated over the reachable nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self")]
pub struct RuleWatchView {
    pub open_alarms: u64,
    /// Messages that were skipped because they arrived too late for their window.
    pub late_messages: u64,
    /// Messages whose timestamp was too far in the future; their storage time was used instead.
    pub early_messages: u64,
    /// A warning if `raise` has evaluated to neither true nor false for every message so far.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health_issue: Option<String>,
    /// The former name of `health_issue`, with the same content.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub worry: Option<String>,
    /// Nodes on which the rule has failed and is disabled.
    pub disabled_on: Vec<u64>,
    /// The former name of `disabled_on`, with the same content.
    pub set_aside_on: Vec<u64>,
    /// Readings that could not be evaluated, by reason, since the rule was edited or a node was restarted.
    #[serde(default)]
    #[schema(required = true)]
    pub unevaluated: Vec<UnevaluatedView>,
}

field_aliases!(RuleWatchView: health_issue = worry, disabled_on = set_aside_on);

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RuleList {
    /// Ordered by name.
    pub items: Vec<RuleView>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rule_status_is_read_by_either_name() {
        for (issue, disabled) in [("worry", "set_aside_on"), ("health_issue", "disabled_on")] {
            let rule: RuleView = serde_json::from_value(json!({
                "name": "hot", "updated_at": "T", "by": "Ada", "raise": "body.t > 80",
                "watch": { "open_alarms": 1, "late_messages": 0, "early_messages": 0, issue: "text", disabled: [2] },
            }))
            .unwrap();
            let watch = rule.watch.unwrap();
            assert_eq!(watch.health_issue.as_deref(), Some("text"));
            assert_eq!(watch.disabled_on, [2]);
            assert_eq!(Value::Object(rule.rule), json!({ "raise": "body.t > 80" }));
        }
    }
}
