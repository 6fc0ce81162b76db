//! Remembers the last long outage of the catalog as this node has seen it, including its own downtime.

use actors::time::Timestamp;
use node_api::test_runs::AUDIT_WAIT_SECS;

const LONG_MS: u64 = AUDIT_WAIT_SECS as u64 * 1_000;
/// Covers a lease that further elections and unreachable nodes prolong after the outage.
const RECENT_MS: u64 = 15 * 60_000;

pub(crate) struct CatalogOutages {
    available_at: Option<Timestamp>,
    ended_at: Option<Timestamp>,
}

impl CatalogOutages {
    /// `stopped_at` is when the node last ran before this process.
    pub fn new(stopped_at: Option<Timestamp>) -> Self {
        Self {
            available_at: stopped_at,
            ended_at: None,
        }
    }

    /// Records that the catalog has a quorum. The time since the previous call counts as an outage.
    pub fn confirm(&mut self, now: Timestamp) {
        let before = self.available_at.replace(now);
        if before.is_some_and(|start| start.plus_millis(LONG_MS) <= now) {
            self.ended_at = Some(now);
        }
    }

    /// Whether a recent outage has lasted longer than a controller waits that was last heard from at `seen_at`.
    pub fn has_outlasted(&self, seen_at: Timestamp, now: Timestamp) -> bool {
        self.ended_at
            .is_some_and(|end| seen_at.plus_millis(LONG_MS) <= end && now < end.plus_millis(RECENT_MS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_outage_without_a_later_renewal_counts() {
        let at = |secs: u64| Timestamp(secs * 1_000);
        // The end of the previous process, the confirmations, the last renewal and the expiry, in seconds.
        let cases: [(_, &[u64], _, _, _); 7] = [
            (None, &[10, 100, 101], 9, 130, true),
            (None, &[10, 99, 100], 9, 130, false),
            (None, &[10, 100, 101], 102, 132, false),
            (None, &[10, 100, 101], 9, 1_000, false),
            (Some(10), &[100, 101], 9, 130, true),
            (Some(90), &[100, 101], 9, 130, false),
            // Nothing is confirmed while no run exists.
            (None, &[10, 500, 501], 499, 530, false),
        ];
        for (stopped_at, confirmations, seen_at, now, expected) in cases {
            let mut outages = CatalogOutages::new(stopped_at.map(at));
            confirmations.iter().for_each(|secs| outages.confirm(at(*secs)));
            let found = outages.has_outlasted(at(seen_at), at(now));
            assert_eq!(found, expected, "{stopped_at:?} {confirmations:?} {seen_at} {now}");
        }
    }
}
