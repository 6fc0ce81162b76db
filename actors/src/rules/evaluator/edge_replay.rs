//! Evaluates the readings that newer ones have overtaken on their way from an edge.
//!
//! A replay runs the rule a second time, over these readings and the remembered newer ones, in the order of the edge.
//! It records the excursions that the evaluation on arrival has missed. Only when it has passed the newest reading does
//! it correct the current alarm.

use super::super::context::RuleInput;
use super::super::definition::RuleWindow;
use super::super::verdict::RuleVerdict;
use super::super::{merged, Alarm, AlarmChanged, AlarmHistoryEntry, AlarmTransition, Pane, Rule, SkipReason};
use super::edge_order::RECENT_READINGS_MAX;
use super::RuleEvaluator;
use crate::device::Event;
use crate::edge::{EdgeQueue, Excursion, OrderedReading, OrderedReplay, RuleOrder};
use crate::time::Timestamp;

const REPLAY_NOTE: &str = "found in the backlog of the device's edge";

impl Rule {
    /// Whether a reading changes the alarm when it arrives, and not when a window ends or the watermark passes it.
    fn decides_on_arrival(&self) -> bool {
        self.is_immediate() || self.time.is_none() && matches!(self.window, RuleWindow::None | RuleWindow::Last(_))
    }

    /// The size of a `last` window that is evaluated on arrival.
    pub(super) fn readings_per_verdict(&self) -> Option<usize> {
        match self.window {
            RuleWindow::Last(count) if self.time.is_none() => Some(count),
            _ => None,
        }
    }

    /// Adds a reading to a window of the last `count`.
    fn slide(&self, panes: &mut Vec<Pane>, reading: &OrderedReading, count: usize) {
        let begin = panes
            .last()
            .map_or(reading.at, |pane| reading.at.max(pane.begin.plus_millis(1)));
        panes.push(self.pane_of(reading, begin));
        panes.drain(..panes.len().saturating_sub(count));
    }

    fn pane_of(&self, reading: &OrderedReading, begin: Timestamp) -> Pane {
        let values = reading.values.iter().enumerate();
        let sums = values.map(|(index, value)| value.map(|value| self.stats(index, reading.at, value)));
        Pane {
            begin,
            sums: sums.collect(),
        }
    }

    /// The end of a window by time that consists of this pane. Hopping windows are replayed as tumbling ones.
    fn window_end(&self, pane: &Pane) -> Timestamp {
        match self.window {
            RuleWindow::Hopping { size_ms, .. } => pane.begin.plus_millis(size_ms),
            RuleWindow::Session { gap_ms } => {
                let times = pane.sums.iter().flatten().map(|sums| sums.last_at);
                times.max().unwrap_or(pane.begin).plus_millis(gap_ms)
            }
            RuleWindow::None | RuleWindow::Last(_) => pane.begin,
        }
    }
}

impl OrderedReplay {
    fn is_raised(&self) -> bool {
        self.excursion.as_ref().is_some_and(|it| it.is_held)
    }

    /// Drops the excursion if a forgotten reading before `at` has ended its condition within the hold.
    fn pass_breaks(&mut self, rule: &Rule, breaks: &[Timestamp], at: Timestamp) {
        let is_broken = |excursion: &mut Excursion| {
            let hold_end = excursion.since.plus_millis(rule.hold_ms);
            !excursion.is_held && breaks.iter().any(|it| excursion.since < *it && *it < hold_end.min(at))
        };
        self.excursion.take_if(is_broken);
    }

    /// Whether it only waits to decide a hold, and has begun after `reading`, which precedes the recent one at `index`.
    /// Finishing it would decide the hold without the readings that follow this one.
    fn goes_back_for(&self, reading: &OrderedReading, index: usize) -> bool {
        let is_waiting = self.last.queue == EdgeQueue::High && self.excursion.as_ref().is_some_and(|it| !it.is_held);
        is_waiting && reading.position.queue > EdgeQueue::High && index < self.passed
    }
}

fn verdict_of((raise, clear): (Option<bool>, bool), values: String) -> RuleVerdict {
    RuleVerdict {
        raise,
        clear,
        values,
        ..RuleVerdict::default()
    }
}

impl RuleEvaluator<'_> {
    /// `newer` readings have overtaken `reading`. `values` are those that its alarm would report.
    pub(super) fn replay_reading(
        &mut self,
        rule: &Rule,
        order: &mut RuleOrder,
        (mut reading, newer): (OrderedReading, usize),
        (input, values): (&RuleInput<'_>, String),
    ) {
        let (index, queue) = (order.recent.len().saturating_sub(newer), reading.position.queue);
        let is_inexact = match rule.window {
            RuleWindow::None => queue == EdgeQueue::Low || order.recent.len() >= RECENT_READINGS_MAX,
            window => matches!(window, RuleWindow::Last(_)),
        };
        if rule.hold_ms > 0 && is_inexact {
            rule.unevaluated.record(SkipReason::Overtaken, self.key.device.as_str());
        }
        if let Some(replay) = order.replay.as_mut().filter(|it| it.goes_back_for(&reading, index)) {
            replay.passed = index;
            if rule.readings_per_verdict().is_some() {
                replay.panes = self.window_before(rule, &order.recent, index);
            }
            if replay.excursion.as_ref().is_some_and(|it| reading.at < it.since) {
                replay.excursion = self.excursion_before(rule, &order.recent, index, &values);
            }
        }
        let is_other_pass =
            |it: &OrderedReplay| index < it.passed || ![queue, EdgeQueue::High].contains(&it.last.queue);
        if order.replay.as_ref().is_some_and(is_other_pass) {
            self.finish_replay(rule, order);
        }
        let mut replay = order.replay.take().unwrap_or_else(|| OrderedReplay {
            last: reading.position,
            passed: index,
            excursion: self.excursion_before(rule, &order.recent, index, &values),
            is_cleared: false,
            panes: self.window_before(rule, &order.recent, index),
        });
        self.pass_recent(rule, &mut replay, &order.recent[..index], &order.breaks);
        replay.pass_breaks(rule, &order.breaks, reading.at);
        reading.was_raised = replay.is_raised();
        let verdict = match rule.window {
            RuleWindow::None => Some(verdict_of(reading.outcome, values)),
            _ => self.replay_values(rule, &mut replay, &reading, Some(input)),
        };
        if let Some(verdict) = verdict {
            self.count_premature_alarm(rule, &verdict, reading.at);
            self.replay_verdict(rule, &mut replay, verdict, reading.at);
        }
        (replay.last, reading.is_raised) = (reading.position, replay.is_raised());
        // It has itself overtaken the readings of lower priority.
        if queue != EdgeQueue::Low {
            order.recent.insert(index, reading);
            replay.passed += 1;
        }
        order.replay = Some(replay);
        order.compact(rule);
    }

    /// What is known of a `last` window before `recent[index]`: from the current window, or from the recent readings.
    pub(super) fn window_before(&self, rule: &Rule, recent: &[OrderedReading], index: usize) -> Vec<Pane> {
        let Some(count) = rule.readings_per_verdict() else {
            return Vec::new();
        };
        let current = self.panes(rule);
        let retained = &current[..current.len().saturating_sub(recent.len() - index)];
        if retained.len() >= index {
            return retained.to_vec();
        }
        let mut panes = Vec::new();
        for reading in &recent[..index] {
            rule.slide(&mut panes, reading, count);
        }
        panes
    }

    /// The excursion in progress before `recent[index]`. `values` are used if its own are no longer known.
    fn excursion_before(
        &self,
        rule: &Rule,
        recent: &[OrderedReading],
        index: usize,
        values: &str,
    ) -> Option<Excursion> {
        if recent.get(index).is_some_and(|it| it.was_raised) {
            return Some(Excursion {
                is_held: true,
                is_recorded: true,
                ..Excursion::default()
            });
        }
        if rule.hold_ms == 0 || rule.time.is_some() {
            return None;
        }
        let is_holding = |it: &&OrderedReading| it.outcome.0 == Some(true) && !it.is_raised;
        let first = recent[..index].iter().rev().take_while(is_holding).last()?;
        // The reading that began it may be forgotten.
        let pending = self
            .alarm(&rule.name)
            .filter(|it| it.raised_at.is_none() && it.since <= first.at);
        let pending = pending.filter(|_| recent[..index].iter().all(|it| is_holding(&it)));
        Some(Excursion {
            since: pending.map_or(first.at, |alarm| alarm.since),
            values: pending.map_or(values, |alarm| &alarm.values).to_owned(),
            is_shared: true,
            ..Excursion::default()
        })
    }

    /// Continues the replay with those of `recent` that it has not passed yet.
    fn pass_recent(
        &mut self,
        rule: &Rule,
        replay: &mut OrderedReplay,
        recent: &[OrderedReading],
        breaks: &[Timestamp],
    ) {
        for reading in recent.iter().skip(replay.passed) {
            replay.pass_breaks(rule, breaks, reading.at);
            let outcome = match rule.window {
                RuleWindow::None => verdict_of(reading.outcome, String::new()),
                // The message is gone, so a condition that reads it keeps its result from the arrival.
                RuleWindow::Last(_) => self
                    .replay_values(rule, replay, reading, None)
                    .filter(|verdict| verdict.raise.is_some())
                    .unwrap_or_else(|| verdict_of((Some(reading.is_raised), !reading.is_raised), String::new())),
                RuleWindow::Hopping { .. } | RuleWindow::Session { .. } => {
                    self.replay_values(rule, replay, reading, None);
                    continue;
                }
            };
            let is_true = outcome.raise == Some(true);
            if let Some(excursion) = &mut replay.excursion {
                excursion.is_recorded |= excursion.is_shared && reading.was_raised;
            }
            self.replay_verdict(rule, replay, outcome, reading.at);
            if let Some(excursion) = replay.excursion.as_mut().filter(|_| is_true) {
                excursion.is_shared = true;
                excursion.is_recorded |= reading.is_raised || !rule.decides_on_arrival();
            }
        }
        replay.passed = recent.len();
    }

    /// Adds a reading to the replay's window, and returns the verdict of a full `last` window. `input` is `None` for a
    /// reading that was evaluated on arrival, which only completes a window by time.
    fn replay_values(
        &mut self,
        rule: &Rule,
        replay: &mut OrderedReplay,
        reading: &OrderedReading,
        input: Option<&RuleInput<'_>>,
    ) -> Option<RuleVerdict> {
        let (panes, at) = (&mut replay.panes, reading.at);
        if let RuleWindow::Last(count) = rule.window {
            rule.slide(panes, reading, count);
            return self.replay_window(rule, Some(&panes[..]).filter(|it| it.len() == count)?, input);
        }
        if let Some(pane) = panes.last_mut().filter(|pane| at < rule.window_end(pane)) {
            pane.sums = merged(std::mem::take(&mut pane.sums), &rule.pane_of(reading, at).sums);
        } else if input.is_some() {
            self.close_replay_window(rule, replay);
            let begin = match rule.window {
                RuleWindow::Hopping { size_ms, .. } => Timestamp(at.0 / size_ms * size_ms),
                _ => at,
            };
            replay.panes.push(rule.pane_of(reading, begin));
        }
        None
    }

    fn replay_window(&mut self, rule: &Rule, panes: &[Pane], input: Option<&RuleInput<'_>>) -> Option<RuleVerdict> {
        let sums = (0..rule.aggregates.len()).map(|index| {
            let each = panes.iter().filter_map(|pane| pane.sums.get(index).copied().flatten());
            each.reduce(|before, next| before.followed_by(&next))
        });
        let (sums, end) = (sums.collect(), rule.window_end(panes.last()?));
        Some(self.verdict_on_sums(rule, input, (sums, end), false)?.0)
    }

    fn close_replay_window(&mut self, rule: &Rule, replay: &mut OrderedReplay) {
        let Some(pane) = replay.panes.pop() else { return };
        let end = rule.window_end(&pane).min(self.now);
        if let Some(verdict) = self.replay_window(rule, &[pane], None) {
            self.replay_verdict(rule, replay, verdict, end);
        }
    }

    fn replay_verdict(&mut self, rule: &Rule, replay: &mut OrderedReplay, verdict: RuleVerdict, at: Timestamp) {
        if let Some(excursion) = &mut replay.excursion {
            excursion.is_held |= excursion.since.plus_millis(rule.hold_ms) <= at;
        }
        if verdict.raise == Some(true) {
            replay.is_cleared = false;
            replay.excursion.get_or_insert(Excursion {
                since: at,
                values: verdict.values,
                is_held: rule.hold_ms == 0,
                ..Excursion::default()
            });
        } else if verdict.clear || verdict.raise.is_some() && !replay.is_raised() {
            replay.is_cleared |= verdict.clear;
            if let Some(excursion) = replay.excursion.take() {
                self.record_excursion(rule, excursion, at);
            }
        }
    }

    /// Passes the remaining recent readings, and corrects the current alarm and window.
    pub(super) fn finish_replay(&mut self, rule: &Rule, order: &mut RuleOrder) {
        let Some(mut replay) = order.replay.take() else { return };
        // Readings have been forgotten between the overtaken ones and those that remain.
        let is_exact = order.recent.len().saturating_sub(replay.passed) < RECENT_READINGS_MAX;
        self.pass_recent(rule, &mut replay, &order.recent, &order.breaks);
        let mut is_continued = false;
        if matches!(rule.window, RuleWindow::Hopping { .. } | RuleWindow::Session { .. }) {
            self.close_replay_window(rule, &mut replay);
            // The newest reading continues the excursion, although its window may not have ended yet.
            let newest = order.recent.last().map(|it| [rule.pane_of(it, it.at)]);
            let verdict = newest.and_then(|panes| self.replay_window(rule, &panes, None));
            is_continued = verdict.is_some_and(|it| it.raise == Some(true)) && replay.is_raised();
        }
        // Whatever has been forgotten, an excursion that includes the newest reading has not ended.
        let is_newest_true = order.recent.last().is_some_and(|it| it.outcome.0 == Some(true));
        is_continued |= rule.decides_on_arrival() && !is_exact && is_newest_true && !self.is_raised(rule);
        if let Some(excursion) = replay.excursion.take_if(|it| is_continued && !it.is_recorded) {
            return self.continue_excursion(rule, excursion);
        }
        if !rule.decides_on_arrival() || !is_exact {
            let end = order.recent.last().map_or(self.now, |it| it.at);
            if let Some(excursion) = replay.excursion.filter(|_| !self.is_raised(rule)) {
                self.record_excursion(rule, excursion, end);
            }
            return;
        }
        if !replay.panes.is_empty() && replay.panes.len() >= self.panes(rule).len() && self.track(&rule.name).is_some()
        {
            self.update_track(rule, self.head(rule), Some((Timestamp(u64::MAX), None)));
            for pane in replay.panes {
                self.update_track(rule, self.head(rule), Some((Timestamp(0), Some(pane))));
            }
        }
        match replay.excursion {
            Some(excursion) if !excursion.is_recorded => self.continue_excursion(rule, excursion),
            // The newest reading has ended the alarm, but its window lacked the overtaken readings.
            Some(excursion) if matches!(rule.window, RuleWindow::Last(_)) && !self.is_raised(rule) => {
                if let Some(newest) = order.recent.last().filter(|it| !it.is_raised) {
                    let since = excursion.since.max(newest.at.minus_millis(rule.hold_ms));
                    self.continue_excursion(rule, Excursion { since, ..excursion });
                }
            }
            None if replay.is_cleared => self.apply_verdict(rule, verdict_of((Some(false), true), String::new())),
            _ => {}
        }
    }

    /// Makes an excursion that the newest reading has not ended the current alarm.
    fn continue_excursion(&mut self, rule: &Rule, excursion: Excursion) {
        let since = excursion.since;
        match self
            .alarm(&rule.name)
            .filter(|alarm| alarm.raised_at.is_none())
            .cloned()
        {
            Some(alarm) if alarm.since == since => {}
            Some(alarm) => self.change(
                &rule.name,
                Alarm { since, ..alarm },
                (AlarmTransition::Began, "", REPLAY_NOTE),
            ),
            None => self.begin_excursion(rule, since, excursion.values),
        }
        if excursion.is_held && rule.hold_ms > 0 {
            self.end_hold(rule, since.plus_millis(rule.hold_ms));
        }
    }

    fn begin_excursion(&mut self, rule: &Rule, since: Timestamp, values: String) {
        let verdict = RuleVerdict {
            at: Some(since),
            ..verdict_of((Some(true), false), values)
        };
        self.apply_verdict(rule, verdict);
    }

    /// Raises and clears an alarm. Next to a newer alarm, it only enters the history: its notifications and its `after`
    /// actions would announce the end of the newer one.
    fn record_excursion(&mut self, rule: &Rule, excursion: Excursion, end: Timestamp) {
        if !excursion.is_held || excursion.is_recorded || rule.latch && self.is_raised(rule) {
            return;
        }
        let raised_at = excursion.since.plus_millis(rule.hold_ms);
        // A pending alarm has announced nothing, so it can make way.
        let pending = self.alarm(&rule.name).filter(|it| it.raised_at.is_none());
        let pending = pending.filter(|_| rule.decides_on_arrival()).cloned();
        if pending.is_some() {
            self.apply_verdict(rule, verdict_of((Some(false), true), String::new()));
        }
        if self.alarm(&rule.name).is_none() {
            self.begin_excursion(rule, excursion.since, excursion.values);
            self.end_hold(rule, raised_at);
            let cleared = RuleVerdict {
                at: Some(end),
                ..verdict_of((Some(false), true), String::new())
            };
            self.apply_verdict(rule, cleared);
            // If it began earlier, the end of the replay begins another, provided that the condition holds again.
            if let Some(later) = pending.filter(|it| it.since >= end) {
                self.begin_excursion(rule, later.since, later.values);
            }
            return;
        }
        let alarm = Alarm {
            raised_at: Some(raised_at),
            ended_at: Some(end.max(raised_at)),
            values: excursion.values,
            ..self.new_alarm(rule, excursion.since, None)
        };
        self.record_past_alarm(rule, alarm, ("", REPLAY_NOTE));
    }

    /// Adds an alarm that has ended to the history, without notifications, actions or a change to the open alarm.
    pub(super) fn record_past_alarm(&mut self, rule: &Rule, alarm: Alarm, (by, note): (&str, &str)) {
        self.push(Event::AlarmChanged(Box::new(AlarmChanged {
            rule: rule.name.as_str().into(),
            revision: rule.revision,
            change: AlarmTransition::Cleared,
            alarm: alarm.with_entry(AlarmHistoryEntry {
                at: self.now,
                change: AlarmTransition::Cleared,
                by: by.to_owned(),
                note: note.to_owned(),
            }),
            notifications: Vec::new(),
            is_retained: true,
        })));
    }
}
