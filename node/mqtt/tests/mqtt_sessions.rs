//! Tests the guarantees of a device's MQTT session.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, clippy::disallowed_types)]

use std::time::Duration;

use crate::mqtt_support::{
    eventually, merge_desired, opened_at, publish5, subscribe3, will_of, with_gateway, Client3, Client5, CommandFault,
    GatewayFixture,
};
use actors::device::{Command, Precondition, Qos, RegistrationStatus};
use actors::id::GatewayId;
use node_mqtt::port::DevicePort as _;
use node_mqtt::MqttLimits;
use rmqtt_codec::types::QoS;
use rmqtt_codec::{v3, v5};

fn is_connected(bench: &GatewayFixture, id: &str) -> bool {
    bench.fake.state(id).connected_via().is_some()
}

/// A PUBACK means that the message is stored. In MQTT 5 it carries the receipt.
#[test]
fn acknowledged_telemetry_is_stored() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        lamp.publish(1, "devices/lamp/telemetry/room", "21.5").await;
        let ack = lamp.puback().await;
        assert_eq!(ack.reason_code, v5::PublishAckReason::Success);
        let (name, receipt) = &ack.properties[0];
        assert_eq!(&**name, "holdfast-receipt");
        assert!(receipt.parse::<actors::wire::receipt::Receipt>().is_ok(), "{receipt}");
        assert_eq!(bench.fake.rows("lamp")[0].telemetry.stream, "room");
        assert_eq!(bench.fake.bodies("lamp"), ["21.5"]);

        let mut old = Client3::connected(&bench, "old").await;
        old.publish(7, "devices/old/messages/events/$.mid=m1&kind=x", "1").await;
        assert_eq!(old.puback().await, 7);
        let row = &bench.fake.rows("old")[0].telemetry;
        assert_eq!(row.message_id.as_deref(), Some("m1"));
        assert_eq!(row.properties, [("kind".to_owned(), "x".to_owned())]);
    });
}

#[test]
fn azure_property_bags_carry_the_device_time() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut old = Client3::connected(&bench, "old").await;
        for (bag, time, properties) in [
            ("%24.ctime=1970-01-01T00%3A00%3A01Z", Some(1_000), 0),
            ("iothub-creation-time-utc=1970-01-01T00%3A00%3A02.5", Some(2_500), 1),
            ("%24.ctime=noon", None, 1),
        ] {
            let id = 1 + bench.fake.rows("old").len() as u16;
            old.publish(id, &format!("devices/old/messages/events/{bag}"), "1")
                .await;
            assert_eq!(old.puback().await, id);
            let row = bench.fake.rows("old").pop().unwrap().telemetry;
            let found = (row.device_time.map(|at| at.0), row.properties.len());
            assert_eq!(found, (time, properties), "{bag}");
        }
    });
}

/// Message properties are stored with the message, in order.
#[test]
fn properties_travel_with_telemetry() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        let v5::Packet::Publish(mut publish) = publish5(1, "devices/lamp/telemetry", "{}") else {
            unreachable!()
        };
        publish.properties = Some(v5::PublishProperties {
            content_type: Some("application/json".into()),
            user_properties: vec![
                ("b".into(), "1".into()),
                ("a".into(), "2".into()),
                ("message-id".into(), "m-1".into()),
                ("hf-device-time".into(), "1970-01-01T00:00:01.5Z".into()),
            ],
            ..v5::PublishProperties::default()
        });
        lamp.send(v5::Packet::Publish(publish)).await;
        lamp.puback().await;
        let row = bench.fake.rows("lamp").remove(0).telemetry;
        assert_eq!(row.content_type.as_deref(), Some("application/json"));
        assert_eq!(row.message_id.as_deref(), Some("m-1"));
        assert_eq!(row.device_time.map(|t| t.0), Some(1500));
        assert_eq!(row.properties[0].0, "b");
        assert_eq!(row.properties[1].0, "a");
    });
}

/// CONNACK announces the server's limits and unsupported features.
#[test]
fn connack_announces_the_limits() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let (_lamp, ack) = Client5::open(&bench, "lamp", |connect| {
            connect.keep_alive = 0;
            connect.session_expiry_interval_secs = u32::MAX;
        })
        .await;
        assert_eq!(ack.receive_max.get(), 32);
        assert_eq!(ack.max_qos, QoS::ExactlyOnce);
        assert!(!ack.retain_available);
        assert!(!ack.shared_subscription_available);
        assert!(ack.subscription_identifiers_available);
        assert!(ack.wildcard_subscription_available);
        assert_eq!(ack.topic_alias_max, 16);
        assert_eq!(ack.server_keepalive_sec, None, "the client's keep-alive is accepted");
        assert_eq!(ack.max_packet_size, Some(320 * 1024 + 4));
        assert_eq!(ack.session_expiry_interval_secs, Some(7 * 24 * 3600));
        assert!(!ack.session_present);
    });
}

/// A client may opt out of user properties in PUBACKs, or its maximum packet size may be too small for them.
#[test]
fn receipt_is_omitted_if_unwanted_or_too_large() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let (mut lamp, _) = Client5::open(&bench, "lamp", |c| c.request_problem_info = false).await;
        let (mut small, _) = Client5::open(&bench, "small", |c| c.max_packet_size = 40.try_into().ok()).await;
        let mut other = Client5::connected(&bench, "other").await;
        for (client, id, receipts) in [
            (&mut lamp, "lamp", 0),
            (&mut small, "small", 0),
            (&mut other, "other", 1),
        ] {
            client.publish(7, &format!("devices/{id}/telemetry"), "x").await;
            let ack = client.puback().await;
            assert_eq!((ack.packet_id.get(), ack.properties.len()), (7, receipts), "{id}");
        }
    });
}

/// PUBACKs follow the order of the publishes even if commits complete out of order, and none is sent before its message
/// is stored.
#[test]
fn pubacks_come_in_order() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        bench.fake.hold();
        for n in 1..=10u16 {
            lamp.publish(n, "devices/lamp/telemetry", &n.to_string()).await;
        }
        lamp.send(v5::Packet::PingRequest).await;
        // The ping is answered, but no publish is acknowledged.
        assert!(matches!(lamp.next().await, Some(v5::Packet::PingResponse)));
        eventually("ten commands are submitted", || bench.fake.held() == 10).await;
        bench.fake.release();
        for n in 1..=10u16 {
            assert_eq!(lamp.puback().await.packet_id.get(), n);
        }
    });
}

/// Transient failures only cause delay: no loss, duplicates or reordering.
#[test]
fn retries_neither_lose_nor_repeat() {
    let rows = [
        vec![CommandFault::NotLeader],
        vec![
            CommandFault::UnknownLost,
            CommandFault::None,
            CommandFault::UnknownCommitted,
        ],
        vec![CommandFault::UnknownCommitted; 3],
        vec![
            CommandFault::None,
            CommandFault::Overloaded,
            CommandFault::None,
            CommandFault::NotLeader,
            CommandFault::NotLeader,
        ],
        vec![
            CommandFault::None,
            CommandFault::None,
            CommandFault::UnknownCommitted,
            CommandFault::NotLeader,
            CommandFault::UnknownLost,
        ],
    ];
    with_gateway(MqttLimits::default(), |bench| async move {
        for (row, faults) in rows.into_iter().enumerate() {
            let id = format!("lamp-{row}");
            let mut lamp = Client5::connected(&bench, &id).await;
            bench.fake.fail_next(faults);
            let topic = format!("devices/{id}/telemetry");
            for n in 1..=20u16 {
                lamp.publish(n, &topic, &n.to_string()).await;
            }
            for n in 1..=20u16 {
                let ack = lamp.puback().await;
                assert_eq!(
                    (ack.packet_id.get(), ack.reason_code),
                    (n, v5::PublishAckReason::Success),
                    "row {row}"
                );
            }
            let expected: Vec<_> = (1..=20).map(|n| n.to_string()).collect();
            assert_eq!(bench.fake.bodies(&id), expected, "row {row}");
        }
    });
}

/// If a command finds no leader in time, the connection closes without a PUBACK, because the outcome is unknown.
#[test]
fn unanswered_publish_closes_without_puback() {
    let limits = MqttLimits {
        commit_timeout: Duration::from_millis(300),
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        bench.fake.fail_next(vec![CommandFault::NotLeader; 1000]);
        lamp.publish(1, "devices/lamp/telemetry", "x").await;
        assert_eq!(lamp.disconnect_reason().await, v5::DisconnectReasonCode::ServerBusy);
    });
}

/// The newer connection takes over; the older one is notified and closed gracefully.
#[test]
fn newer_connection_takes_over() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut first = Client5::connected(&bench, "lamp").await;
        let mut second = Client5::connected(&bench, "lamp").await;
        assert_eq!(
            first.disconnect_reason().await,
            v5::DisconnectReasonCode::SessionTakenOver
        );
        second.publish(1, "devices/lamp/telemetry", "mine").await;
        second.puback().await;
        assert!(is_connected(&bench, "lamp"));
        let generation = bench.fake.state("lamp").session.unwrap().generation;
        assert_eq!(generation, 2);
    });
}

/// The subscriptions of a persistent session outlive its connection.
#[test]
fn session_is_present_after_reconnect() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let persistent = |connect: &mut v3::Connect| connect.clean_session = false;
        let (mut lamp, ack) = Client3::open(&bench, "lamp", persistent).await;
        assert!(!ack.session_present);
        lamp.send(subscribe3(3, &[("devices/lamp/twin/#", QoS::AtLeastOnce)]))
            .await;
        assert!(matches!(lamp.next().await, Some(v3::Packet::SubscribeAck { .. })));
        drop(lamp);
        eventually("the loss is committed", || !is_connected(&bench, "lamp")).await;

        let (mut lamp, ack) = Client3::open(&bench, "lamp", persistent).await;
        assert!(ack.session_present);
        bench.fake.operate("lamp", merge_desired(r#"{"lit":true}"#)).unwrap();
        match lamp.next().await {
            Some(v3::Packet::Publish(publish)) => {
                assert_eq!(&*publish.topic, "devices/lamp/twin/desired");
                assert_eq!(publish.qos, QoS::AtLeastOnce);
            }
            other => panic!("the desired change expected, got {other:?}"),
        }
    });
}

/// The will is stored as telemetry if the connection is lost, but not after a normal DISCONNECT.
#[test]
fn will_is_recorded_on_loss_only() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let with_will = |id: &'static str| move |connect: &mut v5::Connect| connect.last_will = Some(will_of(id));
        let (lost, _) = Client5::open(&bench, "lost", with_will("lost")).await;
        drop(lost);
        eventually("the will is stored", || bench.fake.bodies("lost") == ["gone"]).await;

        let (mut polite, _) = Client5::open(&bench, "polite", with_will("polite")).await;
        polite.send(v5::Packet::Disconnect(v5::Disconnect::default())).await;
        assert!(polite.raw.until_closed().await.is_empty());
        eventually("the disconnect is committed", || !is_connected(&bench, "polite")).await;
        assert!(bench.fake.bodies("polite").is_empty());

        let (mut wanting, _) = Client5::open(&bench, "wanting", with_will("wanting")).await;
        let bye = v5::Disconnect::new(v5::DisconnectReasonCode::DisconnectWithWillMessage);
        wanting.send(v5::Packet::Disconnect(bye)).await;
        eventually("the will is stored", || bench.fake.bodies("wanting") == ["gone"]).await;
    });
}

/// DISCONNECT suppresses the will, regardless of the outcome of earlier packets.
#[test]
fn disconnect_suppresses_will_despite_unacked_publish() {
    let limits = MqttLimits {
        commit_timeout: Duration::from_millis(300),
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        let (mut lamp, _) = Client5::open(&bench, "lamp", |connect| connect.last_will = Some(will_of("lamp"))).await;
        bench.fake.fail_next(vec![CommandFault::NotLeader; 1000]);
        lamp.publish(1, "devices/lamp/telemetry", "x").await;
        lamp.send(v5::Packet::Disconnect(v5::Disconnect::default())).await;
        eventually("the session ends", || !is_connected(&bench, "lamp")).await;
        assert!(bench.fake.bodies("lamp").is_empty());
    });
}

/// A lost desired-properties update is detected when the next one arrives, and the client is disconnected so that it
/// reads the twin. Updates before the subscription do not count as lost.
#[test]
fn lost_desired_update_is_detected_by_next_update() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        bench.fake.operate_silently("lamp", merge_desired(r#"{"n":1}"#));
        bench.fake.operate_silently("lamp", merge_desired(r#"{"n":2}"#));
        lamp.subscribe(&[("devices/lamp/twin/desired", QoS::AtLeastOnce)]).await;
        bench.fake.operate("lamp", merge_desired(r#"{"n":3}"#)).unwrap();
        assert_eq!(&*lamp.published().await.topic, "devices/lamp/twin/desired");
        bench.fake.operate_silently("lamp", merge_desired(r#"{"n":4}"#));
        bench.fake.operate("lamp", merge_desired(r#"{"n":5}"#)).unwrap();
        assert_eq!(
            lamp.disconnect_reason().await,
            v5::DisconnectReasonCode::AdministrativeAction
        );
    });
}

/// Further subscriptions do not reset loss detection.
#[test]
fn lost_desired_update_is_detected_after_other_subscriptions() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        lamp.subscribe(&[("devices/lamp/twin/desired", QoS::AtLeastOnce)]).await;
        bench.fake.operate("lamp", merge_desired(r#"{"n":1}"#)).unwrap();
        lamp.published().await;
        lamp.subscribe(&[("devices/lamp/methods/#", QoS::AtMostOnce)]).await;
        bench.fake.operate_silently("lamp", merge_desired(r#"{"n":2}"#));
        bench.fake.operate("lamp", merge_desired(r#"{"n":3}"#)).unwrap();
        assert_eq!(
            lamp.disconnect_reason().await,
            v5::DisconnectReasonCode::AdministrativeAction
        );
    });
}

/// QoS 0 publishes followed immediately by DISCONNECT are processed.
#[test]
fn publishes_before_disconnect_are_processed() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        bench.fake.fail_next([CommandFault::NotLeader]);
        let mut all = lamp.encode(publish5(0, "devices/lamp/telemetry", "a"));
        all.extend_from_slice(&lamp.encode(publish5(0, "devices/lamp/telemetry", "b")));
        all.extend_from_slice(&lamp.encode(v5::Packet::Disconnect(v5::Disconnect::default())));
        lamp.raw.send(&all).await;
        assert!(lamp.raw.until_closed().await.is_empty());
        eventually("both are stored", || bench.fake.bodies("lamp") == ["a", "b"]).await;
        eventually("the session ends", || !is_connected(&bench, "lamp")).await;
    });
}

/// A session is eventually closed even if the close cannot be committed immediately.
#[test]
fn presence_converges() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let lamp = Client5::connected(&bench, "lamp").await;
        assert!(is_connected(&bench, "lamp"));
        drop(lamp);
        eventually("offline", || !is_connected(&bench, "lamp")).await;
        eventually("nothing is pending", || bench.gateway.closes_pending() == 0).await;
    });
}

/// The twin is read and updated through topics; responses require a subscription.
#[test]
fn twin_is_read_and_reported() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        let granted = lamp.subscribe(&[("devices/lamp/twin/res/+", QoS::AtLeastOnce)]).await;
        assert_eq!(granted, [v5::SubscribeAckReason::GrantedQos1]);
        bench.fake.operate("lamp", merge_desired(r#"{"lit":true}"#)).unwrap();

        lamp.publish(1, "devices/lamp/twin/reported/r1", r#"{"lit":false}"#)
            .await;
        assert_eq!(lamp.puback().await.reason_code, v5::PublishAckReason::Success);
        let response = lamp.published().await;
        assert_eq!(&*response.topic, "devices/lamp/twin/res/r1");
        assert_eq!(&response.payload[..], br#"{"status":204,"version":1}"#);

        lamp.publish(2, "devices/lamp/twin/get/r2", "").await;
        assert_eq!(lamp.puback().await.packet_id.get(), 2);
        let response = lamp.published().await;
        let json: serde_json::Value = serde_json::from_slice(&response.payload).unwrap();
        assert_eq!(json["status"], 200);
        assert_eq!(json["desired"]["lit"], true);
        assert_eq!(json["reported"]["lit"], false);
        assert_eq!(json["versions"]["desired"], 1);
        assert_eq!(json["versions"]["reported"], 1);

        lamp.publish(3, "devices/lamp/twin/reported/r3", "[1]").await;
        assert_eq!(
            lamp.puback().await.reason_code,
            v5::PublishAckReason::PayloadFormatInvalid
        );
        let json: serde_json::Value = serde_json::from_slice(&lamp.published().await.payload).unwrap();
        assert_eq!(json["status"], 400);
    });
}

/// A read sees the preceding write, even if the write was retried.
#[test]
fn device_reads_its_own_writes() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        lamp.subscribe(&[("devices/lamp/twin/res/#", QoS::AtMostOnce)]).await;
        bench.fake.fail_next([CommandFault::NotLeader]);
        let mut both = lamp.encode(publish5(0, "devices/lamp/twin/reported/w", r#"{"n":1}"#));
        both.extend_from_slice(&lamp.encode(publish5(0, "devices/lamp/twin/get/r", "")));
        lamp.raw.send(&both).await;
        let written = lamp.published().await;
        assert_eq!(&*written.topic, "devices/lamp/twin/res/w");
        let read = lamp.published().await;
        let json: serde_json::Value = serde_json::from_slice(&read.payload).unwrap();
        assert_eq!(json["reported"]["n"], 1);
    });
}

/// Filters outside the device's topic tree are rejected individually.
#[test]
fn foreign_filters_are_rejected() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        let codes = lamp
            .subscribe(&[
                ("devices/lamp/#", QoS::ExactlyOnce),
                ("devices/other/#", QoS::AtLeastOnce),
                ("#", QoS::AtLeastOnce),
                ("devices/lamp/a#", QoS::AtLeastOnce),
                ("$share/g/devices/lamp/#", QoS::AtLeastOnce),
            ])
            .await;
        use v5::SubscribeAckReason as R;
        let expected = [
            R::GrantedQos1,
            R::NotAuthorized,
            R::NotAuthorized,
            R::TopicFilterInvalid,
            R::SharedSubscriptionNotSupported,
        ];
        assert_eq!(codes, expected);
        let stored = bench.fake.state("lamp").session.unwrap().subscriptions;
        let own: Vec<_> = stored
            .iter()
            .filter(|stored| stored.filter.starts_with("devices/lamp/"))
            .collect();
        assert_eq!(own.len(), 1);
        assert_eq!(own[0].qos, Qos::AtLeastOnce);

        let unsubscribe = v5::Unsubscribe {
            packet_id: 4.try_into().unwrap(),
            user_properties: Vec::new(),
            topic_filters: vec![
                "devices/lamp/#".into(),
                "devices/lamp/x".into(),
                "devices/other/#".into(),
            ],
        };
        lamp.send(v5::Packet::Unsubscribe(unsubscribe)).await;
        let Some(v5::Packet::UnsubscribeAck(ack)) = lamp.next().await else {
            panic!("UNSUBACK expected")
        };
        use v5::UnsubscribeAckReason as U;
        assert_eq!(ack.status, [U::Success, U::NoSubscriptionExisted, U::NotAuthorized]);
        let stored = bench.fake.state("lamp").session.unwrap().subscriptions;
        assert!(!stored.iter().any(|stored| stored.filter.starts_with("devices/lamp/")));
    });
}

/// While there is no leader, a client gets a retryable CONNACK, never a permanent rejection.
#[test]
fn unavailability_is_never_a_permanent_rejection() {
    let limits = MqttLimits {
        open_timeout: Duration::from_millis(200),
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        bench.fake.fail_next_open(vec![CommandFault::NotLeader; 50]);
        let (_, ack) = Client3::open(&bench, "lamp", |_| {}).await;
        assert_eq!(ack.return_code, v3::ConnectAckReason::ServiceUnavailable);
    });
    with_gateway(MqttLimits::default(), |bench| async move {
        bench.fake.fail_next_open([
            CommandFault::NotLeader,
            CommandFault::UnknownCommitted,
            CommandFault::Overloaded,
        ]);
        let lamp = Client5::connected(&bench, "lamp").await;
        assert!(is_connected(&bench, "lamp"));
        drop(lamp);
    });
}

/// An attempt whose response was lost has opened the session. The retry is the same CONNECT, not a reconnect: no
/// session is reported as present, and no will is published.
#[test]
fn retried_connect_opens_one_session() {
    with_gateway(MqttLimits::default(), |bench| async move {
        bench.fake.fail_next_open([CommandFault::UnknownCommitted; 3]);
        let (mut lamp, ack) = Client5::open(&bench, "lamp", |connect| {
            connect.clean_start = false;
            connect.session_expiry_interval_secs = 60;
            connect.last_will = Some(will_of("lamp"));
        })
        .await;
        assert_eq!(ack.reason_code, v5::ConnectAckReason::Success);
        assert!(!ack.session_present, "the client would not subscribe");
        assert_eq!(bench.fake.state("lamp").last_generation, 1);
        lamp.publish(1, "devices/lamp/telemetry", "here").await;
        lamp.puback().await;
        assert_eq!(bench.fake.bodies("lamp"), ["here"]);
    });
}

/// A session opened with an unknown outcome is removed, because a client that sees "session present" does not
/// subscribe. Its will is not published, because the client received a retryable CONNACK.
#[test]
fn session_with_unknown_outcome_is_closed() {
    let limits = MqttLimits {
        open_timeout: Duration::from_millis(100),
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        bench.fake.fail_next_open(vec![CommandFault::UnknownCommitted; 50]);
        let (_, ack) = Client5::open(&bench, "lamp", |connect| {
            connect.clean_start = false;
            connect.session_expiry_interval_secs = 60;
            connect.last_will = Some(will_of("lamp"));
        })
        .await;
        assert_eq!(ack.reason_code, v5::ConnectAckReason::ServerUnavailable);
        eventually("the orphan is closed", || !is_connected(&bench, "lamp")).await;
        assert_eq!(bench.fake.state("lamp").session, None);
        assert!(bench.fake.bodies("lamp").is_empty());
    });
}

/// The previous connection may still have to close its session and publish its will.
#[test]
fn lost_connect_closes_no_other_session() {
    let limits = MqttLimits {
        open_timeout: Duration::from_millis(100),
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        let before = opened_at(bench.fake.gateway());
        bench.fake.operate("lamp", before).unwrap();
        bench.fake.fail_next_open(vec![CommandFault::UnknownLost; 50]);
        let (_, ack) = Client5::open(&bench, "lamp", |_| {}).await;
        assert_eq!(ack.reason_code, v5::ConnectAckReason::ServerUnavailable);
        eventually("the orphan check has finished", || bench.gateway.closes_pending() == 0).await;
        assert!(is_connected(&bench, "lamp"));
    });
}

/// A disabled device is notified and disconnected.
#[test]
fn disabled_device_is_disconnected() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        let disable = Command::PatchDevice {
            status: Some(RegistrationStatus::Disabled),
            condition: Precondition::None,
            gateway: None,
            credentials: None,
        };
        bench.fake.operate("lamp", disable).unwrap();
        assert_eq!(lamp.disconnect_reason().await, v5::DisconnectReasonCode::NotAuthorized);
        let (_, ack) = Client5::open(&bench, "lamp", |_| {}).await;
        assert_eq!(ack.reason_code, v5::ConnectAckReason::NotAuthorized);
        let (_, ack) = Client3::open(&bench, "lamp", |_| {}).await;
        assert_eq!(ack.return_code, v3::ConnectAckReason::NotAuthorized);
    });
}

/// A drain acknowledges everything received, redirects clients and accepts no new ones.
#[test]
fn drain_acknowledges_received_publishes() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        bench.fake.hold();
        for n in 1..=5u16 {
            lamp.publish(n, "devices/lamp/telemetry", &n.to_string()).await;
        }
        eventually("all publishes are submitted", || bench.fake.held() == 5).await;
        bench.fake.set_draining();
        let (_, ack) = Client5::open(&bench, "late", |_| {}).await;
        assert_eq!(ack.reason_code, v5::ConnectAckReason::UseAnotherServer);
        let (_, ack) = Client3::open(&bench, "late", |_| {}).await;
        assert_eq!(ack.return_code, v3::ConnectAckReason::ServiceUnavailable);
        bench.fake.set_drained();
        bench.fake.release();
        for n in 1..=5u16 {
            assert_eq!(lamp.puback().await.packet_id.get(), n);
        }
        assert_eq!(
            lamp.disconnect_reason().await,
            v5::DisconnectReasonCode::UseAnotherServer
        );
        assert!(bench.gateway.drain(Duration::from_secs(10)).await);
    });
}

/// A publish could wait hours for disk space, so the drain closes the connection and the client resends it elsewhere.
#[test]
fn drain_does_not_wait_for_disk_space() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut old = Client3::connected(&bench, "old").await;
        bench.fake.set_full(true);
        // Send both at once, so that the publish is already queued when the ping is answered.
        old.raw.send(b"\xc0\0\x32\x1a\0\x15devices/old/telemetry\0\x01x").await;
        assert!(matches!(old.next().await, Some(v3::Packet::PingResponse)));
        bench.fake.set_drained();
        assert!(old.raw.until_closed().await.is_empty());
        assert!(bench.fake.bodies("old").is_empty());
    });
}

/// Shutdown notifies every client and waits until their sessions are closed.
#[test]
fn shutdown_closes_every_session() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamps = Vec::new();
        for n in 0..10 {
            lamps.push(Client5::connected(&bench, &format!("lamp-{n}")).await);
        }
        let clients = async {
            for lamp in &mut lamps {
                assert_eq!(
                    lamp.disconnect_reason().await,
                    v5::DisconnectReasonCode::ServerShuttingDown
                );
            }
        };
        let (in_time, ()) = tokio::join!(bench.gateway.shutdown(Duration::from_secs(15)), clients);
        assert!(in_time);
        for n in 0..10 {
            assert!(!is_connected(&bench, &format!("lamp-{n}")));
        }
    });
}

/// Every session on this node is announced to a new leader.
#[test]
fn sessions_announce_themselves_to_a_new_leader() {
    let limits = MqttLimits {
        announce_spread: Duration::from_millis(50),
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        let _other = Client5::connected(&bench, "other").await;
        let before = bench.fake.announced();
        bench.fake.change_leader();
        eventually("both announced", || bench.fake.announced() >= before + 2).await;
        bench.fake.start_term();
        eventually("both announced in the new term", || {
            bench.fake.announced() >= before + 4
        })
        .await;
        bench.fake.report_lost_downlinks();
        eventually("both announced after the loss", || bench.fake.announced() >= before + 6).await;
        // The announcement also detects a takeover by another node.
        bench
            .fake
            .operate_silently("lamp", opened_at(GatewayId { node: 2, boot: 1 }));
        bench.fake.change_leader();
        assert_eq!(
            lamp.disconnect_reason().await,
            v5::DisconnectReasonCode::SessionTakenOver
        );
    });
}
