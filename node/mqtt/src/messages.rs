//! Cloud-to-device messages on one connection: fetched from the device's queue, sent in order, and settled by the
//! client's acknowledgements. The device is the connected one or one of its children.
//!
//! The queue itself is replicated device state. The state here is volatile: unsettled messages are redelivered on the
//! next connection.

use std::collections::VecDeque;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actors::device::{CloudToDeviceMessage, Command, Qos, Settlement, TakenMessage, PACKET_IDS};
use actors::id::{DeviceId, DeviceKey};
use actors::ports::{CallError, CallResult, MessagePushed};
use bytestring::ByteString;
use cluster::api::{MessagesTaken, TakeMessages};
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::PublishProperties;
use tokio::io::{AsyncRead, AsyncWrite};

use super::connection::MqttConnection;
use super::downlink::{match_subscriptions, SubscriptionMatch};
use super::mailbox::{ConnectionMailbox, MessageFetchResult, SessionChannel, OWN_CHANNEL};
use super::metrics;
use super::profile::MessageRendering;
use super::reasons::{self, DisconnectCause};
use super::session::SessionGuard;
use super::shared::GatewayContext;

/// The number that identifies the response to a settlement; see `connection`.
pub(super) const SETTLEMENT: u64 = u64::MAX - 1;
/// Delay before a failed fetch or settlement is retried.
const RETRY: Duration = Duration::from_millis(200);
/// Delay when the node has no memory budget for the content.
const NO_MEMORY_RETRY: Duration = Duration::from_secs(1);
/// Accounting overhead of a message.
const OVERHEAD_BYTES: usize = 512;
/// More than the longest queue. Skipped messages may have expired, so the oldest are forgotten.
const SKIPPED_MAX: usize = 1024;

/// The part of a device's queue that a connection holds.
#[derive(Debug, Default)]
pub(super) struct MessageDeliveryState {
    /// Fetched and not acknowledged by the client.
    unacked: Vec<UnackedMessage>,
    /// Fetched and not sent yet, in order.
    ready: VecDeque<(TakenMessage, CloudToDeviceMessage)>,
    /// The highest message number fetched.
    last: u64,
    /// The queue may hold more messages.
    waiting: bool,
    /// The last fetch returned nothing. It is repeated only after a change.
    blocked: bool,
    /// The number of messages requested by the fetch in flight.
    fetching: Option<usize>,
    /// Bytes reserved for its result.
    reserved: usize,
    fetch_at: Option<Instant>,
    /// Acknowledged by the client and not committed yet. At most the client's window.
    settled: Vec<Settlement>,
    /// Number of those, from the front, whose commit is in flight.
    settling: usize,
    settle_at: Option<Instant>,
    /// Set while messages that a profile could not send are left in the queue.
    skipped: Option<Box<SkippedMessages>>,
}

#[derive(Debug, Default)]
struct SkippedMessages {
    numbers: VecDeque<u64>,
    /// They are due again. Messages from before the next fetch are not sent, because they would overtake them.
    is_revisited: bool,
}

#[derive(Clone, Copy, Debug)]
struct UnackedMessage {
    number: u64,
    packet_id: u16,
}

impl MessageDeliveryState {
    /// `queued` is the queue length when the session was opened.
    pub(super) fn new(queued: u32) -> Self {
        Self {
            waiting: queued > 0,
            ..Self::default()
        }
    }

    /// The queue may have messages to fetch.
    pub(super) fn mark_available(&mut self) {
        self.waiting = true;
        self.blocked = false;
    }

    /// Compares the reported queue length with the messages held here.
    pub(super) fn on_queue_length(&mut self, queued: u32) {
        if queued as usize > self.unacked.len() + self.settled.len() {
            self.mark_available();
        }
    }

    /// A new subscription may match messages that were skipped before.
    pub(super) fn subscribed(&mut self) {
        self.blocked = false;
    }

    /// Leaves a fetched message in the queue until [`Self::revisit`]. Later messages may overtake it, because with a
    /// profile they have other topics.
    pub(super) fn skip(&mut self, number: u64) {
        self.remove(number);
        let numbers = &mut self.skipped.get_or_insert_default().numbers;
        if numbers.len() >= SKIPPED_MAX {
            numbers.pop_front();
        }
        numbers.push_back(number);
    }

    /// Fetches the skipped messages again, before any later ones.
    pub(super) fn revisit(&mut self) {
        if let Some(skipped) = &mut self.skipped {
            skipped.is_revisited = true;
            self.mark_available();
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// The time of the next retry. `may_fetch` means that the client has a subscription and a free window. Otherwise no
    /// fetch is scheduled, because the client's next packet triggers it.
    pub(super) fn due_at(&self, may_fetch: bool) -> Option<Instant> {
        let take = self.fetch_at.filter(|_| may_fetch && self.needs_fetch());
        let settle = self
            .settle_at
            .filter(|_| self.settling == 0 && !self.settled.is_empty());
        [take, settle].into_iter().flatten().min()
    }

    /// Accepts a message that was pushed with its notification, if it is the next one.
    fn pushed(&mut self, pushed: MessagePushed, session: &mut SessionGuard, capacity: usize, now: Instant) {
        let next = pushed.taken.number > self.last && pushed.previous <= self.last;
        if next && self.fetching.is_none() && self.unacked.len() < capacity {
            self.hold(pushed.taken, pushed.message, session, now);
        } else {
            self.mark_available();
        }
    }

    /// Returns `false` if the node has no memory budget for it. It is then fetched again.
    fn hold(
        &mut self,
        taken: TakenMessage,
        message: CloudToDeviceMessage,
        session: &mut SessionGuard,
        now: Instant,
    ) -> bool {
        if self.knows(taken.number) {
            return true;
        }
        if !session.hold(cost(&message)) {
            self.mark_available();
            self.fetch_at = Some(now + NO_MEMORY_RETRY);
            return false;
        }
        self.last = self.last.max(taken.number);
        self.unacked.push(UnackedMessage {
            number: taken.number,
            // No ID until it is sent, because another message may use the ID meanwhile.
            packet_id: 0,
        });
        self.ready.push_back((taken, message));
        true
    }

    fn knows(&self, number: u64) -> bool {
        self.unacked.iter().any(|unacked| unacked.number == number) || self.settled.iter().any(|s| s.number == number)
    }

    pub(super) fn is_fetch_due(&self, now: Instant) -> bool {
        let early = self.fetch_at.is_some_and(|at| now < at);
        !early && self.needs_fetch()
    }

    fn needs_fetch(&self) -> bool {
        self.waiting && !self.blocked && self.fetching.is_none() && !self.is_ready()
    }

    /// Builds a fetch for up to `capacity` messages of at most `bytes_max` each. Returns `None` if the node has no
    /// memory budget.
    pub(super) fn start_fetch(
        &mut self,
        session: &mut SessionGuard,
        (capacity, bytes_max): (usize, usize),
        now: Instant,
    ) -> Option<TakeMessages> {
        // The result arrives in one piece, so its memory is reserved first.
        let mut counts = [capacity, 1].into_iter();
        let reserved = counts.find_map(|count| Some((count, session.hold_up_to(count * bytes_max)?)));
        let Some((count, reserved)) = reserved else {
            self.fetch_at = Some(now + RETRY);
            return None;
        };
        (self.waiting, self.fetching, self.fetch_at) = (false, Some(count), None);
        self.reserved = reserved;
        if self.skipped.take_if(|skipped| skipped.is_revisited).is_some() {
            self.last = 0;
        }
        let skipped = self.skipped.iter().flat_map(|skipped| &skipped.numbers).copied();
        let unacked = self.unacked.iter().map(|unacked| unacked.number).chain(skipped);
        Some(TakeMessages {
            generation: session.generation,
            held: unacked.chain(self.settled.iter().map(|s| s.number)).collect(),
            count_max: u16::try_from(count).unwrap_or(u16::MAX),
        })
    }

    /// Number of messages that are ready or being fetched.
    pub(super) fn expected(&self) -> usize {
        self.ready.len() + self.fetching.unwrap_or(0)
    }

    /// Whether there is nothing to fetch, send or settle.
    pub(super) fn is_idle(&self) -> bool {
        (!self.waiting || self.blocked) && self.fetching.is_none() && self.ready.is_empty() && self.settled.is_empty()
    }

    /// Takes the next message to send and releases its memory budget.
    pub(super) fn next_ready(&mut self, session: &mut SessionGuard) -> Option<(TakenMessage, CloudToDeviceMessage)> {
        loop {
            let (taken, message) = self.ready.pop_front()?;
            session.release(cost(&message));
            if !self.skipped.as_ref().is_some_and(|skipped| skipped.is_revisited) {
                return Some((taken, message));
            }
            self.remove(taken.number);
        }
    }

    pub(super) fn taken(
        &mut self,
        result: Result<MessagesTaken, CallError>,
        session: &mut SessionGuard,
        now: Instant,
    ) -> Result<(), DisconnectCause> {
        self.fetching = None;
        session.release(std::mem::take(&mut self.reserved));
        match result {
            Ok(taken) => {
                // The result may miss messages that were queued during the fetch.
                let mark_available = self.waiting;
                self.waiting |= taken.more;
                self.blocked = taken.messages.is_empty() && !mark_available;
                for (taken, message) in taken.messages {
                    if !self.hold(taken, message, session, now) {
                        // The next one may be smaller, and must not overtake it.
                        break;
                    }
                }
                Ok(())
            }
            Err(CallError::Refused(refusal)) => reasons::ends_session(&refusal).map_or(Ok(()), Err),
            Err(_) => {
                self.mark_available();
                self.fetch_at = Some(now + RETRY);
                Ok(())
            }
        }
    }

    /// Handles a PUBACK. Returns whether it was for one of these messages.
    pub(super) fn acknowledged(&mut self, packet_id: NonZeroU16, accepted: bool) -> bool {
        let position = self
            .unacked
            .iter()
            .position(|unacked| unacked.packet_id == packet_id.get());
        let Some(position) = position else {
            return false;
        };
        let number = self.unacked.remove(position).number;
        self.settle(number, accepted);
        true
    }

    /// Returns a message that the client is not subscribed to. Later messages do not overtake it: it is fetched first
    /// once the client subscribes again, which may already be in progress.
    pub(super) fn put_back(&mut self, number: u64) {
        self.remove(number);
        self.last = self.last.min(number.saturating_sub(1));
        (self.waiting, self.blocked) = (true, true);
    }

    fn remove(&mut self, number: u64) {
        self.unacked.retain(|unacked| unacked.number != number);
    }

    /// The message was sent with this packet ID.
    pub(super) fn sent_as(&mut self, number: u64, packet_id: NonZeroU16) {
        if let Some(unacked) = self.unacked.iter_mut().find(|unacked| unacked.number == number) {
            unacked.packet_id = packet_id.get();
        }
    }

    /// The message was sent and will not be acknowledged.
    pub(super) fn sent_without_ack(&mut self, number: u64, accepted: bool) {
        self.remove(number);
        self.settle(number, accepted);
    }

    fn settle(&mut self, number: u64, accepted: bool) {
        self.settled.push(Settlement { number, accepted });
    }

    /// The settlement command that is due, if any.
    pub(super) fn settlement(&mut self, generation: u64, now: Instant) -> Option<Command> {
        let early = self.settle_at.is_some_and(|at| now < at);
        if self.settling > 0 || self.settled.is_empty() || early {
            return None;
        }
        self.settling = self.settled.len();
        self.settle_at = None;
        Some(self.command(generation))
    }

    fn command(&self, generation: u64) -> Command {
        Command::SettleMessages {
            generation,
            settled: self.settled.clone(),
        }
    }

    /// Settlement is idempotent, so any failure is retried.
    pub(super) fn on_settlement_response(&mut self, result: &CallResult, now: Instant) {
        let count = std::mem::take(&mut self.settling);
        match result {
            Ok(_) | Err(CallError::Refused(_)) => drop(self.settled.drain(..count)),
            Err(_) => self.settle_at = Some(now + RETRY),
        }
    }

    /// The command for acknowledgements that may be uncommitted when the connection closes.
    pub(super) fn unsettled(self, generation: u64) -> Option<Command> {
        (!self.settled.is_empty()).then(|| self.command(generation))
    }
}

fn cost(message: &CloudToDeviceMessage) -> usize {
    message.bytes() + OVERHEAD_BYTES
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    pub(super) fn message_pushed(&mut self, pushed: MessagePushed) {
        if self.ending.is_none() {
            let capacity = self.downlinks.window();
            self.messages.pushed(pushed, &mut self.session, capacity, self.now);
        }
    }

    pub(super) fn messages_taken(&mut self, taken: MessageFetchResult) -> Result<(), DisconnectCause> {
        if taken.channel == OWN_CHANNEL {
            return self.messages.taken(taken.result, &mut self.session, self.now);
        }
        if let Some(children) = &mut self.children {
            children.messages_taken(taken, self.now);
        }
        Ok(())
    }

    pub(super) fn messages_settled(&mut self, result: &CallResult) {
        self.messages.on_settlement_response(result, self.now);
    }

    /// Submits the fetches and settlements that are due.
    pub(super) fn submit_messages(&mut self) {
        let generation = self.session.generation;
        if let Some(command) = self.messages.settlement(generation, self.now) {
            self.submit(SETTLEMENT, 0, command);
        }
        let capacity = self.message_capacity();
        if capacity > 0 && !self.subscriptions.is_empty() && self.messages.is_fetch_due(self.now) {
            let requested = (capacity, bytes_max(&self.shared));
            if let Some(take) = self.messages.start_fetch(&mut self.session, requested, self.now) {
                submit_fetch(&self.shared, &self.session.mailbox, OWN_CHANNEL, &self.key, take);
            }
        }
        let left = capacity.saturating_sub(self.messages.expected());
        if let Some(children) = &mut self.children {
            children.submit_messages(left, self.now);
        }
    }

    /// The client's free window; 0 once the connection is closing.
    fn message_capacity(&self) -> usize {
        match self.ending {
            None => self.downlinks.free_window(),
            Some(_) => 0,
        }
    }

    /// The next time to fetch or settle, for the device and its children.
    pub(super) fn messages_due_at(&self) -> Option<Instant> {
        let capacity = self.message_capacity();
        let own = self.messages.due_at(capacity > 0 && !self.subscriptions.is_empty());
        let left = capacity.saturating_sub(self.messages.expected());
        let children = self.children.as_ref();
        let children = children.and_then(|children| children.messages_due_at(left));
        [own, children].into_iter().flatten().min()
    }

    /// Sends as many messages as the client's window and the write buffer allow.
    pub(super) fn send_messages(&mut self) {
        let limit = self.shared.limits.write_buffer_bytes_max;
        while self.messages.is_ready() && self.downlinks.free_window() > 0 && self.socket.output.len() < limit {
            let Some((taken, message)) = self.messages.next_ready(&mut self.session) else {
                return;
            };
            self.send_message(&taken, message);
        }
    }

    /// Like [`Self::send_messages`], for the children.
    pub(super) fn send_messages_of_children(&mut self) {
        let limit = self.shared.limits.write_buffer_bytes_max;
        while self.downlinks.free_window() > 0 && self.socket.output.len() < limit {
            let next = self.children.as_mut().and_then(|children| children.next_message());
            let Some((child, taken, message)) = next else {
                return;
            };
            self.send_message_of_child(&child, &taken, message);
        }
    }

    /// The topic of a message and the subscriptions that match it. A profile may also replace its body. `None` if the
    /// message is not sent.
    fn address_message(
        &mut self,
        device: &DeviceId,
        number: u64,
        message: &mut CloudToDeviceMessage,
    ) -> Option<(String, SubscriptionMatch)> {
        match self.render_message(device, message) {
            Some(MessageRendering::Send(downlink, grant)) => {
                message.body = downlink.payload;
                return Some((downlink.topic, grant));
            }
            Some(MessageRendering::Wait(reason)) => {
                self.postpone_message(device, (number, &message.id), &reason);
                return None;
            }
            Some(MessageRendering::Reject(reason)) => {
                self.reject_message(device, (number, &message.id), &reason);
                return None;
            }
            None => {}
        }
        let topic = self.dialect.message(device, message);
        let grant = match_subscriptions(self.subscriptions_to(&topic), &topic);
        match &mut self.children {
            _ if grant.is_some() => {}
            Some(children) if *device != self.key.device => children.message_put_back(device, number),
            _ => self.messages.put_back(number),
        }
        Some((topic, grant?))
    }

    fn send_message_of_child(&mut self, child: &DeviceId, taken: &TakenMessage, mut message: CloudToDeviceMessage) {
        let Some((topic, grant)) = self.address_message(child, taken.number, &mut message) else {
            return;
        };
        let packet_id = id_for_child(child, taken.packet_id);
        let written = self.write_message((taken, message), (topic, grant), packet_id);
        let Some(children) = &mut self.children else {
            return;
        };
        match written {
            MessageWriteResult::AwaitingAck(packet_id) => children.message_sent(child, taken.number, packet_id),
            MessageWriteResult::Settled(accepted) => children.message_sent_without_ack(child, taken.number, accepted),
        }
    }

    fn send_message(&mut self, taken: &TakenMessage, mut message: CloudToDeviceMessage) {
        let own = self.key.device.clone();
        let Some((topic, grant)) = self.address_message(&own, taken.number, &mut message) else {
            return;
        };
        match self.write_message((taken, message), (topic, grant), taken.packet_id) {
            MessageWriteResult::AwaitingAck(packet_id) => self.messages.sent_as(taken.number, packet_id),
            MessageWriteResult::Settled(accepted) => self.messages.sent_without_ack(taken.number, accepted),
        }
    }

    /// Sends a message with `packet_id`, as in earlier deliveries in this session. If another device's message is in
    /// flight with that ID, it gets a different one and appears new to the client.
    fn write_message(
        &mut self,
        (taken, message): (&TakenMessage, CloudToDeviceMessage),
        (topic, grant): (String, SubscriptionMatch),
        packet_id: u16,
    ) -> MessageWriteResult {
        let requested = NonZeroU16::new(packet_id).filter(|_| grant.qos == Qos::AtLeastOnce);
        let is_free = requested.is_none_or(|id| !self.downlinks.is_in_flight(id));
        let packet_id = requested.map(|id| if is_free { id } else { self.downlinks.free_id() });
        let mut publish = publish_of((taken, message), (topic, grant), packet_id, self.protocol.is_v5());
        publish.dup = taken.resent && packet_id.is_some() && is_free;
        let sent = self.protocol.publish_packet(&mut self.socket.output, publish);
        metrics::message_sent(sent, taken.enqueued_at, taken.resent);
        match packet_id {
            Some(packet_id) if sent => {
                self.downlinks.track(packet_id);
                MessageWriteResult::AwaitingAck(packet_id)
            }
            // Without a PUBACK to wait for, it is settled immediately. A message that is too large for the client
            // counts as sent in MQTT, but not as accepted.
            _ => MessageWriteResult::Settled(sent),
        }
    }
}

/// The result of writing a message.
enum MessageWriteResult {
    /// The client will acknowledge this packet id.
    AwaitingAck(NonZeroU16),
    /// No acknowledgement will follow. Holds whether the message counts as accepted.
    Settled(bool),
}

/// Every device's queue numbers its packet IDs from the same start. A child's IDs are shifted by a hash of its name, so
/// they rarely collide and are stable across the connections of a session.
fn id_for_child(child: &DeviceId, packet_id: u16) -> u16 {
    let (first, count) = (*PACKET_IDS.start(), PACKET_IDS.len() as u64);
    let shift = xxhash_rust::xxh3::xxh3_64(child.as_str().as_bytes()) % count;
    let offset = (u64::from(packet_id.saturating_sub(first)) + shift) % count;
    first + u16::try_from(offset).expect("there are fewer than 2^16 packet ids")
}

/// The maximum memory cost of one message.
pub(super) fn bytes_max(shared: &GatewayContext) -> usize {
    shared.policy.get().message_bytes_max + OVERHEAD_BYTES
}

/// Submits a fetch. The result arrives in the mailbox.
pub(super) fn submit_fetch(
    shared: &GatewayContext,
    mailbox: &Arc<ConnectionMailbox>,
    channel: SessionChannel,
    device: &DeviceKey,
    take: TakeMessages,
) {
    let (mailbox, generation) = (mailbox.clone(), take.generation);
    let reply = Box::new(move |result| {
        mailbox.messages_taken(MessageFetchResult {
            channel,
            generation,
            result,
        });
    });
    shared.devices.take_messages(device.clone(), take, reply);
}

fn publish_of(
    (taken, message): (&TakenMessage, CloudToDeviceMessage),
    (topic, grant): (String, SubscriptionMatch),
    packet_id: Option<NonZeroU16>,
    is_v5: bool,
) -> Box<Publish> {
    let v5_properties = is_v5.then(|| Box::new(properties(taken, &message)));
    Box::new(Publish {
        dup: false,
        retain: false,
        qos: packet_id.map_or(QoS::AtMostOnce, |_| QoS::AtLeastOnce),
        topic: topic.into(),
        packet_id,
        properties: v5_properties
            .and_then(|v5_properties| grant.properties(Some(v5_properties)))
            .map(|v5_properties| *v5_properties),
        payload: message.body.into(),
    })
}

/// Includes the remaining lifetime, so that a client with its own queue can expire the message.
fn properties(taken: &TakenMessage, message: &CloudToDeviceMessage) -> PublishProperties {
    // Never exceeds the original lifetime, even if this node's clock is slightly behind the leader's.
    let from = node_base::clock::now().max(taken.enqueued_at);
    let left_ms = taken.expires_at.0.saturating_sub(from.0);
    let left_secs = u32::try_from(left_ms.div_ceil(1000)).unwrap_or(u32::MAX);
    let text = |text: &String| ByteString::from(text.as_str());
    PublishProperties {
        message_expiry_interval: Some(std::num::NonZeroU32::new(left_secs).unwrap_or(std::num::NonZeroU32::MIN)),
        content_type: message.content_type.as_ref().map(text),
        user_properties: message
            .properties
            .iter()
            .map(|(name, value)| (text(name), text(value)))
            .collect(),
        ..PublishProperties::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A past deadline for a fetch that cannot run would wake the connection in a busy loop.
    #[test]
    fn no_deadline_is_set_for_an_impossible_fetch() {
        let now = Instant::now();
        let mut messages = MessageDeliveryState {
            fetch_at: Some(now),
            ..MessageDeliveryState::new(1)
        };
        assert_eq!(messages.due_at(true), Some(now));
        assert_eq!(messages.due_at(false), None, "no free window, or no subscription");
        messages.blocked = true;
        assert_eq!(messages.due_at(true), None, "no message matches a subscription");
        messages.sent_without_ack(1, true);
        messages.settle_at = Some(now);
        assert_eq!(messages.due_at(false), Some(now), "settlement needs neither");
    }
}
