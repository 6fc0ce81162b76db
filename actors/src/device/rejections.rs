//! The most recent messages of a device that were permanently rejected.
//!
//! MQTT 3.1.1 cannot report a rejection, so the gateway acknowledges the message. It first commits a record here, so
//! that operators can see the rejection. Requires [`crate::level::Level::REJECTIONS`].

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::{DeviceState, Event, Refusal};
use crate::time::Timestamp;

/// Maximum records per device; the oldest are deleted. All replicas must agree on it, so it is part of the storage
/// format.
pub const REJECTIONS_MAX: usize = 32;
/// Bytes retained of the payload, the topic and each other text field.
pub const REJECTED_BYTES_MAX: usize = 256;

/// The retained details of a rejected message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejectedMessage {
    pub topic: String,
    /// A stable code, such as `unknown_topic`.
    pub reason: String,
    /// The rule or limit that the message violated.
    pub detail: String,
    /// Was a `bool`, with the same encoding. 2 requires [`crate::level::Level::EXACTLY_ONCE`].
    pub qos: u8,
    /// The size of the full payload.
    pub payload_bytes: u64,
    #[serde(with = "serde_bytes")]
    pub payload_start: Vec<u8>,
}

impl RejectedMessage {
    /// Creates a record without a reason; see [`Self::with_reason`]. An `acknowledged` message has QoS 1.
    pub fn new(topic: &str, payload: &[u8], acknowledged: bool) -> Self {
        Self {
            topic: truncated(topic),
            qos: u8::from(acknowledged),
            payload_bytes: payload.len() as u64,
            payload_start: payload[..payload.len().min(REJECTED_BYTES_MAX)].to_vec(),
            ..Self::default()
        }
    }

    #[must_use]
    pub fn with_reason(self, reason: &str, detail: &str) -> Self {
        Self {
            reason: truncated(reason),
            detail: truncated(detail),
            ..self
        }
    }

    fn heap_bytes(&self) -> usize {
        self.topic.len() + self.reason.len() + self.detail.len() + self.payload_start.len()
    }
}

fn truncated(text: &str) -> String {
    text[..text.floor_char_boundary(REJECTED_BYTES_MAX)].to_owned()
}

/// Identifies a publish. A gateway records rejections in this order, so a retry is never counted twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PublishPosition {
    pub generation: u64,
    /// Increases within the connection, starting at 1.
    pub number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejectionCommand {
    Record(PublishPosition, Box<RejectedMessage>),
    Read,
    Clear,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejectionEvent {
    Recorded(PublishPosition, Box<RejectedMessage>),
    Cleared,
    /// The device's edge has rejected `count` messages. Requires [`crate::level::Level::UNATTENDED_EDGES`].
    Uploaded {
        count: u64,
        messages: Vec<(Timestamp, RejectedMessage)>,
    },
}

impl RejectionEvent {
    /// Applies the limits to the report of an edge.
    pub(super) fn uploaded(count: u64, messages: &[(Timestamp, RejectedMessage)], now: Timestamp) -> Self {
        let newest = messages.iter().skip(messages.len().saturating_sub(REJECTIONS_MAX));
        let limited = newest.map(|(at, message)| {
            let limited = RejectedMessage {
                payload_bytes: message.payload_bytes,
                qos: message.qos.min(2),
                ..RejectedMessage::new(&message.topic, &message.payload_start, false)
            };
            (now.min(*at), limited.with_reason(&message.reason, &message.detail))
        });
        Self::Uploaded {
            count,
            messages: limited.collect(),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejectionLog {
    /// Rejections since the list was last cleared, including records deleted to stay within [`REJECTIONS_MAX`].
    pub total: u64,
    /// Oldest first.
    pub recent: VecDeque<(Timestamp, RejectedMessage)>,
    last: PublishPosition,
}

impl RejectionLog {
    pub fn heap_bytes(&self) -> usize {
        let records = self.recent.iter();
        records.map(|record| size_of_val(record) + record.1.heap_bytes()).sum()
    }

    pub(super) fn apply(&mut self, event: &RejectionEvent, at: Timestamp) {
        match event {
            RejectionEvent::Recorded(position, message) => {
                if self.recent.len() >= REJECTIONS_MAX {
                    self.recent.pop_front();
                }
                self.recent.push_back((at, RejectedMessage::clone(message)));
                self.total = self.total.saturating_add(1);
                self.last = *position;
            }
            RejectionEvent::Uploaded { count, messages } => {
                self.recent.extend(messages.iter().cloned());
                self.recent.drain(..self.recent.len().saturating_sub(REJECTIONS_MAX));
                self.total = self.total.saturating_add(*count);
            }
            RejectionEvent::Cleared => (self.total, self.recent) = (0, VecDeque::new()),
        }
    }
}

pub(super) fn decide(state: &DeviceState, command: &RejectionCommand) -> Result<Vec<Event>, Refusal> {
    state.registration.as_ref().ok_or(Refusal::NotRegistered)?;
    let list = state.rejections.as_deref();
    let event = match command {
        RejectionCommand::Record(position, message) => {
            let live = state.session.as_deref().map(|session| session.generation);
            if live != Some(position.generation) {
                let given = position.generation;
                return Err(Refusal::StaleSession { given, live });
            }
            let is_new = list.is_none_or(|list| list.last < *position);
            is_new.then(|| RejectionEvent::Recorded(*position, message.clone()))
        }
        RejectionCommand::Read => None,
        RejectionCommand::Clear => list.filter(|list| list.total > 0).map(|_| RejectionEvent::Cleared),
    };
    Ok(Vec::from_iter(event.map(Event::Rejections)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_is_truncated_at_character_boundary() {
        let topic = format!("a{}", "é".repeat(300));
        let message = RejectedMessage::new(&topic, &[7; 1000], true).with_reason("reason", &topic);
        assert_eq!((message.topic.len(), message.detail.len()), (255, 255));
        assert_eq!((message.payload_bytes, message.payload_start), (1000, vec![7; 256]));
    }
}
