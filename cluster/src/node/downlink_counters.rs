//! Counts downlinks sent to other nodes' gateways in order to detect losses. Downlinks are not retried, so a broken
//! connection loses those in flight.
//!
//! The sender announces its count periodically. Downlinks arrive in order, so a receiver with a lower count has missed
//! some.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use actors::id::NodeId;

#[derive(Default)]
pub struct DownlinkCounters {
    sent: Mutex<BTreeMap<NodeId, u64>>,
    received: Mutex<BTreeMap<NodeId, ReceivedCount>>,
}

#[derive(Clone, Copy, Default)]
struct ReceivedCount {
    /// The sender's boot id. 0 before the first announcement.
    boot: u64,
    count: u64,
}

impl DownlinkCounters {
    /// Counts a downlink for `peer`, whether or not it is delivered.
    pub fn record_sent(&self, peer: NodeId) {
        *lock(&self.sent).entry(peer).or_default() += 1;
    }

    pub fn sent(&self, peer: NodeId) -> u64 {
        lock(&self.sent).get(&peer).copied().unwrap_or(0)
    }

    pub fn received(&self, from: NodeId) {
        lock(&self.received).entry(from).or_default().count += 1;
    }

    /// Records that process `boot` of node `from` has sent `sent` downlinks. Returns whether any were lost.
    pub fn on_announcement(&self, from: NodeId, boot: u64, sent: u64) -> bool {
        let mut received = lock(&self.received);
        let known = received.entry(from).or_default();
        // The first announcement of a process only sets the baseline.
        let lost = known.boot == boot && known.count < sent;
        if lost || known.boot != boot {
            *known = ReceivedCount { boot, count: sent };
        }
        lost
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("lock is not poisoned")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_downlink_is_reported_once() {
        let (receiver, sender) = (DownlinkCounters::default(), DownlinkCounters::default());
        for _ in 0..3 {
            sender.record_sent(1);
        }
        assert_eq!((sender.sent(1), sender.sent(2)), (3, 0));
        assert!(
            !receiver.on_announcement(2, 7, 3),
            "the first announcement sets the baseline"
        );
        sender.record_sent(1);
        receiver.received(2);
        assert!(!receiver.on_announcement(2, 7, sender.sent(1)));
        sender.record_sent(1);
        sender.record_sent(1);
        receiver.received(2);
        assert!(receiver.on_announcement(2, 7, sender.sent(1)));
        assert!(!receiver.on_announcement(2, 7, sender.sent(1)), "once");
        // A downlink that overtook the announcement of an earlier count.
        receiver.received(2);
        assert!(!receiver.on_announcement(2, 7, sender.sent(1)));
        sender.record_sent(1);
        assert!(!receiver.on_announcement(2, 7, sender.sent(1)));
        // A new process restarts its count.
        assert!(!receiver.on_announcement(2, 8, 1));
        assert!(receiver.on_announcement(2, 8, 2));
    }
}
