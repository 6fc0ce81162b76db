//! What the totals of an SLO already include. It is stored in [`SloHead::cursors`], and so is committed with them.
//!
//! Besides the counts of each process, the list has entries under ids that no process has. Older versions keep them
//! like those of absent processes.

use actors::id::GatewayId;
use actors::time::Timestamp;
use cluster::slo::history::SloHead;
use cluster::slo::{EventCounts, RecoveryCounts};

/// Entries kept for processes that did not respond.
const ABSENT_MAX: usize = 96;
/// A process has up to three entries, whose ids differ from its own in these bits.
const FAILED_BITS: u64 = u64::MAX;
const ABANDONED_BITS: u64 = u64::MAX >> 1;

/// A number that is stored beside the counts. The discriminants are part of the storage format.
#[derive(Clone, Copy)]
pub enum HeadValue {
    /// The time up to which overdue deliveries are counted.
    OverdueUntil = 1,
    /// Bad events that represent messages which devices may still send.
    Anticipated = 2,
    /// Good events that turned out to be late, and that later good events must make up for.
    Revoked = 3,
    /// When the previous two and `Unmatched` are discarded.
    RecoveryEnd = 4,
    /// The [`cluster::slo::ListenerSet`] of the tenant's devices, which a node does not know after a restart.
    Listeners = 5,
    /// The last evaluation that found a good message.
    LastGood = 6,
    /// The last evaluation that found a failed attempt, or downtime of the shards.
    LastFailure = 7,
    /// The longest recent time in ms that the tenant has paused of its own accord.
    UsualPause = 8,
    /// Abandoned messages that are not yet charged, because their devices may send them again.
    Undecided = 9,
    /// When they are charged.
    UndecidedUntil = 10,
    /// Messages of backlogs that no failure has anticipated. A node that was cut off reports its failures later.
    Unmatched = 11,
    /// When they are discarded at the latest.
    UnmatchedUntil = 12,
}

impl HeadValue {
    fn id(self) -> GatewayId {
        GatewayId {
            node: 0,
            boot: self as u64,
        }
    }

    pub fn read(self, head: &SloHead) -> u64 {
        let found = head.cursors.iter().find(|it| it.0 == self.id());
        found.map_or(0, |it| it.1.good)
    }

    pub fn write(self, head: &mut SloHead, value: u64) {
        head.cursors.retain(|it| it.0 != self.id());
        if value > 0 {
            head.cursors.push((self.id(), EventCounts::of(true, value)));
        }
    }
}

pub fn overdue_until(head: &SloHead) -> Timestamp {
    Timestamp(HeadValue::OverdueUntil.read(head)).max(head.since)
}

/// Moves the cursors to the running counts of the processes, and returns how much these have grown.
pub fn take_growth(
    head: &mut SloHead,
    events: &[(GatewayId, EventCounts)],
    recovery: &[(GatewayId, RecoveryCounts)],
) -> (EventCounts, RecoveryCounts) {
    let mut current = Vec::new();
    let mut grow = |sum: &mut EventCounts, id: GatewayId, counts: EventCounts| {
        let known = head.cursors.iter().position(|cursor| cursor.0 == id);
        let known = known.map(|at| head.cursors.remove(at).1).unwrap_or_default();
        sum.add(counts.combine(known, u64::saturating_sub));
        current.push((id, counts));
    };
    let [mut new_events, mut failures, mut retries] = [EventCounts::default(); 3];
    for (process, counts) in events {
        grow(&mut new_events, *process, *counts);
    }
    for (process, counts) in recovery.iter().filter(|it| it.1 != RecoveryCounts::default()) {
        for (sum, bits, good, bad) in [
            (&mut failures, FAILED_BITS, counts.delayed, counts.failed),
            (&mut retries, ABANDONED_BITS, counts.timely, counts.abandoned),
        ] {
            let boot = process.boot ^ bits;
            grow(sum, GatewayId { boot, ..*process }, EventCounts { good, bad });
        }
    }
    let (values, absent): (Vec<_>, Vec<_>) = head.cursors.drain(..).partition(|it| it.0.node == 0);
    current.extend(absent.into_iter().take(ABSENT_MAX).chain(values));
    head.cursors = current;
    let recovery = RecoveryCounts {
        failed: failures.bad,
        delayed: failures.good,
        abandoned: retries.bad,
        timely: retries.good,
    };
    (new_events, recovery)
}
