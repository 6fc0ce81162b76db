//! A bounded in-memory queue of a client's packets that wait to be processed in order.
//!
//! The front packet waits for capacity: the tenant's quota, the shard's limiter, the node's budget or disk space. The
//! client is not at fault, so nothing is rejected. After a short time the socket is read again, so that pings are
//! answered and a disconnect is detected.

use std::collections::VecDeque;
use std::num::NonZeroU16;
use std::time::{Duration, Instant};

use rmqtt_codec::types::Publish;
use tokio::io::{AsyncRead, AsyncWrite};

use super::connection::MqttConnection;
use super::metrics;
use super::proto::ClientPacket;
use super::publish::digest;
use super::reasons::DisconnectCause;

/// How long reading pauses before input is read into the queue. Pings must be answered within the keep-alive, and a
/// short wait needs no buffering here.
pub(super) const READ_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Maximum queued bytes per client. Beyond it, the socket is not read.
pub(super) const INPUT_BYTES_MAX: usize = 1024 * 1024;
/// Accounting overhead of a queued packet.
const OVERHEAD_BYTES: usize = 256;

#[derive(Debug)]
pub(super) struct QueuedPacket {
    pub(super) packet: ClientPacket,
    queued_at: Instant,
    bytes: usize,
    /// When the packet first found no capacity; `None` if it has not been tried yet.
    since: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct InputQueue {
    packets: VecDeque<QueuedPacket>,
    bytes: usize,
    /// The last attempt to process the front packet found no capacity.
    is_blocked: bool,
    /// The front packet has waited for its tenant's quota.
    pub(super) is_over_quota: bool,
    /// When the packet being processed entered the queue.
    queued_at: Option<Instant>,
    /// Size and `since` of the packet being processed.
    current: (usize, Option<Instant>),
    /// When the client disconnected. Queued packets are retried a little longer.
    disconnected_at: Option<Instant>,
}

impl InputQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.packets.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the last attempt to process the front packet failed.
    pub(super) fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    /// Allows the front packet to be retried.
    pub(super) fn try_again(&mut self) {
        self.is_blocked = false;
    }

    /// Notes the size of a newly received packet that is about to be processed.
    pub(super) fn start_new(&mut self, bytes: usize) {
        self.current = (bytes, None);
        self.is_over_quota = false;
        self.queued_at = None;
    }

    /// When the current packet first found no capacity; `None` on its first attempt.
    pub(super) fn blocked_since(&self) -> Option<Instant> {
        self.current.1
    }

    /// How long the current packet has waited for the cluster's capacity.
    pub(super) fn held_for(&self, now: Instant) -> Option<Duration> {
        self.queued_at.filter(|_| !self.is_over_quota).map(|since| now - since)
    }

    /// The number of queued publishes, if the first has waited this long for the cluster's capacity.
    pub(super) fn stalled_publishes(&self, now: Instant, wait: Duration) -> usize {
        match self.packets.front().and_then(|front| front.since) {
            Some(since) if !self.is_over_quota && now >= since + wait => self
                .packets
                .iter()
                .filter(|it| matches!(it.packet, ClientPacket::Publish(_)))
                .count(),
            _ => 0,
        }
    }

    /// Removes the front packet for processing.
    pub(super) fn next(&mut self) -> Option<ClientPacket> {
        let next = self.packets.pop_front()?;
        self.bytes -= next.bytes + OVERHEAD_BYTES;
        self.current = (next.bytes, next.since);
        self.queued_at = Some(next.queued_at);
        Some(next.packet)
    }

    /// Returns the current packet to the front for lack of capacity.
    fn put_back(&mut self, packet: ClientPacket, now: Instant) {
        let (bytes, since) = self.current;
        self.bytes += bytes + OVERHEAD_BYTES;
        self.is_blocked = true;
        self.packets.push_front(QueuedPacket {
            packet,
            bytes,
            since: since.or(Some(now)),
            queued_at: self.queued_at.unwrap_or(now),
        });
    }

    fn push(&mut self, packet: ClientPacket, bytes: usize, now: Instant) {
        self.bytes += bytes + OVERHEAD_BYTES;
        self.packets.push_back(QueuedPacket {
            packet,
            bytes,
            since: None,
            queued_at: now,
        });
    }

    /// Whether an identical publish with this packet ID is already queued.
    fn contains(&self, packet_id: NonZeroU16, publish: &Publish) -> bool {
        let is_same = |waiting: &QueuedPacket| match &waiting.packet {
            ClientPacket::Publish(queued) => queued.packet_id == Some(packet_id) && digest(queued) == digest(publish),
            _ => false,
        };
        self.packets.iter().any(is_same)
    }

    fn qos0_publishes(&self) -> usize {
        let is_qos0 = |it: &&QueuedPacket| matches!(&it.packet, ClientPacket::Publish(it) if it.packet_id.is_none());
        self.packets.iter().filter(is_qos0).count()
    }

    /// Discards all packets. Returns the client's DISCONNECT if it was among them.
    fn clear(&mut self) -> Option<ClientPacket> {
        let packets = std::mem::take(&mut self.packets);
        (self.bytes, self.is_blocked) = (0, false);
        let mut packets = packets.into_iter().map(|waiting| waiting.packet);
        packets.find(|packet| matches!(packet, ClientPacket::Disconnect { .. }))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    /// Queues the current packet for lack of capacity. Later packets wait behind it.
    pub(super) fn hold(&mut self, packet: ClientPacket) {
        self.input.put_back(packet, self.now);
    }

    /// Whether the socket is read although its packets have to be queued.
    pub(super) fn reads_ahead(&self) -> bool {
        let has_waited = self
            .backlogged_since
            .is_some_and(|since| self.now >= since + self.read_pause_max());
        has_waited
            && self.ending.is_none()
            && !self.is_client_disconnected()
            && self.input.bytes() < INPUT_BYTES_MAX
            && self.socket.output.len() <= self.shared.limits.write_buffer_bytes_max
            && !self.session.buffered.is_over_share_under_pressure()
    }

    /// Processes packets that need no ordering and queues the rest.
    pub(super) fn queue_packet(&mut self, packet: ClientPacket, bytes: usize) -> Result<(), DisconnectCause> {
        match &packet {
            ClientPacket::Ping | ClientPacket::PubAck { .. } => return self.process_packet(packet),
            ClientPacket::Publish(publish) if self.is_method_response(publish) => return self.process_packet(packet),
            // Some clients retransmit publishes that are not acknowledged quickly.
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
        self.input.push(packet, bytes, self.now);
        Ok(())
    }

    /// Starts the deadline for queued packets.
    pub(super) fn on_client_disconnected(&mut self) {
        self.input.disconnected_at.get_or_insert(self.now);
    }

    /// When the queue is discarded after a disconnect. The client has either retained its unacknowledged packets or
    /// abandoned them.
    pub(super) fn input_deadline(&self) -> Option<Instant> {
        let disconnected_at = self.input.disconnected_at.filter(|_| !self.input.is_empty())?;
        Some(disconnected_at + self.shared.limits.commit_timeout)
    }

    /// Discards everything that was received and is not yet processed, and counts the QoS 0 publishes, which no client
    /// resends. Returns the client's DISCONNECT if it was queued.
    pub(super) fn discard_input(&mut self) -> Option<ClientPacket> {
        let oversized = usize::from(self.abandon_oversized());
        metrics::publishes_unprocessed(oversized + self.socket.discard_input() + self.input.qos0_publishes());
        self.input.clear()
    }

    /// Discards the queue once its deadline has passed.
    pub(super) fn expire_input(&mut self) -> Result<(), DisconnectCause> {
        if self.input_deadline().is_none_or(|end| self.now < end) {
            return Ok(());
        }
        self.count_stalled();
        match self.discard_input() {
            Some(disconnect) => self.process_packet(disconnect),
            None => {
                self.ending.get_or_insert(DisconnectCause::Lost);
                Ok(())
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)] // any instant works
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

    /// A packet without capacity stays at the front, and its size is counted once.
    #[test]
    fn blocked_packet_stays_at_the_front() {
        let (mut input, now) = (InputQueue::default(), Instant::now());
        input.start_new(10);
        input.put_back(ClientPacket::Publish(publish(1, b"a")), now);
        input.push(ClientPacket::Publish(publish(2, b"b")), 20, Instant::now());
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
        input.push(ClientPacket::Publish(publish(1, b"a")), 9, Instant::now());
        let disconnect = ClientPacket::Disconnect {
            with_will: false,
            expiry_secs: Some(7),
        };
        input.push(disconnect, 2, Instant::now());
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
