#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests the documented size limits of jobs and tables against three real nodes.

use holdfast_tests::clients::dev::DevCluster;
use holdfast_tests::clients::{eventually, wait_until};
use serde_json::{json, Value};

const JOBS: &str = "/api/v1/jobs?timeout_ms=60000";

fn job(ids: usize, id_chars: usize) -> Value {
    let devices: Vec<String> = (0..ids).map(|number| format!("{number:0id_chars$}")).collect();
    json!({ "name": "long", "devices": devices, "do": { "tags": { "mark": 1 } } })
}

#[test]
fn job_is_limited_to_100_000_devices() {
    let cluster = DevCluster::shared(3);
    let http = cluster.http(2);
    let last = format!("/api/v1/devices/{:036}", 99_999);
    http.put(&last, "").expect(201);
    let mut large_work = job(1, 36);
    large_work["do"]["tags"]["mark"] = "x".repeat(300_000).into();
    for (refused, status, limit) in [
        (job(100_001, 8), 400, "at most 100000"),
        (job(70_000, 128), 400, "8 MiB"),
        (large_work, 413, "limits.http_body_bytes_max"),
    ] {
        let problem = http.post(JOBS, refused.to_string()).expect(status).json();
        assert!(problem["detail"].as_str().unwrap().contains(limit), "{problem}");
    }
    http.post(JOBS, job(100_000, 36).to_string()).expect(201);
    wait_until("the job reaches the last device of its list", || {
        let twin = http.get(&format!("{last}/twin")).json();
        twin["tags"]["mark"] == 1
    });
}

#[test]
fn table_is_limited_to_50_000_rows() {
    const TABLE: &str = "/api/v1/tables/limits?timeout_ms=60000";
    let table = |rows: usize, note: &str| {
        let row = |number| format!(r#"{{"id":"pump-{number:05}","max":80.5,"note":"{note}"}}"#);
        format!("[{}]", (0..rows).map(row).collect::<Vec<_>>().join(","))
    };
    let cluster = DevCluster::shared(3);
    let http = cluster.http(2);
    for (refused, limit) in [
        (table(50_001, ""), "50000 rows"),
        (table(5_000, &"x".repeat(1_000)), "4 MiB"),
    ] {
        let problem = http.put(TABLE, refused).expect(400).json();
        assert!(problem["detail"].as_str().unwrap().contains(limit), "{problem}");
    }
    http.put(TABLE, table(50_000, "north")).expect(200);
    eventually("another node has all rows", || {
        let rows = cluster.http(3).get(TABLE).json();
        (rows.as_array()?.len() == 50_000).then_some(())
    });
}
