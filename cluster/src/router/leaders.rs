//! Tracks the leader of one shard from two sources: the local replica, and the leaderships that peers announce. The
//! higher term wins.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Mutex;
use std::time::Duration;

use actors::id::NodeId;
use tokio::time::Instant;

#[derive(Default)]
pub struct LeaderTracker {
    /// 0 if no leader is known.
    leader: AtomicU64,
    sources: Mutex<LeaderSources>,
}

#[derive(Clone, Copy, Default)]
struct LeaderSources {
    /// Term and leader as observed by the local replica.
    observed: (u64, Option<NodeId>),
    announced: (u64, Option<NodeId>),
    /// When this node last received or sent an announcement.
    announced_at: Option<Instant>,
}

impl LeaderSources {
    /// The current term and its leader.
    fn leadership(&self) -> Option<(u64, NodeId)> {
        // A replica that knows no leader in this term may not have been contacted yet.
        let (observed, announced) = (self.observed, self.announced);
        let is_announced = (announced.0, announced.1.is_some()) > (observed.0, observed.1.is_some());
        let (term, leader) = if is_announced { announced } else { observed };
        Some((term, leader?))
    }
}

impl LeaderTracker {
    pub fn leader(&self) -> Option<NodeId> {
        Some(self.leader.load(Ordering::Acquire)).filter(|id| *id != 0)
    }

    /// The term of the known leader.
    pub fn term(&self) -> Option<u64> {
        let sources = self.sources.lock().expect("lock is not poisoned");
        sources.leadership().map(|(term, _)| term)
    }

    /// Records the local replica's view. Returns `Some` if the leader or its term has changed.
    pub fn observed(&self, term: u64, leader: Option<NodeId>) -> Option<Option<NodeId>> {
        self.update(|sources| sources.observed = (term, leader))
    }

    /// Records that the local replica was closed.
    pub fn on_replica_closed(&self) -> Option<Option<NodeId>> {
        self.update(|sources| {
            // Retain its last observation as if a peer had announced it.
            if sources.observed > sources.announced {
                sources.announced = sources.observed;
            }
            sources.observed = (0, None);
        })
    }

    pub fn announced(&self, term: u64, leader: NodeId) -> Option<Option<NodeId>> {
        self.update(|sources| {
            if term >= sources.announced.0 {
                sources.announced = (term, Some(leader));
                sources.announced_at = Some(Instant::now());
            }
        })
    }

    pub fn on_own_announcement(&self) {
        self.sources.lock().expect("lock is not poisoned").announced_at = Some(Instant::now());
    }

    pub fn silence(&self) -> Option<Duration> {
        let sources = self.sources.lock().expect("lock is not poisoned");
        sources.announced_at.map(|at| at.elapsed())
    }

    pub fn on_peer_exit(&self, peer: NodeId) -> Option<Option<NodeId>> {
        self.update(|sources| {
            if sources.announced.1 == Some(peer) {
                sources.announced.1 = None;
            }
        })
    }

    fn update(&self, change: impl FnOnce(&mut LeaderSources)) -> Option<Option<NodeId>> {
        let mut sources = self.sources.lock().expect("lock is not poisoned");
        let before = sources.leadership();
        change(&mut sources);
        let leader = sources.leadership().map(|(_, leader)| leader);
        self.leader.store(leader.unwrap_or(0), Ordering::Release);
        (sources.leadership() != before).then_some(leader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn higher_term_wins_from_either_source() {
        let tracker = LeaderTracker::default();
        assert_eq!(tracker.announced(3, 1), Some(Some(1)));
        assert_eq!(
            tracker.observed(0, None),
            None,
            "a newly opened replica knows no leader"
        );
        assert_eq!(tracker.observed(4, None), Some(None), "an election is in progress");
        assert_eq!(
            tracker.announced(3, 1),
            None,
            "a former leader repeats its announcement"
        );
        assert_eq!(tracker.observed(4, Some(2)), Some(Some(2)));
        assert_eq!(tracker.announced(5, 3), Some(Some(3)));
        assert_eq!(
            tracker.announced(7, 3),
            Some(Some(3)),
            "another node may have led in between"
        );
        assert_eq!(tracker.term(), Some(7));
        assert_eq!(tracker.on_peer_exit(3), Some(None), "node 2 led an older term");
    }

    #[test]
    fn leader_known_to_closed_replica_is_retained() {
        let tracker = LeaderTracker::default();
        tracker.observed(7, Some(2));
        assert_eq!(tracker.on_replica_closed(), None);
        assert_eq!(tracker.leader(), Some(2));
        assert_eq!(tracker.announced(6, 1), None, "older");
        assert_eq!(tracker.on_peer_exit(2), Some(None));
    }
}
