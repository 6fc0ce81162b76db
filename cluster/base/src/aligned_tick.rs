//! Aligns the timers of a thread's periodic tasks. Waking a thread costs more than most of these tasks, so they share
//! wake-ups.

use std::time::Duration;

use tokio::time::{Instant, Sleep};

/// Longer sleeps are rounded up to a multiple of this.
pub const STEP: Duration = Duration::from_millis(200);

thread_local! {
    static ORIGIN: Instant = Instant::now();
}

/// The next multiple of `period`, at most `period` from now.
pub fn next(period: Duration) -> Instant {
    next_at(period, Duration::ZERO)
}

/// The next instant that is `offset` after a multiple of `period`.
pub fn next_at(period: Duration, offset: Duration) -> Instant {
    let first = ORIGIN.with(|origin| *origin) + offset;
    match Instant::now().checked_duration_since(first) {
        Some(elapsed) => first + elapsed - remainder(elapsed, period) + period,
        None => first,
    }
}

/// Like [`next`], but rounded up to a multiple of [`STEP`] if `period` is at least one step.
pub fn next_aligned(period: Duration) -> Instant {
    let at = next(period);
    let beyond = remainder(at - ORIGIN.with(|origin| *origin), STEP);
    if period < STEP || beyond.is_zero() {
        at
    } else {
        at + STEP - beyond
    }
}

/// Sleeps until [`next_aligned`].
pub fn sleep(period: Duration) -> Sleep {
    tokio::time::sleep_until(next_aligned(period))
}

fn remainder(dividend: Duration, divisor: Duration) -> Duration {
    Duration::from_nanos_u128(dividend.as_nanos() % divisor.as_nanos().max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn timers_started_later_share_the_tick() {
        let hour = Duration::from_secs(3600);
        let first = next(hour);
        sleep(Duration::from_millis(2)).await;
        assert_eq!(next(hour), first);
        assert_eq!(next(2 * hour), first + hour);
        assert_eq!(next_at(hour, hour / 2), first - hour / 2);
        assert_eq!(next_aligned(hour), first);
        assert_eq!(next_aligned(hour + STEP / 2), first + STEP);
    }

    #[tokio::test]
    async fn tick_is_not_repeated() {
        let period = Duration::from_millis(3);
        let first = next(period);
        tokio::time::sleep_until(first).await;
        assert!(next(period) > first);
        assert_eq!(remainder(next(period) - first, period), Duration::ZERO);
    }
}
