//! Counts the downlinks to gateways of other nodes, to detect lost ones: a downlink is not repeated, and a
//! connection that breaks loses those on their way.
//!
//! The sender announces its count now and then. Downlinks arrive in order, so a receiver that has counted fewer by
//! then has lost some.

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
    /// Of the sender's process; 0: no announcement yet.
    boot: u64,
    count: u64,
}

impl DownlinkCounters {
    /// Counts one more downlink for `peer`, whether or not it gets there.
    pub fn record_sent(&self, peer: NodeId) {
        *lock(&self.sent).entry(peer).or_default() += 1;
    }

    pub fn sent(&self, peer: NodeId) -> u64 {
        lock(&self.sent).get(&peer).copied().unwrap_or(0)
    }

    pub fn received(&self, from: NodeId) {
        lock(&self.received).entry(from).or_default().count += 1;
    }

    /// `from`, in its run `boot`, has sent `sent` downlinks. Returns whether some were lost on the way.
    pub fn on_announcement(&self, from: NodeId, boot: u64, sent: u64) -> bool {
        let mut received = lock(&self.received);
        let known = received.entry(from).or_default();
        // What another process sent, or this one before it was known, is not missed.
        let lost = known.boot == boot && known.count < sent;
        if lost || known.boot != boot {
            *known = ReceivedCount { boot, count: sent };
        }
        lost
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder of this lock panics")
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
        assert!(!receiver.on_announcement(2, 7, 3), "nothing was expected before");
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
        // Another process counts from the beginning.
        assert!(!receiver.on_announcement(2, 8, 1));
        assert!(receiver.on_announcement(2, 8, 2));
    }
}
