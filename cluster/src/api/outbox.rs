//! The positions and sizes of an edge's buffer, and the changes to them. Both are stored: append only.

use actors::edge::EdgeQueue;
use actors::id::DeviceId;
use actors::time::Timestamp;
use actors::wire::codec::{self, CodecError};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordTotal {
    pub records: u64,
    pub bytes: u64,
}

impl std::ops::AddAssign for RecordTotal {
    fn add_assign(&mut self, other: Self) {
        (self.records, self.bytes) = (self.records + other.records, self.bytes + other.bytes);
    }
}

impl std::ops::SubAssign for RecordTotal {
    fn sub_assign(&mut self, other: Self) {
        (self.records, self.bytes) = (
            self.records.saturating_sub(other.records),
            self.bytes.saturating_sub(other.bytes),
        );
    }
}

/// The stored records of a queue with numbers in `from..to`. Dropped records leave gaps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueSpan {
    pub queue: EdgeQueue,
    pub from: u64,
    pub to: u64,
    pub total: RecordTotal,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueHead {
    /// Records from here to `confirmed` are retained in case upstream loses them.
    pub start: u64,
    /// The first record to upload.
    pub confirmed: u64,
    pub end: u64,
    pub retained: RecordTotal,
    pub pending: RecordTotal,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxHeads {
    /// In the order of [`EdgeQueue::ALL`].
    pub queues: [QueueHead; 4],
    /// Low-priority records below this number are dropped already, or may have been sent. The latter are never dropped,
    /// so no record counts as both stored and dropped.
    pub droppable_from: u64,
    /// Counts of messages since the disk was new.
    pub uploaded: u64,
    pub dropped: u64,
    pub rejected: u64,
    /// See [`actors::edge::DeviceSync::era`].
    pub era: u64,
    /// Stored at intervals, so the last contact may be later.
    pub contact_at: Option<Timestamp>,
    #[serde(skip)]
    pub extension: OutboxExtension,
}

/// The part of [`OutboxHeads`] that requires [`actors::level::Level::UNATTENDED_EDGES`]. It follows the other fields in
/// the row, unless it is empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxExtension {
    /// Records that upstream has refused for now.
    pub parked: RecordTotal,
    /// Counts of records since the disk was new: those that an erasure has selected, and those that were invalid or
    /// that an operator has discarded.
    pub erased: u64,
    pub discarded: u64,
    /// The unconfirmed records that repairs of the disk have found to be lost.
    pub damaged: u64,
    /// An upper bound of the confirmed records that upstream has lost, and that the buffer no longer had.
    pub lost_in_restore: u64,
}

/// A change is skipped if the state that it was derived from has changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutboxChange {
    /// Upstream has processed these spans.
    Confirm {
        era: u64,
        spans: Vec<QueueSpan>,
        rejected: u64,
    },
    /// Protects low-priority records before they are sent. `dropped` is the count at which they were read.
    Reserve {
        to: u64,
        dropped: u64,
    },
    Drop(QueueSpan),
    /// Deletes confirmed records.
    Release(QueueSpan),
    /// A new era makes the retained records pending again.
    Contact {
        era: u64,
        at: Timestamp,
    },
    /// Replaces `Confirm`. Requires [`actors::level::Level::UNATTENDED_EDGES`].
    Settle(Box<UploadSettlement>),
    /// Replaces `Contact` for a new era, and adds to [`OutboxExtension::lost_in_restore`]. `retained` is
    /// [`OutboxHeads::retained_spans`] at the time of the count. Requires the same level as `Settle`.
    Rewind {
        era: u64,
        at: Timestamp,
        retained: Box<[(u64, u64); 4]>,
        lost: u64,
    },
}

/// The result of an upload, of pending or of parked records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadSettlement {
    pub era: u64,
    pub spans: Vec<QueueSpan>,
    /// [`OutboxExtension::parked`] before and after the change.
    pub parked: (RecordTotal, RecordTotal),
    pub park: Vec<ParkedRecord>,
    pub unpark: Vec<ParkedKey>,
    /// Added to the counts of the same names.
    pub rejected: u64,
    pub dropped: u64,
    pub erased: u64,
    pub discarded: u64,
}

/// A record keeps its queue and number, by which upstream deduplicates it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ParkedKey {
    pub device: DeviceId,
    pub queue: EdgeQueue,
    pub number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParkedRecord {
    pub key: ParkedKey,
    /// See [`actors::edge::LocalEdge::run`].
    pub run: u64,
    pub at: Timestamp,
    /// An [`actors::edge::EdgeRecord`].
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
}

impl ParkedRecord {
    pub fn total(&self) -> RecordTotal {
        RecordTotal {
            records: 1,
            bytes: self.bytes.len() as u64,
        }
    }
}

impl OutboxHeads {
    pub fn encode_row(&self) -> Vec<u8> {
        codec::encode_extended(self, &self.extension)
    }

    pub fn decode_row(row: &[u8]) -> Result<Self, CodecError> {
        codec::decode_extended(row).map(|(rest, extension)| Self { extension, ..rest })
    }

    pub fn queue(&self, queue: EdgeQueue) -> &QueueHead {
        &self.queues[queue as usize]
    }

    pub fn pending_bytes(&self) -> u64 {
        self.queues.iter().map(|queue| queue.pending.bytes).sum()
    }

    /// The pending and parked bytes that cannot be dropped.
    pub fn guaranteed_bytes(&self) -> u64 {
        self.pending_bytes() - self.queue(EdgeQueue::Low).pending.bytes + self.extension.parked.bytes
    }

    pub fn retained_bytes(&self) -> u64 {
        self.queues.iter().map(|queue| queue.retained.bytes).sum()
    }

    /// The first retained and the first pending number of each queue.
    pub fn retained_spans(&self) -> [(u64, u64); 4] {
        self.queues.map(|queue| (queue.start, queue.confirmed))
    }

    /// Returns whether the change was applied.
    pub fn apply(&mut self, change: &OutboxChange) -> bool {
        match change {
            OutboxChange::Confirm { era, spans, rejected }
                if *era == self.era && spans.iter().all(|span| self.queue(span.queue).confirmed == span.from) =>
            {
                for span in spans {
                    let head = &mut self.queues[span.queue as usize];
                    head.confirmed = span.to;
                    head.pending -= span.total;
                    head.retained += span.total;
                    self.uploaded += if span.queue == EdgeQueue::State {
                        0
                    } else {
                        span.total.records
                    };
                }
                self.rejected += rejected;
            }
            OutboxChange::Reserve { to, dropped } if *dropped == self.dropped => {
                self.droppable_from = self.droppable_from.max(*to)
            }
            OutboxChange::Drop(span) if span.queue == EdgeQueue::Low && span.from == self.droppable_from => {
                self.queues[span.queue as usize].pending -= span.total;
                (self.droppable_from, self.dropped) = (span.to, self.dropped + span.total.records);
            }
            OutboxChange::Release(span)
                if span.from == self.queue(span.queue).start && span.to <= self.queue(span.queue).confirmed =>
            {
                let head = &mut self.queues[span.queue as usize];
                head.start = span.to;
                head.retained -= span.total;
            }
            OutboxChange::Contact { era, at } => {
                for head in self.queues.iter_mut().filter(|_| *era != self.era) {
                    head.confirmed = head.start;
                    head.pending += std::mem::take(&mut head.retained);
                }
                (self.era, self.contact_at) = (*era, Some(*at));
            }
            OutboxChange::Settle(settlement) if settlement.parked.0 == self.extension.parked => {
                if !self.apply(&OutboxChange::Confirm {
                    era: settlement.era,
                    spans: settlement.spans.clone(),
                    rejected: settlement.rejected,
                }) {
                    return false;
                }
                self.dropped += settlement.dropped;
                self.extension.parked = settlement.parked.1;
                self.extension.erased += settlement.erased;
                self.extension.discarded += settlement.discarded;
            }
            OutboxChange::Rewind {
                era,
                at,
                retained,
                lost,
            } if *era != self.era && **retained == self.retained_spans() => {
                self.extension.lost_in_restore = self.extension.lost_in_restore.saturating_add(*lost);
                return self.apply(&OutboxChange::Contact { era: *era, at: *at });
            }
            _ => return false,
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn low(from: u64, to: u64) -> QueueSpan {
        QueueSpan {
            queue: EdgeQueue::Low,
            from,
            to,
            total: RecordTotal {
                records: to - from,
                bytes: to - from,
            },
        }
    }

    fn ten_pending() -> OutboxHeads {
        let mut heads = OutboxHeads::default();
        heads.queues[EdgeQueue::Low as usize] = QueueHead {
            end: 10,
            pending: low(0, 10).total,
            ..QueueHead::default()
        };
        heads
    }

    #[test]
    fn a_record_is_either_sent_or_dropped() {
        let (reserve, drop) = (
            OutboxChange::Reserve { to: 4, dropped: 0 },
            OutboxChange::Drop(low(0, 6)),
        );
        for [first, second] in [[&reserve, &drop], [&drop, &reserve]] {
            let mut heads = ten_pending();
            assert!(heads.apply(first));
            assert!(!heads.apply(second), "{second:?} after {first:?}");
        }
    }

    #[test]
    fn a_new_era_resends_retained_records_and_voids_older_changes() {
        let confirm = OutboxChange::Confirm {
            era: 0,
            spans: vec![low(0, 4)],
            rejected: 0,
        };
        let mut heads = ten_pending();
        assert!(heads.apply(&confirm) && !heads.apply(&confirm));
        assert_eq!((heads.pending_bytes(), heads.retained_bytes()), (6, 4));
        assert!(heads.apply(&OutboxChange::Contact {
            era: 1,
            at: Timestamp(1)
        }));
        assert!(!heads.apply(&confirm) && !heads.apply(&OutboxChange::Release(low(0, 4))));
        assert_eq!(heads.queues, ten_pending().queues);
    }

    #[test]
    fn a_loss_is_counted_once_and_not_if_more_was_released_meanwhile() {
        let rewind = |heads: &OutboxHeads, lost| OutboxChange::Rewind {
            era: 1,
            at: Timestamp(1),
            retained: Box::new(heads.retained_spans()),
            lost,
        };
        let mut heads = ten_pending();
        assert!(heads.apply(&OutboxChange::Confirm {
            era: 0,
            spans: vec![low(0, 4)],
            rejected: 0
        }));
        let outdated = rewind(&heads, 0);
        assert!(heads.apply(&OutboxChange::Release(low(0, 4))) && !heads.apply(&outdated));
        let current = rewind(&heads, 4);
        assert!(heads.apply(&current) && !heads.apply(&current));
        assert_eq!((heads.era, heads.extension.lost_in_restore), (1, 4));
    }
}
