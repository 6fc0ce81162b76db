#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests live events during leader failover: every acknowledged message is delivered once and in order, and each
//! failover is announced.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_tests::clients::events::EventStreamClient;
use holdfast_tests::clients::raw::{connect, publish, RawMqttClient};
use holdfast_tests::harness::{eventually, TestCluster};
use holdfast_tests::witness::WitnessLoad;
use holdfast_tests::workload::{verify, Workload, WorkloadPlan};
use serde_json::Value;

/// Number of events to receive before and after the kill.
const EVENTS_PER_STEP: u64 = 1_000;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Events received from a stream. Tracks each device's last seq, which must increase by one.
#[derive(Default)]
struct ReceivedEvents {
    last: BTreeMap<String, u64>,
    count: u64,
    failovers: Vec<Value>,
}

impl ReceivedEvents {
    fn record(&mut self, event: Value) {
        match event["kind"].as_str().unwrap() {
            "telemetry" => {
                let (device, seq) = (event["device"].as_str().unwrap(), event["seq"].as_u64().unwrap());
                let last = self.last.entry(device.to_owned()).or_default();
                assert_eq!(seq, *last + 1, "{device}");
                *last = seq;
                self.count += 1;
            }
            "failover" => self.failovers.push(event),
            _ => panic!("{event}"),
        }
    }
}

/// The subscriber is not on the killed node. No event is missed or duplicated, and each affected shard emits a failover
/// event.
#[test]
fn subscriber_gets_each_event_once_across_failover() {
    let cluster = TestCluster::up(3);
    // Leaders move shortly after startup. A shard that left the victim before the stream opens has no failover event.
    cluster.wait_for_preferred_leaders();
    let victim = cluster.busiest_leader();
    let led: Vec<u64> = (0u64..)
        .zip(cluster.leaders())
        .filter_map(|(shard, leader)| (leader == victim).then_some(shard))
        .collect();
    let at = cluster.ids().into_iter().find(|id| *id != victim).unwrap();
    let mut feed = EventStreamClient::open(
        cluster.node(at).http,
        &cluster.file.token,
        "devices=live-*&kinds=telemetry",
        None,
    );
    let mut received = ReceivedEvents::default();
    // Use a rate that the reader can sustain on a busy machine, because overflowing events are reported as missed.
    let work = Workload::start(
        &cluster,
        WorkloadPlan {
            load: WitnessLoad::open(1_000.0, 48, 4),
            ..WorkloadPlan::busy("live")
        },
    );
    while received.count < EVENTS_PER_STEP {
        received.record(feed.next());
    }
    cluster.kill(victim);
    let all_failovers_seen = |received: &ReceivedEvents| {
        led.iter()
            .all(|shard| received.failovers.iter().any(|e| e["shard"] == *shard))
    };
    let before = received.count;
    while received.count < before + EVENTS_PER_STEP || !all_failovers_seen(&received) {
        received.record(feed.next());
    }
    let ledger = work.finish();
    verify(&cluster, ledger);
    let http = cluster.api(at);
    let stored: BTreeMap<String, u64> = (1..=48)
        .map(|number| format!("live-{number}"))
        .map(|device| (device.clone(), http.telemetry(&device).len() as u64))
        .collect();
    while received.last != stored {
        received.record(feed.next());
    }
    for failover in &received.failovers {
        assert!(failover["term"].as_u64().unwrap() > 1, "{failover}");
    }
}

/// A node without a replica streams the shard from a peer, and switches peers when that one fails.
#[test]
fn node_without_replica_streams_across_failover() {
    let cluster = TestCluster::up(5);
    let status: Value = cluster.get(1, "/api/v1/cluster").unwrap();
    // Any device will do: with three replicas on five nodes, two nodes have none.
    let http = cluster.api(1);
    let shard = http.put("/api/v1/devices/afar", "{}").expect(201).json()["shard"].clone();
    let shards = status["shards"].as_array().unwrap();
    let shard = shards.iter().find(|s| s["id"] == shard).unwrap();
    let voters: Vec<u64> = shard["voters"]
        .as_array()
        .unwrap()
        .iter()
        .map(|v| v.as_u64().unwrap())
        .collect();
    let non_replicas: Vec<u64> = cluster.ids().into_iter().filter(|id| !voters.contains(id)).collect();
    assert_eq!((voters.len(), non_replicas.len()), (3, 2), "{shard}");
    let (watching, publishing) = (non_replicas[0], non_replicas[1]);
    let query = "devices=afar&kinds=telemetry";
    let mut feed = EventStreamClient::open(cluster.node(watching).http, &cluster.file.token, query, None);
    let mut received = ReceivedEvents::default();
    let mut packet_id = 0;
    let mut publish_and_receive = |received: &mut ReceivedEvents, feed: &mut EventStreamClient| {
        // Connection failures are retried; only acknowledged messages matter here.
        let mut raw = eventually("the device connects", TIMEOUT, || {
            let mut raw = RawMqttClient::open(cluster.node(publishing).mqtt);
            raw.send(&connect(4, "afar", 60));
            match raw.next_packet() {
                Some((0x20, body)) if body[1] == 0 => Ok(raw),
                other => Err(format!("{other:?}")),
            }
        });
        for _ in 0..20 {
            packet_id += 1;
            raw.send(&publish(4, "devices/afar/telemetry", packet_id, false, b"1"));
            assert_eq!(raw.puback(packet_id), 0);
        }
        while received.count < u64::from(packet_id) {
            received.record(feed.next());
        }
    };
    publish_and_receive(&mut received, &mut feed);
    let leader = cluster.leaders()[shard["id"].as_u64().unwrap() as usize];
    cluster.kill(leader);
    publish_and_receive(&mut received, &mut feed);
    // A busy machine may have further elections; each is announced once.
    let terms: Vec<u64> = received.failovers.iter().map(|e| e["term"].as_u64().unwrap()).collect();
    let rising = terms.is_sorted_by(|before, after| before < after);
    assert!(!terms.is_empty() && rising, "{:?}", received.failovers);
}
