#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // tests run in real time
//! Tests devices whose topics a profile translates.

use actors::device::{Command, DeviceCredentials, Precondition};
use cluster::api::{MethodCall, MethodReply};
use node_mqtt::MqttLimits;
use rmqtt_codec::types::QoS;
use rmqtt_codec::v5::{ConnectAckReason, DisconnectReasonCode, LastWill, PublishAckReason, SubscribeAckReason};

use crate::mqtt_support::profiles::{put_profile, register_with_profile, reported, send_named, stored};
use crate::mqtt_support::{
    eventually, key, merge_desired, will_of, with_gateway, Client3, Client5, CommandFault, GatewayFixture,
};

const PLUG: &str = r#"
unmatched = "store"

[[publish]]
topic = "tele/{base}/STATE"
to = "reported"

[[publish]]
topic = "tele/{base}/{stream...}"
to = "telemetry"

[[publish]]
topic = "discovery/#"
to = "ignore"

[[publish]]
topic = "twin/get/{rid}"
to = "twin-get"

[[publish]]
topic = "rpc/response/{rid}"
to = "method-response"

[messages]
topic = "cmnd/{base}/{name}"

[desired]
topic = "twin/desired"

[methods]
topic = "rpc/{name}/{rid}"

[twin]
topic = "twin/response/{rid}"
payload = "{{ reported }}"
"#;

fn with_plug<F: std::future::Future<Output = ()>>(test: impl FnOnce(GatewayFixture) -> F) {
    with_gateway(MqttLimits::default(), |bench| {
        put_profile(&bench, PLUG);
        register_with_profile(&bench, "plug");
        test(bench)
    });
}

fn will(topic: &str, body: &'static str) -> Option<LastWill> {
    Some(LastWill {
        qos: QoS::ExactlyOnce,
        retain: true,
        topic: topic.to_owned().into(),
        message: body.into(),
        ..will_of("plug")
    })
}

#[test]
fn publishes_go_where_their_first_match_says_and_none_is_lost() {
    with_plug(|bench| async move {
        let mut plug = Client3::connected(&bench, "plug").await;
        use CommandFault::{NotLeader, UnknownCommitted};
        bench.fake.fail_next([UnknownCommitted, NotLeader]);
        let publishes = [
            ("tele/kitchen/SENSOR", r#"{"t": 21.50}"#),
            ("tele/kitchen/STATE", r#"{"POWER":"ON"}"#),
            ("discovery/a/config", "{}"),
            ("stat/kitchen/POWER", "ON"),
            ("tele/kitchen/STATE", "not JSON"),
            ("tele/kitchen/STATE", r#"{"$reserved":1}"#),
            ("devices/other/telemetry", "1"),
        ];
        for (packet_id, (topic, body)) in (1..).zip(publishes) {
            plug.publish(packet_id, topic, body).await;
        }
        for (packet_id, _) in (1..).zip(publishes) {
            assert_eq!(plug.puback().await, packet_id);
        }
        let expected = [
            r#"SENSOR {"t": 21.50}"#,
            "stat/kitchen/POWER ON",
            "tele/kitchen/STATE not JSON !",
            r#"tele/kitchen/STATE {"$reserved":1} !"#,
            "devices/other/telemetry 1",
        ];
        assert_eq!(stored(&bench, "plug"), expected);
        assert_eq!(reported(&bench, "plug"), r#"{"POWER":"ON"}"#);
        let topic = ("hf-topic".to_owned(), "tele/kitchen/SENSOR".to_owned());
        assert_eq!(bench.fake.rows("plug")[0].telemetry.properties, [topic]);
        assert!(bench.fake.rows("other").is_empty());
    });
}

#[test]
fn only_a_device_with_a_profile_needs_a_second_command_to_connect() {
    with_plug(|bench| async move {
        let _lamp = Client5::connected(&bench, "lamp").await;
        assert_eq!(bench.fake.submitted(), 1);
        let _plug = Client5::connected(&bench, "plug").await;
        assert_eq!(bench.fake.submitted(), 3);
        let (_, ack) = Client5::open(&bench, "lamp", |it| it.last_will = will("tele/a/LWT", "")).await;
        assert_eq!(ack.reason_code, ConnectAckReason::TopicNameInvalid);
        assert_eq!(bench.fake.state("lamp").last_generation, 1, "nothing was taken over");
    });
}

#[test]
fn a_client_without_credentials_learns_nothing_about_the_profile() {
    with_plug(|bench| async move {
        let protect = Command::SetCredentials {
            credentials: Some(Box::new(DeviceCredentials::Authority)),
            condition: Precondition::None,
        };
        bench.fake.operate("plug", protect).unwrap();
        bench.fake.forget_definitions();
        let before = bench.fake.state("plug");
        for last_will in [None, will("tele/a/LWT", "")] {
            let (_, ack) = Client5::open(&bench, "plug", |it| it.last_will = last_will).await;
            assert_eq!(ack.reason_code, ConnectAckReason::NotAuthorized);
        }
        assert_eq!(bench.fake.state("plug"), before);
    });
}

#[test]
fn a_burst_with_qos_0_is_slowed_down_and_not_dropped() {
    with_plug(|bench| async move {
        let mut plug = Client5::connected(&bench, "plug").await;
        let limit = MqttLimits::default().in_flight_max;
        bench.fake.hold();
        for _ in 0..2 * limit {
            plug.publish(0, "state", "1").await;
        }
        eventually("the burst has begun", || bench.fake.held() > 0).await;
        plug.expect_silence().await;
        let mailbox_max = actors::shell::HostLimits::default().mailbox_max;
        assert!(MqttLimits::default().in_flight_max < mailbox_max, "every burst fits");
        bench.fake.release();
        plug.publish_accepted("state", "2").await;
        assert_eq!(bench.fake.rows("plug").len(), 2 * limit + 1);
    });
}

#[test]
fn wills_follow_the_first_match() {
    with_plug(|bench| async move {
        for (topic, body) in [
            ("tele/kitchen/LWT", "Offline"),
            ("discovery/gone", "1"),
            ("tele/kitchen/STATE", r#"{"up":false}"#),
        ] {
            let (plug, ack) = Client5::open(&bench, "plug", |it| it.last_will = will(topic, body)).await;
            assert!(ack.reason_code == ConnectAckReason::Success && ack.retain_available);
            assert_eq!(reported(&bench, "plug"), "{}");
            drop(plug);
            bench.until_offline("plug").await;
        }
        let expected = ["LWT Offline", r#"tele/kitchen/STATE {"up":false}"#];
        assert_eq!(stored(&bench, "plug"), expected);
        assert_eq!(reported(&bench, "plug"), r#"{"up":false}"#);
    });
}

#[test]
fn a_message_waits_for_its_variable_which_outlives_the_session() {
    with_plug(|bench| async move {
        let queue = || bench.fake.state("plug").messages().queue.clone();
        send_named(&bench, "plug", ("POWER", "ON"));
        // More connections than a message has deliveries.
        for generation in 1..=12 {
            let mut plug = Client5::connected(&bench, "plug").await;
            plug.subscribe(&[("#", QoS::AtMostOnce)]).await;
            let is_returned = || queue()[0].generation == generation && queue()[0].deliveries == 0;
            eventually("the message is returned", is_returned).await;
            plug.expect_silence().await;
        }
        let mut plug = Client5::connected(&bench, "plug").await;
        plug.subscribe(&[("#", QoS::AtMostOnce)]).await;
        plug.publish(0, "tele/kitchen/SENSOR", "1").await;
        assert_eq!(plug.downlink().await, "cmnd/kitchen/POWER ON");
        eventually("the message is settled", || queue().is_empty()).await;

        let mut plug = Client5::connected(&bench, "plug").await;
        plug.subscribe(&[("cmnd/+/+", QoS::AtMostOnce)]).await;
        send_named(&bench, "plug", ("POWER", "OFF"));
        assert_eq!(plug.downlink().await, "cmnd/kitchen/POWER OFF");
        eventually("the message is settled", || queue().is_empty()).await;

        let (mut plug, _) = Client5::open(&bench, "plug", |it| it.last_will = will("tele/hall/LWT", "")).await;
        plug.subscribe(&[("cmnd/all/#", QoS::AtMostOnce), ("cmnd/hall/#", QoS::AtMostOnce)])
            .await;
        send_named(&bench, "plug", ("POWER", "TOGGLE"));
        assert_eq!(plug.downlink().await, "cmnd/hall/POWER TOGGLE");
    });
}

#[test]
fn a_message_without_a_subscription_blocks_no_other_and_keeps_its_order() {
    with_plug(|bench| async move {
        let mut plug = Client5::connected(&bench, "plug").await;
        let filters: Vec<String> = (0..300).map(|n| format!("cmnd/kitchen/relay{n}")).collect();
        let filters: Vec<_> = filters.iter().map(|it| (it.as_str(), QoS::AtMostOnce)).collect();
        assert_eq!(plug.subscribe(&filters).await, [SubscribeAckReason::GrantedQos0; 300]);
        for message in [("fan", "1"), ("a+b", "2"), ("fan", "3"), ("relay299", "4")] {
            send_named(&bench, "plug", message);
        }
        assert_eq!(plug.downlink().await, "cmnd/kitchen/relay299 4");
        plug.subscribe(&[("cmnd/kitchen/fan", QoS::AtMostOnce)]).await;
        send_named(&bench, "plug", ("fan", "5"));
        for body in [1, 3, 5] {
            assert_eq!(plug.downlink().await, format!("cmnd/kitchen/fan {body}"));
        }
        let queued = || bench.fake.state("plug").messages().queue.len();
        eventually("no message is left", || queued() == 0).await;
        let state = bench.fake.state("plug");
        let dead = Vec::from_iter(state.messages().dead.iter().map(|it| it.id.to_string()));
        assert_eq!(dead, ["2"], "the message with a wildcard");
    });
}

#[test]
fn devices_with_the_same_topics_do_not_see_each_other() {
    with_plug(|bench| async move {
        register_with_profile(&bench, "twin");
        let mut clients = Vec::new();
        for id in ["plug", "twin"] {
            let mut client = Client5::connected(&bench, id).await;
            client.subscribe(&[("#", QoS::AtMostOnce)]).await;
            client.publish_accepted("tele/kitchen/SENSOR", id).await;
            clients.push(client);
        }
        send_named(&bench, "plug", ("POWER", "ON"));
        assert_eq!(clients[0].downlink().await, "cmnd/kitchen/POWER ON");
        clients[1].expect_silence().await;
        assert_eq!(bench.fake.bodies("twin"), ["twin"]);
    });
}

#[test]
fn twin_and_methods_use_the_topics_of_the_profile() {
    with_plug(|bench| async move {
        let mut plug = Client5::connected(&bench, "plug").await;
        plug.subscribe(&[("#", QoS::AtMostOnce)]).await;
        plug.publish(0, "tele/kitchen/STATE", r#"{"on":true}"#).await;
        plug.publish(0, "twin/get/7", "").await;
        assert_eq!(plug.downlink().await, r#"twin/response/7 {"on":true}"#);
        bench.fake.operate("plug", merge_desired(r#"{"a":1}"#)).unwrap();
        assert_eq!(plug.downlink().await, r#"twin/desired {"changed":true}"#);

        let call = MethodCall {
            gateway: bench.fake.state("plug").connected_via().unwrap(),
            key: key("plug"),
            generation: 1,
            name: "blink".into(),
            payload: "3".into(),
            timeout_ms: 20_000,
            trace: None,
        };
        let (sender, result) = tokio::sync::oneshot::channel();
        let reply = MethodReply::new(move |result| drop(sender.send(result)));
        bench.fake.sink().invoke(call, reply);
        let request = plug.published().await;
        let rid: i32 = request.topic.strip_prefix("rpc/blink/").unwrap().parse().unwrap();
        plug.publish_accepted(&format!("rpc/response/{rid}"), "[1]").await;
        let response = result.await.unwrap().unwrap();
        assert_eq!((response.status, response.payload.as_str()), (200, "[1]"));
    });
}

#[test]
fn changing_or_deleting_a_profile_affects_open_connections() {
    with_plug(|bench| async move {
        let mut plug = Client5::connected(&bench, "plug").await;
        plug.subscribe(&[("set/#", QoS::AtMostOnce)]).await;
        send_named(&bench, "plug", ("POWER", "ON"));
        put_profile(&bench, "unmatched = \"reject\"\n[messages]\ntopic = \"set/{name}\"");
        assert_eq!(plug.downlink().await, "set/POWER ON");
        plug.publish(1, "tele/kitchen/SENSOR", "1").await;
        assert_eq!(plug.puback().await.reason_code, PublishAckReason::TopicNameInvalid);
        assert!(bench.fake.state("plug").rejections.is_some());

        bench.fake.forget_definitions();
        let reason = plug.disconnect_reason().await;
        assert_eq!(reason, DisconnectReasonCode::AdministrativeAction);
        let (_, ack) = Client5::open(&bench, "plug", |_| {}).await;
        assert_eq!(ack.reason_code, ConnectAckReason::ServerUnavailable);
    });
}
