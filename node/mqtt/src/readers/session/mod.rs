//! Serves one application connection: handles its packets, delivers feed records and polls its consumer groups
//! periodically.
//!
//! Only one page of records is queued at a time. If the client stops reading, fetching stops too, and the backlog stays
//! in the feeds.

mod delivery;
mod offsets;
mod shared_commit;
mod subscriptions;

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::num::NonZeroU16;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use cluster::api::{FeedCursor, FeedGroup, FeedPage, FeedPartition};
use futures::future::LocalBoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use node_auth::consumer_auth::{ConsumerAuthenticator, ConsumerRejection};
use node_backend::Backend;
use node_trace::rejections::RejectedOperation;
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::PublishAckReason;
use tokio::io::{AsyncRead, AsyncWrite};

use super::session_store::SessionStore;
use super::source::SubscriptionSource;
use super::MqttFeedReader;
use crate::mailbox::ConnectionStop;
use crate::metrics;
use crate::proto::{ClientPacket, OutgoingPublish};
use crate::reasons::{DisconnectCause, ProtocolViolation};
use crate::shared::GatewayContext;
use crate::socket::{PacketFrame, Socket};

/// No more records are fetched while this much output is unsent.
const OUTPUT_BYTES: usize = 128 * 1024;
/// Delay before retrying a read, or before polling a group that has just changed.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Interval for polling the groups, revalidating the token and checking timeouts.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout of a request for a group or for a feed's end offset.
const DEADLINE: Duration = Duration::from_secs(5);

/// Key of a source: empty for non-shared subscriptions, otherwise the full `$share/…` filter.
type SourceName = String;

struct FetchedPage {
    name: SourceName,
    part: FeedPartition,
    epoch: u64,
    page: FeedPage,
}

/// Polled consumer groups, by source name.
type PolledGroups = Vec<(SourceName, FeedGroup)>;

/// A queued message and the position of its record.
struct QueuedRecord {
    name: SourceName,
    part: FeedPartition,
    number: u64,
    outgoing: OutgoingPublish,
}

enum ConsumerWakeup {
    Socket,
    Page(FetchedPage),
    Groups(PolledGroups),
    Clock,
}

struct SubscriberSession<'a> {
    shared: &'a GatewayContext,
    authenticator: &'a ConsumerAuthenticator,
    reading: MqttFeedReader,
    /// Random id of this connection.
    member_id: u64,
    store: Rc<SessionStore>,
    sources: BTreeMap<SourceName, SubscriptionSource>,
    reads: FuturesUnordered<LocalBoxFuture<'static, FetchedPage>>,
    group_poll: Option<LocalBoxFuture<'static, PolledGroups>>,
    next_poll_at: Instant,
    last_epoch: u64,
    /// Stored offsets from the previous connection, each held until the client subscribes to its partition again.
    stored_cursors: Option<BTreeMap<FeedPartition, FeedCursor>>,
    /// The offsets at which a persistent session resumed.
    resumed: BTreeMap<FeedPartition, u64>,
    /// During a replay: the offset up to which each filter, by its text, has had its records already.
    delivered: BTreeMap<FeedPartition, BTreeMap<String, u64>>,
    connected_at: Instant,
    queue: VecDeque<QueuedRecord>,
    sent: BTreeMap<NonZeroU16, (SourceName, FeedPartition, u64)>,
    last_id: u16,
    last_received_at: Instant,
    /// Time since which pending output has made no progress.
    stalled_since: Option<Instant>,
    has_logged_publish: bool,
}

impl MqttFeedReader {
    /// Serves the connection until the client disconnects or is disconnected.
    pub async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
        self,
        shared: &GatewayContext,
        authenticator: &ConsumerAuthenticator,
        socket: &mut Socket<S>,
    ) {
        let now = Instant::now();
        let member_id = rand::random();
        let mut session = SubscriberSession {
            shared,
            authenticator,
            store: Rc::new(SessionStore::new(authenticator.backend.clone(), &self, member_id)),
            reading: self,
            member_id,
            sources: BTreeMap::new(),
            reads: FuturesUnordered::new(),
            group_poll: None,
            next_poll_at: now + POLL_INTERVAL,
            last_epoch: 0,
            stored_cursors: None,
            resumed: BTreeMap::new(),
            delivered: BTreeMap::new(),
            connected_at: now,
            queue: VecDeque::new(),
            sent: BTreeMap::new(),
            last_id: 0,
            last_received_at: now,
            stalled_since: None,
            has_logged_publish: false,
        };
        let end = session.run(socket).await;
        metrics::ended(end.label());
        let reason = match &end {
            // The rejected publish is reported, and has closed the connection.
            DisconnectCause::NotAuthorised if session.has_logged_publish && !session.reading.protocol.is_v5() => None,
            DisconnectCause::NotAuthorised => Some("application_not_authorised"),
            DisconnectCause::ProtocolViolation(violation) => Some(violation.label()),
            other => crate::trace::rejections::is_rejection(other).then(|| other.label()),
        };
        if let Some(reason) = reason {
            session.reading.report_rejection(RejectedOperation::Session, reason, "");
        }
        let peer = session.reading.peer;
        if let DisconnectCause::ProtocolViolation(violation) = &end {
            let client = (
                session.reading.principal.tenant,
                &*session.reading.client_id,
                peer.ip().to_canonical(),
            );
            crate::denial::record_violation(shared, client, violation.label());
        }
        tracing::debug!(%peer, client = session.reading.client_id, reason = end.label(), "application disconnected");
        if let Some(code) = end.code() {
            session
                .reading
                .protocol
                .disconnect(&mut socket.output, code, end.label(), None);
        }
        session.commit_final_offsets(&end);
    }
}

impl SubscriberSession<'_> {
    fn backend(&self) -> &Arc<dyn Backend> {
        &self.authenticator.backend
    }

    async fn run<S: AsyncRead + AsyncWrite + Unpin>(&mut self, socket: &mut Socket<S>) -> DisconnectCause {
        loop {
            while let Some(packet) = next_packet(self, socket) {
                self.last_received_at = Instant::now();
                let result = match packet {
                    Ok(packet) => self.handle_packet(packet, socket).await,
                    Err(end) => Err(end),
                };
                if let Err(end) = result {
                    return end;
                }
            }
            if socket.ended {
                return DisconnectCause::Lost;
            }
            self.send(socket);
            self.start_reads();
            let has_capacity = self.queue.is_empty() && socket.output.len() < OUTPUT_BYTES;
            let woken = tokio::select! {
                () = io(socket, &mut self.stalled_since) => ConsumerWakeup::Socket,
                Some(done) = self.reads.next(), if has_capacity => ConsumerWakeup::Page(done),
                groups = poll_fn(|cx| match &mut self.group_poll {
                    Some(group_poll) => group_poll.as_mut().poll(cx),
                    None => Poll::Pending,
                }) => ConsumerWakeup::Groups(groups),
                () = tokio::time::sleep_until(self.next_poll_at.into()) => ConsumerWakeup::Clock,
            };
            match woken {
                ConsumerWakeup::Socket => {}
                ConsumerWakeup::Page(done) => match self.revalidate() {
                    Ok(()) => self.enqueue_page(done),
                    Err(end) => return end,
                },
                ConsumerWakeup::Groups(groups) => {
                    self.group_poll = None;
                    if let Err(end) = self.reconcile_groups(&groups) {
                        return end;
                    }
                }
                ConsumerWakeup::Clock => {
                    if let Some(end) = self.disconnect_reason() {
                        return end;
                    }
                    self.next_poll_at = Instant::now() + POLL_INTERVAL;
                    self.start_group_poll();
                    if self.store.needs_renewal() {
                        self.commit_session(BTreeMap::new());
                    }
                }
            }
        }
    }

    fn revalidate(&self) -> Result<(), DisconnectCause> {
        self.authenticator
            .revalidate(&self.reading.principal)
            .map_err(|refused| match refused {
                ConsumerRejection::Denied(_) => DisconnectCause::NotAuthorised,
                ConsumerRejection::Unavailable | ConsumerRejection::TooManyConnections => DisconnectCause::Unavailable,
            })
    }

    fn disconnect_reason(&self) -> Option<DisconnectCause> {
        let limits = &self.shared.limits;
        let silence = Duration::from_millis(u64::from(self.reading.keep_alive_secs) * 1_500);
        if let Err(end) = self.revalidate() {
            return Some(end);
        }
        if self.store.is_fenced() {
            return Some(DisconnectCause::TakenOver);
        }
        if self
            .stalled_since
            .is_some_and(|since| since.elapsed() > limits.slow_reader_timeout)
        {
            return Some(DisconnectCause::SlowReader);
        }
        if !silence.is_zero() && self.last_received_at.elapsed() > silence.max(POLL_INTERVAL) {
            return Some(DisconnectCause::KeepAlive);
        }
        match self.shared.stopping() {
            Some(ConnectionStop::Draining) if self.shared.devices.drained() => Some(DisconnectCause::Draining),
            Some(ConnectionStop::Draining) | None => None,
            Some(_) => Some(DisconnectCause::ShuttingDown),
        }
    }

    async fn handle_packet<S>(&mut self, packet: ClientPacket, socket: &mut Socket<S>) -> Result<(), DisconnectCause> {
        let out = &mut socket.output;
        let is_encoded = match packet {
            ClientPacket::Subscribe(request) => {
                let packet_id = request.packet_id;
                let status = self.subscribe(request).await?;
                self.reading.protocol.suback(out, packet_id, status)
            }
            ClientPacket::Unsubscribe { packet_id, filters } => {
                let status = filters.iter().map(|filter| self.unsubscribe(filter)).collect();
                self.reading.protocol.unsuback(out, packet_id, status)
            }
            ClientPacket::PubAck { packet_id, .. } => {
                if let Some((name, part, number)) = self.sent.remove(&packet_id) {
                    self.mark_delivered(&name, part, number);
                }
                true
            }
            ClientPacket::Publish(publish) => self.reject_publish(&publish, socket)?,
            ClientPacket::Ping => {
                self.reading.protocol.pong(out);
                true
            }
            ClientPacket::Disconnect { expiry_secs, with_will } => {
                return Err(DisconnectCause::Goodbye {
                    expiry_secs,
                    with_will,
                    is_answered: true,
                });
            }
            ClientPacket::Connect => return Err(DisconnectCause::ProtocolViolation(ProtocolViolation::SecondConnect)),
            ClientPacket::Unexpected | ClientPacket::PubRel { .. } => {
                return Err(DisconnectCause::ProtocolViolation(ProtocolViolation::UnexpectedPacket))
            }
        };
        if is_encoded {
            Ok(())
        } else {
            Err(DisconnectCause::ProtocolViolation(ProtocolViolation::PacketTooLarge))
        }
    }

    /// Only devices publish. A PUBACK of MQTT 3.1.1 cannot report a failure, so that connection is closed instead.
    fn reject_publish<S>(&mut self, publish: &Publish, socket: &mut Socket<S>) -> Result<bool, DisconnectCause> {
        metrics::publish_dropped("back_end");
        self.reading
            .report_rejection(RejectedOperation::Message, "application_publish", &publish.topic);
        let closes = publish.packet_id.is_some() && !self.reading.protocol.is_v5();
        if !std::mem::replace(&mut self.has_logged_publish, true) || closes {
            tracing::warn!(
                peer = %self.reading.peer, client = self.reading.client_id, topic = ?publish.topic,
                closes_connection = closes,
                "publish rejected: a client with an API token can only subscribe"
            );
        }
        match (publish.qos, publish.packet_id) {
            (QoS::ExactlyOnce, _) => Err(DisconnectCause::ProtocolViolation(ProtocolViolation::Qos2)),
            _ if closes => Err(DisconnectCause::NotAuthorised),
            (_, Some(packet_id)) => {
                let reason = PublishAckReason::NotAuthorized;
                Ok(self
                    .reading
                    .protocol
                    .puback(&mut socket.output, packet_id, reason, Vec::new()))
            }
            (_, None) => Ok(true),
        }
    }

    fn next_epoch(&mut self) -> u64 {
        self.last_epoch += 1;
        self.last_epoch
    }
}

/// Returns `None` if no complete packet has arrived.
fn next_packet<S: AsyncRead + AsyncWrite + Unpin>(
    session: &mut SubscriberSession<'_>,
    socket: &mut Socket<S>,
) -> Option<Result<ClientPacket, DisconnectCause>> {
    let remaining_max = session.shared.limits.packet_bytes_max;
    let packet = match socket.front() {
        PacketFrame::Malformed => Err(ProtocolViolation::Malformed),
        PacketFrame::Packet { remaining, .. } if remaining > remaining_max => Err(ProtocolViolation::PacketTooLarge),
        PacketFrame::Packet { is_complete: true, .. } => session.reading.protocol.decode(&mut socket.input),
        PacketFrame::Packet { .. } | PacketFrame::Partial => return None,
    };
    Some(packet.map_err(DisconnectCause::ProtocolViolation))
}

/// Waits until input arrives or all pending output is written.
async fn io<S: AsyncRead + AsyncWrite + Unpin>(socket: &mut Socket<S>, stalled_since: &mut Option<Instant>) {
    poll_fn(|cx| {
        let before = socket.output.len();
        if before > 0 {
            match socket.poll_flush(cx) {
                Poll::Ready(Ok(())) => {
                    *stalled_since = None;
                    return Poll::Ready(());
                }
                Poll::Ready(Err(_)) => {
                    socket.ended = true;
                    return Poll::Ready(());
                }
                Poll::Pending if socket.output.len() < before => *stalled_since = Some(Instant::now()),
                Poll::Pending => _ = stalled_since.get_or_insert_with(Instant::now),
            }
        }
        // Stop reading from a client that does not read its responses.
        if socket.output.len() < OUTPUT_BYTES {
            socket.poll_fill(cx).map(drop)
        } else {
            Poll::Pending
        }
    })
    .await;
}
