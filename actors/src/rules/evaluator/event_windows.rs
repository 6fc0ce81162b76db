//! Tumbling and hopping event-time windows of one device.
//!
//! A window is final once a reading is `late` past its end. A window that was evaluated only because the device became
//! inactive keeps its panes, and is evaluated again if the device uploads the rest. `head.began_at` is the end of the
//! first window that is not final, and `head.until` is the end of the next window to evaluate.

use super::super::context::RuleInput;
use super::super::{Pane, Rule, RuleTimers};
use super::event_time::waiting_max;
use super::RuleEvaluator;
use crate::sums::RunningStats;
use crate::time::Timestamp;

fn pane_start(at: Timestamp, hop_ms: u64) -> Timestamp {
    Timestamp(at.0 / hop_ms * hop_ms)
}

/// The end of the first window that is not final.
fn first_open_end(rule: &Rule, head: &RuleTimers, hop_ms: u64) -> Timestamp {
    let watermark = head.newest.unwrap_or_default().minus_millis(rule.lateness_ms());
    head.began_at.max(pane_start(watermark, hop_ms).plus_millis(hop_ms))
}

/// Whether all windows of a reading are final.
pub(super) fn is_late(rule: &Rule, head: &RuleTimers, at: Timestamp, (size_ms, hop_ms): (u64, u64)) -> bool {
    pane_start(at, hop_ms).plus_millis(size_ms) < first_open_end(rule, head, hop_ms)
}

/// Adds a reading to the aggregates of a pane, in any order. [`RunningStats`] does not store the time of its
/// second-to-last value, so for `lag` and `changed` that reading is appended after the aggregates, once for each of
/// them.
pub(super) fn with_reading(
    rule: &Rule,
    pane: Option<&Pane>,
    at: Timestamp,
    values: &[Option<f64>],
) -> Vec<Option<RunningStats>> {
    let stored = |index: usize| pane.and_then(|pane| pane.sums.get(index).copied().flatten());
    let (mut sums, mut previous) = (Vec::new(), Vec::new());
    for (index, value) in values.iter().enumerate() {
        let (old, old_previous) = (stored(index), stored(values.len() + index));
        let (merged, before_last) = match (old, value.map(|value| rule.stats(index, at, value))) {
            (Some(old), Some(new)) => {
                let before_last = match old_previous {
                    _ if at >= old.last_at => RunningStats::of(old.last_at, old.last),
                    Some(known) if at < known.last_at => known,
                    _ => new,
                };
                let mut merged = old.merge_unordered(&new);
                merged.previous = Some(before_last.last);
                (Some(merged), Some(before_last))
            }
            (old, new) => (old.or(new), old_previous),
        };
        sums.push(merged);
        previous.push(before_last);
    }
    if rule.uses_previous && rule.per.is_none() {
        sums.extend(previous);
    }
    sums
}

impl RuleEvaluator<'_> {
    pub(super) fn add_to_event_window(
        &mut self,
        rule: &Rule,
        input: &RuleInput<'_>,
        values: &[Option<f64>],
        (size_ms, hop_ms): (u64, u64),
    ) {
        let Some((mut head, at)) = self.admit(rule, input) else {
            return;
        };
        let (begin, open_end) = (pane_start(at, hop_ms), first_open_end(rule, &head, hop_ms));
        if is_late(rule, &head, at, (size_ms, hop_ms)) {
            return self.count_late(rule, head);
        }
        // Windows from the device's newest pane onward may have been evaluated while it was inactive.
        let resumed = head
            .newest
            .map_or(begin, |newest| begin.min(pane_start(newest, hop_ms)));
        let resumed = resumed.plus_millis(hop_ms).max(open_end);
        head.until = Some(head.until.map_or(resumed, |until| until.min(resumed)));
        self.advance_watermark(&mut head, at);
        head.began_at = first_open_end(rule, &head, hop_ms);
        let existing = self.panes(rule).iter().find(|pane| pane.begin == begin);
        let sums = with_reading(rule, existing, at, values);
        let panes_max = usize::try_from(size_ms / hop_ms).unwrap_or_default() + waiting_max(sums.len());
        self.update_track(rule, head, Some((Timestamp(0), Some(Pane { begin, sums }))));
        let panes = self.panes(rule);
        if panes.len() > panes_max {
            let oldest_retained = panes[panes.len() - panes_max].begin;
            head.began_at = head.began_at.max(oldest_retained.plus_millis(size_ms));
            self.update_track(rule, head, None);
        }
        self.close_event_windows(rule, (size_ms, hop_ms));
        self.finish_event_time(rule);
    }

    /// Evaluates the windows that are final or that the watermark has passed. Of consecutive empty windows only the
    /// first is evaluated, because the others would have the same result.
    pub(super) fn close_event_windows(&mut self, rule: &Rule, (size_ms, hop_ms): (u64, u64)) {
        let mut head = self.head(rule);
        let (first, open_end) = (head.until, first_open_end(rule, &head, hop_ms));
        let newest_end = pane_start(head.newest.unwrap_or_default(), hop_ms).plus_millis(hop_ms);
        while let Some(end) = head.until {
            if end >= open_end && self.window_due(rule, &head, end, size_ms).is_some() {
                break;
            }
            let window = (end.minus_millis(size_ms), end);
            let Some((verdict, is_empty)) = self.window_verdict(rule, None, window) else {
                break;
            };
            // A window that reaches past the device's data is incomplete, and missing data never clears an alarm.
            let is_conclusive = end <= newest_end || verdict.raise == Some(true);
            // A window that is empty because of an outage says nothing about the device.
            let outage_end = self.outages.overlapping(window).filter(|_| is_empty);
            if is_conclusive && outage_end.is_none() && !self.is_lost_in_outage(rule, window) {
                self.apply_at(rule, verdict, end);
            }
            let next_pane = self.panes(rule).iter().find(|pane| pane.begin >= end);
            let next_begin = next_pane.map(|pane| pane.begin).filter(|_| is_empty);
            let after_outage = outage_end.map(|at| end.max(pane_start(at, hop_ms)));
            let begins = [next_begin, after_outage, (!is_empty).then_some(end)];
            head.until = begins
                .into_iter()
                .flatten()
                .min()
                .map(|begin| begin.plus_millis(hop_ms));
        }
        let retained_from = open_end.min(head.until.unwrap_or(open_end)).minus_millis(size_ms);
        let has_expired = self.panes(rule).first().is_some_and(|pane| pane.begin < retained_from);
        if head.until != first || has_expired {
            self.update_track(rule, head, Some((retained_from, None)));
        }
    }

    /// When the window that ends at `end` is evaluated if no reading arrives; `None`: now. After an outage, an empty
    /// window also waits for the device to reconnect and upload its backlog.
    pub(super) fn window_due(&self, rule: &Rule, head: &RuleTimers, end: Timestamp, size_ms: u64) -> Option<Timestamp> {
        let window = end.minus_millis(size_ms)..end;
        let due = self.watermark_due(rule, head, end);
        if self.panes(rule).iter().any(|pane| window.contains(&pane.begin)) {
            return due;
        }
        let outages = self.outages.after(head.last_input_at.unwrap_or_default());
        let graces =
            outages.map(|outage| self.pending_until(outage.end, outage.grace_ms(size_ms + rule.lateness_ms())));
        due.max(graces.max().flatten())
    }

    /// Whether a window overlaps the outage before a restore, and the device has uploaded nothing from that time.
    fn is_lost_in_outage(&self, rule: &Rule, (from, to): (Timestamp, Timestamp)) -> bool {
        let overlaps = |period: (Timestamp, Timestamp)| self.rules.restore.overlaps_outage(period, self.now);
        let panes = self.panes(rule).iter().filter(|pane| (from..to).contains(&pane.begin));
        let mut sums = panes.flat_map(|pane| pane.sums.iter().flatten());
        overlaps((from, to)) && !sums.any(|sums| overlaps((sums.first_at, sums.last_at)))
    }
}
