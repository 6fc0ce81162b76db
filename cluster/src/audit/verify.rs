//! Verifies an audit chain by recomputing the hash of every record in order.
//!
//! The verifier is pure and trusts only the checkpoints that the caller saved earlier.

use std::collections::BTreeMap;
use std::fmt;

use super::redaction::attestation_seq;
use super::{AuditChainHead, AuditHash, AuditRecord, ChainId, GENESIS};

/// A record to verify, with its claimed hash and the claimed hash of its predecessor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HashedAuditRecord {
    pub record: AuditRecord,
    pub before: AuditHash,
    pub hash: AuditHash,
}

/// The first violation found in a chain, and the record at which it was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainViolation {
    pub chain: ChainId,
    pub seq: u64,
    pub kind: ChainViolationKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChainViolationKind {
    /// The record's hash does not match its content.
    Edited,
    /// This record and those up to `through` are missing.
    Dropped { through: u64 },
    /// The record `found` is in this record's position, and this record appears later.
    Reordered { found: u64 },
    /// The record appears twice, or after a record with a higher seq.
    Repeated,
    /// The record does not link to its predecessor: one of the two was rewritten with a matching hash.
    Rewritten,
    /// The chain ends at this record but should continue up to `last`.
    Truncated { last: u64 },
    /// The chain continues past the end recorded in its head.
    PastHead,
    /// The record's hash differs from a checkpoint or from the head.
    CheckpointMismatch,
    /// This is the first available record, and the newest checkpoint is too far before it to be compared.
    CheckpointTooOld { checkpoint: u64 },
}

impl fmt::Display for ChainViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { chain, seq, kind } = self;
        write!(f, "record {chain}:{seq} ")?;
        match kind {
            ChainViolationKind::Edited => write!(f, "was edited: its hash does not match its content"),
            ChainViolationKind::Dropped { through } if through == seq => write!(f, "was dropped"),
            ChainViolationKind::Dropped { through } => write!(f, "was dropped, along with the records up to {through}"),
            ChainViolationKind::Reordered { found } => write!(f, "was moved: record {found} is in its position"),
            ChainViolationKind::Repeated => write!(f, "was moved or repeated: it appears after a later record"),
            ChainViolationKind::Rewritten => {
                write!(f, "does not link to the previous record: one of the two was rewritten")
            }
            ChainViolationKind::Truncated { last } => write!(
                f,
                "is the last available record, but the chain should continue up to {last}"
            ),
            ChainViolationKind::PastHead => write!(f, "is past the recorded end of its chain"),
            ChainViolationKind::CheckpointMismatch => {
                write!(f, "does not match the saved hash: the chain was rewritten")
            }
            ChainViolationKind::CheckpointTooOld { checkpoint } => write!(
                f,
                "is the first available record, but the last saved hash is for record {checkpoint}: either the \
                 records between them expired, or the chain was rewritten"
            ),
        }
    }
}

/// Verifies one chain record by record. Call [`Self::finish`] for the result.
pub struct AuditChainVerifier {
    chain: ChainId,
    head: AuditChainHead,
    next: u64,
    before: AuditHash,
    /// Range of skipped seqs, in case they appear later.
    missing: Option<(u64, u64)>,
    violation: Option<ChainViolation>,
    /// Known (seq, hash) pairs that the chain must contain.
    checkpoints: Vec<(u64, AuditHash)>,
    /// The seqs and digests of redacted records, by the seq of the attestation that must list them.
    unattested: BTreeMap<u64, Vec<(u64, String)>>,
}

impl AuditChainVerifier {
    /// `head` is the untrusted head of the chain; `checkpoints` are trusted hashes saved earlier.
    pub fn new(chain: ChainId, head: AuditChainHead, checkpoints: Vec<(u64, AuditHash)>) -> Self {
        let mut verifier = Self {
            chain,
            head,
            next: head.first,
            before: head.anchor,
            missing: None,
            violation: None,
            checkpoints,
            unattested: BTreeMap::new(),
        };
        if head.first == 1 && head.anchor != GENESIS {
            verifier.fail(1, ChainViolationKind::Rewritten);
        }
        verifier.verify_checkpoint(head.first.saturating_sub(1), head.anchor);
        verifier
    }

    /// Verifies the next record in the order received.
    pub fn verify_next(&mut self, entry: &HashedAuditRecord) {
        let seq = entry.record.seq;
        if let Some((from, through)) = self.missing {
            // A missing record appeared later, so it was moved, not dropped.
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
        if entry.record.hash(self.chain, &entry.before) != entry.hash && !self.defer_to_attestation(entry) {
            // An edited seq would otherwise look like a gap.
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
        if let Some(redacted) = self.unattested.remove(&seq) {
            let digests = entry.record.attested_digests();
            if let Some((seq, _)) = redacted.iter().find(|(seq, digest)| digests.get(seq) != Some(digest)) {
                return self.fail(*seq, ChainViolationKind::Edited);
            }
        }
        self.verify_checkpoint(seq, entry.hash);
        (self.next, self.before) = (seq + 1, entry.hash);
    }

    /// Returns whether the record is redacted, so that a later record of this chain decides whether it is intact.
    fn defer_to_attestation(&mut self, HashedAuditRecord { record, before, hash }: &HashedAuditRecord) -> bool {
        let attestation = attestation_seq(&record.object).filter(|seq| record.seq < *seq && *seq <= self.head.last);
        let Some(attestation) = attestation.filter(|_| record.before.is_empty() && record.after.is_empty()) else {
            return false;
        };
        let digest = record.redacted_digest(self.chain, before, hash);
        self.unattested
            .entry(attestation)
            .or_default()
            .push((record.seq, digest));
        true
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
