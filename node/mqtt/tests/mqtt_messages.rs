//! Messages of the queue at one gateway, when notes and answers get lost on the way.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, clippy::disallowed_types)]

use crate::mqtt_support::{eventually, with_gateway, Client5, CommandFault, GatewayFixture};
use actors::device::{CloudToDeviceMessage, Command, DeliveryOutcome};
use node_mqtt::MqttLimits;
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5;

const FILTER: &str = "devices/lamp/messages/+";

fn message(id: &str) -> Command {
    Command::EnqueueMessage {
        message: Box::new(CloudToDeviceMessage {
            id: id.to_owned(),
            body: id.as_bytes().to_vec(),
            ..CloudToDeviceMessage::default()
        }),
        ttl_secs: None,
    }
}

async fn subscribed(bench: &GatewayFixture) -> Client5 {
    let mut lamp = Client5::connected(bench, "lamp").await;
    lamp.subscribe(&[(FILTER, QoS::AtLeastOnce)]).await;
    lamp
}

async fn expect_message(lamp: &mut Client5, id: &str) -> Box<Publish> {
    let publish = lamp.published().await;
    assert_eq!(&*publish.topic, format!("devices/lamp/messages/{id}"));
    publish
}

async fn acknowledge(lamp: &mut Client5, publish: &Publish, reason_code: v5::PublishAckReason) {
    lamp.send(v5::Packet::PublishAck(v5::PublishAck {
        packet_id: publish.packet_id.unwrap(),
        reason_code,
        properties: Vec::new(),
        reason_string: None,
    }))
    .await;
}

fn queue_len(bench: &GatewayFixture) -> usize {
    bench.fake.state("lamp").messages().queue.len()
}

/// A device without messages costs no question, whatever it subscribes to.
#[test]
fn empty_queue_is_not_fetched() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = subscribed(&bench).await;
        bench.fake.operate("lamp", message("a")).unwrap();
        let a = expect_message(&mut lamp, "a").await;
        acknowledge(&mut lamp, &a, v5::PublishAckReason::Success).await;
        eventually("it is settled", || queue_len(&bench) == 0).await;
        assert_eq!(bench.fake.takes(), 0, "it came with the news of it");
    });
}

/// The news of the first was lost: the second is not sent before it.
#[test]
fn lost_downlink_preserves_order() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = subscribed(&bench).await;
        bench.fake.operate_silently("lamp", message("a"));
        bench.fake.operate("lamp", message("b")).unwrap();
        for id in ["a", "b"] {
            let publish = expect_message(&mut lamp, id).await;
            assert!(!publish.dup);
            acknowledge(&mut lamp, &publish, v5::PublishAckReason::Success).await;
        }
        eventually("both are settled", || queue_len(&bench) == 0).await;
    });
}

/// The device wants it already, and its connection does not know that yet: it is not passed over.
#[test]
fn message_queued_before_suback_is_sent_first() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        bench.fake.hold();
        lamp.send_subscribe(&[(FILTER, QoS::AtLeastOnce)]).await;
        eventually("it is subscribed", || bench.fake.held() == 1).await;
        bench.fake.operate("lamp", message("a")).unwrap();
        lamp.send(v5::Packet::PingRequest).await;
        assert!(matches!(lamp.next().await, Some(v5::Packet::PingResponse)));
        bench.fake.release();
        assert!(matches!(lamp.next().await, Some(v5::Packet::SubscribeAck(_))));
        bench.fake.operate("lamp", message("b")).unwrap();
        for id in ["a", "b"] {
            expect_message(&mut lamp, id).await;
        }
    });
}

/// One that the client does not want lies before it, so that it has to be asked for; and the last answer,
/// which knew nothing of it, comes after the news.
#[test]
fn message_queued_during_fetch_is_fetched() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        lamp.subscribe(&[("devices/lamp/messages/wanted", QoS::AtLeastOnce)])
            .await;
        bench.fake.hold();
        bench.fake.operate("lamp", message("other")).unwrap();
        eventually("it is asked for", || bench.fake.takes() == 1).await;
        bench.fake.operate("lamp", message("wanted")).unwrap();
        lamp.send(v5::Packet::PingRequest).await;
        assert!(matches!(lamp.next().await, Some(v5::Packet::PingResponse)));
        bench.fake.release();
        expect_message(&mut lamp, "wanted").await;
    });
}

/// A new leader tells how much waits, in case its predecessor's notes were lost.
#[test]
fn new_leader_recovers_lost_downlink() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = subscribed(&bench).await;
        bench.fake.operate_silently("lamp", message("a"));
        bench.fake.change_leader();
        expect_message(&mut lamp, "a").await;
    });
}

/// The leader says again what is due when nothing else happens.
#[test]
fn fetch_is_retried_after_lost_response() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let lamp = Client5::connected(&bench, "lamp").await;
        drop(lamp);
        eventually("it is gone", || bench.fake.state("lamp").connected_via().is_none()).await;
        bench.fake.operate("lamp", message("a")).unwrap();
        bench
            .fake
            .fail_next_take([CommandFault::UnknownLost, CommandFault::UnknownCommitted]);
        let mut lamp = subscribed(&bench).await;
        let a = expect_message(&mut lamp, "a").await;
        let deliveries = || bench.fake.state("lamp").messages().queue[0].deliveries;
        assert_eq!(
            (deliveries(), bench.fake.takes()),
            (1, 3),
            "handed over once, whatever was lost"
        );
        acknowledge(&mut lamp, &a, v5::PublishAckReason::ImplementationSpecificError).await;
        let reason = || {
            bench
                .fake
                .state("lamp")
                .messages()
                .dead
                .first()
                .map(|letter| letter.reason)
        };
        eventually("it is dead", || reason() == Some(DeliveryOutcome::Rejected)).await;
    });
}

/// The window is shared with what else goes down, and freed by PUBACK.
#[test]
fn delivery_respects_receive_maximum() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let (mut lamp, _) = Client5::open(&bench, "lamp", |connect| {
            connect.receive_max = std::num::NonZeroU16::new(2);
        })
        .await;
        lamp.subscribe(&[(FILTER, QoS::AtLeastOnce)]).await;
        for id in ["a", "b", "c"] {
            bench.fake.operate("lamp", message(id)).unwrap();
        }
        let a = expect_message(&mut lamp, "a").await;
        let b = expect_message(&mut lamp, "b").await;
        assert_ne!(a.packet_id, b.packet_id);
        lamp.send(v5::Packet::PingRequest).await;
        assert!(matches!(lamp.next().await, Some(v5::Packet::PingResponse)));
        acknowledge(&mut lamp, &b, v5::PublishAckReason::Success).await;
        expect_message(&mut lamp, "c").await;
    });
}

/// What the client has acknowledged may have left the queue before the next question: that hides
/// nothing of what still waits there.
#[test]
fn long_queue_is_sent_completely() {
    with_gateway(MqttLimits::default(), |bench| async move {
        drop(Client5::connected(&bench, "lamp").await);
        eventually("it is gone", || bench.fake.state("lamp").connected_via().is_none()).await;
        for n in 0..18 {
            bench.fake.operate("lamp", message(&format!("m{n}"))).unwrap();
        }
        let (mut lamp, _) = Client5::open(&bench, "lamp", |connect| {
            connect.receive_max = std::num::NonZeroU16::new(16);
        })
        .await;
        lamp.subscribe(&[(FILTER, QoS::AtLeastOnce)]).await;
        let mut sent = Vec::new();
        for n in 0..18 {
            if n >= 16 {
                acknowledge(&mut lamp, &sent[n - 16], v5::PublishAckReason::Success).await;
            }
            sent.push(*expect_message(&mut lamp, &format!("m{n}")).await);
        }
    });
}
