//! Tests that each link fault lease takes effect, and that the link recovers when it is healed.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cluster_base::faults::{Faults, LeaseRequest};
use serde_json::{json, Value};

use crate::testing::*;
use crate::*;

const SHORT: Duration = Duration::from_millis(300);
const TIMEOUT: Duration = Duration::from_secs(60);

/// Nodes 1 and 2, and the fault leases of node 1.
async fn pair_with_faults() -> (TransportTestNode, TransportTestNode, Arc<Faults>) {
    let taken = Mutex::new(Vec::new());
    let (one, two) = pair_with(|config| taken.lock().unwrap().push(config.faults.clone())).await;
    let faults = taken.lock().unwrap().remove(0);
    (one, two, faults)
}

fn install(faults: &Arc<Faults>, fault: Value) {
    let spec = LeaseRequest::parse(&json!({ "fault": fault, "ttl_ms": 600_000 })).unwrap();
    faults.install("x", spec).unwrap();
}

fn hits(faults: &Faults) -> u64 {
    let here: u64 = faults.leases().iter().map(|lease| lease.hits).sum();
    here + faults.past().iter().map(|past| past.hits).sum::<u64>()
}

/// Like `eventually` with a longer timeout, because some transport timeouts take seconds.
async fn eventually_slow(what: &str, condition: impl FnMut() -> bool) {
    test_wait::until_async(what, TIMEOUT, condition).await;
}

async fn echo_request(
    from: &TransportTestNode,
    to: &TransportTestNode,
    deadline: Duration,
) -> Result<Bytes, SendError> {
    from.transport
        .request(to.id, TrafficClass::Append, ECHO, Bytes::from_static(b"?"), deadline)
        .await
}

async fn assert_recovers(one: &TransportTestNode, two: &TransportTestNode, faults: &Faults) {
    assert!(hits(faults) > 0, "the fault took effect");
    faults.heal_all();
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while echo_request(one, two, LONG).await.is_err() || echo_request(two, one, LONG).await.is_err() {
        assert!(tokio::time::Instant::now() < deadline, "the link did not recover");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn outbound_drop_keeps_the_connection() {
    let (one, two, faults) = pair_with_faults().await;
    install(&faults, json!({ "kind": "link.drop", "peer": 2, "direction": "out" }));
    assert_eq!(echo_request(&one, &two, SHORT).await, Err(SendError::NoResponse(2)));
    assert_eq!(two.recorded.requests(), 0);
    assert_eq!(echo_request(&two, &one, SHORT).await, Err(SendError::NoResponse(1)));
    assert_eq!(
        one.recorded.requests(),
        1,
        "the incoming request arrives; only the response is dropped"
    );
    assert_recovers(&one, &two, &faults).await;
}

#[tokio::test]
async fn inbound_drop_is_one_way() {
    let (one, two, faults) = pair_with_faults().await;
    install(&faults, json!({ "kind": "link.drop", "peer": "*", "direction": "in" }));
    assert_eq!(echo_request(&two, &one, SHORT).await, Err(SendError::NoResponse(1)));
    assert_eq!(one.recorded.requests(), 0);
    assert_eq!(echo_request(&one, &two, SHORT).await, Err(SendError::NoResponse(2)));
    assert_eq!(
        two.recorded.requests(),
        1,
        "the outgoing request arrives; only the response is dropped"
    );
    assert_recovers(&one, &two, &faults).await;
}

#[tokio::test]
async fn black_hole_is_detected_by_timeout_and_blocks_handshakes() {
    let (one, two, faults) = pair_with_faults().await;
    install(&faults, json!({ "kind": "link.drop", "peer": 2, "direction": "both" }));
    eventually_slow("both sides know that the other one is lost", || {
        let lost = |node: &TransportTestNode, peer| node.recorded.events_of(peer).last() == Some(&PeerEvent::Lost);
        lost(&one, 2) && lost(&two, 1)
    })
    .await;
    let connections = one.transport.counters().connections;
    eventually_slow("handshakes are tried", || {
        two.transport.counters().handshakes_timed_out > 2
    })
    .await;
    assert_eq!(
        one.transport.counters().connections,
        connections,
        "no handshake succeeds"
    );
    assert_recovers(&one, &two, &faults).await;
}

#[tokio::test]
async fn a_cut_link_is_refused_until_it_is_healed() {
    let (one, two, faults) = pair_with_faults().await;
    install(&faults, json!({ "kind": "link.cut", "peer": 2 }));
    eventually_slow("the link is down on both sides", || {
        one.transport.boot_of(2).is_none() && two.transport.boot_of(1).is_none()
    })
    .await;
    assert_eq!(echo_request(&one, &two, SHORT).await, Err(SendError::NotSent(2)));
    eventually_slow("the process counts as gone, as behind a firewall that rejects", || {
        one.recorded.events_of(2).contains(&PeerEvent::ProcessGone)
    })
    .await;
    assert_recovers(&one, &two, &faults).await;
}

#[tokio::test]
async fn half_open_is_detected_locally_and_by_peer_timeout() {
    let (one, two, faults) = pair_with_faults().await;
    install(&faults, json!({ "kind": "link.half_open", "peer": 2 }));
    eventually_slow("this side reports the peer as lost", || {
        one.recorded.events_of(2).last() == Some(&PeerEvent::Lost)
    })
    .await;
    assert_eq!(echo_request(&one, &two, SHORT).await, Err(SendError::NotSent(2)));
    eventually_slow("the other side times out", || {
        two.recorded.events_of(1).last() == Some(&PeerEvent::Lost)
    })
    .await;
    assert!(
        two.transport.counters().silences > 0,
        "it was detected by timeout, not by a closed connection"
    );
    assert_recovers(&one, &two, &faults).await;
}

#[tokio::test]
async fn latency_delays_and_keeps_the_order() {
    let (one, two, faults) = pair_with_faults().await;
    for fault in [
        json!({ "kind": "link.latency", "peer": 2, "ms": 200, "jitter_ms": 100 }),
        json!({ "kind": "link.reorder", "peer": 2, "percent": 50, "ms": 250 }),
    ] {
        let always = fault["kind"] == "link.latency";
        install(&faults, fault);
        two.recorded.one_way_messages.lock().unwrap().clear();
        let started = tokio::time::Instant::now();
        for n in 0..20_u8 {
            let sent = one.transport.notify(2, TrafficClass::Device, n, Bytes::from(vec![n]));
            sent.expect("the queue is not full");
            // Send each message in its own frame.
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        // Exclude the readiness probes (kind 255).
        let received = || -> Vec<u8> {
            let notices = two.recorded.one_way_messages.lock().unwrap();
            notices
                .iter()
                .map(|notice| notice.2)
                .filter(|kind| *kind != 255)
                .collect()
        };
        eventually_slow("all messages arrived", || received().len() == 20).await;
        assert!(!always || started.elapsed() >= Duration::from_millis(200));
        assert_eq!(received(), (0..20).collect::<Vec<u8>>());
        assert_recovers(&one, &two, &faults).await;
    }
}

#[tokio::test]
async fn bandwidth_limit_delays_by_size() {
    let (one, two, faults) = pair_with_faults().await;
    install(
        &faults,
        json!({ "kind": "link.bandwidth", "peer": 2, "bytes_per_second": 400_000 }),
    );
    let started = tokio::time::Instant::now();
    let body = Bytes::from(vec![7; 200_000]);
    let answer = one
        .transport
        .request(2, TrafficClass::Snapshot, ECHO, body.clone(), TIMEOUT);
    assert_eq!(answer.await, Ok(body));
    assert!(started.elapsed() >= Duration::from_millis(500));
    assert_recovers(&one, &two, &faults).await;
}

#[tokio::test]
async fn delayed_frames_are_sent_on_heal() {
    let (one, two, faults) = pair_with_faults().await;
    install(
        &faults,
        json!({ "kind": "link.bandwidth", "peer": 2, "bytes_per_second": 1_000 }),
    );
    // Ten minutes of data at this rate.
    let body = Bytes::from(vec![7; 600_000]);
    let answer = one
        .transport
        .request(2, TrafficClass::Snapshot, ECHO, body.clone(), TIMEOUT);
    eventually_slow("the frame is delayed", || hits(&faults) > 0).await;
    faults.heal_all();
    assert_eq!(answer.await, Ok(body));
    assert_recovers(&one, &two, &faults).await;
}

fn bad_frames(node: &TransportTestNode) -> u64 {
    let counters = node.transport.counters();
    counters.frames_bad_checksum + counters.frames_oversized + counters.frames_malformed + counters.frames_truncated
}

/// Sends numbered one-way messages until `done` returns true, and returns how many were sent.
async fn send_until(one: &TransportTestNode, done: impl Fn() -> bool) -> u64 {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    let mut sent = 0_u64;
    while !done() {
        assert!(tokio::time::Instant::now() < deadline, "the fault had no effect");
        let body = Bytes::copy_from_slice(&sent.to_le_bytes());
        if one.transport.notify(2, TrafficClass::Device, 9, body).is_ok() {
            sent += 1;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    sent
}

/// Asserts that the received messages are an ordered subset of the sent ones, without duplicates.
fn assert_ordered_subset(two: &TransportTestNode, sent: u64) {
    let notices = two.recorded.one_way_messages.lock().unwrap();
    let mine = notices
        .iter()
        .filter(|notice| notice.1 == TrafficClass::Device && notice.2 == 9);
    let numbers: Vec<u64> = mine
        .map(|notice| u64::from_le_bytes(notice.3[..].try_into().expect("eight bytes")))
        .collect();
    assert!(numbers.windows(2).all(|pair| pair[0] < pair[1]), "{numbers:?}");
    assert!(numbers.iter().all(|number| *number < sent), "{numbers:?}");
}

#[tokio::test]
async fn wire_corruption_closes_connection_without_corrupting_data() {
    for kind in ["link.corrupt", "link.duplicate", "link.reset"] {
        let (one, two, faults) = pair_with_faults().await;
        let before = two.transport.counters().disconnections;
        install(&faults, json!({ "kind": kind, "peer": 2, "percent": 20, "seed": 5 }));
        let sent = send_until(&one, || bad_frames(&two) >= 5).await;
        assert!(two.transport.counters().disconnections > before, "{kind}");
        assert_recovers(&one, &two, &faults).await;
        assert_ordered_subset(&two, sent);
    }
}

#[tokio::test]
async fn fault_affects_only_the_named_peer() {
    let (one, two, faults) = pair_with_faults().await;
    install(&faults, json!({ "kind": "link.drop", "peer": 3 }));
    assert!(echo_request(&one, &two, LONG).await.is_ok() && echo_request(&two, &one, LONG).await.is_ok());
    assert_eq!(hits(&faults), 0);
}
