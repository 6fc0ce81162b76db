//! Group rules: all devices with the same value of a field are evaluated together.
//!
//! Each device stores its own part of the window. When the window ends, the cluster merges the parts, evaluates them
//! with this module, and sends the verdict to the actor that represents the group. That actor manages the alarm like
//! any other.

use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::context::{EvalContext, EvalSubject};
use super::rule_set::Tables;
use super::verdict::{evaluate_conditions, values};
use super::{DeviceRuleState, Pane, Rule};
use crate::audit::digest;
use crate::expr::{Expr, ExprDialect};
use crate::id::DeviceId;
use crate::sums::RunningStats;
use crate::time::Timestamp;

/// Id prefix of the actors that represent groups. Devices cannot be created with it.
const ID_PREFIX: &str = "@group-";

/// The result of evaluating a rule for one group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GroupVerdict {
    pub rule: String,
    pub group: String,
    /// `None` if the condition evaluated to NULL.
    pub raise: Option<bool>,
    pub clear: bool,
    pub values: String,
    /// The group no longer has any devices.
    pub is_gone: bool,
}

/// Identifies a finished window of a group rule in a request to aggregate it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupWindow {
    pub rule: String,
    /// Revision of the rule's definition.
    pub revision: u64,
    pub from: Timestamp,
    pub to: Timestamp,
    is_silence: bool,
    aggregate_count: u32,
}

/// The id of the actor that represents a rule's group.
pub fn id_of(rule: &str, group: &str) -> DeviceId {
    let digits = digest(format!("{rule}/{group}").as_bytes());
    DeviceId::parse(&format!("{ID_PREFIX}{digits}")).expect("the id contains only valid characters")
}

pub fn is_group(id: &DeviceId) -> bool {
    id.as_str().starts_with(ID_PREFIX)
}

/// A filter expression that selects the devices of a rule's group.
pub fn group_filter(rule: &Rule, group: &str) -> Option<String> {
    let per = rule.per.as_ref()?;
    let mut condition = format!("{per} = '{}'", group.replace('\'', "''"));
    // The text `'7'` and the number 7 belong to the same group.
    let is_plain = matches!(serde_json::from_str(group), Ok(Json::Number(_) | Json::Bool(_)));
    if is_plain && per.root.is_document() {
        condition = format!("({condition} OR {per} = {group})");
    } else if is_plain && Expr::parse(&condition, ExprDialect::Device).is_err() {
        condition = format!("{per} = {group}");
    }
    Some(match &rule.device_filter {
        Some(of) => format!("{condition} AND ({of})"),
        None => condition,
    })
}

/// When the next window of a rule is evaluated.
pub(super) fn next_evaluation_after(rule: &Rule, at: Timestamp) -> Timestamp {
    let (_, hop_ms, delay_ms) = rule.group_times();
    GroupWindow::latest(rule, at).to.plus_millis(hop_ms + delay_ms)
}

impl GroupWindow {
    /// The latest window that is ready for evaluation.
    pub fn latest(rule: &Rule, now: Timestamp) -> Self {
        let (size_ms, hop_ms, delay_ms) = rule.group_times();
        let to = Timestamp(now.minus_millis(delay_ms).0 / hop_ms * hop_ms);
        let from = to.minus_millis(size_ms);
        Self {
            rule: rule.name.clone(),
            revision: rule.revision,
            from,
            to,
            is_silence: rule.silent_ms.is_some(),
            aggregate_count: u32::try_from(rule.aggregates.len()).unwrap_or(u32::MAX),
        }
    }

    /// The window after the one that ends at `end`.
    pub fn after(rule: &Rule, end: Timestamp) -> Self {
        let (_, hop_ms, delay_ms) = rule.group_times();
        Self::latest(rule, end.plus_millis(hop_ms + delay_ms))
    }

    /// A device's group and its partial aggregates, in the order of the rule's aggregates. The list is empty if the
    /// device sent nothing in the window.
    pub fn partial_aggregates<'a>(&self, tracks: &'a DeviceRuleState) -> Option<(&'a str, Vec<Option<RunningStats>>)> {
        let track = tracks.get(&self.rule)?;
        let group = track.group.as_deref()?;
        if self.is_silence {
            let one = RunningStats::of(self.to, f64::from(u8::from(track.head.until.is_some())));
            return Some((group, vec![Some(one); self.aggregate_count as usize]));
        }
        // With `late`, windows from before the device's first reading are evaluated after that reading.
        if self.to <= track.head.began_at && track.head.revision == self.revision {
            return None;
        }
        let is_within = |pane: &&Pane| self.from <= pane.begin && pane.begin < self.to;
        let panes = track.panes.iter().filter(is_within);
        // Panes of another revision are not comparable.
        let panes = panes.filter(|_| track.head.revision == self.revision);
        Some((group, panes.fold(Vec::new(), |all, pane| merged(all, &pane.sums))))
    }
}

/// Merges two partial aggregates of a group.
pub fn merged(mut all: Vec<Option<RunningStats>>, other: &[Option<RunningStats>]) -> Vec<Option<RunningStats>> {
    if all.is_empty() {
        return other.to_vec();
    }
    for (sum, more) in all.iter_mut().zip(other) {
        *sum = match (*sum, *more) {
            (Some(one), Some(other)) => Some(one.merge_unordered(&other)),
            (one, other) => one.or(other),
        };
    }
    all
}

impl GroupVerdict {
    pub fn of(rule: &Rule, group: &str, sums: &[Option<RunningStats>], tables: &Tables) -> Self {
        let name = rule.per.as_ref();
        let context = EvalContext {
            subject: EvalSubject::Group(name, group),
            input: None,
            sums,
            detectors: &[],
            tables,
        };
        let (raise, clear) = evaluate_conditions(rule, &context, sums.iter().all(Option::is_none));
        Self {
            rule: rule.name.clone(),
            group: group.to_owned(),
            raise,
            clear,
            values: values(rule, &context),
            is_gone: false,
        }
    }

    /// The verdict for a group that has no devices left.
    pub fn gone(rule: &str, group: &str) -> Self {
        Self {
            rule: rule.to_owned(),
            group: group.to_owned(),
            raise: None,
            clear: false,
            values: String::new(),
            is_gone: true,
        }
    }
}
