//! Tests that rejections lose nothing: a publish that cannot be accepted yet stays unacknowledged, and a permanently
//! rejected one does not block later ones.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, clippy::disallowed_types)]

use crate::mqtt_support::{
    child_of_hub, eventually, merge_desired, publish, subscribe3, will_of, with_gateway, Client3, Client5,
    GatewayFixture,
};
use actors::device::RegistrationStatus;
use node_mqtt::MqttLimits;
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::{v3, v5};

const TOPIC: &str = "devices/lamp/telemetry";

/// While the node's disk is full, pings are still answered, and nothing is lost or reordered.
#[test]
fn waiting_publishes_keep_their_order() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut old = Client3::connected(&bench, "lamp").await;
        let mut new = Client5::connected(&bench, "bulb").await;
        bench.fake.set_full(true);
        for n in 1..=40u16 {
            old.publish(n, TOPIC, &n.to_string()).await;
            new.publish(n, "devices/bulb/telemetry", &n.to_string()).await;
        }
        for _ in 0..2 {
            old.send(v3::Packet::PingRequest).await;
            assert!(matches!(old.next().await, Some(v3::Packet::PingResponse)));
            new.send(v5::Packet::PingRequest).await;
            assert!(matches!(new.next().await, Some(v5::Packet::PingResponse)));
        }
        assert!(bench.fake.bodies("lamp").is_empty());
        bench.fake.set_full(false);
        for n in 1..=40u16 {
            assert_eq!(old.puback().await, n);
            new.expect_accepted(n).await;
        }
        let all: Vec<String> = (1..=40).map(|n| n.to_string()).collect();
        assert_eq!(bench.fake.bodies("lamp"), all);
        assert_eq!(bench.fake.bodies("bulb"), all);
    });
}

/// Some clients resend on the same connection if a publish is not acknowledged quickly.
#[test]
fn publish_resent_while_waiting_is_stored_once() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client3::connected(&bench, "lamp").await;
        bench.fake.set_full(true);
        lamp.publish(1, TOPIC, "a").await;
        lamp.publish(2, TOPIC, "b").await;
        for (packet_id, body) in [(1, "a"), (2, "b"), (1, "a")] {
            let mut again = publish(packet_id, TOPIC, body);
            again.dup = true;
            lamp.send(v3::Packet::Publish(again)).await;
        }
        lamp.send(v3::Packet::PingRequest).await;
        assert!(matches!(lamp.next().await, Some(v3::Packet::PingResponse)));
        bench.fake.set_full(false);
        assert_eq!((lamp.puback().await, lamp.puback().await), (1, 2));
        lamp.publish(3, TOPIC, "c").await;
        assert_eq!(lamp.puback().await, 3, "each publish is acknowledged once");
        assert_eq!(bench.fake.bodies("lamp"), ["a", "b", "c"]);
    });
}

/// A DISCONNECT behind a waiting publish still suppresses the will; the publish stays unacknowledged.
#[test]
fn disconnect_is_processed_while_publish_waits() {
    let limits = MqttLimits {
        commit_timeout: std::time::Duration::from_millis(200),
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        let (mut lamp, _) = Client3::open(&bench, "lamp", |connect| {
            connect.last_will = Some(v3::LastWill {
                qos: QoS::AtLeastOnce,
                retain: false,
                topic: TOPIC.into(),
                message: "gone".into(),
            });
        })
        .await;
        bench.fake.set_full(true);
        lamp.publish(1, TOPIC, "a").await;
        lamp.send(v3::Packet::Disconnect).await;
        bench.until_offline("lamp").await;
        assert!(bench.fake.bodies("lamp").is_empty(), "no will after DISCONNECT");
    });
}

/// MQTT 3.1.1 has no negative PUBACK. A client that gets none resends the same publish indefinitely, ahead of all
/// others.
#[test]
fn permanent_rejection_does_not_block_later_publishes() {
    let limits = MqttLimits {
        packet_bytes_max: 2000,
        ..MqttLimits::default()
    };
    let large = "x".repeat(70_000);
    let rows = [
        ("home/kitchen", "1"),
        ("devices/other/telemetry", "1"),
        ("devices/lamp/nothing", "1"),
        ("devices/lamp/twin/reported/1", "no JSON"),
        (TOPIC, &large),
        ("$SYS/broker/connection/site/state", "1"),
    ];
    with_gateway(limits, |bench| async move {
        let (mut old, mut new) = (
            Client3::connected(&bench, "lamp").await,
            Client5::connected(&bench, "bulb").await,
        );
        for (at, (topic, body)) in rows.into_iter().enumerate() {
            let packet_id = at as u16 + 1;
            old.publish(0, topic, body).await;
            old.publish(packet_id, topic, body).await;
            assert_eq!(old.puback().await, packet_id, "{topic}");
            new.publish(packet_id, &topic.replace("lamp", "bulb"), body).await;
            let ack = new.puback().await;
            assert_ne!(ack.reason_code, v5::PublishAckReason::Success, "{topic}");
        }
        old.publish(99, TOPIC, "good").await;
        assert_eq!(old.puback().await, 99);
        assert_eq!(bench.fake.bodies("lamp"), ["good"]);
        assert!(bench.fake.bodies("other").is_empty());
    });
}

#[test]
fn a_disabled_child_does_not_stop_the_others() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut hub = Client3::connected(&bench, "hub").await;
        for child in ["a", "b"] {
            child_of_hub(&bench, child, RegistrationStatus::Enabled);
        }
        for (packet_id, status) in [
            (1, RegistrationStatus::Enabled),
            (3, RegistrationStatus::Disabled),
            (5, RegistrationStatus::Disabled),
        ] {
            child_of_hub(&bench, "a", status);
            hub.publish(packet_id, "devices/a/telemetry", "1").await;
            hub.publish(packet_id + 1, "devices/b/telemetry", "1").await;
            assert_eq!((hub.puback().await, hub.puback().await), (packet_id, packet_id + 1));
        }
        assert_eq!(bench.fake.bodies("a").len(), 1);
        assert_eq!(bench.fake.bodies("b").len(), 3);
    });
}

/// A gateway device has more children than it may act for concurrently.
#[test]
fn idle_children_are_evicted_for_others() {
    let limits = MqttLimits {
        children_max: 2,
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        let mut hub = Client3::connected(&bench, "hub").await;
        let children = ["a", "b", "c", "d"];
        for child in children {
            child_of_hub(&bench, child, RegistrationStatus::Enabled);
        }
        for round in 0..3u16 {
            for (at, child) in children.into_iter().enumerate() {
                let packet_id = round * 4 + at as u16 + 1;
                hub.publish(packet_id, &format!("devices/{child}/telemetry"), "1").await;
                assert_eq!(hub.puback().await, packet_id);
            }
        }
        for child in children {
            assert_eq!(bench.fake.bodies(child).len(), 3, "{child}");
        }
    });
}

fn reading(dup: bool) -> v3::Packet {
    let mut reading = publish(1, TOPIC, "21.5");
    reading.dup = dup;
    v3::Packet::Publish(reading)
}

/// A sensor wakes and sends the same value as before, with DUP set. It is a new reading if the sensor sent DISCONNECT
/// after its last PUBACK; otherwise it may be a duplicate of the stored one.
#[test]
fn equal_readings_are_stored_after_clean_disconnect() {
    with_gateway(MqttLimits::default(), |bench| async move {
        for (disconnects, stored) in [(true, 1), (true, 2), (false, 3), (false, 3)] {
            let mut lamp = Client3::connected(&bench, "lamp").await;
            lamp.send(reading(true)).await;
            assert_eq!(lamp.puback().await, 1);
            assert_eq!(bench.fake.bodies("lamp").len(), stored);
            if disconnects {
                lamp.send(v3::Packet::Disconnect).await;
            }
            drop(lamp);
            eventually("its session ends", || bench.fake.state("lamp").session.is_none()).await;
        }
    });
}

/// If a client wrongly reuses a packet id before its PUBACK, each publish is still stored and acknowledged.
#[test]
fn packet_id_reused_early_waits() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client3::connected(&bench, "lamp").await;
        bench.fake.hold();
        lamp.send(reading(false)).await;
        lamp.send(reading(false)).await;
        lamp.publish(1, TOPIC, "22").await;
        eventually("the first publish is submitted", || bench.fake.held() == 1).await;
        bench.fake.release();
        for _ in 0..3 {
            assert_eq!(lamp.puback().await, 1);
        }
        assert_eq!(bench.fake.bodies("lamp"), ["21.5", "21.5", "22"]);
    });
}

/// The client requests its will and sets the session expiry to 0.
#[test]
fn disconnect_with_will_can_end_session() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let (mut lamp, _) = Client5::open(&bench, "lamp", |connect| {
            connect.session_expiry_interval_secs = 600;
            connect.last_will = Some(v5::LastWill {
                topic: TOPIC.into(),
                will_delay_interval_sec: Some(300),
                ..will_of("lamp")
            });
        })
        .await;
        let mut bye = v5::Disconnect::new(v5::DisconnectReasonCode::DisconnectWithWillMessage);
        bye.session_expiry_interval_secs = Some(0);
        lamp.send(v5::Packet::Disconnect(bye)).await;
        eventually("the will is stored", || bench.fake.bodies("lamp") == ["gone"]).await;
        assert!(bench.fake.state("lamp").session.is_none());
    });
}

fn change(bench: &GatewayFixture, json: &str) {
    bench.fake.operate("lamp", merge_desired(json)).unwrap();
}

async fn next_desired(lamp: &mut Client3) -> Box<Publish> {
    match lamp.next().await {
        Some(v3::Packet::Publish(publish)) => publish,
        other => panic!("desired properties expected, got {other:?}"),
    }
}

/// Desired properties are sent on every reconnect until the client acknowledges them.
#[test]
fn desired_properties_are_sent_after_reconnect() {
    let persistent = |connect: &mut v3::Connect| connect.clean_session = false;
    with_gateway(MqttLimits::default(), |bench| async move {
        let (mut lamp, _) = Client3::open(&bench, "lamp", persistent).await;
        lamp.send(subscribe3(3, &[("devices/lamp/twin/desired", QoS::AtLeastOnce)]))
            .await;
        assert!(matches!(lamp.next().await, Some(v3::Packet::SubscribeAck { .. })));
        drop(lamp);
        bench.until_offline("lamp").await;
        change(&bench, r#"{"position":1}"#);
        change(&bench, r#"{"speed":2}"#);
        for acknowledges in [false, true] {
            let (mut lamp, _) = Client3::open(&bench, "lamp", persistent).await;
            let update = next_desired(&mut lamp).await;
            assert_eq!(&*update.payload, br#"{"$version":2,"position":1,"speed":2}"#);
            if acknowledges {
                let packet_id = update.packet_id.unwrap();
                lamp.send(v3::Packet::PublishAck { packet_id }).await;
                lamp.send(v3::Packet::Disconnect).await;
            }
            drop(lamp);
            bench.until_offline("lamp").await;
        }
        let (mut lamp, _) = Client3::open(&bench, "lamp", persistent).await;
        lamp.publish(1, TOPIC, "x").await;
        assert_eq!(lamp.puback().await, 1, "no downlink precedes the PUBACK");
    });
}
