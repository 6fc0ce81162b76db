//! Whether a chain is what it was: every record hashed again, one after another.
//!
//! Pure, and trusts nothing that it is given but what the caller remembered.

use std::fmt;

use super::{AuditChainHead, AuditHash, AuditRecord, ChainId, GENESIS};

/// A record as somebody hands it over: with its hash, and with that of the record before it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HashedAuditRecord {
    pub record: AuditRecord,
    pub before: AuditHash,
    pub hash: AuditHash,
}

/// What is wrong with a chain, by the first record of which that can be said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainViolation {
    pub chain: ChainId,
    pub seq: u64,
    pub kind: ChainViolationKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChainViolationKind {
    /// Its hash is not the hash of what it says.
    Edited,
    /// It, and those up to this one, are not there.
    Dropped { through: u64 },
    /// Another one, of this seq, stands in its place; it comes later.
    Reordered { found: u64 },
    /// It stands there a second time, or where the chain had passed it.
    Repeated,
    /// It was not made after the record that stands before it: that one, or this one, was written
    /// anew with a hash to match.
    Rewritten,
    /// The chain ends with it, and should go on up to this one.
    Truncated { last: u64 },
    /// The chain goes on behind what its head says.
    PastHead,
    /// Its hash is another one than was remembered, or than the head says.
    CheckpointMismatch,
    /// It is the first one there, and what was remembered ends too far before it to be compared.
    CheckpointTooOld { checkpoint: u64 },
}

impl fmt::Display for ChainViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { chain, seq, kind } = self;
        write!(f, "record {chain}:{seq} ")?;
        match kind {
            ChainViolationKind::Edited => write!(f, "was edited: its hash is not that of what it says"),
            ChainViolationKind::Dropped { through } if through == seq => write!(f, "was dropped"),
            ChainViolationKind::Dropped { through } => write!(f, "was dropped, and so were those up to {through}"),
            ChainViolationKind::Reordered { found } => write!(f, "was moved: in its place stands {found}"),
            ChainViolationKind::Repeated => write!(f, "was moved or repeated: the chain had passed it"),
            ChainViolationKind::Rewritten => write!(
                f,
                "does not follow from the one before it: one of the two was written anew"
            ),
            ChainViolationKind::Truncated { last } => {
                write!(f, "is the last one there, and the chain went on up to {last}")
            }
            ChainViolationKind::PastHead => write!(f, "stands behind the end of its chain"),
            ChainViolationKind::CheckpointMismatch => {
                write!(f, "is another one than was remembered: the chain was written anew")
            }
            ChainViolationKind::CheckpointTooOld { checkpoint } => write!(
                f,
                "is the first one there, and the last one remembered is {checkpoint}: either those between were too \
                 old to be kept, or the chain was written anew"
            ),
        }
    }
}

/// Checks one chain, record by record. At the end ask [`Self::finish`].
pub struct AuditChainVerifier {
    chain: ChainId,
    head: AuditChainHead,
    next: u64,
    before: AuditHash,
    /// Seqs that were passed over, in case they come later.
    missing: Option<(u64, u64)>,
    violation: Option<ChainViolation>,
    /// (seq, hash) that the chain must go through.
    checkpoints: Vec<(u64, AuditHash)>,
}

impl AuditChainVerifier {
    /// `head` is what is said of the chain; `remembered` is what is known of it from before.
    pub fn new(chain: ChainId, head: AuditChainHead, checkpoints: Vec<(u64, AuditHash)>) -> Self {
        let mut verifier = Self {
            chain,
            head,
            next: head.first,
            before: head.anchor,
            missing: None,
            violation: None,
            checkpoints,
        };
        if head.first == 1 && head.anchor != GENESIS {
            verifier.fail(1, ChainViolationKind::Rewritten);
        }
        verifier.verify_checkpoint(head.first.saturating_sub(1), head.anchor);
        verifier
    }

    /// The next record, in the order in which they were given.
    pub fn verify_next(&mut self, entry: &HashedAuditRecord) {
        let seq = entry.record.seq;
        if let Some((from, through)) = self.missing {
            // What was missing comes after all: it was moved, not dropped.
            let moved = (from..=through).contains(&seq);
            if let (true, Some(violation)) = (moved, &mut self.violation) {
                if let ChainViolationKind::Dropped { through } = violation.kind {
                    violation.kind = ChainViolationKind::Reordered { found: through + 1 };
                }
            }
            return;
        }
        if self.violation.is_some() {
            return;
        }
        if entry.record.hash(self.chain, &entry.before) != entry.hash {
            // A changed seq would look like a hole.
            let is_in_position = entry.before == self.before;
            return self.fail(if is_in_position { self.next } else { seq }, ChainViolationKind::Edited);
        }
        if seq > self.next {
            self.missing = Some((self.next, seq - 1));
            return self.fail(self.next, ChainViolationKind::Dropped { through: seq - 1 });
        }
        if seq < self.next {
            return self.fail(seq, ChainViolationKind::Repeated);
        }
        if entry.before != self.before {
            return self.fail(seq, ChainViolationKind::Rewritten);
        }
        if seq > self.head.last {
            return self.fail(seq, ChainViolationKind::PastHead);
        }
        self.verify_checkpoint(seq, entry.hash);
        (self.next, self.before) = (seq + 1, entry.hash);
    }

    fn verify_checkpoint(&mut self, seq: u64, hash: AuditHash) {
        let known = self.checkpoints.iter().find(|(known, _)| *known == seq);
        if known.is_some_and(|(_, known)| *known != hash) {
            self.fail(seq, ChainViolationKind::CheckpointMismatch);
        }
    }

    fn fail(&mut self, seq: u64, kind: ChainViolationKind) {
        let chain = self.chain;
        self.violation.get_or_insert(ChainViolation { chain, seq, kind });
    }

    /// # Errors
    /// The first thing that is wrong.
    pub fn finish(mut self) -> Result<(), ChainViolation> {
        let last = self.next.saturating_sub(1);
        if self.violation.is_none() && last < self.head.last {
            let through = self.head.last;
            self.fail(last, ChainViolationKind::Truncated { last: through });
        }
        if self.before != self.head.hash {
            self.fail(last, ChainViolationKind::CheckpointMismatch);
        }
        let newest = self.checkpoints.iter().map(|(seq, _)| *seq).max().unwrap_or(0);
        if newest > last {
            self.fail(last, ChainViolationKind::Truncated { last: newest });
        }
        if newest > 0 && newest.saturating_add(1) < self.head.first {
            self.fail(
                self.head.first,
                ChainViolationKind::CheckpointTooOld { checkpoint: newest },
            );
        }
        self.violation.map_or(Ok(()), Err)
    }
}
