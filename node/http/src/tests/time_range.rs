//! Tests that queries over stored telemetry agree on the end of their time range.

use node_base::clock::now;
use node_base::rfc3339;
use serde_json::Value;

use super::{test_server, TestServer};

/// The number of messages that a backtest, a sample and two series find, given the parameters `range`.
async fn message_counts(server: &TestServer, range: &str) -> [u64; 4] {
    let count = |value: &Value| value.as_u64().unwrap_or_default();
    let path = format!("/rules/hot/test?{range}");
    let backtest = server.send_json("POST", &path, r#"{"raise":"body.t > 80"}"#).await;
    let sample = server.get(&format!("/decoders/*/test?{range}")).await;
    let path = format!("/telemetry-series?device=lamp&value=body.t&{range}");
    let by_stored_time = server.get(&path).await;
    let by_device_time = server.get(&format!("{path}&time=device&late=0s")).await;
    [
        count(&backtest.expect(200).json()["messages"]),
        count(&sample.expect(200).json()["messages"]),
        count(&by_stored_time.expect(200).json()["series"][0]["points"][0]["count"]),
        count(&by_device_time.expect(200).json()["series"][0]["points"][0]["count"]),
    ]
}

/// Registers a device and sends one message, with the leader's clock `ahead_ms` ahead. Returns the message's timestamp.
async fn send_with_leader_ahead(server: &TestServer, ahead_ms: u64) -> String {
    server.fake.set_leader_time(now().plus_millis(ahead_ms));
    server.create("lamp").await;
    let path = "/devices/lamp/telemetry";
    server.send_json("POST", path, r#"{"t":99}"#).await.expect(201);
    let page = server.get(path).await.expect(200).json();
    page["items"][0]["enqueued_at"].as_str().unwrap().to_owned()
}

#[actix_web::test]
async fn acknowledged_message_is_read_if_the_leader_clock_is_ahead() {
    let server = test_server();
    let stored_at = send_with_leader_ahead(&server, 900).await;
    for range in [&format!("from={stored_at}"), "from=-1h", "to=now"] {
        assert_eq!(message_counts(&server, range).await, [1; 4], "{range}");
    }
}

#[actix_web::test]
async fn explicit_end_is_exclusive() {
    let server = test_server();
    let stored_at = send_with_leader_ahead(&server, 0).await;
    assert_eq!(message_counts(&server, &format!("to={stored_at}")).await, [0; 4]);
    let later = rfc3339::text(rfc3339::parse(&stored_at).unwrap().plus_millis(1));
    assert_eq!(message_counts(&server, &format!("to={later}")).await, [1; 4]);
}
