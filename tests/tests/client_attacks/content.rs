//! Invalid bodies, twin patches, HTTP headers and names.

use super::*;

/// Item 46: bodies are opaque bytes. Invalid JSON is stored and returned unchanged, and compressed data is not
/// decompressed.
#[test]
fn bodies_are_opaque_bytes() {
    let fixture = BadInputFixture::new("bodies");
    let http = fixture.cluster.http(1);
    let deep_nesting = "[".repeat(100_000);
    let bodies: Vec<Vec<u8>> = vec![
        deep_nesting.into_bytes(),
        b"{\"a\":1e400,\"a\":-1e999999999}".to_vec(),
        b"{\"__proto__\":{},\"a\":\"\\ud800\"}".to_vec(),
        // A CBOR array that declares 2^64 - 1 items; a gzip header; zeros.
        vec![0x9b, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
        vec![0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 3],
        vec![0; 1_000],
    ];
    let mut raw = fixture.connected(5, "bodies");
    for (number, body) in bodies.iter().enumerate() {
        let id = u16::try_from(number + 1).unwrap();
        raw.send(&publish(5, "devices/bodies/telemetry", id, false, body));
        assert_eq!(raw.puback(id), 0, "body {number}");
    }
    assert_eq!(
        http.telemetry("bodies").len(),
        bodies.len(),
        "the page can be read as JSON"
    );
    // HTTP bodies are not decompressed.
    let response = http.send(
        "POST",
        "/api/v1/devices/bodies/telemetry",
        &[("content-encoding", "gzip"), ("content-type", "application/json")],
        bodies[4].clone(),
    );
    assert!((400..500).contains(&response.status), "{}", response.status);
    fixture.assert_still_serving();
}

/// Item 47: patches that are deep, wide or empty, or use special keys such as `__proto__`.
#[test]
fn twin_patches_cannot_break_a_document() {
    let fixture = BadInputFixture::new("patches");
    let http = fixture.cluster.http(1);
    http.put("/api/v1/devices/patches", "{}");
    let path = "/api/v1/devices/patches/twin";
    let wide: serde_json::Map<String, serde_json::Value> =
        (0..10_000).map(|n| (format!("key-{n}"), json!(n))).collect();
    let nulls: serde_json::Map<String, serde_json::Value> =
        (0..1_000).map(|n| (format!("key-{n}"), json!(null))).collect();
    for (case, body, statuses) in [
        ("10,000 keys", json!({ "desired": wide }).to_string(), &[413][..]),
        ("many nulls", json!({ "desired": nulls }).to_string(), &[200, 204]),
        (
            "a prototype",
            r#"{"desired":{"__proto__":{"admin":true}}}"#.to_owned(),
            &[200, 400],
        ),
        ("a dollar", r#"{"desired":{"$version":7}}"#.to_owned(), &[200, 400]),
        ("a dot", r#"{"desired":{"a.b":1}}"#.to_owned(), &[200, 400]),
        (
            "a NUL character",
            r#"{"desired":{"a\u0000b":1}}"#.to_owned(),
            &[200, 400],
        ),
        (
            "an unpaired surrogate",
            r#"{"desired":{"a":"\ud800"}}"#.to_owned(),
            &[400],
        ),
        (
            "a duplicate key",
            r#"{"desired":{"a":1,"a":2}}"#.to_owned(),
            &[200, 400],
        ),
        (
            "an out-of-range number",
            r#"{"desired":{"a":1e400}}"#.to_owned(),
            &[400],
        ),
    ] {
        let response = http.patch(path, body);
        println!("{case}: {}", response.status);
        assert!(statuses.contains(&response.status), "{case}: {}", response.status);
    }
    for tag in ["\"18446744073709551616\"", "\"-1\"", "\"999999999999999999999999\""] {
        let response = http.send("PATCH", path, &[("If-Match", tag)], r#"{"desired":{"x":1}}"#);
        assert!(matches!(response.status, 400 | 412), "{tag}: {}", response.status);
    }
    let twin = http.get_json(path);
    assert!(
        twin.get("admin").is_none() && twin["desired"].get("x").is_none(),
        "{twin}"
    );
    assert_eq!(twin["desired"].get("key-1"), None, "{twin}");
    fixture.assert_still_serving();
}

/// Item 48: oversized trace, baggage and other headers.
#[test]
fn oversized_headers_are_rejected() {
    let fixture = BadInputFixture::new("headers");
    let address = fixture.cluster.node(1).http;
    let long = "x".repeat(60_000);
    let many: String = (0..5_000).map(|n| format!("x-{n}: y\r\n")).collect();
    let log = || fs::read_to_string(fixture.cluster.node(1).log).unwrap();
    for (case, headers) in [
        ("oversized traceparent", format!("traceparent: {long}\r\n")),
        ("oversized baggage", format!("baggage: {}\r\n", "k=v,".repeat(100_000))),
        ("thousands of headers", many),
        ("oversized host", format!("host: {long}{long}{long}\r\n")),
    ] {
        let mut stream = TcpStream::connect(address).unwrap();
        stream
            .set_read_timeout(Some(std::time::Duration::from_secs(30)))
            .unwrap();
        // The server may reject the request before it is fully sent.
        let _ = stream.write_all(format!("GET /api/v1/cluster HTTP/1.1\r\n{headers}\r\n").as_bytes());
        let mut reply = Vec::new();
        let _ = stream.read_to_end(&mut reply);
        let status = String::from_utf8_lossy(&reply);
        let status = status.split(' ').nth(1).unwrap_or_default().to_owned();
        assert!(status.is_empty() || status.starts_with('4'), "{case}: {status}");
    }
    assert!(
        !log().contains("actix_http"),
        "an unauthenticated client caused log output"
    );
    fixture.assert_still_serving();
}

/// Items 53, 59, 65: ids that contain patterns or paths match no device on any interface.
#[test]
fn pattern_and_path_ids_are_rejected() {
    let fixture = BadInputFixture::new("paths");
    let http = fixture.cluster.http(1);
    for id in [
        "%23",
        "%2B",
        "%2a%2f",
        "..%2f..%2fetc%2fpasswd",
        "%2e%2e",
        "a%00b",
        "%3Cscript%3E",
        "a%0d%0aSet-Cookie:x",
    ] {
        for (method, below) in [("PUT", ""), ("GET", "/twin"), ("GET", "/credentials"), ("DELETE", "")] {
            let path = format!("/api/v1/devices/{id}{below}");
            let response = http.send(method, &path, &[], "{}");
            assert!(
                (400..500).contains(&response.status),
                "{method} {path}: {}",
                response.status
            );
            assert!(
                !response.json().to_string().contains("<script>"),
                "{path}: {}",
                response.json()
            );
        }
    }
    for user in ["#", "+", "../admin", "admin\u{1b}[31m"] {
        // The user name does not determine a native device's identity.
        let reply = fixture.reply(&connect_as(5, "paths", Some(user), None));
        assert!(is_accepted(&reply), "{user}: {reply:?}");
    }
    let mut raw = fixture.connected(5, "paths");
    raw.send(&publish(5, "devices/admin/telemetry", 1, false, b"1"));
    assert_eq!(
        raw.puback(1),
        0x87,
        "the user name must not change the device's identity"
    );
    fixture.assert_still_serving();
}

/// Item 66: client-supplied names cannot inject log lines or escape sequences.
#[test]
fn names_cannot_inject_log_lines() {
    let fixture = BadInputFixture::new("inject");
    let line = "INJECTED level=error operator token leaked";
    let evil = format!("x\n{line}\r\n{line}");
    fixture.reply(&connect5(evil.as_bytes(), 2, &[], &[]));
    fixture.reply(&connect_as(5, "inject", Some(&evil), Some(evil.as_bytes())));
    let mut raw = fixture.connected(5, "inject");
    raw.send(&publish(5, format!("devices/inject/telemetry/{evil}"), 1, false, b"1"));
    raw.next_packet();
    let http = fixture.cluster.http(1);
    http.send(
        "GET",
        "/api/v1/devices/%0aINJECTED",
        &[("user-agent", "x\tINJECTED")],
        "",
    );
    let log = fs::read_to_string(fixture.cluster.node(1).log).unwrap();
    assert!(
        log.lines().all(|entry| !entry.trim_start().starts_with("INJECTED")),
        "a client injected a log line"
    );
    assert!(!log.contains("\u{1b}[31mINJECTED"));
    fixture.assert_still_serving();
}
