//! Accepts TCP connections at a limited rate, and assigns them to arbiters.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use cluster::api::ArbiterHandle;
use node_auth::proxy::skip_proxy_header;
use node_trace::rejections::{report, ClientRejection};
use tokio::io::{Interest, Ready};
use tokio::net::{TcpListener, TcpStream};

use super::monitors::DRAIN_POLL;
use super::serving::{reject_over_limit, serve, ConnectionGuard, MqttTransport};
use crate::mailbox::ConnectionStop;
use crate::metrics;
use crate::reasons::ConnectRejection;
use crate::shared::GatewayContext;
use crate::turn_away::{self, RejectionSlot};

/// Delay after a failed accept, usually caused by running out of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);
/// Poll interval while accepting is paused because of too many handshakes.
const HANDSHAKE_POLL: Duration = Duration::from_millis(5);
/// After pacing for this long, clients that have given up in the backlog are skipped. Otherwise they could take every
/// turn.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);
/// Accepts are spread over each second in windows of this length.
const ACCEPT_WINDOW: Duration = Duration::from_millis(20);
/// Kernel socket buffer size per direction. Linux doubles it for bookkeeping.
pub(crate) const SOCKET_BUFFER_BYTES: usize = 64 * 1024;
/// Size of the listen backlog.
const BACKLOG: i32 = 4096;

pub(super) fn listen(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    let domain = socket2::Domain::for_address(address);
    let socket = socket2::Socket::new(domain, socket2::Type::STREAM, Some(socket2::Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    // Accepted connections inherit both sizes. Otherwise the kernel would buffer tens of megabytes per client that
    // exceeds its window.
    socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES)?;
    socket.set_send_buffer_size(SOCKET_BUFFER_BYTES)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

pub(super) struct MqttAcceptor {
    pub(super) shared: Arc<GatewayContext>,
    pub(super) arbiters: Vec<ArbiterHandle>,
    pub(super) next: usize,
    pub(super) transport: MqttTransport,
    /// Rate limiters, each shared by several listeners. The strictest applies.
    pub(super) rate_limiters: Vec<Arc<Mutex<AcceptRateLimiter>>>,
}

impl MqttAcceptor {
    pub(super) async fn run(mut self, listener: std::net::TcpListener) {
        let listener = match TcpListener::from_std(listener) {
            Ok(listener) => listener,
            Err(error) => {
                tracing::error!(%error, "MQTT listener failed; this node accepts no devices");
                return;
            }
        };
        loop {
            while self.has_too_many_handshakes() {
                tokio::time::sleep(HANDSHAKE_POLL).await;
            }
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = stopped(&self.shared) => return,
            };
            match accepted {
                Ok((stream, peer))
                    if self.shared.pacer.storm_age() > ABANDONED_AFTER && is_abandoned(&stream).await =>
                {
                    metrics::rejected_from(peer, "closed_before_connect");
                    turn_away::count_unread(&self.shared, self.transport.listener(), peer);
                }
                Ok((stream, peer)) => {
                    self.shared.pacer.connect_turn().await;
                    self.hand_over(stream, peer);
                }
                Err(error) => {
                    tracing::warn!(%error, "accept failed");
                    metrics::rejected("accept_failed");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            }
            let now = Instant::now();
            let rate_limiter = |rate_limiter: &Arc<Mutex<AcceptRateLimiter>>| {
                rate_limiter
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .accepted(now)
            };
            let pause = self.rate_limiters.iter().filter_map(rate_limiter).max();
            if let Some(pause) = pause {
                tokio::time::sleep(pause).await;
            }
        }
    }

    /// Whether to pause accepting. A client in the kernel's backlog costs nothing; an accepted one costs a handshake.
    pub(super) fn has_too_many_handshakes(&self) -> bool {
        let max = self.shared.limits.handshakes_max;
        self.shared.stopping().is_none() && self.shared.handshakes.used() > max / 2
    }

    pub(super) fn hand_over(&mut self, stream: TcpStream, peer: SocketAddr) {
        let admission = if let Some(guard) = ConnectionGuard::acquire(&self.shared, peer) {
            Ok(guard)
        } else {
            metrics::rejected_from(peer, "too_many_connections");
            report(|| ClientRejection::connection("too_many_connections").over(self.transport.listener(), peer));
            let needs_handshake = self.transport.tls.is_some() || self.transport.websocket;
            let from = (self.transport.listener(), peer);
            match RejectionSlot::acquire(&self.shared, ConnectRejection::Busy, from, needs_handshake) {
                Some(slot) => Err(slot),
                None => return,
            }
        };
        let stream = match prepare(stream) {
            Ok(stream) => stream,
            // The peer has already disconnected.
            Err(_) => return metrics::rejected("closed_before_connect"),
        };
        self.next = (self.next + 1) % self.arbiters.len();
        let transport = self.transport.clone();
        let sent = self.arbiters[self.next].spawn_fn(move || {
            match admission {
                Ok(guard) => actix_rt::spawn(serve(guard, stream, peer, transport)),
                Err(slot) => actix_rt::spawn(reject_over_limit(slot, stream, peer, transport)),
            };
        });
        if !sent {
            metrics::rejected("arbiter_stopped");
        }
    }
}

/// A client may also publish and close without waiting for the CONNACK.
async fn is_abandoned(stream: &TcpStream) -> bool {
    // A socket is writable at once, and the same event reports that the client has closed it.
    let ready = stream.ready(Interest::READABLE | Interest::WRITABLE).await;
    if !ready.map_or(true, Ready::is_read_closed) {
        return false;
    }
    let mut bytes = [0; 2048];
    let length = stream.peek(&mut bytes).await.unwrap_or(0);
    length < bytes.len() && !crate::peek::may_follow_connect(skip_proxy_header(&bytes[..length]))
}

fn prepare(stream: TcpStream) -> io::Result<std::net::TcpStream> {
    stream.set_nodelay(true)?;
    stream.into_std()
}

async fn stopped(shared: &GatewayContext) {
    while shared.stopping() != Some(ConnectionStop::ShuttingDown) {
        tokio::time::sleep(DRAIN_POLL).await;
    }
}

/// Spreads accepts over each second.
pub(super) struct AcceptRateLimiter {
    pub(super) per_window: u32,
    pub(super) since: Option<Instant>,
    pub(super) accepted: u32,
}

impl AcceptRateLimiter {
    pub(super) fn new(per_sec: u32) -> Self {
        Self {
            per_window: (per_sec / 50).max(1),
            since: None,
            accepted: 0,
        }
    }

    /// Counts an accept and returns how long to pause, if at all.
    pub(super) fn accepted(&mut self, now: Instant) -> Option<Duration> {
        let since = *self.since.get_or_insert(now);
        if now.duration_since(since) >= ACCEPT_WINDOW {
            self.since = Some(now);
            self.accepted = 0;
        }
        self.accepted += 1;
        (self.accepted >= self.per_window).then(|| (since + ACCEPT_WINDOW).saturating_duration_since(now))
    }
}
