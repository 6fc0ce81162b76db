//! The pauses between attempts. Links are often metered, and one dial costs as much as five idle minutes.

use std::time::Duration;

use cluster::api::digest_of;
use tokio::time::{sleep, timeout};

use super::{EdgeUplink, RETRY_PAUSE};

const RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);
const REDIAL_PAUSE_MIN: Duration = Duration::from_millis(200);
/// The longest pause during a short outage. Later it is an eighth of the outage.
const SHORT_OUTAGE_PAUSE: Duration = Duration::from_secs(3);
/// Upstream waits longer than this after its start before it reports an edge as offline.
const REDIAL_PAUSE_MAX: Duration = Duration::from_secs(25);
/// What failed dials may cost in the long run. With the jitter, it is 2 MB a day.
const DIAL_BYTES_PER_SEC: u64 = 20;
/// For how long they may cost more, so that a restart of upstream behind a load balancer is noticed soon.
const COSTLY_DIAL_GRACE: Duration = Duration::from_secs(60);
const COSTLY_DIAL_PAUSE_MAX: Duration = Duration::from_secs(1_800);
/// After upstream has rejected the key, or does not know the edge. A new key ends the pause.
const REJECTED_PAUSES: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(5), Duration::from_secs(900)];

/// `failures` counts the consecutive failures, here and below.
pub(super) fn after_outage(failures: u32, outage: Duration) -> Duration {
    let doubled = REDIAL_PAUSE_MIN * 2_u32.pow(failures.clamp(1, 8) - 1);
    doubled.min((outage / 8).clamp(SHORT_OUTAGE_PAUSE, REDIAL_PAUSE_MAX))
}

/// Limits the traffic of an outage in which something answers the dials, such as a load balancer or a proxy.
#[derive(Default)]
pub(super) struct DialBudget {
    /// The pauses after costly dials. Others do not count, because a node that starts after a long outage also answers
    /// before it is ready.
    waited: Duration,
}

impl DialBudget {
    /// Extends the `pause` after a failed dial that has cost `bytes`.
    pub fn extend(&mut self, pause: Duration, bytes: u64) -> Duration {
        let affordable = Duration::from_secs(bytes / DIAL_BYTES_PER_SEC).min(COSTLY_DIAL_PAUSE_MAX);
        if affordable <= REDIAL_PAUSE_MAX {
            return pause;
        }
        let pause = pause.max(affordable.min(self.waited.saturating_sub(COSTLY_DIAL_GRACE)));
        self.waited = self.waited.saturating_add(pause);
        pause
    }
}

pub(super) fn after_rejection(failures: u32) -> Duration {
    REJECTED_PAUSES[(failures as usize).clamp(1, REJECTED_PAUSES.len()) - 1]
}

fn after_failure(failures: u32) -> Duration {
    RETRY_PAUSE_MAX.min(RETRY_PAUSE * 3_u32.pow(failures.clamp(1, 8) - 1))
}

impl EdgeUplink {
    /// Shortens a pause by up to a quarter. The run is random, which spreads the edges of a restarted cluster.
    pub(super) fn jittered(&self, pause: Duration, failures: u32) -> Duration {
        pause - pause * (digest_of(&(self.run_id(), failures)) % 64) as u32 / 256
    }

    /// The pause of an activity that fails although the uplink works.
    pub(super) fn retry_pause(&self, failures: u32) -> Duration {
        self.jittered(after_failure(failures), failures)
    }

    /// Waits for [`Self::retry_pause`], or until a change upstream, a new connection or a reload may help.
    pub(super) async fn back_off(&self, failures: u32) {
        let mut news = self.link.news.subscribe();
        sleep(RETRY_PAUSE).await;
        let _ = timeout(self.retry_pause(failures).saturating_sub(RETRY_PAUSE), news.changed()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_outage_ends_soon_and_a_long_one_costs_few_dials() {
        for (failures, outage_secs, pause_ms) in [
            (1, 0, 200),
            (3, 1, 800),
            (9, 20, 3_000),
            (20, 64, 8_000),
            (u32::MAX, 86_400, 25_000),
        ] {
            let pause = after_outage(failures, Duration::from_secs(outage_secs));
            assert_eq!(pause, Duration::from_millis(pause_ms));
        }
    }

    #[test]
    fn a_day_of_failed_dials_costs_at_most_3_mb() {
        // Refused; accepted and closed; an error over HTTPS; the same at three URLs.
        for (bytes, pause_secs_max) in [(156, 25), (1_000, 50), (5_000, 250), (20_000, 1_000)] {
            let (mut budget, mut outage, mut failures) = (DialBudget::default(), Duration::ZERO, 0);
            while outage.as_secs() < 86_400 {
                failures += 1;
                let pause = budget.extend(after_outage(failures, outage), bytes);
                let secs_max = if outage.as_secs() < 55 { 7 } else { pause_secs_max };
                assert!(pause.as_secs() <= secs_max, "{bytes} bytes: {pause:?} after {outage:?}");
                // The mean of the jitter.
                outage += pause * 7 / 8;
            }
            assert!(
                u64::from(failures) * bytes <= 3_000_000,
                "{failures} dials of {bytes} bytes"
            );
        }
    }

    #[test]
    fn a_standing_failure_is_retried_rarely() {
        let pauses = [1, 2, 3, u32::MAX].map(|it| (after_failure(it).as_secs(), after_rejection(it).as_secs()));
        assert_eq!(pauses, [(1, 1), (3, 5), (9, 900), (300, 900)]);
    }
}
