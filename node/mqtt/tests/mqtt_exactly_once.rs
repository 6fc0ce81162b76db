//! Tests that a QoS 2 publish is stored exactly once, for devices and for the children of gateway devices.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, clippy::disallowed_types)]

use std::num::NonZeroU16;

use actors::device::{RegistrationStatus, TwinSection};
use actors::level::Level;
use node_mqtt::MqttLimits;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::PublishAckReason;
use rmqtt_codec::{v3, v5};
use tokio::io::AsyncReadExt as _;

use crate::mqtt_support::{
    child_of_hub, eventually, publish, will_of, with_gateway, Client3, Client5, CommandFault, GatewayFixture,
    RawConnection,
};

fn qos2(packet_id: u16, topic: &str, body: &str, dup: bool) -> Box<Publish> {
    let mut publish = publish(packet_id, topic, body);
    (publish.qos, publish.dup) = (QoS::ExactlyOnce, dup);
    publish
}

fn id(packet_id: u16) -> NonZeroU16 {
    NonZeroU16::new(packet_id).unwrap()
}

async fn resume(bench: &GatewayFixture, device: &str) -> Client3 {
    Client3::open(bench, device, |connect| connect.clean_session = false)
        .await
        .0
}

async fn store(client: &mut Client3, publish: Box<Publish>) {
    let packet_id = publish.packet_id.unwrap();
    client.send(v3::Packet::Publish(publish)).await;
    let response = client.next().await;
    assert!(
        matches!(response, Some(v3::Packet::PublishReceived { packet_id: it }) if it == packet_id),
        "{response:?}"
    );
}

async fn release(client: &mut Client3, packet_id: u16) {
    let packet_id = id(packet_id);
    client.send(v3::Packet::PublishRelease { packet_id }).await;
    let response = client.next().await;
    assert!(
        matches!(response, Some(v3::Packet::PublishComplete { packet_id: it }) if it == packet_id),
        "{response:?}"
    );
}

fn has_unreleased(bench: &GatewayFixture, device: &str) -> bool {
    let session = bench.fake.state(device).session;
    session.is_some_and(|session| session.unreleased.is_some())
}

#[test]
fn a_packet_id_is_a_duplicate_until_its_release_on_any_connection() {
    for owner in ["hub", "door"] {
        with_gateway(MqttLimits::default(), |bench| async move {
            child_of_hub(&bench, "door", RegistrationStatus::Enabled);
            let topic = format!("devices/{owner}/telemetry/front door/state");
            let mut hub = resume(&bench, "hub").await;
            store(&mut hub, qos2(1, &topic, "open", false)).await;
            store(&mut hub, qos2(1, &topic, "open", false)).await;
            hub = resume(&bench, "hub").await;
            store(&mut hub, qos2(1, &topic, "open", true)).await;
            assert_eq!(bench.fake.bodies(owner), ["open"]);

            hub = resume(&bench, "hub").await;
            release(&mut hub, 1).await;
            assert!(!has_unreleased(&bench, owner), "PUBCOMP precedes the release");
            release(&mut hub, 1).await;
            // The first attempt of this new message was lost.
            store(&mut hub, qos2(1, &topic, "open", true)).await;
            release(&mut hub, 1).await;
            assert_eq!(bench.fake.bodies(owner), ["open", "open"]);
            eventually("nothing is left behind", || !has_unreleased(&bench, "hub")).await;
        });
    }
}

#[test]
fn a_release_does_not_bring_a_child_online() {
    with_gateway(MqttLimits::default(), |bench| async move {
        child_of_hub(&bench, "door", RegistrationStatus::Enabled);
        let mut hub = resume(&bench, "hub").await;
        store(&mut hub, qos2(1, "devices/door/telemetry", "1", false)).await;
        hub = resume(&bench, "hub").await;
        bench.until_offline("door").await;
        release(&mut hub, 1).await;
        assert!(!has_unreleased(&bench, "door") && bench.fake.state("door").connected_via().is_none());
    });
}

/// MQTT 3.1.1 has no receive maximum, and the releases are behind all publishes in the socket.
#[test]
fn a_burst_beyond_the_receive_window_is_stored_once() {
    with_gateway(MqttLimits::default(), |bench| async move {
        for dup in [false, true] {
            let mut meter = resume(&bench, "meter").await;
            for packet_id in 1..=300 {
                let publish = qos2(packet_id, "devices/meter/telemetry", "1", dup);
                meter.send(v3::Packet::Publish(publish)).await;
            }
            for _ in 1..=300 {
                assert!(matches!(meter.next().await, Some(v3::Packet::PublishReceived { .. })));
            }
        }
        assert_eq!(bench.fake.bodies("meter").len(), 300);
    });
}

/// Four packet IDs are reused for equal payloads, so both a false duplicate and a missed one change a count.
#[test]
fn faults_and_reconnects_neither_lose_nor_duplicate() {
    const OWNERS: [&str; 3] = ["hub", "a", "b"];
    let seed = 154;
    with_gateway(MqttLimits::default(), |bench| async move {
        use CommandFault::{NotLeader, UnknownCommitted, UnknownLost};
        child_of_hub(&bench, "a", RegistrationStatus::Enabled);
        child_of_hub(&bench, "b", RegistrationStatus::Enabled);
        let mut random = SmallRng::seed_from_u64(seed);
        let (mut hub, mut sent) = (resume(&bench, "hub").await, [0; 3]);
        for _ in 0..20 {
            let owners: [usize; 4] = std::array::from_fn(|_| random.random_range(0..3));
            owners.iter().for_each(|owner| sent[*owner] += 1);
            let (mut responses, mut dup) = ([0; 4], false);
            while responses != [2; 4] {
                bench.fake.fail_next((0..3).map(|_| {
                    let faults = [NotLeader, UnknownCommitted, UnknownLost];
                    let fault = faults.get(random.random_range(0..12usize));
                    fault.copied().unwrap_or(CommandFault::None)
                }));
                for (at, owner) in owners.iter().enumerate() {
                    let (packet_id, topic) = (id(at as u16 + 1), format!("devices/{}/telemetry", OWNERS[*owner]));
                    let packet = match responses[at] {
                        0 => v3::Packet::Publish(qos2(packet_id.get(), &topic, "1", dup)),
                        1 => v3::Packet::PublishRelease { packet_id },
                        _ => continue,
                    };
                    hub.send(packet).await;
                }
                let expected = responses.iter().filter(|it| **it < 2).count();
                let read = random.random_range(0..=2 * expected).min(expected);
                for _ in 0..read {
                    match hub.next().await {
                        Some(v3::Packet::PublishReceived { packet_id } | v3::Packet::PublishComplete { packet_id }) => {
                            responses[usize::from(packet_id.get()) - 1] += 1;
                        }
                        other => panic!("seed {seed}: {other:?}"),
                    }
                }
                if read < expected {
                    (hub, dup) = (resume(&bench, "hub").await, true);
                }
            }
        }
        assert_eq!(OWNERS.map(|it| bench.fake.bodies(it).len()), sent, "seed {seed}");
    });
}

#[test]
fn twin_requests_are_answered_and_patch_once() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = resume(&bench, "lamp").await;
        let patch = |packet_id, json, dup| qos2(packet_id, "devices/lamp/twin/reported/1", json, dup);
        store(&mut lamp, patch(1, r#"{"a":1}"#, false)).await;
        store(&mut lamp, patch(2, r#"{"a":2}"#, false)).await;
        lamp = resume(&bench, "lamp").await;
        store(&mut lamp, patch(1, r#"{"a":1}"#, true)).await;
        store(&mut lamp, qos2(3, "devices/lamp/twin/get/1", "", false)).await;
        release(&mut lamp, 3).await;
        let twin = bench.fake.state("lamp").twin;
        assert_eq!(twin.section(TwinSection::Reported).json.as_deref(), Some(r#"{"a":2}"#));
    });
}

#[test]
fn a_refusal_is_a_pubrec_with_its_reason_and_frees_the_id() {
    let limits = MqttLimits {
        packet_bytes_max: 2000,
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        let (mut lamp, ack) = Client5::open(&bench, "lamp", |connect| {
            connect.last_will = Some(v5::LastWill {
                qos: QoS::ExactlyOnce,
                ..will_of("lamp")
            });
        })
        .await;
        assert_eq!(ack.max_qos, QoS::ExactlyOnce);
        let mut old = Client3::connected(&bench, "old").await;
        let large = "x".repeat(3000);
        for (topic, body, reason) in [
            ("home/kitchen", "1", PublishAckReason::TopicNameInvalid),
            ("devices/other/telemetry", "1", PublishAckReason::NotAuthorized),
            (
                "devices/lamp/twin/reported/1",
                "[",
                PublishAckReason::PayloadFormatInvalid,
            ),
            ("devices/lamp/telemetry", &large, PublishAckReason::QuotaExceeded),
        ] {
            let mut publish = qos2(1, topic, body, false);
            store(&mut old, publish.clone()).await;
            release(&mut old, 1).await;
            publish.properties = Some(v5::PublishProperties::default());
            lamp.send(v5::Packet::Publish(publish)).await;
            let response = lamp.next().await;
            assert!(
                matches!(&response, Some(v5::Packet::PublishReceived(ack)) if ack.reason_code == reason),
                "{topic}: {response:?}"
            );
        }
        let rejections = bench.fake.state("lamp").rejections.unwrap();
        assert_eq!(Vec::from_iter(rejections.recent.iter().map(|it| it.1.qos)), [2; 4]);
        lamp.publish(1, "devices/lamp/telemetry", "1").await;
        lamp.expect_accepted(1).await;
        drop(lamp);
        eventually("the will is stored", || bench.fake.bodies("lamp") == ["1", "gone"]).await;
    });
}

#[test]
fn mqtt_31_has_its_own_flags() {
    with_gateway(MqttLimits::default(), |bench| async move {
        // The second client is a bridge, and resumes the session.
        for level in [3, 0x83] {
            let mut meter = RawConnection::connect(&bench).await;
            let connect = [&b"\x10\x13\0\x06MQIsdp"[..], &[level], b"\0\0\x3c\0\x05meter"];
            meter.send(&connect.concat()).await;
            meter.send(b"\x34\x1c\0\x17devices/meter/telemetry\0\x01x").await;
            meter.send(b"\x6a\x02\0\x01").await;
            let mut responses = [0; 12];
            meter.stream.read_exact(&mut responses).await.unwrap();
            assert_eq!(&responses, b"\x20\x02\0\0\x50\x02\0\x01\x70\x02\0\x01");
            assert_eq!(bench.fake.state("meter").session.unwrap().protocol, 3);
        }
        assert_eq!(bench.fake.bodies("meter"), ["x", "x"]);
    });
}

#[test]
fn the_previous_feature_level_offers_neither_qos_2_nor_nested_streams() {
    with_gateway(MqttLimits::default(), |bench| async move {
        bench.fake.set_level(Level(2));
        let (mut lamp, ack) = Client5::open(&bench, "lamp", |_| {}).await;
        assert_eq!(ack.max_qos, QoS::AtLeastOnce);
        lamp.publish(1, "devices/lamp/telemetry/a/b", "1").await;
        assert_eq!(lamp.puback().await.reason_code, PublishAckReason::TopicNameInvalid);
        let rejections = bench.fake.state("lamp").rejections.unwrap();
        assert!(rejections.recent[0].1.detail.contains("feature level 3"));
    });
}
