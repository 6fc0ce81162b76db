//! A device's MQTT connection over the simulated network.

use std::num::NonZeroU16;

use actors::id::NodeId;
use bytes::BytesMut;
use simulator::drive::packet::{self, SimPublishHeader};
use simulator::protocol::{SimConnectOptions, SimIncomingPacket, SimMqttCodec, SimMqttVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::machine::network::{TcpStream, CLIENT_HOST};
use crate::node::MQTT_PORT;
use crate::world::World;

const SESSION_EXPIRY_SECS: u32 = 3600;
/// Never used for a publish.
const SUBSCRIBE_PACKET_ID: NonZeroU16 = NonZeroU16::MAX;

/// The connection was refused, closed or reset.
pub struct ConnectionLost;

pub struct MqttClient {
    stream: TcpStream,
    version: SimMqttVersion,
    codec: SimMqttCodec,
    input: BytesMut,
    output: BytesMut,
}

impl MqttClient {
    /// Connects with a persistent session and waits for the CONNACK.
    pub async fn connect(
        world: &World,
        node: NodeId,
        client_id: &str,
        version: SimMqttVersion,
    ) -> Result<Self, ConnectionLost> {
        let stream = world.network.connect(CLIENT_HOST, node, MQTT_PORT).await;
        let mut client = Self {
            stream: stream.map_err(|_| ConnectionLost)?,
            version,
            codec: SimMqttCodec::new(version),
            input: BytesMut::new(),
            output: BytesMut::new(),
        };
        let options = SimConnectOptions {
            client_id,
            clean_start: false,
            keep_alive_secs: 0,
            session_expiry_secs: SESSION_EXPIRY_SECS,
            username: None,
            password: None,
        };
        client
            .codec
            .connect(&options, &mut client.output)
            .expect("a valid packet");
        match client.exchange().await? {
            SimIncomingPacket::Connected { .. } => Ok(client),
            _ => Err(ConnectionLost),
        }
    }

    pub fn subscribe(&mut self, filter: &str) {
        let encoded = self.codec.subscribe(SUBSCRIBE_PACKET_ID, filter, &mut self.output);
        encoded.expect("a valid packet");
    }

    /// Publishes with QoS 1 if there is a packet id, otherwise with QoS 0.
    pub fn publish(&mut self, topic: &str, packet_id: Option<u16>, payload: &[u8]) {
        let header = SimPublishHeader {
            v5: self.version == SimMqttVersion::V5,
            packet_id,
            topic: topic.as_bytes(),
            properties: &[],
        };
        let mut encoded = Vec::new();
        packet::publish(&header, payload, &mut encoded);
        self.send(&encoded);
    }

    /// Queues an encoded packet.
    pub fn send(&mut self, packet: &[u8]) {
        self.output.extend_from_slice(packet);
    }

    /// Sends the queued packets and waits for the next incoming one, which it acknowledges. Cancel-safe.
    pub async fn exchange(&mut self) -> Result<SimIncomingPacket, ConnectionLost> {
        loop {
            self.flush().await?;
            match self.codec.read(&mut self.input).expect("the node sends valid MQTT") {
                Some(SimIncomingPacket::Disconnected { .. }) => return Err(ConnectionLost),
                Some(packet) => {
                    if let SimIncomingPacket::Message {
                        packet_id: Some(id), ..
                    } = &packet
                    {
                        self.codec.acknowledge(*id, &mut self.output).expect("a valid packet");
                    }
                    return Ok(packet);
                }
                None => {}
            }
            if !matches!(self.stream.read_buf(&mut self.input).await, Ok(1..)) {
                return Err(ConnectionLost);
            }
        }
    }

    async fn flush(&mut self) -> Result<(), ConnectionLost> {
        self.stream
            .write_all_buf(&mut self.output)
            .await
            .map_err(|_| ConnectionLost)
    }

    pub async fn disconnect(mut self) {
        self.codec.disconnect(&mut self.output).expect("a valid packet");
        let _ = self.flush().await;
    }

    /// Forgets the connection without closing it, like a device whose modem has restarted.
    pub fn abandon(self) {
        self.stream.abandon();
    }
}
