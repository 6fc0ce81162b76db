//! Outgoing PUBLISH packets of one connection: packet IDs, the client's receive window, and a bounded queue.
//!
//! The queue is volatile: packets that do not fit are dropped and counted. Clients repeat their requests, and desired
//! properties are resent on reconnect.

use std::collections::VecDeque;
use std::num::{NonZeroU16, NonZeroU32};

use actors::device::{Qos, SessionSubscription, PACKET_IDS};
use actors::wire::topic;
use bytes::BytesMut;
use rmqtt_codec::v5::PublishProperties;

use super::limits::MqttLimits;
use super::metrics;
use super::proto::{MqttProtocol, OutgoingPublish};

#[derive(Debug)]
pub struct DownlinkQueue {
    /// Each packet with the version of the desired properties that it carries, if any.
    queue: VecDeque<(OutgoingPublish, Option<u64>)>,
    queued_bytes: usize,
    unacknowledged: Vec<NonZeroU16>,
    /// Unacknowledged packets that carry desired properties, with their versions.
    desired: Vec<(NonZeroU16, u64)>,
    last_id: u16,
    window: usize,
}

impl DownlinkQueue {
    /// `receive_maximum` is the client's receive window.
    pub fn new(limits: &MqttLimits, receive_maximum: u16) -> Self {
        Self {
            queue: VecDeque::new(),
            queued_bytes: 0,
            unacknowledged: Vec::new(),
            desired: Vec::new(),
            last_id: 0,
            window: limits.down_in_flight_max.min(usize::from(receive_maximum)),
        }
    }

    /// Queues a packet, or drops it if the queue is full. Returns whether it was queued.
    pub fn push(&mut self, limits: &MqttLimits, outgoing: OutgoingPublish, desired: Option<u64>) -> bool {
        let bytes = outgoing.payload.len();
        let full = self.queue.len() >= limits.down_queue_max || self.queued_bytes + bytes > limits.down_queue_bytes_max;
        // An empty queue accepts any size; otherwise a large packet could never be sent.
        if full && !self.queue.is_empty() {
            metrics::downlink_dropped("queue_full");
            return false;
        }
        self.queued_bytes += bytes;
        self.queue.push_back((outgoing, desired));
        true
    }

    /// Moves into `out` what the window and `out_bytes_max` allow, in order.
    pub fn send(&mut self, protocol: &mut MqttProtocol, out: &mut BytesMut, out_bytes_max: usize) {
        while out.len() < out_bytes_max {
            let Some((next, _)) = self.queue.front() else {
                return;
            };
            if next.at_least_once && self.unacknowledged.len() >= self.window {
                return;
            }
            let Some((next, desired)) = self.queue.pop_front() else {
                return;
            };
            self.queued_bytes -= next.payload.len();
            let packet_id = next.at_least_once.then(|| self.free_id());
            if !protocol.publish(out, next, packet_id) {
                metrics::downlink_dropped("packet_too_large");
                continue;
            }
            metrics::downlink(if packet_id.is_some() { "qos1" } else { "qos0" });
            self.unacknowledged.extend(packet_id);
            self.desired.extend(packet_id.zip(desired));
        }
    }

    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Whether a packet is ready and waits only for space in the write buffer.
    pub fn is_waiting(&self) -> bool {
        self.queue
            .front()
            .is_some_and(|(next, _)| !next.at_least_once || self.unacknowledged.len() < self.window)
    }

    /// Handles a PUBACK; unknown IDs are ignored. Returns the version of the desired properties that the packet
    /// carried, if any.
    pub fn acknowledged(&mut self, packet_id: NonZeroU16) -> Option<u64> {
        self.unacknowledged.retain(|id| *id != packet_id);
        let index = self.desired.iter().position(|(id, _)| *id == packet_id)?;
        Some(self.desired.swap_remove(index).1)
    }

    /// Maximum unacknowledged QoS 1 publishes.
    pub fn window(&self) -> usize {
        self.window
    }

    /// The free part of the window.
    pub fn free_window(&self) -> usize {
        self.window.saturating_sub(self.unacknowledged.len())
    }

    pub fn is_in_flight(&self, packet_id: NonZeroU16) -> bool {
        self.unacknowledged.contains(&packet_id)
    }

    /// Counts a publish that bypassed the queue.
    pub fn track(&mut self, packet_id: NonZeroU16) {
        self.unacknowledged.push(packet_id);
    }

    /// Returns an unused packet ID.
    pub fn free_id(&mut self) -> NonZeroU16 {
        loop {
            // The upper half of the range is reserved for cloud-to-device messages.
            self.last_id = self.last_id % (*PACKET_IDS.start() - 1) + 1;
            // The window is far smaller than the ID range, so a free ID exists.
            if let Some(id) = NonZeroU16::new(self.last_id).filter(|id| !self.unacknowledged.contains(id)) {
                return id;
            }
        }
    }
}

/// How a publish is delivered: at the highest QoS of the matching subscriptions, with all their identifiers.
#[derive(Debug, PartialEq, Eq)]
pub struct SubscriptionMatch {
    pub qos: Qos,
    identifiers: Vec<NonZeroU32>,
}

impl SubscriptionMatch {
    /// Adds the subscription identifiers to `properties`.
    pub fn properties(self, properties: Option<Box<PublishProperties>>) -> Option<Box<PublishProperties>> {
        if self.identifiers.is_empty() {
            return properties;
        }
        let mut properties = properties.unwrap_or_default();
        properties.subscription_ids = self.identifiers;
        Some(properties)
    }
}

/// Matches `topic` against the subscriptions. Returns `None` if none matches.
pub fn match_subscriptions(subscriptions: &[SessionSubscription], topic: &str) -> Option<SubscriptionMatch> {
    let mut matching = subscriptions
        .iter()
        .filter(|s| topic::filter_matches(&s.filter, topic))
        .peekable();
    matching.peek()?;
    let mut grant = SubscriptionMatch {
        qos: Qos::AtMostOnce,
        identifiers: Vec::new(),
    };
    for subscription in matching {
        grant.qos = grant.qos.max(subscription.qos);
        grant.identifiers.extend(NonZeroU32::new(subscription.identifier));
    }
    Some(grant)
}
