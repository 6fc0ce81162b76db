//! The order of a device's readings on its edge. Queues are uploaded by priority, so readings arrive in another order.
//! `rules::evaluator::edge_order` evaluates rules with this state.

use serde::{Deserialize, Serialize};

use super::{EdgeQueue, EDGE_TIME_PROPERTY};
use crate::device::{check_telemetry, TelemetryMessage, TelemetryRecorded};
use crate::rules::Pane;
use crate::time::Timestamp;

/// How far the times of an edge may be off without the edge correcting them, with a margin for its latency.
pub(crate) const CLOCK_TOLERANCE_MS: u64 = 15_000;
/// How much the correction of a wrong clock may differ between two uploads.
const CORRECTION_JITTER_MS: u64 = 5_000;

/// What an edge knows about a message besides its content. It travels as the value of [`EDGE_TIME_PROPERTY`], which
/// every upstream version replaces, so the record stays valid for an upstream that does not read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageMarker {
    /// The message's `seq` on the edge.
    pub seq: u64,
    pub is_will: bool,
}

impl MessageMarker {
    /// The message with its marker, or without if its properties are at their limit.
    pub fn attach(recorded: &TelemetryRecorded) -> TelemetryMessage {
        let mut message = recorded.telemetry.clone();
        let value = format!("{}{}", if recorded.will { 'w' } else { 'm' }, recorded.seq);
        message.properties.push((EDGE_TIME_PROPERTY.to_owned(), value));
        if check_telemetry(&message).is_err() {
            message.properties.pop();
        }
        message
    }

    pub fn read(message: &TelemetryMessage) -> Option<Self> {
        let (_, value) = message.properties.last().filter(|it| it.0 == EDGE_TIME_PROPERTY)?;
        Some(Self {
            seq: value.strip_prefix(['w', 'm'])?.parse().ok()?,
            is_will: value.starts_with('w'),
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadingPosition {
    /// [`EdgeQueue::State`] for a reading that did not come through an edge, and so may overtake all that do.
    pub queue: EdgeQueue,
    /// Whether it comes from an edge that the device has left. All other readings may overtake it.
    pub is_former: bool,
    /// See [`MessageMarker::seq`]. Without it, the time decides.
    pub seq: Option<u64>,
    /// `None` if the edge's clock was unset or ahead.
    pub at: Option<Timestamp>,
}

impl ReadingPosition {
    pub fn is_before(&self, other: &OrderedReading) -> bool {
        self.precedes(&other.position, other.received_at)
    }

    /// Like [`Self::is_before`], for a reading at `other` that arrived at `received_at` or later.
    pub fn precedes(&self, other: &Self, received_at: Timestamp) -> bool {
        let is_same_edge = self.is_former == other.is_former;
        match self.seq.zip(other.seq).filter(|_| is_same_edge) {
            Some((own, theirs)) => {
                // An edge with a new or reverted disk uses lower numbers again.
                let latest = received_at.max(other.at.unwrap_or_default());
                own < theirs && self.at <= Some(latest.plus_millis(CORRECTION_JITTER_MS))
            }
            None if is_same_edge => self.queue > other.queue && self.at <= other.at,
            None => self.is_former && self.at <= other.at,
        }
    }
}

/// What one rule knows about the order of a device's readings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RuleOrder {
    pub rule: String,
    pub revision: u64,
    /// Recent readings that may have overtaken others, oldest first.
    pub recent: Vec<OrderedReading>,
    pub replay: Option<OrderedReplay>,
    /// For a rule with a hold: since when `raise` has been true in consecutive messages, up to the newest reading.
    pub unbroken_since: Option<Timestamp>,
    /// For a rule with a hold: the times of the forgotten readings in which `raise` was false, in order.
    pub breaks: Vec<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OrderedReading {
    pub position: ReadingPosition,
    /// By the rule's clock: the event time, or the time on the edge.
    pub at: Timestamp,
    pub received_at: Timestamp,
    /// For a rule without a window: `raise` and `clear`. With a `last` window and a hold: whether an alarm was open
    /// after the evaluation on arrival, if that is conclusive.
    pub outcome: (Option<bool>, bool),
    /// For a rule with a window: the inputs of its aggregates.
    pub values: Vec<Option<f64>>,
    /// Whether an alarm was raised before and after the reading.
    pub was_raised: bool,
    pub is_raised: bool,
}

/// The evaluation of overtaken readings, merged with [`RuleOrder::recent`] in the order of the edge.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OrderedReplay {
    /// Of the last overtaken reading.
    pub last: ReadingPosition,
    /// How many of the recent readings precede the next overtaken one.
    pub passed: usize,
    pub excursion: Option<Excursion>,
    /// Whether the last decisive reading satisfied `clear`.
    pub is_cleared: bool,
    /// The current window.
    pub panes: Vec<Pane>,
}

/// A period in which a rule's condition was true.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Excursion {
    pub since: Timestamp,
    pub values: String,
    /// Whether it has lasted for the rule's `hold`.
    pub is_held: bool,
    /// Whether it includes a reading that was evaluated on arrival.
    pub is_shared: bool,
    /// Whether an alarm covers it already.
    pub is_recorded: bool,
}
