//! Tests of the telemetry time series endpoint.

use serde_json::{json, Value};

use super::{test_server, TestServer};

/// Time range that covers the fake backend's messages, which are milliseconds apart.
const TIME_RANGE: &str = "from=2023-11-14T22:13:20Z&to=2023-11-14T22:13:21Z&step=1s";

async fn create_with_telemetry(edge: &TestServer, device: &str, bodies: &[&str]) {
    edge.create(device).await;
    for body in bodies {
        let path = format!("/devices/{device}/telemetry");
        let request = edge.request("POST", &path).body((*body).to_owned());
        super::send(request).await.expect(201);
    }
}

#[actix_web::test]
async fn numbers_become_points_and_everything_else_is_counted() {
    let edge = test_server();
    create_with_telemetry(
        &edge,
        "lamp",
        &[
            r#"{"t":1}"#,
            r#"{"t":-4.5}"#,
            r#"{"t":"warm"}"#,
            r#"{"h":1}"#,
            "off",
            r#"{"t":8}"#,
        ],
    )
    .await;
    create_with_telemetry(&edge, "pump", &["7", "true"]).await;
    let path = format!("/telemetry-series?device=lamp&value=body.t&{TIME_RANGE}");
    let response = edge.get(&path).await.expect(200).json();
    let at = "2023-11-14T22:13:20.000Z";
    let point = json!({"at": at, "count": 3, "avg": 1.5, "min": -4.5, "max": 8.0, "first": 1.0, "last": 8.0});
    let expected = json!([{"device": "lamp", "value": "body.t", "points": [point], "not_numbers": 1}]);
    assert_eq!(response["series"], expected);
    assert_eq!(response["step"], "1s");

    let both = edge
        .get(&format!("/telemetry-series?device=pump&device=lamp&{TIME_RANGE}"))
        .await;
    let both = both.expect(200).json();
    let response = both["series"].as_array().unwrap().iter();
    let response: Vec<(&Value, &Value)> = response.map(|one| (&one["device"], &one["points"][0]["avg"])).collect();
    assert_eq!(
        response,
        [(&json!("pump"), &json!(4.0)), (&json!("lamp"), &Value::Null)]
    );
}

#[actix_web::test]
async fn a_backlog_is_charted_at_its_event_times() {
    let edge = test_server();
    edge.create("lamp").await;
    for (header, at, t) in [
        ("X-Holdfast-Device-Time", "2023-11-14T11:30:00Z", 3),
        ("iothub-creation-time-utc", "2023-11-14T10:00:00Z", 1),
        ("iothub-app-iothub-creation-time-utc", "2023-11-14T11:10:00Z", 2),
        ("X-Holdfast-Property-iothub-creation-time-utc", "noon", 9),
    ] {
        let request = edge.request("POST", "/devices/lamp/telemetry").header(header, at);
        super::send(request.body(json!({ "t": t, "ts": at }).to_string()))
            .await
            .expect(201);
    }
    let path = "/telemetry-series?device=lamp&value=body.t&from=2023-11-14T10:00:00Z&to=2023-11-14T12:00:00Z&step=1h";
    for time in ["device", "body.ts"] {
        let answer = edge.get(&format!("{path}&time={time}")).await.expect(200).json();
        let series = &answer["series"][0];
        let points = series["points"].as_array().unwrap().iter();
        let points: Value = points.map(|point| json!([point["first"], point["last"]])).collect();
        assert_eq!(points, json!([[1.0, 1.0], [2.0, 3.0]]), "{time}");
        assert_eq!(series["unreadable_times"], 1);
    }
    let bounded = edge
        .get(&format!("{path}&time=device&late=1h"))
        .await
        .expect(200)
        .json();
    assert_eq!(bounded["series"][0]["points"], json!([]));
}

#[actix_web::test]
async fn a_misspelt_value_gets_a_hint() {
    let edge = test_server();
    create_with_telemetry(&edge, "lamp", &[r#"{"temp":1,"air":{"h":2},"name":"x"}"#]).await;
    let path = format!("/telemetry-series?device=lamp&value=body.tmp&{TIME_RANGE}");
    let answer = edge.get(&path).await.expect(200).json();
    let hint = answer["series"][0]["hint"].as_str().unwrap();
    assert!(hint.starts_with("no message has body.tmp"), "{hint}");
    assert!(hint.contains("body.temp") && hint.contains("body.air.h"), "{hint}");
}

#[actix_web::test]
async fn backtest_starts_at_registration_and_sorts_batches() {
    let edge = test_server();
    edge.create("lamp").await;
    let path = "/rules/r/test?from=2023-11-07T00:00:00Z&to=2023-11-14T22:18:00Z";
    let silent = edge
        .send_json("POST", path, r#"{"silent":"10m"}"#)
        .await
        .expect(200)
        .json();
    assert_eq!((&silent["devices"], &silent["alarms"]), (&json!(1), &json!(0)));
    let batch = r#"[{"body":{"t":1},"properties":{"iothub-creation-time-utc":"2023-11-14T11:00:00Z"}},
        {"body":{"t":9},"device_time":"2023-11-14T10:00:00Z"}]"#;
    let stored = edge.send_json("POST", "/devices/lamp/telemetry/batch", batch).await;
    assert_eq!(stored.json()["stored"], 2);
    let rule = r#"{"raise":"body.t > 5","hold":"10m","time":"device"}"#;
    let backtest = edge.send_json("POST", path, rule).await.expect(200).json();
    let times =
        ["since", "raised_at", "ended_at"].map(|name| backtest["items"][0][name].as_str().map(|at| &at[11..16]));
    assert_eq!(times, [Some("10:00"), Some("10:10"), Some("11:00")], "{backtest}");
    // One alarm in an hour of readings, although they were stored at once.
    for rule in [rule, r#"{"raise":"body.t > 5"}"#] {
        let backtest = edge.send_json("POST", path, rule).await.expect(200).json();
        assert_eq!(backtest["alarms_per_day"], 24.0, "{rule}: {backtest}");
    }
}

#[actix_web::test]
async fn invalid_query_names_the_parameter() {
    let edge = test_server();
    edge.create("lamp").await;
    for (query, named) in [
        ("", "device"),
        ("device=lamp&value=tags.t", "value"),
        ("device=lamp&from=yesterday", "from"),
        ("device=lamp&from=2026-01-02T00:00:00Z&to=2026-01-01T00:00:00Z", "from"),
        ("device=lamp&from=2999-01-01T00:00:00Z", "from"),
        ("device=lamp&step=1ms", "step"),
        ("device=lamp&points=0", "points"),
        ("device=lamp&fill=zero", "fill"),
        ("device=lamp&time=tags.ts", "time"),
        ("device=lamp&late=1h", "late"),
        ("device=lamp&time=device&late=soon", "late"),
        ("device=lamp&bucket=5m", "bucket"),
        ("device=lamp&from=-1h&from=-2h", "from"),
    ] {
        let problem = edge.get(&format!("/telemetry-series?{query}")).await.expect(400).json();
        assert_eq!(problem["parameter"], named, "{query}: {problem}");
    }
    edge.get("/telemetry-series?device=nobody").await.expect(404);
    edge.get("/telemetry-series?device=lamp&from=-7d").await.expect(200);
}
