//! Storage of cloud-to-device messages: the queue head, message contents and feedback.
//!
//! `actors::device` defines their semantics. This module writes the rows that events call for, and reads them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use actors::device::{
    CloudToDeviceMessage, DeadLetterEntry, DeliveryOutcome, DeviceState, Event, MessageQueueState, MessageQueued,
    MessagesView, QueuedMessage, TakenMessage,
};
use actors::id::DeviceKey;
use actors::level::{CurrentLevel, Level};
use actors::ports::Submission;
use actors::time::Timestamp;
use actors::wire::codec;
use actors::wire::receipt::Receipt;
use serde::{Deserialize, Serialize};

use super::rows::{invalid, RowSource};
use crate::api::{FeedbackPage, FeedbackRow, MessagePage, MessageQuery, MessageRow, MessageSelection, MessageState};
use crate::keys::{self, KeyRange, KeySpace};
use crate::quota::Meters;
use crate::raft::machine::{GroupShared, RaftPosition, RowWriter};
use crate::slo::SloIndicator;

/// Maximum content bytes per page. A page holds at least one message.
const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

#[derive(Serialize)]
struct ContentRef<'a> {
    position: RaftPosition,
    message: &'a CloudToDeviceMessage,
}

#[derive(Deserialize)]
struct StoredMessageContent {
    position: RaftPosition,
    message: CloudToDeviceMessage,
}

#[derive(Serialize, Deserialize)]
struct StoredFeedback {
    message_id: String,
    outcome: DeliveryOutcome,
    at: Timestamp,
    enqueued_at: Timestamp,
    deliveries: u16,
}

/// An event's effect on message rows other than the head. Computed before the event is applied and written afterwards.
pub enum MessageRowEffect<'a> {
    Stored(&'a MessageQueued),
    Ended {
        queued: QueuedMessage,
        outcome: DeliveryOutcome,
        seq: u64,
        is_retained: bool,
    },
    Dropped {
        row: u64,
    },
    FeedbackTrimmed {
        from: u64,
        before: u64,
    },
    /// Only the head changes.
    HeadOnly,
    AllDeleted,
}

/// Returns `None` if the event does not affect messages or does not match the state.
pub fn effect<'a>(state: &DeviceState, event: &'a Event) -> Option<MessageRowEffect<'a>> {
    Some(match event {
        Event::MessageQueued(queued) => MessageRowEffect::Stored(queued),
        Event::MessageEnded {
            number,
            outcome,
            feedback_seq,
            is_dead_lettered: is_retained,
        } => MessageRowEffect::Ended {
            queued: state.messages().queued(*number)?.clone(),
            outcome: *outcome,
            seq: *feedback_seq,
            is_retained: *is_retained,
        },
        Event::DeadLetterDropped { number } => MessageRowEffect::Dropped {
            row: state.messages().dead_letter(*number)?.row,
        },
        Event::FeedbackTrimmed { before_seq } => MessageRowEffect::FeedbackTrimmed {
            from: state.messages().trimmed_feedback.saturating_add(1),
            before: *before_seq,
        },
        Event::MessageSent { .. } | Event::DeadLetterReplayed { .. } | Event::DeliveryReminded { .. } => {
            MessageRowEffect::HeadOnly
        }
        Event::DeviceDeleted if state.messages.is_some() => MessageRowEffect::AllDeleted,
        _ => return None,
    })
}

impl MessageRowEffect<'_> {
    /// `(at, position)` are the leader's decision time and the log position.
    pub fn write(self, (at, position): (Timestamp, RaftPosition), key: &DeviceKey, rows: &mut RowWriter<'_>) {
        let space = rows.space;
        match self {
            MessageRowEffect::Stored(queued) => {
                let message = &queued.message;
                let content = codec::encode(&ContentRef { position, message });
                rows.put(space.message(key, queued.number), content);
            }
            MessageRowEffect::Ended {
                queued,
                outcome,
                seq,
                is_retained,
            } => {
                if !is_retained {
                    rows.delete(space.message(key, queued.row));
                }
                let feedback = StoredFeedback {
                    message_id: queued.id.into(),
                    outcome,
                    at,
                    enqueued_at: queued.enqueued_at,
                    deliveries: queued.deliveries,
                };
                rows.put(space.feedback(key, seq), codec::encode(&feedback));
            }
            MessageRowEffect::Dropped { row } => rows.delete(space.message(key, row)),
            MessageRowEffect::FeedbackTrimmed { from, before } => rows.delete_range(KeyRange {
                from: space.feedback(key, from),
                to: space.feedback(key, before),
            }),
            MessageRowEffect::HeadOnly => {}
            MessageRowEffect::AllDeleted => {
                rows.delete_range(space.messages_of(key));
                rows.delete_range(space.feedback_of(key));
            }
        }
    }
}

/// Writes the queue head after an item's events are applied.
pub fn write_head(state: &DeviceState, key: &DeviceKey, rows: &mut RowWriter<'_>) {
    let row = rows.space.message_queue(key);
    match state.messages.as_deref() {
        Some(messages) => rows.put(row, codec::encode(messages)),
        None => rows.delete(row),
    }
}

pub fn load_head(from: &(impl RowSource + ?Sized), space: KeySpace, key: &DeviceKey) -> io::Result<MessageQueueState> {
    let bytes = from.get(&space.message_queue(key))?;
    let bytes = bytes.ok_or_else(|| invalid("the head of a message queue is missing"))?;
    codec::decode(&bytes).map_err(invalid)
}

/// Updates the message metrics from a leader's decisions, including those that later fail to commit.
pub fn count(events: &[Event]) {
    for event in events {
        let label = match event {
            Event::MessageQueued(_) => "queued",
            Event::MessageSent { .. } => "sent",
            Event::MessageEnded { outcome, .. } => outcome.name(),
            Event::DeadLetterReplayed { .. } => "replayed",
            Event::DeadLetterDropped { .. } => "dropped",
            _ => continue,
        };
        metrics::counter!("holdfast_messages_total", "event" => label).increment(1);
    }
}

/// Counts the messages that end in `item` for delivery SLOs. A message that the device rejects was delivered.
/// [`super::late_deliveries`] finds those that have missed the threshold, once all nodes support that.
pub fn count_deliveries(item: &Submission, shared: &GroupShared, meters: &Meters, level: Option<&Arc<CurrentLevel>>) {
    let mut queue = None;
    for event in &item.events {
        let Event::MessageEnded { number, outcome, .. } = event else {
            continue;
        };
        let Some(meter) = meters
            .existing(item.key.tenant)
            .filter(|meter| meter.slis.is_counting(SloIndicator::Delivery))
        else {
            return;
        };
        let state = queue.get_or_insert_with(|| super::rows::applied(shared, &item.key).unwrap_or_default());
        // A message that is not applied yet has just been queued.
        let enqueued_at = state.messages().queued(*number).map_or(item.at, |it| it.enqueued_at);
        let age = Duration::from_millis(item.at.0.saturating_sub(enqueued_at.0));
        let is_delivered = match outcome {
            DeliveryOutcome::Purged => continue,
            DeliveryOutcome::Expired | DeliveryOutcome::MaxDeliveries => false,
            DeliveryOutcome::Completed | DeliveryOutcome::Rejected => true,
        };
        if level.is_some_and(|level| level.get() >= Level::SLO_PROBES) {
            meter.slis.record_timely_delivery(age, is_delivered);
        } else {
            meter
                .slis
                .record(SloIndicator::Delivery, is_delivered.then_some(age), 1);
        }
    }
}

/// Reads the contents of messages assigned to a connection, omitting any that have ended since.
pub fn contents(
    shared: &GroupShared,
    key: &DeviceKey,
    taken: Vec<TakenMessage>,
) -> io::Result<Vec<(TakenMessage, CloudToDeviceMessage)>> {
    let (space, view) = shared.pinned()?;
    let mut found = Vec::with_capacity(taken.len());
    for taken in taken {
        if let Some(content) = content(&*view, space, key, taken.row)? {
            found.push((taken, content.message));
        }
    }
    Ok(found)
}

fn content(
    from: &(impl RowSource + ?Sized),
    space: KeySpace,
    key: &DeviceKey,
    row: u64,
) -> io::Result<Option<StoredMessageContent>> {
    let bytes = from.get(&space.message(key, row))?;
    bytes.map(|bytes| codec::decode(&bytes).map_err(invalid)).transpose()
}

/// Lists messages with their contents, ordered by number.
pub fn page(
    shared: &GroupShared,
    key: &DeviceKey,
    head: MessagesView,
    query: &MessageQuery,
) -> io::Result<MessagePage> {
    let (space, view) = shared.pinned()?;
    let limit = query.limit.clamp(1, 1000) as usize;
    let mut page = MessagePage::default();
    let (mut bytes, mut last) = (0, 0);
    for entry in entries(head, &query.which).filter(|entry| entry.number > query.after_number) {
        if page.rows.len() == limit || bytes > PAGE_BYTES_MAX {
            page.next = Some(last);
            break;
        }
        last = entry.number;
        let Some(content) = content(&*view, space, key, entry.row)? else {
            continue;
        };
        bytes += content.message.bytes();
        page.rows.push(MessageRow {
            number: entry.number,
            state: entry.state,
            enqueued_at: entry.enqueued_at,
            expires_at: entry.expires_at,
            deliveries: entry.deliveries,
            receipt: Receipt {
                shard: shared.shard,
                term: content.position.term,
                index: content.position.index,
                seq: 0,
            },
            message: content.message,
        });
    }
    Ok(page)
}

struct MessageListEntry {
    number: u64,
    row: u64,
    state: MessageState,
    enqueued_at: Timestamp,
    expires_at: Option<Timestamp>,
    deliveries: u16,
}

fn entries(head: MessagesView, which: &MessageSelection) -> impl Iterator<Item = MessageListEntry> {
    let live = head.live;
    let (queue, dead) = match which {
        MessageSelection::Queue => (head.queue, Vec::new()),
        MessageSelection::Dead => {
            let mut dead = head.dead;
            dead.sort_by_key(|letter| letter.number);
            (Vec::new(), dead)
        }
        MessageSelection::Id(id) => {
            let (mut queue, mut dead) = (head.queue, head.dead);
            queue.retain(|queued| *queued.id == **id);
            dead.retain(|letter| *letter.id == **id);
            (queue, dead)
        }
    };
    let queue = queue.into_iter().map(move |queued| queued_entry(&queued, live));
    queue.chain(dead.into_iter().map(|letter| dead_letter_entry(&letter)))
}

fn queued_entry(queued: &QueuedMessage, live: Option<u64>) -> MessageListEntry {
    MessageListEntry {
        number: queued.number,
        row: queued.row,
        state: if live == Some(queued.generation) {
            MessageState::Delivering
        } else {
            MessageState::Queued
        },
        enqueued_at: queued.enqueued_at,
        expires_at: Some(queued.expires_at),
        deliveries: queued.deliveries,
    }
}

fn dead_letter_entry(letter: &DeadLetterEntry) -> MessageListEntry {
    MessageListEntry {
        number: letter.number,
        row: letter.row,
        state: MessageState::Dead {
            reason: letter.reason,
            at: letter.died_at,
        },
        enqueued_at: letter.enqueued_at,
        expires_at: None,
        deliveries: letter.deliveries,
    }
}

/// Lists feedback after `after_seq`, in the order in which the messages ended.
pub fn feedback(shared: &GroupShared, key: &DeviceKey, after_seq: u64, limit: u32) -> io::Result<FeedbackPage> {
    let (space, view) = shared.pinned()?;
    let KeyRange { from, to } = space.feedback_from(key, after_seq.saturating_add(1));
    let limit = limit.clamp(1, 1000) as usize;
    let mut page = FeedbackPage::default();
    let mut corruption = None;
    view.scan(&from, &to, &mut |row, value| {
        if page.rows.len() == limit {
            page.next = page.rows.last().map(|row: &FeedbackRow| row.seq);
            return false;
        }
        let decoded = codec::decode::<StoredFeedback>(value).map_err(invalid);
        match (keys::parse_feedback_seq(row), decoded) {
            (Some(seq), Ok(feedback)) => {
                page.rows.push(FeedbackRow {
                    seq,
                    message_id: feedback.message_id,
                    outcome: feedback.outcome,
                    at: feedback.at,
                    enqueued_at: feedback.enqueued_at,
                    deliveries: feedback.deliveries,
                });
                true
            }
            (_, Err(error)) => {
                corruption = Some(error);
                false
            }
            (None, _) => {
                corruption = Some(invalid("failed to decode a feedback key"));
                false
            }
        }
    })?;
    corruption.map_or(Ok(page), Err)
}
