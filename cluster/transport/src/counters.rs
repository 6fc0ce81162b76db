//! Transport counters, and log rate limiting so that a hostile peer cannot flood the log.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

use actor_types::time::Clock;

use super::handshake::HandshakeRejection;
use super::outbox::QueueBudget;

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Monotonic counters since startup.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct TransportCounters {
            $($(#[$doc])* pub $name: u64,)*
            /// Handshakes rejected by this node, by reason, in the order of [`HandshakeRejection::ALL`].
            pub refused: [u64; HandshakeRejection::COUNT],
            /// Handshakes of this node that a peer rejected, in the same order.
            pub refused_by_peer: [u64; HandshakeRejection::COUNT],
            /// The subset of those rejections that came from authenticated peers and can be trusted.
            pub refused_by_authenticated_peer: [u64; HandshakeRejection::COUNT],
        }

        #[derive(Default)]
        pub(super) struct Counters {
            $(pub $name: AtomicU64,)*
            pub queue_budget: Arc<QueueBudget>,
            pub refused: [AtomicU64; HandshakeRejection::COUNT],
            pub refused_by_peer: [AtomicU64; HandshakeRejection::COUNT],
            pub refused_by_authenticated_peer: [AtomicU64; HandshakeRejection::COUNT],
        }

        impl Counters {
            pub fn snapshot(&self) -> TransportCounters {
                TransportCounters {
                    $($name: self.$name.load(Relaxed),)*
                    refused: std::array::from_fn(|i| self.refused[i].load(Relaxed)),
                    refused_by_peer: std::array::from_fn(|i| self.refused_by_peer[i].load(Relaxed)),
                    refused_by_authenticated_peer: std::array::from_fn(|i| self.refused_by_authenticated_peer[i].load(Relaxed)),
                }
            }
        }
    };
}

counters! {
    /// Connections whose handshake succeeded, dialed and accepted.
    connections,
    /// Connections that ended, for any reason.
    disconnections,
    /// Handshakes that did not finish in time.
    handshakes_timed_out,
    /// Handshakes interrupted by the stream closing.
    handshakes_broken,
    /// Oldest pending handshakes that were closed because the limit was reached.
    handshakes_crowded_out,
    /// Frames whose checksum failed: altered, replayed, reordered or of another connection.
    frames_bad_checksum,
    /// Frames longer than allowed.
    frames_oversized,
    /// Streams that ended inside a frame.
    frames_truncated,
    /// Frames with a valid checksum but malformed messages.
    frames_malformed,
    frames_sent,
    frames_received,
    bytes_sent,
    bytes_received,
    messages_received,
    /// Outgoing bodies rejected because they exceed the frame size.
    bodies_oversized,
    /// Messages rejected because the queue or the pending request table was full.
    queue_refusals,
    /// Requests whose deadline passed.
    deadlines_passed,
    /// Responses without a pending request: late or unsolicited.
    answers_unknown,
    /// Requests that the handler dropped, or whose response did not fit in the queue.
    answers_missing,
    /// Times that reading from a connection paused because of too many unanswered requests.
    reads_paused,
    /// Control connections closed because nothing was received in time.
    silences,
}

impl TransportCounters {
    pub fn refused_for(&self, reason: HandshakeRejection) -> u64 {
        self.refused[reason.index()]
    }

    pub fn refused_by_peer_for(&self, reason: HandshakeRejection) -> u64 {
        self.refused_by_peer[reason.index()]
    }

    pub fn refused_by_authenticated_peer_for(&self, reason: HandshakeRejection) -> u64 {
        self.refused_by_authenticated_peer[reason.index()]
    }
}

pub(super) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Relaxed);
}

pub(super) fn add(counter: &AtomicU64, n: usize) {
    counter.fetch_add(n as u64, Relaxed);
}

/// Allows one log line per topic and second, and counts the suppressed ones.
pub(super) struct TopicLogLimiter {
    clock: Arc<dyn Clock>,
    /// A small fixed set of (topic, time last logged, lines suppressed since).
    topics: Mutex<Vec<(&'static str, u64, u64)>>,
}

impl TopicLogLimiter {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            topics: Mutex::default(),
        }
    }

    /// Returns the number of suppressed lines if this topic may be logged now.
    pub fn try_log(&self, topic: &'static str) -> Option<u64> {
        let now = self.clock.monotonic_ms();
        let mut topics = self.topics.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(entry) = topics.iter_mut().find(|(name, ..)| *name == topic) else {
            topics.push((topic, now, 0));
            return Some(0);
        };
        if now.saturating_sub(entry.1) < 1_000 {
            entry.2 += 1;
            return None;
        }
        entry.1 = now;
        Some(std::mem::take(&mut entry.2))
    }
}
