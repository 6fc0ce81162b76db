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
/// After upstream has rejected the key, or does not know the edge. A new key ends the pause.
const REJECTED_PAUSES: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(5), Duration::from_secs(900)];

/// `failures` counts the consecutive failures, here and below.
pub(super) fn after_outage(failures: u32, outage: Duration) -> Duration {
    let doubled = REDIAL_PAUSE_MIN * 2_u32.pow(failures.clamp(1, 8) - 1);
    doubled.min((outage / 8).clamp(SHORT_OUTAGE_PAUSE, REDIAL_PAUSE_MAX))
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
    fn a_standing_failure_is_retried_rarely() {
        let pauses = [1, 2, 3, u32::MAX].map(|it| (after_failure(it).as_secs(), after_rejection(it).as_secs()));
        assert_eq!(pauses, [(1, 1), (3, 5), (9, 900), (300, 900)]);
    }
}
