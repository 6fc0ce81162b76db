//! Tests delivery guarantees when devices disconnect while the cluster fails commands in every possible way.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, clippy::disallowed_types)]

use crate::mqtt_support::{eventually, publish5, with_gateway, Client5, CommandFault, GatewayFixture};
use node_mqtt::MqttLimits;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use rmqtt_codec::v5;

const WINDOW: usize = 16;

fn any_fault(random: &mut SmallRng) -> CommandFault {
    match random.random_range(0..12) {
        0 => CommandFault::NotLeader,
        1 => CommandFault::Overloaded,
        2 => CommandFault::UnknownLost,
        3 => CommandFault::UnknownCommitted,
        _ => CommandFault::None,
    }
}

async fn reconnect(bench: &GatewayFixture, id: &str) -> Client5 {
    let (client, ack) = Client5::open(bench, id, |connect| {
        connect.clean_start = false;
        connect.session_expiry_interval_secs = 1000;
    })
    .await;
    assert_eq!(ack.reason_code, v5::ConnectAckReason::Success);
    client
}

fn message(id: &str, n: usize, dup: bool) -> v5::Packet {
    let packet_id = u16::try_from(n % 500).unwrap() + 1;
    let v5::Packet::Publish(mut publish) = publish5(packet_id, &format!("devices/{id}/telemetry"), &n.to_string())
    else {
        unreachable!()
    };
    publish.dup = dup;
    v5::Packet::Publish(publish)
}

/// Publishes `count` messages with a window, disconnects at random, and resends unacknowledged messages as MQTT clients
/// do.
async fn publish_with_faults(bench: &GatewayFixture, id: &str, count: usize, random: &mut SmallRng) {
    let mut client = reconnect(bench, id).await;
    let (mut acknowledged, mut sent, mut ever_sent) = (0, 0, 0);
    while acknowledged < count {
        bench.fake.fail_next((0..4).map(|_| any_fault(random)));
        while sent < count && sent - acknowledged < WINDOW {
            let packet = message(id, sent, sent < ever_sent);
            client.send(packet).await;
            sent += 1;
            ever_sent = ever_sent.max(sent);
        }
        let reads = random.random_range(0..=sent - acknowledged);
        for _ in 0..reads {
            let ack = client.puback().await;
            assert_eq!(ack.reason_code, v5::PublishAckReason::Success);
            assert_eq!(
                usize::from(ack.packet_id.get()),
                acknowledged % 500 + 1,
                "acknowledged in order"
            );
            acknowledged += 1;
        }
        if random.random_bool(0.1) {
            client = reconnect(bench, id).await;
            sent = acknowledged;
        }
    }
}

/// Every acknowledged message is stored once and in order, despite failures and reconnects.
#[test]
fn failures_cause_no_loss_or_duplicates() {
    let seed = std::env::var("SEED").map_or(11, |seed| seed.parse().unwrap());
    println!("replay with SEED={seed}");
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut random = SmallRng::seed_from_u64(seed);
        for device in 0..6 {
            let id = format!("lamp-{device}");
            publish_with_faults(&bench, &id, 400, &mut random).await;
            let expected: Vec<String> = (0..400).map(|n| n.to_string()).collect();
            assert_eq!(bench.fake.bodies(&id), expected, "seed {seed}, {id}");
        }
    });
}

/// A publish that waits for disk space is not overtaken by a later one that could be stored. Found by the *full-disk*
/// drill.
#[test]
fn waiting_publish_is_not_overtaken() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let topic = "devices/lamp/telemetry";
        let mut client = Client5::connected(&bench, "lamp").await;
        bench.fake.hold();
        client.publish(1, topic, "first").await;
        eventually("the first publish is in flight", || bench.fake.held() == 1).await;
        bench.fake.set_full(true);
        client.publish(2, topic, "second").await;
        client.publish(3, topic, "third").await;
        client.send(v5::Packet::PingRequest).await;
        assert!(matches!(client.next().await, Some(v5::Packet::PingResponse)));
        bench.fake.set_full(false);
        bench.fake.release();
        for packet_id in 1..=3 {
            client.expect_accepted(packet_id).await;
        }
        assert_eq!(bench.fake.bodies("lamp"), ["first", "second", "third"]);
    });
}
