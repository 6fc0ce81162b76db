//! Tests delivery of queued cloud-to-device messages when downlinks and responses are lost.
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

/// An empty queue is never fetched, regardless of subscriptions.
#[test]
fn empty_queue_is_not_fetched() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = subscribed(&bench).await;
        bench.fake.operate("lamp", message("a")).unwrap();
        let a = expect_message(&mut lamp, "a").await;
        acknowledge(&mut lamp, &a, v5::PublishAckReason::Success).await;
        eventually("the message is settled", || queue_len(&bench) == 0).await;
        assert_eq!(bench.fake.takes(), 0, "the message arrived with its downlink");
    });
}

/// If the downlink for the first message is lost, the second is not sent ahead of it.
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

/// A message is not skipped if the subscription is committed but the connection has not yet seen the result.
#[test]
fn message_queued_before_suback_is_sent_first() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        bench.fake.hold();
        lamp.send_subscribe(&[(FILTER, QoS::AtLeastOnce)]).await;
        eventually("the subscription is submitted", || bench.fake.held() == 1).await;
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

/// An unsubscribed message ahead of it forces a fetch. The response to the earlier fetch, which does not include the
/// new message, arrives after its downlink.
#[test]
fn message_queued_during_fetch_is_fetched() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = Client5::connected(&bench, "lamp").await;
        lamp.subscribe(&[("devices/lamp/messages/wanted", QoS::AtLeastOnce)])
            .await;
        bench.fake.hold();
        bench.fake.operate("lamp", message("other")).unwrap();
        eventually("the queue is fetched", || bench.fake.takes() == 1).await;
        bench.fake.operate("lamp", message("wanted")).unwrap();
        lamp.send(v5::Packet::PingRequest).await;
        assert!(matches!(lamp.next().await, Some(v5::Packet::PingResponse)));
        bench.fake.release();
        expect_message(&mut lamp, "wanted").await;
    });
}

/// A new leader announces queued messages, in case the previous leader's downlinks were lost.
#[test]
fn new_leader_recovers_lost_downlink() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut lamp = subscribed(&bench).await;
        bench.fake.operate_silently("lamp", message("a"));
        bench.fake.change_leader();
        expect_message(&mut lamp, "a").await;
    });
}

/// A fetch that fails is retried without counting another delivery.
#[test]
fn fetch_is_retried_after_lost_response() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let lamp = Client5::connected(&bench, "lamp").await;
        drop(lamp);
        bench.until_offline("lamp").await;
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
            "delivered once despite the lost requests"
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
        eventually("the message is dead-lettered", || {
            reason() == Some(DeliveryOutcome::Rejected)
        })
        .await;
    });
}

/// The window is shared with other downlinks and freed by PUBACK.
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

/// Acknowledged messages may leave the queue before the next fetch; the remaining ones must still be sent.
#[test]
fn long_queue_is_sent_completely() {
    with_gateway(MqttLimits::default(), |bench| async move {
        drop(Client5::connected(&bench, "lamp").await);
        bench.until_offline("lamp").await;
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
