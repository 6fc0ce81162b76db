//! The pending requests of one connection, indexed by correlation ID and by deadline.
//!
//! A correlation ID is `number << 16 | slot`. The slot gives constant-time lookup, and the increasing number
//! distinguishes a request from earlier users of the slot. This module uses no clock and no lock.

use std::collections::btree_map::{BTreeMap, Entry};

use bytes::Bytes;

use super::config::PENDING_MAX;
use super::SendError;

/// Called once with the outcome of a request.
pub type ResponseCallback = Box<dyn FnOnce(Result<Bytes, SendError>) + Send>;

const SLOT_BITS: u32 = 16;

struct PendingPeerRequest {
    correlation: u64,
    deadline_ms: u64,
    done: ResponseCallback,
}

#[derive(Default)]
pub struct PendingRequestTable {
    slots: Vec<Option<PendingPeerRequest>>,
    free: Vec<usize>,
    /// The number of requests per deadline. Under load, hundreds share each millisecond.
    by_deadline: BTreeMap<u64, usize>,
    last_number: u64,
}

/// The request's sequence number on its connection, from 1.
pub fn number_of(correlation: u64) -> u64 {
    correlation >> SLOT_BITS
}

impl PendingRequestTable {
    pub fn is_full(&self) -> bool {
        self.free.is_empty() && self.slots.len() >= PENDING_MAX
    }

    /// The number of the newest request, 0 before the first.
    pub fn last_number(&self) -> u64 {
        self.last_number
    }

    /// Returns the request's correlation ID. The caller has checked that the table is not full.
    pub fn insert(&mut self, deadline_ms: u64, done: ResponseCallback) -> u64 {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.last_number += 1;
        let correlation = self.last_number << SLOT_BITS | slot as u64;
        self.slots[slot] = Some(PendingPeerRequest {
            correlation,
            deadline_ms,
            done,
        });
        *self.by_deadline.entry(deadline_ms).or_default() += 1;
        correlation
    }

    /// Removes the request with this correlation ID. Returns `None` if it has already completed or never existed.
    pub fn take(&mut self, correlation: u64) -> Option<ResponseCallback> {
        let slot = (correlation & ((1 << SLOT_BITS) - 1)) as usize;
        let slot_entry = self.slots.get_mut(slot)?;
        if slot_entry.as_ref()?.correlation != correlation {
            return None;
        }
        let entry = slot_entry.take()?;
        self.free.push(slot);
        if let Entry::Occupied(mut count) = self.by_deadline.entry(entry.deadline_ms) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        Some(entry.done)
    }

    /// The earliest deadline, if any request is pending.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.by_deadline.keys().next().copied()
    }

    /// Removes all requests whose deadline is at or before `now_ms`.
    pub fn expire(&mut self, now_ms: u64) -> Vec<ResponseCallback> {
        if self.next_deadline_ms().is_none_or(|next| next > now_ms) {
            return Vec::new();
        }
        let expired = self
            .slots
            .iter()
            .flatten()
            .filter(|request| request.deadline_ms <= now_ms);
        let mut expired: Vec<_> = expired
            .map(|request| (request.deadline_ms, request.correlation))
            .collect();
        expired.sort_unstable();
        expired
            .into_iter()
            .filter_map(|(_, correlation)| self.take(correlation))
            .collect()
    }

    /// Removes all requests and returns them with their numbers, oldest first.
    pub fn drain(&mut self) -> Vec<(u64, ResponseCallback)> {
        self.free.clear();
        self.by_deadline.clear();
        let mut all: Vec<_> = self
            .slots
            .drain(..)
            .flatten()
            .map(|entry| (number_of(entry.correlation), entry.done))
            .collect();
        all.sort_by_key(|(number, _)| *number);
        all
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::Arc;

    use super::*;

    fn done(calls: &Arc<AtomicUsize>) -> ResponseCallback {
        let calls = calls.clone();
        Box::new(move |_| {
            calls.fetch_add(1, Ordering::Relaxed);
        })
    }

    #[test]
    fn a_correlation_is_never_reused_though_its_slot_is() {
        let calls = Arc::default();
        let mut pending = PendingRequestTable::default();
        let first = pending.insert(10, done(&calls));
        assert!(pending.take(first).is_some());
        let second = pending.insert(10, done(&calls));
        assert_ne!(first, second);
        assert!(
            pending.take(first).is_none(),
            "a late response must not complete a newer request"
        );
        assert!(pending.take(second).is_some());
        assert!(pending.take(u64::MAX).is_none());
    }

    #[test]
    fn only_passed_deadlines_expire() {
        let calls = Arc::default();
        let mut pending = PendingRequestTable::default();
        let late = pending.insert(20, done(&calls));
        pending.insert(10, done(&calls));
        assert_eq!(pending.next_deadline_ms(), Some(10));
        assert_eq!(pending.expire(10).len(), 1);
        assert_eq!(pending.next_deadline_ms(), Some(20));
        assert!(pending.take(late).is_some());
        assert_eq!(pending.next_deadline_ms(), None);
    }

    #[test]
    fn the_table_is_bounded_and_drains_oldest_first() {
        let calls = Arc::default();
        let mut pending = PendingRequestTable::default();
        while !pending.is_full() {
            pending.insert(1, done(&calls));
        }
        let numbers: Vec<u64> = pending.drain().into_iter().map(|(number, _)| number).collect();
        assert_eq!(numbers.len(), PENDING_MAX);
        assert!(numbers.is_sorted());
        assert!(!pending.is_full());
    }
}
