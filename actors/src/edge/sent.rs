//! What upstream has sent to an edge. A record is valid if any version allows it that the edge may have had when it
//! wrote the record, so no decision depends on the edge's clock (`docs/internals/adr/0142`).

use serde::{Deserialize, Serialize};

use crate::device::{DeviceState, TwinSection};
use crate::id::DeviceId;
use crate::time::Timestamp;

/// Limits of the replaced versions. The oldest are dropped first.
const REPLACED_RULES_MAX: usize = 256;
const TAG_VERSIONS_MAX: usize = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentVersions {
    /// Of the device that represents an edge. Oldest first, like `tags`.
    pub rules: Vec<SentRule>,
    pub tags: Vec<SentTags>,
    /// The edge has uploaded everything that it wrote before this time, and knew all earlier changes.
    pub settled_at: Option<Timestamp>,
    /// When the edge last had no backlog. It becomes `settled_at` at the next such time, so that a resend after a
    /// failover is still valid.
    pub drained_at: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentRule {
    pub name: String,
    pub text: String,
    /// When a list without this version was sent.
    pub replaced_at: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentTags {
    pub edge: DeviceId,
    /// `None` means the unknown versions that the edge received before upstream kept this list.
    pub json: Option<String>,
    pub gateway: Option<DeviceId>,
    pub replaced_at: Option<Timestamp>,
}

/// The fields of a device that decide which rules its edge receives: the tags as JSON, and the gateway.
pub type RuleSelectors<'a> = (&'a str, Option<&'a DeviceId>);

impl DeviceState {
    pub fn rule_selectors(&self) -> RuleSelectors<'_> {
        let tags = self.twin.section(TwinSection::Tags).json.as_deref();
        let gateway = self.registration.as_ref().and_then(|it| it.gateway.as_ref());
        (tags.unwrap_or("{}"), gateway)
    }
}

impl SentTags {
    fn selectors(&self) -> Option<RuleSelectors<'_>> {
        Some((self.json.as_deref()?, self.gateway.as_ref()))
    }
}

impl SentVersions {
    /// Records that the edge is sent exactly these rules, as names and texts.
    pub fn send_rules(&mut self, rules: &[(String, String)], now: Timestamp) {
        let is_listed = |old: &SentRule| rules.iter().any(|new| (&new.0, &new.1) == (&old.name, &old.text));
        self.rules.retain(|old| !is_listed(old));
        for old in &mut self.rules {
            old.replaced_at.get_or_insert(now);
        }
        self.rules.drain(..self.rules.len().saturating_sub(REPLACED_RULES_MAX));
        self.rules.extend(rules.iter().cloned().map(|(name, text)| SentRule {
            name,
            text,
            replaced_at: None,
        }));
    }

    /// Whether `edge` was sent these last.
    pub fn has_sent_tags(&self, edge: &DeviceId, selectors: RuleSelectors<'_>) -> bool {
        let last = self.tags.iter().rfind(|sent| sent.edge == *edge);
        last.is_some_and(|sent| sent.selectors() == Some(selectors))
    }

    /// `is_mirrored` says that the edge already has some version of the device.
    pub fn send_tags(
        &mut self,
        (edge, is_mirrored): (&DeviceId, bool),
        (json, gateway): RuleSelectors<'_>,
        now: Timestamp,
    ) {
        if self.has_sent_tags(edge, (json, gateway)) {
            return;
        }
        let version = |json| SentTags {
            edge: edge.clone(),
            json,
            gateway: gateway.cloned(),
            replaced_at: None,
        };
        if is_mirrored && self.tags.iter().all(|sent| sent.edge != *edge) {
            self.tags.push(version(None));
        }
        for old in self.tags.iter_mut().filter(|sent| sent.edge == *edge) {
            old.replaced_at.get_or_insert(now);
        }
        self.tags.push(version(Some(json.to_owned())));
        self.tags.drain(..self.tags.len().saturating_sub(TAG_VERSIONS_MAX));
    }

    /// The versions that `edge` may have used for a record that is still to come. `None` if they are not all known.
    pub fn possible_tags(&self, edge: &DeviceId, settled_at: Option<Timestamp>) -> Option<Vec<RuleSelectors<'_>>> {
        let mut sent = self.tags.iter().filter(|sent| sent.edge == *edge).peekable();
        sent.peek()?;
        sent.filter(|sent| sent.replaced_at.is_none_or(|at| Some(at) > settled_at))
            .map(SentTags::selectors)
            .collect()
    }

    /// Records that the edge is synchronized and has no backlog.
    pub fn drain(&mut self, now: Timestamp) {
        self.settled_at = self.drained_at.replace(now);
        let settled_at = self.settled_at;
        self.rules
            .retain(|sent| sent.replaced_at.is_none_or(|at| Some(at) > settled_at));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(sent: &SentVersions) -> Vec<&str> {
        sent.rules.iter().map(|rule| rule.text.as_str()).collect()
    }

    #[test]
    fn a_replaced_rule_stays_valid_until_the_edge_has_drained_twice() {
        let (mut sent, rule) = (SentVersions::default(), |text: &str| [("hot".into(), text.into())]);
        sent.send_rules(&rule("old"), Timestamp(1));
        sent.drain(Timestamp(2));
        sent.send_rules(&rule("new"), Timestamp(3));
        sent.drain(Timestamp(4));
        assert_eq!(texts(&sent), ["old", "new"]);
        sent.drain(Timestamp(5));
        assert_eq!(texts(&sent), ["new"]);
    }

    #[test]
    fn tags_from_before_the_list_are_unknown_until_they_are_settled() {
        let (mut sent, edge) = (SentVersions::default(), DeviceId::parse("plant").unwrap());
        let (a, b) = (("a", None), ("b", Some(&edge)));
        assert_eq!(sent.possible_tags(&edge, None), None);
        sent.send_tags((&edge, true), a, Timestamp(1));
        sent.send_tags((&edge, true), b, Timestamp(3));
        assert_eq!(sent.possible_tags(&edge, None), None);
        assert_eq!(sent.possible_tags(&edge, Some(Timestamp(2))), Some(vec![a, b]));
        assert_eq!(sent.possible_tags(&edge, Some(Timestamp(4))), Some(vec![b]));
    }
}
