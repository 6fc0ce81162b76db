//! The gateway: starts the listeners, and closes their connections gracefully.

mod acceptor;
mod monitors;
mod serving;

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use actors::shell::LivePolicy;
use cluster::api::{ArbiterHandle, DownlinkSink};
use cluster::task_panics::report_panic;
use node_auth::consumer_auth::ConsumerAuthenticator;
use node_auth::identity::Authenticator;
use node_auth::provisioning::Registrar;
use node_auth::proxy::TrustedProxies;
use node_auth::tls::ServerTls;
use node_auth::websockets::WebSocketAcceptor;
use node_base::audit::AuditBuffer;
use node_base::limiter::ShardLimiters;
use node_base::pipe::PipeAcceptor;
use node_images::ImageServer;

use crate::handoff::Handoff;
use crate::limits::MqttLimits;
use crate::mailbox::ConnectionStop;
use crate::port::DevicePort;
use crate::registry::Registry;
use crate::shared::GatewayContext;
use acceptor::{listen, AcceptRateLimiter, MqttAcceptor};
use monitors::{watch_catalog, watch_drain, watch_failovers, watch_leaders, watch_load, watch_policies, watch_tenants};
use serving::{MqttTlsAcceptor, MqttTransport};

pub(crate) use acceptor::SOCKET_BUFFER_BYTES;
pub(crate) use serving::{serve_mqtt, ConnectionGuard};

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
    /// In development mode, the profile with which any unknown client is registered.
    pub self_registration_profile: Option<String>,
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
        let mut context = GatewayContext::new(
            config.limits,
            config.policy,
            devices,
            (config.authenticator, config.registrar, config.consumer_auth),
            config.registry,
            (config.ws_origins, config.proxies),
            (config.gates, config.audit, config.images),
        );
        context.self_registration_profile = config.self_registration_profile;
        let shared = Arc::new(context);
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
