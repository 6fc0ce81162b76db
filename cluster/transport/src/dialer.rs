//! Maintains the outgoing connection of one (peer, class): dials, runs the connection and redials.
//!
//! On the Control class it also determines whether a disconnect means that the peer's process has exited, and notifies
//! the handler.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering::Relaxed};
use std::sync::Arc;
use std::time::Duration;

use actor_types::time::Clock;
use cluster_base::faults::{ConnectOutcome, DisconnectKind, LinkDirection, PeerLinkFaults};
use cluster_base::task_panics::report_panic;
use tokio::io::AsyncRead;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::config::{
    BACKOFF_FIRST, BACKOFF_MAX, HANDSHAKE_TIMEOUT, KEEP_ALIVE_TICK, MEASURE_EVERY_MS, PING_AFTER_MS, SILENCE_MS_MAX,
    SILENCE_RECHECK_DELAY, SUSPECT_AFTER_MS,
};
use super::connector::ByteStream;
use super::counters::{add, count};
use super::frame::{FrameChecker, FrameDirection, FrameReadError, FrameReader};
use super::handshake::{self, EstablishedConnection, HandshakeError, HandshakeRejection};
use super::hello::{version_at, PROTOCOL_VERSION};
use super::link::PeerLink;
use super::message::{FrameMessages, MalformedFrame, MessageRole};
use super::outbox::write_all;
use super::peer::PeerState;
use super::peer_liveness::PeerLiveness;
use super::{resolver, tls, PeerEvent, TrafficClass, TransportShared};

/// Timeout of a connection attempt that decides whether a peer is unreachable or has exited.
const URGENT_TIMEOUT: Duration = Duration::from_millis(250);
/// Delay between such attempts, multiplied by the number of attempts.
const URGENT_PAUSE: Duration = Duration::from_millis(5);
/// A connection that ended sooner counts as a failed attempt.
const SHORT_LIFE_MS: u64 = 1_000;

pub(super) fn start(shared: Arc<TransportShared>, peer: Arc<PeerState>, class: TrafficClass) {
    let (closed, runtime) = (peer.closed.clone(), shared.runtime.clone());
    let dialer = Dialer {
        shared,
        peer,
        class,
        liveness: PeerLiveness::default(),
        failures: 0,
        version_min: AtomicU16::new(0),
    };
    runtime.spawn(report_panic("the peer dialer", async move {
        closed.run_until_cancelled(dialer.run()).await
    }));
}

struct Dialer {
    shared: Arc<TransportShared>,
    peer: Arc<PeerState>,
    class: TrafficClass,
    /// Maintained on the Control class only.
    liveness: PeerLiveness,
    /// Attempts since the last stable connection.
    failures: u32,
    /// The peer has rejected lower protocol versions, because the cluster has moved to a level that this node does not
    /// know about yet. It may not support the latest one either.
    version_min: AtomicU16,
}

/// The reason why a connection attempt failed.
enum DialFailure {
    /// No process is listening.
    Refused,
    /// The connection timed out, nothing was received, or the wrong node responded.
    Unreachable,
    /// A stream was opened and then broke.
    Unclear,
}

/// Why a connection ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PeerDisconnectCause {
    Silent,
    Broken,
}

impl Dialer {
    async fn run(mut self) {
        loop {
            match self.connect().await {
                Ok((stream, established)) => self.serve(stream, established).await,
                Err(failure) => self.on_dial_failure(&failure),
            }
            self.pause().await;
        }
    }

    async fn connect(&self) -> Result<(Box<dyn ByteStream>, EstablishedConnection), DialFailure> {
        let shared = &self.shared;
        let timeout = shared.config.connect_timeout;
        let timeout = if self.liveness.is_urgent() {
            timeout.min(URGENT_TIMEOUT + self.peer.round_trip())
        } else {
            timeout
        };
        match shared.config.faults.link_faults(self.peer.id).connect_outcome() {
            ConnectOutcome::Open => {}
            ConnectOutcome::Refused => return Err(DialFailure::Refused),
            ConnectOutcome::Blackholed => {
                tokio::time::sleep(timeout).await;
                return Err(DialFailure::Unreachable);
            }
        }
        let dialing = tokio::time::timeout(timeout, self.dial());
        let mut stream = match dialing.await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => {
                if error.kind() == io::ErrorKind::NotFound {
                    if let Some(held_back) = shared.log_limiter.try_log("name") {
                        warn!(peer = self.peer.id, %error, held_back, "failed to connect to peer");
                    }
                }
                debug!(peer = self.peer.id, class = ?self.class, %error, "failed to reach peer");
                return Err(match error.kind() {
                    io::ErrorKind::ConnectionRefused => DialFailure::Refused,
                    io::ErrorKind::ConnectionReset => DialFailure::Unclear,
                    _ => DialFailure::Unreachable,
                });
            }
            Err(_) => return Err(DialFailure::Unreachable),
        };
        let version = version_at(shared.config.level.get()).max(self.version_min.load(Relaxed));
        let handshaking = handshake::dial(
            &mut stream,
            &shared.config,
            (self.peer.id, self.class),
            &*shared.ledger,
            (version, shared.handler.epoch()),
        );
        let outcome = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshaking).await;
        match outcome.unwrap_or(Err(HandshakeError::TimedOut)) {
            Ok(established) => Ok((stream, established)),
            Err(error) => {
                if matches!(error, HandshakeError::RefusedByPeer(HandshakeRejection::Version)) {
                    self.version_min.store((version + 1) % (PROTOCOL_VERSION + 1), Relaxed);
                    if version < PROTOCOL_VERSION {
                        // Expected while this node has not learned the cluster's feature level.
                        count(&shared.counters.refused_by_peer[HandshakeRejection::Version.index()]);
                        debug!(peer = self.peer.id, version, "retrying with the next protocol version");
                        return Err(DialFailure::Unreachable);
                    }
                }
                shared.handshake_failed(&error, Some(self.peer.id));
                Err(
                    if matches!(error, HandshakeError::Io(_)) && tls_refusal(&error).is_none() {
                        DialFailure::Unclear
                    } else {
                        DialFailure::Unreachable
                    },
                )
            }
        }
    }

    async fn dial(&self) -> io::Result<Box<dyn ByteStream>> {
        let (shared, peer) = (&self.shared, &self.peer);
        let addresses = shared.names.resolve(&shared.connector, &peer.address).await?;
        resolver::dial_any(&shared.connector, peer.id, addresses).await
    }

    /// Runs a connection to its end.
    async fn serve(&mut self, stream: Box<dyn ByteStream>, established: EstablishedConnection) {
        let shared = self.shared.clone();
        let started_ms = shared.config.clock.monotonic_ms();
        let closer = self.peer.closed.child_token();
        let opened = self.peer.link(self.class).open(closer.clone(), established.boot);
        count(&shared.counters.connections);
        self.peer.last_contact(started_ms);
        debug!(peer = self.peer.id, class = ?self.class, boot = established.boot, "connected");
        self.connected(established.boot);
        let (control, peer) = (self.class == TrafficClass::Control, self.peer.clone());
        let running = {
            let shared = shared.clone();
            async move {
                // Dropped last on every exit path, which fails the connection's pending requests.
                let _opened = opened;
                connection(&shared, &peer, stream, established, closer).await
            }
        };
        // A separate task, so that a panic in a handler does not stop the dialer.
        let ended = tokio::spawn(running).await.unwrap_or(PeerDisconnectCause::Broken);
        count(&shared.counters.disconnections);
        debug!(peer = self.peer.id, class = ?self.class, "disconnected");
        if control {
            self.disconnected(ended);
        }
        let lived_ms = shared.config.clock.monotonic_ms().saturating_sub(started_ms);
        self.failures = if lived_ms < SHORT_LIFE_MS {
            self.failures.saturating_add(1)
        } else {
            0
        };
    }

    fn connected(&mut self, boot: u64) {
        if self.class == TrafficClass::Control {
            self.peer.set_connected(boot, self.shared.config.clock.monotonic_ms());
            for event in self.liveness.connected(boot) {
                self.report(event);
            }
            self.peer.mark_alive(boot);
        }
    }

    fn disconnected(&mut self, ended: PeerDisconnectCause) {
        self.peer.set_disconnected();
        self.liveness.disconnected();
        if ended == PeerDisconnectCause::Silent {
            count(&self.shared.counters.silences);
            self.peer.mark_dead();
            if let Some(event) = self.liveness.unreachable() {
                self.report(event);
            }
        }
    }

    fn on_dial_failure(&mut self, failure: &DialFailure) {
        self.failures = self.failures.saturating_add(1);
        if self.class != TrafficClass::Control {
            return;
        }
        let event = match failure {
            DialFailure::Refused => self.liveness.refused(),
            DialFailure::Unreachable => self.liveness.unreachable(),
            DialFailure::Unclear => self.liveness.unclear(),
        };
        if let Some(event) = event {
            if event == PeerEvent::ProcessGone {
                self.peer.mark_dead();
            }
            self.report(event);
        }
    }

    fn report(&self, event: PeerEvent) {
        self.shared.report_direct(&self.peer, event);
    }

    /// Waits for the backoff, or until there is evidence that the peer is reachable.
    async fn pause(&self) {
        let pause = match self.liveness {
            PeerLiveness::Broken { unclear, .. } => URGENT_PAUSE * unclear,
            _ => backoff(self.failures, (self.shared.config.nonces)()),
        };
        tokio::select! {
            () = self.peer.link(self.class).retry.notified() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Exponential backoff, reduced by up to 50% jitter.
fn backoff(failures: u32, random: [u8; 16]) -> Duration {
    let full = BACKOFF_FIRST
        .saturating_mul(1 << failures.saturating_sub(1).min(10))
        .min(BACKOFF_MAX);
    full - full.mul_f64(f64::from(random[0]) / 512.0)
}

async fn connection(
    shared: &TransportShared,
    peer: &PeerState,
    stream: Box<dyn ByteStream>,
    established: EstablishedConnection,
    closer: CancellationToken,
) -> PeerDisconnectCause {
    let link = peer.link(established.class);
    let (read_half, mut write_half) = tokio::io::split(stream);
    let wire = shared.config.faults.link_faults(peer.id);
    let checker = FrameChecker::new(established.key, FrameDirection::FromAcceptor);
    let mut reader = FrameReader::new(read_half, checker, shared.config.frame_bytes_max);
    let clock = &*shared.config.clock;
    let received_ms = AtomicU64::new(clock.monotonic_ms());
    let pings = PingTimer::default();
    let reading = read(shared, peer, link, (&mut reader, &wire), (&received_ms, &pings));
    let checker = FrameChecker::new(established.key, FrameDirection::FromDialer);
    let writing = write_all(&mut write_half, checker, &**link, &shared.counters, &wire);
    let watchdog = async {
        if established.class != TrafficClass::Control {
            std::future::pending::<()>().await;
        }
        wait_for_silence(clock, &received_ms, || {
            let now_ms = clock.monotonic_ms();
            peer.set_suspect(now_ms.saturating_sub(received_ms.load(Relaxed)) > SUSPECT_AFTER_MS);
            if pings.start(now_ms, link.idle_ms() >= PING_AFTER_MS) {
                // If the queue is full, the peer is receiving data anyway.
                let _ = link.notify(0, MessageRole::Ping, &[]);
            }
        })
        .await;
    };
    let disconnect = tokio::select! {
        biased;
        () = closer.cancelled() => return PeerDisconnectCause::Broken,
        ended = reading => {
            if let Err(error) = ended {
                shared.reading_failed(&error, peer.id);
            }
            return PeerDisconnectCause::Broken;
        }
        _error = writing => return PeerDisconnectCause::Broken,
        () = link.sweep() => return PeerDisconnectCause::Broken,
        () = watchdog => return PeerDisconnectCause::Silent,
        kind = wire.wait_for_disconnect() => kind,
    };
    match disconnect {
        DisconnectKind::Cut => PeerDisconnectCause::Broken,
        DisconnectKind::HalfOpen => {
            shared.keep_half_open(wire, (reader, write_half));
            PeerDisconnectCause::Silent
        }
    }
}

/// Times the pings of one connection. Pongs carry no ID, so at most one ping is outstanding.
#[derive(Default)]
struct PingTimer {
    sent_ms: AtomicU64,
    is_outstanding: AtomicBool,
}

impl PingTimer {
    /// Whether to send a ping now. `is_idle` means that nothing else was sent recently.
    fn start(&self, now_ms: u64, is_idle: bool) -> bool {
        let elapsed_ms = now_ms.saturating_sub(self.sent_ms.load(Relaxed));
        let is_due = if self.is_outstanding.load(Relaxed) {
            elapsed_ms >= SUSPECT_AFTER_MS
        } else {
            is_idle || elapsed_ms >= MEASURE_EVERY_MS
        };
        if is_due {
            self.sent_ms.store(now_ms, Relaxed);
            self.is_outstanding.store(true, Relaxed);
        }
        is_due
    }

    /// The round trip of the outstanding ping, if there is one.
    fn on_pong(&self, now_ms: u64) -> Option<Duration> {
        let elapsed = Duration::from_millis(now_ms.saturating_sub(self.sent_ms.load(Relaxed)));
        self.is_outstanding.swap(false, Relaxed).then_some(elapsed)
    }
}

async fn read(
    shared: &TransportShared,
    peer: &PeerState,
    link: &PeerLink,
    (reader, wire): (&mut FrameReader<impl AsyncRead + Unpin>, &PeerLinkFaults),
    (received_ms, pings): (&AtomicU64, &PingTimer),
) -> Result<(), ConnectionError> {
    while let Some(payload) = reader.next().await? {
        if wire.drops(LinkDirection::In) {
            continue;
        }
        shared.frame_received(peer, payload.len(), received_ms);
        for message in FrameMessages(payload) {
            let (header, body) = message?;
            count(&shared.counters.messages_received);
            match header.role {
                MessageRole::Response => link.on_response(header.correlation, Some(body)),
                MessageRole::NoResponse => link.on_response(header.correlation, None),
                MessageRole::Pong => {
                    if let Some(sample) = pings.on_pong(received_ms.load(Relaxed)) {
                        peer.record_round_trip(sample);
                    }
                }
                MessageRole::Request | MessageRole::OneWay | MessageRole::Ping => return Err(MalformedFrame.into()),
            }
        }
    }
    Ok(())
}

/// Completes when nothing has been received for too long. Calls `tick` periodically until then.
pub(super) async fn wait_for_silence(clock: &dyn Clock, received_ms: &AtomicU64, tick: impl Fn() + Send) {
    let mut suspected = false;
    loop {
        if suspected {
            tokio::time::sleep(SILENCE_RECHECK_DELAY).await
        } else {
            cluster_base::aligned_tick::sleep(KEEP_ALIVE_TICK).await
        }
        tick();
        let silent = clock.monotonic_ms().saturating_sub(received_ms.load(Relaxed)) > SILENCE_MS_MAX;
        // Check twice: if this process was paused, data that arrived meanwhile must be read first.
        if silent && suspected {
            return;
        }
        suspected = silent;
    }
}

/// The reason why reading a connection failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionError {
    #[error(transparent)]
    Frame(#[from] FrameReadError),
    #[error("frame contains a malformed or unexpected message")]
    Malformed,
}

impl From<MalformedFrame> for ConnectionError {
    fn from(_: MalformedFrame) -> Self {
        Self::Malformed
    }
}

/// Returns the rejection, by either side, that ended a TLS handshake.
fn tls_refusal(error: &HandshakeError) -> Option<HandshakeRejection> {
    match error {
        HandshakeError::Io(error) => tls::refusal(error),
        _ => None,
    }
}

impl TransportShared {
    /// Holds both halves of a connection open and unused until the fault ends.
    pub(super) fn keep_half_open(&self, wire: PeerLinkFaults, halves: impl Send + 'static) {
        let closed = self.shutdown.clone();
        self.runtime.spawn(async move {
            closed.run_until_cancelled(wire.wait_until_healed()).await;
            drop(halves);
        });
    }

    pub(super) fn frame_received(&self, peer: &PeerState, payload_len: usize, received_ms: &AtomicU64) {
        let now_ms = self.config.clock.monotonic_ms();
        received_ms.store(now_ms, Relaxed);
        peer.last_contact(now_ms);
        count(&self.counters.frames_received);
        add(
            &self.counters.bytes_received,
            payload_len + super::frame::FRAME_HEADER_LEN,
        );
    }

    /// Counts and logs a read failure.
    pub(super) fn reading_failed(&self, error: &ConnectionError, peer: u64) {
        let (counter, topic) = match error {
            // This is normal when a process exits, which peer events already report.
            ConnectionError::Frame(FrameReadError::Io(error)) => return debug!(peer, %error, "connection lost"),
            ConnectionError::Frame(FrameReadError::Checksum) => (&self.counters.frames_bad_checksum, "frame checksum"),
            ConnectionError::Frame(FrameReadError::Oversized(_)) => {
                (&self.counters.frames_oversized, "frame oversized")
            }
            ConnectionError::Frame(FrameReadError::Truncated) => (&self.counters.frames_truncated, "frame truncated"),
            ConnectionError::Frame(FrameReadError::Empty) | ConnectionError::Malformed => {
                (&self.counters.frames_malformed, "frame malformed")
            }
        };
        count(counter);
        if let Some(held_back) = self.log_limiter.try_log(topic) {
            warn!(peer, %error, held_back, "connection to peer closed");
        }
    }

    /// Counts and logs a handshake failure. `peer` is the dialed node, or `None` for an incoming connection.
    pub(super) fn handshake_failed(&self, error: &HandshakeError, peer: Option<u64>) {
        let topic = match error {
            HandshakeError::Refused(reason) => {
                count(&self.counters.refused[reason.index()]);
                reason.name()
            }
            HandshakeError::BelowFeatureLevel(version) => {
                count(&self.counters.refused[HandshakeRejection::Version.index()]);
                if let Some(held_back) = self.log_limiter.try_log("feature level") {
                    tracing::info!(
                        version = *version,
                        held_back,
                        "peer offered a protocol version below the cluster's feature level; a joining or returning \
                         node retries with a newer version, and an older release must be upgraded"
                    );
                }
                return;
            }
            HandshakeError::HostCall(_) => return,
            HandshakeError::Introduced(_) => {
                return count(&self.counters.refused[HandshakeRejection::UnknownNode.index()]);
            }
            HandshakeError::RefusedByPeer(reason) => {
                count(&self.counters.refused_by_peer[reason.index()]);
                "refused by peer"
            }
            HandshakeError::RefusedByAuthenticatedPeer(reason) => {
                count(&self.counters.refused_by_peer[reason.index()]);
                count(&self.counters.refused_by_authenticated_peer[reason.index()]);
                "refused by peer"
            }
            HandshakeError::OtherHistory(node) => {
                let nodes = self.other_histories.lock();
                nodes.unwrap_or_else(std::sync::PoisonError::into_inner).insert(*node);
                count(&self.counters.refused_by_peer[HandshakeRejection::Ledger.index()]);
                "other history"
            }
            HandshakeError::TimedOut => {
                count(&self.counters.handshakes_timed_out);
                "timed out"
            }
            HandshakeError::Io(broken) => {
                let Some(reason) = tls_refusal(error) else {
                    count(&self.counters.handshakes_broken);
                    return debug!(peer, error = %broken, "handshake interrupted");
                };
                count(&self.counters.refused[reason.index()]);
                reason.name()
            }
        };
        if let Some(held_back) = self.log_limiter.try_log(topic) {
            warn!(peer, %error, held_back, "failed to connect to peer");
        }
    }
}
