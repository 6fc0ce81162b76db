#![allow(clippy::unwrap_used, clippy::disallowed_methods)] // tests run in real time
//! Clients that never read use bounded memory (G7): devices with downlinks, HTTP clients with pages, and live event
//! subscribers. See `limits.md` for the limits.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use holdfast_tests::clients::raw::{self, RawMqttClient};
use holdfast_tests::harness::{client, eventually, TestCluster};

/// Normal memory fluctuation of a busy node, from unflushed memtables and the allocator.
const NOISE_BYTES: u64 = 64 << 20;

fn anonymous(cluster: &TestCluster) -> u64 {
    cluster.process(1).anonymous_bytes().unwrap()
}

fn post(cluster: &TestCluster, bodies: &[(String, String)]) {
    let http = client(Duration::from_secs(60));
    cluster.runtime().block_on(async {
        let sent = bodies.iter().map(|(path, body)| {
            http.post(format!("http://{}{path}", cluster.http()[0]))
                .bearer_auth(&cluster.file.token)
                .header("Content-Type", "application/json")
                .body(body.clone())
                .send()
        });
        for response in futures::future::join_all(sent).await {
            response.unwrap().error_for_status().unwrap();
        }
    });
}

/// Sends a request without reading the response.
fn send_unread(cluster: &TestCluster, path: &str, extra_headers: &str) -> TcpStream {
    let mut stream = TcpStream::connect(cluster.http()[0]).unwrap();
    let token = &cluster.file.token;
    let request = format!("GET {path} HTTP/1.1\r\nHost: node\r\nAuthorization: Bearer {token}\r\n{extra_headers}\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

/// Writes `megabytes` of telemetry to one device.
fn fill(cluster: &TestCluster, device: &str, megabytes: usize) {
    RawMqttClient::connected(cluster.mqtt()[0], 5, device);
    let body = format!("\"{}\"", "x".repeat(200 << 10));
    for _ in 0..megabytes {
        let one = (format!("/api/v1/devices/{device}/telemetry"), body.clone());
        post(cluster, &vec![one; 5]);
    }
}

/// Like [`fill`], one megabyte at a time; returns the node's peak anonymous memory in bytes.
fn peak_memory_during_fill(cluster: &TestCluster, device: &str, megabytes: usize) -> u64 {
    let filled = (0..megabytes).map(|_| {
        fill(cluster, device, 1);
        anonymous(cluster)
    });
    filled.max().unwrap_or(0)
}

/// Unread pages use at most the response memory budget. The kernel eventually times out those connections, which frees
/// the budget.
#[test]
fn pages_that_are_not_read_cost_bounded_memory() {
    const CLIENTS: usize = 60;
    const RESPONSE_BUDGET: u64 = 16 << 20;
    let budget = RESPONSE_BUDGET.to_string();
    let cluster = TestCluster::up_with(
        1,
        &[
            ("HOLDFAST_LIMITS_HTTP_ANSWER_BYTES_MAX", &budget),
            ("HOLDFAST_LIMITS_SLOW_READER_TIMEOUT", "5s"),
        ],
    );
    fill(&cluster, "full", 5);
    let page = "/api/v1/devices/full/telemetry?limit=1000";
    let before = anonymous(&cluster);
    let non_readers: Vec<TcpStream> = (0..CLIENTS).map(|_| send_unread(&cluster, page, "")).collect();
    let status = || {
        let url = format!("http://{}{page}", cluster.http()[0]);
        let http = client(Duration::from_secs(20));
        let request = async { http.get(url).bearer_auth(&cluster.file.token).send().await };
        let response = cluster.runtime().block_on(request).map_err(|error| error.to_string())?;
        Ok::<_, String>(response.status().as_u16())
    };
    let mut peak = 0;
    eventually("a request is rejected with 429", Duration::from_secs(30), || {
        peak = peak.max(anonymous(&cluster));
        let status = status()?;
        (status == 429).then_some(()).ok_or(status.to_string())
    });
    eventually("requests are served again", Duration::from_secs(60), || {
        peak = peak.max(anonymous(&cluster));
        let status = status()?;
        (status == 200).then_some(()).ok_or(status.to_string())
    });
    let (grown, limit) = (peak.saturating_sub(before), 2 * RESPONSE_BUDGET + NOISE_BYTES);
    println!("anonymous memory grew by {} KiB of {}", grown >> 10, limit >> 10);
    assert!(grown < limit, "{CLIENTS} pages that are not read cost {grown} bytes");
    drop(non_readers);
}

/// Subscribers of live events that read nothing, over SSE and over WebSocket.
#[test]
fn live_events_that_are_not_read_cost_bounded_memory() {
    const EACH: usize = 20;
    let cluster = TestCluster::up_with(1, &[("HOLDFAST_LIMITS_SLOW_READER_TIMEOUT", "1h")]);
    // Measure a baseline peak under the same load without subscribers. The first fill warms up memory that stays
    // allocated.
    fill(&cluster, "loud", 30);
    let before = peak_memory_during_fill(&cluster, "loud", 30);
    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                   Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    let path = "/api/v1/events?devices=loud";
    let mut non_readers: Vec<TcpStream> = (0..2 * EACH)
        .map(|number| send_unread(&cluster, path, if number < EACH { "" } else { upgrade }))
        .collect();
    for stream in &mut non_readers {
        let mut head = [0; 12];
        stream.read_exact(&mut head).unwrap();
        assert!(head.ends_with(b"200") || head.ends_with(b"101"), "{head:?}");
    }
    let peak = peak_memory_during_fill(&cluster, "loud", 30);
    // Buffering the 30 MB load for each subscriber would take 1.2 GB. The limit allows for the log's 64 MB memtables,
    // one or two of which may be waiting to be flushed.
    let (grown, limit) = (peak.saturating_sub(before), 400 << 20);
    println!("anonymous memory grew by {} KiB of {}", grown >> 10, limit >> 10);
    assert!(
        grown < limit,
        "{} subscribers that do not read cost {grown} bytes",
        non_readers.len()
    );
}

/// Devices that subscribe but never read: calls and changes queue up to their limits, the rest are rejected or dropped,
/// and the device is eventually disconnected.
#[test]
fn downlinks_that_are_not_read_cost_bounded_memory() {
    const DEVICES: usize = 30;
    let cluster = TestCluster::up_with(1, &[("HOLDFAST_LIMITS_SLOW_READER_TIMEOUT", "10s")]);
    let non_readers: Vec<RawMqttClient> = (0..DEVICES)
        .map(|number| {
            let id = format!("deaf-{number}");
            let mut raw = RawMqttClient::connected(cluster.mqtt()[0], 5, &id);
            raw.send(&raw::subscribe(5, 1, format!("devices/{id}/#"), 0));
            raw.next_packet();
            raw
        })
        .collect();
    let before = anonymous(&cluster);
    let mut peak = 0;
    let http = client(Duration::from_secs(60));
    let payload = "x".repeat(100 << 10);
    let mut refused = 0;
    for _ in 0..20 {
        // Each device gets more calls than its connection can queue.
        let calls = (0..DEVICES * 2).map(|number| {
            let device = number % DEVICES;
            let url = format!(
                "http://{}/api/v1/devices/deaf-{device}/methods/blink",
                cluster.http()[0]
            );
            let body = serde_json::json!({"payload": payload, "timeout_ms": 1_000});
            http.post(url).bearer_auth(&cluster.file.token).json(&body).send()
        });
        let responses = cluster
            .runtime()
            .block_on(async { futures::future::join_all(calls).await });
        for response in responses {
            let status = response.unwrap().status().as_u16();
            assert!([404, 429, 504].contains(&status), "a call ended with {status}");
            refused += usize::from(status != 504);
        }
        peak = peak.max(anonymous(&cluster));
    }
    let (grown, limit) = (peak.saturating_sub(before), DEVICES as u64 * (1 << 20) + NOISE_BYTES);
    println!(
        "anonymous memory grew by {} KiB of {}, {refused} calls refused",
        grown >> 10,
        limit >> 10
    );
    assert!(grown < limit, "{DEVICES} devices that do not read cost {grown} bytes");
    eventually("non-reading devices are disconnected", Duration::from_secs(60), || {
        let open = cluster.counter(1, "holdfast_mqtt_connections");
        (open == 0.0).then_some(()).ok_or(format!("{open} are open"))
    });
    drop(non_readers);
}
