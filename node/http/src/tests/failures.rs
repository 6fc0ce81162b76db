//! Tests of responses when the cluster fails to answer. An unknown outcome is never reported as a failure.

use std::sync::atomic::Ordering;
use std::time::Duration;

use actors::id::ShardId;
use actors::ports::CallError;

use super::fake::InjectedCallFault;
use super::{json as as_json, send, test_server, TestServer};

fn no_leader() -> InjectedCallFault {
    InjectedCallFault::Error(CallError::NotLeader {
        shard: ShardId(3),
        leader: Some(2),
    })
}

fn overloaded() -> InjectedCallFault {
    InjectedCallFault::Error(CallError::Overloaded {
        what: "shard queue".into(),
    })
}

fn unknown() -> InjectedCallFault {
    InjectedCallFault::Error(CallError::Unknown)
}

#[actix_web::test]
async fn backend_errors_map_to_read_and_write_statuses() {
    let edge = test_server();
    edge.create("lamp").await;
    type FaultFactory = fn() -> InjectedCallFault;
    let rows: [(FaultFactory, u16, &str, u16, &str); 3] = [
        (no_leader, 503, "no-leader", 503, "no-leader"),
        (overloaded, 429, "overloaded", 429, "overloaded"),
        (unknown, 504, "unknown", 503, "unavailable"),
    ];
    for (make, write_status, write_name, read_status, read_name) in rows {
        for (method, path, body) in [
            ("PUT", "/devices/lamp", "{}"),
            ("PATCH", "/devices/lamp", "{}"),
            ("DELETE", "/devices/lamp", ""),
            ("PATCH", "/devices/lamp/twin", r#"{"tags":{}}"#),
            ("PUT", "/devices/lamp/twin/tags", "{}"),
            ("POST", "/devices/lamp/telemetry", "1"),
            ("POST", "/cluster/nodes/1/drain", ""),
        ] {
            edge.fake.inject_fault(make());
            edge.send_json(method, path, body)
                .await
                .problem(write_status, write_name);
        }
        for path in [
            "/devices",
            "/devices/lamp",
            "/devices/lamp/twin",
            "/devices/lamp/telemetry",
            "/receipts/0-1-1-1",
            "/cluster/shards/0/digest",
        ] {
            edge.fake.inject_fault(make());
            edge.get(path).await.problem(read_status, read_name);
        }
    }
}

#[actix_web::test]
async fn timeout_is_unknown_for_writes_and_unavailable_for_reads() {
    let edge = test_server();
    edge.create("lamp").await;
    let quick = |method, path| edge.request(method, path).header("X-Holdfast-Timeout-Ms", "1000");
    edge.fake.inject_fault(InjectedCallFault::Hang);
    send(quick("POST", "/devices/lamp/telemetry").body("1"))
        .await
        .problem(504, "unknown");
    edge.fake.inject_fault(InjectedCallFault::Hang);
    send(as_json(quick("PUT", "/devices/lamp"), "{}"))
        .await
        .problem(504, "unknown");
    edge.fake.inject_fault(InjectedCallFault::Hang);
    send(quick("GET", "/devices/lamp")).await.problem(503, "unavailable");
    edge.fake.inject_fault(InjectedCallFault::Hang);
    edge.get("/devices/lamp/telemetry?timeout_ms=1000")
        .await
        .problem(503, "unavailable");
}

#[actix_web::test]
async fn out_of_range_timeouts_are_rejected() {
    let edge = test_server();
    for bad in ["99", "60001", "x", "", "-5"] {
        let request = edge
            .request("GET", "/devices/lamp")
            .header("X-Holdfast-Timeout-Ms", bad);
        send(request).await.problem(400, "bad-parameter");
        edge.get(&format!("/devices/lamp?timeout_ms={bad}"))
            .await
            .problem(400, "bad-parameter");
    }
}

#[actix_web::test]
async fn a_panic_in_a_handler_is_contained() {
    let edge = test_server();
    edge.create("lamp").await;
    edge.fake.inject_fault(InjectedCallFault::Panic);
    edge.get("/devices/lamp").await.problem(500, "internal");
    edge.get("/devices/lamp").await.expect(200);
}

async fn in_flight(edge: &TestServer) -> tokio::task::JoinHandle<u16> {
    edge.fake.inject_fault(InjectedCallFault::Hang);
    let request = edge
        .request("GET", "/devices/lamp")
        .header("X-Holdfast-Timeout-Ms", "2000");
    let task = actix_web::rt::spawn(async move { send(request).await.status });
    super::eventually("the request arrives", || edge.fake.pending_faults() == 0).await;
    task
}

#[actix_web::test]
async fn shutdown_waits_for_in_flight_requests() {
    let edge = test_server();
    let task = in_flight(&edge).await;
    assert!(edge.server.stop(Duration::from_secs(10)).await);
    assert_eq!(task.await.unwrap(), 503, "the request completes during shutdown");
    assert!(
        edge.anonymous("GET", "/livez").send().await.is_err(),
        "the listener is closed"
    );
}

#[actix_web::test]
async fn shutdown_ends_a_long_poll_with_an_empty_page() {
    let edge = test_server();
    edge.fake.has_empty_feeds.store(true, Ordering::Relaxed);
    let request = edge
        .request("GET", "/feeds/telemetry/0?wait=30s")
        .header("X-Holdfast-Timeout-Ms", "10000");
    let task = actix_web::rt::spawn(async move { send(request).await });
    super::eventually("the request arrives", || {
        edge.fake.was_feed_read.load(Ordering::Relaxed)
    })
    .await;
    assert!(edge.server.stop(Duration::from_secs(5)).await);
    let response = task.await.unwrap().expect(200);
    assert_eq!(response.json()["items"], serde_json::json!([]));
}

#[actix_web::test]
async fn shutdown_respects_its_deadline() {
    let edge = test_server();
    let task = in_flight(&edge).await;
    assert!(!edge.server.stop(Duration::from_millis(1)).await);
    task.abort();
}
