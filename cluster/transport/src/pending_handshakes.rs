//! Limits the number of connections that have not completed their handshake.
//!
//! At the limit, a new connection evicts the oldest one. Members complete the handshake quickly, so idle connections
//! cannot lock them out.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio_util::sync::CancellationToken;

pub struct PendingHandshakes {
    max: usize,
    waiting: Mutex<HandshakeSlots>,
}

#[derive(Default)]
struct HandshakeSlots {
    last: u64,
    slots: BTreeMap<u64, CancellationToken>,
}

/// The slot of one connection, until it is dropped.
pub struct HandshakeSlot {
    pending: Arc<PendingHandshakes>,
    number: u64,
    /// Cancelled when a newer connection needs the slot.
    pub evicted: CancellationToken,
}

impl PendingHandshakes {
    pub fn new(max: usize) -> Arc<Self> {
        let waiting = Mutex::default();
        Arc::new(Self { max, waiting })
    }

    pub fn enter(self: &Arc<Self>) -> HandshakeSlot {
        let evicted = CancellationToken::new();
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        if waiting.slots.len() >= self.max {
            if let Some((_, oldest)) = waiting.slots.pop_first() {
                oldest.cancel();
            }
        }
        waiting.last += 1;
        let number = waiting.last;
        waiting.slots.insert(number, evicted.clone());
        let pending = self.clone();
        HandshakeSlot {
            pending,
            number,
            evicted,
        }
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        let mut waiting = self.pending.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.slots.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_handshake_is_evicted() {
        let pending = PendingHandshakes::new(2);
        let (first, second) = (pending.enter(), pending.enter());
        let third = pending.enter();
        assert!(first.evicted.is_cancelled());
        drop(first);
        drop(third);
        let _fourth = pending.enter();
        assert!(!second.evicted.is_cancelled(), "there was a free slot");
    }
}
