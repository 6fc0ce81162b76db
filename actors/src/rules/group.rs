//! Rules over groups: all devices that have the same value somewhere are looked at together.
//!
//! Each device remembers its own part of the window. Somebody adds them up when it has ended, judges them here, and tells
//! the verdict to the actor that stands for the group: there the alarm lives as any other does.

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

/// Begins the ids of actors that stand for groups; no device may be made with such a one.
const ID_PREFIX: &str = "@group-";

/// What was seen of a group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GroupVerdict {
    pub rule: String,
    pub group: String,
    /// `None`: it cannot be said.
    pub raise: Option<bool>,
    pub clear: bool,
    pub values: String,
    /// No device is in it any more.
    pub is_gone: bool,
}

/// A rule's window that has ended, as whoever adds up its groups asks for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupWindow {
    pub rule: String,
    /// Of the rule's definition.
    pub revision: u64,
    pub from: Timestamp,
    pub to: Timestamp,
    is_silence: bool,
    aggregate_count: u32,
}

/// The actor of a rule's group.
pub fn id_of(rule: &str, group: &str) -> DeviceId {
    let digits = digest(format!("{rule}/{group}").as_bytes());
    DeviceId::parse(&format!("{ID_PREFIX}{digits}")).expect("letters and digits")
}

pub fn is_group(id: &DeviceId) -> bool {
    id.as_str().starts_with(ID_PREFIX)
}

/// The devices of one of a rule's groups, as a condition.
pub fn group_filter(rule: &Rule, group: &str) -> Option<String> {
    let per = rule.per.as_ref()?;
    let mut condition = format!("{per} = '{}'", group.replace('\'', "''"));
    // The text 7 and the number are one group.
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

/// When the next of a rule's windows is judged.
pub(super) fn next_evaluation_after(rule: &Rule, at: Timestamp) -> Timestamp {
    let (_, hop_ms, delay_ms) = rule.group_times();
    GroupWindow::latest(rule, at).to.plus_millis(hop_ms + delay_ms)
}

impl GroupWindow {
    /// The last one that can be judged.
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

    /// The one after the window that ends at `end`.
    pub fn after(rule: &Rule, end: Timestamp) -> Self {
        let (_, hop_ms, delay_ms) = rule.group_times();
        Self::latest(rule, end.plus_millis(hop_ms + delay_ms))
    }

    /// A device's group, and what it adds there, in the order of what the rule gathers; nothing: it was not heard.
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
        // What was gathered for another definition is about something else.
        let panes = panes.filter(|_| track.head.revision == self.revision);
        Some((group, panes.fold(Vec::new(), |all, pane| merged(all, &pane.sums))))
    }
}

/// What two parts of a group say together.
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

    /// Nobody is in it.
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
