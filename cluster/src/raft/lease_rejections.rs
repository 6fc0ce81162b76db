//! Detects a leader that keeps rejecting writes because its lease expires before a majority confirms it.
//!
//! Network latency or CPU starvation on any voter can cause this. Round-trip times do not show it reliably: late timers
//! distort them, and the followers' heartbeats can be out of phase by another round trip.

use std::time::Duration;

use tokio::time::Instant;

use super::group::{ProposeError, ProposeResult};

/// How long writes must keep failing. A pause of this length also ends a series of rejections.
const SUSTAINED: Duration = Duration::from_secs(5);

/// The first and the latest rejection since the last commit.
#[derive(Default)]
pub(super) struct LeaseRejections(Option<(Instant, Instant)>);

impl LeaseRejections {
    pub fn record(&mut self, result: &ProposeResult, now: impl FnOnce() -> Instant) {
        match result {
            Ok(_) => self.0 = None,
            Err(ProposeError::LeaseExpired) => {
                let now = now();
                self.0 = Some((self.current(now).map_or(now, |(first, _)| first), now));
            }
            Err(_) => {}
        }
    }

    pub fn is_sustained(&self, now: Instant) -> bool {
        self.current(now).is_some_and(|(first, last)| last >= first + SUSTAINED)
    }

    fn current(&self, now: Instant) -> Option<(Instant, Instant)> {
        self.0.filter(|(_, last)| now < *last + SUSTAINED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::group::CommitOutcome;
    use crate::raft::machine::RaftPosition;

    #[test]
    fn only_an_unbroken_series_of_rejections_is_sustained() {
        let committed = Ok(CommitOutcome {
            at: RaftPosition { term: 1, index: 1 },
            mismatched: Vec::new(),
            quarantined: Vec::new(),
        });
        let (expired, unknown) = (Err(ProposeError::LeaseExpired), Err(ProposeError::Unknown));
        let (mut rejections, start) = (LeaseRejections::default(), Instant::now());
        for (second, result, is_sustained) in [
            (0, &expired, false),
            (6, &expired, false),
            (9, &expired, false),
            (11, &expired, true),
            (12, &unknown, true),
            (13, &committed, false),
            (14, &expired, false),
            (18, &expired, false),
            (19, &expired, true),
            (24, &unknown, false),
        ] {
            let now = start + Duration::from_secs(second);
            rejections.record(result, || now);
            assert_eq!(rejections.is_sustained(now), is_sustained, "{second}");
        }
    }
}
