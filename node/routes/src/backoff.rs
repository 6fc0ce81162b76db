//! Exponential backoff for an unavailable destination.

use std::time::Duration;

use tokio::time::Instant;

/// Delay after the first failure. It doubles with each further failure.
const PAUSE_MIN: Duration = Duration::from_secs(1);
pub const PAUSE_MAX: Duration = Duration::from_secs(300);

/// Backoff state of an unavailable destination.
#[derive(Clone, Copy, Debug)]
pub struct DestinationBackoff {
    failures: u32,
    /// No attempt is made before this time.
    pub until: Instant,
}

impl DestinationBackoff {
    /// Returns the state after one more failure. `retry_after` is the delay that the destination requested. `jitter`,
    /// between 0 and 1, keeps nodes that failed together from retrying together.
    pub fn after_failure(previous: Option<Self>, now: Instant, retry_after: Option<Duration>, jitter: f64) -> Self {
        let failures = previous.map_or(0, |backoff| backoff.failures);
        let pause = PAUSE_MIN.saturating_mul(1 << failures.min(16)).min(PAUSE_MAX);
        let pause = pause.mul_f64(1.0 - jitter / 2.0).max(retry_after.unwrap_or_default());
        Self {
            failures: failures + 1,
            until: now + pause.min(PAUSE_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_to_five_minutes() {
        let now = Instant::now();
        let (mut backoff, mut pauses) = (None, Vec::new());
        for _ in 0..40 {
            let next = DestinationBackoff::after_failure(backoff, now, None, 0.0);
            pauses.push((next.until - now).as_secs());
            backoff = Some(next);
        }
        assert_eq!(pauses[..10], [1, 2, 4, 8, 16, 32, 64, 128, 256, 300]);
        assert_eq!(pauses[39], 300);
        let pause = |retry_after, jitter| DestinationBackoff::after_failure(None, now, retry_after, jitter).until - now;
        assert_eq!(pause(None, 1.0), Duration::from_millis(500));
        assert_eq!(pause(Some(Duration::from_secs(20)), 0.5), Duration::from_secs(20));
        assert_eq!(pause(Some(Duration::from_secs(86_400)), 0.5), PAUSE_MAX);
    }
}
