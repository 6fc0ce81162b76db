//! Whoever has messages of their own: a device, or a child behind a gateway.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::context::FleetContext;
use crate::plan::cursor::{CursorContext, MessageCursor, StreamSender};
use crate::plan::curve::LoadCurve;
use crate::profiles::desired::AppliedDesiredState;

pub struct SimSubject {
    /// Number over all fleets; histories know it by this.
    pub number: u32,
    pub id: Box<str>,
    /// Messages sent or dropped so far.
    pub n: u64,
    pub cursors: Vec<MessageCursor>,
}

/// Which message is due next, over all streams of all subjects of a device. Scenario µs.
#[derive(Clone, Debug, Default)]
pub struct DueMessageQueue(BinaryHeap<Reverse<(u64, u16, u8)>>);

impl DueMessageQueue {
    pub fn push(&mut self, at_us: u64, subject: u16, cursor: u8) {
        if at_us != u64::MAX {
            self.0.push(Reverse((at_us, subject, cursor)));
        }
    }

    /// When, and whose.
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

/// What a cursor of a subject is stepped and written with.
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

/// Messages that fell due while a device was away, counted without being kept: copies of its
/// cursors run ahead, and the originals go back for what is sent later.
#[derive(Clone, Debug)]
pub struct OfflineBacklog {
    pub ahead: Vec<Vec<MessageCursor>>,
    pub due: DueMessageQueue,
    pub pending: u32,
}
