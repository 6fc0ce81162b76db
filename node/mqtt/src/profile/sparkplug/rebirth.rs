//! Limits how often a node is asked to publish its births again.

use std::time::{Duration, Instant};

/// The time between two requests in the long run, and after one that the node has not answered.
const INTERVAL: Duration = Duration::from_secs(10);
/// Answered requests that may follow each other at once.
const BURST: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct RebirthRequests {
    /// When the oldest fault happened that no request or birth has followed.
    needed_since: Option<Instant>,
    unanswered_since: Option<Instant>,
    /// The time by which the requests so far would have been sent at [`INTERVAL`].
    paid_until: Option<Instant>,
}

impl RebirthRequests {
    pub(super) fn need(&mut self, now: Instant) {
        self.needed_since.get_or_insert(now);
    }

    pub(super) fn answered(&mut self) {
        (self.needed_since, self.unanswered_since) = (None, None);
    }

    pub(super) fn due_at(&self) -> Option<Instant> {
        let repeat_at = self.unanswered_since.map(|at| at + INTERVAL);
        let allowed_at = self.paid_until.and_then(|at| at.checked_sub(INTERVAL * (BURST - 1)));
        Some(self.needed_since?).max(repeat_at).max(allowed_at)
    }

    pub(super) fn sent(&mut self, now: Instant) {
        (self.needed_since, self.unanswered_since) = (None, Some(now));
        self.paid_until = Some(self.paid_until.map_or(now, |at| at.max(now)) + INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_in_every_message_causes_few_requests() {
        for (answers, expected) in [(false, vec![0, 10, 20]), (true, vec![0, 1, 2, 3, 10, 20])] {
            let (start, mut requests, mut sent) = (Instant::now(), RebirthRequests::default(), Vec::new());
            for second in 0..30 {
                let now = start + Duration::from_secs(second);
                requests.need(now);
                if requests.due_at().is_some_and(|at| at <= now) {
                    requests.sent(now);
                    sent.push(second);
                    if answers {
                        requests.answered();
                    }
                }
            }
            assert_eq!(sent, expected);
            assert!(requests.due_at().is_some(), "the last fault is still to be answered");
        }
    }
}
