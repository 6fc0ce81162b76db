//! Evaluates rules by event time: the watermark, holds, and rules that evaluate each reading on arrival.
//!
//! A device's watermark is its newest event time minus the rule's `late`. While no newer reading arrives, it advances
//! with the server's clock. See `docs/internals/adr/0079` for the semantics and for the use of [`RuleTimers`].

use super::super::context::RuleInput;
use super::super::definition::{RuleWindow, PANES_MAX};
use super::super::group::is_group;
use super::super::verdict::RuleVerdict;
use super::super::{Alarm, GroupVerdict, GroupWindow, Pane, Rule, RuleTimers, SkipReason};
use super::RuleEvaluator;
use crate::device::Event;
use crate::time::Timestamp;

/// How long the hold of a group alarm waits for the verdict of a window that ends at the same time.
const GROUP_VERDICT_GRACE_MS: u64 = 5_000;
/// Limit on the number of panes or readings that wait for the watermark, times the values in each.
const WAITING_SUMS_MAX: usize = 256;

/// The effective event time of a reading.
#[derive(Clone, Copy)]
pub(super) struct ReadingTime {
    pub at: Timestamp,
    /// The reading's own time was too far in the future, so `at` is the ingestion time.
    pub is_early: bool,
}

/// How many panes or readings with `values` values each may wait for the watermark. Beyond that, the oldest is
/// evaluated early.
pub(super) fn waiting_max(values: usize) -> usize {
    (WAITING_SUMS_MAX / values.max(1)).clamp(4, 64)
}

impl Rule {
    /// Whether each reading is evaluated on arrival, without a reorder buffer.
    pub(super) fn is_immediate(&self) -> bool {
        self.window == RuleWindow::None && self.lateness_ms() == 0
    }

    pub(super) fn lateness_ms(&self) -> u64 {
        self.late_ms.unwrap_or_default()
    }
}

impl RuleEvaluator<'_> {
    /// Evaluates a commit with several events. Event-time rules process its readings in event-time order.
    pub(super) fn evaluate_batch(&mut self, applied: &[Event]) {
        let rules = self.rules;
        let all: Vec<_> = applied.iter().filter_map(|event| self.input_of(event)).collect();
        for (on, input) in &all {
            self.evaluate_input(*on, input, |_, rule| rule.time.is_none());
        }
        let readings: Vec<_> = all.iter().map(|(_, input)| input.readings()).collect();
        for (index, rule) in rules.all.iter().enumerate().filter(|(_, rule)| rule.time.is_some()) {
            let mut sorted = Vec::new();
            for ((on, input), readings) in all.iter().zip(&readings) {
                if rule.reads_fields && !readings.is_empty() {
                    sorted.extend(readings.iter().map(|reading| (None, reading)))
                } else {
                    sorted.push((Some(*on), input))
                }
            }
            sorted.sort_by_cached_key(|(_, input)| input.event_time(rule).ok().flatten().unwrap_or(self.now));
            for (on, input) in sorted {
                match on {
                    Some(on) => self.evaluate_reading(on, input, &|other, _| other == index),
                    None => self.evaluate_pack_reading(input, &|other, _| other == index),
                }
            }
        }
    }

    /// Returns `None`, and counts the reading as unevaluated, if its time cannot be parsed.
    pub(super) fn reading_time(&self, rule: &Rule, input: &RuleInput<'_>) -> Option<ReadingTime> {
        let own = match input.event_time(rule) {
            Ok(own) => own,
            Err(error) => {
                let detail = || rule.time.iter().map(|source| source.describe(error)).collect();
                let device = self.key.device.as_str();
                rule.unevaluated.record_with(SkipReason::UnreadableTime, device, detail);
                return None;
            }
        };
        // The panes of a group wait for the server's clock, so this limits their number.
        let early_ms = match (&rule.per, rule.window) {
            (Some(_), RuleWindow::Hopping { hop_ms, .. }) => rule.early_ms.min(PANES_MAX * hop_ms),
            _ => rule.early_ms,
        };
        let is_early = own.is_some_and(|at| at > self.now.plus_millis(early_ms));
        let at = own.filter(|_| !is_early).unwrap_or(self.now);
        Some(ReadingTime { at, is_early })
    }

    /// The rule's state before a reading is added, and the time of that reading. `None` if it cannot be evaluated.
    pub(super) fn admit(&mut self, rule: &Rule, input: &RuleInput<'_>) -> Option<(RuleTimers, Timestamp)> {
        let time = self.reading_time(rule, input)?;
        if !self.has_capacity(&rule.name) {
            return None;
        }
        let mut head = self.current_head(rule);
        head.untimely.early = head.untimely.early.saturating_add(time.is_early.into());
        // An early reading gets the device's estimated clock. The ingestion time would make the rest of a backlog late,
        // and would itself be late if the device's clock is ahead.
        let at = match head.newest.zip(head.last_input_at).filter(|_| time.is_early) {
            Some((newest, received_at)) => newest.plus_millis(self.steps.elapsed_ms(received_at, self.now)),
            None => time.at,
        };
        Some((head, at))
    }

    /// Discards the state of an earlier revision of the rule.
    fn current_head(&mut self, rule: &Rule) -> RuleTimers {
        let fresh = RuleTimers {
            revision: rule.revision,
            ..RuleTimers::default()
        };
        match self.track(&rule.name).map(|track| track.head) {
            Some(head) if head.revision == rule.revision => return head,
            Some(_) => self.update_track(rule, fresh, Some((Timestamp(u64::MAX), None))),
            None => {}
        }
        fresh
    }

    pub(super) fn head(&self, rule: &Rule) -> RuleTimers {
        self.track(&rule.name)
            .map_or_else(RuleTimers::default, |track| track.head)
    }

    pub(super) fn panes(&self, rule: &Rule) -> &[Pane] {
        self.track(&rule.name).map_or(&[][..], |track| &track.panes)
    }

    pub(super) fn advance_watermark(&self, head: &mut RuleTimers, at: Timestamp) {
        if head.newest < Some(at) {
            (head.newest, head.last_input_at) = (Some(at), Some(self.now));
        }
    }

    pub(super) fn count_late(&mut self, rule: &Rule, mut head: RuleTimers) {
        head.untimely.late = head.untimely.late.saturating_add(1);
        rule.unevaluated.record(SkipReason::Late, self.key.device.as_str());
        self.update_track(rule, head, None);
    }

    /// When the watermark will reach `target`, by the server's clock; `None` if it already has.
    pub(super) fn watermark_due(&self, rule: &Rule, head: &RuleTimers, target: Timestamp) -> Option<Timestamp> {
        if is_group(&self.key.device) {
            // Results for windows that were delayed by a shard arrive consecutively.
            let began = self.alarm(&rule.name).and_then(|alarm| alarm.steps.first());
            let catch_up = began.and_then(|step| self.pending_until(step.at, GROUP_VERDICT_GRACE_MS));
            return self
                .pending_until(target, rule.group_times().2 + GROUP_VERDICT_GRACE_MS)
                .max(catch_up);
        }
        let Some((newest, received_at)) = head.newest.zip(head.last_input_at) else {
            return (target > self.now).then_some(target);
        };
        match target.plus_millis(rule.lateness_ms()).0.saturating_sub(newest.0) {
            0 => None,
            ahead_ms => self.pending_until(received_at, ahead_ms),
        }
    }

    /// When the watermark will next reach a window end, a buffered reading or the end of a hold.
    pub(super) fn event_time_due(&self, rule: &Rule, head: &RuleTimers) -> Option<Timestamp> {
        let due = |target: Timestamp| self.watermark_due(rule, head, target).unwrap_or(self.now);
        let next = match rule.window {
            _ if rule.per.is_some() || rule.is_immediate() => None,
            RuleWindow::Hopping { size_ms, .. } => head
                .until
                .map(|end| self.window_due(rule, head, end, size_ms).unwrap_or(self.now)),
            _ => self.next_buffer_deadline(rule, head).map(due),
        };
        next.into_iter().chain(self.hold_end(rule).map(due)).min()
    }

    /// Evaluates everything that the watermark has reached.
    pub(super) fn advance_event_time(&mut self, rule: &Rule) {
        if rule.per.is_none() {
            self.current_head(rule);
            match rule.window {
                RuleWindow::Hopping { size_ms, hop_ms } => self.close_event_windows(rule, (size_ms, hop_ms)),
                _ => self.release_readings(rule, None),
            }
        }
        self.finish_event_time(rule);
    }

    /// Ends a hold that the watermark has reached, and schedules the next evaluation.
    pub(super) fn finish_event_time(&mut self, rule: &Rule) {
        let head = self.head(rule);
        let reached = |end: &Timestamp| self.watermark_due(rule, &head, *end).is_none();
        if let Some(end) = self.hold_end(rule).filter(reached) {
            self.end_hold(rule, end);
        }
        if let Some(head) = self.track(&rule.name).map(|track| track.head) {
            self.update_track(rule, head, None);
        }
    }

    /// The event time at which the pending alarm is raised.
    fn hold_end(&self, rule: &Rule) -> Option<Timestamp> {
        let pending = self.alarm(&rule.name).filter(|alarm| alarm.raised_at.is_none())?;
        Some(self.event_time_hold_end(rule, pending))
    }

    /// The windows of a group follow the server's clock, so its hold starts again after the outage of a restore.
    pub(super) fn event_time_hold_end(&self, rule: &Rule, alarm: &Alarm) -> Timestamp {
        let restarted_at = is_group(&self.key.device).then(|| self.rules.restore.outage_end(self.now));
        alarm
            .since
            .max(restarted_at.unwrap_or_default())
            .plus_millis(rule.hold_ms)
    }

    pub(super) fn end_hold(&mut self, rule: &Rule, end: Timestamp) {
        let verdict = RuleVerdict {
            raise: Some(true),
            at: Some(end),
            ..RuleVerdict::default()
        };
        self.apply_verdict(rule, verdict);
    }

    /// Applies the verdict on a reading or on a finished window at the event time `at`.
    pub(super) fn apply_at(&mut self, rule: &Rule, verdict: RuleVerdict, at: Timestamp) {
        // A window describes the time before `at` and a reading the time after it, as with ingestion time.
        let is_window = matches!(rule.window, RuleWindow::Hopping { .. } | RuleWindow::Session { .. });
        let has_ended = |end: &Timestamp| *end < at || (*end == at && !is_window);
        if let Some(end) = self.hold_end(rule).filter(has_ended) {
            self.end_hold(rule, end);
        }
        // Events from before the start of an alarm do not change it.
        if self.alarm(&rule.name).is_none_or(|alarm| alarm.since <= at) {
            self.apply_verdict(
                rule,
                RuleVerdict {
                    at: Some(at),
                    ..verdict
                },
            );
        } else if verdict.clear && !is_window && rule.per.is_none() {
            // The alarm was raised on a different time base, before an edit of `time` or an upgrade.
            let head = self.head(rule);
            self.count_late(rule, head);
        }
    }

    /// Applies the evaluation result of a group's window. Without `window_end`, that is the latest one.
    pub fn apply_group_verdict(&mut self, rule: &Rule, verdict: &GroupVerdict, window_end: Option<Timestamp>) {
        let end = window_end.unwrap_or_else(|| GroupWindow::latest(rule, self.now).to);
        // An incomplete window is sent without its time, and must not let the hold elapse that it ends.
        let only_ends_hold = window_end.is_none() && verdict.raise != Some(true) && !verdict.clear;
        match rule.time {
            Some(_) if !only_ends_hold => self.apply_at(rule, verdict.into(), end),
            _ => self.apply_verdict(rule, verdict.into()),
        }
    }

    /// Evaluates a reading of a rule without a window. `reported` holds the numeric values that its alarm would report.
    pub(super) fn add_reading(
        &mut self,
        rule: &Rule,
        input: &RuleInput<'_>,
        verdict: RuleVerdict,
        reported: &[Option<f64>],
    ) {
        if verdict.raise.is_none() && !verdict.clear {
            return;
        }
        if !rule.is_immediate() {
            return self.buffer_verdict(rule, input, &verdict, reported);
        }
        let Some((mut head, at)) = self.admit(rule, input) else {
            return;
        };
        if let Some(newest) = head.newest.filter(|newest| at < *newest) {
            return self.add_out_of_order_reading(rule, head, verdict, (at, newest));
        }
        self.advance_watermark(&mut head, at);
        if let Some(open) = self.alarm(&rule.name).filter(|_| verdict.clear) {
            (head.began_at, head.until) = (open.since, Some(at));
        }
        self.update_track(rule, head, None);
        self.apply_at(rule, verdict, at);
        self.finish_event_time(rule);
    }

    /// Handles an out-of-order reading. It cannot change the current state, but a threshold crossing must not be lost,
    /// so it raises an alarm that ends immediately. `head.began_at..head.until` is the period that the last alarm
    /// covers.
    fn add_out_of_order_reading(
        &mut self,
        rule: &Rule,
        mut head: RuleTimers,
        verdict: RuleVerdict,
        (at, newest): (Timestamp, Timestamp),
    ) {
        if verdict.raise != Some(true) || rule.hold_ms > 0 {
            head.until = head.until.filter(|_| !verdict.clear);
            return self.count_late(rule, head);
        }
        let is_covered = head.until.is_some_and(|until| (head.began_at..until).contains(&at));
        if is_covered || self.alarm(&rule.name).is_some() {
            return self.update_track(rule, head, None);
        }
        // Out-of-order crossings count as one alarm until an out-of-order reading clears the condition.
        (head.began_at, head.until) = (Timestamp(0), Some(newest));
        self.update_track(rule, head, None);
        self.apply_at(rule, verdict, at);
        let cleared = RuleVerdict {
            raise: Some(false),
            clear: true,
            ..RuleVerdict::default()
        };
        self.apply_at(rule, cleared, newest);
    }
}
