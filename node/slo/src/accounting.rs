//! Adds an observation to the totals of an SLO, and charges downtime as bad events.

use actors::id::GatewayId;
use actors::time::Timestamp;
use cluster::slo::history::{SloHead, MINUTE_MS};
use cluster::slo::{EventCounts, Objective};

/// Downtime costs at least one bad event in this time, so that it counts without traffic.
const DOWN_MS_PER_EVENT_MAX: f64 = 5_000.0;
/// Cursors kept for processes that did not respond.
const ABSENT_CURSORS_MAX: usize = 32;

/// What happened since the previous evaluation.
pub struct SloObservation {
    pub at: Timestamp,
    /// The running counts of each process that responded.
    pub counters: Vec<(GatewayId, EventCounts)>,
    pub sampled: EventCounts,
    pub down_ms: u64,
    /// The event rate at which downtime is charged.
    pub events_per_ms: f64,
}

pub fn advance(head: &mut SloHead, objective: &Objective, observed: SloObservation) {
    let mut events = observed.sampled;
    let mut cursors = observed.counters;
    for (process, counts) in &cursors {
        let known = head.cursors.iter().position(|cursor| cursor.0 == *process);
        events.add(counts.combine(
            known.map(|at| head.cursors.remove(at).1).unwrap_or_default(),
            u64::saturating_sub,
        ));
    }
    cursors.extend(head.cursors.iter().take(ABSENT_CURSORS_MAX));
    head.cursors = cursors;
    // The failures that were seen during the downtime are part of the estimate.
    let charge = |down_ms: u64| {
        (down_ms as f64 * observed.events_per_ms)
            .max(down_ms as f64 / DOWN_MS_PER_EVENT_MAX)
            .ceil() as u64
    };
    // The difference carries fractions of an event over to the next evaluation.
    events.bad = events
        .bad
        .max(charge(head.totals.down_ms + observed.down_ms) - charge(head.totals.down_ms));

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
