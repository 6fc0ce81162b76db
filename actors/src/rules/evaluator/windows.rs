//! Aggregates messages into window panes, and evaluates ingestion-time windows when they end.

use super::super::context::{EvalContext, EvalSubject, RuleInput};
use super::super::definition::{RuleWindow, GROUP_EXTRA_PANES};
use super::super::telemetry_input::TelemetryInput;
use super::super::verdict::RuleVerdict;
use super::super::{GroupWindow, Pane, Rule, RuleTimers};
use super::event_time::ReadingTime;
use super::event_windows::with_reading;
use super::RuleEvaluator;
use crate::sums::RunningStats;
use crate::time::Timestamp;

/// The start of the oldest pane that a group rule retains besides the one at `begin`, regardless of its age. After an
/// outage, the first new message must not discard a window that has not been evaluated yet. The rule's pane limit still
/// applies.
fn retained_from(rule: &Rule, panes: &[Pane], begin: Timestamp) -> Timestamp {
    let (RuleWindow::Hopping { size_ms, hop_ms }, Some(_)) = (rule.window, &rule.per) else {
        return Timestamp(u64::MAX);
    };
    let panes_max = (size_ms + rule.late_ms.unwrap_or_default()).div_ceil(hop_ms) + GROUP_EXTRA_PANES;
    let others = panes.iter().rev().filter(|pane| pane.begin != begin);
    let oldest = others.take(usize::try_from(panes_max - 1).unwrap_or(usize::MAX)).last();
    oldest.map_or(begin, |pane| pane.begin)
}

impl RuleEvaluator<'_> {
    /// Adds the values of a message, of which there is at least one, to the window.
    /// `since` is the start of a hold that this reading begins in a `last` window; by default, the current time.
    pub(super) fn add_to_window(
        &mut self,
        rule: &Rule,
        input: &RuleInput<'_>,
        values: &[Option<f64>],
        since: Option<Timestamp>,
    ) {
        if rule.time.is_some() && rule.per.is_none() {
            return match rule.window {
                RuleWindow::Hopping { size_ms, hop_ms } => {
                    self.add_to_event_window(rule, input, values, (size_ms, hop_ms))
                }
                _ => self.buffer_reading(rule, input, values),
            };
        }
        let Some(ReadingTime { at, is_early }) = self.reading_time(rule, input) else {
            return;
        };
        if !self.has_capacity(&rule.name) {
            return;
        }
        let known = self
            .track(&rule.name)
            .filter(|track| track.head.revision == rule.revision);
        let is_new = known.is_none();
        let mut head = known.map_or_else(RuleTimers::default, |track| track.head);
        let panes = known.map_or(&[][..], |track| &track.panes);
        let (begin, from) = match rule.window {
            // Groups are evaluated by the server's clock: a reading is late once its last window has been evaluated.
            RuleWindow::Hopping { hop_ms, .. } if rule.time.is_some() => {
                let evaluated = GroupWindow::latest(rule, self.now);
                (Timestamp(at.0 / hop_ms * hop_ms), evaluated.from.plus_millis(hop_ms))
            }
            RuleWindow::Hopping { size_ms, hop_ms } if rule.per.is_some() => {
                let begin = Timestamp(at.0 / hop_ms * hop_ms);
                let newest = panes.last().map_or(begin, |pane| begin.max(pane.begin));
                let retention_ms = size_ms + rule.late_ms.unwrap_or_default() + (GROUP_EXTRA_PANES - 1) * hop_ms;
                (begin, newest.minus_millis(retention_ms))
            }
            RuleWindow::Hopping { size_ms, hop_ms } => {
                let begin = Timestamp(at.0 / hop_ms * hop_ms);
                let until = *head.until.get_or_insert(begin.plus_millis(hop_ms));
                (begin, until.minus_millis(size_ms))
            }
            RuleWindow::Session { .. } => (panes.first().map_or(at, |pane| pane.begin), Timestamp(0)),
            RuleWindow::Last(count) => {
                let begin = panes.last().map_or(at, |pane| at.max(pane.begin.plus_millis(1)));
                let surplus = (panes.len() + 1).saturating_sub(count);
                (begin, panes.get(surplus).map_or(begin, |pane| pane.begin))
            }
            RuleWindow::None => return,
        };
        head.revision = rule.revision;
        head.last_input_at = Some(self.now);
        head.newest = Some(head.newest.map_or(at, |newest| newest.max(at)));
        head.untimely.early = head.untimely.early.saturating_add(is_early.into());
        if rule.per.is_some() {
            // The device is a member of its group in the windows that end after `began_at`.
            let first = if begin < from { self.now } else { begin };
            head.began_at = match self.track(&rule.name) {
                Some(_) => head.began_at.min(first),
                None => first,
            };
        }
        if begin < from {
            if is_new {
                self.update_track(rule, head, Some((Timestamp(u64::MAX), None)));
            }
            return self.count_late(rule, head);
        }
        let existing = panes.iter().find(|pane| pane.begin == begin);
        let sums = values.iter().enumerate().map(|(index, value)| {
            let new = value.map(|value| rule.stats(index, at, value));
            let old = existing.and_then(|pane| pane.sums.get(index).copied().flatten());
            match (old, new) {
                (Some(old), Some(new)) => Some(old.followed_by(&new)),
                (old, new) => new.or(old),
            }
        });
        let sums = match rule.time {
            Some(_) => with_reading(rule, existing, at, values),
            None => sums.collect(),
        };
        let pane = Pane { begin, sums };
        // Panes of another revision are not comparable; discard them.
        let from = if is_new {
            Timestamp(u64::MAX)
        } else if rule.time.is_some() {
            // The evaluation of the latest window may still be running.
            GroupWindow::latest(rule, self.now)
                .from
                .min(retained_from(rule, panes, begin))
        } else {
            from.min(retained_from(rule, panes, begin))
        };
        self.update_track(rule, head, Some((from, Some(pane))));
        if let RuleWindow::Last(count) = rule.window {
            if self.track(&rule.name).is_some_and(|track| track.panes.len() == count) {
                self.evaluate_last_window(rule, input, since);
            }
        }
    }

    /// `since` is as in [`Self::add_to_window`].
    pub(super) fn evaluate_last_window(&mut self, rule: &Rule, input: &RuleInput<'_>, since: Option<Timestamp>) {
        if let Some((verdict, _)) = self.window_verdict(rule, Some(input), (Timestamp(0), Timestamp(u64::MAX))) {
            self.apply_verdict(rule, RuleVerdict { since, ..verdict });
        }
    }

    /// Whether a reading that adds nothing to a full `last` window reports a metric that the rule reads beside it.
    pub(super) fn changes_verdict_of_last_window(&self, rule: &Rule, input: &RuleInput<'_>) -> bool {
        let is_reported = |input: &TelemetryInput<'_>| {
            input.has_known_metrics() && rule.field_paths.iter().any(|path| input.has_field(path))
        };
        input.telemetry().is_some_and(is_reported)
            && rule.window == RuleWindow::Last(self.panes(rule).len())
            && self.head(rule).revision == rule.revision
            && rule.time.is_none()
            && !rule.uses_previous
    }

    /// Evaluates the panes between two times. Returns whether the window was empty.
    pub(super) fn evaluate_window(&mut self, rule: &Rule, window: (Timestamp, Timestamp)) -> bool {
        let Some((verdict, is_empty)) = self.window_verdict(rule, None, window) else {
            return true;
        };
        self.apply_verdict(rule, verdict);
        is_empty
    }

    /// The verdict on the panes between two times, and whether they are empty. `None` if the device is not registered.
    pub(super) fn window_verdict(
        &mut self,
        rule: &Rule,
        input: Option<&RuleInput<'_>>,
        (from, to): (Timestamp, Timestamp),
    ) -> Option<(RuleVerdict, bool)> {
        let track = self.state.rules.as_deref().and_then(|tracks| tracks.get(&rule.name));
        let panes = track.map_or(&[][..], |track| &track.panes);
        let within = || panes.iter().filter(|pane| from <= pane.begin && pane.begin < to);
        let sums = (0..rule.aggregates.len()).map(|index| {
            let each = within().filter_map(|pane| pane.sums.get(index).copied().flatten());
            each.reduce(|before, next| before.followed_by(&next))
        });
        let sums = sums.collect();
        self.verdict_on_sums(rule, input, (sums, to), true)
    }

    /// Like [`Self::window_verdict`], for the aggregates of a window that ends at `to`. Only the current window relates
    /// to the open alarm.
    pub(super) fn verdict_on_sums(
        &mut self,
        rule: &Rule,
        input: Option<&RuleInput<'_>>,
        (mut sums, to): (Vec<Option<RunningStats>>, Timestamp),
        is_current: bool,
    ) -> Option<(RuleVerdict, bool)> {
        let track = self.state.rules.as_deref().and_then(|tracks| tracks.get(&rule.name));
        if matches!(rule.window, RuleWindow::Hopping { .. }) {
            sums.iter_mut().flatten().for_each(|sums| sums.predict_from(to));
        }
        let is_empty = sums.iter().all(Option::is_none);
        let alarm = track.and_then(|track| track.alarm.as_deref()).filter(|_| is_current);
        let known = self.cache.get_or_refresh(&self.key.device, self.state, self.rules)?;
        let mut context = EvalContext {
            subject: EvalSubject::Device(known),
            input,
            sums: &[],
            detectors: &[],
            tables: &self.rules.tables,
        };
        let metrics = self.state.known_metrics().filter(|_| is_current);
        let is_filled = metrics.is_some_and(|it| it.fill_window(rule, &context, to, &mut sums));
        context.sums = &sums;
        Some((RuleVerdict::of(rule, &context, is_empty && !is_filled, alarm), is_empty))
    }

    /// Evaluates every window that has ended. Stops after an empty window, because the following ones would have the
    /// same result.
    pub(super) fn close_windows(&mut self, rule: &Rule, (size_ms, hop_ms): (u64, u64)) {
        while let Some(head) = self.track(&rule.name).map(|track| track.head) {
            let Some(until) = head.until.filter(|until| *until <= self.now) else {
                return;
            };
            let (window, restore) = ((until.minus_millis(size_ms), until), self.rules.restore);
            let restored = restore
                .overlaps_outage(window, self.now)
                .then(|| restore.outage_end(self.now));
            // A window that is empty because of an outage says nothing about the device.
            let has_data = self
                .panes(rule)
                .iter()
                .any(|pane| (window.0..until).contains(&pane.begin));
            let outage_end = restored.or(self.outages.overlapping(window).filter(|_| !has_data));
            let is_empty = outage_end.is_none() && self.evaluate_window(rule, window);
            let mut next = until.plus_millis(hop_ms);
            if let Some(end) = outage_end {
                next = next.max(Timestamp(end.0 / hop_ms * hop_ms));
            }
            let head = RuleTimers {
                until: (!is_empty).then_some(next),
                ..head
            };
            self.update_track(rule, head, Some((next.minus_millis(size_ms), None)));
        }
    }
}
