//! Messages to children: asked for lane by lane, sent over the one connection, settled in the lane
//! of the child that a PUBACK speaks for.
//!
//! The client's window is shared: a lane asks for no more than what the window has room for beside
//! what other lanes have asked for, and the lane behind the one that asked last asks first.

use std::num::NonZeroU16;
use std::time::Instant;

use actors::device::{CloudToDeviceMessage, TakenMessage};
use actors::id::DeviceId;

use super::{ChildSessionState, GatewayChild, GatewayChildren};
use crate::mailbox::{MessageFetchResult, SessionChannel};
use crate::messages::{bytes_max, submit_fetch, SETTLEMENT};
use crate::reasons::DisconnectCause;

/// Messages one child is handed at a time, so that one with many leaves room for the others.
const FETCH_MAX: usize = 4;

impl GatewayChildren {
    /// There may be something to ask for.
    pub fn messages_noticed(&mut self, device: &DeviceId) {
        self.with_messages(device, |messages| messages.mark_available());
    }

    /// What did not interest the client before may do so now.
    pub fn messages_subscribed(&mut self, device: &DeviceId) {
        self.with_messages(device, |messages| messages.subscribed());
    }

    /// It was not sent: the client does not want it.
    pub fn message_put_back(&mut self, device: &DeviceId, number: u64) {
        self.with_messages(device, |messages| messages.put_back(number));
    }

    /// It was sent, and nobody will acknowledge it.
    pub fn message_sent_without_ack(&mut self, device: &DeviceId, number: u64, accepted: bool) {
        self.with_messages(device, |messages| messages.sent_without_ack(number, accepted));
    }

    /// It was sent under this packet id of the connection.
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

    /// The client's answer to a packet that is not about the connection's own device.
    pub fn acknowledged(&mut self, packet_id: NonZeroU16, accepted: bool) {
        let channel = self.sent.remove(&packet_id);
        let child = channel.and_then(|channel| Some((channel, self.children.get_mut(&channel)?)));
        if let Some((channel, child)) = child {
            child.messages.acknowledged(packet_id, accepted);
            self.messaging.insert(channel);
        }
    }

    /// The answer to a lane's question; one of a session that is no more is ignored, for what it
    /// brought is handed over again.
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

    /// Settles and asks, lane by lane; `room` is what the client's window takes beside what the
    /// connection's own device has asked for.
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

    /// When to settle or to ask again; `room` as above.
    pub fn messages_due_at(&self, capacity: usize) -> Option<Instant> {
        let capacity = self.remaining_capacity(capacity);
        let due_at = |child: &GatewayChild| child.messages.due_at(capacity > 0 && !child.subscriptions.is_empty());
        self.messaging_children().filter_map(due_at).min()
    }

    /// Of `room`, what lanes have not asked for yet.
    fn remaining_capacity(&self, capacity: usize) -> usize {
        let expected: usize = self.messaging_children().map(|child| child.messages.expected()).sum();
        capacity.saturating_sub(expected)
    }

    fn messaging_children(&self) -> impl Iterator<Item = &GatewayChild> {
        self.messaging.iter().filter_map(|channel| self.children.get(channel))
    }

    /// Gives how many were asked for.
    fn submit_messages_of(&mut self, channel: SessionChannel, capacity: usize, now: Instant) -> usize {
        let Some(child) = self.children.get_mut(&channel) else {
            self.messaging.remove(&channel);
            return 0;
        };
        let ChildSessionState::Open(guard) = &mut child.session else {
            // It is looked at again once there is a session.
            self.messaging.remove(&channel);
            return 0;
        };
        let settlement = child.messages.settlement(guard.generation, now);
        let mut requested = 0;
        if capacity > 0 && !child.subscriptions.is_empty() && child.messages.is_fetch_due(now) {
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

    /// Something could be sent, were there room in the write buffer.
    pub fn has_ready(&self) -> bool {
        self.messaging_children().any(|child| child.messages.is_ready())
    }

    /// The next message to send, and to which child.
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
