//! Test support: a gateway backed by [`FakeDevices`] devices, and packet-level MQTT clients.
#![allow(dead_code, clippy::unwrap_used, clippy::disallowed_methods, clippy::disallowed_types)]

pub mod fake;
pub mod profiles;
pub mod recorder;

use std::future::Future;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use actors::device::{
    AuthProof, Command, OpenSession, Precondition, RegistrationStatus, SectionWrite, TwinSection, WriteOrigin,
};
use actors::id::{DeviceId, GatewayId};
use actors::shell::LivePolicy;
use bytes::BytesMut;
use node_auth::identity::{Authenticator, HubHosts, SecurityMode};
use node_base::limiter::ShardLimiters;
use node_images::ImageServer;
use node_mqtt::{GatewayConfig, MqttGateway, MqttLimits, Registry};
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::{v3, v5};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_util::codec::{Decoder, Encoder};

#[allow(unused_imports)]
pub use fake::{key, CommandFault, FakeDevices};

/// Timeout for any wait. It is generous because the machine may be busy.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

pub struct GatewayFixture {
    pub gateway: MqttGateway,
    pub fake: Arc<FakeDevices>,
    pub policy: LivePolicy,
}

impl GatewayFixture {
    pub async fn until_offline(&self, id: &str) {
        let is_offline = || self.fake.state(id).connected_via().is_none();
        eventually(&format!("{id} is offline"), is_offline).await;
    }
}

/// Runs a test against a gateway on two arbiters.
pub fn with_gateway<F: Future<Output = ()>>(limits: MqttLimits, test: impl FnOnce(GatewayFixture) -> F) {
    with_images(None, limits, test);
}

/// Like [`with_gateway`], with a gateway that serves firmware images.
pub fn with_images<F: Future<Output = ()>>(
    images: Option<Arc<ImageServer>>,
    limits: MqttLimits,
    test: impl FnOnce(GatewayFixture) -> F,
) {
    actix_rt::System::new().block_on(async {
        let registry = Registry::new();
        let fake = FakeDevices::new(registry.clone());
        let arbiters: Vec<_> = (0..2).map(|_| actix_rt::Arbiter::new()).collect();
        let policy = LivePolicy::default();
        let config = GatewayConfig {
            tls: None,
            listen_ws: Some("127.0.0.1:0".parse().expect("an address")),
            proxies: Default::default(),
            ws_origins: Vec::new(),
            listen: Some(([127, 0, 0, 1], 0).into()),
            limits,
            policy: policy.clone(),
            registrar: None,
            images,
            self_registration_profile: None,
            authenticator: Authenticator {
                mode: SecurityMode::Development,
                hub: HubHosts {
                    edge_tenant: None,
                    is_open: true,
                    ..HubHosts::default()
                },
                authority: Default::default(),
                logins: Default::default(),
            },
            registry,
            gates: ShardLimiters::new(16),
            audit: node_base::audit::AuditBuffer::new(),
            consumer_auth: None,
        };
        let handles = arbiters.iter().map(actix_rt::Arbiter::handle).collect();
        let gateway = MqttGateway::start(config, fake.clone(), handles).unwrap();
        test(GatewayFixture { gateway, fake, policy }).await;
        for arbiter in &arbiters {
            arbiter.stop();
        }
    });
}

/// Waits until `condition` holds.
pub async fn eventually(description: &str, condition: impl FnMut() -> bool) {
    test_wait::until_async(description, WAIT_TIMEOUT, condition).await;
}

/// A TCP connection for sending arbitrary bytes.
pub struct RawConnection {
    pub stream: TcpStream,
    pub received: BytesMut,
}

impl RawConnection {
    pub async fn connect(bench: &GatewayFixture) -> Self {
        Self {
            stream: TcpStream::connect(bench.gateway.address().unwrap()).await.unwrap(),
            received: BytesMut::new(),
        }
    }

    pub async fn send(&mut self, bytes: &[u8]) {
        // The server may have closed already; tests check its response instead.
        let _ = self.stream.write_all(bytes).await;
    }

    /// Returns all bytes received until the server closes. Panics on a reset.
    pub async fn until_closed(&mut self) -> Vec<u8> {
        let mut all = self.received.split().to_vec();
        let read = self.stream.read_to_end(&mut all);
        tokio::time::timeout(WAIT_TIMEOUT, read)
            .await
            .expect("the server closes")
            .expect("the connection closes without a reset");
        all
    }

    /// Like [`Self::until_closed`], but tolerates a reset, which the test's own writes can cause.
    pub async fn until_closed_or_reset(&mut self) -> Vec<u8> {
        let mut all = self.received.split().to_vec();
        let _ = tokio::time::timeout(WAIT_TIMEOUT, self.stream.read_to_end(&mut all))
            .await
            .expect("the server closes");
        all
    }

    /// Returns `None` if the server has closed the connection.
    async fn decode<D: Decoder<Error: std::fmt::Debug>>(&mut self, codec: &mut D) -> Option<D::Item> {
        loop {
            if let Some(item) = codec.decode(&mut self.received).unwrap() {
                return Some(item);
            }
            let read = tokio::time::timeout(WAIT_TIMEOUT, self.stream.read_buf(&mut self.received)).await;
            if !read.expect("the server responds").is_ok_and(|n| n > 0) {
                return None;
            }
        }
    }
}

/// An MQTT 5 client.
pub struct Client5 {
    pub raw: RawConnection,
    codec: v5::Codec,
}

impl Client5 {
    /// Connects with a clean start unless `adjust` changes it, and also returns the CONNACK.
    pub async fn open(
        bench: &GatewayFixture,
        id: &str,
        adjust: impl FnOnce(&mut v5::Connect),
    ) -> (Self, v5::ConnectAck) {
        let mut client = Self {
            raw: RawConnection::connect(bench).await,
            codec: v5::Codec::default(),
        };
        let mut connect = v5::Connect {
            clean_start: true,
            keep_alive: 60,
            ..v5::Connect::default()
        }
        .client_id(id.to_owned());
        adjust(&mut connect);
        client.send(v5::Packet::Connect(Box::new(connect))).await;
        match client.next().await {
            Some(v5::Packet::ConnectAck(ack)) => (client, *ack),
            other => panic!("CONNACK expected, got {other:?}"),
        }
    }

    pub async fn connected(bench: &GatewayFixture, id: &str) -> Self {
        let (client, ack) = Self::open(bench, id, |_| {}).await;
        assert_eq!(ack.reason_code, v5::ConnectAckReason::Success);
        client
    }

    pub async fn send(&mut self, packet: v5::Packet) {
        let bytes = self.encode(packet);
        self.raw.send(&bytes).await;
    }

    pub fn encode(&mut self, packet: v5::Packet) -> BytesMut {
        let mut bytes = BytesMut::new();
        self.codec.encode(packet, &mut bytes).unwrap();
        bytes
    }

    /// Returns the next packet, or `None` if the server has closed the connection.
    pub async fn next(&mut self) -> Option<v5::Packet> {
        self.raw.decode(&mut self.codec).await.map(|(packet, _)| packet)
    }

    pub async fn publish(&mut self, packet_id: u16, topic: &str, body: &str) {
        let packet = publish5(packet_id, topic, body);
        self.send(packet).await;
    }

    pub async fn puback(&mut self) -> v5::PublishAck {
        match self.next().await {
            Some(v5::Packet::PublishAck(ack)) => ack,
            other => panic!("PUBACK expected, got {other:?}"),
        }
    }

    /// Asserts that the next packet is a successful PUBACK for `packet_id`.
    pub async fn expect_accepted(&mut self, packet_id: u16) {
        let ack = self.puback().await;
        assert_eq!(ack.packet_id.get(), packet_id);
        assert_eq!(ack.reason_code, v5::PublishAckReason::Success);
    }

    /// Returns the reason of the server's DISCONNECT, which must be the only remaining packet.
    pub async fn disconnect_reason(&mut self) -> v5::DisconnectReasonCode {
        match self.next().await {
            Some(v5::Packet::Disconnect(bye)) => {
                assert!(self.next().await.is_none(), "nothing follows a DISCONNECT");
                bye.reason_code
            }
            other => panic!("DISCONNECT expected, got {other:?}"),
        }
    }

    pub async fn subscribe(&mut self, filters: &[(&str, QoS)]) -> Vec<v5::SubscribeAckReason> {
        self.send_subscribe(filters).await;
        match self.next().await {
            Some(v5::Packet::SubscribeAck(ack)) => ack.status,
            other => panic!("SUBACK expected, got {other:?}"),
        }
    }

    /// Sends SUBSCRIBE without waiting for the SUBACK.
    pub async fn send_subscribe(&mut self, filters: &[(&str, QoS)]) {
        self.send(subscribe5(9, filters)).await;
    }

    pub async fn published(&mut self) -> Box<Publish> {
        match self.next().await {
            Some(v5::Packet::Publish(publish)) => publish,
            other => panic!("PUBLISH expected, got {other:?}"),
        }
    }
}

/// Builds a publish; a `packet_id` of 0 selects QoS 0.
pub fn publish(packet_id: u16, topic: &str, body: &str) -> Box<Publish> {
    let packet_id = NonZeroU16::new(packet_id);
    Box::new(Publish {
        dup: false,
        retain: false,
        qos: if packet_id.is_some() {
            QoS::AtLeastOnce
        } else {
            QoS::AtMostOnce
        },
        topic: topic.to_owned().into(),
        packet_id,
        payload: body.to_owned().into(),
        properties: None,
    })
}

pub fn publish5(packet_id: u16, topic: &str, body: &str) -> v5::Packet {
    let mut publish = publish(packet_id, topic, body);
    publish.properties = Some(v5::PublishProperties::default());
    v5::Packet::Publish(publish)
}

pub fn subscribe5(packet_id: u16, filters: &[(&str, QoS)]) -> v5::Packet {
    let topic_filters = filters.iter().map(|(filter, qos)| {
        let options = v5::SubscriptionOptions {
            qos: *qos,
            ..v5::SubscriptionOptions::default()
        };
        ((*filter).into(), options)
    });
    v5::Packet::Subscribe(v5::Subscribe {
        packet_id: NonZeroU16::new(packet_id).unwrap(),
        id: None,
        user_properties: Vec::new(),
        topic_filters: topic_filters.collect(),
    })
}

pub fn subscribe3(packet_id: u16, filters: &[(&str, QoS)]) -> v3::Packet {
    v3::Packet::Subscribe {
        packet_id: NonZeroU16::new(packet_id).unwrap(),
        topic_filters: filters.iter().map(|&(filter, qos)| (filter.into(), qos)).collect(),
    }
}

pub fn merge_desired(json: &str) -> Command {
    Command::UpdateTwin {
        origin: WriteOrigin::Operator,
        writes: vec![SectionWrite::merge(TwinSection::Desired, json.to_owned())],
        condition: None,
    }
}

/// A will with the body `gone` and no delay.
pub fn will_of(id: &str) -> v5::LastWill {
    v5::LastWill {
        qos: QoS::AtLeastOnce,
        retain: false,
        topic: format!("devices/{id}/telemetry/will").into(),
        message: "gone".into(),
        will_delay_interval_sec: None,
        correlation_data: None,
        message_expiry_interval: None,
        content_type: None,
        user_properties: Vec::new(),
        is_utf8_payload: None,
        response_topic: None,
    }
}

/// Opens a session without going through the gateway under test.
pub fn opened_at(gateway: GatewayId) -> Command {
    Command::OpenSession(Box::new(OpenSession {
        gateway,
        clean_start: true,
        expiry_secs: 0,
        keep_alive_secs: 60,
        protocol: 5,
        will: None,
        via: None,
        proof: AuthProof::Nothing,
        connect_id: 0,
        model: None,
    }))
}

pub fn child_of_hub(bench: &GatewayFixture, child: &str, status: RegistrationStatus) {
    let put = Command::PutDevice {
        status,
        condition: Precondition::None,
        gateway: Some(DeviceId::parse("hub").unwrap()),
        credentials: None,
    };
    bench.fake.operate(child, put).unwrap();
}

/// An MQTT 3.1.1 client.
pub struct Client3 {
    pub raw: RawConnection,
    codec: v3::Codec,
}

impl Client3 {
    pub async fn open(
        bench: &GatewayFixture,
        id: &str,
        adjust: impl FnOnce(&mut v3::Connect),
    ) -> (Self, v3::ConnectAck) {
        let mut client = Self {
            raw: RawConnection::connect(bench).await,
            codec: v3::Codec::default(),
        };
        let mut connect = v3::Connect {
            clean_session: true,
            keep_alive: 60,
            ..v3::Connect::default()
        }
        .client_id(id.to_owned());
        adjust(&mut connect);
        client.send(v3::Packet::Connect(Box::new(connect))).await;
        match client.next().await {
            Some(v3::Packet::ConnectAck(ack)) => (client, ack),
            other => panic!("CONNACK expected, got {other:?}"),
        }
    }

    pub async fn connected(bench: &GatewayFixture, id: &str) -> Self {
        let (client, ack) = Self::open(bench, id, |_| {}).await;
        assert_eq!(ack.return_code, v3::ConnectAckReason::ConnectionAccepted);
        client
    }

    pub async fn send(&mut self, packet: v3::Packet) {
        let mut bytes = BytesMut::new();
        self.codec.encode(packet, &mut bytes).unwrap();
        self.raw.send(&bytes).await;
    }

    pub async fn next(&mut self) -> Option<v3::Packet> {
        self.raw.decode(&mut self.codec).await.map(|(packet, _)| packet)
    }

    pub async fn publish(&mut self, packet_id: u16, topic: &str, body: &str) {
        self.send(v3::Packet::Publish(publish(packet_id, topic, body))).await;
    }

    pub async fn puback(&mut self) -> u16 {
        match self.next().await {
            Some(v3::Packet::PublishAck { packet_id }) => packet_id.get(),
            other => panic!("PUBACK expected, got {other:?}"),
        }
    }
}
