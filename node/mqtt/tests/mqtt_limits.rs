//! Tests the resource limits of a connection: back pressure, buffers, packet sizes, timeouts and the connection count.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, clippy::disallowed_types)]

use std::time::Duration;

use crate::mqtt_support::recorder::{has_metric, metric_value, metrics};
use crate::mqtt_support::{eventually, publish5, subscribe5, with_gateway, Client3, Client5, RawConnection};
use node_mqtt::MqttLimits;
use rmqtt_codec::types::QoS;
use rmqtt_codec::v5;
use rmqtt_codec::v5::DisconnectReasonCode;

/// Real clients (paho) resend their entire backlog regardless of the receive maximum. Disconnecting would repeat on
/// every reconnect, so the server stops reading until there is capacity.
#[test]
fn receive_maximum_is_back_pressure() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        bench.fake.hold();
        for n in 1..=200u16 {
            lamp.publish(n, "devices/lamp/telemetry", "x").await;
        }
        eventually("the window is full", || bench.fake.held() == 32).await;
        bench.fake.release();
        for n in 1..=200u16 {
            assert_eq!(lamp.puback().await.packet_id.get(), n);
        }
        assert_eq!(bench.fake.bodies("lamp").len(), 200);
    });
}

/// MQTT 3.1.1 has no receive maximum. The server stops reading and eventually acknowledges everything.
#[test]
fn window_of_311_is_back_pressure() {
    let limits = MqttLimits {
        in_flight_max: 16,
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        let mut lamp = Client3::connected(&bench, "lamp").await;
        bench.fake.hold();
        for n in 1..=200u16 {
            lamp.publish(n, "devices/lamp/telemetry", &n.to_string()).await;
        }
        eventually("the window is full", || bench.fake.held() == 16).await;
        bench.fake.release();
        for n in 1..=200u16 {
            assert_eq!(lamp.puback().await, n);
        }
        assert_eq!(bench.fake.bodies("lamp").len(), 200);
    });
}

/// The initial concurrency limit of each of the fixture's 16 shards.
const SHARD_LIMIT: usize = 512;

/// The burst waits at the limit of its connection, or at that of its shard.
#[test]
fn a_qos0_burst_is_slowed_down_and_not_dropped() {
    for (in_flight_max, submitted) in [(256, 256), (1_000, SHARD_LIMIT)] {
        let limits = MqttLimits {
            in_flight_max,
            ..MqttLimits::default()
        };
        with_gateway(limits, |bench| async move {
            let mut lamp = Client5::connected(&bench, "lamp").await;
            bench.fake.hold();
            for _ in 0..700 {
                lamp.publish(0, "devices/lamp/telemetry", "zero").await;
            }
            lamp.publish(1, "devices/lamp/telemetry", "one").await;
            eventually("the limit is reached", || bench.fake.held() == submitted).await;
            bench.fake.release();
            assert_eq!(lamp.puback().await.reason_code, v5::PublishAckReason::Success);
            assert_eq!(bench.fake.bodies("lamp").len(), 701);
        });
    }
}

/// QoS 0 is dropped if it has waited too long for its shard, or if the in-flight bytes are exhausted; QoS 1 is not.
#[test]
fn qos0_is_dropped_under_load() {
    metrics();
    let overdue = MqttLimits {
        in_flight_max: 1_000,
        admission_wait: Duration::ZERO,
        ..MqttLimits::default()
    };
    let full = MqttLimits {
        node_in_flight_bytes_max: 1500,
        ..MqttLimits::default()
    };
    for limits in [overdue, full] {
        with_gateway(limits, |bench| async move {
            let mut lamp = Client5::connected(&bench, "lamp").await;
            bench.fake.hold();
            for _ in 0..SHARD_LIMIT + 10 {
                lamp.publish(0, "devices/lamp/telemetry", "zero").await;
            }
            lamp.send(v5::Packet::PingRequest).await;
            assert!(matches!(lamp.next().await, Some(v5::Packet::PingResponse)));
            let submitted = bench.fake.held();
            assert!((1..=SHARD_LIMIT).contains(&submitted), "{submitted}");
            lamp.publish(1, "devices/lamp/telemetry", "one").await;
            bench.fake.release();
            assert_eq!(lamp.puback().await.reason_code, v5::PublishAckReason::Success);
            assert_eq!(bench.fake.bodies("lamp").len(), submitted + 1);
            assert!(has_metric("publishes_dropped_total{reason=\"overload\"}"));
        });
    }
}

/// Tests share the recorder, so the counts are lower bounds.
#[test]
fn qos0_that_a_closing_connection_loses_is_counted() {
    let dropped = |reason: &str| metric_value(&format!("publishes_dropped_total{{reason=\"{reason}\"}}"));
    let before = ["unconfirmed", "connection_closed"].map(dropped);
    let limits = MqttLimits {
        in_flight_max: 16,
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        bench.fake.tenant("acme", true);
        let (mut lamp, _) = Client5::open(&bench, "lamp", |it| it.username = Some("lamp@acme".into())).await;
        bench.fake.hold();
        for _ in 0..500 {
            lamp.publish(0, "devices/lamp/telemetry", "zero").await;
        }
        eventually("the window is full", || bench.fake.held() == 16).await;
        bench.fake.tenant("acme", false);
        eventually("every publish is counted", || {
            dropped("unconfirmed") >= before[0] + 16 && dropped("connection_closed") >= before[1] + 484
        })
        .await;
    });
}

/// When the node's in-flight budget is exhausted, publishes wait and pings are still answered.
#[test]
fn a_full_node_loses_nothing() {
    let limits = MqttLimits {
        node_in_flight_bytes_max: 1500,
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        let body = "x".repeat(400);
        let mut lamp = Client5::connected(&bench, "lamp").await;
        let mut old = Client3::connected(&bench, "old").await;
        bench.fake.hold();
        lamp.publish(1, "devices/lamp/telemetry", &body).await;
        eventually("the first publish is submitted", || bench.fake.held() == 1).await;
        lamp.publish(2, "devices/lamp/telemetry", &body).await;
        old.publish(1, "devices/old/telemetry", &body).await;
        lamp.send(v5::Packet::PingRequest).await;
        assert!(matches!(lamp.next().await, Some(v5::Packet::PingResponse)));
        assert_eq!(bench.fake.held(), 1);
        bench.fake.release();
        for _ in 0..2 {
            assert_eq!(lamp.puback().await.reason_code, v5::PublishAckReason::Success);
        }
        assert_eq!(old.puback().await, 1);
    });
}

/// A subscription change is replicated like a publish, so it waits for capacity, as do the packets after it.
#[test]
fn subscriptions_wait_for_capacity() {
    let limits = MqttLimits {
        node_in_flight_bytes_max: 1500,
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        bench.fake.hold();
        let mut all = lamp.encode(publish5(1, "devices/lamp/telemetry", &"x".repeat(600)));
        all.extend_from_slice(&lamp.encode(subscribe5(2, &[("devices/lamp/#", QoS::AtLeastOnce)])));
        all.extend_from_slice(&lamp.encode(v5::Packet::PingRequest));
        lamp.raw.send(&all).await;
        eventually("the publish is submitted", || bench.fake.held() == 1).await;
        bench.fake.release();
        assert_eq!(lamp.puback().await.reason_code, v5::PublishAckReason::Success);
        let (mut is_ponged, mut granted) = (false, Vec::new());
        while !is_ponged || granted.is_empty() {
            match lamp.next().await {
                Some(v5::Packet::PingResponse) => is_ponged = true,
                Some(v5::Packet::SubscribeAck(ack)) => granted = ack.status,
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(granted, [v5::SubscribeAckReason::GrantedQos1]);
    });
}

/// A client that never acknowledges gets its window and no more; its queue is bounded.
#[test]
fn never_acknowledging_client_is_bounded() {
    metrics();
    let limits = MqttLimits {
        down_queue_max: 4,
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        let (mut lamp, _) = Client5::open(&bench, "lamp", |c| c.receive_max = 2.try_into().ok()).await;
        lamp.subscribe(&[("devices/lamp/twin/res/+", QoS::AtLeastOnce)]).await;
        for n in 1..=20u16 {
            lamp.publish(n, &format!("devices/lamp/twin/get/{n}"), "").await;
        }
        let (mut acks, mut responses) = (0, Vec::new());
        while acks < 20 || responses.len() < 2 {
            match lamp.next().await {
                Some(v5::Packet::PublishAck(_)) => acks += 1,
                Some(v5::Packet::Publish(publish)) => responses.push(publish.packet_id.unwrap()),
                other => panic!("{other:?}"),
            }
        }
        assert_ne!(responses[0], responses[1]);
        let puback = v5::Packet::PublishAck(v5::PublishAck {
            packet_id: responses[0],
            reason_code: v5::PublishAckReason::Success,
            properties: Vec::new(),
            reason_string: None,
        });
        lamp.send(puback).await;
        let third = lamp.published().await;
        assert_eq!(&*third.topic, "devices/lamp/twin/res/3");
        assert!(has_metric("downlinks_dropped_total{reason=\"queue_full\"}"));
    });
}

/// When the node's buffers are full, a twin read is rejected with status 429 without reaching the device actor.
#[test]
fn twin_read_is_rejected_when_buffers_are_full() {
    let limits = MqttLimits {
        buffer_bytes_max: 64 * 1024,
        admission_wait: Duration::from_millis(50),
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        lamp.subscribe(&[("devices/lamp/twin/res/+", QoS::AtMostOnce)]).await;
        let before = bench.fake.submitted();
        lamp.publish(1, "devices/lamp/twin/get/1", "").await;
        assert_eq!(lamp.puback().await.reason_code, v5::PublishAckReason::QuotaExceeded);
        let response = lamp.published().await;
        assert!(response.payload.starts_with(br#"{"error""#), "{response:?}");
        assert!(response.payload.ends_with(br#""status":429}"#), "{response:?}");
        let mut old = Client3::connected(&bench, "old").await;
        old.publish(1, "devices/old/twin/get/1", "").await;
        assert_eq!(old.puback().await, 1, "MQTT 3.1.1 has no negative PUBACK");
        // The one extra command opened the session.
        assert_eq!(bench.fake.submitted(), before + 1);
        lamp.publish(2, "devices/lamp/telemetry", "x").await;
        assert_eq!(lamp.puback().await.reason_code, v5::PublishAckReason::Success);
    });
}

/// A waiting packet of an MQTT 3.1.1 client counts towards the buffer limit; otherwise many clients could exhaust
/// memory.
#[test]
fn waiting_packet_counts_as_buffered() {
    let limits = MqttLimits {
        // Enough for the largest response, but not together with the packet.
        buffer_bytes_max: 92 * 1024,
        admission_wait: Duration::from_millis(50),
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        let mut old = Client3::connected(&bench, "old").await;
        lamp.subscribe(&[("devices/lamp/twin/res/+", QoS::AtMostOnce)]).await;
        bench.fake.set_full(true);
        old.publish(1, "devices/old/telemetry", &"x".repeat(21_000)).await;
        let mut read_twin = async |number: u16| {
            let topic = format!("devices/lamp/twin/get/{number}");
            lamp.publish(number, &topic, "").await;
            let reason = lamp.puback().await.reason_code;
            lamp.published().await;
            reason
        };
        let refused = async {
            let mut number = 1;
            while read_twin(number).await != v5::PublishAckReason::QuotaExceeded {
                number += 1;
            }
        };
        tokio::time::timeout(crate::mqtt_support::WAIT_TIMEOUT, refused)
            .await
            .expect("the waiting packet leaves no capacity for a response");
        bench.fake.set_full(false);
        assert_eq!(old.puback().await, 1);
        assert_eq!(read_twin(1).await, v5::PublishAckReason::Success);
    });
}

/// A packet that exceeds the client's maximum packet size is not sent.
#[test]
fn client_maximum_packet_size_is_respected() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let (mut lamp, _) = Client5::open(&bench, "lamp", |c| c.max_packet_size = 60.try_into().ok()).await;
        lamp.subscribe(&[("devices/lamp/twin/res/+", QoS::AtLeastOnce)]).await;
        lamp.publish(1, "devices/lamp/twin/get/1", "").await;
        lamp.puback().await;
        lamp.send(v5::Packet::PingRequest).await;
        assert!(matches!(lamp.next().await, Some(v5::Packet::PingResponse)));
    });
}

/// A client whose maximum packet size is smaller than any CONNACK is closed instead of left waiting.
#[test]
fn client_is_closed_if_connack_is_too_large() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut raw = RawConnection::connect(&bench).await;
        // Maximum Packet Size 8.
        raw.send(b"\x10\x15\0\x04MQTT\x05\x02\0\x3c\x05\x27\0\0\0\x08\0\x03big")
            .await;
        assert!(raw.until_closed().await.is_empty());
        eventually("its session is closed", || {
            let state = bench.fake.state("big");
            state.last_generation == 1 && state.connected_via().is_none()
        })
        .await;
    });
}

/// A client that does not read is closed after the slow-reader timeout.
#[test]
fn slow_reader_is_closed() {
    metrics();
    let limits = MqttLimits {
        slow_reader_timeout: Duration::from_millis(300),
        linger: Duration::from_millis(50),
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        // Send PINGREQs until the server's output backs up and it stops reading.
        let pings = b"\xc0\0".repeat(32 * 1024);
        let flood = async {
            use tokio::io::AsyncWriteExt;
            while lamp.raw.stream.write_all(&pings).await.is_ok() {}
        };
        tokio::time::timeout(crate::mqtt_support::WAIT_TIMEOUT, flood)
            .await
            .expect("the server closes the connection");
        eventually("the connection is closed", || bench.gateway.connections() == 0).await;
        assert!(has_metric("ends_total{reason=\"slow_reader\"}"));
    });
}

/// A connection that is idle for 1.5 keep-alive intervals is closed, which removes half-open connections.
#[test]
fn silent_client_is_closed() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let (mut lamp, _) = Client5::open(&bench, "lamp", |connect| connect.keep_alive = 1).await;
        assert_eq!(lamp.disconnect_reason().await, DisconnectReasonCode::KeepAliveTimeout);
        bench.until_offline("lamp").await;
    });
}

/// A connection above the limit is closed; existing ones are unaffected.
#[test]
fn connections_are_bounded() {
    let limits = MqttLimits {
        connections_max: 2,
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        let mut a = Client5::connected(&bench, "a").await;
        let _b = Client5::connected(&bench, "b").await;
        let mut c = RawConnection::connect(&bench).await;
        assert!(c.until_closed_or_reset().await.is_empty());
        a.send(v5::Packet::PingRequest).await;
        assert!(matches!(a.next().await, Some(v5::Packet::PingResponse)));
        drop(a);
        eventually("a connection slot is free", || bench.gateway.connections() == 1).await;
        Client5::connected(&bench, "c").await;
    });
}
