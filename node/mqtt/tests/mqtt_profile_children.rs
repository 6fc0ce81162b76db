#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // tests run in real time
//! Tests the children of a gateway device that has a profile.

use actors::device::{Command, Precondition, RegistrationStatus};
use node_mqtt::MqttLimits;
use rmqtt_codec::types::QoS;

use crate::mqtt_support::profiles::{put_profile, register_with_profile, reported, send_named, stored};
use crate::mqtt_support::{
    child_of_hub, eventually, merge_desired, with_gateway, Client5, CommandFault, GatewayFixture,
};

const BRIDGE: &str = r#"
children = "register"

[[publish]]
topic = "z/{child}/availability"
to = "presence"

[[publish]]
topic = "z/{child}/state"
to = "reported"

[[publish]]
topic = "z/{child}"
to = "telemetry"

[messages]
topic = "z/{child}/{name}"

[desired]
topic = "z/{child}/set"
"#;

fn with_hub<F: std::future::Future<Output = ()>>(children_max: usize, test: impl FnOnce(GatewayFixture) -> F) {
    let limits = MqttLimits {
        children_max,
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| {
        put_profile(&bench, BRIDGE);
        register_with_profile(&bench, "hub");
        test(bench)
    });
}

fn is_online(bench: &GatewayFixture, id: &str) -> bool {
    bench.fake.state(id).connected_via().is_some()
}

async fn subscribed_hub(bench: &GatewayFixture) -> Client5 {
    let mut hub = Client5::connected(bench, "hub").await;
    hub.subscribe(&[("z/#", QoS::AtMostOnce)]).await;
    hub
}

#[test]
fn new_children_are_registered_in_order_even_beyond_the_channel_limit() {
    with_hub(2, |bench| async move {
        let mut hub = Client5::connected(&bench, "hub").await;
        bench.fake.fail_next_open([CommandFault::UnknownCommitted]);
        let (names, ids) = (["a", "b", "Hall lamp"], ["a", "b", "Hall%20lamp"]);
        for n in 0..30u16 {
            let topic = format!("z/{}", names[usize::from(n) % 3]);
            hub.publish(n + 1, &topic, &n.to_string()).await;
        }
        for n in 0..30 {
            hub.expect_accepted(n + 1).await;
        }
        for (at, id) in ids.into_iter().enumerate() {
            let expected: Vec<String> = (at..30).step_by(3).map(|n| n.to_string()).collect();
            assert_eq!(bench.fake.bodies(id), expected, "{id}");
            let gateway = bench.fake.state(id).registration.unwrap().gateway;
            assert_eq!(gateway.unwrap().as_str(), "hub");
        }
    });
}

#[test]
fn an_existing_device_is_never_taken_over() {
    with_hub(10, |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        let before = bench.fake.state("lamp");
        let mut hub = subscribed_hub(&bench).await;
        for (topic, body) in [
            ("z/lamp", "1"),
            ("z/lamp/availability", "offline"),
            ("z/lamp/availability", "online"),
        ] {
            hub.publish_accepted(topic, body).await;
        }
        assert_eq!(bench.fake.state("lamp"), before);
        assert_eq!(bench.fake.bodies("hub.lamp"), ["1"]);
        assert!(is_online(&bench, "hub.lamp") && stored(&bench, "hub").is_empty());
        send_named(&bench, "hub.lamp", ("set", "2"));
        assert_eq!(hub.downlink().await, "z/lamp/set 2");
        lamp.expect_silence().await;
    });
}

#[test]
fn names_that_resemble_other_ids_have_their_own_children() {
    with_hub(10, |bench| async move {
        bench.fake.operate("a", Command::register()).unwrap();
        let mut hub = subscribed_hub(&bench).await;
        for (name, id) in [("a", "hub.a"), ("hub.a", "hub.hub.a"), ("hub", "hub.hub")] {
            hub.publish_accepted(&format!("z/{name}"), name).await;
            assert_eq!(bench.fake.bodies(id), [name]);
            send_named(&bench, id, ("set", "1"));
            assert_eq!(hub.downlink().await, format!("z/{name}/set 1"));
        }
    });
}

#[test]
fn a_child_that_an_edge_replaces_loses_no_reading_and_no_command() {
    with_hub(10, |bench| async move {
        let mut hub = subscribed_hub(&bench).await;
        for name in ["busy", "quiet"] {
            hub.publish_accepted(&format!("z/{name}"), "1").await;
            child_of_hub(&bench, &format!("hub.{name}"), RegistrationStatus::Enabled);
        }
        let condition = Precondition::None;
        // The connection learns of it only from the response to its next publish.
        bench.fake.operate_silently("busy", Command::DeleteDevice { condition });
        for body in ["2", "3"] {
            hub.publish_accepted("z/busy", body).await;
        }
        assert_eq!(bench.fake.bodies("hub.busy"), ["2", "3"]);
        bench
            .fake
            .operate("quiet", Command::DeleteDevice { condition })
            .unwrap();
        send_named(&bench, "hub.quiet", ("set", "4"));
        assert_eq!(hub.downlink().await, "z/quiet/set 4");
    });
}

#[test]
fn a_patch_that_overflows_the_twin_is_stored_once_as_telemetry() {
    with_hub(10, |bench| async move {
        put_profile(
            &bench,
            &format!("{BRIDGE}\n[[publish]]\ntopic = \"state\"\nto = \"reported\"\n"),
        );
        let mut hub = Client5::connected(&bench, "hub").await;
        let patch = |key: &str| format!(r#"{{"{key}":"{}"}}"#, "x".repeat(20_000));
        for (topic, id) in [("state", "hub"), ("z/a/state", "a")] {
            hub.publish_accepted(topic, &patch("first")).await;
            bench
                .fake
                .fail_next([CommandFault::UnknownCommitted, CommandFault::UnknownCommitted]);
            hub.publish_accepted(topic, &patch("second")).await;
            assert_eq!(stored(&bench, id), [format!("{topic} {} !", patch("second"))]);
            assert_eq!(reported(&bench, id), patch("first"));
        }
        assert!(bench.fake.state("hub").rejections.is_none());
    });
}

#[test]
fn a_deleted_child_returns_unless_the_quota_leaves_its_message_to_the_gateway() {
    with_hub(10, |bench| async move {
        let mut hub = Client5::connected(&bench, "hub").await;
        hub.publish_accepted("z/a", "1").await;
        let condition = Precondition::None;
        bench.fake.operate("a", Command::DeleteDevice { condition }).unwrap();
        hub.expect_silence().await;
        hub.publish_accepted("z/a", "2").await;
        bench.fake.set_tenant_full();
        hub.publish_accepted("z/b", "3").await;
        hub.publish_accepted("z/a", "4").await;
        assert_eq!(bench.fake.bodies("a"), ["1", "2", "4"]);
        assert_eq!(stored(&bench, "hub"), ["z/b 3 !"]);
        assert!(bench.fake.state("b").registration.is_none());
    });
}

#[test]
fn one_subscription_serves_all_children_even_before_they_publish() {
    with_hub(10, |bench| async move {
        child_of_hub(&bench, "quiet", RegistrationStatus::Enabled);
        child_of_hub(&bench, "direct", RegistrationStatus::Enabled);
        let mut direct = Client5::connected(&bench, "direct").await;
        send_named(&bench, "quiet", ("set", "1"));
        let mut hub = subscribed_hub(&bench).await;
        assert_eq!(hub.downlink().await, "z/quiet/set 1");
        hub.publish_accepted("z/Hall lamp", "{}").await;
        for body in ["2", "3"] {
            send_named(&bench, "Hall%20lamp", ("set", body));
            assert_eq!(hub.downlink().await, format!("z/Hall lamp/set {body}"));
        }
        bench.fake.operate("quiet", merge_desired(r#"{"a":1}"#)).unwrap();
        assert_eq!(hub.downlink().await, r#"z/quiet/set {"changed":true}"#);
        direct.expect_silence().await;
    });
}

#[test]
fn an_offline_child_stays_offline_through_a_reconnect_and_keeps_its_messages() {
    with_hub(10, |bench| async move {
        let mut hub = subscribed_hub(&bench).await;
        hub.publish_accepted("z/b/availability", "online").await;
        assert!(is_online(&bench, "b"));
        hub.publish(0, "z/a", "last").await;
        hub.publish_accepted("z/a/availability", "offline").await;
        assert!(!is_online(&bench, "a"));
        assert_eq!(bench.fake.bodies("a"), ["last"]);
        send_named(&bench, "a", ("set", "1"));
        drop(hub);
        bench.until_offline("b").await;

        let mut hub = subscribed_hub(&bench).await;
        eventually("b is back", || is_online(&bench, "b")).await;
        hub.expect_silence().await;
        assert!(!is_online(&bench, "a"));
        hub.publish(0, "z/a/availability", "online").await;
        assert_eq!(hub.downlink().await, "z/a/set 1");
    });
}
