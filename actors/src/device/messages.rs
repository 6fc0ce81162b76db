//! Cloud-to-device messages: a bounded queue, its dead letters, and each message's delivery outcome.
//!
//! Only the queue's metadata is part of the device state. Content and feedback are stored in separate rows, because the
//! metadata is loaded with every device, while content is needed only for delivery.

use serde::{Deserialize, Serialize};

use super::dedup::EntryRing;
use super::{check_properties, Policy, Refusal};
use crate::id::DeviceId;
use crate::time::Timestamp;

/// Maximum number of unsettled messages pushed to one connection without the gateway requesting them.
pub const PUSHED_MAX: usize = 16;
/// How long a connected device may leave messages unsettled before its gateway is reminded. The interval doubles each
/// time, because a reminder may be lost or the device may never respond.
pub(super) const REMINDER_AFTER_MS: u64 = 10_000;
/// Maximum number of times the reminder interval doubles.
pub(super) const REMINDER_DOUBLINGS_MAX: u8 = 6;
/// The upper half of the packet ID range is reserved for queued messages, because their IDs outlive a connection.
pub const PACKET_IDS: std::ops::RangeInclusive<u16> = 0x8000..=u16::MAX;
/// Names that have another meaning in the position of a message ID.
const RESERVED_IDS: [&str; 4] = ["dead", "feedback", "events", "devicebound"];

/// A cloud-to-device message as submitted by an operator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloudToDeviceMessage {
    /// 1 to 128 characters from the set allowed in device IDs. Forms the last level of the topic.
    pub id: String,
    pub content_type: Option<String>,
    /// In order; names may repeat.
    pub properties: Vec<(String, String)>,
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
}

impl CloudToDeviceMessage {
    /// Size of the payload and all metadata, in bytes.
    pub fn bytes(&self) -> usize {
        let properties = self.properties.iter().map(|(name, value)| name.len() + value.len());
        let content_type = self.content_type.as_ref().map_or(0, String::len);
        self.body.len() + self.id.len() + content_type + properties.sum::<usize>()
    }

    /// Distinguishes a retry from a different message with the same ID.
    pub fn digest(&self) -> u64 {
        let mut hasher = xxhash_rust::xxh3::Xxh3::new();
        let mut field = |bytes: &[u8]| {
            hasher.update(&(bytes.len() as u64).to_le_bytes());
            hasher.update(bytes);
        };
        field(&self.body);
        field(self.content_type.as_deref().unwrap_or("").as_bytes());
        for (name, value) in &self.properties {
            field(name.as_bytes());
            field(value.as_bytes());
        }
        hasher.digest()
    }
}

/// Validates a message, which needs no device state.
pub fn check_message(message: &CloudToDeviceMessage, ttl_secs: Option<u32>, policy: &Policy) -> Result<(), Refusal> {
    let reject = |reason: String| Err(Refusal::MessageInvalid { reason });
    if DeviceId::parse(&message.id).is_err() {
        return reject("a message id must have 1 to 128 characters, from the set allowed in device ids".to_owned());
    }
    if RESERVED_IDS.contains(&message.id.as_str()) {
        return reject(format!("{:?} is reserved and cannot be a message id", message.id));
    }
    let (bytes, max) = (message.body.len() as u64, policy.message_bytes_max as u64);
    if bytes > max {
        return Err(Refusal::MessageTooLarge { bytes, max });
    }
    if let Err(reason) = check_properties(&message.properties, message.content_type.as_deref()) {
        return reject(reason);
    }
    check_ttl(ttl_secs, policy)
}

pub(super) fn check_ttl(ttl_secs: Option<u32>, policy: &Policy) -> Result<(), Refusal> {
    let max = policy.message_ttl_secs_max;
    match ttl_secs {
        Some(secs) if secs == 0 || secs > max => Err(Refusal::MessageInvalid {
            reason: format!("a time to live of {secs} s is outside the range 1 to {max}"),
        }),
        _ => Ok(()),
    }
}

/// The reason a message left the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DeliveryOutcome {
    /// The device acknowledged it.
    Completed,
    /// Its TTL expired.
    Expired,
    /// The device responded with a failure reason code.
    Rejected,
    /// It reached the delivery limit without being acknowledged.
    MaxDeliveries,
    /// An operator removed it from the queue.
    Purged,
}

impl DeliveryOutcome {
    pub const ALL: [DeliveryOutcome; 5] = [
        DeliveryOutcome::Completed,
        DeliveryOutcome::Expired,
        DeliveryOutcome::Rejected,
        DeliveryOutcome::MaxDeliveries,
        DeliveryOutcome::Purged,
    ];

    pub fn name(self) -> &'static str {
        match self {
            DeliveryOutcome::Completed => "completed",
            DeliveryOutcome::Expired => "expired",
            DeliveryOutcome::Rejected => "rejected",
            DeliveryOutcome::MaxDeliveries => "max-deliveries",
            DeliveryOutcome::Purged => "purged",
        }
    }

    /// Whether the message is retained as a dead letter.
    pub fn is_dead_lettered(self) -> bool {
        self != DeliveryOutcome::Completed
    }
}

/// The metadata of a device's message queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageQueueState {
    /// Sorted by number, which is the delivery order.
    pub queue: Vec<QueuedMessage>,
    /// Oldest first.
    pub dead: Vec<DeadLetterEntry>,
    /// Seq of the latest feedback record; 0 before the first.
    pub last_feedback: u64,
    /// Feedback up to this seq has been deleted.
    pub trimmed_feedback: u64,
    /// The most recently allocated packet ID.
    pub last_packet_id: u16,
    /// Reminders sent since a message was last queued or settled.
    pub reminders: u8,
    /// When the next reminder to the gateway is due, if any.
    pub reminder_at: Option<Timestamp>,
    ids: MessageIds,
}

/// A message that is waiting or in flight.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuedMessage {
    /// The device version at which it was queued. Increases and is never reused.
    pub number: u64,
    /// The number under which its content is stored. Differs from `number` for a replayed dead letter.
    pub row: u64,
    pub id: Box<str>,
    pub bytes: u32,
    pub enqueued_at: Timestamp,
    pub expires_at: Timestamp,
    /// Number of delivery attempts.
    pub deliveries: u16,
    /// The session generation of the last delivery; 0 before the first.
    pub generation: u64,
    /// Its packet ID in that session.
    pub packet_id: u16,
    /// It was already sent on an earlier connection of the same session.
    pub resent: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterEntry {
    pub number: u64,
    pub row: u64,
    pub id: Box<str>,
    pub bytes: u32,
    pub enqueued_at: Timestamp,
    pub died_at: Timestamp,
    pub deliveries: u16,
    pub reason: DeliveryOutcome,
}

/// A device's acknowledgement of a message, as reported by its gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settlement {
    pub number: u64,
    /// `false` for a PUBACK with a failure reason code.
    pub accepted: bool,
}

static NO_MESSAGES: MessageQueueState = MessageQueueState {
    queue: Vec::new(),
    dead: Vec::new(),
    last_feedback: 0,
    trimmed_feedback: 0,
    last_packet_id: 0,
    reminders: 0,
    reminder_at: None,
    ids: MessageIds(EntryRing::EMPTY),
};

impl MessageQueueState {
    /// Whether a message with this ID is queued, dead-lettered or in the deduplication window.
    pub fn has_seen(&self, id: &str) -> bool {
        self.known_digest(id).is_some() || self.contains_id(id)
    }

    /// The empty queue of a device that has never had a message.
    pub(super) fn none() -> &'static MessageQueueState {
        &NO_MESSAGES
    }

    pub fn queued(&self, number: u64) -> Option<&QueuedMessage> {
        self.position(number).map(|at| &self.queue[at])
    }

    pub fn dead_letter(&self, number: u64) -> Option<&DeadLetterEntry> {
        self.dead.iter().find(|letter| letter.number == number)
    }

    pub(super) fn position(&self, number: u64) -> Option<usize> {
        self.queue.binary_search_by_key(&number, |queued| queued.number).ok()
    }

    /// The digest of the message with this ID, if it is still in the deduplication window.
    pub(super) fn known_digest(&self, id: &str) -> Option<u64> {
        self.ids.digest(id)
    }

    pub(super) fn record_id(&mut self, id: &str, digest: u64, count_max: u16) {
        self.ids.record_id(id, digest, count_max);
    }

    /// Whether a queued message or dead letter has this ID.
    pub fn contains_id(&self, id: &str) -> bool {
        self.queue.iter().any(|queued| &*queued.id == id) || self.dead.iter().any(|letter| &*letter.id == id)
    }

    pub fn feedback_count(&self) -> u64 {
        self.last_feedback.saturating_sub(self.trimmed_feedback)
    }

    /// The time of the next expiry or reminder.
    pub fn due(&self) -> Option<Timestamp> {
        let expiry = self.queue.iter().map(|queued| queued.expires_at).min();
        [expiry, self.reminder_at].into_iter().flatten().min()
    }
}

/// Entry layout: ID hash u128 | digest u64.
const ID_LEN: usize = 24;

/// The IDs of recently queued messages, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct MessageIds(EntryRing<ID_LEN>);

impl MessageIds {
    fn digest(&self, id: &str) -> Option<u64> {
        let hash = super::dedup::hash_of(id);
        let entry = self.0.entries().rev().find(|entry| entry[..16] == hash)?;
        Some(u64::from_le_bytes(
            entry[16..].try_into().expect("an entry has 24 bytes"),
        ))
    }

    fn record_id(&mut self, id: &str, digest: u64, count_max: u16) {
        let mut entry = [0; ID_LEN];
        entry[..16].copy_from_slice(&super::dedup::hash_of(id));
        entry[16..].copy_from_slice(&digest.to_le_bytes());
        self.0.push(&entry, count_max);
    }
}
