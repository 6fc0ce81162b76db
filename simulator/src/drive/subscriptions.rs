//! The subscriptions of a simulated device: those that its profile needs on Holdfast, and the fleet's own.

use std::num::NonZeroU16;

use actor_types::wire::topic::filter_matches;

use super::context::DriveContext;
use super::device::SimDevice;
use super::errors::SimConnectionError;
use super::packet::Qos2Packet;
use crate::plan::topic::TopicTemplate;
use crate::protocol::SimProtocolError;

/// The packet ID of the SUBSCRIBE for the fleet's first filter. Publishes use lower IDs.
const FIRST_FILTER_ID: u16 = 0xff00;
/// After the last phase, a subscriber stays connected until it has received nothing for this long, in µs.
const QUIET_US: u64 = 1_000_000;

impl SimDevice {
    /// Subscribes, unless the server still has the subscriptions.
    pub fn subscribe(&mut self, cx: &mut DriveContext) {
        if !self.session.is_subscribed {
            let (profile, id) = (&self.fleet.profile, &self.plan.id);
            let of_profile = [
                (profile.twin.is_some(), "twin/res/#"),
                (profile.twin.is_some(), "twin/desired"),
                (profile.methods.is_some(), "methods/+/+"),
                (profile.messages, "messages/+"),
            ];
            let mut filters = Vec::new();
            for (_, suffix) in of_profile
                .iter()
                .filter(|(is_needed, _)| *is_needed && cx.is_holdfast())
            {
                filters.push((self.in_flight.packet_id(), format!("devices/{id}/{suffix}"), 1));
            }
            for (packet_id, filter) in (FIRST_FILTER_ID..).zip(&self.fleet.subscriptions) {
                filters.push((packet_id, filter.render(self.topic_inputs(id)), self.subscription_qos()));
            }
            let mut out = bytes::BytesMut::new();
            for (packet_id, filter, qos) in filters {
                let packet_id = NonZeroU16::new(packet_id).expect("packet ids are not 0");
                match self.codec.subscribe(packet_id, &filter, qos, &mut out) {
                    Ok(()) => self.pending_subscriptions += 1,
                    Err(_) => cx.tally.error("failed to encode a subscription".into()),
                }
            }
            if let Some(wire) = &mut self.socket {
                wire.out.extend_from_slice(&out);
            }
        }
        if self.pending_subscriptions == 0 {
            self.catch_up(cx);
        }
    }

    fn subscription_qos(&self) -> u8 {
        self.fleet.spec.subscribe_qos.unwrap_or(1)
    }

    /// Handles a SUBACK. `code` is the granted QoS or the reason for a rejection.
    pub fn on_suback(
        &mut self,
        packet_id: NonZeroU16,
        code: u8,
        cx: &mut DriveContext,
    ) -> Result<(), SimConnectionError> {
        let index = usize::from(packet_id.get().wrapping_sub(FIRST_FILTER_ID));
        let (qos, accepted) = (self.subscription_qos(), &self.fleet.accepted_subscriptions);
        match self.fleet.subscriptions.get(index) {
            None if code >= 0x80 => cx.tally.error("subscription refused".into()),
            None => {}
            Some(_) if (qos..0x80).contains(&code) => {
                accepted.set(accepted.get() | (1 << index));
                cx.tally.counts.subscriptions += 1;
            }
            // The server supports the filter, so it is probably overloaded. The device reconnects and tries again.
            Some(_) if matches!(code, 0x80 | 0x83 | 0x97) && accepted.get() & (1 << index) != 0 => {
                return Err(SimConnectionError::SubscriptionRefused(code));
            }
            Some(filter) => {
                let filter = filter.render(self.topic_inputs(&self.plan.id));
                let reason = if code < qos {
                    format!("the server grants only QoS {code} for the subscription to {filter}; set subscribe_qos = {code}")
                } else {
                    format!("the server rejected the subscription to {filter} with code {code:#04x}")
                };
                self.fail_run(&reason, cx);
            }
        }
        self.pending_subscriptions = self.pending_subscriptions.saturating_sub(1);
        if self.pending_subscriptions == 0 {
            self.session.is_subscribed = true;
            self.waiting_us = self.is_awaiting().then_some(cx.now_us);
            self.catch_up(cx);
        }
        Ok(())
    }

    /// Fetches the twin to pick up changes made while the device was offline. This runs only after all subscriptions
    /// are acknowledged; otherwise a change between the response and the SUBACK would be missed.
    fn catch_up(&mut self, cx: &mut DriveContext) {
        let profile = &self.fleet.profile;
        let obeys = profile.twin.as_ref().is_some_and(|twin| !twin.obey.is_empty());
        if cx.is_holdfast() && profile.twin.is_some() && (obeys || profile.firmware.is_some()) {
            self.request_twin(cx);
        }
    }

    /// Acknowledges a message from the server. Returns `false` if it repeats a QoS 2 message.
    pub fn acknowledge(&mut self, packet_id: NonZeroU16, is_qos2: bool) -> Result<bool, SimProtocolError> {
        if let (Some(wire), false) = (&mut self.socket, self.plan.habits.never_acks) {
            if is_qos2 {
                Qos2Packet::Received.write(packet_id.get(), &mut wire.out);
            } else {
                let mut out = bytes::BytesMut::new();
                self.codec.acknowledge(packet_id, &mut out)?;
                wire.out.extend_from_slice(&out);
            }
        }
        Ok(!is_qos2 || self.session.unreleased.insert(packet_id))
    }

    /// The time until which a subscriber waits for the last messages of the run, in real µs; `None` if it does not wait.
    pub fn listens_until_us(&self, cx: &DriveContext) -> Option<u64> {
        if self.fleet.subscriptions.is_empty() || !self.session.is_subscribed || !self.is_live() {
            return None;
        }
        let end_us = cx.clock.real_us(cx.plan.curve.end_us());
        let limit_us = end_us + cx.plan.loaded.scenario.run.drain.micros() / 2;
        let until_us = (self.session.received_us.max(end_us) + QUIET_US).min(limit_us);
        (cx.now_us < until_us).then_some(until_us)
    }

    /// Counts a message if it matches one of the fleet's filters.
    pub fn count_received(&mut self, topic: &str, payload: &[u8], is_retained: bool, cx: &mut DriveContext) {
        let inputs = self.topic_inputs(&self.plan.id);
        let is_match = |filter: &TopicTemplate| {
            // On another broker, the device has no other subscriptions.
            if !cx.is_holdfast() {
                return true;
            }
            cx.topic.clear();
            filter.write(inputs, &mut cx.topic);
            std::str::from_utf8(&cx.topic).is_ok_and(|filter| filter_matches(filter, topic))
        };
        if self.fleet.subscriptions.iter().any(is_match) {
            self.session.received_us = cx.now_us;
            cx.tally.counts.received += 1;
            cx.tally.counts.received_retained += u64::from(is_retained);
            cx.tally.counts.received_bytes += payload.len() as u64;
        }
    }
}
