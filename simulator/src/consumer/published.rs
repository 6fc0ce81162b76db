//! The record of a finished publish that a worker sends to the controller if the scenario has consumers.

use serde::{Deserialize, Serialize};

use crate::history::{HistoryOp, SimOpKind, SimOpOutcome};

/// A telemetry message whose outcome is final. Times are real µs since the start of the run.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "PublishedTuple", into = "PublishedTuple")]
pub struct PublishedMessage {
    pub subject: u32,
    pub n: u64,
    pub digest: u32,
    pub due_us: u64,
    pub sent_us: u64,
    pub is_acked: bool,
    pub is_qos0: bool,
}

/// Serialized without field names, because there is one record per message.
type PublishedTuple = (u32, u64, u32, u64, u64, bool, bool);

impl PublishedMessage {
    /// Returns `None` unless the operation is a telemetry message that was sent.
    pub fn of(op: &HistoryOp) -> Option<Self> {
        (op.kind == SimOpKind::Telemetry && op.outcome != SimOpOutcome::Dropped).then_some(Self {
            subject: op.subject,
            n: op.n,
            digest: op.digest,
            due_us: op.intended_us,
            sent_us: op.sent_us,
            is_acked: op.outcome == SimOpOutcome::Ok,
            is_qos0: op.unconfirmed,
        })
    }
}

impl From<PublishedTuple> for PublishedMessage {
    fn from((subject, n, digest, due_us, sent_us, is_acked, is_qos0): PublishedTuple) -> Self {
        Self {
            subject,
            n,
            digest,
            due_us,
            sent_us,
            is_acked,
            is_qos0,
        }
    }
}

impl From<PublishedMessage> for PublishedTuple {
    fn from(it: PublishedMessage) -> Self {
        (
            it.subject,
            it.n,
            it.digest,
            it.due_us,
            it.sent_us,
            it.is_acked,
            it.is_qos0,
        )
    }
}
