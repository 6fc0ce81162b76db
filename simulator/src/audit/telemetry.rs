//! Telemetry checker: compares the messages that one subject sent with the stored messages, page by page.

use super::anonymous::{AnonymousMatcher, StoredMessageOrigin};
use super::decoding::ReadBackDecoding;
use super::findings::{AuditFindings, AuditInvariant, AuditViolation};
use super::ledger::{
    LedgerMessage, SubjectLedger, ACKED, ACKED_OUT_OF_ORDER, NEVER_SENT, QOS0, REFUSED, RESENT, UNKNOWN,
};
use super::restored::{age_of_lost, RestoreEvent, RestoreLoss, SequenceEras};

/// One stored message, as read back.
#[derive(Clone, Debug, PartialEq)]
pub struct ReadBackMessage {
    pub seq: u64,
    pub message_id: Option<String>,
    /// [`crate::history::digest`] of the body.
    pub digest: u32,
    /// The message was stored before the run started, by a node's clock. `false` if unknown.
    pub is_earlier: bool,
    /// The message was definitely stored during the run.
    pub is_during_run: bool,
    /// `None` for plain JSON.
    pub decoding: Option<ReadBackDecoding>,
}

/// Checks one subject. Pass it the stored messages in `seq` order, then call `finish`.
pub struct TelemetryChecker<'a> {
    device: &'a str,
    ledger: &'a SubjectLedger,
    /// The runs in this history. Messages of other runs are not checked.
    runs: &'a [u32],
    /// The history was closed cleanly, so it contains every sent message.
    is_complete: bool,
    /// Stored sequence number of each ledger message; 0 if not found yet.
    stored_seqs: Vec<u64>,
    anonymous: AnonymousMatcher,
    /// Ledger index of the latest message found so far.
    highest: Option<usize>,
    next_seq: u64,
    first_seq: u64,
    /// A message of this run was found, so no later `seq` predates the run, regardless of node clocks.
    found_run_message: bool,
    /// A message from before the run is retained, so retention removed none of this run's messages.
    retains_earlier_message: bool,
    restored: &'a [RestoreEvent],
    eras: SequenceEras,
    /// In real µs.
    phase_starts_us: &'a [u64],
    encoded_types: &'a [Option<&'a str>],
    /// QoS 0 messages that retention may have removed.
    expired_qos0: u64,
    /// The subject publishes with QoS 2, so messages without an ID must not be duplicated either.
    is_exactly_once: bool,
    pub findings: AuditFindings,
}

impl<'a> TelemetryChecker<'a> {
    /// `first_seq` comes from the device's registration; retention removed all earlier messages.
    pub fn new(device: &'a str, ledger: &'a SubjectLedger, runs: &'a [u32], is_complete: bool, first_seq: u64) -> Self {
        Self {
            device,
            ledger,
            runs,
            is_complete,
            stored_seqs: vec![0; ledger.messages.len()],
            anonymous: AnonymousMatcher::new(&ledger.messages),
            highest: None,
            next_seq: first_seq,
            first_seq,
            found_run_message: false,
            retains_earlier_message: false,
            restored: &[],
            eras: SequenceEras::default(),
            phase_starts_us: &[],
            encoded_types: &[],
            expired_qos0: 0,
            is_exactly_once: false,
            findings: AuditFindings::default(),
        }
    }

    /// Sets the restores that occurred during the run.
    pub fn restored(mut self, restored: &'a [RestoreEvent]) -> Self {
        self.restored = restored;
        self
    }

    /// Sets the start times of the phases, by which QoS 0 messages are counted.
    pub fn phases(mut self, starts_us: &'a [u64]) -> Self {
        self.phase_starts_us = starts_us;
        self
    }

    /// Sets the content type of each stream whose messages the cluster is expected to decode.
    pub fn encoded(mut self, content_types: &'a [Option<&'a str>]) -> Self {
        self.encoded_types = content_types;
        self
    }

    /// Sets whether the subject publishes with QoS 2.
    pub fn exactly_once(mut self, is_exactly_once: bool) -> Self {
        self.is_exactly_once = is_exactly_once;
        self
    }

    pub fn stored(&mut self, stored: &ReadBackMessage) {
        self.findings.stored += 1;
        let last = self.next_seq - 1;
        if stored.seq != self.next_seq && !self.eras.try_start(stored.seq, last, self.restored.len()) {
            let description = format!("found seq {}, expected {}", stored.seq, self.next_seq);
            self.record_violation(AuditInvariant::SeqGapFree, 0, stored.seq, None, description);
        }
        self.next_seq = stored.seq + 1;
        let is_earlier = stored.is_earlier && !self.found_run_message;
        match stored.message_id.as_deref().and_then(parse_id) {
            Some((run, n)) if self.runs.contains(&run) => self.check_own_message(stored, run, n),
            Some(_) => return self.count_foreign_message(is_earlier, stored),
            None => match self.anonymous.take(stored.seq, stored.digest, is_earlier) {
                StoredMessageOrigin::Sent(index) => {
                    self.stored_seqs[index] = stored.seq;
                    self.found_run_message = true;
                }
                // An incomplete history may lack a later message with the same content.
                StoredMessageOrigin::Duplicate if self.is_exactly_once && self.is_complete => {
                    let description = format!("a QoS 2 message is stored again, with seq {}", stored.seq);
                    self.record_violation(AuditInvariant::StoredOnce, 0, stored.seq, None, description);
                }
                StoredMessageOrigin::Duplicate => self.findings.duplicates_without_ids += 1,
                StoredMessageOrigin::Other => return self.count_foreign_message(is_earlier, stored),
            },
        }
        if let Some(outcome) = &stored.decoding {
            self.findings.decoding.record(outcome, self.encoded_types);
        }
    }

    fn count_foreign_message(&mut self, is_earlier: bool, stored: &ReadBackMessage) {
        self.findings.others += 1;
        self.findings.stored_during_run += u64::from(stored.is_during_run);
        self.retains_earlier_message |= is_earlier;
    }

    fn check_own_message(&mut self, stored: &ReadBackMessage, run: u32, n: u64) {
        self.found_run_message = true;
        let found = self
            .ledger
            .messages
            .binary_search_by_key(&(run, n), |message| (message.run, message.n));
        let Ok(index) = found else {
            if self.is_complete {
                let description = format!("message {n} is stored with seq {} but was never sent", stored.seq);
                self.record_violation(AuditInvariant::NothingInvented, n, stored.seq, None, description);
            } else {
                self.findings.unrecorded += 1;
            }
            return;
        };
        let message = self.ledger.messages[index];
        if message.has_flag(NEVER_SENT) {
            let description = format!(
                "message {n} is stored with seq {} but was dropped before it was sent",
                stored.seq
            );
            self.record_violation(
                AuditInvariant::NothingInvented,
                n,
                stored.seq,
                Some(&message),
                description,
            );
        }
        if message.digest != stored.digest {
            let description = format!("message {n} was altered (seq {})", stored.seq);
            self.record_violation(
                AuditInvariant::PayloadIntact,
                n,
                stored.seq,
                Some(&message),
                description,
            );
        }
        self.check_position(index, stored, &message);
    }

    fn check_position(&mut self, index: usize, stored: &ReadBackMessage, message: &LedgerMessage) {
        let stored_seq = self.stored_seqs[index];
        if stored_seq != 0 {
            let description = format!(
                "message {} is stored twice, with seq {stored_seq} and {}",
                message.n, stored.seq
            );
            self.record_violation(
                AuditInvariant::StoredOnce,
                message.n,
                stored.seq,
                Some(message),
                description,
            );
            return; // do not also report a duplicate as out of order
        }
        self.stored_seqs[index] = stored.seq;
        // The ledger is sorted by run ID, which is random, so a resumed run can precede the original one in it.
        let order = |index: usize| {
            let run = self.ledger.messages[index].run;
            (self.runs.iter().position(|known| *known == run), index)
        };
        match self.highest {
            Some(highest) if order(index) < order(highest) => {
                let later = self.ledger.messages[highest];
                let description = format!("message {} is stored after {} (seq {})", message.n, later.n, stored.seq);
                self.record_violation(
                    AuditInvariant::InOrder,
                    message.n,
                    stored.seq,
                    Some(message),
                    description,
                );
            }
            _ => self.highest = Some(index),
        }
    }

    /// Finishes the check after the last stored message and reports the missing messages.
    pub fn finish(mut self) -> AuditFindings {
        self.eras.end(self.next_seq - 1);
        let first_found = self.stored_seqs.iter().position(|stored_seq| *stored_seq != 0);
        for index in 0..self.ledger.messages.len() {
            let message = self.ledger.messages[index];
            let stored_seq = self.stored_seqs[index];
            let is_before = first_found.is_none_or(|first| index < first);
            if message.has_flag(ACKED) {
                self.check_acked(&message, stored_seq, is_before);
            } else if message.has_flag(UNKNOWN) {
                if message.has_flag(QOS0) {
                    self.count_qos0(&message, stored_seq != 0, is_before);
                }
                match stored_seq {
                    0 => self.findings.unknown_absent += 1,
                    _ => self.findings.unknown_stored += 1,
                }
            } else if message.has_flag(REFUSED)
                && !message.has_flag(RESENT)
                && stored_seq != 0
                && guarantees_not_stored(message.code)
            {
                let description = format!(
                    "message {} was rejected with {:#04x} but is stored with seq {stored_seq}",
                    message.n, message.code
                );
                self.record_violation(
                    AuditInvariant::RefusedAbsent,
                    message.n,
                    stored_seq,
                    Some(&message),
                    description,
                );
            }
            if message.has_flag(ACKED_OUT_OF_ORDER) {
                let description = format!(
                    "the acknowledgement of message {} arrived before that of an earlier message",
                    message.n
                );
                self.record_violation(
                    AuditInvariant::AcksInOrder,
                    message.n,
                    message.seq,
                    Some(&message),
                    description,
                );
            }
        }
        self.findings.subjects = 1;
        self.findings.operations = self.ledger.operations;
        self.findings
    }

    /// `is_before` means that no message sent up to and including this one is stored.
    fn check_acked(&mut self, message: &LedgerMessage, stored_seq: u64, is_before: bool) {
        self.findings.acked += 1;
        if stored_seq == 0 {
            if let Some(age_us) = age_of_lost(self.restored, message.at_us) {
                return self.count_lost(message, age_us);
            }
            let has_expired = match message.seq {
                // A restore renumbers the messages, and retention has not had time to run.
                _ if !self.restored.is_empty() => false,
                0 => is_before && self.may_have_expired(),
                seq => seq < self.first_seq,
            };
            if has_expired {
                self.findings.expired += 1;
                return;
            }
            let seq = match message.seq {
                0 => String::new(),
                seq => format!(" (seq {seq})"),
            };
            let description = format!("message {}{seq} was acknowledged but is not stored", message.n);
            self.record_violation(
                AuditInvariant::AckedSurvive,
                message.n,
                message.seq,
                Some(message),
                description,
            );
        } else if message.seq != 0 && message.seq != stored_seq {
            let description = format!(
                "message {} has seq {stored_seq}, but its receipt has seq {}",
                message.n, message.seq
            );
            self.record_violation(
                AuditInvariant::ReceiptsTrue,
                message.n,
                stored_seq,
                Some(message),
                description,
            );
        }
    }

    fn count_qos0(&mut self, message: &LedgerMessage, is_stored: bool, is_before: bool) {
        if is_before && self.may_have_expired() {
            self.expired_qos0 += 1;
            return;
        }
        let started = self
            .phase_starts_us
            .partition_point(|start_us| *start_us <= message.at_us);
        self.findings.qos0.record(started.saturating_sub(1), is_stored);
    }

    /// Whether retention may have removed another message without a receipt. The oldest messages expire first, and no
    /// more can expire than were removed.
    fn may_have_expired(&self) -> bool {
        !self.retains_earlier_message && self.findings.expired + self.expired_qos0 < self.first_seq - 1
    }

    /// Counts a message lost in a restore and checks that its sequence number was not reused.
    fn count_lost(&mut self, message: &LedgerMessage, age_us: u64) {
        if message.seq != 0 && self.eras.contains(message.seq) {
            let description = format!(
                "message {} was lost in a restore, and its seq {} was reused for another message",
                message.n, message.seq
            );
            return self.record_violation(
                AuditInvariant::ReceiptsTrue,
                message.n,
                message.seq,
                Some(message),
                description,
            );
        }
        self.findings.lost.add(RestoreLoss {
            messages: 1,
            oldest_us: age_us,
            ..RestoreLoss::default()
        });
    }

    fn record_violation(
        &mut self,
        fact: AuditInvariant,
        n: u64,
        seq: u64,
        message: Option<&LedgerMessage>,
        description: String,
    ) {
        self.findings.record_violation(AuditViolation {
            fact,
            device: self.device.to_owned(),
            n,
            seq,
            at_us: message.map_or(0, |message| message.at_us),
            receipt: message.and_then(LedgerMessage::receipt),
            what: description,
        });
    }
}

/// Parses a simulator message ID into run and message number.
fn parse_id(id: &str) -> Option<(u32, u64)> {
    let (run, n) = id.split_once('-')?;
    Some((run.parse().ok()?, n.parse().ok()?))
}

/// Whether a rejection code guarantees that nothing was stored.
fn guarantees_not_stored(code: u16) -> bool {
    matches!(code, 0x97 | 429 | 503)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{HistoryOp, HistoryRecord, SimOpKind};

    #[test]
    fn a_duplicate_without_an_id_is_a_violation_only_with_qos_2() {
        let mut ledger = SubjectLedger::default();
        ledger.add(&HistoryRecord::Op(HistoryOp::new(0, SimOpKind::Telemetry, 1)), 9);
        ledger.sort_and_merge();
        for (is_exactly_once, expected) in [(false, 0), (true, 1)] {
            let mut checker = TelemetryChecker::new("d", &ledger, &[9], true, 1).exactly_once(is_exactly_once);
            for seq in [1, 2] {
                checker.stored(&ReadBackMessage {
                    seq,
                    message_id: None,
                    digest: ledger.messages[0].digest,
                    is_earlier: false,
                    is_during_run: true,
                    decoding: None,
                });
            }
            assert_eq!(checker.finish().count(AuditInvariant::StoredOnce), expected);
        }
    }

    #[test]
    fn a_resumed_run_follows_the_original_whatever_its_id() {
        let (runs, mut ledger) = ([9, 2], SubjectLedger::default());
        for run in runs {
            let mut op = HistoryOp::new(0, SimOpKind::Telemetry, 1);
            op.has_id = true;
            ledger.add(&HistoryRecord::Op(op), run);
        }
        ledger.sort_and_merge();
        for (stored, expected) in [(["9-1", "2-1"], 0), (["2-1", "9-1"], 1)] {
            let mut checker = TelemetryChecker::new("d", &ledger, &runs, true, 1);
            for (seq, id) in (1..).zip(stored) {
                checker.stored(&ReadBackMessage {
                    seq,
                    message_id: Some(id.to_owned()),
                    digest: 0,
                    is_earlier: false,
                    is_during_run: true,
                    decoding: None,
                });
            }
            assert_eq!(checker.finish().count(AuditInvariant::InOrder), expected);
        }
    }
}
