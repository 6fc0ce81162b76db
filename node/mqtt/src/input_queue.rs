//! Packets of a client that wait to be processed: in order, bounded, in memory only.
//!
//! The front waits for room: in the tenant's quota, at the shard's gate, in the node's budget, on the disk.
//! None of that is the client's fault, so that nothing is refused for it. After a moment the socket is read on
//! all the same, so that pings are answered and an end is noticed.

use std::collections::VecDeque;
use std::num::NonZeroU16;
use std::time::{Duration, Instant};

use rmqtt_codec::types::Publish;
use tokio::io::{AsyncRead, AsyncWrite};

use super::connection::MqttConnection;
use super::proto::ClientPacket;
use super::publish::digest;
use super::reasons::DisconnectCause;

/// How long a client is not read from, before what it sends is read into the queue: pings have to be answered
/// within its keep-alive, and what comes soon need not be held here.
pub(super) const READ_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Bytes that wait for one client; beyond, it is not read from.
pub(super) const INPUT_BYTES_MAX: usize = 1024 * 1024;
/// What a packet in the queue costs beside its bytes.
const OVERHEAD_BYTES: usize = 256;

#[derive(Debug)]
pub(super) struct QueuedPacket {
    pub(super) packet: ClientPacket,
    bytes: usize,
    /// Since when there is no room for it; `None`: it was not its turn yet.
    since: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct InputQueue {
    packets: VecDeque<QueuedPacket>,
    bytes: usize,
    /// There was no room for the front when it was last tried.
    is_blocked: bool,
    /// Of the packet that is being tried.
    current: (usize, Option<Instant>),
    /// Since when the client has gone; what waits is tried a little longer.
    disconnected_at: Option<Instant>,
}

impl InputQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.packets.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the front was tried in vain.
    pub(super) fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    /// Something may have changed.
    pub(super) fn try_again(&mut self) {
        self.is_blocked = false;
    }

    /// A packet of so many bytes is tried that has just come.
    pub(super) fn start_new(&mut self, bytes: usize) {
        self.current = (bytes, None);
    }

    /// Since when there is no room for the packet that is being tried; `None`: it is tried for the first time.
    pub(super) fn blocked_since(&self) -> Option<Instant> {
        self.current.1
    }

    /// The front, to be tried.
    pub(super) fn next(&mut self) -> Option<ClientPacket> {
        let next = self.packets.pop_front()?;
        self.bytes -= next.bytes + OVERHEAD_BYTES;
        self.current = (next.bytes, next.since);
        Some(next.packet)
    }

    /// There is no room for what was tried: it stays the front.
    fn put_back(&mut self, packet: ClientPacket, now: Instant) {
        let (bytes, since) = self.current;
        self.bytes += bytes + OVERHEAD_BYTES;
        self.is_blocked = true;
        self.packets.push_front(QueuedPacket {
            packet,
            bytes,
            since: since.or(Some(now)),
        });
    }

    fn push(&mut self, packet: ClientPacket, bytes: usize) {
        self.bytes += bytes + OVERHEAD_BYTES;
        self.packets.push_back(QueuedPacket {
            packet,
            bytes,
            since: None,
        });
    }

    /// Whether the very publish waits already, under its packet id.
    fn contains(&self, packet_id: NonZeroU16, publish: &Publish) -> bool {
        let is_same = |waiting: &QueuedPacket| match &waiting.packet {
            ClientPacket::Publish(queued) => queued.packet_id == Some(packet_id) && digest(queued) == digest(publish),
            _ => false,
        };
        self.packets.iter().any(is_same)
    }

    /// Gives up what waits; gives the client's goodbye, if that was among it.
    fn clear(&mut self) -> Option<ClientPacket> {
        let packets = std::mem::take(&mut self.packets);
        (self.bytes, self.is_blocked) = (0, false);
        let mut packets = packets.into_iter().map(|waiting| waiting.packet);
        packets.find(|packet| matches!(packet, ClientPacket::Disconnect { .. }))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    /// There is no room for the packet that is being taken: it waits, and what comes after it as well.
    pub(super) fn hold(&mut self, packet: ClientPacket) {
        self.input.put_back(packet, self.now);
    }

    /// Whether the client is read from although what it sends has to wait.
    pub(super) fn reads_ahead(&self) -> bool {
        let has_waited = self
            .backlogged_since
            .is_some_and(|since| self.now >= since + READ_PAUSE_MAX);
        has_waited
            && self.ending.is_none()
            && !self.is_client_disconnected()
            && self.input.bytes() < INPUT_BYTES_MAX
            && self.socket.output.len() <= self.shared.limits.write_buffer_bytes_max
            && !self.session.buffered.is_over_share_under_pressure()
    }

    /// Takes what needs no turn, and lines up the rest.
    pub(super) fn queue_packet(&mut self, packet: ClientPacket, bytes: usize) -> Result<(), DisconnectCause> {
        match &packet {
            ClientPacket::Ping | ClientPacket::PubAck { .. } => return self.process_packet(packet),
            ClientPacket::Publish(publish) if self.is_method_response(publish) => return self.process_packet(packet),
            // Some clients send again what is not answered soon.
            ClientPacket::Publish(publish) if publish.dup => {
                let is_known = |packet_id: NonZeroU16| {
                    self.inflight.publish_with(packet_id) == Some(digest(publish))
                        || self.input.contains(packet_id, publish)
                };
                if publish.packet_id.is_some_and(is_known) {
                    return Ok(());
                }
            }
            ClientPacket::Disconnect { .. } => self.on_client_disconnected(),
            _ => {}
        }
        self.input.push(packet, bytes);
        Ok(())
    }

    /// What waits has not much time left.
    pub(super) fn on_client_disconnected(&mut self) {
        self.input.disconnected_at.get_or_insert(self.now);
    }

    /// A client that has gone without an answer has kept what it sent, or has given it up.
    pub(super) fn input_deadline(&self) -> Option<Instant> {
        let disconnected_at = self.input.disconnected_at.filter(|_| !self.input.is_empty())?;
        Some(disconnected_at + self.shared.limits.commit_timeout)
    }

    /// # Errors
    /// The client had broken the protocol with its last word.
    pub(super) fn expire_input(&mut self) -> Result<(), DisconnectCause> {
        if self.input_deadline().is_none_or(|end| self.now < end) {
            return Ok(());
        }
        self.socket.input.clear();
        match self.input.clear() {
            Some(disconnect) => self.process_packet(disconnect),
            None => {
                self.ending.get_or_insert(DisconnectCause::Lost);
                Ok(())
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)] // any time will do
mod tests {
    use rmqtt_codec::types::QoS;

    use super::*;

    fn publish(packet_id: u16, payload: &'static [u8]) -> Box<Publish> {
        Box::new(Publish {
            dup: false,
            retain: false,
            qos: QoS::AtLeastOnce,
            topic: "devices/lamp/telemetry".into(),
            packet_id: NonZeroU16::new(packet_id),
            payload: payload.into(),
            properties: None,
        })
    }

    /// What is tried in vain stays the front, and what it costs is counted once.
    #[test]
    fn blocked_packet_stays_at_the_front() {
        let (mut input, now) = (InputQueue::default(), Instant::now());
        input.start_new(10);
        input.put_back(ClientPacket::Publish(publish(1, b"a")), now);
        input.push(ClientPacket::Publish(publish(2, b"b")), 20);
        let bytes = input.bytes();
        for later in 1..3 {
            assert!(input.is_blocked());
            input.try_again();
            let front = input.next().expect("the front");
            assert!(matches!(&front, ClientPacket::Publish(publish) if publish.packet_id == NonZeroU16::new(1)));
            assert_eq!(input.blocked_since(), Some(now), "since it was first tried");
            input.put_back(front, now + READ_PAUSE_MAX * later);
            assert_eq!(input.bytes(), bytes);
        }
        let same = publish(2, b"b");
        assert!(input.contains(NonZeroU16::MIN.saturating_add(1), &same));
        assert!(!input.contains(NonZeroU16::MIN, &same));
    }

    #[test]
    fn disconnect_survives_clearing_the_queue() {
        let mut input = InputQueue::default();
        input.push(ClientPacket::Publish(publish(1, b"a")), 9);
        let disconnect = ClientPacket::Disconnect {
            with_will: false,
            expiry_secs: Some(7),
        };
        input.push(disconnect, 2);
        let returned = input.clear();
        assert!(matches!(
            returned,
            Some(ClientPacket::Disconnect {
                expiry_secs: Some(7),
                ..
            })
        ));
        assert_eq!((input.bytes(), input.is_empty()), (0, true));
    }
}
