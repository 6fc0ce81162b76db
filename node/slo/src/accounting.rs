//! Adds an observation to the totals of an SLO, and charges downtime as bad events.

use actors::id::GatewayId;
use actors::time::Timestamp;
use cluster::slo::history::{SloHead, SloTotals, MINUTE_MS};
use cluster::slo::{EventCounts, ListenerSet, Objective, RecoveryCounts, SloIndicator, RECOVERY_PERIOD};

use crate::cursors::{overdue_until, take_growth, HeadValue};
use crate::overdue::OverdueCount;
use crate::recovery::reconcile;

/// Downtime costs at least one bad event in this time, so that it counts without traffic.
const DOWN_MS_PER_EVENT_MAX: f64 = 5_000.0;
const EVALUATION_INTERVAL_MS: u64 = 5_000;
/// A failing listener is downtime once this many messages were due since the last one.
const MISSED_EVENTS_MIN: f64 = 2.0;
/// A pause is forgotten after this multiple of its length.
const PAUSE_MEMORY_FACTOR: u64 = 8;

/// What happened since the previous evaluation.
#[derive(Default)]
pub struct SloObservation {
    pub at: Timestamp,
    /// The running counts of each process that responded.
    pub counters: Vec<(GatewayId, EventCounts)>,
    pub recovery: Vec<(GatewayId, RecoveryCounts)>,
    /// Whether a node did not respond.
    pub has_silent_node: bool,
    pub sampled: EventCounts,
    pub overdue: Option<OverdueCount>,
    /// Set for a `delivery` SLO before [`actors::level::Level::SLO_PROBES`], when messages count only as they end.
    pub skips_overdue: bool,
    /// The downtime of the shards, or of the whole cluster.
    pub down_ms: u64,
    /// How long one of `listeners` failed on all nodes.
    pub listener_down_ms: u64,
    /// Whether the tenant has open connections that do not depend on that listener.
    pub is_connected: bool,
    /// Those that the tenant's devices have used.
    pub listeners: ListenerSet,
    /// The usual rates, at which downtime is charged.
    pub events_per_ms: f64,
    pub good_events_per_ms: f64,
}

/// The rates of all events and of the good ones in `period`, as they would be without its downtime. The first includes
/// what was charged for that time, so it also holds when the period consists of downtime.
pub fn usual_rates(period: SloTotals) -> (f64, f64) {
    let all = period.events.total() as f64 / period.time_ms.max(1_000) as f64;
    match period.time_ms.saturating_sub(period.down_ms) {
        up_ms if up_ms < EVALUATION_INTERVAL_MS && period.down_ms > 0 => (all, all),
        up_ms => (all, all.min(period.events.good as f64 / up_ms.max(1_000) as f64)),
    }
}

pub fn advance(head: &mut SloHead, objective: &Objective, mut observed: SloObservation) {
    let (mut events, mut recovery) = take_growth(head, &observed.counters, &observed.recovery);
    events.add(observed.sampled);
    let continues = |it: &OverdueCount| (it.since, it.after) == (head.since, overdue_until(head));
    if let Some(overdue) = observed.overdue.filter(continues) {
        events.bad += overdue.messages;
        HeadValue::OverdueUntil.write(head, overdue.until.0);
    } else if observed.skips_overdue {
        // Otherwise the first count would put the overdue messages of days into one minute, and raise an alarm.
        HeadValue::OverdueUntil.write(head, observed.at.0);
    }
    if objective.indicator == SloIndicator::Ingest && recovery.failed + observed.down_ms > 0 {
        HeadValue::LastFailure.write(head, observed.at.0);
    }
    // The failures that were seen during the downtime are part of the estimate.
    let charge = charge_downtime(head, objective, &mut observed, events.good);
    let unseen = charge.saturating_sub(events.bad);
    events.bad += unseen;
    if objective.indicator == SloIndicator::Ingest && observed.listeners != ListenerSet::default() {
        HeadValue::Listeners.write(head, observed.listeners.0);
        if events.good > 0 {
            note_good_message(head, observed.at);
        }
    }
    if let (SloIndicator::Ingest, Some(threshold)) = (objective.indicator, objective.threshold) {
        recovery.failed += unseen;
        // Those that are part of the charge for downtime are not deferred.
        recovery.abandoned = recovery.abandoned.min(events.bad - charge).min(recovery.failed);
        let times = (observed.at, threshold);
        reconcile(head, times, &mut events, recovery, observed.has_silent_node);
    }

    let ended = (observed.at.0 / MINUTE_MS).saturating_sub(head.totals.time_ms / MINUTE_MS);
    head.totals.time_ms = observed.at.0;
    head.totals.events.add(events);
    head.totals.down_ms += observed.down_ms;
    if ended > 0 {
        let slice = head.totals.since(head.minute_start);
        let is_good =
            slice.down_ms == 0 && slice.events.good as f64 >= objective.timeslice_target * slice.events.total() as f64;
        if slice.events.total() + slice.down_ms > 0 {
            // Without downtime, several minutes can only have ended because the clock was set.
            head.totals.minutes.add(EventCounts::of(
                is_good,
                ended.min(1 + observed.down_ms.div_ceil(MINUTE_MS)),
            ));
        }
        head.minute_start = head.totals;
    }
}

/// Learns how long the tenant pauses while nothing fails.
fn note_good_message(head: &mut SloHead, at: Timestamp) {
    let last_good = HeadValue::LastGood.read(head);
    let pause_ms = at.0.saturating_sub(last_good);
    let remembered = HeadValue::UsualPause
        .read(head)
        .saturating_sub(pause_ms / PAUSE_MEMORY_FACTOR);
    let is_voluntary = HeadValue::LastFailure.read(head) < last_good && last_good < head.totals.time_ms;
    HeadValue::UsualPause.write(head, remembered.max(if is_voluntary { pause_ms } else { 0 }));
    HeadValue::LastGood.write(head, at.0);
}

/// Whether a tenant's silence shows that a failing listener keeps its devices out.
fn is_locked_out(head: &SloHead, observed: &SloObservation) -> bool {
    let age_ms = |value: HeadValue| observed.at.0.saturating_sub(value.read(head));
    let has_failures =
        HeadValue::LastFailure.read(head) > 0 && age_ms(HeadValue::LastFailure) < RECOVERY_PERIOD.as_millis() as u64;
    // A pause is usual for a tenant that sends rarely, or in bursts.
    let (quiet_ms, usual) = (age_ms(HeadValue::LastGood), observed.good_events_per_ms);
    let is_overdue = usual == 0.0 || usual * quiet_ms as f64 >= MISSED_EVENTS_MIN;
    (has_failures || !observed.is_connected) && is_overdue && quiet_ms >= 2 * HeadValue::UsualPause.read(head)
}

/// Estimates the events that were due during the downtime, and sets `observed.down_ms` to the time that counts.
fn charge_downtime(head: &SloHead, objective: &Objective, observed: &mut SloObservation, good: u64) -> u64 {
    let elapsed_ms = observed.at.0.saturating_sub(head.totals.time_ms).max(observed.down_ms);
    let mut rate = observed.events_per_ms;
    // A tenant whose messages keep arriving has only its failed connections counted.
    let has_slowed = 2.0 * good as f64 <= observed.good_events_per_ms * elapsed_ms as f64;
    if observed.listener_down_ms > observed.down_ms && has_slowed && is_locked_out(head, observed) {
        (observed.down_ms, rate) = (observed.listener_down_ms, observed.good_events_per_ms);
    }
    // If the evaluation had to wait for the end of an outage, the last messages of the outage were still in time.
    let threshold = objective
        .threshold
        .filter(|_| objective.indicator == SloIndicator::Ingest);
    let timely_ms = threshold.map_or(0, |it| it.as_millis() as u64);
    let timely_ms = timely_ms.min(elapsed_ms.saturating_sub(EVALUATION_INTERVAL_MS));
    let due = rate * observed.down_ms.saturating_sub(timely_ms) as f64;
    let missing = due.min(rate * elapsed_ms as f64 - good as f64);
    let rate = (missing / observed.down_ms.max(1) as f64).max(1.0 / DOWN_MS_PER_EVENT_MAX);
    // The difference carries fractions of an event over to the next evaluation.
    let charge = |down_ms: u64| (down_ms as f64 * rate - 1e-6).ceil() as u64;
    charge(head.totals.down_ms + observed.down_ms) - charge(head.totals.down_ms)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const PROCESS: GatewayId = GatewayId { node: 1, boot: 7 };

    /// Adds an evaluation 5 s after the last, and returns the totals. The usual rate is 100 events in that time.
    fn evaluate(head: &mut SloHead, indicator: &str, change: impl FnOnce(&mut SloObservation)) -> (u64, u64) {
        let fields = json!({ "indicator": indicator, "threshold": "1s", "target": 0.999 });
        let mut observed = SloObservation {
            at: Timestamp(head.totals.time_ms + 5_000),
            events_per_ms: 0.02,
            good_events_per_ms: 0.02,
            ..SloObservation::default()
        };
        change(&mut observed);
        advance(head, &Objective::parse(fields.as_object().unwrap()).unwrap(), observed);
        (head.totals.events.good, head.totals.events.bad)
    }

    #[test]
    fn a_message_counts_once_through_downtime_a_refusal_and_a_backlog() {
        let mut head = SloHead::new(Timestamp(1));
        let mut step = |down_ms, good, failed, delayed| {
            evaluate(&mut head, "ingest", |it| {
                it.counters = vec![(PROCESS, EventCounts { good, bad: failed })];
                it.recovery = vec![(
                    PROCESS,
                    RecoveryCounts {
                        failed,
                        delayed,
                        ..Default::default()
                    },
                )];
                it.down_ms = down_ms;
            })
        };
        assert_eq!(step(5_000, 0, 30, 0), (0, 100));
        assert_eq!(step(0, 200, 30, 0), (200, 100));
        assert_eq!(step(0, 300, 30, 120), (200, 120));
        assert_eq!(step(0, 400, 30, 120), (280, 120));
    }

    #[test]
    fn a_failing_listener_is_downtime_only_if_messages_are_missing() {
        for (good, bad, expected) in [(95, 3, (3, 0)), (20, 3, (80, 5_000)), (0, 200, (200, 5_000))] {
            let mut head = SloHead::new(Timestamp(1));
            let (_, bad) = evaluate(&mut head, "ingest", |it| {
                (it.sampled, it.listener_down_ms) = (EventCounts { good, bad }, 5_000)
            });
            assert_eq!((bad, head.totals.down_ms), expected);
        }
    }

    #[test]
    fn a_failing_listener_is_not_downtime_between_rare_messages() {
        // A message is due every 16 s.
        for (pause_secs, expected_ms) in [(15, 0), (30, 0), (40, 10_000)] {
            let mut head = SloHead::new(Timestamp(1));
            for secs in (0..=pause_secs).step_by(5) {
                evaluate(&mut head, "ingest", |it| {
                    (it.listeners, it.listener_down_ms) = (ListenerSet(1), 5_000);
                    it.good_events_per_ms = 1.0 / 16_000.0;
                    it.sampled = EventCounts::of(true, u64::from(secs == 0));
                });
            }
            assert_eq!(head.totals.down_ms, expected_ms, "{pause_secs}");
        }
    }

    #[test]
    fn a_failing_listener_costs_a_bursty_tenant_only_the_bursts_that_are_missing() {
        // 600 messages are sent every 30 s until `last_burst`. The evaluations end after 130 s.
        for (is_connected, failing_from, last_burst, failed, expected_ms) in [
            (true, 0, 120, 0, 0),
            (true, 0, 60, 0, 0),
            (false, 35, 120, 0, 0),
            (false, 35, 60, 0, 15_000),
            (true, 35, 60, 1, 15_000),
        ] {
            let mut head = SloHead::new(Timestamp(1));
            for secs in (0..=130).step_by(5) {
                evaluate(&mut head, "ingest", |it| {
                    (it.listeners, it.is_connected) = (ListenerSet(1), is_connected);
                    it.listener_down_ms = if secs >= failing_from { 5_000 } else { 0 };
                    it.sampled = EventCounts::of(true, 600 * u64::from(secs % 30 == 0 && secs <= last_burst));
                    let failed = failed * u64::from(secs >= 90);
                    it.recovery = vec![(
                        PROCESS,
                        RecoveryCounts {
                            failed,
                            ..Default::default()
                        },
                    )];
                });
            }
            assert_eq!(head.totals.down_ms, expected_ms, "{is_connected} {last_burst}");
        }
    }

    #[test]
    fn an_outage_does_not_lower_the_usual_rate() {
        // 10 messages per second are due in 100 s.
        for (down_secs, good, bad) in [
            (0, 1000, 0),
            (80, 200, 800),
            (80, 200, 5000),
            (80, 500, 500),
            (100, 0, 1000),
        ] {
            let period = SloTotals {
                time_ms: 100_000,
                down_ms: down_secs * 1000,
                events: EventCounts { good, bad },
                ..SloTotals::default()
            };
            assert_eq!((usual_rates(period).1 * 1e5).round(), 1000.0, "{period:?}");
        }
    }

    #[test]
    fn overdue_messages_count_from_the_end_of_an_upgrade() {
        let mut head = SloHead::new(Timestamp(1));
        evaluate(&mut head, "delivery", |it| it.skips_overdue = true);
        assert_eq!(overdue_until(&head), Timestamp(5_001));
    }

    #[test]
    fn a_count_of_overdue_messages_applies_once() {
        let mut head = SloHead::new(Timestamp(1));
        for (after, until, expected) in [(1, 10, 3), (1, 10, 3), (1, 20, 3), (10, 30, 6)] {
            let overdue = OverdueCount {
                since: Timestamp(1),
                after: Timestamp(after),
                until: Timestamp(until),
                messages: 3,
            };
            assert_eq!(
                evaluate(&mut head, "delivery", |it| it.overdue = Some(overdue)).1,
                expected
            );
        }
    }
}
