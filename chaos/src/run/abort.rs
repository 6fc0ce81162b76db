//! Evaluates the `[abort]` conditions on every load snapshot, including those taken while the runner was busy.

use super::due::describe_p99;
use super::load_monitor::LoadSnapshot;
use crate::drill::model::AbortConditions;

/// Throughput is averaged over this time.
const RATE_WINDOW_US: u64 = 1_000_000;
/// Latency is the worst in this time. It is below the shortest `within`, so that one spike cannot abort a drill.
const LATENCY_WINDOW_US: u64 = 750_000;

pub struct AbortTracker {
    conditions: AbortConditions,
    steady_rate: f64,
    window: Vec<LoadSnapshot>,
    /// Keeps its value while no message is due, because no data is no evidence of recovery.
    p99_us: u64,
    violated_since_us: Option<u64>,
    /// The time of the latest snapshot.
    pub observed_us: u64,
}

impl AbortTracker {
    pub fn new(conditions: AbortConditions, steady_rate: f64, from_us: u64) -> Self {
        Self {
            conditions,
            steady_rate,
            window: Vec::new(),
            p99_us: 0,
            violated_since_us: None,
            observed_us: from_us,
        }
    }

    /// Returns the reason to abort if a condition has been violated for too long.
    pub fn observe(&mut self, snapshot: LoadSnapshot) -> Option<String> {
        let now = snapshot.at_us;
        self.observed_us = now;
        self.window.push(snapshot);
        self.window.retain(|old| old.at_us + RATE_WINDOW_US > now);
        let latest = self.window.iter().filter(|old| old.at_us + LATENCY_WINDOW_US > now);
        self.p99_us = latest.filter_map(|old| old.due_p99_us).max().unwrap_or(self.p99_us);
        let Some(reason) = self.violation(snapshot.connected, snapshot.expected) else {
            self.violated_since_us = None;
            return None;
        };
        let (since, within) = (*self.violated_since_us.get_or_insert(now), self.conditions.within);
        (now - since >= within.micros()).then(|| format!("{reason}, for longer than {within}"))
    }

    fn violation(&self, connected: u32, devices: u32) -> Option<String> {
        let rate = LoadSnapshot::rate(&self.window);
        if self
            .conditions
            .throughput_share_min
            .is_some_and(|min| LoadSnapshot::is_starved(&self.window, self.steady_rate, min))
        {
            return Some(format!("{rate:.0} acknowledgements per second"));
        }
        if self
            .conditions
            .latency_p99_max
            .is_some_and(|max| self.p99_us > max.micros())
        {
            return Some(describe_p99(self.p99_us));
        }
        let is_low = self
            .conditions
            .connected_share_min
            .is_some_and(|min| f64::from(connected) < f64::from(devices) * min);
        is_low.then(|| format!("{connected} devices connected"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is a quarter of a second: fast (`.`), slow (`S`) or without data (`_`).
    #[test]
    fn only_a_sustained_violation_aborts() {
        for (samples, is_aborted) in [
            ("..S.....", false),
            ("..SSSSS", true),
            ("S_____S", true),
            ("S.S.S.S", true),
            ("._______", false),
        ] {
            let conditions = toml::from_str("latency_p99_max = '1s'\nwithin = '1s'").unwrap();
            let mut tracker = AbortTracker::new(conditions, 1.0, 0);
            let reason = (1..).zip(samples.chars()).find_map(|(step, sample)| {
                let due_p99_us = (sample != '_').then_some(if sample == 'S' { 3_000_000 } else { 1 });
                tracker.observe(LoadSnapshot {
                    at_us: step * 250_000,
                    due_p99_us,
                    ..Default::default()
                })
            });
            assert_eq!(reason.is_some(), is_aborted, "{samples}");
        }
    }
}
