//! Tests that invalid client input has a defined outcome and is counted by reason.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, clippy::disallowed_types)]

use std::time::Duration;

use crate::mqtt_support::recorder::{has_metric, metrics};
use crate::mqtt_support::{eventually, publish, publish5, with_gateway, Client3, Client5, CommandFault, RawConnection};
use node_mqtt::MqttLimits;
use rmqtt_codec::types::QoS;
use rmqtt_codec::v5;
use rmqtt_codec::v5::DisconnectReasonCode;

const CONNECT_311: &[u8] = b"\x10\x10\0\x04MQTT\x04\x02\0\x3c\0\x04lamp";

/// Each row holds the first bytes sent and the server's complete reply before it closes: nothing, or a CONNACK.
#[test]
fn bad_first_packets() {
    metrics();
    let rows: &[(&str, &[u8], &[u8])] = &[
        ("PUBLISH first", b"\x30\x05\0\x01ahi", b""),
        ("PINGREQ first", b"\xc0\0", b""),
        ("HTTP first", b"GET / HTTP/1.1\r\n\r\n", b""),
        ("a length of five bytes", b"\x10\xff\xff\xff\xff\x01", b""),
        ("256 MiB announced, nothing known", b"\x10\xff\xff\xff\x7f", b""),
        (
            "256 MiB announced in 3.1.1",
            b"\x10\xff\xff\xff\x7f\0\x04MQTT\x04\x02\0\x3c",
            b"",
        ),
        (
            "256 MiB announced in 5",
            b"\x10\xff\xff\xff\x7f\0\x04MQTT\x05\x02\0\x3c",
            b"\x20\x03\0\x95\0",
        ),
        ("another protocol", b"\x10\x10\0\x04MQTS\x04\x02\0\x3c\0\x04lamp", b""),
        (
            "the name of 3.1 with the level of 3.1.1",
            b"\x10\x12\0\x06MQIsdp\x04\x02\0\x3c\0\x04lamp",
            b"\x20\x02\0\x01",
        ),
        (
            "the name of 3.1.1 with the level of 3.1",
            b"\x10\x10\0\x04MQTT\x83\x02\0\x3c\0\x04lamp",
            b"\x20\x02\0\x01",
        ),
        (
            "version 6",
            b"\x10\x11\0\x04MQTT\x06\x02\0\x3c\0\0\x04lamp",
            b"\x20\x03\0\x84\0",
        ),
        (
            "reserved connect flag",
            b"\x10\x10\0\x04MQTT\x04\x03\0\x3c\0\x04lamp",
            b"",
        ),
        (
            "reserved connect flag in 5",
            b"\x10\x11\0\x04MQTT\x05\x03\0\x3c\0\0\x04lamp",
            b"\x20\x03\0\x81\0",
        ),
        (
            "a password without a name",
            b"\x10\x13\0\x04MQTT\x04\x42\0\x3c\0\x04lamp\0\x01p",
            b"",
        ),
        ("truncated in the id", b"\x10\x0e\0\x04MQTT\x04\x02\0\x3c\0\x04la", b""),
        ("no id", b"\x10\x0c\0\x04MQTT\x04\x02\0\x3c\0\0", b"\x20\x02\0\x02"),
        (
            "no id, no clean session",
            b"\x10\x0c\0\x04MQTT\x04\0\0\x3c\0\0",
            b"\x20\x02\0\x02",
        ),
        (
            "no id in 5",
            b"\x10\x0d\0\x04MQTT\x05\x02\0\x3c\0\0\0",
            b"\x20\x03\0\x85\0",
        ),
        (
            "a space in the id",
            b"\x10\x0f\0\x04MQTT\x04\x02\0\x3c\0\x03a b",
            b"\x20\x02\0\x02",
        ),
        (
            "U+0000 in the id",
            b"\x10\x0f\0\x04MQTT\x04\x02\0\x3c\0\x03a\0b",
            b"\x20\x02\0\x02",
        ),
        (
            "an id that is not UTF-8",
            b"\x10\x0e\0\x04MQTT\x04\x02\0\x3c\0\x02\xc3\x28",
            b"",
        ),
        (
            "enhanced authentication",
            b"\x10\x15\0\x04MQTT\x05\x02\0\x3c\x04\x15\0\x01m\0\x04lamp",
            b"\x20\x03\0\x8c\0",
        ),
        (
            "a property twice",
            b"\x10\x17\0\x04MQTT\x05\x02\0\x3c\x06\x21\0\x01\x21\0\x01\0\x04lamp",
            b"\x20\x03\0\x81\0",
        ),
        (
            "an unknown property",
            b"\x10\x13\0\x04MQTT\x05\x02\0\x3c\x02\x7f\0\0\x04lamp",
            b"\x20\x03\0\x81\0",
        ),
        (
            "a foreign will",
            b"\x10\x23\0\x04MQTT\x04\x06\0\x3c\0\x04lamp\0\x0edevices/x/tele\0\x01w",
            b"\x20\x02\0\x05",
        ),
    ];
    with_gateway(MqttLimits::default(), |bench| async move {
        for (case, sent, expected) in rows {
            let mut raw = RawConnection::connect(&bench).await;
            raw.send(sent).await;
            let received = raw.until_closed_or_reset().await;
            assert_eq!(received, *expected, "{case}");
        }
        eventually("all connections are closed", || bench.gateway.connections() == 0).await;
        for reason in [
            "first_packet_not_connect",
            "packet_too_large",
            "unsupported_protocol",
            "not_mqtt",
        ] {
            assert!(
                has_metric(&format!("rejected_total{{reason=\"{reason}\"}}")),
                "{reason}"
            );
        }
    });
}

/// A client that sends no complete CONNECT is closed after the connect timeout.
#[test]
fn half_a_connect_times_out() {
    let limits = MqttLimits {
        connect_timeout: Duration::from_millis(200),
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        for sent in [&b""[..], b"\x10", b"\x10\x10\0\x04MQ"] {
            let mut raw = RawConnection::connect(&bench).await;
            raw.send(sent).await;
            assert!(raw.until_closed().await.is_empty());
        }
    });
}

/// Each row holds the packets sent after CONNECT and the reason that an MQTT 5 client receives.
#[test]
fn violations_end_the_connection() {
    metrics();
    let topic = "devices/lamp/telemetry";
    let with = |change: &dyn Fn(&mut v5::PublishProperties, &mut bool)| {
        let mut packet = publish(1, topic, "x");
        let mut properties = v5::PublishProperties::default();
        change(&mut properties, &mut packet.dup);
        packet.properties = Some(properties);
        v5::Packet::Publish(packet)
    };
    let encode = |packet: v5::Packet| {
        use tokio_util::codec::Encoder;
        let mut bytes = bytes::BytesMut::new();
        v5::Codec::default().encode(packet, &mut bytes).unwrap();
        bytes.to_vec()
    };
    let rows: Vec<(&str, Vec<u8>, DisconnectReasonCode, &str)> = vec![
        (
            "a second CONNECT",
            b"\x10\x11\0\x04MQTT\x05\x02\0\x3c\0\0\x04lamp".to_vec(),
            DisconnectReasonCode::ProtocolError,
            "second_connect",
        ),
        (
            "CONNACK",
            b"\x20\x03\0\0\0".to_vec(),
            DisconnectReasonCode::ProtocolError,
            "unexpected_packet",
        ),
        (
            "SUBACK",
            b"\x90\x04\0\x01\0\0".to_vec(),
            DisconnectReasonCode::ProtocolError,
            "unexpected_packet",
        ),
        (
            "PINGRESP",
            b"\xd0\0".to_vec(),
            DisconnectReasonCode::ProtocolError,
            "unexpected_packet",
        ),
        (
            "AUTH",
            b"\xf0\0".to_vec(),
            DisconnectReasonCode::ProtocolError,
            "unexpected_packet",
        ),
        (
            "PUBREC",
            b"\x50\x02\0\x01".to_vec(),
            DisconnectReasonCode::ProtocolError,
            "unexpected_packet",
        ),
        (
            "packet type 0",
            b"\0\0".to_vec(),
            DisconnectReasonCode::MalformedPacket,
            "malformed",
        ),
        (
            "SUBSCRIBE with wrong flags",
            b"\x80\x06\0\x01\0\0\x01a\0".to_vec(),
            DisconnectReasonCode::MalformedPacket,
            "malformed",
        ),
        (
            "SUBSCRIBE to nothing",
            b"\x82\x03\0\x01\0".to_vec(),
            DisconnectReasonCode::ProtocolError,
            "protocol",
        ),
        (
            "UNSUBSCRIBE without id",
            b"\xa2\x06\0\0\0\0\x01a".to_vec(),
            DisconnectReasonCode::MalformedPacket,
            "malformed",
        ),
        (
            "packet id 0",
            b"\x32\x08\0\x03a/b\0\0\0".to_vec(),
            DisconnectReasonCode::MalformedPacket,
            "malformed",
        ),
        (
            "QoS 3",
            b"\x36\x08\0\x03a/b\0\x01\0".to_vec(),
            DisconnectReasonCode::MalformedPacket,
            "malformed",
        ),
        (
            "an endless length",
            b"\x30\xff\xff\xff\xff".to_vec(),
            DisconnectReasonCode::MalformedPacket,
            "malformed",
        ),
        (
            "a packet too large",
            b"\x30\xff\xff\xff\x7f".to_vec(),
            DisconnectReasonCode::PacketTooLarge,
            "packet_too_large",
        ),
        (
            "a topic that is not UTF-8",
            b"\x30\x05\0\x02\xc3\x28\0".to_vec(),
            DisconnectReasonCode::MalformedPacket,
            "malformed",
        ),
        (
            "U+0000 in a topic",
            b"\x30\x06\0\x03a\0b\0".to_vec(),
            DisconnectReasonCode::TopicNameInvalid,
            "topic_name",
        ),
        (
            "an empty topic",
            b"\x30\x03\0\0\0".to_vec(),
            DisconnectReasonCode::TopicNameInvalid,
            "topic_name",
        ),
        (
            "a wildcard",
            encode(publish5(1, "devices/lamp/+", "x")),
            DisconnectReasonCode::TopicNameInvalid,
            "topic_name",
        ),
        (
            "a topic alias beyond the maximum",
            encode(with(&|p, _| p.topic_alias = 17.try_into().ok())),
            DisconnectReasonCode::TopicAliasInvalid,
            "topic_alias",
        ),
        (
            "topic alias 0",
            b"\x30\x07\0\x01a\x03\x23\0\0".to_vec(),
            DisconnectReasonCode::TopicAliasInvalid,
            "topic_alias",
        ),
        (
            "an undefined topic alias",
            b"\x30\x06\0\0\x03\x23\0\x02".to_vec(),
            DisconnectReasonCode::ProtocolError,
            "protocol",
        ),
        (
            "U+0000 in a property",
            encode(with(&|p, _| p.user_properties = vec![("a\0".into(), "b".into())])),
            DisconnectReasonCode::MalformedPacket,
            "malformed",
        ),
        (
            "a subscription id in a publish",
            encode(with(&|p, _| p.subscription_ids = vec![1.try_into().unwrap()])),
            DisconnectReasonCode::ProtocolError,
            "protocol",
        ),
        (
            "a session expiry in DISCONNECT after none in CONNECT",
            b"\xe0\x07\0\x05\x11\0\0\0\x09".to_vec(),
            DisconnectReasonCode::ProtocolError,
            "protocol",
        ),
    ];
    with_gateway(MqttLimits::default(), |bench| async move {
        for (case, sent, reason, label) in rows {
            let mut lamp = Client5::connected(&bench, "lamp").await;
            lamp.raw.send(&sent).await;
            assert_eq!(lamp.disconnect_reason().await, reason, "{case}");
            assert!(has_metric(&format!("violations_total{{reason=\"{label}\"}}")), "{case}");

            // Packets that mean the same in MQTT 3.1.1 close that connection too.
            if sent.first().is_some_and(|first| first >> 4 != 3 && first >> 4 != 14) {
                let mut old = Client3::connected(&bench, "old").await;
                old.raw.send(&sent).await;
                assert!(old.raw.until_closed_or_reset().await.is_empty(), "{case}");
            }
        }
        assert!(bench.fake.bodies("lamp").is_empty());
    });
}

/// MQTT 3.1.1 has no reason codes for these, so the connection is just closed.
#[test]
fn violations_close_311() {
    let rows: &[(&str, &[u8])] = &[
        ("QoS 3", b"\x36\x08\0\x03a/b\0\x01x"),
        ("packet id 0", b"\x32\x08\0\x03a/b\0\0x"),
        ("a wildcard", b"\x30\x06\0\x03a/#x"),
        ("U+0000", b"\x30\x06\0\x03a\0bx"),
        ("not UTF-8", b"\x30\x05\0\x02\xc3\x28x"),
        ("a topic longer than its packet", b"\x30\x03\0\x09a"),
    ];
    with_gateway(MqttLimits::default(), |bench| async move {
        for (case, sent) in rows {
            let mut lamp = Client3::connected(&bench, "lamp").await;
            lamp.raw.send(sent).await;
            assert!(lamp.raw.until_closed().await.is_empty(), "{case}");
        }
        assert!(bench.fake.bodies("lamp").is_empty());
        assert!(bench.fake.bodies("x").is_empty());
    });
}

/// A foreign or unknown topic is rejected in its PUBACK, in order, and the connection stays open.
#[test]
fn foreign_topics_are_rejected() {
    metrics();
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        lamp.publish(1, "devices/lamp/telemetry", "a").await;
        lamp.publish(2, "devices/other/telemetry", "b").await;
        lamp.publish(3, "somewhere", "c").await;
        lamp.publish(4, "devices/lamp/telemetry", "d").await;
        use v5::PublishAckReason as R;
        for (id, reason) in [
            (1, R::Success),
            (2, R::NotAuthorized),
            (3, R::TopicNameInvalid),
            (4, R::Success),
        ] {
            let ack = lamp.puback().await;
            assert_eq!((ack.packet_id.get(), ack.reason_code), (id, reason));
        }
        assert_eq!(bench.fake.bodies("lamp"), ["a", "d"]);
        assert!(bench.fake.bodies("other").is_empty());
        assert!(has_metric("reason=\"foreign_topic\""));
    });
}

/// While a packet id is in use, a duplicate is acknowledged once and a different packet waits.
#[test]
fn packet_id_reuse() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        bench.fake.hold();
        lamp.publish(1, "devices/lamp/telemetry", "a").await;
        let v5::Packet::Publish(mut again) = publish5(1, "devices/lamp/telemetry", "a") else {
            unreachable!()
        };
        again.dup = true;
        lamp.send(v5::Packet::Publish(again)).await;
        lamp.send(v5::Packet::PingRequest).await;
        assert!(
            matches!(lamp.next().await, Some(v5::Packet::PingResponse)),
            "both were read"
        );
        assert_eq!(bench.fake.held(), 1);
        bench.fake.release();
        assert_eq!(lamp.puback().await.packet_id.get(), 1);
        // The id is free again after its PUBACK.
        lamp.publish(1, "devices/lamp/telemetry", "b").await;
        assert_eq!(lamp.puback().await.packet_id.get(), 1);
        assert_eq!(bench.fake.bodies("lamp"), ["a", "b"]);

        bench.fake.hold();
        lamp.publish(1, "devices/lamp/telemetry", "c").await;
        lamp.publish(1, "devices/lamp/telemetry", "d").await;
        eventually("the first publish is submitted", || bench.fake.held() == 1).await;
        bench.fake.release();
        assert_eq!(
            (lamp.puback().await.packet_id.get(), lamp.puback().await.packet_id.get()),
            (1, 1)
        );
        assert_eq!(bench.fake.bodies("lamp"), ["a", "b", "c", "d"]);
    });
}

/// Sends truncated and bit-flipped packets of every type on live connections. Each is either accepted or closes its
/// connection cleanly, and the gateway keeps serving.
#[test]
fn corrupt_packets_do_not_affect_other_clients() {
    let limits = MqttLimits {
        connect_timeout: Duration::from_millis(100),
        linger: Duration::from_millis(20),
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        let mut bystander = Client5::connected(&bench, "witness").await;
        for (n, bytes) in every_packet().into_iter().enumerate() {
            for at in 0..bytes.len() {
                let mut flipped = bytes.clone();
                flipped[at] ^= 1 << (n % 8);
                for mangled in [&bytes[..at], &flipped[..]] {
                    let mut raw = RawConnection::connect(&bench).await;
                    let five = b"\x10\x11\0\x04MQTT\x05\x02\0\x3c\0\0\x04lamp";
                    raw.send(if n % 2 == 0 { &five[..] } else { CONNECT_311 }).await;
                    raw.send(mangled).await;
                    drop(raw);
                }
            }
        }
        bystander.publish(1, "devices/witness/telemetry", "alive").await;
        assert_eq!(bystander.puback().await.reason_code, v5::PublishAckReason::Success);
        eventually("all others are gone", || bench.gateway.connections() == 1).await;
    });
}

fn every_packet() -> Vec<Vec<u8>> {
    [
        CONNECT_311,
        b"\x20\x03\0\0\0",
        b"\x32\x1c\0\x16devices/lamp/telemetry\0\x01\0x",
        b"\x40\x02\0\x01",
        b"\x50\x02\0\x01",
        b"\x62\x02\0\x01",
        b"\x70\x02\0\x01",
        b"\x82\x13\0\x01\0\0\x0ddevices/lamp/\0",
        b"\x90\x04\0\x01\0\0",
        b"\xa2\x12\0\x01\0\0\x0ddevices/lamp/",
        b"\xb0\x04\0\x01\0\0",
        b"\xc0\0",
        b"\xd0\0",
        b"\xe0\x02\0\0",
        b"\xf0\x02\x18\0",
    ]
    .map(<[u8]>::to_vec)
    .to_vec()
}

/// A rejected write differs from a lost one: the MQTT 5 client gets the reason, and the ordinal is consumed.
#[test]
fn device_rejection_reaches_client() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        let filters: Vec<String> = (0..40).map(|n| format!("devices/lamp/x{n}")).collect();
        let filters: Vec<_> = filters.iter().map(|f| (f.as_str(), QoS::AtMostOnce)).collect();
        let codes = lamp.subscribe(&filters).await;
        assert!(codes.iter().all(|code| *code == v5::SubscribeAckReason::QuotaExceeded));
        bench.fake.fail_next([CommandFault::UnknownCommitted]);
        lamp.publish(1, "devices/lamp/telemetry", "after").await;
        assert_eq!(lamp.puback().await.reason_code, v5::PublishAckReason::Success);
        assert_eq!(bench.fake.bodies("lamp"), ["after"]);
    });
}
