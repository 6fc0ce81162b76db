//! Determines whether the state of a rule's earlier revisions is still valid after an edit (`docs/internals/adr/0080`).
//!
//! A node knows only the revisions that it has loaded since it started.

use std::borrow::Cow;

use super::definition::RuleWindow;
use super::{DeviceRuleState, GroupWindow, Rule, RuleState};
use crate::expr::Expr;
use crate::level::Level;
use crate::time::Timestamp;

/// Maximum number of earlier revisions that a rule records.
const PREDECESSORS_MAX: usize = 16;

impl Rule {
    /// Marks this rule as the revision that replaced `previous` at `edited_at`.
    #[must_use]
    pub fn replacing(mut self, previous: &Self, edited_at: Timestamp) -> Self {
        let includes_previous = |new: &Expr| previous.message_filter.as_ref().is_some_and(|old| old.implies(new));
        self.narrowed_at = if self.message_filter.as_ref().is_none_or(includes_previous) {
            previous.narrowed_at
        } else {
            edited_at
        };
        let is_same = self.has_same_aggregation(previous);
        let earlier = previous.predecessors.iter().copied();
        let all = std::iter::once((previous.revision, true)).chain(earlier);
        let all = all.map(|(revision, was_same)| (revision, was_same && is_same));
        self.predecessors = all.take(PREDECESSORS_MAX).collect();
        self
    }

    /// Whether the windows and timers of `revision` are valid for this revision; `None` if `revision` is unknown.
    pub fn shares_state_with(&self, revision: u64) -> Option<bool> {
        let mut known = self.predecessors.iter().copied().chain([(self.revision, true)]);
        known.find(|(known, _)| *known == revision).map(|(_, is_same)| is_same)
    }

    /// Whether `track` may need migration, given that all rule state was current at definitions version `checked`.
    /// State that contains only an alarm has no revision.
    pub fn may_be_newer_than(&self, track: &RuleState, checked: u64) -> bool {
        track
            .detectors
            .as_ref()
            .is_some_and(|known| Some(known.settings) != self.detection)
            || (1..self.revision).contains(&track.head.revision)
            || track.alarm.is_some() && self.revision > checked
    }

    /// The feature level that is required to parse the rule's expressions, `detector` and `run_at`.
    pub fn expression_level(&self) -> Level {
        let conditions = [&self.device_filter, &self.message_filter, &self.raise, &self.clear]
            .into_iter()
            .flatten();
        let all = conditions.chain(self.reported_values.iter().map(|(_, part)| part));
        all.map(Expr::level)
            .chain(self.detection.map(|settings| settings.kind.level()))
            .chain(self.runs_at_edge.then_some(Level::EDGES))
            .max()
            .unwrap_or_default()
    }

    fn has_same_aggregation(&self, other: &Self) -> bool {
        self.on == other.on
            && self.message_filter == other.message_filter
            && self.window == other.window
            && self.aggregates == other.aggregates
            && self.per == other.per
            && self.late_ms == other.late_ms
            && self.time == other.time
            && (self.time.is_none() || self.uses_previous == other.uses_previous)
            // The reorder buffer of a rule without a window stores the values that its alarms report.
            && (self.time.is_none() || self.window != RuleWindow::None || self.reported_values == other.reported_values)
            && self.silent_ms.is_some() == other.silent_ms.is_some()
    }
}

impl GroupWindow {
    /// The same window at the revision of a device's rule state, if the edits between the two preserved the aggregates.
    /// Devices migrate one by one, and a group must not be evaluated from only some of them.
    pub fn across_edits(&self, rule: Option<&Rule>, tracks: &DeviceRuleState) -> Cow<'_, Self> {
        let is_shared = |revision| rule.and_then(|rule| rule.shares_state_with(revision)) == Some(true);
        match tracks.get(&self.rule).map(|track| track.head.revision) {
            Some(revision) if revision != self.revision && is_shared(revision) && is_shared(self.revision) => {
                let mut window = self.clone();
                window.revision = revision;
                Cow::Owned(window)
            }
            _ => Cow::Borrowed(self),
        }
    }
}
