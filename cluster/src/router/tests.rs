//! Tests that a forwarded call ends with an outcome, a retryable rejection or unknown, and never with a false success.

use std::sync::Mutex;

use actors::device::CommandResponse;
use actors::ports::{CallReply, CallResult};

use super::*;
use crate::testing::fleet::device;
use crate::testing::run;
use crate::transport::testing::{eventually, pair, TransportTestNode, DROP, ECHO, HOLD};

fn first_term_leadership(_: NodeId) -> protocol::ShardLeadership {
    protocol::ShardLeadership {
        shard: ShardId(0),
        term: 1,
    }
}

fn observe_leader(router: &Router, shard: u16, term: u64, leader: Option<NodeId>) {
    let role = RaftRole {
        leader,
        term,
        leading: false,
    };
    router.role_changed(ShardId(shard), &role);
}

type RecordedResults = Arc<Mutex<Vec<CallResult>>>;

/// Ignores a poisoned lock, because this is also called while a failed test unwinds.
fn record(results: &RecordedResults, result: CallResult) {
    if let Ok(mut results) = results.lock() {
        results.push(result);
    }
}

fn router(node: &TransportTestNode, leader: NodeId) -> Arc<Router> {
    let router = Arc::new(Router::new(node.id, 1));
    router.connect(node.transport.clone());
    router.on_peer_leaderships(leader, &[first_term_leadership(leader)]);
    router
}

fn call(router: &Arc<Router>) -> RecordedResults {
    let results = RecordedResults::default();
    let recorder = results.clone();
    let reply = ReplyTo::new(move |result| record(&recorder, result));
    router.submit(device("lamp"), Command::ReadDevice, reply);
    results
}

async fn wait_for_result(results: &RecordedResults) -> CallResult {
    eventually("the call is answered", || !results.lock().unwrap().is_empty()).await;
    let results = results.lock().unwrap();
    assert_eq!(results.len(), 1, "answered twice");
    results[0].clone()
}

#[test]
fn unsent_call_is_reported_as_not_committed() {
    run(async {
        let (one, two) = pair().await;
        let router = router(&one, 9);
        let refused = wait_for_result(&call(&router)).await;
        assert_eq!(
            refused,
            Err(CallError::NotLeader {
                shard: ShardId(0),
                leader: None
            }),
            "an unknown node"
        );
        drop(two);
    });
}

#[test]
fn call_to_unreachable_shard_is_rejected() {
    let router = Arc::new(Router::new(1, 1));
    let results = call(&router);
    let expected = Err(CallError::NotLeader {
        shard: ShardId(0),
        leader: None,
    });
    assert_eq!(
        *results.lock().unwrap(),
        vec![expected.clone()],
        "no leader, no replica"
    );
    router.on_peer_leaderships(2, &[first_term_leadership(2)]);
    assert_eq!(*call(&router).lock().unwrap(), vec![expected], "no transport yet");
}

/// The peer's test handler does not know the call's kind and echoes it. The echo is not a valid response.
#[test]
fn undecodable_response_yields_unknown() {
    run(async {
        for form in [WireFormat::Original, WireFormat::Extended] {
            assert!(![ECHO, HOLD, DROP].contains(&form.call_kind()));
        }
        let (one, two) = pair().await;
        let router = router(&one, two.id);
        assert_eq!(wait_for_result(&call(&router)).await, Err(CallError::Unknown));
        assert_eq!(router.lock().calls.len(), 0, "no call remains outstanding");
    });
}

#[test]
fn lost_connection_yields_unknown_or_not_leader() {
    run(async {
        let (one, two) = pair().await;
        let router = router(&one, two.id);
        let calls: Vec<_> = (0..20).map(|_| call(&router)).collect();
        two.transport.shutdown();
        for results in &calls {
            let result = wait_for_result(results).await;
            assert!(
                matches!(result, Err(CallError::Unknown | CallError::NotLeader { .. })),
                "{result:?}"
            );
        }
        assert_eq!(router.lock().calls.len(), 0);
    });
}

/// Registers a call to `peer` that never gets a response.
fn pending_call(router: &Router, peer: NodeId) -> RecordedResults {
    let results = RecordedResults::default();
    let recorder = results.clone();
    let reply = ReplyTo::new(move |result| record(&recorder, result));
    let mut outstanding = router.lock();
    outstanding.next += 1;
    let id = (ShardId(0), outstanding.next);
    outstanding.calls.insert(id, (peer, reply));
    results
}

/// An outstanding call at a paused former leader ends when another leader is known, once.
#[test]
fn leadership_change_fails_calls_to_former_leader() {
    run(async {
        let (one, two) = pair().await;
        let router = router(&one, two.id);
        let results = pending_call(&router, two.id);
        observe_leader(&router, 0, 1, Some(two.id));
        observe_leader(&router, 0, 1, None);
        assert!(
            results.lock().unwrap().is_empty(),
            "the same leader, or none known: it may still answer"
        );
        observe_leader(&router, 0, 2, Some(3));
        // The former leader gets a grace period to respond.
        let ended = results.clone();
        eventually("the call ends", move || !ended.lock().unwrap().is_empty()).await;
        assert_eq!(*results.lock().unwrap(), vec![Err(CallError::Unknown)]);
        assert_eq!(router.lock().calls.len(), 0);
    });
}

/// A drain that is cancelled immediately moves a shard's leadership away from a node and back.
#[test]
fn reelected_leader_is_not_treated_as_former() {
    run(async {
        let (one, two) = pair().await;
        let router = router(&one, two.id);
        observe_leader(&router, 0, 1, Some(two.id));
        let before = pending_call(&router, two.id);
        observe_leader(&router, 0, 2, Some(3));
        observe_leader(&router, 0, 3, Some(two.id));
        let since = pending_call(&router, two.id);
        eventually("the first call ends", move || !before.lock().unwrap().is_empty()).await;
        assert_eq!(router.lock().calls.len(), 1);
        assert!(since.lock().unwrap().is_empty());
    });
}

#[test]
fn leadership_watchers_see_only_changes() {
    let router = Arc::new(Router::new(1, 2));
    let changes = router.leadership_changes();
    router.on_peer_leaderships(2, &[first_term_leadership(2)]);
    router.on_peer_leaderships(2, &[first_term_leadership(2)]);
    observe_leader(&router, 7, 1, Some(2));
    assert_eq!(*changes.borrow(), 1);
    assert!(!router.all_have_leaders());
    observe_leader(&router, 1, 1, Some(1));
    assert!(router.all_have_leaders());
    observe_leader(&router, 1, 2, None);
    assert!(!router.all_have_leaders());
}

#[test]
fn epoch_never_decreases() {
    let router = Arc::new(Router::new(1, 1));
    router.set_epoch(5);
    router.set_epoch(3);
    assert_eq!(router.epoch(), 5);
}

#[test]
fn call_results_round_trip() {
    let outcomes: [CallResult; 4] = [
        Ok(CallReply {
            answer: CommandResponse::Done,
            receipt: None,
        }),
        Err(CallError::Unknown),
        Err(CallError::Overloaded {
            what: "shard queue".into(),
        }),
        Err(CallError::NotLeader {
            shard: ShardId(3),
            leader: Some(2),
        }),
    ];
    for outcome in outcomes {
        for form in [WireFormat::Original, WireFormat::Extended] {
            assert_eq!(
                form.decode_call_result(&form.encode_call_result(&outcome)).unwrap(),
                outcome
            );
        }
    }
}

/// Without a replica, each command is answered at the moment when it is dispatched.
#[tokio::test(start_paused = true)]
async fn deferred_commands_wait_briefly_and_are_never_overtaken() {
    let delay = BatchingDelay(Duration::from_millis(80));
    let mut router = Router::new(1, 1);
    router.set_batching_delay(delay);
    let router = Arc::new(router);
    let (answered, answers) = std::sync::mpsc::channel();
    let submit = |number: u8, is_deferrable| {
        let answered = answered.clone();
        let reply = ReplyTo::new(move |_| _ = answered.send(number)).deferrable(is_deferrable);
        router.submit(device("lamp"), Command::ReadDevice, reply);
        answers.try_iter().collect::<Vec<_>>()
    };
    assert_eq!(submit(1, true), [1], "an idle node does not wait");
    assert!(submit(2, true).is_empty());
    assert_eq!(submit(3, false), [2, 3]);
    assert!(submit(4, true).is_empty());
    tokio::time::sleep(delay.at_gateway() + Duration::from_millis(2)).await;
    assert_eq!(answers.try_recv(), Ok(4));
    tokio::time::sleep(delay.0).await;
    assert_eq!(submit(5, true), [5]);
}
