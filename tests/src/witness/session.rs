//! Tracks one device's unacknowledged publishes and resends them after a reconnect.
//!
//! This module does no I/O and reads no clock. A publish keeps its packet id, number and payload until it is
//! acknowledged or rejected. Resends use the original order and set DUP.

use std::collections::VecDeque;
use std::time::Instant;

use bytes::BytesMut;

use super::payload;
use super::protocol::{DUP, MQTT_5};
use crate::clients::raw;

/// Maximum outstanding publishes per device, regardless of the server's limit.
pub const WINDOW_MAX: u16 = 1024;

/// Content of a publish. Numbers start at 1 and are unique per device and kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PublishContent {
    Telemetry { n: u32 },
    Twin { k: u32 },
}

#[derive(Clone, Copy, Debug)]
pub struct UnackedPublish {
    pub packet_id: u16,
    pub content: PublishContent,
    /// Scheduled send time; latency is measured from here.
    pub intended: Instant,
    /// Number of send attempts.
    pub sends: u16,
}

/// Names and sizes of the messages of one device; constant for a run.
pub struct WitnessProfile {
    pub device: String,
    pub run: u32,
    pub payload_bytes: usize,
    pub telemetry_topic: String,
    pub message_ids: bool,
}

impl WitnessProfile {
    pub fn new(device: String, run: u32, payload_bytes: usize, message_ids: bool) -> Self {
        let telemetry_topic = format!("devices/{device}/telemetry");
        Self {
            device,
            run,
            payload_bytes,
            telemetry_topic,
            message_ids,
        }
    }

    pub fn twin_response_filter(&self) -> String {
        format!("devices/{}/twin/res/#", self.device)
    }
}

pub struct WitnessSession {
    pub profile: WitnessProfile,
    /// The protocol level.
    pub version: u8,
    outstanding: VecDeque<UnackedPublish>,
    telemetry_outstanding: usize,
    next_packet_id: u16,
    next_n: u32,
    next_k: u32,
}

impl WitnessSession {
    pub fn new(profile: WitnessProfile, version: u8) -> Self {
        Self {
            profile,
            version,
            outstanding: VecDeque::new(),
            telemetry_outstanding: 0,
            next_packet_id: 1,
            next_n: 1,
            next_k: 1,
        }
    }

    pub fn outstanding(&self) -> &VecDeque<UnackedPublish> {
        &self.outstanding
    }

    pub fn telemetry_outstanding(&self) -> usize {
        self.telemetry_outstanding
    }

    /// The highest telemetry number sent so far; 0 before the first.
    pub fn telemetry_sent(&self) -> u32 {
        self.next_n - 1
    }

    /// Writes the next telemetry publish.
    pub fn publish_telemetry(&mut self, intended: Instant, out: &mut BytesMut) -> u32 {
        let n = self.next_n;
        self.first_send(PublishContent::Telemetry { n }, intended, out);
        self.next_n += 1;
        self.telemetry_outstanding += 1;
        n
    }

    /// Writes the next twin report and returns its number.
    pub fn publish_twin(&mut self, now: Instant, out: &mut BytesMut) -> u32 {
        let k = self.next_k;
        self.first_send(PublishContent::Twin { k }, now, out);
        self.next_k += 1;
        k
    }

    /// Returns an unused packet id, for example for a SUBSCRIBE.
    pub fn packet_id(&mut self) -> u16 {
        loop {
            let id = self.next_packet_id;
            self.next_packet_id = id.wrapping_add(1);
            if id != 0 && self.outstanding.iter().all(|o| o.packet_id != id) {
                return id;
            }
        }
    }

    /// Removes the publish with `packet_id` and returns it with a flag for whether it was the oldest.
    /// Returns `None` if no such publish is outstanding.
    pub fn settle(&mut self, packet_id: u16) -> Option<(UnackedPublish, bool)> {
        let at = self.outstanding.iter().position(|o| o.packet_id == packet_id)?;
        let settled = self.outstanding.remove(at)?;
        if matches!(settled.content, PublishContent::Telemetry { .. }) {
            self.telemetry_outstanding -= 1;
        }
        Some((settled, at == 0))
    }

    /// Resends all outstanding publishes, oldest first, with DUP set.
    pub fn resend(&mut self, out: &mut BytesMut) {
        for at in 0..self.outstanding.len() {
            let mut packet = self.encode(self.outstanding[at]);
            packet[0] |= DUP;
            out.extend_from_slice(&packet);
            let sends = &mut self.outstanding[at].sends;
            *sends = sends.saturating_add(1);
        }
    }

    fn first_send(&mut self, content: PublishContent, intended: Instant, out: &mut BytesMut) {
        let sent = UnackedPublish {
            packet_id: self.packet_id(),
            content,
            intended,
            sends: 1,
        };
        out.extend_from_slice(&self.encode(sent));
        self.outstanding.push_back(sent);
    }

    fn encode(&self, sent: UnackedPublish) -> Vec<u8> {
        let profile = &self.profile;
        let mut bytes = BytesMut::with_capacity(profile.payload_bytes + 16);
        let (topic, message_id) = match sent.content {
            PublishContent::Telemetry { n } => {
                payload::telemetry(&profile.device, profile.run, n, profile.payload_bytes, &mut bytes);
                let id = profile.message_ids.then(|| format!("{}-{n}", profile.run));
                (profile.telemetry_topic.clone(), id)
            }
            PublishContent::Twin { k } => {
                payload::twin_report(profile.run, k, &mut bytes);
                let topic = format!("devices/{}/twin/reported/{}-{k}", profile.device, profile.run);
                (topic, None)
            }
        };
        match message_id.filter(|_| self.version == MQTT_5) {
            Some(id) => raw::publish_with(&topic, sent.packet_id, &[("message-id", &id)], &bytes),
            None => raw::publish(self.version, topic, sent.packet_id, false, &bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session() -> WitnessSession {
        WitnessSession::new(WitnessProfile::new("dev-1".into(), 7, 64, true), MQTT_5)
    }

    fn sent(bytes: &mut BytesMut) -> Vec<BytesMut> {
        let next = || raw::parse_fixed_header(bytes).map(|(_, header, length)| bytes.split_to(header + length));
        std::iter::from_fn(next).collect()
    }

    /// Resends keep the packet id, payload and order, and set DUP.
    #[test]
    fn unacknowledged_publishes_are_resent_in_order_as_duplicates() {
        let mut session = session();
        let mut out = BytesMut::new();
        let now = Instant::now();
        for _ in 0..3 {
            session.publish_telemetry(now, &mut out);
        }
        session.publish_twin(now, &mut out);
        session.publish_telemetry(now, &mut out);
        let first = sent(&mut out);
        assert!(first.iter().all(|publish| publish[0] == 0x32));

        let (settled, oldest) = session.settle(2).unwrap();
        assert_eq!((settled.content, oldest), (PublishContent::Telemetry { n: 2 }, false));
        session.resend(&mut out);
        let again = sent(&mut out);
        let expected: Vec<_> = [0, 2, 3, 4].map(|at| first[at].clone()).to_vec();
        assert_eq!(again.len(), expected.len());
        for (resent, original) in again.iter().zip(&expected) {
            assert_eq!((resent[0], &resent[1..]), (0x3a, &original[1..]));
        }
        assert!(session.outstanding().iter().all(|o| o.sends == 2));
    }

    /// A packet id is never 0 and is not reused while its publish is outstanding.
    #[test]
    fn outstanding_packet_ids_are_not_reused() {
        let mut session = session();
        let mut out = BytesMut::new();
        let now = Instant::now();
        session.publish_telemetry(now, &mut out);
        for _ in 0..65_534 {
            assert_ne!(session.packet_id(), 1);
        }
        assert_eq!(session.packet_id(), 2);
    }

    #[test]
    fn unexpected_ack_is_ignored() {
        let mut session = session();
        let mut out = BytesMut::new();
        let now = Instant::now();
        session.publish_telemetry(now, &mut out);
        assert!(session.settle(99).is_none());
        assert!(session.settle(1).is_some());
        assert!(session.settle(1).is_none());
        assert_eq!(session.telemetry_outstanding(), 0);
    }
}
