//! Takes an accepted connection through its transport layers to MQTT.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cluster::slo::is_probe_source;
use node_auth::tls::{self, ServerTls, TlsHandshakeLimiter};
use node_base::client_address::ClientAddress;
use tokio::net::TcpStream;

use super::GatewayTls;
use crate::connection::MqttConnection;
use crate::handoff::serve_websocket;
use crate::handshake::AdmittedClient;
use crate::limits::MqttLimits;
use crate::shared::GatewayContext;
use crate::socket::Socket;
use crate::stream::{ClientStream, ClientTransport, RecordSizedTls};
use crate::trace::SocketTraceState;
use crate::turn_away::RejectionSlot;
use crate::{handshake, metrics, upgrade};

/// Idle time before TCP probes a client without MQTT keep-alive. The connection is dropped after 15 minutes in total,
/// which is how long the device actor remembers the packets of a broken connection.
const PROBE_SILENT_AFTER: Duration = Duration::from_secs(10 * 60);
/// For other clients the idle time is twice their keep-alive, within these limits. The upper one is the kernel's.
const PROBE_AFTER_MIN: Duration = Duration::from_secs(120);
const PROBE_AFTER_MAX: Duration = Duration::from_secs(32_767);

/// The transport layers beneath MQTT.
#[derive(Clone)]
pub(super) struct MqttTransport {
    pub(super) tls: Option<Arc<MqttTlsAcceptor>>,
    pub(super) websocket: bool,
}

impl MqttTransport {
    /// The listener's key in the configuration.
    pub(super) fn listener(&self) -> &'static str {
        match (self.websocket, self.tls.is_some()) {
            (false, false) => "mqtt",
            (false, true) => "mqtts",
            (true, false) => "ws",
            (true, true) => "wss",
        }
    }
}

/// TLS configuration and handshake limits.
pub(super) struct MqttTlsAcceptor {
    pub(super) tls: Arc<ServerTls>,
    pub(super) handshake: TlsHandshakeLimiter,
}

impl MqttTlsAcceptor {
    pub(super) fn new(tls: &GatewayTls, limits: &MqttLimits) -> Self {
        Self {
            tls: tls.tls.clone(),
            handshake: TlsHandshakeLimiter::new(limits.tls_handshake_timeout, limits.tls_handshakes_max),
        }
    }
}

/// Sends a CONNACK to a client beyond the connection limit.
pub(super) async fn reject_over_limit(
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
pub(crate) struct ConnectionGuard {
    shared: Arc<GatewayContext>,
    is_probe: bool,
}

impl ConnectionGuard {
    /// `None` at the limit. The listener probe needs room too, but takes none away from a device.
    pub(crate) fn acquire(shared: &Arc<GatewayContext>, peer: SocketAddr) -> Option<Self> {
        let is_probe = shared.devices.ingest_slos().is_some() && is_probe_source(peer);
        if is_probe {
            (shared.connections.used() < shared.connections.max()).then_some(())?;
        } else {
            shared.connections.try_acquire(1).then(metrics::connection_opened)?;
        }
        let shared = shared.clone();
        Some(Self { shared, is_probe })
    }

    pub(crate) fn shared(&self) -> &Arc<GatewayContext> {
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
pub(super) async fn serve(
    guard: ConnectionGuard,
    stream: std::net::TcpStream,
    peer: SocketAddr,
    transport: MqttTransport,
) {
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
pub(crate) async fn serve_mqtt(guard: ConnectionGuard, stream: ClientStream, peer: ClientAddress) {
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
        metrics::rejected_from(peer, "tls_failed");
        return None;
    };
    let tls = RecordSizedTls::new(stream, record_max, !transport.websocket);
    Some((ClientTransport::TlsTransport(Box::new(tls)), client))
}
