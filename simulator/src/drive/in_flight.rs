//! A device's unacknowledged publishes, oldest first. The device's window limits their number.

use std::collections::VecDeque;

use super::packet::{self, Qos2Packet};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimPublishKind {
    Telemetry,
    /// A deliberate duplicate publish.
    Repeat,
    Report,
    /// A twin read request. It is not resent after a reconnect.
    Get,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimPublishStage {
    /// Not yet sent on this connection, because it would exceed the server's Receive Maximum.
    Deferred,
    Sent,
    /// QoS 2: PUBREL was sent, so the PUBLISH must not be sent again.
    Released,
}

/// An in-flight publish. Times are real µs since the start of the run.
#[derive(Debug)]
pub struct InFlightPublish {
    pub packet_id: u16,
    pub kind: SimPublishKind,
    pub stage: SimPublishStage,
    /// Index into the device's subjects.
    pub subject: u16,
    pub n: u64,
    pub intended_us: u64,
    pub sent_us: u64,
    pub sends: u32,
    pub digest: u32,
    pub has_id: bool,
    /// The encoded packet or HTTP request, kept for retransmission.
    pub bytes: Vec<u8>,
}

#[derive(Debug, Default)]
pub struct InFlightWindow {
    list: VecDeque<InFlightPublish>,
    next_id: u16,
    /// Number of publishes in the stage `Deferred`.
    deferred: u16,
}

impl InFlightWindow {
    pub fn len(&self) -> usize {
        self.list.len()
    }

    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Adds a publish, and writes it to `out` as soon as the server's `receive_maximum` allows.
    pub fn send(&mut self, mut flight: InFlightPublish, receive_maximum: u16, out: &mut Vec<u8>) {
        if self.deferred == 0 && self.list.len() < usize::from(receive_maximum) {
            out.extend_from_slice(&flight.bytes);
        } else {
            flight.stage = SimPublishStage::Deferred;
            self.deferred += 1;
        }
        self.list.push_back(flight);
    }

    /// Writes the deferred publishes that `receive_maximum` allows, oldest first.
    pub fn send_deferred(&mut self, receive_maximum: u16, out: &mut Vec<u8>) {
        if self.deferred == 0 {
            return;
        }
        let room = usize::from(receive_maximum).saturating_sub(self.list.len() - usize::from(self.deferred));
        let deferred = self
            .list
            .iter_mut()
            .filter(|flight| flight.stage == SimPublishStage::Deferred);
        for flight in deferred.take(room) {
            out.extend_from_slice(&flight.bytes);
            flight.stage = SimPublishStage::Sent;
            self.deferred -= 1;
        }
    }

    /// Continues every publish on a new connection. Returns the number that are sent again.
    pub fn resend(&mut self, is_mqtt: bool, receive_maximum: u16, out: &mut Vec<u8>) -> u64 {
        let mut resent = 0;
        for flight in &mut self.list {
            match flight.stage {
                SimPublishStage::Deferred => {}
                SimPublishStage::Released => Qos2Packet::Release.write(flight.packet_id, out),
                SimPublishStage::Sent => {
                    if is_mqtt {
                        packet::mark_dup(&mut flight.bytes);
                    }
                    (flight.stage, flight.sends) = (SimPublishStage::Deferred, flight.sends.saturating_add(1));
                    self.deferred += 1;
                    resent += 1;
                }
            }
        }
        self.send_deferred(receive_maximum, out);
        resent
    }

    /// Handles a PUBREC. Returns `false` if no publish has `packet_id`.
    pub fn release(&mut self, packet_id: u16, out: &mut Vec<u8>) -> bool {
        Qos2Packet::Release.write(packet_id, out);
        let at = self.position(packet_id);
        at.map(|at| self.list[at].stage = SimPublishStage::Released).is_some()
    }

    fn position(&self, packet_id: u16) -> Option<usize> {
        let is_match = |it: &InFlightPublish| it.packet_id == packet_id && it.stage != SimPublishStage::Deferred;
        self.list.iter().position(is_match)
    }

    pub fn iter(&self) -> impl Iterator<Item = &InFlightPublish> {
        self.list.iter()
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut InFlightPublish> {
        self.list.iter_mut()
    }

    pub fn has(&self, kind: SimPublishKind) -> bool {
        self.list.iter().any(|flight| flight.kind == kind)
    }

    /// Returns an unused, non-zero packet ID. Holdfast reserves IDs from 32768 for the server.
    pub fn packet_id(&mut self) -> u16 {
        loop {
            self.next_id = if self.next_id >= 0x7fff { 1 } else { self.next_id + 1 };
            if self.list.iter().all(|flight| flight.packet_id != self.next_id) {
                return self.next_id;
            }
        }
    }

    /// Removes the publish with `packet_id` and returns it, with whether it was the oldest.
    pub fn remove(&mut self, packet_id: u16) -> Option<(InFlightPublish, bool)> {
        let at = self.position(packet_id)?;
        Some((self.list.remove(at)?, at == 0))
    }

    pub fn remove_oldest(&mut self) -> Option<InFlightPublish> {
        self.list.pop_front()
    }

    /// Removes all publishes, oldest first.
    pub fn drain(&mut self) -> impl Iterator<Item = InFlightPublish> + '_ {
        self.deferred = 0;
        self.list.drain(..)
    }

    /// Removes the twin reads and returns their number.
    pub fn drop_gets(&mut self) -> u64 {
        let before = self.list.len();
        self.list.retain(|flight| flight.kind != SimPublishKind::Get);
        self.deferred = self
            .iter()
            .filter(|flight| flight.stage == SimPublishStage::Deferred)
            .count() as u16;
        (before - self.list.len()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flight(packet_id: u16, kind: SimPublishKind) -> InFlightPublish {
        InFlightPublish {
            packet_id,
            kind,
            stage: SimPublishStage::Sent,
            subject: 0,
            n: u64::from(packet_id),
            intended_us: 0,
            sent_us: 0,
            sends: 1,
            digest: 0,
            has_id: true,
            bytes: vec![0x34, packet_id as u8],
        }
    }

    /// MQTT-4.3.3-6 and MQTT-4.9.0-2. The second connection has a lower Receive Maximum.
    #[test]
    fn reconnect_repeats_pubrel_and_respects_the_receive_maximum() {
        let (mut flights, mut out) = (InFlightWindow::default(), Vec::new());
        for id in 1..=4 {
            flights.send(flight(id, SimPublishKind::Telemetry), 3, &mut out);
        }
        assert!(flights.release(1, &mut out));
        assert_eq!(std::mem::take(&mut out), [0x34, 1, 0x34, 2, 0x34, 3, 0x62, 2, 0, 1]);
        assert_eq!(flights.resend(true, 2, &mut out), 2);
        assert_eq!(std::mem::take(&mut out), [0x62, 2, 0, 1, 0x3c, 2]);
        assert!(flights.remove(3).is_none());
        for (acknowledged, next) in [(1, [0x3c, 3]), (2, [0x34, 4])] {
            flights.remove(acknowledged).unwrap();
            flights.send_deferred(2, &mut out);
            assert_eq!(std::mem::take(&mut out), next);
        }
    }

    #[test]
    fn ids_skip_in_flight_publishes_and_complete_once() {
        let mut flights = InFlightWindow::default();
        for _ in 0..3 {
            let id = flights.packet_id();
            flights.send(flight(id, SimPublishKind::Telemetry), 8, &mut Vec::new());
        }
        for _ in 0..0x8000 {
            assert!(!(1..=3).contains(&flights.packet_id()));
        }
        assert!(matches!(flights.remove(2), Some((found, false)) if found.n == 2));
        assert!(flights.remove(2).is_none());
        assert!(matches!(flights.remove(1), Some((_, true))));
        flights.send(flight(9, SimPublishKind::Get), 8, &mut Vec::new());
        flights.drop_gets();
        assert_eq!(flights.len(), 1);
    }
}
