//! Limits the rate of failures per key, in bounded memory.

use std::time::Duration;

use tokio::time::Instant;

use super::recent::RecentMap;

/// A keyed digest, so that the tables hold neither names nor passwords.
pub(super) type LoginKey = [u8; 16];

/// Allows `BURST` failures, and then one more every `INTERVAL_MS`.
#[derive(Default)]
pub(super) struct FailureLimiter<const BURST: u32, const INTERVAL_MS: u64> {
    /// When all failures of a key will have been forgiven.
    cleared_at: RecentMap<LoginKey, Instant>,
}

impl<const BURST: u32, const INTERVAL_MS: u64> FailureLimiter<BURST, INTERVAL_MS> {
    const INTERVAL: Duration = Duration::from_millis(INTERVAL_MS);

    /// # Errors
    /// The time until the next attempt is allowed.
    pub(super) fn check(&self, key: &LoginKey, now: Instant) -> Result<(), Duration> {
        let debt = self.cleared_at.get(key).map(|at| at.saturating_duration_since(now));
        match debt.unwrap_or_default().saturating_sub(Self::INTERVAL * (BURST - 1)) {
            Duration::ZERO => Ok(()),
            wait => Err(wait),
        }
    }

    pub(super) fn count_failure(&mut self, key: LoginKey, now: Instant) {
        let start = self.cleared_at.get(&key).map_or(now, |at| at.max(now));
        self.cleared_at.insert(key, start + Self::INTERVAL);
    }

    pub(super) fn forgive_failure(&mut self, key: LoginKey) {
        if let Some(at) = self.cleared_at.get(&key).and_then(|at| at.checked_sub(Self::INTERVAL)) {
            self.cleared_at.insert(key, at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_a_burst_and_then_one_failure_per_interval() {
        let (mut limiter, start) = (FailureLimiter::<3, 1_000>::default(), Instant::now());
        let mut failures_at = |millis| {
            let (now, mut count) = (start + Duration::from_millis(millis), 0);
            while limiter.check(&[0; 16], now).is_ok() {
                limiter.count_failure([0; 16], now);
                count += 1;
            }
            count
        };
        assert_eq!([0, 999, 1_000, 3_000, 3_600_000].map(&mut failures_at), [3, 0, 1, 2, 3]);
    }
}
