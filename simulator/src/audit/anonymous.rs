//! Matches stored messages that have no message ID to sent messages: by the sequence number in the receipt, or by
//! content if there is no receipt.

use std::collections::{BTreeMap, BTreeSet};

use super::ledger::{LedgerMessage, ACKED, HAS_ID, NEVER_SENT, RESENT, UNKNOWN};

/// The origin of a stored message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredMessageOrigin {
    /// The message at this index of the ledger.
    Sent(usize),
    /// A duplicate of a sent message.
    Duplicate,
    /// A message from another run or sender.
    Other,
}

/// Kinds of candidates for a content match, most likely first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CandidateKind {
    Acked,
    Unanswered,
    /// A second copy of a message that was resent.
    Copy,
    Refused,
}

#[derive(Debug, Default)]
pub struct AnonymousMatcher {
    /// Ledger index and digest, by the sequence number in the receipt.
    by_seq: BTreeMap<u64, (u32, u32)>,
    /// Candidates by digest. Every digest has an entry, but messages with a receipt are not candidates.
    by_content: BTreeMap<u32, BTreeSet<(CandidateKind, u32)>>,
}

impl AnonymousMatcher {
    pub fn new(messages: &[LedgerMessage]) -> Self {
        let mut matcher = Self::default();
        for (index, message) in (0..).zip(messages) {
            if message.has_flag(HAS_ID) || message.has_flag(NEVER_SENT) {
                continue;
            }
            let kind = if message.has_flag(ACKED) {
                CandidateKind::Acked
            } else if message.has_flag(UNKNOWN) {
                CandidateKind::Unanswered
            } else {
                CandidateKind::Refused
            };
            let candidates = matcher.by_content.entry(message.digest).or_default();
            if message.seq == 0 {
                candidates.insert((kind, index));
            } else {
                matcher.by_seq.insert(message.seq, (index, message.digest));
            }
            if message.has_flag(RESENT) && kind != CandidateKind::Refused {
                candidates.insert((CandidateKind::Copy, index));
            }
        }
        matcher
    }

    /// Matches the stored message at `seq`. Each candidate matches at most once. `is_earlier` means that the message
    /// was stored before the run.
    pub fn take(&mut self, seq: u64, content: u32, is_earlier: bool) -> StoredMessageOrigin {
        let by_receipt = self.by_seq.get(&seq);
        if let Some((index, _)) = by_receipt.filter(|(_, digest)| *digest == content) {
            return StoredMessageOrigin::Sent(*index as usize);
        }
        let candidates = self.by_content.get_mut(&content);
        match candidates.filter(|_| !is_earlier).map(BTreeSet::pop_first) {
            None => StoredMessageOrigin::Other,
            Some(None | Some((CandidateKind::Copy, _))) => StoredMessageOrigin::Duplicate,
            Some(Some((_, index))) => StoredMessageOrigin::Sent(index as usize),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::ledger::REFUSED;
    use super::*;

    /// A message with digest `content` whose receipt has sequence number `seq`.
    fn sent(content: u32, seq: u64, flags: u8) -> LedgerMessage {
        LedgerMessage {
            n: 0,
            run: 1,
            digest: content,
            seq,
            at_us: 0,
            index: 0,
            term: 0,
            shard: 0,
            code: 0,
            flags,
        }
    }

    /// Each case lists the sent messages, the stored messages (sequence number, content, stored before the run) and the
    /// expected origins.
    #[test]
    fn matches_by_receipt_then_by_content() {
        use StoredMessageOrigin::{Duplicate, Other, Sent};
        type Row<'a> = (
            &'a str,
            &'a [LedgerMessage],
            &'a [(u64, u32, bool)],
            &'a [StoredMessageOrigin],
        );
        let rows: [Row<'_>; 7] = [
            (
                "same scenario run twice",
                &[sent(7, 3, ACKED), sent(8, 4, ACKED)],
                &[(1, 7, false), (2, 8, false), (3, 7, false), (4, 8, false)],
                &[Duplicate, Duplicate, Sent(0), Sent(1)],
            ),
            (
                "same scenario run twice, without receipts",
                &[sent(7, 0, ACKED), sent(8, 0, ACKED)],
                &[(1, 7, true), (2, 8, true), (3, 7, false)],
                &[Other, Other, Sent(0)],
            ),
            (
                "identical payloads, one rejected",
                &[sent(7, 0, REFUSED), sent(7, 0, UNKNOWN), sent(7, 0, ACKED)],
                &[(1, 7, false), (2, 7, false), (3, 7, false)],
                &[Sent(2), Sent(1), Sent(0)],
            ),
            (
                "one rejected, an identical one sent twice",
                &[sent(7, 0, REFUSED), sent(7, 2, ACKED | RESENT)],
                &[(1, 7, false), (2, 7, false), (3, 7, false)],
                &[Duplicate, Sent(1), Sent(0)],
            ),
            ("altered", &[sent(7, 1, ACKED)], &[(1, 9, false)], &[Other]),
            (
                "sequence number differs from the receipt",
                &[sent(7, 1, ACKED)],
                &[(2, 7, false)],
                &[Duplicate],
            ),
            (
                "message with an ID, and message never sent",
                &[sent(7, 0, ACKED | HAS_ID), sent(8, 0, NEVER_SENT)],
                &[(1, 7, false), (2, 8, false)],
                &[Other, Other],
            ),
        ];
        for (name, messages, stored, expected) in rows {
            let mut matcher = AnonymousMatcher::new(messages);
            let take = |(seq, content, is_earlier): &(u64, u32, bool)| matcher.take(*seq, *content, *is_earlier);
            assert_eq!(stored.iter().map(take).collect::<Vec<_>>(), expected, "{name}");
        }
    }
}
