//! Serves one back end: packets in, records out, and now and then a look at how its groups stand.
//!
//! A page of records at a time is in memory. Who does not read is not read for: feeds keep what waits.

mod delivery;
mod offsets;
mod subscriptions;

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::num::NonZeroU16;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use cluster::api::{FeedCursor, FeedGroup, FeedPage, FeedPart};
use futures::future::LocalBoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use node_base::backend::Backend;
use node_base::readers::{Door, Refused};
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::PublishAckReason;
use tokio::io::{AsyncRead, AsyncWrite};

use super::session_store::SessionStore;
use super::source::Source;
use super::Reading;
use crate::mailbox::Stop;
use crate::metrics;
use crate::proto::{Incoming, Outgoing};
use crate::reasons::{End, Violation};
use crate::shared::Shared;
use crate::socket::{Front, Socket};

/// Written and not taken by the client: until it has, no more is read.
const OUTPUT_BYTES: usize = 128 * 1024;
/// Between two attempts to read, and to look at a group that has just changed.
const PAUSE: Duration = Duration::from_millis(100);
/// Between looks at the groups, the token and the clock.
const LOOK: Duration = Duration::from_secs(2);
/// For a question about a group or the end of a feed.
const DEADLINE: Duration = Duration::from_secs(5);

/// The name of a source: empty for what is not shared, else the filter as it was given.
type Name = String;

struct ReadDone {
    name: Name,
    part: FeedPart,
    leap: u64,
    page: FeedPage,
}

/// What was seen of the groups, by the names of their sources.
type Seen = Vec<(Name, FeedGroup)>;

/// A message that is on its way, and of which record it tells.
struct Due {
    name: Name,
    part: FeedPart,
    number: u64,
    outgoing: Outgoing,
}

enum Woken {
    Socket,
    Page(ReadDone),
    Seen(Seen),
    Clock,
}

struct Session<'a> {
    shared: &'a Shared,
    door: &'a Door,
    reading: Reading,
    /// Tells it from every other connection.
    me: u64,
    store: Rc<SessionStore>,
    sources: BTreeMap<Name, Source>,
    reads: FuturesUnordered<LocalBoxFuture<'static, ReadDone>>,
    look: Option<LocalBoxFuture<'static, Seen>>,
    look_at: Instant,
    leaps: u64,
    /// Where the client was when it was here before, until it subscribes to that again.
    former: Option<BTreeMap<FeedPart, FeedCursor>>,
    /// The offsets at which a persistent session resumed.
    resumed: BTreeMap<FeedPart, u64>,
    /// During a replay: the offset up to which each filter, by its text, has had its records already.
    delivered: BTreeMap<FeedPart, BTreeMap<String, u64>>,
    connected_at: Instant,
    queue: VecDeque<Due>,
    sent: BTreeMap<NonZeroU16, (Name, FeedPart, u64)>,
    last_id: u16,
    heard_at: Instant,
    /// Since when the client has taken nothing of what waits for it.
    stuck_since: Option<Instant>,
    has_logged_publish: bool,
}

impl Reading {
    /// Until the client has gone, or has to.
    pub async fn serve<S: AsyncRead + AsyncWrite + Unpin>(self, shared: &Shared, door: &Door, socket: &mut Socket<S>) {
        let now = Instant::now();
        let me = rand::random();
        let mut session = Session {
            shared,
            door,
            store: Rc::new(SessionStore::new(door.backend.clone(), &self, me)),
            reading: self,
            me,
            sources: BTreeMap::new(),
            reads: FuturesUnordered::new(),
            look: None,
            look_at: now + LOOK,
            leaps: 0,
            former: None,
            resumed: BTreeMap::new(),
            delivered: BTreeMap::new(),
            connected_at: now,
            queue: VecDeque::new(),
            sent: BTreeMap::new(),
            last_id: 0,
            heard_at: now,
            stuck_since: None,
            has_logged_publish: false,
        };
        let end = session.run(socket).await;
        metrics::ended(end.label());
        let peer = session.reading.peer;
        tracing::debug!(%peer, client = session.reading.client_id, reason = end.label(), "a back end has gone");
        if let Some(code) = end.code() {
            session
                .reading
                .protocol
                .disconnect(&mut socket.output, code, end.label());
        }
        session.commit_final_offsets(&end);
    }
}

impl Session<'_> {
    fn backend(&self) -> &Arc<dyn Backend> {
        &self.door.backend
    }

    async fn run<S: AsyncRead + AsyncWrite + Unpin>(&mut self, socket: &mut Socket<S>) -> End {
        loop {
            while let Some(packet) = next_packet(self, socket) {
                self.heard_at = Instant::now();
                let taken = match packet {
                    Ok(packet) => self.take_packet(packet, socket).await,
                    Err(end) => Err(end),
                };
                if let Err(end) = taken {
                    return end;
                }
            }
            if socket.ended {
                return End::Lost;
            }
            self.send(socket);
            self.read_on();
            let has_room = self.queue.is_empty() && socket.output.len() < OUTPUT_BYTES;
            let woken = tokio::select! {
                () = io(socket, &mut self.stuck_since) => Woken::Socket,
                Some(done) = self.reads.next(), if has_room => Woken::Page(done),
                seen = poll_fn(|cx| match &mut self.look {
                    Some(look) => look.as_mut().poll(cx),
                    None => Poll::Pending,
                }) => Woken::Seen(seen),
                () = tokio::time::sleep_until(self.look_at.into()) => Woken::Clock,
            };
            match woken {
                Woken::Socket => {}
                Woken::Page(done) => match self.revalidate() {
                    Ok(()) => self.take_page(done),
                    Err(end) => return end,
                },
                Woken::Seen(seen) => {
                    self.look = None;
                    if let Err(end) = self.tend(&seen) {
                        return end;
                    }
                }
                Woken::Clock => {
                    if let Some(end) = self.has_to_go() {
                        return end;
                    }
                    self.look_at = Instant::now() + LOOK;
                    self.begin_look();
                    if self.store.needs_renewal() {
                        self.commit_session(BTreeMap::new());
                    }
                }
            }
        }
    }

    fn revalidate(&self) -> Result<(), End> {
        self.door
            .revalidate(&self.reading.signed)
            .map_err(|refused| match refused {
                Refused::Denied(_) => End::NotAuthorised,
                Refused::Unavailable | Refused::TooManyConnections => End::Unavailable,
            })
    }

    fn has_to_go(&self) -> Option<End> {
        let limits = &self.shared.limits;
        let silence = Duration::from_millis(u64::from(self.reading.keep_alive_secs) * 1_500);
        if let Err(end) = self.revalidate() {
            return Some(end);
        }
        if self.store.is_fenced() {
            return Some(End::TakenOver);
        }
        if self
            .stuck_since
            .is_some_and(|since| since.elapsed() > limits.slow_reader_timeout)
        {
            return Some(End::SlowReader);
        }
        if !silence.is_zero() && self.heard_at.elapsed() > silence.max(LOOK) {
            return Some(End::KeepAlive);
        }
        match self.shared.stopping() {
            Some(Stop::Draining) if self.shared.devices.drained() => Some(End::Draining),
            Some(Stop::Draining) | None => None,
            Some(_) => Some(End::ShuttingDown),
        }
    }

    async fn take_packet<S>(&mut self, packet: Incoming, socket: &mut Socket<S>) -> Result<(), End> {
        let out = &mut socket.output;
        let is_told = match packet {
            Incoming::Subscribe(asked) => {
                let packet_id = asked.packet_id;
                let status = self.subscribe(asked).await?;
                self.reading.protocol.suback(out, packet_id, status)
            }
            Incoming::Unsubscribe { packet_id, filters } => {
                let status = filters.iter().map(|filter| self.unsubscribe(filter)).collect();
                self.reading.protocol.unsuback(out, packet_id, status)
            }
            Incoming::PubAck { packet_id, .. } => {
                if let Some((name, part, number)) = self.sent.remove(&packet_id) {
                    self.has_got(&name, part, number);
                }
                true
            }
            Incoming::Publish(publish) => self.refuse(&publish, socket)?,
            Incoming::Ping => {
                self.reading.protocol.pong(out);
                true
            }
            Incoming::Disconnect { expiry_secs, with_will } => {
                return Err(End::Goodbye {
                    expiry_secs,
                    with_will,
                    is_answered: true,
                });
            }
            Incoming::Connect => return Err(End::Violation(Violation::SecondConnect)),
            Incoming::Unexpected => return Err(End::Violation(Violation::UnexpectedPacket)),
        };
        match is_told {
            true => Ok(()),
            false => Err(End::Violation(Violation::PacketTooLarge)),
        }
    }

    /// Only devices publish. A PUBACK of MQTT 3.1.1 cannot report a failure, so that connection is closed instead.
    fn refuse<S>(&mut self, publish: &Publish, socket: &mut Socket<S>) -> Result<bool, End> {
        metrics::publish_dropped("back_end");
        let closes = publish.packet_id.is_some() && !self.reading.protocol.is_v5();
        if !std::mem::replace(&mut self.has_logged_publish, true) || closes {
            tracing::warn!(
                peer = %self.reading.peer, client = self.reading.client_id, topic = ?publish.topic,
                closes_connection = closes,
                "publish rejected: a client with an API token can only subscribe"
            );
        }
        match (publish.qos, publish.packet_id) {
            (QoS::ExactlyOnce, _) => Err(End::Violation(Violation::Qos2)),
            _ if closes => Err(End::NotAuthorised),
            (_, Some(packet_id)) => {
                let no = PublishAckReason::NotAuthorized;
                Ok(self
                    .reading
                    .protocol
                    .puback(&mut socket.output, packet_id, no, Vec::new()))
            }
            (_, None) => Ok(true),
        }
    }

    fn leap(&mut self) -> u64 {
        self.leaps += 1;
        self.leaps
    }
}

/// `None`: there is no whole packet yet.
fn next_packet<S: AsyncRead + AsyncWrite + Unpin>(
    session: &mut Session<'_>,
    socket: &mut Socket<S>,
) -> Option<Result<Incoming, End>> {
    let remaining_max = session.shared.limits.packet_bytes_max;
    let packet = match socket.front() {
        Front::Malformed => Err(Violation::Malformed),
        Front::Packet { remaining, .. } if remaining > remaining_max => Err(Violation::PacketTooLarge),
        Front::Packet { whole: true, .. } => session.reading.protocol.decode(&mut socket.input),
        Front::Packet { .. } | Front::Partial => return None,
    };
    Some(packet.map_err(End::Violation))
}

/// Until something came, or everything was written that waited.
async fn io<S: AsyncRead + AsyncWrite + Unpin>(socket: &mut Socket<S>, stuck_since: &mut Option<Instant>) {
    poll_fn(|cx| {
        let before = socket.output.len();
        if before > 0 {
            match socket.poll_flush(cx) {
                Poll::Ready(Ok(())) => {
                    *stuck_since = None;
                    return Poll::Ready(());
                }
                Poll::Ready(Err(_)) => {
                    socket.ended = true;
                    return Poll::Ready(());
                }
                Poll::Pending if socket.output.len() < before => *stuck_since = Some(Instant::now()),
                Poll::Pending => _ = stuck_since.get_or_insert_with(Instant::now),
            }
        }
        // Stop reading from a client that does not read its responses.
        match socket.output.len() < OUTPUT_BYTES {
            true => socket.poll_fill(cx).map(drop),
            false => Poll::Pending,
        }
    })
    .await;
}
