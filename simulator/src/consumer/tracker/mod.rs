//! Matches the deliveries to one consumer group with the published messages.
//!
//! Either side can come first, because a consumer may receive a message before its device receives the
//! acknowledgement. Only unmatched entries are stored, so memory depends on consumer lag and not on the run's length.
//! A delivery matches by subject, payload digest and, if it has one, message number.

use std::collections::{BTreeMap, HashMap};

use hdrhistogram::Histogram;
use node_formats::latency::histogram;

use super::published::PublishedMessage;
use super::results::DeliveryCounts;
use crate::drive::backlog::BacklogAges;

/// Maximum number of unmatched messages, and of unmatched deliveries.
pub const UNMATCHED_MAX: usize = 1_000_000;
/// Maximum number of lost messages that are listed individually.
pub const EXAMPLES_MAX: usize = 10;
/// Allowed error between the clocks of a worker and the controller.
const CLOCK_ERROR_US: u64 = 1_000_000;
/// A message is lost if it is still missing this long after a later message of its device was delivered.
const GAP_TIMEOUT_US: u64 = 60_000_000;

/// A message as a consumer received it.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerDelivery {
    pub subject: u32,
    /// The number in the message ID; `None` if the message has no ID.
    pub n: Option<u64>,
    pub digest: u32,
    pub at_us: u64,
    /// The receiving member, if the server orders messages only per member.
    pub member: Option<u16>,
}

struct UndeliveredMessage {
    message: PublishedMessage,
    /// When a later message of the subject was first found to be delivered.
    overtaken_us: Option<u64>,
}

#[derive(Default)]
struct SubjectProgress {
    published_n: u64,
    sent_us: u64,
    delivered_n: u64,
    /// Inversions among messages without IDs. They count only if `is_ambiguous` stays false.
    tentative_inversions: u64,
    /// A message was missing or duplicated, so equal payloads may have been matched with each other.
    is_ambiguous: bool,
}

pub struct DeliveryTracker {
    pub counts: DeliveryCounts,
    /// End-to-end latency in µs. Lost messages count with the time that they were awaited.
    pub latency: Histogram<u64>,
    /// The first lost messages.
    pub lost: Vec<PublishedMessage>,
    /// By subject, digest and message number.
    undelivered: BTreeMap<(u32, u32, u64), UndeliveredMessage>,
    /// By subject, digest, message number and arrival number.
    unmatched: BTreeMap<(u32, u32, Option<u64>, u64), ConsumerDelivery>,
    subjects: HashMap<u32, SubjectProgress>,
    /// The highest matched message number and its arrival number, by subject and member.
    newest: HashMap<(u32, Option<u16>), (u64, u64)>,
    arrivals: u64,
    /// Deliveries without an ID that matched an unacknowledged message, by subject and digest. Each may instead be an
    /// acknowledged message with the same payload.
    uncertain_matches: HashMap<(u32, u32), u64>,
    capacity: usize,
    /// A delivery was discarded, so a missing message may not be lost.
    has_discarded_delivery: bool,
}

impl DeliveryTracker {
    pub fn new(capacity: usize) -> Self {
        Self {
            counts: DeliveryCounts::default(),
            latency: histogram(),
            lost: Vec::new(),
            undelivered: BTreeMap::new(),
            unmatched: BTreeMap::new(),
            subjects: HashMap::new(),
            newest: HashMap::new(),
            arrivals: 0,
            uncertain_matches: HashMap::new(),
            capacity,
            has_discarded_delivery: false,
        }
    }

    pub fn published(&mut self, message: PublishedMessage) {
        let PublishedMessage { subject, digest, n, .. } = message;
        self.counts.expected += u64::from(message.is_acked);
        let progress = self.subjects.entry(subject).or_default();
        progress.published_n = progress.published_n.max(n);
        progress.sent_us = progress.sent_us.max(message.sent_us);
        let candidates = |n| {
            self.unmatched
                .range((subject, digest, n, 0)..=(subject, digest, n, u64::MAX))
        };
        let without_id = || candidates(None).find(|(_, it)| it.at_us + CLOCK_ERROR_US >= message.sent_us);
        if let Some((&key, &delivery)) = candidates(Some(n)).next().or_else(without_id) {
            self.unmatched.remove(&key);
            self.record_match(&message, &delivery, key.3);
        } else if self.undelivered.len() < self.capacity {
            self.counts.pending += u64::from(message.is_acked);
            let overtaken_us = None;
            self.undelivered
                .insert((subject, digest, n), UndeliveredMessage { message, overtaken_us });
        } else {
            self.counts.unverified += 1;
        }
    }

    pub fn delivered(&mut self, delivery: ConsumerDelivery) {
        let ConsumerDelivery { subject, digest, n, .. } = delivery;
        self.arrivals += 1;
        let keys = (subject, digest, n.unwrap_or(0))..=(subject, digest, n.unwrap_or(u64::MAX));
        if let Some((&key, &UndeliveredMessage { message, .. })) = self.undelivered.range(keys).next() {
            self.undelivered.remove(&key);
            self.counts.pending -= u64::from(message.is_acked);
            self.record_match(&message, &delivery, self.arrivals);
        } else if self.unmatched.len() < self.capacity {
            self.unmatched.insert((subject, digest, n, self.arrivals), delivery);
        } else {
            self.counts.unverified += 1;
            self.has_discarded_delivery = true;
        }
    }

    /// Counts and removes the entries that can no longer match. Returns the ages of the pending messages.
    pub fn expire(&mut self, now_us: u64) -> BacklogAges {
        self.remove_unmatched(|delivery, progress| {
            // A device's publishes finish in order, so every message sent before this delivery is already known.
            delivery.at_us + CLOCK_ERROR_US < progress.sent_us && delivery.n.is_none_or(|n| n <= progress.published_n)
        });
        let mut ages = BacklogAges::default();
        self.remove_undelivered(now_us, true, |entry, progress| {
            if entry.message.is_acked {
                ages.record(now_us.saturating_sub(entry.message.due_us), 1);
            }
            entry.message.n < progress.delivered_n
                && now_us >= *entry.overtaken_us.get_or_insert(now_us) + GAP_TIMEOUT_US
        });
        ages
    }

    /// The number of acknowledged or QoS 0 messages that have not arrived yet.
    pub fn awaited(&self) -> u64 {
        self.counts.pending + self.undelivered.values().filter(|it| it.message.is_qos0).count() as u64
    }

    /// Counts all remaining entries. Pending messages are lost if the caller `has_waited`, and otherwise unverified.
    pub fn finish(&mut self, now_us: u64, has_waited: bool) {
        // A worker that failed has not reported its last messages.
        let published_n = |subject| self.subjects.get(&subject).map_or(0, |it| it.published_n);
        self.unmatched
            .retain(|_, it| it.n.is_none_or(|n| n <= published_n(it.subject)));
        self.remove_unmatched(|_, _| true);
        self.remove_undelivered(now_us, has_waited, |_, _| true);
        let exact = self.subjects.drain().filter(|(_, progress)| !progress.is_ambiguous);
        self.counts.reordered += exact.map(|(_, progress)| progress.tentative_inversions).sum::<u64>();
    }

    fn record_match(&mut self, message: &PublishedMessage, delivery: &ConsumerDelivery, arrival: u64) {
        self.counts.received += 1;
        if delivery.n.is_none() && !message.is_acked && self.uncertain_matches.len() < self.capacity {
            *self
                .uncertain_matches
                .entry((message.subject, message.digest))
                .or_default() += 1;
        }
        self.latency
            .saturating_record(delivery.at_us.saturating_sub(message.due_us).max(1));
        let progress = self.subjects.entry(message.subject).or_default();
        progress.delivered_n = progress.delivered_n.max(message.n);
        let newest = self.newest.entry((message.subject, delivery.member)).or_default();
        let is_inverted = (message.n < newest.0) != (arrival < newest.1);
        *newest = (*newest).max((message.n, arrival));
        match (delivery.n, delivery.member) {
            (Some(_), _) => self.counts.reordered += u64::from(is_inverted),
            (None, None) => progress.tentative_inversions += u64::from(is_inverted),
            // Equal payloads that went to different members cannot be distinguished.
            (None, Some(_)) => {}
        }
    }

    fn remove_unmatched(&mut self, is_expired: impl Fn(&ConsumerDelivery, &SubjectProgress) -> bool) {
        self.unmatched.retain(|_, delivery| {
            let progress = self.subjects.entry(delivery.subject).or_default();
            if !is_expired(delivery, progress) {
                return true;
            }
            progress.is_ambiguous = true;
            // After an overflow, this may be the first delivery of a message that was not tracked.
            self.counts.duplicates += u64::from(self.counts.unverified == 0);
            false
        });
    }

    fn remove_undelivered(
        &mut self,
        now_us: u64,
        is_lost: bool,
        mut is_expired: impl FnMut(&mut UndeliveredMessage, &SubjectProgress) -> bool,
    ) {
        self.undelivered.retain(|_, entry| {
            let message = entry.message;
            let progress = self.subjects.entry(message.subject).or_default();
            if !is_expired(entry, progress) {
                return true;
            }
            progress.is_ambiguous = true;
            self.counts.undelivered_qos0 += u64::from(message.is_qos0);
            if message.is_acked {
                self.counts.pending -= 1;
                let uncertain = self.uncertain_matches.get_mut(&(message.subject, message.digest));
                if let Some(count) = uncertain.filter(|count| **count > 0) {
                    *count -= 1;
                } else if is_lost && !self.has_discarded_delivery {
                    self.counts.lost += 1;
                    self.counts.gaps += u64::from(message.n < progress.delivered_n);
                    self.latency
                        .saturating_record(now_us.saturating_sub(message.due_us).max(1));
                    self.lost.extend((self.lost.len() < EXAMPLES_MAX).then_some(message));
                } else {
                    self.counts.unverified += 1;
                }
            }
            false
        });
    }
}

#[cfg(test)]
mod tests;
