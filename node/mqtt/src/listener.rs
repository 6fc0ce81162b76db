//! The gateway: accepts connections, assigns them to arbiters, and closes them gracefully.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use actors::id::{DeviceKey, NodeId, ShardId};
use actors::shell::LivePolicy;
use cluster::api::{ArbiterHandle, DownlinkSink};
use cluster::task_panics::report_panic;
use node_auth::consumer_auth::ConsumerAuthenticator;
use node_auth::identity::Authenticator;
use node_auth::provisioning::Registrar;
use node_auth::proxy::{skip_proxy_header, TrustedProxies};
use node_auth::tls::{self, ServerTls, TlsHandshakeLimiter};
use node_auth::websockets::WebSocketAcceptor;
use node_base::audit::AuditBuffer;
use node_base::client_address::ClientAddress;
use node_base::limiter::ShardLimiters;
use node_base::pipe::PipeAcceptor;
use node_images::ImageServer;
use node_trace::rejections::{report, ClientRejection};
use tokio::io::{Interest, Ready};
use tokio::net::{TcpListener, TcpStream};

use super::connection::MqttConnection;
use super::handoff::{serve_websocket, Handoff};
use super::handshake::AdmittedClient;
use super::limits::MqttLimits;
use super::mailbox::ConnectionStop;
use super::port::DevicePort;
use super::reasons::ConnectRejection;
use super::registry::Registry;
use super::shared::GatewayContext;
use super::socket::Socket;
use super::stream::{ClientStream, ClientTransport, RecordSizedTls};
use super::trace::SocketTraceState;
use super::turn_away::{self, RejectionSlot};
use super::{handshake, metrics, upgrade};

/// Interval between updates of the load gauges.
const LOAD_POLL: Duration = Duration::from_millis(500);
/// Interval between checks whether a draining node may close its connections.
const DRAIN_POLL: Duration = Duration::from_millis(100);
/// How often the catalog lease is checked, and how long connections outlast it.
const CATALOG_POLL: Duration = Duration::from_secs(1);
const CATALOG_GRACE: Duration = Duration::from_secs(10);
/// Delay after a failed accept, usually caused by running out of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);
/// Poll interval while accepting is paused because of too many handshakes.
const HANDSHAKE_POLL: Duration = Duration::from_millis(5);
/// After pacing for this long, clients that have given up in the backlog are skipped. Otherwise they could take every
/// turn.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);
/// How long before a change of leaders the devices of the former leader may have lost their connections.
const FAILOVER_TIME: Duration = Duration::from_secs(2);
/// Accepts are spread over each second in windows of this length.
const ACCEPT_WINDOW: Duration = Duration::from_millis(20);
/// Idle time before TCP probes a client without MQTT keep-alive. The connection is dropped after 15 minutes in total,
/// which is how long the device actor remembers the packets of a broken connection.
const PROBE_SILENT_AFTER: Duration = Duration::from_secs(10 * 60);
/// For other clients the idle time is twice their keep-alive, within these limits. The upper one is the kernel's.
const PROBE_AFTER_MIN: Duration = Duration::from_secs(120);
const PROBE_AFTER_MAX: Duration = Duration::from_secs(32_767);
/// Kernel socket buffer size per direction. Linux doubles it for bookkeeping.
pub(super) const SOCKET_BUFFER_BYTES: usize = 64 * 1024;
/// Size of the listen backlog.
const BACKLOG: i32 = 4096;

pub struct GatewayConfig {
    /// Address for MQTT over TCP. Port 0 selects a free port. Without one, clients use [`MqttGateway::pipes`].
    pub listen: Option<SocketAddr>,
    /// Address for MQTT over WebSocket, if enabled.
    pub listen_ws: Option<SocketAddr>,
    /// The TLS listeners, if enabled.
    pub tls: Option<GatewayTls>,
    /// Origins that may open a WebSocket, in addition to this machine's. `*` allows all.
    pub ws_origins: Vec<String>,
    pub proxies: TrustedProxies,
    pub limits: MqttLimits,
    pub policy: LivePolicy,
    pub authenticator: Authenticator,
    /// Handles device self-registration, if enabled.
    pub registrar: Option<Arc<Registrar>>,
    /// Serves firmware images, if available.
    pub images: Option<Arc<ImageServer>>,
    /// The registry into which the cluster delivers downlinks.
    pub registry: Arc<Registry>,
    /// Per-shard concurrency limiters, shared with HTTP.
    pub gates: Arc<ShardLimiters>,
    /// Audit buffer for rejections.
    pub audit: Arc<AuditBuffer>,
    /// Authenticates applications that read feeds. `None` disables them.
    pub consumer_auth: Option<Arc<ConsumerAuthenticator>>,
}

/// The gateway's TLS listeners.
pub struct GatewayTls {
    pub tls: Arc<ServerTls>,
    pub listen: Option<SocketAddr>,
    pub listen_ws: Option<SocketAddr>,
}

/// The running gateway. Dropping it stops nothing; call [`Self::shutdown`].
pub struct MqttGateway {
    shared: Arc<GatewayContext>,
    handoff: Arc<Handoff>,
    address: Option<SocketAddr>,
    ws_address: Option<SocketAddr>,
    tls_address: Option<SocketAddr>,
    wss_address: Option<SocketAddr>,
}

/// The transport layers beneath MQTT.
#[derive(Clone)]
struct MqttTransport {
    tls: Option<Arc<MqttTlsAcceptor>>,
    websocket: bool,
}

impl MqttTransport {
    /// The listener's key in the configuration.
    fn listener(&self) -> &'static str {
        match (self.websocket, self.tls.is_some()) {
            (false, false) => "mqtt",
            (false, true) => "mqtts",
            (true, false) => "ws",
            (true, true) => "wss",
        }
    }
}

/// TLS configuration and handshake limits.
struct MqttTlsAcceptor {
    tls: Arc<ServerTls>,
    handshake: TlsHandshakeLimiter,
}

impl MqttGateway {
    /// Starts the listeners and assigns connections to the arbiters round-robin.
    pub fn start(
        config: GatewayConfig,
        devices: Arc<dyn DevicePort>,
        arbiters: Vec<ArbiterHandle>,
    ) -> io::Result<Self> {
        let Some(first) = arbiters.first().cloned() else {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "no arbiter to serve connections on",
            ));
        };
        let limits = &config.limits;
        let rate_limiter = |per_sec| Arc::new(Mutex::new(AcceptRateLimiter::new(per_sec)));
        let (all, secured) = (
            rate_limiter(limits.accepts_per_sec_max),
            rate_limiter(limits.tls_accepts_per_sec_max),
        );
        let secure = config
            .tls
            .as_ref()
            .map(|tls| Arc::new(MqttTlsAcceptor::new(tls, limits)));
        let addresses = [
            (config.listen, false, false),
            (config.listen_ws, false, true),
            (config.tls.as_ref().and_then(|tls| tls.listen), true, false),
            (config.tls.as_ref().and_then(|tls| tls.listen_ws), true, true),
        ];
        let mut listeners = Vec::new();
        let mut bound = [None; 4];
        for ((address, is_tls, websocket), bound) in addresses.into_iter().zip(&mut bound) {
            let Some(address) = address else { continue };
            let listener = listen(address)?;
            *bound = Some(listener.local_addr()?);
            let (tls, rate_limiters) = if is_tls {
                (secure.clone(), vec![all.clone(), secured.clone()])
            } else {
                (None, vec![all.clone()])
            };
            listeners.push((listener, MqttTransport { tls, websocket }, rate_limiters));
        }
        let [address, ws_address, tls_address, wss_address] = bound;
        let shared = Arc::new(GatewayContext::new(
            config.limits,
            config.policy,
            devices,
            (config.authenticator, config.registrar, config.consumer_auth),
            config.registry,
            (config.ws_origins, config.proxies),
            (config.gates, config.audit, config.images),
        ));
        for (listener, transport, rate_limiters) in listeners {
            let acceptor = MqttAcceptor {
                shared: shared.clone(),
                arbiters: arbiters.clone(),
                next: 0,
                transport,
                rate_limiters,
            };
            first.spawn(report_panic("the MQTT listener", acceptor.run(listener)));
        }
        first.spawn(report_panic("the MQTT leader monitor", watch_leaders(shared.clone())));
        first.spawn(report_panic("the MQTT drain monitor", watch_drain(shared.clone())));
        first.spawn(report_panic("the MQTT tenant monitor", watch_tenants(shared.clone())));
        first.spawn(report_panic("the MQTT policy monitor", watch_policies(shared.clone())));
        first.spawn(report_panic("the MQTT catalog monitor", watch_catalog(shared.clone())));
        first.spawn(report_panic("the MQTT load monitor", watch_load(shared.clone())));
        first.spawn(report_panic(
            "the MQTT failover monitor",
            watch_failovers(shared.clone()),
        ));
        tracing::info!(
            address = address.map(tracing::field::display),
            websocket = ws_address.map(tracing::field::display),
            tls = tls_address.map(tracing::field::display),
            tls_websocket = wss_address.map(tracing::field::display),
            "MQTT listening"
        );
        Ok(Self {
            handoff: Arc::new(Handoff::new(shared.clone(), arbiters)),
            shared,
            address,
            ws_address,
            tls_address,
            wss_address,
        })
    }

    /// Lets another listener hand over WebSocket connections.
    #[must_use]
    pub fn websockets(&self) -> Arc<dyn WebSocketAcceptor> {
        self.handoff.clone()
    }

    /// Lets a protocol bridge hand over connections.
    #[must_use]
    pub fn pipes(&self) -> Arc<dyn PipeAcceptor> {
        self.handoff.clone()
    }

    /// Sets the server for AMQP over WebSocket. Only the first call has an effect.
    pub fn pass_amqp_to(&self, amqp: Arc<dyn PipeAcceptor>) {
        let _ = self.shared.amqp.set(amqp);
    }

    /// The address for MQTT over TLS.
    #[must_use]
    pub fn tls_address(&self) -> Option<SocketAddr> {
        self.tls_address
    }

    /// The address for MQTT over secure WebSocket.
    #[must_use]
    pub fn wss_address(&self) -> Option<SocketAddr> {
        self.wss_address
    }

    /// The address for MQTT over WebSocket.
    #[must_use]
    pub fn ws_address(&self) -> Option<SocketAddr> {
        self.ws_address
    }

    /// The address for MQTT over TCP.
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    #[must_use]
    pub fn sink(&self) -> Arc<dyn DownlinkSink> {
        self.shared.registry.clone()
    }

    /// Open connections, including those before CONNACK.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.shared.connections.used()
    }

    /// The connection limit.
    #[must_use]
    pub fn connections_max(&self) -> usize {
        self.shared.connections.max()
    }

    /// Session closes that are not committed yet.
    #[must_use]
    pub fn closes_pending(&self) -> usize {
        self.shared.closes.used()
    }

    /// Changes the limits on connections and on in-flight bytes. Usage above a lowered limit is not interrupted.
    pub fn set_limits(&self, connections_max: usize, in_flight_bytes_max: usize) {
        self.shared.connections.set_max(connections_max);
        self.shared.in_flight_bytes.set_limit(in_flight_bytes_max);
    }

    /// Makes every connection answer what it has received, send "use another server" and close. Connections that remain
    /// at `deadline` are cut off. Returns whether all closed in time. New connections are rejected only while the node
    /// is marked as draining.
    pub async fn drain(&self, deadline: Duration) -> bool {
        self.close_all(ConnectionStop::Draining, deadline).await
    }

    /// Like [`Self::drain`], for process exit: also stops accepting and waits for session closes to be committed.
    pub async fn shutdown(&self, deadline: Duration) -> bool {
        self.shared.stop_accepting();
        let until = Instant::now() + deadline;
        let closed = self.close_all(ConnectionStop::ShuttingDown, deadline).await;
        let left = until.saturating_duration_since(Instant::now());
        closed & self.wait_until(left, || self.closes_pending() == 0).await
    }

    async fn close_all(&self, stop: ConnectionStop, deadline: Duration) -> bool {
        let ordered = self.wait_until(deadline, || {
            // Repeated on every poll, because a connection may have been between CONNECT and its registration.
            self.shared.registry.stop(stop);
            self.shared.registry.is_empty() && (stop == ConnectionStop::Draining || self.connections() == 0)
        });
        let closed = ordered.await;
        if !closed {
            self.shared.registry.stop(ConnectionStop::Now);
        }
        closed
    }

    async fn wait_until(&self, deadline: Duration, mut done: impl FnMut() -> bool) -> bool {
        let until = Instant::now() + deadline;
        loop {
            if done() {
                return true;
            }
            if Instant::now() >= until {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

fn listen(address: SocketAddr) -> io::Result<std::net::TcpListener> {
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

struct MqttAcceptor {
    shared: Arc<GatewayContext>,
    arbiters: Vec<ArbiterHandle>,
    next: usize,
    transport: MqttTransport,
    /// Rate limiters, each shared by several listeners. The strictest applies.
    rate_limiters: Vec<Arc<Mutex<AcceptRateLimiter>>>,
}

impl MqttTlsAcceptor {
    fn new(tls: &GatewayTls, limits: &MqttLimits) -> Self {
        Self {
            tls: tls.tls.clone(),
            handshake: TlsHandshakeLimiter::new(limits.tls_handshake_timeout, limits.tls_handshakes_max),
        }
    }
}

impl MqttAcceptor {
    async fn run(mut self, listener: std::net::TcpListener) {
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
                    metrics::rejected("closed_before_connect");
                    turn_away::count(&self.shared, None, peer);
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
    fn has_too_many_handshakes(&self) -> bool {
        let max = self.shared.limits.handshakes_max;
        self.shared.stopping().is_none() && self.shared.handshakes.used() > max / 2
    }

    fn hand_over(&mut self, stream: TcpStream, peer: SocketAddr) {
        let admission = if let Some(guard) = ConnectionGuard::acquire(&self.shared, peer) {
            Ok(guard)
        } else {
            metrics::rejected("too_many_connections");
            report(|| ClientRejection::connection("too_many_connections").over(self.transport.listener(), peer));
            let needs_handshake = self.transport.tls.is_some() || self.transport.websocket;
            match RejectionSlot::acquire(&self.shared, ConnectRejection::Busy, peer, needs_handshake) {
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

/// Sends a CONNACK to a client beyond the connection limit.
async fn reject_over_limit(
    slot: RejectionSlot,
    stream: std::net::TcpStream,
    peer: SocketAddr,
    transport: MqttTransport,
) {
    let Ok(stream) = TcpStream::from_std(stream) else {
        return;
    };
    let Some((stream, peer)) = Box::pin(establish_transport(&slot.shared, stream, peer, &transport)).await else {
        return;
    };
    if transport.websocket {
        slot.reject_websocket(stream, Vec::new(), (transport.listener(), peer))
            .await
    } else {
        slot.reject(ClientStream::Bare(stream), peer).await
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
    length < bytes.len() && !super::peek::may_follow_connect(skip_proxy_header(&bytes[..length]))
}

fn prepare(stream: TcpStream) -> io::Result<std::net::TcpStream> {
    stream.set_nodelay(true)?;
    stream.into_std()
}

/// Enables TCP keep-alive to detect dead peers that have no MQTT keep-alive or are not being read. A sleeping device is
/// not probed until long after its keep-alive.
fn enable_tcp_keepalive(stream: &ClientStream, keep_alive_secs: u16) {
    let idle_time = match u64::from(keep_alive_secs) {
        0 => PROBE_SILENT_AFTER,
        secs => Duration::from_secs(secs * 2).clamp(PROBE_AFTER_MIN, PROBE_AFTER_MAX),
    };
    let probes = socket2::TcpKeepalive::new()
        .with_time(idle_time)
        .with_interval(Duration::from_secs(60))
        .with_retries(5);
    // The connection works without probes; only a dead peer goes unnoticed.
    let Some(tcp) = stream.tcp() else { return };
    if let Err(error) = socket2::SockRef::from(tcp).set_tcp_keepalive(&probes) {
        tracing::debug!(%error, "failed to enable TCP keep-alive");
    }
}

/// Counts a connection towards [`MqttLimits::connections_max`].
pub(super) struct ConnectionGuard {
    shared: Arc<GatewayContext>,
    is_probe: bool,
}

impl ConnectionGuard {
    /// `None` at the limit. The listener probe needs room too, but takes none away from a device.
    pub(super) fn acquire(shared: &Arc<GatewayContext>, peer: SocketAddr) -> Option<Self> {
        let cluster = shared.devices.ingest_slos();
        let is_probe = cluster.is_some_and(|it| it.meters().probes.is_source(peer));
        if is_probe {
            (shared.connections.used() < shared.connections.max()).then_some(())?;
        } else {
            shared.connections.try_acquire(1).then(metrics::connection_opened)?;
        }
        let shared = shared.clone();
        Some(Self { shared, is_probe })
    }

    pub(super) fn shared(&self) -> &Arc<GatewayContext> {
        &self.shared
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        if !self.is_probe {
            self.shared.connections.release(1);
            metrics::connection_closed();
        }
    }
}

/// Everything except plain MQTT is boxed, because the task reserves memory for its largest state as long as the
/// connection lasts.
async fn serve(guard: ConnectionGuard, stream: std::net::TcpStream, peer: SocketAddr, transport: MqttTransport) {
    let Ok(stream) = TcpStream::from_std(stream) else {
        return metrics::rejected("closed_before_connect");
    };
    let Some((client_transport, peer)) = Box::pin(establish_transport(&guard.shared, stream, peer, &transport)).await
    else {
        return;
    };
    if transport.websocket {
        Box::pin(upgrade_and_serve(guard, client_transport, (transport.listener(), peer))).await
    } else {
        serve_mqtt(guard, ClientStream::Bare(client_transport), peer).await
    }
}

async fn upgrade_and_serve(guard: ConnectionGuard, client_transport: ClientTransport, from: (&str, ClientAddress)) {
    if let Some(upgraded) = Box::pin(upgrade::accept(&guard.shared, client_transport, Vec::new(), from)).await {
        Box::pin(serve_websocket(guard, upgraded)).await;
    }
}

/// Serves an MQTT connection from start to finish.
pub(super) async fn serve_mqtt(guard: ConnectionGuard, stream: ClientStream, peer: ClientAddress) {
    // Boxed separately, because the handshake's memory is not needed afterwards.
    if let Some(connection) = Box::pin(admit_client(guard.shared.clone(), stream, peer)).await {
        connection.run().await;
    }
    drop(guard);
}

/// Runs the handshake and returns a device's connection. Other kinds of client are served to completion here.
async fn admit_client(
    shared: Arc<GatewayContext>,
    stream: ClientStream,
    peer: ClientAddress,
) -> Option<Box<MqttConnection<ClientStream>>> {
    let mut socket = Socket::new(stream);
    socket.trace = SocketTraceState::of(socket.stream());
    let admitted = Box::pin(handshake::admit(&shared, &mut socket, peer)).await;
    match admitted {
        Some(AdmittedClient::Device(admitted)) => {
            enable_tcp_keepalive(socket.stream(), admitted.keep_alive_secs);
            for listener in socket.stream().listeners() {
                admitted.slot.meter().slis.listeners.note(listener);
            }
            return Some(Box::new(MqttConnection::new(shared, socket, *admitted)));
        }
        Some(AdmittedClient::Registration(registration)) => Box::pin(registration.serve(&mut socket)).await,
        Some(AdmittedClient::Application(reading)) => {
            enable_tcp_keepalive(socket.stream(), reading.keep_alive_secs);
            if let Some(consumer_auth) = &shared.consumer_authenticator {
                Box::pin(reading.serve(&shared, consumer_auth, &mut socket)).await;
            }
        }
        None => {}
    }
    socket.close_gracefully(shared.limits.linger).await;
    None
}

/// Reads the PROXY header and performs the TLS handshake, if configured. Returns `None` if either fails.
async fn establish_transport(
    shared: &GatewayContext,
    mut stream: TcpStream,
    peer: SocketAddr,
    transport: &MqttTransport,
) -> Option<(ClientTransport, ClientAddress)> {
    let client = shared.proxies.accept(transport.listener(), &mut stream, peer).await?;
    let Some(secure) = &transport.tls else {
        return Some((ClientTransport::Tcp(stream), client));
    };
    let listener = if transport.websocket {
        tls::TlsListenerKind::Wss
    } else {
        tls::TlsListenerKind::Mqtts
    };
    let config = secure.tls.mqtt();
    let accepted = secure.handshake.accept_sized(&config, stream, listener);
    let Some((stream, record_max)) = Box::pin(accepted).await else {
        metrics::rejected("tls_failed");
        return None;
    };
    let tls = RecordSizedTls::new(stream, record_max, !transport.websocket);
    Some((ClientTransport::TlsTransport(Box::new(tls)), client))
}

async fn stopped(shared: &GatewayContext) {
    while shared.stopping() != Some(ConnectionStop::ShuttingDown) {
        tokio::time::sleep(DRAIN_POLL).await;
    }
}

/// Notifies sessions when their shard has a new leader or term, so that they announce themselves and resend pending
/// commands. Sessions whose downlinks were lost are notified too, as soon as their shard has a leader.
async fn watch_leaders(shared: Arc<GatewayContext>) {
    let mut changes = shared.devices.leadership_changes();
    let mut misses = shared.registry.subscribe_missed();
    let mut known: HashMap<ShardId, (NodeId, u64)> = HashMap::new();
    loop {
        let devices = &*shared.devices;
        // Read once per shard, so that a change during the scan reaches all of its sessions in the next one.
        let mut seen = HashMap::new();
        shared.registry.leader_changed(|key: &DeviceKey| {
            let shard = devices.shard_of(key);
            let current = seen
                .entry(shard)
                .or_insert_with(|| devices.leader(shard).zip(devices.leader_term(shard)));
            current.is_some() && known.get(&shard) != current.as_ref()
        });
        known.extend(seen.into_iter().filter_map(|(shard, current)| Some((shard, current?))));
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            _ = misses.changed() => {
                let lost = shared.registry.take_missed();
                known.retain(|_, (leader, _)| !lost.contains(leader));
            }
        }
    }
}

/// Suspends the pacing of connections when a node stops leading shards, or a tenant changes its active stamp.
async fn watch_failovers(shared: Arc<GatewayContext>) {
    let (mut leaders, mut tenants) = (shared.devices.leadership_changes(), shared.devices.tenants());
    let current = || {
        let stamps = shared.devices.tenants().borrow().stamps().clone();
        let epochs: u64 = stamps.tenants.values().map(|record| record.epoch).sum();
        (shared.devices.leading_nodes(), epochs)
    };
    let mut before = current();
    loop {
        tokio::select! {
            Ok(()) = leaders.changed() => {}
            Ok(()) = tenants.changed() => {}
            else => return,
        }
        let now = current();
        if !before.0.is_subset(&now.0) || before.1 < now.1 {
            shared.pacer.suspend_for_failover();
            if let Some(cluster) = shared.devices.ingest_slos() {
                cluster.meters().note_disruption(FAILOVER_TIME);
            }
        }
        before = now;
    }
}

/// Updates the load gauges and the pacing of connections.
async fn watch_load(shared: Arc<GatewayContext>) {
    while shared.stopping() != Some(ConnectionStop::ShuttingDown) {
        metrics::load(shared.limiters.waiting(), shared.buffered.load(Ordering::Relaxed));
        metrics::paced_rate(shared.pacer.adjust(shared.limiters.latency_totals()));
        shared.report_share_refusals();
        tokio::time::sleep(LOAD_POLL).await;
    }
}

/// Closes the sessions of tenants that are disabled or have moved to another stamp, for as long as the node runs.
async fn watch_tenants(shared: Arc<GatewayContext>) {
    let mut changes = shared.devices.tenants();
    while changes.changed().await.is_ok() {
        let tenants = changes.borrow_and_update().clone();
        shared
            .registry
            .stop_tenants(|tenant| !tenants.is_enabled(tenant), ConnectionStop::Disabled);
        shared.registry.stop_tenants(
            |tenant| tenants.stamps().redirect(tenant).is_some(),
            ConnectionStop::Redirected,
        );
    }
}

/// Closes the sessions of devices that authenticated with a policy key that no longer exists.
async fn watch_policies(shared: Arc<GatewayContext>) {
    let mut changes = shared.devices.access();
    while changes.changed().await.is_ok() {
        let access = changes.borrow_and_update().clone();
        shared
            .registry
            .stop_revoked(|tenant, by| by.is_valid(&access, tenant), ConnectionStop::Disabled);
    }
}

/// Closes the connections that a catalog change could have ended without this node's knowledge: those of policies
/// when the lease has expired, and all when the node is behind. A short gap closes none, because a fleet would reconnect.
async fn watch_catalog(shared: Arc<GatewayContext>) {
    let mut current_at = tokio::time::Instant::now();
    while shared.stopping() != Some(ConnectionStop::ShuttingDown) {
        cluster::aligned_tick::sleep(CATALOG_POLL).await;
        if shared.devices.caught_up() {
            current_at = tokio::time::Instant::now();
        } else if current_at.elapsed() >= CATALOG_GRACE {
            if shared.devices.serves_devices() {
                shared.registry.stop_revoked(|_, _| false, ConnectionStop::Draining)
            } else {
                shared.registry.stop(ConnectionStop::Draining)
            }
        }
    }
}

/// Closes the connections once a draining node leads no shard.
async fn watch_drain(shared: Arc<GatewayContext>) {
    while shared.stopping() != Some(ConnectionStop::ShuttingDown) {
        if shared.devices.drained() {
            shared.registry.stop(ConnectionStop::Draining);
        }
        tokio::time::sleep(DRAIN_POLL).await;
    }
}

/// Spreads accepts over each second.
struct AcceptRateLimiter {
    per_window: u32,
    since: Option<Instant>,
    accepted: u32,
}

impl AcceptRateLimiter {
    fn new(per_sec: u32) -> Self {
        Self {
            per_window: (per_sec / 50).max(1),
            since: None,
            accepted: 0,
        }
    }

    /// Counts an accept and returns how long to pause, if at all.
    fn accepted(&mut self, now: Instant) -> Option<Duration> {
        let since = *self.since.get_or_insert(now);
        if now.duration_since(since) >= ACCEPT_WINDOW {
            self.since = Some(now);
            self.accepted = 0;
        }
        self.accepted += 1;
        (self.accepted >= self.per_window).then(|| (since + ACCEPT_WINDOW).saturating_duration_since(now))
    }
}
