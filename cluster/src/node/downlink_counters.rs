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
    /// Counts the downlink that `send` queues for `peer`, whether or not it is delivered.
    pub fn send<T>(&self, peer: NodeId, send: impl FnOnce() -> T) -> T {
        let mut sent = lock(&self.sent);
        *sent.entry(peer).or_default() += 1;
        send()
    }

    /// Calls `announce` with the count for `peer`. No downlink is queued meanwhile, so the count is exact.
    pub fn announce(&self, peer: NodeId, announce: impl FnOnce(u64)) {
        let sent = lock(&self.sent);
        announce(sent.get(&peer).copied().unwrap_or(0));
    }

    pub fn received(&self, from: NodeId) {
        lock(&self.received).entry(from).or_default().count += 1;
    }

    /// Records that process `boot` of node `from` has sent `sent` downlinks. Returns whether any may be lost.
    pub fn on_announcement(&self, from: NodeId, boot: u64, sent: u64) -> bool {
        let mut received = lock(&self.received);
        let known = received.entry(from).or_default();
        // Downlinks before the first announcement of a process may have come from its predecessor.
        let arrived = if known.boot == boot { known.count } else { 0 };
        // A change of route can delay a downlink beyond an announcement. That surplus must not hide a later loss.
        *known = ReceivedCount { boot, count: sent };
        arrived < sent
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("lock is not poisoned")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_loss_is_reported_once() {
        let counters = DownlinkCounters::default();
        for (case, arrivals, boot, sent, is_lost) in [
            ("lost before the first announcement", 0, 7, 3, true),
            ("complete", 1, 7, 4, false),
            ("one of two is missing", 1, 7, 6, true),
            ("already reported", 0, 7, 6, false),
            ("the missing one arrives late", 1, 7, 6, false),
            ("lost after a late arrival", 0, 7, 7, true),
            ("a new process", 0, 8, 0, false),
            ("the arrivals are those of the previous process", 2, 9, 1, true),
        ] {
            (0..arrivals).for_each(|_| counters.received(2));
            assert_eq!(counters.on_announcement(2, boot, sent), is_lost, "{case}");
        }
    }
}
