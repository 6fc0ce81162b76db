//! One MQTT connection over any stream. Packets are queued until the next flush or exchange; callers set the timeouts.

use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU16;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::drive::packet::{self, Qos2Packet, SimPublishHeader};
use crate::protocol::{SimConnectOptions, SimIncomingPacket, SimMqttCodec, SimMqttVersion};

/// Never used for a publish.
const SUBSCRIBE_PACKET_ID: NonZeroU16 = NonZeroU16::MAX;

pub struct SimMqttClient<S = TcpStream> {
    pub stream: S,
    codec: SimMqttCodec,
    input: BytesMut,
    output: BytesMut,
}

impl SimMqttClient {
    /// Connects over TCP, and fails unless the server accepts the session.
    pub async fn open(
        address: SocketAddr,
        version: SimMqttVersion,
        options: &SimConnectOptions<'_>,
    ) -> io::Result<Self> {
        let mut client = Self::new(TcpStream::connect(address).await?, version, options)?;
        client.stream.set_nodelay(true)?;
        match client.exchange().await? {
            SimIncomingPacket::Connected { .. } => Ok(client),
            SimIncomingPacket::ConnectRefused { code, .. } => Err(io::Error::other(format!("return code {code}"))),
            _ => Err(io::Error::other("the server did not respond with CONNACK")),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> SimMqttClient<S> {
    /// Queues CONNECT.
    pub fn new(stream: S, version: SimMqttVersion, options: &SimConnectOptions<'_>) -> io::Result<Self> {
        let mut codec = SimMqttCodec::new(version);
        let mut output = BytesMut::new();
        codec.connect(options, &mut output)?;
        Ok(Self {
            stream,
            codec,
            input: BytesMut::new(),
            output,
        })
    }

    /// Queues a subscription with QoS 1.
    pub fn subscribe(&mut self, filter: &str) -> io::Result<()> {
        self.subscribe_with_qos(filter, 1)
    }

    /// With QoS 2, the caller must ignore a repeated packet ID until [`SimIncomingPacket::Released`].
    pub fn subscribe_with_qos(&mut self, filter: &str, qos: u8) -> io::Result<()> {
        Ok(self
            .codec
            .subscribe(SUBSCRIBE_PACKET_ID, filter, qos, &mut self.output)?)
    }

    /// Subscribes on a connection that has nothing in flight, and waits for the SUBACK.
    pub async fn subscribe_and_wait(&mut self, filter: &str) -> io::Result<()> {
        self.subscribe(filter)?;
        match self.exchange().await? {
            SimIncomingPacket::Subscribed { refused: false, .. } => Ok(()),
            _ => Err(io::Error::other("the subscription was rejected")),
        }
    }

    /// Queues a message, with QoS 1 if there is a packet id. MQTT 3.1.1 omits the user properties.
    pub fn publish(&mut self, topic: &str, packet_id: Option<u16>, properties: &[(&[u8], &[u8])], payload: &[u8]) {
        let header = SimPublishHeader {
            v5: matches!(self.codec, SimMqttCodec::V5(_)),
            packet_id,
            topic: topic.as_bytes(),
            properties,
        };
        let mut encoded = Vec::new();
        packet::publish(&header, payload, &mut encoded);
        self.send(&encoded);
    }

    /// Queues an encoded packet.
    pub fn send(&mut self, packet: &[u8]) {
        self.output.extend_from_slice(packet);
    }

    /// Sends the queued packets and waits for the next incoming one. Cancel-safe.
    pub async fn exchange(&mut self) -> io::Result<SimIncomingPacket> {
        loop {
            self.flush().await?;
            if let Some(packet) = self.next_buffered()? {
                return Ok(packet);
            }
            self.fill(0).await?;
        }
    }

    /// Returns the next packet that has already been read, and queues its acknowledgement. A malformed packet is
    /// [`io::ErrorKind::InvalidData`].
    pub fn next_buffered(&mut self) -> io::Result<Option<SimIncomingPacket>> {
        let packet = self.codec.read(&mut self.input)?;
        match &packet {
            Some(SimIncomingPacket::Message {
                packet_id: Some(id),
                is_qos2: true,
                ..
            }) => {
                self.send(&Qos2Packet::Received.encode(id.get()));
            }
            Some(SimIncomingPacket::Message {
                packet_id: Some(id), ..
            }) => self.codec.acknowledge(*id, &mut self.output)?,
            Some(SimIncomingPacket::Released(id)) => self.send(&Qos2Packet::Complete.encode(id.get())),
            _ => {}
        }
        Ok(packet)
    }

    /// Reads once, with room for at least `bytes_min`. Cancel-safe.
    pub async fn fill(&mut self, bytes_min: usize) -> io::Result<()> {
        self.input.reserve(bytes_min);
        match self.stream.read_buf(&mut self.input).await? {
            0 => Err(io::Error::other("the server closed the connection")),
            _ => Ok(()),
        }
    }

    pub async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all_buf(&mut self.output).await?;
        self.stream.flush().await
    }

    pub async fn disconnect(mut self) -> io::Result<()> {
        self.codec.disconnect(&mut self.output)?;
        self.flush().await
    }
}
