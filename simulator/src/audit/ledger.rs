//! The history of one subject, in the form that the audit checkers use.

use crate::history::{
    ConnectionEventKind, ConnectionEventRecord, HistoryOp, HistoryRecord, ReceiptPosition, SimOpKind, SimOpOutcome,
};

pub const ACKED: u8 = 1;
pub const UNKNOWN: u8 = 2;
pub const REFUSED: u8 = 4;
pub const HAS_ID: u8 = 8;
pub const RESENT: u8 = 16;
pub const ACKED_OUT_OF_ORDER: u8 = 32;
pub const NEVER_SENT: u8 = 64;
pub const QOS0: u8 = 128;

/// A telemetry message, 56 bytes.
#[derive(Clone, Copy, Debug)]
pub struct LedgerMessage {
    pub n: u64,
    pub run: u32,
    pub digest: u32,
    /// Sequence number from the receipt; 0 if there is no receipt.
    pub seq: u64,
    pub at_us: u64,
    pub index: u64,
    pub term: u32,
    pub shard: u16,
    /// Rejection code.
    pub code: u16,
    pub flags: u8,
}

impl LedgerMessage {
    pub fn has_flag(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    pub fn receipt(&self) -> Option<String> {
        (self.index != 0).then(|| format!("{}-{}-{}-{}", self.shard, self.term, self.index, self.seq))
    }
}

/// A read or write that returned a version of a twin section.
#[derive(Clone, Copy, Debug)]
pub struct TwinOp {
    pub kind: SimOpKind,
    pub n: u64,
    pub run: u32,
    pub begin_us: u64,
    pub end_us: u64,
    pub outcome: SimOpOutcome,
    pub version: u64,
}

#[derive(Clone, Debug, Default)]
pub struct SubjectLedger {
    /// Sorted by run and message number.
    pub messages: Vec<LedgerMessage>,
    pub desired: Vec<TwinOp>,
    pub reported: Vec<TwinOp>,
    /// The highest desired version that the device observed.
    pub seen_version: u64,
    /// Start of the connection that is open at the end of the history; `None` if the device is disconnected.
    pub connected_since_us: Option<u64>,
    pub operations: u64,
}

impl SubjectLedger {
    pub fn add(&mut self, record: &HistoryRecord, run: u32) {
        match record {
            HistoryRecord::ConnectionEvent(note) => self.note(note),
            HistoryRecord::Op(op) => {
                self.operations += 1;
                self.op(op, run);
            }
        }
    }

    fn note(&mut self, note: &ConnectionEventRecord) {
        self.connected_since_us = match note.kind {
            ConnectionEventKind::Connected => Some(note.at_us),
            ConnectionEventKind::Lost | ConnectionEventKind::Left | ConnectionEventKind::ConnectFailed => None,
            ConnectionEventKind::RivalAsked | ConnectionEventKind::RivalConnected => return,
        };
    }

    fn op(&mut self, op: &HistoryOp, run: u32) {
        match op.kind {
            SimOpKind::Telemetry | SimOpKind::Repeat => self.messages.push(message(op, run)),
            SimOpKind::Report => self.reported.push(twin(op, run, op.version)),
            SimOpKind::DesiredWrite => self.desired.push(twin(op, run, op.version)),
            SimOpKind::DeviceRead | SimOpKind::OperatorRead => {
                if op.outcome == SimOpOutcome::Ok {
                    self.desired.push(twin(op, run, op.version));
                    self.reported.push(twin(op, run, op.other));
                }
            }
            SimOpKind::DesiredSeen => self.seen_version = self.seen_version.max(op.version),
            SimOpKind::Method | SimOpKind::Message | SimOpKind::Called => {}
        }
    }

    /// The lowest acknowledged sequence number. `None` if any is unknown, as with MQTT 3.1.1, which has no receipts.
    pub fn first_seq(&self) -> Option<u64> {
        let acked = self.messages.iter().filter(|message| message.has_flag(ACKED));
        acked.map(|message| message.seq).min().filter(|seq| *seq > 0)
    }

    /// Sorts the messages and merges each with its repeats. An acknowledged repeat counts as an acknowledgement of the
    /// original.
    pub fn sort_and_merge(&mut self) {
        self.messages.sort_by_key(|message| (message.run, message.n));
        let mut merged: Vec<LedgerMessage> = Vec::with_capacity(self.messages.len());
        for message in self.messages.drain(..) {
            match merged.last_mut() {
                Some(last) if last.run == message.run && last.n == message.n => merge(last, &message),
                _ => merged.push(message),
            }
        }
        self.messages = merged;
    }
}

fn merge(into: &mut LedgerMessage, other: &LedgerMessage) {
    let refused_both = into.has_flag(REFUSED) && other.has_flag(REFUSED);
    if other.has_flag(ACKED) && !into.has_flag(ACKED) {
        let flags = into.flags;
        *into = *other;
        into.flags |= flags;
    }
    into.flags |= other.flags | RESENT;
    if into.has_flag(ACKED) {
        into.flags &= !(UNKNOWN | REFUSED);
    } else if !refused_both {
        // Either attempt may have been stored.
        into.flags = (into.flags | UNKNOWN) & !REFUSED;
    }
}

fn message(op: &HistoryOp, run: u32) -> LedgerMessage {
    let ReceiptPosition { shard, term, index } = op.position.unwrap_or_default();
    let (outcome, code) = match op.outcome {
        SimOpOutcome::Ok => (ACKED, 0),
        SimOpOutcome::Refused(code) => (REFUSED, code),
        SimOpOutcome::Unknown => (UNKNOWN, 0),
        SimOpOutcome::Dropped => (NEVER_SENT, 0),
    };
    let flag = |is: bool, flag: u8| if is { flag } else { 0 };
    LedgerMessage {
        n: op.n,
        run,
        digest: op.digest,
        seq: op.version,
        at_us: op.done_us,
        index,
        term: u32::try_from(term).unwrap_or(u32::MAX),
        shard,
        code,
        flags: outcome
            | flag(op.has_id, HAS_ID)
            | flag(op.unconfirmed, QOS0)
            | flag(op.sends > 1, RESENT)
            | flag(op.acked_out_of_order, ACKED_OUT_OF_ORDER),
    }
}

fn twin(op: &HistoryOp, run: u32, version: u64) -> TwinOp {
    TwinOp {
        kind: op.kind,
        n: op.n,
        run,
        begin_us: op.sent_us,
        end_us: op.done_us,
        outcome: op.outcome,
        version,
    }
}
