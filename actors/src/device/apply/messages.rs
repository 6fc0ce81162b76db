//! Applies cloud-to-device message events to a device's queue metadata.

use super::{require, InvalidEvent};
use crate::device::messages::REMINDER_AFTER_MS;
use crate::device::{DeadLetterEntry, DeliveryOutcome, DeviceState, MessageQueueState, MessageQueued, QueuedMessage};
use crate::time::Timestamp;

const NOT_QUEUED: InvalidEvent = InvalidEvent("the message is not in the queue");
const NO_SUCH_DEAD_LETTER: InvalidEvent = InvalidEvent("the dead letter does not exist");

pub(super) fn queue(
    state: &mut DeviceState,
    event: &MessageQueued,
    version: u64,
    at: Timestamp,
) -> Result<(), InvalidEvent> {
    require(state.registration.is_some(), "the device is not registered")?;
    require(
        event.number == version,
        "the message number does not equal the device version",
    )?;
    require(
        !state.messages().contains_id(&event.message.id),
        "the message ID is already in use",
    )?;
    push(
        state,
        at,
        QueuedMessage {
            number: event.number,
            row: event.number,
            id: event.message.id.as_str().into(),
            bytes: u32::try_from(event.message.body.len()).unwrap_or(u32::MAX),
            enqueued_at: at,
            expires_at: event.expires_at,
            deliveries: 0,
            generation: 0,
            packet_id: 0,
            resent: false,
        },
    )?;
    let messages = state.messages.get_or_insert_default();
    messages.record_id(&event.message.id, event.digest, event.ids_max);
    Ok(())
}

fn push(state: &mut DeviceState, at: Timestamp, queued: QueuedMessage) -> Result<(), InvalidEvent> {
    let last = state.messages().queue.last().map_or(0, |last| last.number);
    require(last < queued.number, "the message number does not increase")?;
    let connected = state.connected_via().is_some();
    let messages = state.messages.get_or_insert_default();
    messages.queue.push(queued);
    messages.reminders = 0;
    messages.reminder_at = connected.then(|| at.plus_millis(REMINDER_AFTER_MS));
    Ok(())
}

pub(super) fn send(
    state: &mut DeviceState,
    number: u64,
    (generation, packet_id, resent): (u64, u16, bool),
    at: Timestamp,
) -> Result<(), InvalidEvent> {
    let live = state
        .session
        .as_deref()
        .is_some_and(|s| s.generation == generation && s.connected);
    require(live, "the session is not the current one")?;
    let messages = state.messages.as_deref_mut().ok_or(NOT_QUEUED)?;
    let position = messages.position(number).ok_or(NOT_QUEUED)?;
    let queued = &mut messages.queue[position];
    queued.deliveries = queued.deliveries.saturating_add(1);
    queued.generation = generation;
    queued.packet_id = packet_id;
    queued.resent = resent;
    messages.last_packet_id = if resent { messages.last_packet_id } else { packet_id };
    messages.reminder_at.get_or_insert(at.plus_millis(REMINDER_AFTER_MS));
    Ok(())
}

pub(super) fn end(
    state: &mut DeviceState,
    number: u64,
    (outcome, feedback_seq, is_dead_lettered): (DeliveryOutcome, u64, bool),
    at: Timestamp,
) -> Result<(), InvalidEvent> {
    let messages = state.messages.as_deref_mut().ok_or(NOT_QUEUED)?;
    let position = messages.position(number).ok_or(NOT_QUEUED)?;
    require(
        messages.last_feedback.checked_add(1) == Some(feedback_seq),
        "the feedback seq is out of sequence",
    )?;
    messages.last_feedback = feedback_seq;
    let queued = messages.queue.remove(position);
    messages.reminders = 0;
    if messages.queue.is_empty() {
        messages.reminder_at = None;
    }
    if is_dead_lettered {
        messages.dead.push(DeadLetterEntry {
            number,
            row: queued.row,
            id: queued.id,
            bytes: queued.bytes,
            enqueued_at: queued.enqueued_at,
            died_at: at,
            deliveries: queued.deliveries,
            reason: outcome,
        });
    }
    Ok(())
}

pub(super) fn drop_dead(state: &mut DeviceState, number: u64) -> Result<(), InvalidEvent> {
    take_dead(state, number).map(drop)
}

fn take_dead(state: &mut DeviceState, number: u64) -> Result<DeadLetterEntry, InvalidEvent> {
    let messages = state.messages.as_deref_mut().ok_or(NO_SUCH_DEAD_LETTER)?;
    let position = messages
        .dead
        .iter()
        .position(|dead_letter| dead_letter.number == number);
    Ok(messages.dead.remove(position.ok_or(NO_SUCH_DEAD_LETTER)?))
}

pub(super) fn replay(
    state: &mut DeviceState,
    number: u64,
    (new_number, expires_at): (u64, Timestamp),
    version: u64,
    at: Timestamp,
) -> Result<(), InvalidEvent> {
    require(
        new_number == version,
        "the message number does not equal the device version",
    )?;
    let last = state.messages().queue.last().map_or(0, |last| last.number);
    require(last < new_number, "the message number does not increase")?;
    let dead_letter = take_dead(state, number)?;
    push(
        state,
        at,
        QueuedMessage {
            number: new_number,
            row: dead_letter.row,
            id: dead_letter.id,
            bytes: dead_letter.bytes,
            enqueued_at: at,
            expires_at,
            deliveries: 0,
            generation: 0,
            packet_id: 0,
            resent: false,
        },
    )
}

pub(super) fn trim_feedback(state: &mut DeviceState, before_seq: u64) -> Result<(), InvalidEvent> {
    let messages = messages(state)?;
    let trimmed = before_seq.checked_sub(1);
    let retained = messages.trimmed_feedback..=messages.last_feedback;
    let trimmed = trimmed.filter(|trimmed| retained.contains(trimmed));
    messages.trimmed_feedback = trimmed.ok_or(InvalidEvent("the feedback to trim does not exist"))?;
    Ok(())
}

pub(super) fn record_reminder(state: &mut DeviceState, next: Option<Timestamp>) -> Result<(), InvalidEvent> {
    let messages = messages(state)?;
    messages.reminders = messages.reminders.saturating_add(1);
    messages.reminder_at = next;
    Ok(())
}

fn messages(state: &mut DeviceState) -> Result<&mut MessageQueueState, InvalidEvent> {
    state
        .messages
        .as_deref_mut()
        .ok_or(InvalidEvent("the device has no message queue"))
}
