//! Tests of requests, responses and one-way messages between two healthy nodes.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;

use crate::testing::*;
use crate::*;

#[tokio::test]
async fn a_request_is_answered_in_every_class_and_both_directions() {
    let (one, two) = pair().await;
    for class in TrafficClass::ALL {
        for (from, to) in [(&one, &two), (&two, &one)] {
            let body = Bytes::from(format!("{class:?}"));
            assert_eq!(
                from.transport.request(to.id, class, ECHO, body.clone(), LONG).await,
                Ok(body)
            );
        }
    }
    assert!(one.transport.last_received_ms(2).is_some());
    assert_eq!(one.transport.boot_of(2), Some(21));
}

#[tokio::test]
async fn concurrent_requests_get_own_responses_and_share_frames() {
    let (one, _two) = pair().await;
    let before = one.transport.counters().frames_sent;
    let requests = (0..20_000u32).map(|n| {
        let body = Bytes::copy_from_slice(&n.to_le_bytes());
        let answer = one.transport.request(2, TrafficClass::Append, ECHO, body.clone(), LONG);
        async move { answer.await == Ok(body) }
    });
    assert!(join_all(requests).await.into_iter().all(|right| right));
    let frames = one.transport.counters().frames_sent - before;
    assert!(frames < 200, "20,000 messages took {frames} frames");
}

#[tokio::test]
async fn one_way_messages_arrive_in_order() {
    let (one, two) = pair().await;
    two.recorded.one_way_messages.lock().unwrap().clear();
    for n in 0..5_000u32 {
        one.transport
            .notify(2, TrafficClass::Device, 7, Bytes::copy_from_slice(&n.to_le_bytes()))
            .unwrap();
    }
    let of_seven = || -> Vec<u32> {
        let notices = two.recorded.one_way_messages.lock().unwrap();
        let bodies = notices
            .iter()
            .filter(|(_, _, kind, _)| *kind == 7)
            .map(|(.., body)| body[..].try_into().unwrap());
        bodies.map(u32::from_le_bytes).collect()
    };
    eventually("all one-way messages arrived", || of_seven().len() == 5_000).await;
    assert!(of_seven().is_sorted());
}

#[tokio::test]
async fn oversized_bodies_are_rejected_on_send() {
    let (one, _two) = pair().await;
    let largest = Bytes::from(vec![7; one.transport.body_bytes_max()]);
    let answer = one
        .transport
        .request(2, TrafficClass::Snapshot, ECHO, largest.clone(), LONG)
        .await;
    assert!(answer == Ok(largest));
    let larger = Bytes::from(vec![7; one.transport.body_bytes_max() + 1]);
    let refused = one
        .transport
        .request(2, TrafficClass::Snapshot, ECHO, larger.clone(), LONG)
        .await;
    assert_eq!(refused, Err(SendError::NotSent(2)));
    assert_eq!(
        one.transport.notify(2, TrafficClass::Snapshot, ECHO, larger),
        Err(SendError::NotSent(2))
    );
    assert_eq!(one.transport.counters().bodies_oversized, 2);
}

#[tokio::test]
async fn request_times_out_and_late_response_is_ignored() {
    let (one, two) = pair().await;
    let short = one
        .transport
        .request(2, TrafficClass::Append, HOLD, Bytes::new(), Duration::from_millis(30));
    let long = one
        .transport
        .request(2, TrafficClass::Append, HOLD, Bytes::from_static(b"long"), LONG);
    assert_eq!(short.await, Err(SendError::NoResponse(2)));
    assert_eq!(one.transport.counters().deadlines_passed, 1);
    eventually("both are held", || two.recorded.held.lock().unwrap().len() == 2).await;
    for (body, answer) in two.recorded.held.lock().unwrap().drain(..) {
        answer.send(body);
    }
    assert_eq!(long.await, Ok(Bytes::from_static(b"long")));
    assert_eq!(one.transport.counters().answers_unknown, 1);
}

#[tokio::test]
async fn dropped_responder_fails_request_immediately() {
    let (one, _two) = pair().await;
    let day = Duration::from_secs(86_400);
    assert_eq!(
        one.transport
            .request(2, TrafficClass::Device, DROP, Bytes::new(), day)
            .await,
        Err(SendError::NoResponse(2))
    );
}

#[tokio::test]
async fn handler_panic_closes_only_its_connection() {
    let (one, two) = pair().await;
    let outcome = one
        .transport
        .request(2, TrafficClass::Device, PANIC, Bytes::new(), LONG)
        .await;
    assert_eq!(outcome, Err(SendError::NoResponse(2)));
    one.connected_to(2).await;
    assert_eq!(one.echo(2, "still there").await, Ok(Bytes::from_static(b"still there")));
    drop(two);
}

#[tokio::test]
async fn sending_to_unknown_node_or_self_fails() {
    let (one, _two) = pair().await;
    assert_eq!(one.echo(1, "me").await, Err(SendError::NotSent(1)));
    assert_eq!(one.echo(3, "who").await, Err(SendError::NotSent(3)));
}

#[tokio::test]
async fn unresponsive_handler_applies_backpressure() {
    let (one, two) = pair().await;
    let mebibyte = Bytes::from(vec![1; 1 << 20]);
    let outcomes = Arc::new(Mutex::new(Vec::new()));
    let mut sent = 0;
    // The kernel's socket buffers hold an unknown share, so send until both ends have reached their limits.
    while two.transport.counters().reads_paused == 0 || outcomes.lock().unwrap().is_empty() {
        let accepted = sent - outcomes.lock().unwrap().len();
        assert!(accepted < 512, "the queue limit is not enforced");
        let outcomes = outcomes.clone();
        let done = Box::new(move |outcome: Result<Bytes, SendError>| outcomes.lock().unwrap().push(outcome.map(drop)));
        one.transport
            .request_with(2, TrafficClass::Snapshot, HOLD, mebibyte.clone(), LONG * 10, done);
        sent += 1;
        tokio::task::yield_now().await;
    }
    let refused = outcomes.lock().unwrap().len();
    assert_eq!(*outcomes.lock().unwrap(), vec![Err(SendError::NotSent(2)); refused]);
    let queued = (sent - refused) - (one.transport.counters().bytes_sent >> 20) as usize;
    assert!(queued <= 64, "{queued} MiB are queued");
    assert_eq!(two.recorded.held.lock().unwrap().len(), 64);
    // Other classes do not wait.
    assert_eq!(one.echo(2, "free").await, Ok(Bytes::from_static(b"free")));
    // All accepted requests complete once the handler responds.
    eventually("everything is answered", || {
        for (_, answer) in two.recorded.held.lock().unwrap().drain(..) {
            answer.send(Bytes::new());
        }
        outcomes.lock().unwrap().len() == sent
    })
    .await;
    let answered = outcomes.lock().unwrap().iter().filter(|o| o.is_ok()).count();
    assert_eq!(answered + refused, sent);
    assert_eq!(two.recorded.requests.load(Ordering::Relaxed), answered as u64 + 1);
}

#[tokio::test]
async fn at_most_65536_requests_wait_on_one_connection() {
    let (one, two) = pair().await;
    let refused = Arc::new(Mutex::new(0));
    for _ in 0..65_540 {
        let refused = refused.clone();
        let done = Box::new(move |outcome| {
            if outcome == Err(SendError::NotSent(2)) {
                *refused.lock().unwrap() += 1;
            }
        });
        one.transport
            .request_with(2, TrafficClass::Append, HOLD, Bytes::new(), LONG, done);
    }
    assert_eq!(*refused.lock().unwrap(), 4);
    eventually("all are held", || two.recorded.held.lock().unwrap().len() == 65_536).await;
}
