//! Measures how late the arbiters' timers fire. A CPU-starved process receives heartbeats late, which says nothing
//! about its leaders, so it waits longer for a connected leader. Node heartbeats also exclude
//! replicas whose arbiter is stalled.
//!
//! Heartbeats share the arbiters with all other work, so they are delayed under overload, and elections would turn a
//! load spike into an outage. Real failures are still detected: a dead leader's connections close, and a silent
//! leader's are closed after three seconds.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use actors::id::ShardId;
use tokio::time::Instant;

use crate::aligned_tick;

const INTERVAL: Duration = aligned_tick::STEP;
/// How late a timer may fire without consequence.
const LATE: Duration = Duration::from_millis(100);
/// How long the node counts as overloaded after a late timer.
const OVERLOAD_HOLD: Duration = Duration::from_secs(1);

/// Shared by all arbiters.
pub struct LagMonitor(Mutex<Timers>);

struct Timers {
    /// When each arbiter's timer is next due. `None` before its first run.
    due: Vec<Option<Instant>>,
    overloaded_until: Option<Instant>,
}

impl Timers {
    /// Records a timer firing and returns its delay.
    fn fired(&mut self, arbiter: usize, now: Instant, next: Instant) -> Duration {
        let late = self.due[arbiter].replace(next).map_or(Duration::ZERO, |due| now - due);
        if late > LATE {
            self.overloaded_until = Some(now + OVERLOAD_HOLD);
        }
        late
    }

    fn overdue(&self, now: Instant) -> impl Iterator<Item = bool> + '_ {
        self.due.iter().map(move |due| due.is_some_and(|due| now > due + LATE))
    }

    fn is_overloaded(&self, now: Instant) -> bool {
        self.overloaded_until.is_some_and(|until| now < until) || self.overdue(now).any(|overdue| overdue)
    }
}

impl LagMonitor {
    pub fn new(arbiters: usize) -> Self {
        Self(Mutex::new(Timers {
            due: vec![None; arbiters],
            overloaded_until: None,
        }))
    }

    fn lock(&self) -> MutexGuard<'_, Timers> {
        self.0.lock().expect("lock is not poisoned")
    }

    /// Whether a timer is late now or was recently.
    pub fn is_overloaded(&self) -> bool {
        self.lock().is_overloaded(Instant::now())
    }

    /// How long the most delayed arbiter has not run its timer.
    pub fn blocked_for(&self) -> Duration {
        let earliest = self.lock().due.iter().flatten().min().copied();
        earliest.map_or(Duration::ZERO, |due| due.elapsed())
    }

    /// Returns a predicate for whether a shard's arbiter is currently on time.
    pub fn running(&self) -> impl Fn(ShardId) -> bool {
        let overdue: Vec<bool> = self.lock().overdue(Instant::now()).collect();
        move |shard| !overdue[arbiter_of(shard, overdue.len())]
    }

    /// Measures timer delay for the lifetime of the given arbiter.
    pub async fn run(self: Arc<Self>, arbiter: usize) {
        let lateness = metrics::histogram!("holdfast_arbiter_late_seconds");
        loop {
            let next = aligned_tick::next(INTERVAL);
            let late = self.lock().fired(arbiter, Instant::now(), next);
            lateness.record(late.as_secs_f64());
            tokio::time::sleep_until(next).await;
        }
    }
}

/// The index of the arbiter that runs the shard.
pub fn arbiter_of(shard: ShardId, arbiters: usize) -> usize {
    usize::from(shard.0) % arbiters
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE_MS: Duration = Duration::from_millis(1);

    /// A late timer marks the node as overloaded for a limited time; punctual timers do not.
    #[test]
    fn late_timer_marks_overload_temporarily() {
        let (monitor, due) = (LagMonitor::new(1), Instant::now());
        let (mut timers, later) = (monitor.lock(), due + 10 * OVERLOAD_HOLD);
        timers.fired(0, due, due);
        timers.fired(0, due + LATE, later);
        assert!(!timers.is_overloaded(due + LATE));
        let now = later + LATE + ONE_MS;
        assert_eq!(timers.fired(0, now, now + 10 * OVERLOAD_HOLD), LATE + ONE_MS);
        assert!(timers.is_overloaded(now) && timers.is_overloaded(now + OVERLOAD_HOLD - ONE_MS));
        assert!(!timers.is_overloaded(now + OVERLOAD_HOLD));
    }

    #[test]
    fn stalled_arbiter_is_detected_while_blocked() {
        let (monitor, now) = (LagMonitor::new(2), Instant::now());
        monitor.lock().fired(0, now, now + 3600 * OVERLOAD_HOLD);
        monitor.lock().fired(1, now, now - LATE - ONE_MS);
        assert!(monitor.is_overloaded() && monitor.blocked_for() > LATE);
        assert_eq!([0, 1, 2].map(ShardId).map(monitor.running()), [true, false, true]);
    }
}
