//! Evaluates the readings of an edge's device by their order on the edge (`docs/internals/adr/0147`).
//!
//! A reading that is the newest for its rule is evaluated on arrival, and remembered. A reading that such a one has
//! overtaken goes to [`super::edge_replay`], and never to the current alarm or window.

use super::super::context::RuleInput;
use super::super::definition::RuleWindow;
use super::super::verdict::RuleVerdict;
use super::super::{Alarm, Pane, Rule, RuleTimers, SkipReason};
use super::RuleEvaluator;
use crate::device::Event;
use crate::edge::{
    EdgeContact, EdgeEvent, EdgeQueue, Excursion, OrderedReading, OrderedReplay, ReadingPosition, RuleOrder,
    CLOCK_TOLERANCE_MS,
};
use crate::event_time::TimeSource;
use crate::time::Timestamp;

/// Rules per device whose readings are ordered. Further rules use the order of arrival.
const ORDERED_RULES_MAX: usize = 64;
pub(super) const RECENT_READINGS_MAX: usize = 16;
const BREAKS_MAX: usize = 64;
/// The range of the interval at which a rule checks whether the edge has uploaded its backlog.
const RECHECK_MS_MIN: u64 = 500;
const RECHECK_MS_MAX: u64 = 60_000;
/// How much longer a hold waits while the edge uploads the backlog of an outage. `low` messages can take without bound.
const DRAIN_WAIT_MS: u64 = 60_000;

/// Where a reading belongs among those that a rule has seen.
#[derive(Clone, Copy)]
pub(super) struct Placement {
    pub position: ReadingPosition,
    /// See [`OrderedReading::at`].
    pub at: Timestamp,
    /// How many of the recent readings have overtaken it.
    pub newer: usize,
}

/// The positions of the readings in a commit, by their `seq`.
pub(super) fn positions_in(events: &[Event]) -> Vec<(u64, ReadingPosition)> {
    let pairs = events.windows(2).filter_map(|pair| match pair {
        [Event::Edge(event), Event::TelemetryRecorded(recorded)] => match **event {
            EdgeEvent::ReadingPlaced(position) => Some((recorded.seq, position)),
            _ => None,
        },
        _ => None,
    });
    pairs.collect()
}

/// Whether the numbers show that the edge has no message between the two.
fn is_next(previous: &OrderedReading, next: ReadingPosition) -> bool {
    previous.position.seq.is_some_and(|seq| next.seq <= seq.checked_add(1))
}

impl RuleOrder {
    /// Keeps the first and the last of consecutive readings with the same outcome, and at most the limit.
    pub(super) fn compact(&mut self, rule: &Rule) {
        let is_full = self.recent.len() > RECENT_READINGS_MAX;
        let is_redundant = |three: &[OrderedReading]| {
            !matches!(rule.window, RuleWindow::Last(_))
                && three.iter().all(|it| it.outcome == three[0].outcome)
                && (is_full || three[1].position.queue != EdgeQueue::High)
        };
        // A hold needs the readings on both sides of a long pause.
        let span_ms = |three: &[OrderedReading]| three[2].at.0.saturating_sub(three[0].at.0);
        let candidates = self.recent.windows(3).enumerate().filter(|it| is_redundant(it.1));
        let chosen = candidates.min_by_key(|it| (rule.hold_ms > 0).then(|| span_ms(it.1)));
        let redundant = chosen.map(|(first, _)| first + 1);
        let Some(index) = redundant.or(is_full.then_some(0)) else {
            return;
        };
        let forgotten = self.recent.remove(index);
        // Overtaken readings may lie between redundant `high` ones.
        let may_matter = redundant.is_none() || forgotten.position.queue == EdgeQueue::High;
        if may_matter && rule.hold_ms > 0 && forgotten.outcome.0 == Some(false) {
            self.add_break(forgotten.at, rule.hold_ms);
        }
        if let Some(replay) = self.replay.as_mut().filter(|replay| index < replay.passed) {
            replay.passed -= 1;
        }
    }

    /// A break decides nothing if no hold fits between its neighbours. Beyond the limit, the one with the closest
    /// neighbours is dropped too.
    fn add_break(&mut self, at: Timestamp, hold_ms: u64) {
        self.breaks.insert(self.breaks.partition_point(|it| *it < at), at);
        let spans = self.breaks.windows(3).map(|three| three[2].0 - three[0].0);
        if let Some((first, span_ms)) = spans.enumerate().min_by_key(|it| it.1) {
            if span_ms < hold_ms || self.breaks.len() > BREAKS_MAX {
                self.breaks.remove(first + 1);
            }
        }
    }

    /// Whether the numbers show that no reading is missing from the last `count`, if the next is at `newest`.
    fn is_whole(&self, count: usize, newest: ReadingPosition) -> bool {
        let mut earlier = self.recent.iter().rev().take(count - 1);
        let follow = |next, it: &OrderedReading| is_next(it, next).then_some(it.position);
        earlier.len() == count - 1 && earlier.try_fold(newest, follow).is_some()
    }

    /// The index of the earliest reading from `since` on after which others may be missing, if the next is at `newest`.
    fn first_gap(&self, since: Timestamp, newest: ReadingPosition) -> Option<usize> {
        let (mut next, mut gap) = (newest, None);
        for (index, reading) in self.recent.iter().enumerate().rev() {
            if next.queue != EdgeQueue::High {
                break;
            }
            if !is_next(reading, next) {
                gap = Some(index);
            }
            if reading.at <= since {
                break;
            }
            next = reading.position;
        }
        gap
    }

    /// Whether the numbers show that no reading is missing between the replay and the newest reading.
    fn is_gapless(&self) -> bool {
        let Some(replay) = &self.replay else { return false };
        let mut remaining = self.recent.iter().skip(replay.passed);
        let follow = |last: u64, it: &OrderedReading| it.position.seq.filter(|seq| *seq <= last.saturating_add(1));
        replay
            .last
            .seq
            .and_then(|seq| remaining.try_fold(seq, follow))
            .is_some()
    }
}

impl RuleEvaluator<'_> {
    fn stored_orders(&self) -> &[RuleOrder] {
        let edge = self.state.edge.as_deref();
        edge.map_or(&[][..], |edge| &edge.extension.rule_orders)
    }

    fn order(&self, rule: &Rule) -> Option<&RuleOrder> {
        let all = self.orders.as_deref().unwrap_or(self.stored_orders());
        all.iter().find(|order| order.rule == rule.name)
    }

    /// The caller passes it to [`Self::put_order`] afterwards.
    fn take_order(&mut self, rule: &Rule) -> RuleOrder {
        let mut all = self.orders.take().unwrap_or_else(|| self.stored_orders().to_vec());
        let index = all.iter().position(|order| order.rule == rule.name);
        let mut order = index.map(|index| all.swap_remove(index)).unwrap_or_default();
        self.orders = Some(all);
        if order.rule.is_empty() || order.revision != rule.revision {
            // The outcomes of another revision say nothing about this one.
            for reading in &mut order.recent {
                (reading.outcome, reading.values) = ((Some(reading.is_raised), !reading.is_raised), Vec::new());
            }
            (order.rule, order.revision, order.replay) = (rule.name.clone(), rule.revision, None);
            order.unbroken_since = None;
            order.breaks.clear();
        }
        order
    }

    fn put_order(&mut self, order: RuleOrder) {
        let all = self.orders.get_or_insert_default();
        if all.len() < ORDERED_RULES_MAX {
            all.push(order);
        }
    }

    fn is_replaying(&self, rule: &Rule) -> bool {
        self.order(rule).is_some_and(|order| order.replay.is_some())
    }

    pub(super) fn is_raised(&self, rule: &Rule) -> bool {
        self.alarm(&rule.name).is_some_and(|alarm| alarm.raised_at.is_some())
    }

    /// The time before which the device's edge has uploaded everything.
    fn edge_watermark(&self) -> Timestamp {
        self.outages.edge.map_or(self.now, |contact| contact.watermark)
    }

    pub(super) fn position_of(&self, seq: u64) -> Option<ReadingPosition> {
        let index = self.positions.binary_search_by_key(&seq, |it| it.0);
        Some(self.positions[index.ok()?].1)
    }

    /// `None` if the reading has no position, or if its event time puts it in order.
    pub(super) fn place(&self, rule: &Rule, input: &RuleInput<'_>) -> Option<Placement> {
        let RuleInput::Telemetry(telemetry) = input else {
            return None;
        };
        let position = self.position_of(telemetry.recorded.seq)?;
        let order = self.order(rule).filter(|_| !telemetry.is_up_to_date);
        let recent = order.map_or(&[][..], |order| &order.recent);
        let mut placement = Placement {
            position,
            at: position.at.map_or(self.now, |at| at.min(self.now)),
            newer: recent.iter().rev().take_while(|it| position.is_before(it)).count(),
        };
        let Some(source) = &rule.time else {
            return Some(placement);
        };
        let at = input.event_time(rule).ok().filter(|_| rule.per.is_none())?;
        let is_edge_time = *source == TimeSource::Device && at.is_none_or(|at| at == placement.at);
        placement.at = at.unwrap_or(self.now);
        if placement.newer == 0 {
            return Some(placement);
        }
        let head = self.head(rule);
        let newest = head.newest?;
        if is_edge_time {
            placement.at = placement.at.min(newest);
        }
        let at = placement.at;
        let is_late = at.plus_millis(rule.lateness_ms()) < newest || Some(at) < head.until;
        let needs_replay = match rule.window {
            RuleWindow::Hopping { size_ms, hop_ms } => {
                super::event_windows::is_late(rule, &head, at, (size_ms, hop_ms))
            }
            _ => at == newest || at < newest && (is_late || self.is_replaying(rule)),
        };
        needs_replay.then_some(placement)
    }

    /// Evaluates a reading of a rule without a window. `reported` is as in [`Self::add_reading`].
    pub(super) fn add_verdict(
        &mut self,
        rule: &Rule,
        (input, placement): (&RuleInput<'_>, Option<Placement>),
        mut verdict: RuleVerdict,
        reported: &[Option<f64>],
    ) {
        let outcome = (verdict.raise, verdict.clear);
        let apply = |evaluator: &mut Self, verdict| match rule.time {
            None => evaluator.apply_verdict(rule, verdict),
            Some(_) => evaluator.add_reading(rule, input, verdict, reported),
        };
        let Some(placement) = placement.filter(|_| outcome != (None, false)) else {
            return apply(self, verdict);
        };
        let (mut order, mut reading) = (self.take_order(rule), self.ordered(placement, outcome, &[]));
        if placement.newer > 0 {
            self.replay_reading(rule, &mut order, (reading, placement.newer), (input, verdict.values));
        } else {
            self.end_passed_replay(rule, &mut order, placement);
            if rule.hold_ms > 0 && rule.time.is_none() {
                let unbroken = self.advance_hold(rule, &mut order, placement);
                order.unbroken_since = (outcome.0 == Some(true)).then_some(unbroken);
                verdict.since = Some(placement.at);
            }
            reading.was_raised = self.is_raised(rule);
            apply(self, verdict);
            self.remember(rule, &mut order, reading);
        }
        self.put_order(order);
    }

    /// Evaluates a reading of a rule with a window.
    pub(super) fn add_values(
        &mut self,
        rule: &Rule,
        (input, placement): (&RuleInput<'_>, Option<Placement>),
        values: &[Option<f64>],
    ) {
        if values.iter().all(Option::is_none) {
            if self.changes_verdict_of_last_window(rule, input) {
                self.evaluate_beside_window(rule, input, placement);
            }
            return rule.undecided.record(false);
        }
        let Some(placement) = placement else {
            return self.add_to_window(rule, input, values, None);
        };
        self.count_displaced_reading(rule, placement.at);
        let (mut order, mut reading) = (self.take_order(rule), self.ordered(placement, (None, false), values));
        if placement.newer == 0 {
            self.end_passed_replay(rule, &mut order, placement);
            let window = rule.readings_per_verdict().filter(|_| rule.hold_ms > 0);
            let unbroken = window.map(|_| self.advance_hold(rule, &mut order, placement));
            reading.was_raised = self.is_raised(rule);
            self.add_to_window(rule, input, values, window.map(|_| placement.at));
            if let Some(count) = window {
                // A window that lacks overtaken readings does not prove that the condition was false.
                let is_true = self.alarm(&rule.name).is_some();
                reading.outcome.0 = (is_true || order.is_whole(count, placement.position)).then_some(is_true);
                order.unbroken_since = unbroken.filter(|_| is_true);
            }
            self.remember(rule, &mut order, reading);
        } else if let Some(pane) = self.pane_with(rule, &order, placement, values) {
            self.update_track(rule, self.head(rule), Some((Timestamp(0), Some(pane))));
        } else if rule.per.is_some() {
            self.count_late(rule, self.head(rule));
        } else {
            self.replay_reading(rule, &mut order, (reading, placement.newer), (input, String::new()));
        }
        self.put_order(order);
    }

    /// Evaluates a `last` window for a reading that changes only a metric beside it. Such a reading is not remembered,
    /// because a replay would give it a place in the window.
    fn evaluate_beside_window(&mut self, rule: &Rule, input: &RuleInput<'_>, placement: Option<Placement>) {
        match placement {
            Some(placement) if placement.newer > 0 => {
                if rule.hold_ms > 0 {
                    rule.unevaluated.record(SkipReason::Overtaken, self.key.device.as_str());
                }
            }
            Some(placement) if rule.hold_ms > 0 => {
                let mut order = self.take_order(rule);
                self.end_passed_replay(rule, &mut order, placement);
                let unbroken = self.advance_hold(rule, &mut order, placement);
                self.evaluate_last_window(rule, input, Some(placement.at));
                order.unbroken_since = self.alarm(&rule.name).map(|_| unbroken);
                self.put_order(order);
            }
            _ => self.evaluate_last_window(rule, input, None),
        }
    }

    fn ordered(&self, placement: Placement, outcome: (Option<bool>, bool), values: &[Option<f64>]) -> OrderedReading {
        OrderedReading {
            position: placement.position,
            at: placement.at,
            received_at: self.now,
            outcome,
            values: values.to_vec(),
            was_raised: false,
            is_raised: false,
        }
    }

    fn remember(&self, rule: &Rule, order: &mut RuleOrder, mut reading: OrderedReading) {
        if reading.position.queue == EdgeQueue::Low && order.replay.is_none() {
            order.recent.clear();
            order.breaks.clear();
        }
        reading.is_raised = self.is_raised(rule);
        order.recent.push(reading);
        order.compact(rule);
    }

    /// A queue is uploaded in order, so its first reading that is not overtaken ends its replay.
    fn end_passed_replay(&mut self, rule: &Rule, order: &mut RuleOrder, placement: Placement) {
        let queue = order.replay.as_ref().map(|replay| replay.last.queue);
        if queue.is_some_and(|queue| placement.position.queue >= queue.max(EdgeQueue::Normal)) {
            self.finish_replay(rule, order);
        }
    }

    /// For a window by ingestion time: the pane of the overtaking reading, if it is still open, with the overtaken one
    /// inserted before it.
    fn pane_with(&self, rule: &Rule, order: &RuleOrder, placement: Placement, values: &[Option<f64>]) -> Option<Pane> {
        let received_at = order.recent.iter().rev().nth(placement.newer - 1)?.received_at;
        let contains = |pane: &&Pane| match rule.window {
            RuleWindow::Hopping { hop_ms, .. } => (pane.begin..pane.begin.plus_millis(hop_ms)).contains(&received_at),
            RuleWindow::Session { .. } => pane.begin <= received_at,
            RuleWindow::None | RuleWindow::Last(_) => false,
        };
        let mut panes = self.panes(rule).iter();
        let mut pane = panes.find(contains).filter(|_| rule.time.is_none())?.clone();
        let at = placement.at.min(received_at.minus_millis(1));
        for (index, (sums, value)) in pane.sums.iter_mut().zip(values).enumerate() {
            let Some(value) = *value else { continue };
            let new = rule.stats(index, at, value);
            let mut merged = sums.map_or(new, |old| old.merge_unordered(&new));
            if sums.is_some_and(|old| placement.newer == 1 && old.last_at > at) {
                merged.previous = Some(value);
            }
            *sums = Some(merged);
        }
        Some(pane)
    }

    /// Decides a hold that has elapsed before this reading. Returns [`RuleOrder::unbroken_since`] for the case that the
    /// reading meets the condition.
    fn advance_hold(&mut self, rule: &Rule, order: &mut RuleOrder, placement: Placement) -> Timestamp {
        let is_continued = order.recent.last().is_some_and(|it| is_next(it, placement.position));
        let unbroken = order.unbroken_since.filter(|_| is_continued);
        self.decide_hold(rule, order, placement, unbroken);
        unbroken.unwrap_or(placement.at)
    }

    /// Raises a pending alarm whose hold had elapsed on the edge before this reading. If the reading may have overtaken
    /// one that ended the condition, the replay decides. No reading is missing from `unbroken` on.
    fn decide_hold(&mut self, rule: &Rule, order: &mut RuleOrder, placement: Placement, unbroken: Option<Timestamp>) {
        let pending = self.alarm(&rule.name).filter(|alarm| alarm.raised_at.is_none());
        let Some(alarm) = pending.filter(|alarm| alarm.since.plus_millis(rule.hold_ms) <= placement.at) else {
            return;
        };
        match order.first_gap(alarm.since, placement.position) {
            _ if unbroken.is_some_and(|since| since.plus_millis(rule.hold_ms) <= placement.at) => {
                self.end_hold(rule, alarm.since.plus_millis(rule.hold_ms));
            }
            _ if order.replay.is_some() => {}
            Some(index) => {
                order.replay = Some(OrderedReplay {
                    last: ReadingPosition {
                        queue: EdgeQueue::High,
                        ..order.recent[index].position
                    },
                    passed: index + 1,
                    excursion: Some(Excursion {
                        since: alarm.since,
                        values: alarm.values.clone(),
                        is_shared: true,
                        ..Excursion::default()
                    }),
                    is_cleared: false,
                    panes: self.window_before(rule, &order.recent, index + 1),
                })
            }
            None => self.end_hold(rule, alarm.since.plus_millis(rule.hold_ms)),
        }
    }

    /// When to check the hold of a pending alarm; `None` if it has elapsed. A hold that began in an edge's backlog ends
    /// once the edge has uploaded that period. It ends at the latest when it has elapsed since the upload, or
    /// [`DRAIN_WAIT_MS`] later if the edge is still uploading the backlog of that outage.
    pub(super) fn hold_due(&self, rule: &Rule, alarm: &Alarm) -> Option<Timestamp> {
        let began_at = alarm.steps.first().map_or(alarm.since, |step| step.at);
        if began_at <= alarm.since || rule.silent_ms.is_some() || self.state.edge.is_none() {
            return self.pending_until(alarm.since, rule.hold_ms);
        }
        let end = alarm.since.plus_millis(rule.hold_ms + CLOCK_TOLERANCE_MS);
        let is_draining =
            |edge: EdgeContact| alarm.since < edge.connected_at && edge.watermark < end.min(edge.connected_at);
        let wait_ms = if self.outages.edge.is_some_and(is_draining) {
            DRAIN_WAIT_MS
        } else {
            0
        };
        let latest = self.pending_until(began_at, rule.hold_ms + wait_ms)?;
        (self.edge_watermark() < end || self.is_replaying(rule)).then(|| latest.min(end.max(self.recheck(began_at))))
    }

    /// The interval grows with the time that has been spent waiting.
    fn recheck(&self, since: Timestamp) -> Timestamp {
        let waited_ms = self.now.0.saturating_sub(since.0);
        self.now
            .plus_millis((waited_ms / 4).clamp(RECHECK_MS_MIN, RECHECK_MS_MAX))
    }

    pub(super) fn replay_due(&self, rule: &Rule) -> Option<Timestamp> {
        let order = self.order(rule).filter(|order| order.replay.is_some())?;
        Some(
            self.recheck(
                order
                    .recent
                    .get(order.replay.as_ref()?.passed)
                    .or(order.recent.last())?
                    .received_at,
            ),
        )
    }

    /// For a timer: makes [`Self::store_orders`] look at the rule's replay.
    pub(super) fn check_replay(&mut self, rule: &Rule) {
        if self.order(rule).is_some() {
            let order = self.take_order(rule);
            self.put_order(order);
            self.drop_empty_track(rule);
        }
    }

    /// Ends the replays that have all their readings, and emits the orders if they have changed.
    pub(super) fn store_orders(&mut self) {
        let Some(all) = &self.orders else { return };
        let (rules, watermark) = (self.rules, self.edge_watermark());
        let replaying = all.iter().filter(|order| order.replay.is_some());
        let replaying: Vec<_> = replaying.filter_map(|order| rules.get(&order.rule)).collect();
        for rule in replaying {
            let mut order = self.take_order(rule);
            // Without an edge there is no watermark, so the upload of a former edge gets until the next timer.
            let is_uploaded = order.recent.iter().all(|it| it.received_at < watermark);
            if is_uploaded || order.is_gapless() || !self.has_capacity(&rule.name) {
                self.finish_replay(rule, &mut order);
            }
            let needs_timer = order.replay.is_some();
            self.put_order(order);
            if needs_timer {
                self.update_track(rule, self.head(rule), None);
            }
        }
        let mut all = self.orders.take().unwrap_or_default();
        all.retain(|order| rules.get(&order.rule).is_some());
        all.sort_by(|a, b| a.rule.cmp(&b.rule));
        for order in all.iter_mut().filter(|order| order.replay.is_none()) {
            let uploaded = order.recent.iter().take_while(|it| it.received_at < watermark).count();
            order.recent.drain(..uploaded.saturating_sub(1));
            if uploaded > 0 {
                order.breaks.clear();
            }
        }
        if all != self.stored_orders() {
            self.push(EdgeEvent::RuleOrdersChanged(all).into());
        }
    }

    /// A threshold has state only for its alarm and for the timer of a replay.
    fn drop_empty_track(&mut self, rule: &Rule) {
        let is_empty = self.track(&rule.name).is_some_and(|track| {
            let head = RuleTimers {
                due: None,
                ..track.head
            };
            head == RuleTimers::default()
                && track.alarm.is_none()
                && track.panes.is_empty()
                && track.detectors.is_none()
        });
        if is_empty {
            self.detach_rule(&rule.name, "");
        }
    }
}
