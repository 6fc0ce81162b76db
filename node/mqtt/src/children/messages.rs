//! Cloud-to-device messages for children: fetched per channel, sent over the shared connection, and settled in the
//! channel that the PUBACK belongs to.
//!
//! Channels share the client's receive window. Each fetches at most what the window has left after the other channels'
//! requests, and they take turns round-robin.

use std::num::NonZeroU16;
use std::time::Instant;

use actors::device::{CloudToDeviceMessage, TakenMessage};
use actors::id::DeviceId;

use super::{ChildSessionState, GatewayChild, GatewayChildren};
use crate::mailbox::{MessageFetchResult, SessionChannel};
use crate::messages::{bytes_max, submit_fetch, SETTLEMENT};
use crate::reasons::DisconnectCause;

/// Maximum messages fetched for one child at a time, so that a long queue does not starve the others.
const FETCH_MAX: usize = 4;

impl GatewayChildren {
    /// The child may have messages to fetch.
    pub fn messages_noticed(&mut self, device: &DeviceId) {
        self.with_messages(device, |messages| messages.mark_available());
    }

    /// A new subscription may match messages that were skipped before.
    pub fn messages_subscribed(&mut self, device: &DeviceId) {
        self.with_messages(device, |messages| messages.subscribed());
    }

    /// Returns an unsent message that the client is not subscribed to.
    pub fn message_put_back(&mut self, device: &DeviceId, number: u64) {
        self.with_messages(device, |messages| messages.put_back(number));
    }

    /// See [`super::MessageDeliveryState::skip`].
    pub fn message_skipped(&mut self, device: &DeviceId, number: u64) {
        self.with_messages(device, |messages| messages.skip(number));
    }

    /// See [`super::MessageDeliveryState::revisit`].
    pub fn revisit_messages(&mut self) {
        for (channel, child) in &mut self.children {
            child.messages.revisit();
            if !child.messages.is_idle() {
                self.messaging.insert(*channel);
            }
        }
    }

    /// The message was sent and will not be acknowledged.
    pub fn message_sent_without_ack(&mut self, device: &DeviceId, number: u64, accepted: bool) {
        self.with_messages(device, |messages| messages.sent_without_ack(number, accepted));
    }

    /// The message was sent with this packet ID.
    pub fn message_sent(&mut self, device: &DeviceId, number: u64, packet_id: NonZeroU16) {
        if let Some(channel) = self.channels.get(device).copied() {
            self.sent.insert(packet_id, channel);
        }
        self.with_messages(device, |messages| messages.sent_as(number, packet_id));
    }

    fn with_messages(&mut self, device: &DeviceId, change: impl FnOnce(&mut super::MessageDeliveryState)) {
        let Some(channel) = self.channels.get(device).copied() else {
            return;
        };
        if let Some(child) = self.children.get_mut(&channel) {
            change(&mut child.messages);
            self.messaging.insert(channel);
        }
    }

    /// Handles the client's acknowledgement of a message for a child.
    pub fn acknowledged(&mut self, packet_id: NonZeroU16, accepted: bool) {
        let channel = self.sent.remove(&packet_id);
        let child = channel.and_then(|channel| Some((channel, self.children.get_mut(&channel)?)));
        if let Some((channel, child)) = child {
            child.messages.acknowledged(packet_id, accepted);
            self.messaging.insert(channel);
        }
    }

    /// Handles the result of a fetch. A result for an earlier session is ignored, because its messages are redelivered.
    pub fn messages_taken(&mut self, taken: MessageFetchResult, now: Instant) {
        let Some(child) = self.children.get_mut(&taken.channel) else {
            return;
        };
        let ChildSessionState::Open(guard) = &mut child.session else {
            return;
        };
        if guard.generation != taken.generation {
            return;
        }
        self.messaging.insert(taken.channel);
        if let Err(end) = child.messages.taken(taken.result, guard, now) {
            let device = child.key.device.clone();
            self.lost(&device, end == DisconnectCause::TakenOver, now);
        }
    }

    /// Settles and fetches messages for each channel. `capacity` is the client's free window after the connected
    /// device's own requests.
    pub fn submit_messages(&mut self, capacity: usize, now: Instant) {
        if self.messaging.is_empty() {
            return;
        }
        let mut capacity = self.remaining_capacity(capacity);
        let (before, after): (Vec<SessionChannel>, Vec<SessionChannel>) = self
            .messaging
            .iter()
            .partition(|channel| **channel <= self.last_fetched);
        for channel in after.into_iter().chain(before) {
            let requested = self.submit_messages_of(channel, capacity.min(FETCH_MAX), now);
            capacity -= requested;
            if requested > 0 {
                self.last_fetched = channel;
            }
        }
    }

    /// The next time to settle or fetch. `capacity` is as in [`Self::submit_messages`].
    pub fn messages_due_at(&self, capacity: usize) -> Option<Instant> {
        let capacity = self.remaining_capacity(capacity);
        let due_at = |child: &GatewayChild| child.messages.due_at(capacity > 0 && child.is_subscribed());
        self.messaging_children().filter_map(due_at).min()
    }

    /// The part of `capacity` that no channel has requested yet.
    fn remaining_capacity(&self, capacity: usize) -> usize {
        let expected: usize = self.messaging_children().map(|child| child.messages.expected()).sum();
        capacity.saturating_sub(expected)
    }

    fn messaging_children(&self) -> impl Iterator<Item = &GatewayChild> {
        self.messaging.iter().filter_map(|channel| self.children.get(channel))
    }

    /// Returns the number of messages requested.
    fn submit_messages_of(&mut self, channel: SessionChannel, capacity: usize, now: Instant) -> usize {
        let Some(child) = self.children.get_mut(&channel) else {
            self.messaging.remove(&channel);
            return 0;
        };
        let is_subscribed = child.is_subscribed();
        let ChildSessionState::Open(guard) = &mut child.session else {
            // The channel is processed again once it has a session.
            self.messaging.remove(&channel);
            return 0;
        };
        let settlement = child.messages.settlement(guard.generation, now);
        let mut requested = 0;
        if capacity > 0 && is_subscribed && child.messages.is_fetch_due(now) {
            let limits = (capacity, bytes_max(&child.shared));
            if let Some(take) = child.messages.start_fetch(guard, limits, now) {
                requested = usize::from(take.count_max);
                submit_fetch(&child.shared, &child.mailbox, channel, &child.key, take);
            }
        }
        if let Some(settlement) = settlement {
            child.submit(channel, SETTLEMENT, 0, settlement);
        }
        if child.messages.is_idle() {
            self.messaging.remove(&channel);
        }
        requested
    }

    /// Whether a message is ready and waits only for space in the write buffer.
    pub fn has_ready(&self) -> bool {
        self.messaging_children().any(|child| child.messages.is_ready())
    }

    /// The next message to send, and its child.
    pub fn next_message(&mut self) -> Option<(DeviceId, TakenMessage, CloudToDeviceMessage)> {
        for channel in &self.messaging {
            let Some(child) = self.children.get_mut(channel) else {
                continue;
            };
            let ChildSessionState::Open(guard) = &mut child.session else {
                continue;
            };
            if let Some((taken, message)) = child.messages.next_ready(guard) {
                return Some((child.key.device.clone(), taken, message));
            }
        }
        None
    }
}
