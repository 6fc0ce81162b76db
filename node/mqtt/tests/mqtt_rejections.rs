//! Tests that no message is dropped silently: a rejected message is recorded for its device before it is acknowledged.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, clippy::disallowed_types)]

use crate::mqtt_support::fake::CommandFault;
use crate::mqtt_support::{child_of_hub, eventually, with_gateway, Client3, Client5, GatewayFixture};
use actors::device::{RegistrationStatus, RejectedMessage, REJECTIONS_MAX};
use actors::level::Level;
use node_mqtt::MqttLimits;
use rmqtt_codec::v3;

fn rejected(bench: &GatewayFixture, id: &str) -> (u64, Vec<RejectedMessage>) {
    let list = bench.fake.state(id).rejections.unwrap_or_default();
    (list.total, list.recent.into_iter().map(|record| record.1).collect())
}

#[test]
fn rejections_record_topic_reason_and_payload() {
    let limits = MqttLimits {
        packet_bytes_max: 2000,
        ..MqttLimits::default()
    };
    let large: String = (0..20_000).map(|n| n.to_string()).collect();
    let rows = [
        ("home/kitchen", "21.5", "unknown_topic"),
        ("devices/other/telemetry", "1", "foreign_topic"),
        ("devices/ID/twin/reported/1", "no JSON", "twin_patch_invalid"),
        ("devices/ID/telemetry", &large, "packet_too_large"),
    ];
    with_gateway(limits, |bench| async move {
        let mut old = Client3::connected(&bench, "old").await;
        let mut new = Client5::connected(&bench, "new").await;
        for (packet_id, (topic, body, reason)) in (1..).zip(rows) {
            old.publish(packet_id, &topic.replace("ID", "old"), body).await;
            new.publish(packet_id, &topic.replace("ID", "new"), body).await;
            old.puback().await;
            new.puback().await;
            for id in ["old", "new"] {
                let (total, mut recent) = rejected(&bench, id);
                let last = recent.pop().unwrap();
                assert_eq!((total, &*last.reason), (packet_id.into(), reason), "{id}");
                assert_eq!(last.topic, topic.replace("ID", id));
                assert_eq!(last.payload_bytes, body.len() as u64, "{id}");
                assert_eq!(last.payload_start, &body.as_bytes()[..body.len().min(256)], "{id}");
                assert!(last.qos == 1 && !last.detail.is_empty());
            }
        }
        old.publish(0, "home/cellar", "4").await;
        eventually("QoS 0 is recorded", || rejected(&bench, "old").0 == 5).await;
    });
}

#[test]
fn the_puback_waits_for_the_commit_of_the_record() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client3::connected(&bench, "lamp").await;
        bench.fake.hold();
        lamp.publish(1, "home/kitchen", "1").await;
        eventually("the record is submitted", || bench.fake.held() == 1).await;
        lamp.send(v3::Packet::PingRequest).await;
        assert!(matches!(lamp.next().await, Some(v3::Packet::PingResponse)));
        bench.fake.release();
        assert_eq!(lamp.puback().await, 1);
    });
}

#[test]
fn below_level_3_qos2_is_recorded_before_the_connection_closes() {
    with_gateway(MqttLimits::default(), |bench| async move {
        bench.fake.set_level(Level(2));
        let mut lamp = Client3::connected(&bench, "lamp").await;
        let publish = |first: u8, packet_id: u8, body: u8| {
            [
                &[first, 27, 0, 22][..],
                b"devices/lamp/telemetry",
                &[0, packet_id, body],
            ]
            .concat()
        };
        let packets = [publish(0x32, 1, b'a'), publish(0x34, 2, b'b'), publish(0x32, 3, b'c')];
        lamp.raw.send(&packets.concat()).await;
        assert_eq!(lamp.raw.until_closed().await, [0x40, 2, 0, 1], "only the first PUBACK");
        let (total, recent) = rejected(&bench, "lamp");
        assert_eq!((total, &*recent[0].reason), (1, "qos2"));
        assert_eq!(recent[0].payload_start, b"b");
        assert_eq!(bench.fake.bodies("lamp"), ["a"]);
    });
}

#[test]
fn retries_count_once_and_the_list_is_bounded() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client3::connected(&bench, "lamp").await;
        let faults = [
            CommandFault::UnknownCommitted,
            CommandFault::None,
            CommandFault::UnknownLost,
            CommandFault::None,
        ];
        bench.fake.fail_next(faults.into_iter().cycle().take(24));
        for n in 1..=100u16 {
            let topic = if n % 2 == 0 {
                "nowhere"
            } else {
                "devices/lamp/telemetry"
            };
            lamp.publish(n, topic, &n.to_string()).await;
        }
        for n in 1..=100 {
            assert_eq!(lamp.puback().await, n);
        }
        let (total, recent) = rejected(&bench, "lamp");
        let payloads: Vec<_> = recent.into_iter().map(|message| message.payload_start).collect();
        let newest = (51 - REJECTIONS_MAX..=50).map(|n| (2 * n).to_string().into_bytes());
        assert_eq!((total, payloads), (50, newest.collect()));
        assert_eq!(bench.fake.bodies("lamp").len(), 50);
    });
}

#[test]
fn a_message_for_a_disabled_child_is_recorded_for_its_gateway() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut hub = Client3::connected(&bench, "hub").await;
        for (child, status) in [
            ("on", RegistrationStatus::Enabled),
            ("off", RegistrationStatus::Disabled),
        ] {
            child_of_hub(&bench, child, status);
        }
        hub.publish(1, "devices/off/telemetry", "lost").await;
        hub.publish(2, "devices/on/telemetry", "stored").await;
        assert_eq!((hub.puback().await, hub.puback().await), (1, 2));
        let (total, recent) = rejected(&bench, "hub");
        assert_eq!((total, &*recent[0].reason), (1, "disabled"));
        assert_eq!(recent[0].payload_start, b"lost");
    });
}

#[test]
fn nothing_is_recorded_while_older_nodes_may_be_members() {
    with_gateway(MqttLimits::default(), |bench| async move {
        bench.fake.set_level(Level(1));
        let mut lamp = Client3::connected(&bench, "lamp").await;
        lamp.publish(1, "home/kitchen", "1").await;
        assert_eq!(lamp.puback().await, 1);
        assert_eq!(bench.fake.state("lamp").rejections, None);
    });
}
