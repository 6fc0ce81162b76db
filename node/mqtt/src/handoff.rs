//! Accepts device connections from other components: MQTT over WebSocket from the HTTPS listener, and bridges that
//! translate another protocol.

use std::fmt;
use std::future::Future;
use std::io;
use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;

use cluster::api::ArbiterHandle;
use node_auth::tls::TlsStream;
use node_auth::websockets::WebSocketAcceptor;
use node_base::client_address::ClientAddress;
use node_base::pipe::{Pipe, PipeAcceptor};
use node_trace::rejections::{report, ClientRejection};
use tokio::net::TcpStream;

use super::listener::{serve_mqtt, ConnectionGuard, SOCKET_BUFFER_BYTES};
use super::metrics;
use super::reasons::ConnectRejection;
use super::shared::GatewayContext;
use super::stream::{ClientStream, ClientTransport, RecordSizedTls};
use super::turn_away::RejectionSlot;
use super::upgrade::{self, UpgradedStream};

/// Assigns handed-over connections to arbiters.
pub struct Handoff {
    shared: Arc<GatewayContext>,
    arbiters: Vec<ArbiterHandle>,
    next: AtomicUsize,
}

impl fmt::Debug for Handoff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Handoff")
    }
}

impl Handoff {
    pub fn new(shared: Arc<GatewayContext>, arbiters: Vec<ArbiterHandle>) -> Self {
        Self {
            shared,
            arbiters,
            next: AtomicUsize::new(0),
        }
    }

    /// Admits a connection, or provides for its rejection. `None` if it must be closed unread.
    fn admit(
        &self,
        listener: &str,
        peer: ClientAddress,
        needs_handshake: bool,
    ) -> Option<Result<ConnectionGuard, RejectionSlot>> {
        let shared = &self.shared;
        let rejection = if shared.stopping().is_some() {
            metrics::rejected_from(peer.socket(), "stopping");
            ConnectRejection::Draining
        } else if let Some(guard) = ConnectionGuard::acquire(shared, peer.socket()) {
            return Some(Ok(guard));
        } else {
            report(|| ClientRejection::connection("too_many_connections"));
            metrics::rejected_from(peer.socket(), "too_many_connections");
            ConnectRejection::Busy
        };
        RejectionSlot::acquire(shared, rejection, (listener, peer.socket()), needs_handshake).map(Err)
    }

    /// Runs the future on the next arbiter.
    fn spawn<F: Future<Output = ()> + 'static>(&self, create: impl FnOnce() -> F + Send + 'static) {
        let arbiter = &self.arbiters[self.next.fetch_add(1, Ordering::Relaxed) % self.arbiters.len()];
        let sent = arbiter.spawn_fn(move || {
            actix_rt::spawn(create());
        });
        if !sent {
            metrics::rejected("arbiter_stopped");
        }
    }
}

impl WebSocketAcceptor for Handoff {
    fn take(&self, stream: TlsStream, peer: ClientAddress, head: Vec<u8>) {
        // Unlike `https`, the clients of `wss` do not include HTTP requests.
        match self.admit("wss", peer, true) {
            Some(Ok(guard)) => self.spawn(move || serve(guard, stream, peer, head)),
            Some(Err(slot)) => self.spawn(move || async move {
                if let Some(transport) = adopt(stream) {
                    slot.reject_websocket(transport, head, ("https", peer)).await;
                }
            }),
            None => {}
        }
    }
}

impl PipeAcceptor for Handoff {
    fn take(&self, pipe: Pipe) {
        let peer = pipe.peer;
        let listener = if pipe.is_encrypted { "amqps" } else { "amqp" };
        let stream = move || ClientStream::Bare(ClientTransport::Pipe(Box::new(pipe)));
        match self.admit(listener, peer, false) {
            Some(Ok(guard)) => self.spawn(move || serve_mqtt(guard, stream(), peer)),
            Some(Err(slot)) => self.spawn(move || slot.reject(stream(), peer)),
            None => {}
        }
    }
}

fn adopt(mut stream: TlsStream) -> Option<ClientTransport> {
    adopt_socket(&mut stream).ok()?;
    Some(ClientTransport::TlsTransport(Box::new(RecordSizedTls::new(
        stream, None, false,
    ))))
}

async fn serve(guard: ConnectionGuard, stream: TlsStream, peer: ClientAddress, head: Vec<u8>) {
    let Some(client_transport) = adopt(stream) else {
        return metrics::rejected("closed_before_connect");
    };
    let shared = guard.shared().clone();
    if let Some(upgraded) = Box::pin(upgrade::accept(&shared, client_transport, head, ("https", peer))).await {
        serve_websocket(guard, upgraded).await;
    }
}

/// Hands AMQP connections to the AMQP server.
pub(super) async fn serve_websocket(guard: ConnectionGuard, upgraded: UpgradedStream) {
    let peer = upgraded.client;
    let stream = ClientStream::WebSocket(Box::new(upgraded.stream));
    let amqp = guard.shared().amqp.get().filter(|_| upgraded.is_amqp).cloned();
    match amqp {
        None => serve_mqtt(guard, stream, peer).await,
        Some(amqp) => forward_to_pipe(&*amqp, stream, peer).await,
    }
}

pub(super) async fn forward_to_pipe(to: &dyn PipeAcceptor, mut stream: ClientStream, peer: ClientAddress) {
    let (mut own, remote) = tokio::io::duplex(SOCKET_BUFFER_BYTES);
    to.take(Pipe {
        stream: remote,
        peer,
        certificates: stream.certificates().to_vec(),
        server_name: stream.dialled().server_name.map(str::to_owned),
        is_encrypted: stream.is_private(),
    });
    // When either side closes, the other notices.
    let _ = tokio::io::copy_bidirectional(&mut stream, &mut own).await;
}

/// Moves the socket from the accepting thread's reactor to this one and applies the socket options for devices.
fn adopt_socket(stream: &mut TlsStream) -> io::Result<()> {
    let (tcp, _) = stream.get_mut();
    let own = std::net::TcpStream::from(tcp.as_fd().try_clone_to_owned()?);
    let socket = socket2::SockRef::from(&own);
    socket.set_tcp_user_timeout(None)?;
    socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES)?;
    socket.set_send_buffer_size(SOCKET_BUFFER_BYTES)?;
    *tcp = TcpStream::from_std(own)?;
    Ok(())
}
