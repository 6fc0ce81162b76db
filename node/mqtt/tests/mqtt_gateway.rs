#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // tests run in real time
//! Tests connections of gateway devices against in-memory device actors with fault injection.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::mqtt_support::fake::CommandFault;
use crate::mqtt_support::{
    child_of_hub, eventually, merge_desired, opened_at, subscribe5, with_gateway, Client3, Client5, GatewayFixture,
};
use actors::device::{CloudToDeviceMessage, Command, Precondition, RegistrationStatus};
use actors::id::GatewayId;
use node_mqtt::MqttLimits;
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::{Packet, PublishAck, PublishAckReason, SubscribeAckReason};

/// Registers children of `hub`.
fn register(bench: &GatewayFixture, children: &[&str]) {
    for child in children {
        child_of_hub(bench, child, RegistrationStatus::Enabled);
    }
}

fn telemetry(child: &str) -> String {
    format!("devices/{child}/telemetry")
}

#[test]
fn pubacks_keep_publish_order_across_children() {
    with_gateway(MqttLimits::default(), |bench| async move {
        register(&bench, &["a", "b"]);
        let mut hub = Client5::connected(&bench, "hub").await;
        bench.fake.hold();
        for (packet_id, owner) in [(1, "a"), (2, "b"), (3, "hub"), (4, "a")] {
            hub.publish(packet_id, &telemetry(owner), "x").await;
        }
        eventually("all publishes have reached their devices", || bench.fake.held() == 4).await;
        // Releases the newest first.
        bench.fake.release();
        for packet_id in 1..=4 {
            hub.expect_accepted(packet_id).await;
        }
        assert_eq!(bench.fake.bodies("a"), ["x", "x"]);
        assert_eq!(bench.fake.bodies("hub"), ["x"]);
    });
}

#[test]
fn children_retry_independently_without_duplicates() {
    with_gateway(MqttLimits::default(), |bench| async move {
        register(&bench, &["a", "b", "c"]);
        let mut hub = Client3::connected(&bench, "hub").await;
        bench.fake.fail_next_open([
            CommandFault::NotLeader,
            CommandFault::UnknownCommitted,
            CommandFault::UnknownLost,
            CommandFault::None,
        ]);
        use CommandFault::{None, NotLeader, Overloaded, UnknownCommitted, UnknownLost};
        bench.fake.fail_next([
            None,
            UnknownCommitted,
            NotLeader,
            None,
            UnknownLost,
            Overloaded,
            UnknownCommitted,
        ]);
        let children = ["a", "b", "c"];
        for n in 0..30u16 {
            let child = children[usize::from(n) % 3];
            hub.publish(n + 1, &telemetry(child), &n.to_string()).await;
        }
        for n in 0..30 {
            assert_eq!(hub.puback().await, n + 1);
        }
        for (at, child) in children.iter().enumerate() {
            let expected: Vec<String> = (at..30).step_by(3).map(|n| n.to_string()).collect();
            assert_eq!(bench.fake.bodies(child), expected, "{child}");
        }
    });
}

#[test]
fn in_flight_publishes_are_stored_once_after_takeover() {
    let limits = MqttLimits {
        retry_min: Duration::from_secs(5),
        retry_max: Duration::from_secs(5),
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        register(&bench, &["a"]);
        let mut hub = Client5::connected(&bench, "hub").await;
        hub.publish(1, &telemetry("a"), "1").await;
        hub.puback().await;
        bench
            .fake
            .fail_next([CommandFault::UnknownCommitted, CommandFault::UnknownLost]);
        hub.publish(2, &telemetry("a"), "2").await;
        hub.publish(3, &telemetry("a"), "3").await;
        eventually("one publish is stored but not acknowledged", || {
            bench.fake.bodies("a").len() == 2
        })
        .await;
        let own = opened_at(GatewayId { node: 9, boot: 9 });
        bench.fake.operate("a", own).unwrap();
        for packet_id in [2, 3] {
            hub.expect_accepted(packet_id).await;
        }
        assert_eq!(bench.fake.bodies("a"), ["1", "2", "3"]);
    });
}

#[test]
fn rejected_children_do_not_affect_others() {
    let limits = MqttLimits {
        children_max: 2,
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        register(&bench, &["a", "b", "c"]);
        let mut hub = Client5::connected(&bench, "hub").await;
        let expected = [
            ("a", PublishAckReason::Success),
            ("stranger", PublishAckReason::NotAuthorized),
            ("b", PublishAckReason::Success),
            ("a", PublishAckReason::Success),
        ];
        for (at, (child, reason)) in expected.into_iter().enumerate() {
            hub.publish(at as u16 + 1, &telemetry(child), "x").await;
            assert_eq!(hub.puback().await.reason_code, reason, "{child}");
        }
        let unassign = Command::PatchDevice {
            status: None,
            condition: Precondition::None,
            gateway: Some(None),
            credentials: None,
        };
        bench.fake.operate("a", unassign).unwrap();
        assert!(bench.fake.state("a").connected_via().is_none());
        hub.publish(9, &telemetry("a"), "y").await;
        assert_eq!(hub.puback().await.reason_code, PublishAckReason::NotAuthorized);
        assert_eq!(bench.fake.bodies("a"), ["x", "x"]);
        // The limit is two children, and a child with a subscription keeps its slot.
        for (child, reason) in [
            ("b", SubscribeAckReason::GrantedQos1),
            ("c", SubscribeAckReason::GrantedQos1),
            ("a", SubscribeAckReason::QuotaExceeded),
        ] {
            let filter = format!("devices/{child}/#");
            assert_eq!(hub.subscribe(&[(&filter, QoS::AtLeastOnce)]).await, [reason], "{child}");
        }
        hub.publish(10, &telemetry("a"), "y").await;
        assert_eq!(hub.puback().await.reason_code, PublishAckReason::QuotaExceeded);
    });
}

#[test]
fn one_suback_covers_all_devices() {
    with_gateway(MqttLimits::default(), |bench| async move {
        register(&bench, &["a", "b"]);
        let mut hub = Client5::connected(&bench, "hub").await;
        let granted = hub
            .subscribe(&[
                ("devices/a/twin/desired", QoS::AtLeastOnce),
                ("devices/hub/#", QoS::AtMostOnce),
                ("devices/stranger/#", QoS::AtLeastOnce),
                ("devices/b/+/desired", QoS::AtMostOnce),
                ("devices/+/twin/desired", QoS::AtLeastOnce),
                ("devices/a/x#", QoS::AtLeastOnce),
            ])
            .await;
        use SubscribeAckReason::{GrantedQos0, GrantedQos1, NotAuthorized, TopicFilterInvalid};
        let expected = [
            GrantedQos1,
            GrantedQos0,
            NotAuthorized,
            GrantedQos0,
            NotAuthorized,
            TopicFilterInvalid,
        ];
        assert_eq!(granted, expected);
        for child in ["a", "b", "hub"] {
            bench.fake.operate(child, merge_desired(r#"{"on":true}"#)).unwrap();
            let publish = hub.published().await;
            assert_eq!(publish.topic, format!("devices/{child}/twin/desired"));
            assert_eq!(publish.qos == QoS::AtLeastOnce, child == "a");
        }
    });
}

fn stored_filters(bench: &GatewayFixture, id: &str) -> Vec<String> {
    let session = bench.fake.state(id).session;
    let stored_filters = session.iter().flat_map(|session| &session.subscriptions);
    stored_filters.map(|subscription| subscription.filter.clone()).collect()
}

/// Rejected filters are stored in no session. For a child whose filter was accepted, the gateway's session stores one
/// marker.
#[test]
fn rejected_filters_are_not_stored() {
    with_gateway(MqttLimits::default(), |bench| async move {
        register(&bench, &["a"]);
        let mut hub = Client5::connected(&bench, "hub").await;
        let foreign = [("devices/stranger/#", QoS::AtLeastOnce)];
        assert_eq!(hub.subscribe(&foreign).await, [SubscribeAckReason::NotAuthorized]);
        assert_eq!(stored_filters(&bench, "hub"), [""; 0]);
        let filters = [
            ("devices/stranger/#", QoS::AtLeastOnce),
            ("devices/a/#", QoS::AtLeastOnce),
            ("devices/hub/#", QoS::AtMostOnce),
        ];
        for _ in 0..2 {
            let granted = hub.subscribe(&filters).await;
            use SubscribeAckReason::{GrantedQos0, GrantedQos1, NotAuthorized};
            assert_eq!(granted, [NotAuthorized, GrantedQos1, GrantedQos0]);
            let mut own = stored_filters(&bench, "hub");
            own.sort();
            assert_eq!(own, ["devices/a/", "devices/hub/#"]);
        }
        assert_eq!(stored_filters(&bench, "a"), ["devices/a/#"]);
        assert_eq!(stored_filters(&bench, "stranger"), [""; 0]);
    });
}

/// A child that was unassigned while its gateway was offline is dropped when the gateway reconnects.
#[test]
fn marker_of_unassigned_child_is_dropped() {
    with_gateway(MqttLimits::default(), |bench| async move {
        register(&bench, &["a", "b"]);
        let persistent = |c: &mut rmqtt_codec::v5::Connect| {
            c.clean_start = false;
            c.session_expiry_interval_secs = 600;
        };
        let (mut hub, _) = Client5::open(&bench, "hub", persistent).await;
        for filter in ["devices/a/#", "devices/b/#"] {
            hub.subscribe(&[(filter, QoS::AtLeastOnce)]).await;
        }
        drop(hub);
        bench.until_offline("hub").await;
        let unassign = Command::PatchDevice {
            status: None,
            condition: Precondition::None,
            gateway: Some(None),
            credentials: None,
        };
        bench.fake.operate("a", unassign).unwrap();
        let (_hub, _) = Client5::open(&bench, "hub", persistent).await;
        eventually("only the remaining child has a marker", || {
            stored_filters(&bench, "hub") == ["devices/b/"]
        })
        .await;
        eventually("the child is online again", || {
            bench.fake.state("b").connected_via().is_some()
        })
        .await;
    });
}

fn queue(bench: &GatewayFixture, child: &str, id: &str) {
    let message = CloudToDeviceMessage {
        id: id.to_owned(),
        body: id.as_bytes().to_vec(),
        ..CloudToDeviceMessage::default()
    };
    let message = Box::new(message);
    let queue = Command::EnqueueMessage {
        message,
        ttl_secs: None,
    };
    bench.fake.operate(child, queue).unwrap();
}

fn queued(bench: &GatewayFixture, child: &str) -> usize {
    bench.fake.state(child).messages().queue.len()
}

async fn acknowledge(hub: &mut Client5, publish: &Publish) {
    let ack = PublishAck {
        packet_id: publish.packet_id.unwrap(),
        reason_code: PublishAckReason::Success,
        properties: Vec::new(),
        reason_string: None,
    };
    hub.send(Packet::PublishAck(ack)).await;
}

/// Children share the connection's window. Each child's messages arrive in order, and no child is starved.
#[test]
fn child_messages_arrive_in_order_within_window() {
    with_gateway(MqttLimits::default(), |bench| async move {
        register(&bench, &["a", "b", "c"]);
        for child in ["a", "b", "c"] {
            for n in 0..10 {
                queue(&bench, child, &format!("m-{n}"));
            }
        }
        let (mut hub, _) = Client5::open(&bench, "hub", |c| c.receive_max = 3.try_into().ok()).await;
        for child in ["a", "b", "c"] {
            let filter = format!("devices/{child}/messages/+");
            hub.send(subscribe(&filter)).await;
        }
        let mut next = BTreeMap::from([("a", 0), ("b", 0), ("c", 0)]);
        let mut open = Vec::new();
        let mut subacks = 0;
        while subacks < 3 || next.values().any(|n| *n < 10) {
            match hub.next().await.unwrap() {
                Packet::SubscribeAck(_) => subacks += 1,
                Packet::Publish(publish) => {
                    let topic = publish.topic.to_string();
                    let (child, next) = next
                        .iter_mut()
                        .find(|(child, _)| topic.starts_with(&format!("devices/{child}/")))
                        .unwrap();
                    assert_eq!(topic, format!("devices/{child}/messages/m-{next}"));
                    assert!(!publish.dup);
                    *next += 1;
                    open.push(publish);
                }
                other => panic!("{other:?}"),
            }
            assert!(open.len() <= 3, "the window is 3");
            let ids: BTreeSet<_> = open.iter().map(|publish| publish.packet_id).collect();
            assert_eq!(ids.len(), open.len(), "children have colliding packet ids");
            if open.len() == 3 {
                // Acknowledge the newest first: each PUBACK settles its own message.
                let newest = open.pop().unwrap();
                acknowledge(&mut hub, &newest).await;
            }
        }
        for publish in open {
            acknowledge(&mut hub, &publish).await;
        }
        eventually("all are settled", || {
            ["a", "b", "c"].iter().all(|child| queued(&bench, child) == 0)
        })
        .await;
        let feedback = |child| bench.fake.state(child).messages().last_feedback;
        assert_eq!(["a", "b", "c"].map(feedback), [10, 10, 10]);
    });
}

fn subscribe(filter: &str) -> Packet {
    subscribe5(9, &[(filter, QoS::AtLeastOnce)])
}

/// A child that connects directly receives its own messages. After it disconnects, they go through the gateway again,
/// including unacknowledged ones.
#[test]
fn messages_follow_the_session() {
    let limits = MqttLimits {
        child_check_interval: Duration::from_millis(50),
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        register(&bench, &["a"]);
        let mut hub = Client5::connected(&bench, "hub").await;
        hub.subscribe(&[("devices/a/messages/+", QoS::AtLeastOnce)]).await;
        queue(&bench, "a", "first");
        let first = hub.published().await;
        assert_eq!(first.topic, "devices/a/messages/first");
        acknowledge(&mut hub, &first).await;
        eventually("the message is settled", || queued(&bench, "a") == 0).await;

        let mut child = Client5::connected(&bench, "a").await;
        child.subscribe(&[("devices/a/messages/+", QoS::AtLeastOnce)]).await;
        for id in ["second", "third"] {
            queue(&bench, "a", id);
        }
        let second = child.published().await;
        assert_eq!(second.topic, "devices/a/messages/second");
        assert_eq!(child.published().await.topic, "devices/a/messages/third");
        acknowledge(&mut child, &second).await;
        eventually("the message is settled", || queued(&bench, "a") == 1).await;
        hub.send(Packet::PingRequest).await;
        let pong = hub.next().await;
        assert!(
            matches!(pong, Some(Packet::PingResponse)),
            "no message goes to both connections: {pong:?}"
        );
        drop(child);
        let third = hub.published().await;
        assert_eq!(third.topic, "devices/a/messages/third");
        acknowledge(&mut hub, &third).await;
        eventually("the message is settled", || queued(&bench, "a") == 0).await;
    });
}

/// Lost fetches and settlements only cause delay. A message is redelivered only to the next connection.
#[test]
fn child_messages_survive_lost_requests() {
    with_gateway(MqttLimits::default(), |bench| async move {
        register(&bench, &["a"]);
        let persistent = |c: &mut rmqtt_codec::v5::Connect| {
            c.clean_start = false;
            c.session_expiry_interval_secs = 600;
        };
        let (mut hub, _) = Client5::open(&bench, "hub", persistent).await;
        hub.subscribe(&[("devices/a/#", QoS::AtLeastOnce)]).await;
        bench
            .fake
            .fail_next_take([CommandFault::UnknownCommitted, CommandFault::UnknownLost]);
        queue(&bench, "a", "first");
        assert_eq!(hub.published().await.topic, "devices/a/messages/first");
        let deliveries = || bench.fake.state("a").messages().queue[0].deliveries;
        assert_eq!(deliveries(), 1);
        // Disconnect without acknowledging anything.
        drop(hub);
        bench.until_offline("a").await;
        let (mut hub, _) = Client5::open(&bench, "hub", persistent).await;
        let again = hub.published().await;
        assert_eq!(again.topic, "devices/a/messages/first");
        assert_eq!(deliveries(), 2);
        acknowledge(&mut hub, &again).await;
        eventually("the message is settled", || queued(&bench, "a") == 0).await;
    });
}

/// Also holds if the gateway drops the connection without DISCONNECT.
#[test]
fn children_go_offline_with_their_gateway() {
    with_gateway(MqttLimits::default(), |bench| async move {
        register(&bench, &["a", "b"]);
        let mut hub = Client5::connected(&bench, "hub").await;
        for (packet_id, child) in [(1, "a"), (2, "b")] {
            hub.publish(packet_id, &telemetry(child), "x").await;
            hub.puback().await;
            assert!(bench.fake.state(child).connected_via().is_some());
        }
        drop(hub);
        eventually("all are offline", || {
            ["hub", "a", "b"]
                .iter()
                .all(|id| bench.fake.state(id).connected_via().is_none())
        })
        .await;
        eventually("no connections or pending closes remain", || {
            bench.gateway.connections() == 0 && bench.gateway.closes_pending() == 0
        })
        .await;
    });
}
