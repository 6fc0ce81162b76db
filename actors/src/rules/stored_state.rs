//! The encoding of [`RuleState`]. Detectors extend the tag of its optional group, so state without them is encoded as
//! at feature level 1.

use std::borrow::Cow;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::detector::RuleDetectors;
use super::RuleState;

#[derive(Serialize, Deserialize)]
enum StoredRuleKind<'a> {
    Plain,
    Group(Cow<'a, str>),
    Detecting(Cow<'a, RuleDetectors>),
}

impl Serialize for RuleState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let kind = match (&self.group, &self.detectors) {
            (Some(group), _) => StoredRuleKind::Group(Cow::Borrowed(group)),
            (None, Some(detectors)) => StoredRuleKind::Detecting(Cow::Borrowed(detectors)),
            (None, None) => StoredRuleKind::Plain,
        };
        (&self.rule, kind, &self.head, &self.panes, &self.alarm).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for RuleState {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (rule, kind, head, panes, alarm) = Deserialize::deserialize(deserializer)?;
        let (group, detectors) = match kind {
            StoredRuleKind::Plain => (None, None),
            StoredRuleKind::Group(group) => (Some(group.into()), None),
            StoredRuleKind::Detecting(detectors) => (None, Some(detectors.into_owned())),
        };
        Ok(Self {
            rule,
            group,
            detectors,
            head,
            panes,
            alarm,
        })
    }
}
