//! Tests of peer exit detection, reconnection and identity checks.

use std::sync::atomic::Ordering;

use actor_types::level::Level;
use bytes::Bytes;

use crate::testing::*;
use crate::*;

const GONE: PeerEvent = PeerEvent::ProcessGone;

fn up(boot: u64) -> PeerEvent {
    PeerEvent::Connected { boot }
}

#[tokio::test]
async fn process_exit_is_detected_and_next_boot_connects() {
    let (one, two) = pair().await;
    assert_eq!(one.recorded.events_of(2), [up(21)]);
    let at = two.at;
    let waiting = one.transport.request(2, TrafficClass::Append, HOLD, Bytes::new(), LONG);
    eventually("the request is there", || two.recorded.requests() == 1).await;
    drop(two);
    eventually("the process is known to be gone", || {
        one.recorded.events_of(2) == [up(21), GONE]
    })
    .await;
    assert_eq!(
        waiting.await,
        Err(SendError::NoResponse(2)),
        "it was written: the peer may have acted"
    );
    assert_eq!(one.transport.boot_of(2), None);
    assert_eq!(one.echo(2, "anybody?").await, Err(SendError::NotSent(2)));

    let two = start(config(2, 22, at, &[(1, one.at)]));
    eventually("the next run is known", || {
        one.recorded.events_of(2) == [up(21), GONE, up(22)]
    })
    .await;
    one.connected_to(2).await;
    two.connected_to(1).await;
    assert_eq!(one.echo(2, "again").await, Ok(Bytes::from_static(b"again")));
    assert_eq!(two.echo(1, "back").await, Ok(Bytes::from_static(b"back")));
}

#[tokio::test]
async fn changed_directory_for_node_id_is_rejected() {
    let (one, two) = pair().await;
    let at = two.at;
    drop(two);
    eventually("the process is known to be gone", || {
        one.recorded.events_of(2).contains(&GONE)
    })
    .await;
    let mut changed = config(2, 22, at, &[(1, one.at)]);
    changed.node_uuid = 99;
    let two = start(changed);
    eventually("both directions are refused", || {
        one.transport.counters().refused_for(HandshakeRejection::Ledger) > 0
            && two.transport.counters().refused_by_peer_for(HandshakeRejection::Ledger) > 0
    })
    .await;
    assert_eq!(one.echo(2, "no").await, Err(SendError::NotSent(2)));
    assert_eq!(two.transport.boot_of(1), None);
}

/// Node 1 is a restored node. The caller has recorded the directory that node 1 had before.
#[tokio::test]
async fn rejection_from_another_history_is_not_trusted() {
    let cases = [
        (false, (0, 0), true),
        (true, (0, 0), false),
        (false, (1, 0), false),
        (false, (1, 1), false),
        (false, (1, 2), false),
    ];
    for (is_mutual, (restores, caller_restores), is_trusted) in cases {
        let ledger_with = |node: Option<NodeId>| {
            let (ledger, uuid) = (MemoryPeerLedger::default(), 99);
            if let Some(node) = node {
                ledger.admit(
                    node,
                    NodeRun {
                        uuid,
                        starts: 1,
                        boot: 1,
                    },
                );
            }
            Arc::new(ledger)
        };
        let ((here, at), (there, caller_at)) = (bind_loopback(), bind_loopback());
        let connector = |listener| Arc::new(TcpConnector::with_listener(listener));
        let one = start_with(
            connector(here),
            config(1, 11, at, &[]),
            ledger_with(is_mutual.then_some(2)),
        );
        let ahead = restores * crate::handshake::EPOCHS_PER_RESTORE;
        one.recorded.epochs_ahead.store(ahead, Ordering::Relaxed);
        let caller = start_with(
            connector(there),
            config(2, 21, caller_at, &[(1, at)]),
            ledger_with(Some(1)),
        );
        let ahead = caller_restores * crate::handshake::EPOCHS_PER_RESTORE;
        caller.recorded.epochs_ahead.store(ahead, Ordering::Relaxed);
        eventually("the caller has rejected node 1 twice", || {
            one.transport.counters().refused_by_peer_for(HandshakeRejection::Ledger) > 1
        })
        .await;
        let counters = one.transport.counters();
        let trusted = counters.refused_by_authenticated_peer_for(HandshakeRejection::Ledger);
        assert_eq!(trusted > 0, is_trusted, "{is_mutual}, {restores}, {caller_restores}");
        assert_eq!(one.transport.take_other_histories().contains(&2), !is_trusted);
    }
}

/// Node 2 has kept running while the directory of node 1 was exchanged. Only node 1 can dial the other.
#[tokio::test]
async fn rejection_by_a_dialed_node_may_need_a_majority() {
    for (is_quarantined, restores, is_trusted) in [(false, 0, true), (false, 1, false), (true, 0, false)] {
        let ((here, at), (there, peer_at)) = (bind_loopback(), bind_loopback());
        let (_silent, silent_at) = bind_loopback();
        let ledger = MemoryPeerLedger::default();
        let first_seen = NodeRun {
            uuid: 99,
            starts: 1,
            boot: 1,
        };
        ledger.admit(1, first_seen);
        let mut settings = config(2, 21, peer_at, &[(1, silent_at)]);
        settings.quarantined = is_quarantined;
        let _two = start_with(Arc::new(TcpConnector::with_listener(there)), settings, Arc::new(ledger));
        let one = start_on(here, config(1, 11, at, &[(2, peer_at)]));
        let ahead = restores * crate::handshake::EPOCHS_PER_RESTORE;
        one.recorded.epochs_ahead.store(ahead, Ordering::Relaxed);
        eventually("node 2 has rejected node 1 twice", || {
            one.transport.counters().refused_by_peer_for(HandshakeRejection::Ledger) > 1
        })
        .await;
        let counters = one.transport.counters();
        let trusted = counters.refused_by_authenticated_peer_for(HandshakeRejection::Ledger);
        assert_eq!(trusted > 0, is_trusted, "{is_quarantined}, {restores}");
        assert_eq!(one.transport.take_other_histories().contains(&2), !is_trusted);
    }
}

/// Restarts node 2 with an empty data directory and no known peers.
async fn wiped_pair(secret: &[u8]) -> (TransportTestNode, TransportTestNode) {
    let (one, two) = pair().await;
    let at = two.at;
    drop(two);
    eventually("the process is known to be gone", || {
        one.recorded.events_of(2).contains(&GONE)
    })
    .await;
    let mut wiped_pair = config(2, 22, at, &[]);
    wiped_pair.node_uuid = 99;
    wiped_pair.secret = crate::ClusterSecret(secret.to_vec());
    (one, start(wiped_pair))
}

#[tokio::test]
async fn wiped_node_gets_authenticated_rejection() {
    let (one, two) = wiped_pair(b"between us").await;
    eventually(
        "the node learns that its id is registered with another directory",
        || {
            two.transport
                .counters()
                .refused_by_authenticated_peer_for(HandshakeRejection::Ledger)
                > 0
        },
    )
    .await;
    assert_eq!(one.echo(2, "no").await, Err(SendError::NotSent(2)));
}

#[tokio::test]
async fn rejection_without_secret_is_not_trusted() {
    let (_one, two) = wiped_pair(b"another").await;
    eventually("the proofs do not match", || {
        two.transport.counters().refused_by_peer_for(HandshakeRejection::Secret) > 0
    })
    .await;
    let counters = two.transport.counters();
    assert!(HandshakeRejection::ALL
        .into_iter()
        .all(|reason| counters.refused_by_authenticated_peer_for(reason) == 0));
}

/// A node started from an older copy may know no peers and be unaware of its later runs.
#[tokio::test]
async fn unknown_peers_are_reported_with_their_epoch() {
    let ((here, at), (there, outsider_address)) = (bind_loopback(), bind_loopback());
    let one = start_on(here, config(1, 11, at, &[]));
    let mut without_secret = config(4, 41, outsider_address, &[(1, at)]);
    without_secret.secret = crate::ClusterSecret(b"guess".to_vec());
    let without_secret = start_on(there, without_secret);
    eventually("a caller without the secret is rejected", || {
        without_secret
            .transport
            .counters()
            .refused_for(HandshakeRejection::Secret)
            > 0
    })
    .await;
    let (there, outsider_address) = bind_loopback();
    let _outsider = start_on(there, config(3, 31, outsider_address, &[(1, at)]));
    eventually("the unknown peer is authenticated and rejected", || {
        one.transport.counters().refused_for(HandshakeRejection::UnknownNode) > 0
    })
    .await;
    let expected = UnknownPeer {
        node: 3,
        uuid: 3 << 64,
        epoch: EPOCH,
    };
    let reported = one.recorded.unknown_peers.lock().unwrap().clone();
    assert!(!reported.is_empty());
    assert!(reported.iter().all(|outsider| *outsider == expected), "{reported:?}");
}

#[tokio::test]
async fn unknown_node_is_a_peer_only_while_its_catalog_is_newer() {
    let (one, two) = pair().await;
    let (listener, at) = bind_loopback();
    let settings = config(3, 31, at, &[(1, one.at)]);
    settings.level.raise(Level::INTRODUCTIONS);
    let three = start_on(listener, settings);
    let rejections = || one.transport.counters().refused_for(HandshakeRejection::UnknownNode);
    eventually("a node with the same catalog is rejected", || rejections() >= 8).await;
    assert_eq!(one.transport.peers(), [2]);

    three.recorded.epochs_ahead.store(1, Ordering::Relaxed);
    one.connected_to(3).await;
    three.connected_to(1).await;
    let members = [(2, two.at.into())];
    assert!(one.transport.set_peers(&members).is_empty());
    one.recorded.epochs_ahead.store(1, Ordering::Relaxed);
    assert_eq!(one.transport.set_peers(&members), [3]);
}

#[tokio::test]
async fn removed_node_is_rejected_although_it_claims_a_newer_catalog() {
    let (one, _two) = pair().await;
    let (listener, at) = bind_loopback();
    let settings = config(REMOVED_NODE, 31, at, &[(1, one.at)]);
    settings.level.raise(Level::INTRODUCTIONS);
    let removed = start_on(listener, settings);
    removed.recorded.epochs_ahead.store(1, Ordering::Relaxed);
    let rejections = || one.transport.counters().refused_for(HandshakeRejection::UnknownNode);
    eventually("the node is rejected repeatedly", || rejections() >= 12).await;
    assert_eq!(one.transport.peers(), [2]);
}

#[tokio::test]
async fn wrong_secret_cluster_or_node_is_rejected_with_reason() {
    type Adapt = fn(&mut TransportConfig);
    let cases: [(HandshakeRejection, Adapt); 3] = [
        (HandshakeRejection::Secret, |c| {
            c.secret = crate::ClusterSecret(b"guess".to_vec())
        }),
        (HandshakeRejection::Cluster, |c| c.cluster_id = "other".to_owned()),
        (HandshakeRejection::UnknownNode, |c| c.node_id = 3),
    ];
    let (one, two) = pair().await;
    for (reason, adapt) in cases {
        let (listener, at) = bind_loopback();
        let mut outsider = config(2, 66, at, &[(1, one.at)]);
        adapt(&mut outsider);
        let outsider = start_on(listener, outsider);
        eventually("the unknown peer is rejected by either side", || {
            let (here, there) = (one.transport.counters(), outsider.transport.counters());
            let refused = here.refused_for(reason) + there.refused_for(reason);
            let refused_by_peer = here.refused_by_peer_for(reason) + there.refused_by_peer_for(reason);
            refused > 0 && refused_by_peer > 0
        })
        .await;
        assert_eq!(outsider.transport.boot_of(1), None);
    }
    assert_eq!(one.echo(2, "among us").await, Ok(Bytes::from_static(b"among us")));
    drop(two);
}
