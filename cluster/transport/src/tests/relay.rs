//! Two nodes whose direct link is down reach each other through a third one.

use std::sync::Arc;
use std::time::Duration;

use actor_types::level::Level;
use bytes::Bytes;
use cluster_base::faults::{Faults, LeaseRequest};
use serde_json::{json, Value};

use crate::testing::*;
use crate::*;

/// Three connected nodes, and the fault leases of the first.
async fn trio(level: Level) -> ([TransportTestNode; 3], Arc<Faults>) {
    let sockets = [1, 2, 3].map(|id| (id, bind_loopback()));
    let peers: Vec<_> = sockets.iter().map(|(id, (_, at))| (*id, *at)).collect();
    let mut faults = Vec::new();
    let nodes = sockets.map(|(id, (listener, at))| {
        let config = config(id, id * 10, at, &peers);
        config.level.raise(level);
        faults.push(config.faults.clone());
        start_on(listener, config)
    });
    for node in &nodes {
        for peer in (1..=3).filter(|peer| *peer != node.id) {
            node.connected_to(peer).await;
        }
    }
    (nodes, faults.remove(0))
}

fn install(faults: &Arc<Faults>, fault: &Value) {
    let spec = LeaseRequest::parse(&json!({ "fault": fault, "ttl_ms": 600_000 })).unwrap();
    faults.install("x", spec).unwrap();
}

async fn relayed(one: &TransportTestNode, two: &TransportTestNode) {
    eventually("both ends relay through node 3", || {
        one.transport.relay_of(2) == Some(3) && two.transport.relay_of(1) == Some(3)
    })
    .await;
}

#[tokio::test]
async fn any_broken_link_is_relayed_until_it_is_back() {
    let check = |fault: Value| async move {
        let ([one, two, three], faults) = trio(Level::RELAY).await;
        install(&faults, &fault);
        relayed(&one, &two).await;
        assert_eq!(one.echo(2, "there").await.unwrap(), "there", "{fault}");
        assert_eq!(two.echo(1, "back").await.unwrap(), "back", "{fault}");
        assert_eq!(three.recorded.requests(), 0, "the relay's handler sees nothing");
        assert_eq!(
            one.recorded.events_of(2).last(),
            Some(&PeerEvent::Connected { boot: 20 })
        );

        let message = (1, TrafficClass::Device, 7, Bytes::from_static(b"hello"));
        one.transport
            .notify(2, message.1, message.2, message.3.clone())
            .unwrap();
        eventually("the one-way message names its original sender", || {
            two.recorded.one_way_messages.lock().unwrap().contains(&message)
        })
        .await;
        let dropped = one.transport.request(2, TrafficClass::Device, DROP, Bytes::new(), LONG);
        assert_eq!(dropped.await, Err(SendError::NoResponse(2)));

        let events = one.recorded.events_of(2);
        faults.heal_all();
        eventually("the route is removed", || {
            one.transport.shared.peer(2).unwrap().route().is_none()
        })
        .await;
        assert_eq!(one.echo(2, "direct").await.unwrap(), "direct");
        assert_eq!(one.recorded.events_of(2), events, "the peer was reachable throughout");
    };
    let faults = [
        json!({ "kind": "link.cut", "peer": 2 }),
        json!({ "kind": "link.drop", "peer": 2, "direction": "both" }),
        json!({ "kind": "link.drop", "peer": 2, "direction": "in" }),
        json!({ "kind": "link.drop", "peer": 2, "direction": "out" }),
        json!({ "kind": "link.half_open", "peer": 2 }),
    ];
    futures::future::join_all(faults.map(check)).await;
}

#[tokio::test]
async fn a_peer_is_lost_with_its_relay() {
    let ([one, two, three], faults) = trio(Level::RELAY).await;
    install(&faults, &json!({ "kind": "link.cut", "peer": 2 }));
    relayed(&one, &two).await;
    drop(three);
    eventually("node 2 is unreachable", || one.transport.boot_of(2).is_none()).await;
    assert_eq!(one.recorded.events_of(2).last(), Some(&PeerEvent::Lost));
    assert_eq!(one.echo(2, "?").await, Err(SendError::NotSent(2)));
}

#[tokio::test]
async fn nothing_is_relayed_while_older_versions_may_be_members() {
    let ([one, _two, _three], faults) = trio(Level::HEARTBEAT).await;
    install(&faults, &json!({ "kind": "link.cut", "peer": 2 }));
    eventually("node 2 is unreachable", || one.transport.boot_of(2).is_none()).await;
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert_eq!(one.transport.boot_of(2), None);
}

#[tokio::test]
async fn the_round_trip_is_measured() {
    let ([one, _two, _three], faults) = trio(Level::FIRST).await;
    install(&faults, &json!({ "kind": "link.latency", "peer": 2, "ms": 300 }));
    eventually("the latency shows", || {
        one.transport.round_trip(2) >= Duration::from_millis(299)
    })
    .await;
    assert!(one.transport.round_trip_max() >= one.transport.round_trip(2));
}
