//! Turns away the clients that exceed the connection limit, and counts them for the ingest SLOs of their tenants.

use std::net::SocketAddr;
use std::sync::Arc;

use actors::id::{DeviceKey, TenantId};
use node_auth::identity::ConnectClaim;
use node_base::client_address::ClientAddress;

use super::connect::MqttConnectRequest;
use super::denial::record_unserved_connect;
use super::handoff::forward_to_pipe;
use super::reasons::ConnectRejection;
use super::shared::GatewayContext;
use super::socket::Socket;
use super::stream::{ClientStream, ClientTransport};
use super::{handshake, readers, registrant, upgrade};

/// One of the few connections beyond the limit that are read, so that they get a CONNACK.
pub(super) struct RejectionSlot {
    pub(super) shared: Arc<GatewayContext>,
    rejection: ConnectRejection,
}

impl RejectionSlot {
    /// `None` if the connection must be closed unread. A TLS or WebSocket handshake is worth its cost only if an SLO
    /// needs the tenant.
    pub(super) fn acquire(
        shared: &Arc<GatewayContext>,
        rejection: ConnectRejection,
        (listener, peer): (&str, SocketAddr),
        needs_handshake: bool,
    ) -> Option<Self> {
        if !cluster::slo::is_probe_source(peer) {
            let reason = match rejection {
                ConnectRejection::Busy => "too_many_connections",
                other => other.label(),
            };
            record_unserved_connect(shared, cluster::audit::CLUSTER, reason);
        }
        if (needs_handshake && shared.devices.ingest_slos().is_none()) || !shared.rejecting.try_acquire(1) {
            count_unread(shared, listener, peer);
            return None;
        }
        Some(Self {
            shared: shared.clone(),
            rejection,
        })
    }

    pub(super) async fn reject(self, stream: ClientStream, peer: ClientAddress) {
        let mut socket = Socket::new(stream);
        handshake::reject_unadmitted(&self.shared, &mut socket, peer, self.rejection).await;
        socket.close_gracefully(self.shared.limits.linger).await;
    }

    /// `head` holds the bytes of the upgrade request that were already read.
    pub(super) async fn reject_websocket(self, transport: ClientTransport, head: Vec<u8>, from: (&str, ClientAddress)) {
        let Some(upgraded) = Box::pin(upgrade::accept(&self.shared, transport, head, from)).await else {
            return;
        };
        let stream = ClientStream::WebSocket(Box::new(upgraded.stream));
        let Some(amqp) = self.shared.amqp.get().filter(|_| upgraded.is_amqp) else {
            return self.reject(stream, upgraded.client).await;
        };
        // A device names its tenant when it signs in. The bridge then needs a connection, which is turned away.
        let signing_in = forward_to_pipe(&**amqp, stream, upgraded.client);
        _ = tokio::time::timeout(self.shared.limits.connect_timeout, signing_in).await;
    }
}

impl Drop for RejectionSlot {
    fn drop(&mut self) {
        self.shared.rejecting.release(1);
    }
}

/// Counts a connection that is closed before it names a tenant.
pub(super) fn count_unread(shared: &GatewayContext, listener: &str, peer: SocketAddr) {
    count(shared, None, listener, peer);
}

fn count(shared: &GatewayContext, tenant: Option<TenantId>, listener: &str, peer: SocketAddr) {
    if let Some(cluster) = shared.devices.ingest_slos() {
        cluster.count_turned_away(tenant, listener, peer);
    }
}

/// Counts a device for the tenant that it claims. Its credentials can be verified only once it is admitted, but a
/// CONNECT that no tenant would accept does not count.
pub(super) fn count_device(
    shared: &GatewayContext,
    request: &MqttConnectRequest,
    stream: &ClientStream,
    peer: ClientAddress,
) {
    let is_device = || !registrant::is_dps_request(request) && readers::authenticator(shared, request).is_none();
    if shared.devices.ingest_slos().is_none() || !is_device() {
        return;
    }
    let claim = ConnectClaim {
        peer,
        client_id: &request.client_id,
        username: request.username.as_deref(),
        password: request.password.as_deref(),
        certificate: None,
        dialled: stream.dialled(),
        is_encrypted: stream.is_private(),
    };
    let tenants = shared.devices.tenants().borrow().clone();
    if let Ok(identity) = shared.authenticator.identify(&claim, &tenants) {
        count(shared, Some(identity.tenant), stream.listeners()[0], peer.socket());
        shared.refused.insert(DeviceKey::new(identity.tenant, identity.device));
    }
}
