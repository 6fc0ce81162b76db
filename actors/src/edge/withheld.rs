//! On an edge, rules also see the telemetry that it cannot store. This module remembers those messages, so that
//! rules do not see one again when it is resent or finally stored.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::EdgeCommand;
use crate::device::{
    check_telemetry, Command, DeviceState, Event, PublishDelivery, TelemetryMessage, TelemetryRecorded, WriteOrigin,
};
use crate::id::DeviceId;
use crate::time::Timestamp;
use crate::wire::codec;

const MESSAGES_PER_DEVICE_MAX: usize = 4_096;
/// Beyond this total, each device replaces its own oldest entry.
const MESSAGES_MAX: usize = 128 * 1024;

/// Messages that the edge has neither stored nor acknowledged.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WithheldTelemetry {
    pub messages: Vec<TelemetryMessage>,
    pub sender: WithheldSender,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum WithheldSender {
    /// `None` for QoS 0.
    Session(Option<PublishDelivery>),
    /// A request, which waits for room for `wait_ms`. `key` is the idempotency key of a batch.
    Request { key: Option<String>, wait_ms: u64 },
}

impl WithheldTelemetry {
    /// `None` unless the command stores telemetry.
    pub fn of_request(command: &Command, wait_ms: u64) -> Option<Self> {
        let (messages, key) = match command.without_audit() {
            Command::RecordTelemetry { telemetry, .. } => (vec![telemetry.clone()], None),
            Command::RecordBatch { telemetry, key } => (telemetry.clone(), key.as_deref().map(str::to_owned)),
            _ => return None,
        };
        let sender = WithheldSender::Request { key, wait_ms };
        Some(Self { messages, sender })
    }
}

impl From<WithheldTelemetry> for Command {
    fn from(withheld: WithheldTelemetry) -> Self {
        EdgeCommand::Evaluate(withheld).into()
    }
}

/// How a later message is recognized as the same one.
#[derive(Clone, Copy, Debug, PartialEq)]
enum MessageMark {
    /// The hash of its id, or of its content if that includes the device's time.
    Unique(u64),
    /// A packet id is reused, so it matches only on the same connection or with the DUP flag.
    Packet { id: u16, digest: u64, generation: u64 },
    /// Equal readings are common, so the content matches only while its request waits.
    Content { hash: u64, until: Timestamp },
}

/// A message that is being decided.
struct Arrival<'a> {
    message: &'a TelemetryMessage,
    delivery: Option<PublishDelivery>,
    generation: u64,
    now: Timestamp,
}

impl Arrival<'_> {
    fn content_hash(&self) -> u64 {
        xxh3_64(&codec::encode(self.message))
    }

    fn mark(&self, until: Timestamp) -> MessageMark {
        match (&self.message.message_id, self.message.device_time, self.delivery) {
            (Some(id), ..) => MessageMark::Unique(xxh3_64(id.as_bytes())),
            (None, Some(_), _) => MessageMark::Unique(self.content_hash()),
            (None, None, Some(delivery)) => MessageMark::Packet {
                id: delivery.packet_id,
                digest: delivery.digest,
                generation: self.generation,
            },
            (None, None, None) => MessageMark::Content {
                hash: self.content_hash(),
                until,
            },
        }
    }

    fn position_in(&self, marks: &VecDeque<MessageMark>) -> Option<usize> {
        let (own, is_dup) = (self.mark(self.now), self.delivery.is_some_and(|it| it.dup));
        marks.iter().position(|known| match (*known, own) {
            (MessageMark::Packet { id, digest, .. }, MessageMark::Packet { id: a, digest: b, .. }) if is_dup => {
                (id, digest) == (a, b)
            }
            (MessageMark::Content { hash, until }, MessageMark::Content { hash: own, .. }) => {
                hash == own && self.now <= until
            }
            (known, own) => known == own,
        })
    }
}

/// The withheld messages that rules have seen. Held in memory only.
#[derive(Debug, Default)]
pub struct EvaluatedMessages(Mutex<MessageMarks>);

#[derive(Debug, Default)]
struct MessageMarks {
    /// Oldest first.
    by_device: BTreeMap<DeviceId, VecDeque<MessageMark>>,
    count: usize,
}

impl EvaluatedMessages {
    /// The events that rules must evaluate for a command, unless those are its own `events`.
    pub(crate) fn rule_inputs(
        &self,
        (device, state): (&DeviceId, &DeviceState),
        (command, events): (&Command, &[Event]),
        now: Timestamp,
    ) -> Option<Vec<Event>> {
        let delivery = match command.without_audit() {
            Command::Edge(command) => {
                let EdgeCommand::Evaluate(withheld) = &**command else {
                    return None;
                };
                return Some(self.unseen((device, state), withheld, now));
            }
            Command::RecordTelemetry {
                origin: WriteOrigin::Session { delivery, .. },
                ..
            } => *delivery,
            Command::RecordTelemetry { .. } | Command::RecordBatch { .. } => None,
            _ => return None,
        };
        let mut all = self.lock();
        let marks = all.by_device.get_mut(device)?;
        let mut is_seen = |event: &Event| {
            let Event::TelemetryRecorded(recorded) = event else {
                return false;
            };
            let arrival = Arrival {
                message: &recorded.telemetry,
                delivery,
                generation: state.last_generation,
                now,
            };
            arrival.position_in(marks).and_then(|at| marks.remove(at)).is_some()
        };
        let inputs: Vec<Event> = events.iter().filter(|event| !is_seen(event)).cloned().collect();
        if marks.is_empty() {
            all.by_device.remove(device);
        }
        all.count -= events.len() - inputs.len();
        Some(inputs)
    }

    /// The events that storing the messages would cause, without those that were stored or evaluated before.
    fn unseen(
        &self,
        (device, state): (&DeviceId, &DeviceState),
        withheld: &WithheldTelemetry,
        now: Timestamp,
    ) -> Vec<Event> {
        let (delivery, wait_ms) = match &withheld.sender {
            WithheldSender::Request { key: Some(key), .. } if state.windows.has_batch(key) => return Vec::new(),
            WithheldSender::Request { wait_ms, .. } => (None, *wait_ms),
            WithheldSender::Session(delivery) => (*delivery, 0),
        };
        let mut all = self.lock();
        let mut marks = all.by_device.remove(device).unwrap_or_default();
        let others = all.count - marks.len();
        marks.retain(|mark| !matches!(mark, MessageMark::Content { until, .. } if *until < now));
        let mut inputs = Vec::new();
        for message in &withheld.messages {
            if check_telemetry(message).is_err() || is_stored(state, message, delivery) {
                continue;
            }
            let arrival = Arrival {
                message,
                delivery,
                generation: state.last_generation,
                now,
            };
            let mark = arrival.mark(now.plus_millis(wait_ms));
            let is_anonymous = matches!(mark, MessageMark::Content { .. });
            let seen = arrival.position_in(&marks).filter(|_| !is_anonymous);
            if let Some(at) = seen {
                marks[at] = mark;
                continue;
            }
            if let Some(delivery) = delivery {
                marks.retain(|known| !matches!(known, MessageMark::Packet { id, .. } if *id == delivery.packet_id));
            }
            if marks.len() >= MESSAGES_PER_DEVICE_MAX || others + marks.len() >= MESSAGES_MAX {
                marks.pop_front();
            }
            if !is_anonymous || wait_ms > 0 {
                marks.push_back(mark);
            }
            inputs.push(Event::TelemetryRecorded(Box::new(TelemetryRecorded {
                seq: state.telemetry.last_seq.saturating_add(1),
                ordinal: 0,
                will: false,
                packet: None,
                message_ids_max: 0,
                packet_ids_max: 0,
                telemetry: message.clone(),
            })));
        }
        all.count = others + marks.len();
        if !marks.is_empty() {
            all.by_device.insert(device.clone(), marks);
        }
        inputs
    }

    fn lock(&self) -> MutexGuard<'_, MessageMarks> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether only the acknowledgement of the message was lost.
fn is_stored(state: &DeviceState, message: &TelemetryMessage, delivery: Option<PublishDelivery>) -> bool {
    let last_seq = state.telemetry.last_seq;
    match (&message.message_id, delivery) {
        (Some(id), _) => state.windows.message(id).is_some(),
        (None, Some(it)) => it.dup && state.windows.packet(it.packet_id, it.digest, last_seq).is_some(),
        (None, None) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn publish(packet_id: u16, dup: bool) -> WithheldSender {
        let digest = 7;
        WithheldSender::Session(Some(PublishDelivery { packet_id, dup, digest }))
    }

    fn request() -> WithheldSender {
        let (key, wait_ms) = (None, 100);
        WithheldSender::Request { key, wait_ms }
    }

    /// Whether rules see the message on the connection with this generation.
    fn is_evaluated(seen: &EvaluatedMessages, sender: WithheldSender, id: Option<&str>, generation: u64) -> bool {
        let message = TelemetryMessage {
            message_id: id.map(str::to_owned),
            ..TelemetryMessage::default()
        };
        let state = DeviceState {
            last_generation: generation,
            ..DeviceState::default()
        };
        let (device, messages) = (DeviceId::parse("pump").unwrap(), vec![message]);
        let withheld = WithheldTelemetry { messages, sender };
        !seen.unseen((&device, &state), &withheld, Timestamp(0)).is_empty()
    }

    #[test]
    fn a_resend_is_not_evaluated_but_an_equal_reading_is() {
        let qos0 = || WithheldSender::Session(None);
        for (case, first, second, id, expected) in [
            ("DUP", publish(1, false), publish(1, true), None, false),
            ("a reused packet id", publish(1, false), publish(1, false), None, true),
            ("another packet id", publish(1, false), publish(2, true), None, true),
            ("QoS 0", qos0(), qos0(), None, true),
            ("a request without an id", request(), request(), None, true),
            ("a request with an id", request(), request(), Some("a"), false),
        ] {
            let seen = EvaluatedMessages::default();
            assert!(is_evaluated(&seen, first, id, 1), "{case}");
            assert_eq!(is_evaluated(&seen, second, id, 2), expected, "{case}");
        }
    }

    #[test]
    fn a_request_that_is_stored_after_waiting_is_evaluated_once() {
        let (device, state) = (DeviceId::parse("pump").unwrap(), DeviceState::default());
        let command = Command::RecordTelemetry {
            origin: WriteOrigin::Operator,
            telemetry: TelemetryMessage::default(),
        };
        for (stored_at, expected) in [(100, 0), (101, 1)] {
            let (seen, withheld) = (
                EvaluatedMessages::default(),
                WithheldTelemetry::of_request(&command, 100).unwrap(),
            );
            let events = seen.unseen((&device, &state), &withheld, Timestamp(0));
            let inputs = seen.rule_inputs((&device, &state), (&command, &events), Timestamp(stored_at));
            assert_eq!(inputs.unwrap().len(), expected);
        }
    }
}
