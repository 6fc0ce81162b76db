//! Subjects and their send schedules. A subject is a sender with its own messages: a device, or a child behind a
//! gateway.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::context::FleetContext;
use crate::plan::cursor::{CursorContext, MessageCursor, StreamSender};
use crate::plan::curve::LoadCurve;
use crate::profiles::desired::AppliedDesiredState;

pub struct SimSubject {
    /// Index across all fleets; identifies the subject in histories.
    pub number: u32,
    pub id: Box<str>,
    /// Messages sent or dropped so far.
    pub n: u64,
    pub cursors: Vec<MessageCursor>,
}

/// Priority queue of the next due message of every stream of a device's subjects. Times are scenario µs.
#[derive(Clone, Debug, Default)]
pub struct DueMessageQueue(BinaryHeap<Reverse<(u64, u16, u8)>>);

impl DueMessageQueue {
    pub fn push(&mut self, at_us: u64, subject: u16, cursor: u8) {
        if at_us != u64::MAX {
            self.0.push(Reverse((at_us, subject, cursor)));
        }
    }

    /// Returns the due time, subject and cursor of the next message.
    pub fn peek(&self) -> Option<(u64, u16, u8)> {
        self.0.peek().map(|Reverse(due)| *due)
    }

    pub fn pop(&mut self) {
        self.0.pop();
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Calls `then` with the context needed to advance a subject's cursor and render its message.
pub fn with_setting<R>(
    fleet: &FleetContext,
    curve: &LoadCurve,
    sender: StreamSender<'_>,
    obeyed: &AppliedDesiredState,
    stream: u8,
    then: impl FnOnce(&CursorContext<'_>) -> R,
) -> R {
    let desired_value = |name: &str| obeyed.number(name);
    then(&CursorContext {
        plan: &fleet.streams[usize::from(stream)],
        curve,
        sender,
        desired: &desired_value,
    })
}

/// Counts the messages that became due while a device was disconnected, without storing them. Copies of the cursors run
/// ahead, and the originals generate the messages when they are sent.
#[derive(Clone, Debug)]
pub struct OfflineBacklog {
    pub ahead: Vec<Vec<MessageCursor>>,
    pub due: DueMessageQueue,
    pub pending: u32,
}
