//! The replication state of a tenant in one shard (`docs/internals/adr/0096`). All types require
//! [`actors::level::Level::STAMPS`]. They are stored, so only append variants.

use actors::device::FailoverMark;
use actors::id::NodeId;
use actors::time::Timestamp;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::ReceiptState;

/// The bits of a term below the epoch. A restore skips 2^20 terms.
const TERM_BITS: u32 = 40;
/// Receipts of older terms have the state `unknown`.
const SPANS_MAX: usize = 1024;
const FAILOVERS_MAX: usize = 64;

/// The term under which a tenant's writes are stored and acknowledged. It includes the epoch, so that the positions of
/// different stamps are distinct and in order.
pub fn term_in_epoch(term: u64, epoch: u64) -> u64 {
    term | epoch << TERM_BITS
}

/// Reverses [`term_in_epoch`]: the epoch and the Raft term.
pub fn epoch_of_term(term: u64) -> (u64, u64) {
    (term >> TERM_BITS, term & ((1 << TERM_BITS) - 1))
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardRole {
    /// Accepts writes and has no replication log.
    #[default]
    Local,
    /// Accepts writes and appends them to the replication log.
    Source,
    /// Accepts no writes and retains its replication log.
    Fenced,
    /// Applies the replication log of another stamp.
    Standby,
    /// Deletes its rows.
    Removed,
}

impl ShardRole {
    pub fn accepts_writes(self) -> bool {
        matches!(self, Self::Local | Self::Source)
    }

    pub fn has_log(self) -> bool {
        matches!(self, Self::Source | Self::Fenced)
    }
}

/// A byte offset in a replication log. Timeline 0 has no log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    pub timeline: u64,
    pub offset: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantShard {
    /// The revision of the catalog's record that set the role.
    pub revision: u64,
    pub epoch: u64,
    pub role: ShardRole,
    /// The end of the log; on a standby, of the part that is applied.
    pub end: LogPosition,
    /// The start of the retained log.
    pub retained_from: u64,
    /// The time of the last replicated write.
    pub written_at: Timestamp,
    /// Set while the standby takes a copy, and follows no log.
    pub copy: Option<CopyProgress>,
    /// A replicated write did not match the standby's state.
    pub has_diverged: bool,
    pub failover: Option<FailoverMark>,
    /// After a failover: the next record to recover from the other stamp's log.
    pub recovery: Option<LogPosition>,
    /// The log offset and time of the last digest marker.
    pub marker: (u64, Timestamp),
    /// The digest at that marker, once this replica has computed it. Not part of the replicated state.
    pub digest: Option<u128>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyProgress {
    /// The old rows are being deleted. The indexes are clean before this key, or not at all if it is empty.
    Deleting(Vec<u8>),
    Empty,
    /// The rows before `next` have been copied from a snapshot that a node of the other stamp holds.
    Copying {
        snapshot: (NodeId, u64),
        next: Vec<u8>,
    },
    /// The old rows are complete. Their differences from the snapshot are staged up to the name `next`. Requires
    /// [`actors::level::Level::RESYNC`], as does the next variant.
    Staging {
        snapshot: Option<(NodeId, u64)>,
        next: Vec<u8>,
        pages: u64,
    },
    /// All differences are staged, and those before `page` are installed.
    Installing {
        page: u64,
        pages: u64,
        /// See [`crate::replica::CopyPage::is_split`].
        is_split: bool,
    },
}

impl TenantShard {
    /// Whether the rows are those of one position in a replication log.
    pub fn has_complete_rows(&self) -> bool {
        matches!(self.copy, None | Some(CopyProgress::Staging { .. }))
    }
}

impl CopyProgress {
    pub fn is_resync(&self) -> bool {
        matches!(self, Self::Staging { .. } | Self::Installing { .. })
    }
}

/// Consecutive records of a replication log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationPage {
    /// The position of the first record. If it is not the requested one, the records in between are gone.
    pub start: LogPosition,
    pub records: Vec<Bytes>,
}

impl ReplicationPage {
    pub fn bytes(&self) -> usize {
        self.records.iter().map(Bytes::len).sum()
    }

    pub fn end(&self) -> LogPosition {
        LogPosition {
            offset: self.start.offset.saturating_add(self.bytes() as u64),
            ..self.start
        }
    }
}

/// The log positions of a tenant's writes on all stamps, for looking up receipts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiptHistory {
    /// Term, first index and last index, in ascending order.
    spans: Vec<(u64, u64, u64)>,
    /// The epoch that each forced failover started, and the term and index through which earlier writes were recovered.
    failovers: Vec<(u64, (u64, u64))>,
}

impl ReceiptHistory {
    pub fn extend(&mut self, term: u64, first: u64, last: u64) {
        match self.spans.last_mut() {
            Some(span) if span.0 == term => span.2 = span.2.max(last),
            Some(span) if span.0 > term => {}
            _ => self.spans.push((term, first, last)),
        }
        if self.spans.len() > SPANS_MAX {
            self.spans.remove(0);
        }
    }

    pub fn add_failover(&mut self, epoch: u64) {
        self.failovers.push((epoch, (0, 0)));
        if self.failovers.len() > FAILOVERS_MAX {
            self.failovers.remove(0);
        }
    }

    pub fn set_recovered(&mut self, through: (u64, u64)) {
        if let Some((_, recovered)) = self.failovers.last_mut() {
            *recovered = through.max(*recovered);
        }
    }

    /// Like [`Self::set_recovered`], for the failover that ended the epoch of `through`, even if others have followed.
    pub fn set_recovered_in_epoch(&mut self, through: (u64, u64)) {
        let epoch = epoch_of_term(through.0).0;
        if let Some((_, recovered)) = self.failovers.iter_mut().find(|(started, _)| *started > epoch) {
            *recovered = through.max(*recovered);
        }
    }

    /// The term and index of the last write.
    pub fn last(&self) -> (u64, u64) {
        self.spans.last().map_or((0, 0), |span| (span.0, span.2))
    }

    /// `None` if the history says nothing about the position, because it is in `current_epoch` or later.
    pub fn state_of(&self, (term, index): (u64, u64), current_epoch: u64) -> Option<ReceiptState> {
        let epoch = epoch_of_term(term).0;
        if self
            .spans
            .iter()
            .any(|span| span.0 == term && (span.1..=span.2).contains(&index))
        {
            return Some(ReceiptState::Committed);
        }
        if epoch >= current_epoch {
            return None;
        }
        let is_later = |span: &&(u64, u64, u64)| (span.0, span.2) > (term, index);
        let next_epoch = self
            .spans
            .iter()
            .find(is_later)
            .map_or(u64::MAX, |span| epoch_of_term(span.0).0);
        let ended_by = self
            .failovers
            .iter()
            .find(|(started, _)| (epoch + 1..=next_epoch).contains(started));
        Some(match ended_by {
            _ if self.spans.len() == SPANS_MAX && term < self.spans[0].0 => ReceiptState::Unknown,
            Some((_, recovered)) if (term, index) <= *recovered => ReceiptState::Recovered,
            Some(_) => ReceiptState::Unreplicated,
            None => ReceiptState::Absent,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipts_of_earlier_epochs_are_classified() {
        let mut history = ReceiptHistory::default();
        history.extend(3, 10, 20);
        history.add_failover(1);
        history.extend(term_in_epoch(3, 1), 25, 40);
        history.set_recovered((3, 30));
        history.extend(term_in_epoch(9, 2), 5, 6);
        let cases = [
            ((3, 20), Some(ReceiptState::Committed)),
            ((2, 15), Some(ReceiptState::Absent)),
            ((3, 30), Some(ReceiptState::Recovered)),
            ((3, 31), Some(ReceiptState::Unreplicated)),
            ((term_in_epoch(3, 1), 31), Some(ReceiptState::Committed)),
            ((term_in_epoch(3, 1), 41), Some(ReceiptState::Absent)),
            ((term_in_epoch(9, 2), 7), None),
        ];
        for (position, state) in cases {
            assert_eq!(history.state_of(position, 2), state, "{position:?}");
        }
    }
}
