//! Serves the node's own listener probe (`docs/internals/adr/0148`). It is admitted like a device, but has no session.

use std::future::poll_fn;

use cluster::slo::{is_probe_source, PROBE_DEVICE};
use cluster::Cluster;
use node_base::client_address::ClientAddress;
use rmqtt_codec::v5::PublishAckReason;
use rmqtt_codec::{v3, v5};

use super::connect::MqttConnectRequest;
use super::proto::{ClientPacket, MqttProtocol};
use super::registrant::wait_for_packet;
use super::shared::GatewayContext;
use super::socket::Socket;
use super::stream::ClientStream;

/// Returns the cluster if the client is the probe.
pub(super) fn recognize<'a>(
    shared: &'a GatewayContext,
    request: &MqttConnectRequest,
    peer: ClientAddress,
) -> Option<&'a Cluster> {
    let cluster = (*request.client_id == *PROBE_DEVICE).then(|| shared.devices.ingest_slos())??;
    is_probe_source(peer.socket()).then_some(cluster)
}

/// Accepts the connection, and acknowledges one message. Any failure closes the connection.
pub(super) async fn serve(
    cluster: &Cluster,
    mut protocol: MqttProtocol,
    socket: &mut Socket<ClientStream>,
) -> Option<()> {
    let accepted = v3::ConnectAck {
        return_code: v3::ConnectAckReason::ConnectionAccepted,
        session_present: false,
    };
    protocol.connack(&mut socket.output, accepted, v5::ConnectAck::default);
    let ClientPacket::Publish(publish) = next_packet(&mut protocol, socket).await? else {
        return None;
    };
    cluster.accept_probe().await.then_some(())?;
    let reason = PublishAckReason::Success;
    protocol
        .puback(&mut socket.output, publish.packet_id?, reason, Vec::new())
        .then_some(())?;
    // The AMQP bridge would report an early close as an error.
    next_packet(&mut protocol, socket).await.map(drop)
}

async fn next_packet(protocol: &mut MqttProtocol, socket: &mut Socket<ClientStream>) -> Option<ClientPacket> {
    poll_fn(|cx| socket.poll_flush(cx)).await.ok()?;
    wait_for_packet(socket).await.then_some(())?;
    protocol.decode(&mut socket.input).ok()
}
