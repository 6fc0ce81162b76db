//! A device's MQTT connection over the simulated network.

use std::io::ErrorKind;

use actors::id::NodeId;
use simulator::clients::mqtt::SimMqttClient;
use simulator::protocol::{SimConnectOptions, SimIncomingPacket, SimMqttVersion};

use crate::machine::network::{TcpStream, CLIENT_HOST};
use crate::node::MQTT_PORT;
use crate::world::World;

const SESSION_EXPIRY_SECS: u32 = 3600;

/// The connection was refused, closed or reset.
pub struct ConnectionLost;

pub type MqttClient = SimMqttClient<TcpStream>;

/// Connects with a persistent session and waits for the CONNACK.
pub async fn connect(
    world: &World,
    node: NodeId,
    client_id: &str,
    version: SimMqttVersion,
) -> Result<MqttClient, ConnectionLost> {
    let stream = world.network.connect(CLIENT_HOST, node, MQTT_PORT).await;
    let options = SimConnectOptions {
        clean_start: false,
        session_expiry_secs: SESSION_EXPIRY_SECS,
        ..SimConnectOptions::new(client_id, 0)
    };
    let mut client = MqttClient::new(stream.map_err(|_| ConnectionLost)?, version, &options).expect("a valid packet");
    match exchange(&mut client).await? {
        SimIncomingPacket::Connected { .. } => Ok(client),
        _ => Err(ConnectionLost),
    }
}

/// Like [`SimMqttClient::exchange`], but a malformed packet fails the run.
pub async fn exchange(client: &mut MqttClient) -> Result<SimIncomingPacket, ConnectionLost> {
    match client.exchange().await {
        Err(error) if error.kind() == ErrorKind::InvalidData => panic!("the node sent invalid MQTT: {error}"),
        Err(_) | Ok(SimIncomingPacket::Disconnected { .. }) => Err(ConnectionLost),
        Ok(packet) => Ok(packet),
    }
}
