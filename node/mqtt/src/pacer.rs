//! Paces new connections, and the closes of broken ones, so that a reconnect storm does not delay connected devices.
//!
//! Pacing starts only when a storm has raised the latency of commands above both an absolute limit and its earlier level.
//! The rate then halves, down to `limits.connect_rate_min`, and rises again once the latency has recovered.
//! Devices that fail over from another node or stamp are not paced either, because that would prolong their outage.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use node_base::limiter::LatencyTotals;
use tokio::time::Instant;

/// The rate rises while the mean latency is at most this multiple of the baseline.
const LATENCY_RATIO_MAX: f64 = 1.2;
/// Up to this mean latency, the node has spare capacity.
const SLOW_LATENCY_US: f64 = 50_000.0;
/// A storm that lasts longer doubles the minimum rate every [`DOUBLING_TIME`], which bounds the wait of its devices.
const PROTECTION_TIME: Duration = Duration::from_secs(12);
const DOUBLING_TIME: Duration = Duration::from_secs(3);
/// Time for the devices of a failed node or stamp to reconnect.
const FAILOVER_TIME: Duration = Duration::from_secs(60);
/// At this rate, pacing ends.
const RATE_MAX: f64 = 8_000.0;
/// Unused capacity is saved for this long.
const BURST: Duration = Duration::from_millis(200);
/// Fewer responses in an interval say nothing about the latency.
const RESPONSES_MIN: u64 = 10;
/// Closes yield to connections that have waited within this time.
const CONNECT_PRIORITY: Duration = Duration::from_millis(50);
/// Thousands of sockets that are released at once would block a thread for a tenth of a second.
const TEARDOWN_INTERVAL: Duration = Duration::from_millis(1);
const TEARDOWN_WAIT_MAX: Duration = Duration::from_secs(2);

pub struct ConnectionPacer {
    state: Mutex<PacerState>,
    /// Orders the waiting closes, so that only one of them polls.
    closes: tokio::sync::Mutex<()>,
}

struct PacerState {
    rate_min: f64,
    /// Operations per second; `None` while nothing is paced.
    rate: Option<f64>,
    /// Mean latency in microseconds outside storms.
    baseline: Option<f64>,
    storm_since: Option<Instant>,
    suspended_until: Instant,
    /// When the next operation is due.
    next_at: Instant,
    next_teardown_at: Instant,
    connect_waited_at: Option<Instant>,
    /// Since the last adjustment.
    operations: u32,
    adjusted: (Instant, LatencyTotals),
}

impl PacerState {
    fn new(rate_min: u32, now: Instant) -> Self {
        Self {
            rate_min: f64::from(rate_min),
            rate: None,
            baseline: None,
            storm_since: None,
            suspended_until: now,
            next_at: now,
            next_teardown_at: now,
            connect_waited_at: None,
            operations: 0,
            adjusted: (now, LatencyTotals::default()),
        }
    }

    /// Counts an operation, and returns when it may run.
    fn reserve(&mut self, now: Instant) -> Instant {
        self.operations += 1;
        let Some(rate) = self.rate else { return now };
        let due = self.next_at.max(now.checked_sub(BURST).unwrap_or(now));
        self.next_at = due + Duration::from_secs_f64(1.0 / rate);
        if due > now {
            self.storm_since.get_or_insert(now);
        }
        due
    }

    /// Returns when a broken connection may be released. Once all turns are taken, they are assigned again.
    fn reserve_teardown(&mut self, now: Instant) -> Instant {
        let is_paced = self.baseline.is_some()
            && now >= self.suspended_until
            && (now..now + TEARDOWN_WAIT_MAX).contains(&self.next_teardown_at);
        let due = if is_paced { self.next_teardown_at } else { now };
        self.next_teardown_at = due + TEARDOWN_INTERVAL;
        due
    }

    fn adjust(&mut self, totals: LatencyTotals, now: Instant) {
        let (since, before) = std::mem::replace(&mut self.adjusted, (now, totals));
        let responses = totals.responses.wrapping_sub(before.responses);
        let latency = (responses >= RESPONSES_MIN)
            .then(|| totals.latency_us.wrapping_sub(before.latency_us) as f64 / responses as f64);
        let demand = f64::from(std::mem::take(&mut self.operations)) / (now - since).as_secs_f64().max(0.001);
        if demand < self.rate_min * 0.7 {
            self.storm_since = None;
            self.baseline = latency.map(|latency| self.baseline.map_or(latency, |old| old * 0.75 + latency * 0.25));
            self.rate = None;
        } else if let Some(baseline) = self.baseline {
            let overdue = self
                .storm_since
                .map(|since| (now - since).saturating_sub(PROTECTION_TIME));
            let floor = self.rate_min * overdue.unwrap_or_default().div_duration_f64(DOUBLING_TIME).exp2();
            let is_delaying =
                latency.is_some_and(|latency| latency > SLOW_LATENCY_US.max(baseline * LATENCY_RATIO_MAX));
            let rate = if is_delaying {
                Some(self.rate.unwrap_or(RATE_MAX).min(demand) / 2.0)
            } else {
                self.rate.map(|rate| rate * 2.0)
            };
            self.rate = rate.map(|rate| rate.max(floor));
        }
        self.rate = self.rate.filter(|rate| *rate < RATE_MAX && now >= self.suspended_until);
    }

    fn suspend(&mut self, now: Instant) {
        (self.rate, self.suspended_until) = (None, now + FAILOVER_TIME);
    }
}

impl ConnectionPacer {
    pub fn new(rate_min: u32) -> Self {
        Self {
            state: Mutex::new(PacerState::new(rate_min, Instant::now())),
            closes: tokio::sync::Mutex::default(),
        }
    }

    /// Must be called about twice a second. Returns the rate if a storm is being paced.
    pub fn adjust(&self, totals: LatencyTotals) -> Option<f64> {
        let mut state = self.state();
        state.adjust(totals, Instant::now());
        state.storm_since.and(state.rate)
    }

    /// Stops pacing while the devices of another node or stamp arrive.
    pub fn suspend_for_failover(&self) {
        self.state().suspend(Instant::now());
    }

    /// How long the current storm has been paced.
    pub fn storm_age(&self) -> Duration {
        let state = self.state();
        let since = state.rate.and(state.storm_since);
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Waits for the turn of a new connection.
    pub async fn connect_turn(&self) {
        let now = Instant::now();
        let due = self.state().reserve(now);
        if due > now {
            self.state().connect_waited_at = Some(due);
        }
        sleep_if_later(due, now).await;
    }

    /// Waits until the socket and the memory of a broken connection may be released.
    pub async fn teardown_turn(&self) {
        let now = Instant::now();
        let due = self.state().reserve_teardown(now);
        sleep_if_later(due, now).await;
    }

    /// Waits for the turn of a close, or until `is_urgent`.
    pub async fn close_turn(&self, is_urgent: impl Fn() -> bool) {
        let _first = self.closes.lock().await;
        let has_connects = || {
            self.state()
                .connect_waited_at
                .is_some_and(|at| at.elapsed() < CONNECT_PRIORITY)
        };
        while has_connects() && !is_urgent() {
            tokio::time::sleep(CONNECT_PRIORITY).await;
        }
        if !is_urgent() {
            let now = Instant::now();
            let due = self.state().reserve(now);
            sleep_if_later(due, now).await;
        }
    }

    fn state(&self) -> MutexGuard<'_, PacerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A timer would add up to a millisecond.
async fn sleep_if_later(due: Instant, now: Instant) {
    if due > now {
        tokio::time::sleep_until(due).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(500);

    struct Node {
        state: PacerState,
        now: Instant,
        totals: LatencyTotals,
    }

    impl Node {
        fn new() -> Self {
            let now = Instant::now();
            Self {
                state: PacerState::new(100, now),
                now,
                totals: LatencyTotals::default(),
            }
        }

        /// Returns how many of the waiting clients were accepted in each interval.
        fn run(&mut self, intervals: usize, waiting: u32, latency_us: Option<u64>) -> Vec<u32> {
            let interval = |_| {
                let (end, mut accepted) = (self.now + INTERVAL, 0);
                while accepted < waiting && self.now < end {
                    self.now = self.now.max(self.state.reserve(self.now));
                    accepted += 1;
                }
                self.now = self.now.max(end);
                self.totals.responses += latency_us.map_or(0, |_| 100);
                self.totals.latency_us += latency_us.unwrap_or(0) * 100;
                self.state.adjust(self.totals, self.now);
                accepted
            };
            (0..intervals).map(interval).collect()
        }
    }

    #[test]
    fn a_fleet_that_starts_on_an_idle_node_is_not_paced() {
        let mut node = Node::new();
        node.run(4, 0, None);
        assert_eq!(node.run(3, 9_000, Some(50_000)), [9_000; 3]);
    }

    #[test]
    fn a_storm_that_delays_devices_is_paced_for_a_bounded_time() {
        let mut node = Node::new();
        node.run(4, 0, Some(2_000));
        assert!(node.run(24, 9_000, Some(90_000))[8..]
            .iter()
            .all(|count| (45..=75).contains(count)));
        node.run(44, 9_000, Some(90_000));
        assert_eq!(
            node.run(30, 9_000, Some(90_000)),
            [9_000; 30],
            "sustained churn stays unpaced"
        );
        node.run(2, 0, Some(2_000));
        assert!(
            node.run(9, 9_000, Some(90_000))[8] <= 75,
            "the next storm is paced again"
        );
    }

    #[test]
    fn devices_that_fail_over_are_not_paced() {
        let mut node = Node::new();
        node.run(4, 0, Some(2_000));
        node.state.suspend(node.now);
        node.run(4, 0, Some(2_000));
        assert_eq!(node.run(3, 9_000, Some(90_000)), [9_000; 3]);
        node.run(120, 0, Some(2_000));
        assert!(node.run(9, 9_000, Some(90_000))[8] <= 75, "a later storm is paced");
    }

    #[test]
    fn simultaneous_teardowns_are_spread_over_a_bounded_time() {
        let mut node = Node::new();
        for (latency_us, longest) in [
            (None, Duration::ZERO),
            (Some(2_000), TEARDOWN_WAIT_MAX - TEARDOWN_INTERVAL),
        ] {
            node.run(4, 0, latency_us);
            let waits = (0..18_000).map(|_| node.state.reserve_teardown(node.now) - node.now);
            assert_eq!(waits.max(), Some(longest));
        }
    }

    #[test]
    fn a_node_with_spare_capacity_is_not_paced() {
        let mut node = Node::new();
        node.run(4, 0, Some(2_000));
        assert_eq!(node.run(3, 9_000, Some(40_000)), [9_000; 3]);
        node.run(9, 9_000, Some(90_000));
        assert_eq!(
            node.run(9, 9_000, Some(40_000))[8],
            9_000,
            "the rate recovers with the latency"
        );
    }
}
