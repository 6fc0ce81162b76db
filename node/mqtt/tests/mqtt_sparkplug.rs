#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // tests run in real time
//! Tests the sequences, births, deaths and commands of Sparkplug B nodes.

use actors::device::{CloudToDeviceMessage, Command, DeliveryOutcome, ProfileCommand, TelemetryMessage};
use actors::id::DeviceId;
use actors::payload::sparkplug::CONTENT_TYPE;
use actors::payload::PayloadFormat;
use actors::time::Timestamp;
use node_mqtt::MqttLimits;
use rmqtt_codec::types::QoS;
use rmqtt_codec::v5::{self, SubscribeAckReason};

use crate::mqtt_support::profiles::{put_profile, register_with_profile, send_named};
use crate::mqtt_support::{eventually, publish, will_of, with_gateway, Client5, GatewayFixture};

const REBIRTH: &str = r#"spBv1.0/g/NCMD/n {"Node Control/Rebirth":true}"#;

/// A name, which is empty in data, an alias and a value. Named metrics are declared as Int8.
type Metric<'a> = (&'a str, u8, u8);

fn payload(seq: u8, metrics: &[Metric<'_>]) -> Vec<u8> {
    let varint = |key: u8, value: u8| {
        if value < 128 {
            vec![key, value]
        } else {
            vec![key, value, 1]
        }
    };
    let mut bytes = varint(0x18, seq);
    for (name, alias, value) in metrics {
        let head = [0x10, *alias, 0x20, u8::from(!name.is_empty()), 0x0a, name.len() as u8];
        let metric = [&head[..], name.as_bytes(), &varint(0x50, *value)].concat();
        bytes.extend([0x12, metric.len() as u8]);
        bytes.extend(metric);
    }
    bytes
}

fn decoded(message: &TelemetryMessage) -> String {
    let payload = PayloadFormat::Sparkplug.decode(message, Timestamp(0));
    payload.map_or("?".to_owned(), |it| it.body.to_string())
}

/// Each stored message as `stream values`, and `!` if it has a fault.
fn stored(bench: &GatewayFixture, id: &str) -> Vec<String> {
    let line = |message: TelemetryMessage| {
        let has_fault = message.properties.iter().any(|(name, _)| name == "hf-profile-error");
        format!(
            "{} {}{}",
            message.stream,
            decoded(&message),
            if has_fault { " !" } else { "" }
        )
    };
    bench.fake.rows(id).into_iter().map(|row| line(row.telemetry)).collect()
}

fn is_online(bench: &GatewayFixture, id: &str) -> bool {
    bench.fake.state(id).connected_via().is_some()
}

fn with_node<F: std::future::Future<Output = ()>>(test: impl FnOnce(GatewayFixture) -> F) {
    with_gateway(MqttLimits::default(), |bench| {
        put_profile(&bench, "protocol = \"sparkplug-b\"\nchildren = \"register\"");
        register_with_profile(&bench, "node");
        test(bench)
    });
}

struct Node(Client5);

impl Node {
    /// Connects with a will that has `bd_seq`, and subscribes to the commands.
    async fn connect(bench: &GatewayFixture, id: &str, bd_seq: u8) -> Self {
        let will = v5::LastWill {
            topic: "spBv1.0/g/NDEATH/n".into(),
            message: payload(0, &[("bdSeq", 99, bd_seq)]).into(),
            ..will_of(id)
        };
        let (mut client, _) = Client5::open(bench, id, |connect| connect.last_will = Some(will)).await;
        let filters = ["spBv1.0/g/NCMD/n", "spBv1.0/g/DCMD/n/+"].map(|filter| (filter, QoS::AtMostOnce));
        client.subscribe(&filters).await;
        Self(client)
    }

    /// Publishes with QoS 0 to the topic that ends with `tail`.
    async fn send(&mut self, tail: &str, payload: Vec<u8>) {
        let mut packet = publish(0, &format!("spBv1.0/g/{tail}"), "");
        (packet.payload, packet.properties) = (payload.into(), Some(v5::PublishProperties::default()));
        self.0.send(v5::Packet::Publish(packet)).await;
    }

    async fn command(&mut self) -> String {
        let publish = self.0.published().await;
        let message = TelemetryMessage {
            content_type: Some(CONTENT_TYPE.to_owned()),
            body: publish.payload.to_vec(),
            ..TelemetryMessage::default()
        };
        format!("{} {}", publish.topic, decoded(&message))
    }
}

async fn until_stored(bench: &GatewayFixture, id: &str, count: usize) -> Vec<String> {
    eventually("the messages are stored", || bench.fake.rows(id).len() >= count).await;
    stored(bench, id)
}

#[test]
fn a_burst_is_stored_by_name_and_its_sequence_wraps_across_node_and_devices() {
    with_node(|bench| async move {
        let mut node = Node::connect(&bench, "node", 0).await;
        node.send("NBIRTH/n", payload(0, &[("a/b c", 1, 0)])).await;
        node.send("DBIRTH/n/PLC 1", payload(1, &[("t", 1, 0)])).await;
        for seq in 2..600_u32 {
            let tail = ["NDATA/n", "DDATA/n/PLC 1"][seq as usize % 2];
            node.send(tail, payload(seq as u8, &[("", 1, 255)])).await;
        }
        assert_eq!(
            until_stored(&bench, "node", 300).await[1..],
            [r#"NDATA {"a/b c":-1}"#; 299]
        );
        assert_eq!(
            until_stored(&bench, "PLC%201", 300).await[1..],
            [r#"DDATA {"t":-1}"#; 299]
        );
        node.0.expect_silence().await;
    });
}

#[test]
fn a_fault_is_stored_and_requests_one_rebirth() {
    with_node(|bench| async move {
        let mut node = Node::connect(&bench, "node", 0).await;
        for (seq, alias) in [(5, 1), (1, 2)] {
            node.send("NBIRTH/n", payload(0, &[("t", 1, 0)])).await;
            node.send("NDATA/n", payload(seq, &[("", alias, 7)])).await;
            assert_eq!(node.command().await, REBIRTH);
        }
        node.send("NDATA/n", payload(9, &[("", 1, 8)])).await;
        node.send("NDATA/n", b"{}".to_vec()).await;
        let birth = r#"NBIRTH {"t":0}"#;
        let expected = [
            birth,
            r#"NDATA {"t":7} !"#,
            birth,
            "NDATA ? !",
            r#"NDATA {"t":8} !"#,
            "NDATA ?",
        ];
        assert_eq!(until_stored(&bench, "node", 6).await, expected);
        node.0.expect_silence().await;
    });
}

#[test]
fn the_actor_resolves_data_and_commands_on_a_connection_without_a_birth() {
    with_node(|bench| async move {
        let mut first = Node::connect(&bench, "node", 0).await;
        first.send("NBIRTH/n", payload(0, &[])).await;
        first.send("DBIRTH/n/plc", payload(1, &[("t", 1, 0)])).await;
        until_stored(&bench, "plc", 1).await;
        let mut second = Node::connect(&bench, "node", 1).await;
        second.send("DDATA/n/plc", payload(2, &[("", 1, 254)])).await;
        assert_eq!(second.command().await, REBIRTH);
        assert_eq!(until_stored(&bench, "plc", 2).await[1], r#"DDATA {"t":-2} !"#);
        send_named(&bench, "plc", ("t", "-3"));
        assert_eq!(second.command().await, r#"spBv1.0/g/DCMD/n/plc {"t":-3}"#);
    });
}

#[test]
fn only_the_death_of_the_current_birth_counts() {
    with_node(|bench| async move {
        let mut node = Node::connect(&bench, "node", 4).await;
        node.send("NBIRTH/n", payload(0, &[("bdSeq", 99, 4)])).await;
        node.send("DBIRTH/n/a", payload(1, &[])).await;
        node.send("DBIRTH/n/b", payload(2, &[])).await;
        node.send("NDEATH/n", payload(0, &[("bdSeq", 99, 3)])).await;
        node.send("DDEATH/n/b", payload(3, &[])).await;
        until_stored(&bench, "a", 1).await;
        assert_eq!(until_stored(&bench, "b", 2).await[1], "DDEATH {}");
        eventually("b is offline", || !is_online(&bench, "b")).await;
        assert!(is_online(&bench, "a"));
        node.send("NDEATH/n", payload(0, &[("bdSeq", 99, 4)])).await;
        eventually("a is offline", || !is_online(&bench, "a")).await;
        node.send("NBIRTH/n", payload(0, &[("bdSeq", 99, 5)])).await;
        until_stored(&bench, "node", 4).await;
        // The wills of both connections, of which the second has the number of the latest birth.
        drop(Node::connect(&bench, "node", 5).await);
        let lines = until_stored(&bench, "node", 6).await;
        let streams = Vec::from_iter(lines.iter().map(|line| line.split(' ').next().unwrap()));
        assert_eq!(
            streams,
            ["NBIRTH", "NDEATH-stale", "NDEATH", "NBIRTH", "NDEATH-stale", "NDEATH"]
        );
    });
}

#[test]
fn commands_wait_for_the_birth_and_must_fit_it() {
    with_node(|bench| async move {
        send_named(&bench, "node", ("t", "500"));
        send_named(&bench, "node", ("t", "-5"));
        let mut node = Node::connect(&bench, "node", 0).await;
        node.0.expect_silence().await;
        node.send("NBIRTH/n", payload(0, &[("t", 1, 0)])).await;
        assert_eq!(node.command().await, r#"spBv1.0/g/NCMD/n {"t":-5}"#);
        let dead = || Vec::from_iter(bench.fake.state("node").messages().dead.iter().map(|it| it.reason));
        eventually("the first is a dead letter", || dead() == [DeliveryOutcome::Rejected]).await;
        until_stored(&bench, "node", 1).await;
        let message = Box::new(CloudToDeviceMessage {
            id: "unnamed".to_owned(),
            ..CloudToDeviceMessage::default()
        });
        let ttl_secs = None;
        let refused = bench
            .fake
            .operate("node", Command::EnqueueMessage { message, ttl_secs });
        assert!(format!("{refused:?}").contains("--name"), "{refused:?}");
    });
}

#[test]
fn two_nodes_may_have_devices_of_the_same_name() {
    with_node(|bench| async move {
        register_with_profile(&bench, "other");
        for (id, child) in [("node", "plc"), ("other", "other.plc")] {
            let mut node = Node::connect(&bench, id, 0).await;
            node.send("NBIRTH/n", payload(0, &[])).await;
            node.send("DBIRTH/n/plc", payload(1, &[(id, 1, 0)])).await;
            assert_eq!(
                until_stored(&bench, child, 1).await,
                [format!(r#"DBIRTH {{"{id}":0}}"#)]
            );
            send_named(&bench, child, (id, "1"));
            assert_eq!(node.command().await, format!(r#"spBv1.0/g/DCMD/n/plc {{"{id}":1}}"#));
        }
    });
}

#[test]
fn a_device_keeps_the_id_with_its_node_although_its_name_is_free() {
    with_node(|bench| async move {
        let gateway = DeviceId::parse("node").unwrap();
        let register = Command::from(ProfileCommand::RegisterChild { gateway });
        bench.fake.operate("node.plc", register).unwrap();
        let mut node = Node::connect(&bench, "node", 0).await;
        node.send("NBIRTH/n", payload(0, &[])).await;
        node.send("DBIRTH/n/plc", payload(1, &[("t", 1, 0)])).await;
        assert_eq!(until_stored(&bench, "node.plc", 1).await, [r#"DBIRTH {"t":0}"#]);
    });
}

#[test]
fn a_node_can_subscribe_for_each_device_and_finds_its_host_online() {
    with_node(|bench| async move {
        let mut node = Node::connect(&bench, "node", 0).await;
        for device in 0..100 {
            let filter = format!("spBv1.0/g/DCMD/n/{device}");
            let status = node.0.subscribe(&[(&filter, QoS::AtMostOnce)]).await;
            assert_eq!(status, [SubscribeAckReason::GrantedQos0]);
        }
        node.0.subscribe(&[("spBv1.0/STATE/scada", QoS::AtMostOnce)]).await;
        let state = node.0.downlink().await;
        assert!(
            state.starts_with(r#"spBv1.0/STATE/scada {"online":true,"timestamp":1"#),
            "{state}"
        );
    });
}
