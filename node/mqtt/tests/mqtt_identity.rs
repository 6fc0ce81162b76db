#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // sockets need real time
//! Tests CONNECT authentication and the dialect selected by the user name, against an in-memory cluster.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::mqtt_support::{eventually, merge_desired, subscribe3, with_gateway, Client3, GatewayFixture};
use actors::device::{Command, DeviceCredentials, Precondition, SecretKey};
use base64::Engine as _;
use node_mqtt::MqttLimits;
use rmqtt_codec::types::QoS;
use rmqtt_codec::v3;

const HOST: &str = "hub.test";

fn key() -> SecretKey {
    SecretKey(vec![7; 32])
}

fn register(bench: &GatewayFixture, id: &str) {
    bench.fake.operate(id, Command::register()).unwrap();
    let keys = DeviceCredentials::Keys {
        primary: key(),
        secondary: SecretKey(vec![8; 32]),
    };
    let set = Command::SetCredentials {
        credentials: Some(Box::new(keys)),
        condition: Precondition::None,
    };
    bench.fake.operate(id, set).unwrap();
}

fn token(id: &str, ends: u64) -> String {
    let resource = format!("{HOST}%2Fdevices%2F{id}");
    let signature = key().sign(format!("{resource}\n{ends}").as_bytes());
    let signature = base64::engine::general_purpose::STANDARD.encode(signature);
    let signature = signature.replace('+', "%2B").replace('/', "%2F").replace('=', "%3D");
    format!("SharedAccessSignature sr={resource}&sig={signature}&se={ends}")
}

fn now_secs() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

async fn azure(bench: &GatewayFixture, id: &str, ends: u64) -> (Client3, v3::ConnectAck) {
    Client3::open(bench, id, |connect| {
        connect.username = Some(format!("{HOST}/{id}/?api-version=2021-04-12").into());
        connect.password = Some(token(id, ends).into());
    })
    .await
}

/// A connection closes when its token expires, after the clock skew tolerance.
#[test]
fn connection_closes_when_token_expires() {
    with_gateway(MqttLimits::default(), |bench| async move {
        register(&bench, "lamp");
        // Two seconds remain of the 300 s tolerance.
        let (mut lamp, connack) = azure(&bench, "lamp", now_secs() - 298).await;
        assert_eq!(connack.return_code, v3::ConnectAckReason::ConnectionAccepted);
        assert!(lamp.next().await.is_none(), "closed without a packet");
        let is_connected = || {
            bench
                .fake
                .state("lamp")
                .session
                .is_some_and(|session| session.connected)
        };
        eventually("its session ends", || !is_connected()).await;
    });
}

/// Azure's topics map to the same twin, method and telemetry commands.
#[test]
fn azure_topics_map_to_same_commands() {
    with_gateway(MqttLimits::default(), |bench| async move {
        register(&bench, "lamp");
        let (mut lamp, _) = azure(&bench, "lamp", now_secs() + 600).await;
        let filters = [
            ("$iothub/twin/res/#", QoS::AtMostOnce),
            ("$iothub/twin/PATCH/properties/desired/#", QoS::AtMostOnce),
            ("$iothub/methods/POST/reboot/#", QoS::AtMostOnce),
            ("devices/lamp/twin/desired", QoS::AtMostOnce),
            ("#", QoS::AtMostOnce),
        ];
        lamp.send(subscribe3(9, &filters)).await;
        let Some(v3::Packet::SubscribeAck { status, .. }) = lamp.next().await else {
            panic!("SUBACK expected")
        };
        let granted = |code: &v3::SubscribeReturnCode| matches!(code, v3::SubscribeReturnCode::Success(_));
        assert_eq!(
            status.iter().map(granted).collect::<Vec<_>>(),
            [true, true, true, false, false]
        );

        lamp.publish(1, "devices/lamp/messages/events/room=a%20b&%24.mid=m1", "21")
            .await;
        assert_eq!(lamp.puback().await, 1);
        let row = &bench.fake.rows("lamp")[0].telemetry;
        assert_eq!(row.message_id.as_deref(), Some("m1"));
        assert_eq!(row.properties, [("room".to_owned(), "a b".to_owned())]);

        lamp.publish(2, "$iothub/twin/PATCH/properties/reported/?$rid=r1", r#"{"fw":1}"#)
            .await;
        assert_eq!(lamp.puback().await, 2);
        let (topic, body) = published(&mut lamp).await;
        assert_eq!(
            (topic.as_str(), body.as_str()),
            ("$iothub/twin/res/204/?$rid=r1&$version=2", "")
        );
        lamp.publish(
            3,
            "$iothub/twin/PATCH/properties/reported/?$rid=r2&$version=7",
            r#"{"fw":2}"#,
        )
        .await;
        assert_eq!(lamp.puback().await, 3);
        let (topic, body) = published(&mut lamp).await;
        assert_eq!(topic, "$iothub/twin/res/412/?$rid=r2");
        assert!(body.contains("\"errorCode\":412000"), "{body}");
        lamp.publish(4, "$iothub/twin/GET/?$rid=r3", " ").await;
        assert_eq!(lamp.puback().await, 4);
        let (topic, body) = published(&mut lamp).await;
        assert_eq!(topic, "$iothub/twin/res/200/?$rid=r3");
        assert_eq!(body, r#"{"desired":{"$version":1},"reported":{"$version":2,"fw":1}}"#);
    });
}

/// A publish to a topic of the other dialect or of another device stores nothing and does not block later packets.
#[test]
fn azure_clients_have_no_other_topics() {
    for topic in [
        "devices/lamp/telemetry",
        "devices/desk/messages/events/",
        "$iothub/twin/GET/",
        "$iothub/unknown",
        "$SYS/x",
    ] {
        with_gateway(MqttLimits::default(), |bench| async move {
            register(&bench, "lamp");
            let (mut lamp, _) = azure(&bench, "lamp", now_secs() + 600).await;
            lamp.publish(1, topic, "{}").await;
            let response = lamp.next().await;
            assert!(
                matches!(response, Some(v3::Packet::PublishAck { .. })),
                "{topic}: {response:?}"
            );
            assert_eq!(bench.fake.rows("lamp").len(), 0);
            assert_eq!(bench.fake.rows("desk").len(), 0);
        });
    }
}

/// A native device that publishes to an Azure topic is acknowledged and stays connected.
#[test]
fn native_device_cannot_use_azure_topics() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut desk = Client3::connected(&bench, "desk").await;
        bench.fake.operate("desk", merge_desired("{}")).unwrap();
        desk.publish(1, "$iothub/twin/GET/?$rid=1", "").await;
        let response = desk.next().await;
        assert!(matches!(response, Some(v3::Packet::PublishAck { .. })), "{response:?}");
    });
}

async fn published(client: &mut Client3) -> (String, String) {
    match client.next().await {
        Some(v3::Packet::Publish(publish)) => (
            publish.topic.to_string(),
            String::from_utf8(publish.payload.to_vec()).unwrap(),
        ),
        other => panic!("PUBLISH expected, not {other:?}"),
    }
}
