#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Runs the cases of `docs/reference/attacks.md` that no other test covers, over real sockets against the built binary.
//! Each test checks the expected outcome, and that other clients are still served.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use holdfast_tests::clients::dev::{exit_and_output, holdfast, DevCluster};
use holdfast_tests::clients::raw::{connect, connect_as, packet, publish, subscribe, text, RawMqttClient};
use holdfast_tests::clients::{eventually, tools};
use serde_json::json;

/// Allowed growth of a node's resident memory per test; far less than retaining the input would take.
const GROWTH_BYTES_MAX: u64 = 192 << 20;

struct AttackFixture {
    cluster: Arc<DevCluster>,
    resident_before: u64,
    name: &'static str,
}

impl AttackFixture {
    fn new(name: &'static str) -> Self {
        let cluster = DevCluster::shared(1);
        Self {
            resident_before: cluster.resident_bytes(1),
            cluster,
            name,
        }
    }

    fn open(&self) -> RawMqttClient {
        RawMqttClient::open(self.cluster.node(1).mqtt)
    }

    fn connected(&self, version: u8, id: &str) -> RawMqttClient {
        RawMqttClient::connected(self.cluster.node(1).mqtt, version, id)
    }

    /// Sends `bytes` and returns the type and body of the first response packet, or `None` if the server just closes
    /// the connection.
    fn reply(&self, bytes: &[u8]) -> Option<(u8, Vec<u8>)> {
        let mut raw = self.open();
        raw.send(bytes);
        raw.next_packet()
    }

    fn assert_still_serving(self) {
        let id = format!("{}-good", self.name);
        let mut good = self.connected(5, &id);
        good.send(&publish(5, format!("devices/{id}/telemetry"), 1, false, b"{}"));
        assert_eq!(good.puback(1), 0);
        let grown = self.cluster.resident_bytes(1).saturating_sub(self.resident_before);
        assert!(
            grown < GROWTH_BYTES_MAX,
            "{}: resident memory grew by {grown} bytes",
            self.name
        );
        self.cluster.assert_no_panic();
        assert!(self.cluster.is_running(1));
    }
}

/// Builds an MQTT 5 CONNECT with the given flags and properties; `rest` follows the client id.
fn connect5(id: &[u8], flags: u8, properties: &[u8], rest: &[u8]) -> Vec<u8> {
    let mut body = text("MQTT");
    body.extend([5, flags, 0, 60]);
    body.push(u8::try_from(properties.len()).unwrap());
    body.extend_from_slice(properties);
    body.extend(text(id));
    body.extend_from_slice(rest);
    packet(0x10, &body)
}

/// Returns whether a CONNECT was accepted. Panics on any response other than a CONNACK or a close.
#[track_caller]
fn is_accepted(reply: &Option<(u8, Vec<u8>)>) -> bool {
    match reply {
        None => false,
        Some((0x20, body)) => body[1] == 0,
        Some(other) => panic!("unexpected response to CONNECT: {other:?}"),
    }
}

/// Items 3 to 5, 9: incorrect lengths in the header, in properties and in a will.
#[test]
fn incorrect_lengths_are_rejected() {
    let fixture = AttackFixture::new("lengths");
    let mut overlong = connect(5, "lengths", 60);
    // The same length in two bytes instead of one.
    let length = overlong[1];
    overlong.splice(1..2, [length | 0x80, 0]);
    let mut property_beyond = text("MQTT");
    property_beyond.extend([5, 2, 0, 60, 0x7f, 0x21, 0, 1]);
    property_beyond.extend(text("lengths"));
    let rows: Vec<(&str, Vec<u8>)> = vec![
        ("overlong length encoding", overlong),
        ("properties longer than the packet", packet(0x10, &property_beyond)),
        // A user property without a value, and one truncated in its name.
        (
            "user property without a value",
            connect5(b"lengths", 2, &[0x26, 0, 1, b'k'], &[]),
        ),
        (
            "truncated user property",
            connect5(b"lengths", 2, &[0x26, 0, 9, b'k'], &[]),
        ),
        // Will properties that belong to other packets, and a truncated will.
        (
            "a will with a topic alias",
            connect5(
                b"lengths",
                6,
                &[],
                &[&[3, 0x23, 0, 1][..], &text("devices/lengths/telemetry"), &text("x")].concat(),
            ),
        ),
        (
            "a will with an unknown property",
            connect5(
                b"lengths",
                6,
                &[],
                &[&[2, 0x7f, 0][..], &text("devices/lengths/telemetry"), &text("x")].concat(),
            ),
        ),
        (
            "a will without a payload",
            connect5(
                b"lengths",
                6,
                &[],
                &[&[0][..], &text("devices/lengths/telemetry")].concat(),
            ),
        ),
    ];
    for (case, bytes) in rows {
        let reply = fixture.reply(&bytes);
        assert!(!is_accepted(&reply), "{case}: {reply:?}");
    }
    fixture.assert_still_serving();
}

/// Item 10: thousands of rejected CONNECTs leak no resources.
#[test]
fn refused_connects_leak_nothing() {
    let fixture = AttackFixture::new("leak");
    let will = [&[0][..], &text("devices/somebody/telemetry"), &text(vec![b'x'; 30_000])].concat();
    let bytes = connect5(b"leak", 6, &[], &will);
    for _ in 0..2_000 {
        let reply = fixture.reply(&bytes);
        assert!(!is_accepted(&reply), "{reply:?}");
    }
    eventually("the rejected connections are closed", || {
        let open = fixture.cluster.http(1).metric("holdfast_mqtt_connections ");
        // Other tests in this binary share the node.
        (open < 100.0).then_some(())
    });
    fixture.assert_still_serving();
}

/// Item 15: names with invalid UTF-8 or invisible characters.
#[test]
fn invalid_names_are_rejected() {
    let fixture = AttackFixture::new("names");
    for (case, id) in [
        ("a surrogate", &b"a\xed\xa0\x80b"[..]),
        ("an overlong zero", b"a\xc0\x80b"),
        ("a control character", b"a\x01b"),
        ("a newline", b"a\nb"),
        ("a byte order mark", b"\xef\xbb\xbfa"),
        ("a homoglyph", "l\u{0430}mp".as_bytes()),
    ] {
        let reply = fixture.reply(&connect5(id, 2, &[], &[]));
        assert!(!is_accepted(&reply), "{case} in the client id: {reply:?}");
    }
    for (case, name) in [
        ("a surrogate", &b"\xed\xa0\x80"[..]),
        ("a truncated UTF-8 sequence", b"\xc3"),
    ] {
        let reply = fixture.reply(&connect5(b"names", 0x82, &[], &text(name)));
        assert!(!is_accepted(&reply), "{case} in the user name: {reply:?}");
    }
    for topic in [
        &b"devices/names/telemetry/\xed\xa0\x80"[..],
        b"devices/names/telemetry/\x01",
        b"devices/names/telemetry/\xef\xbb\xbf",
    ] {
        let mut raw = fixture.connected(5, "names");
        raw.send(&publish(5, topic, 1, false, b"1"));
        let (first, body) = raw.next_packet().expect("expected a response");
        let refused = matches!((first, &body[..]), (0xe0, [0x81 | 0x90, ..]) | (0x40, [0, 1, 0x90, ..]));
        assert!(refused, "{topic:?}: {first:#x} {body:?}");
    }
    fixture.assert_still_serving();
}

/// Item 17: a maximum-length topic and one with only separators cause neither deep recursion nor slow processing.
#[test]
fn huge_and_separator_only_topics_are_rejected() {
    let fixture = AttackFixture::new("levels");
    let long = "x".repeat(65_535);
    let levels = "/".repeat(65_400);
    for topic in [&long, &levels] {
        let mut raw = fixture.connected(5, "levels");
        raw.send(&publish(5, topic.as_str(), 1, false, b"1"));
        let (first, body) = raw.next_packet().expect("expected a response");
        let refused = matches!((first, &body[..]), (0xe0, [0x90, ..]) | (0x40, [0, 1, 0x90, ..]));
        assert!(refused, "{first:#x} {body:?}");
        let mut raw = fixture.connected(5, "levels");
        raw.send(&subscribe(5, 1, topic.as_str(), 0));
        let (first, body) = raw.next_packet().expect("expected a response");
        assert!(first == 0x90 && *body.last().unwrap() >= 0x80, "{first:#x} {body:?}");
    }
    fixture.assert_still_serving();
}

/// Items 18, 19, 41: misplaced wildcards, shared subscriptions, and filters that match other devices' topics.
#[test]
fn filters_outside_device_topics_are_rejected() {
    let fixture = AttackFixture::new("filters");
    let mut raw = fixture.connected(5, "filters");
    let rows = [
        ("#", 0x87),
        ("+/+/+", 0x87),
        ("devices/#", 0x87),
        ("devices/+/telemetry", 0x87),
        ("+/filters/#", 0x87),
        ("devices/other/#", 0x87),
        ("$SYS/#", 0x87),
        ("$share/g/devices/filters/#", 0x9e),
        ("$share//devices/filters/#", 0x9e),
        ("$share/a+b/devices/filters/#", 0x9e),
        ("devices/filters/#/x", 0x8f),
        ("devices/filters/+x", 0x8f),
        ("devices/filters/x#", 0x8f),
        ("", 0x8f),
        ("devices/filters/\0", 0x8f),
    ];
    for (number, (filter, expected)) in rows.into_iter().enumerate() {
        let id = u16::try_from(number + 1).unwrap();
        raw.send(&subscribe(5, id, filter, 1));
        match raw.next_packet() {
            Some((0x90, body)) => {
                let code = *body.last().unwrap();
                println!("{filter:?}: {code:#x}");
                assert!(code >= 0x80, "{filter:?} is granted");
                assert_eq!(format!("{code:#x}"), format!("{expected:#x}"), "{filter:?}");
            }
            // A malformed filter may close the connection.
            Some((0xe0, body)) if matches!(body[0], 0x81 | 0x82 | 0x8f) => {
                println!("{filter:?}: closed with {:#x}", body[0]);
                raw = fixture.connected(5, "filters");
            }
            other => panic!("{filter:?}: {other:?}"),
        }
    }
    fixture.assert_still_serving();
}

/// Items 22 to 24, 28: contradictory flags, other protocols, bridge mode and PROXY headers.
#[test]
fn contradictory_connects_are_rejected() {
    let fixture = AttackFixture::new("flags");
    let with = |level: u8, flags: u8, rest: &[u8]| {
        let mut body = text("MQTT");
        body.extend([level, flags, 0, 60]);
        if level == 5 {
            body.push(0);
        }
        body.extend(text("flags"));
        body.extend_from_slice(rest);
        packet(0x10, &body)
    };
    let will = [text("devices/flags/telemetry"), text("x")].concat();
    let rows: Vec<(&str, Vec<u8>)> = vec![
        ("a password without a user name", with(4, 0x42, &text("p"))),
        ("will QoS without a will", with(4, 0x0a, &[])),
        ("will retain without a will", with(4, 0x22, &[])),
        ("will QoS without a will in 5", with(5, 0x0a, &[])),
        ("will QoS 3", with(4, 0x1e, &will)),
        ("bridge flag without a protocol version", with(0x80, 2, &[])),
        ("level 0", with(0, 2, &[])),
        ("PROXY v1 header", b"PROXY TCP4 10.0.0.1 10.0.0.2 1 2\r\n".to_vec()),
        (
            "PROXY v2 header",
            [&b"\r\n\r\n\0\r\nQUIT\n\x21\x11\xff\xff"[..], &[0; 64]].concat(),
        ),
    ];
    for (case, bytes) in rows {
        let reply = fixture.reply(&bytes);
        assert!(!is_accepted(&reply), "{case}: {reply:?}");
    }
    fixture.assert_still_serving();
}

/// Item 26: the maximum subscription identifier is accepted and larger ones are rejected.
#[test]
fn subscription_identifier_range_is_enforced() {
    let fixture = AttackFixture::new("subid");
    let with = |identifier: &[u8]| {
        let mut body = vec![0, 1, u8::try_from(identifier.len() + 1).unwrap(), 0x0b];
        body.extend_from_slice(identifier);
        body.extend(text("devices/subid/#"));
        body.push(0);
        packet(0x82, &body)
    };
    let mut raw = fixture.connected(5, "subid");
    raw.send(&with(&[0xff, 0xff, 0xff, 0x7f]));
    assert_eq!(raw.next_packet().unwrap().1.last(), Some(&0));
    for beyond in [&[0xff, 0xff, 0xff, 0xff, 0x01][..], &[0x80, 0x80, 0x80, 0x80, 0x01]] {
        let mut raw = fixture.connected(5, "subid");
        raw.send(&with(beyond));
        assert!(matches!(raw.disconnect_reason(), 0x81 | 0x82), "{beyond:?}");
    }
    fixture.assert_still_serving();
}

/// Builds a client WebSocket frame with an all-zero mask.
fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let mut out = vec![first];
    match payload.len() {
        small @ 0..=125 => out.push(0x80 | small as u8),
        middle => {
            out.push(0x80 | 126);
            out.extend(u16::try_from(middle).unwrap().to_be_bytes());
        }
    }
    out.extend([0; 4]);
    out.extend_from_slice(payload);
    out
}

fn websocket(address: SocketAddr, extra: &str) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream
        .set_read_timeout(Some(std::time::Duration::from_secs(30)))
        .unwrap();
    let request = format!(
        "GET /mqtt HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n\
         {extra}\r\n"
    );
    stream.write_all(request.as_bytes()).unwrap();
    let (mut head, mut byte) = (Vec::new(), [0]);
    while !head.ends_with(b"\r\n\r\n") {
        stream.read_exact(&mut byte).unwrap();
        head.push(byte[0]);
    }
    (stream, String::from_utf8(head).unwrap())
}

/// Item 29: compression is not negotiated, which rules out compression bombs. Ping floods and one-byte frames cost no
/// more than their size.
#[test]
fn websocket_compression_is_not_offered_and_floods_are_bounded() {
    let fixture = AttackFixture::new("wsflood");
    let address = fixture.cluster.node(1).ws;
    let (mut stream, head) = websocket(address, "Sec-WebSocket-Extensions: permessage-deflate\r\n");
    assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
    assert!(!head.to_ascii_lowercase().contains("permessage-deflate"), "{head}");
    // Send a frame with the compression bit set anyway.
    stream.write_all(&frame(0xc2, &connect(5, "wsflood", 60))).unwrap();
    let mut reply = Vec::new();
    let _ = stream.read_to_end(&mut reply);
    // Closed with 1002, protocol error.
    assert_eq!(reply[..4], [0x88, reply[1], 0x03, 0xea], "{reply:?}");

    // One packet fragmented into one-byte frames of one message, with pings in between.
    let (mut stream, _) = websocket(address, "");
    let bytes = connect(5, "wsflood", 60);
    for (at, byte) in bytes.iter().enumerate() {
        let first = if at == 0 { 0x02 } else { 0x00 };
        let last = if at + 1 == bytes.len() { 0x80 } else { 0 };
        stream.write_all(&frame(first | last, &[*byte])).unwrap();
        stream.write_all(&frame(0x89, b"")).unwrap();
    }
    // For a burst of pings, only the last one must be answered.
    let flood = frame(0x89, &[b'p'; 125]).repeat(100);
    let mut reader = stream.try_clone().unwrap();
    let reading = std::thread::spawn(move || {
        // Read until the PINGRESP, which follows all pongs.
        let (mut received, mut buffer) = (Vec::new(), vec![0; 64 * 1024]);
        while !received.ends_with(&[0x82, 2, 0xd0, 0]) {
            match reader.read(&mut buffer) {
                Ok(0) | Err(_) => return None,
                Ok(count) => received.extend_from_slice(&buffer[..count]),
            }
        }
        Some(received.len())
    });
    for _ in 0..200 {
        stream.write_all(&flood).unwrap();
    }
    stream.write_all(&frame(0x82, &packet(0xc0, &[]))).unwrap();
    let received = reading.join().unwrap().expect("the connection should stay open");
    assert!(received > 127, "{received} bytes");
    fixture.assert_still_serving();
}

/// Item 30: untrusted certificates do not authenticate a device, even with a matching name.
#[test]
fn untrusted_certificates_are_rejected() {
    let fixture = AttackFixture::new("certs");
    let cluster = &fixture.cluster;
    let dir = tempfile::tempdir().unwrap();
    let openssl = |line: &str| {
        let mut command = std::process::Command::new(tools::require("openssl", "openssl"));
        let output = command.args(line.split(' ')).current_dir(dir.path()).output().unwrap();
        let (code, printed) = exit_and_output(&output);
        assert_eq!(code, 0, "{line}: {printed}");
    };
    // The device requires a certificate from a trusted CA; none of these has one.
    let http = cluster.http(1);
    http.send("PUT", "/api/v1/devices/certs", &[], "{}");
    let kind = [("content-type", "application/json")];
    http.send(
        "PUT",
        "/api/v1/devices/certs/credentials",
        &kind,
        json!({"type": "authority"}).to_string(),
    )
    .expect(200);
    let usage = "-addext extendedKeyUsage=serverAuth";
    for (name, subject, more) in [
        ("self", "/CN=certs", ""),
        ("server", "/CN=certs", usage),
        ("wildcard", "/CN=*", ""),
        ("wide", "/CN=*.com", ""),
        ("ca", "/CN=certs", "-addext basicConstraints=critical,CA:TRUE"),
    ] {
        let mut line = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout {name}.key -out {name}.pem \
             -days 1 -subj {subject}"
        );
        if !more.is_empty() {
            line += &format!(" {more}");
        }
        openssl(&line);
        let mut command = std::process::Command::new(tools::require("mosquitto_pub", "mosquitto-clients"));
        let port = cluster.node(1).mqtts.port().to_string();
        command.args(["-h", "127.0.0.1", "-p", &port, "-V", "mqttv5", "-i", "certs", "-q", "1"]);
        command
            .args(["-t", "devices/certs/telemetry", "-m", "1", "--cafile"])
            .arg(cluster.file().ca);
        command.arg("--cert").arg(dir.path().join(format!("{name}.pem")));
        command.arg("--key").arg(dir.path().join(format!("{name}.key")));
        let (code, printed) = exit_and_output(&command.output().unwrap());
        assert!(code != 0, "certificate {name} authenticated the device: {printed}");
    }
    assert!(http.telemetry("certs").is_empty());
    let log = fs::read_to_string(cluster.node(1).log).unwrap();
    assert!(!log.contains("rustls::"), "an unauthenticated client caused log output");
    fixture.assert_still_serving();
}

/// Item 36: keep-alive 0 and the maximum are accepted unchanged. The connection limit and TCP keepalive bound such
/// connections.
#[test]
fn zero_and_maximum_keep_alive_are_accepted() {
    let fixture = AttackFixture::new("alive");
    for keep_alive in [0, 65_535] {
        let (first, body) = fixture.reply(&connect(5, "alive", keep_alive)).expect("a CONNACK");
        assert_eq!((first, body[1]), (0x20, 0));
        // Server Keep Alive: property 0x13.
        assert!(!body.contains(&0x13), "{body:?}");
    }
    fixture.assert_still_serving();
}

/// Item 37: an unlimited session expiry is capped, and the CONNACK reports the cap.
#[test]
fn unlimited_session_expiry_is_capped() {
    let fixture = AttackFixture::new("forever");
    let reply = fixture.reply(&connect5(b"forever", 0, &[0x11, 0xff, 0xff, 0xff, 0xff], &[]));
    let (first, body) = reply.expect("a CONNACK");
    assert_eq!((first, body[1]), (0x20, 0));
    // Session Expiry Interval: property 0x11, four bytes.
    let at = body
        .windows(5)
        .position(|five| five[0] == 0x11)
        .expect("expected a session expiry property");
    let secs = u32::from_be_bytes([body[at + 1], body[at + 2], body[at + 3], body[at + 4]]);
    assert_eq!(secs, 7 * 86_400);
    fixture.assert_still_serving();
}

/// Item 38: after hundreds of takeovers, one working connection and exactly one session remain.
#[test]
fn repeated_takeovers_leave_one_session() {
    let fixture = AttackFixture::new("pingpong");
    let mut last = fixture.connected(5, "pingpong");
    for round in 0..300u32 {
        let version = if round % 2 == 0 { 4 } else { 5 };
        let next = fixture.connected(version, "pingpong");
        // The previous connection gets a DISCONNECT or is just closed.
        while let Some((first, body)) = last.next_packet() {
            assert!(first == 0xe0 && body.first() == Some(&0x8e), "{first:#x} {body:?}");
        }
        last = next;
    }
    last.send(&publish(5, "devices/pingpong/telemetry", 1, false, b"1"));
    assert_eq!(last.puback(1), 0);
    let device = fixture
        .cluster
        .http(1)
        .get("/api/v1/devices/pingpong")
        .expect(200)
        .json();
    assert_eq!(
        device["connection"]["state"]
            .as_str()
            .or(device["connection"]["status"].as_str()),
        Some("connected"),
        "{device}"
    );
    fixture.assert_still_serving();
}

/// Item 40: a SUBSCRIBE filled with filters promptly gets a code for each, and only a few are granted.
#[test]
fn large_subscribe_gets_a_code_per_filter() {
    let fixture = AttackFixture::new("filling");
    let mut raw = fixture.connected(5, "filling");
    let mut body = vec![0, 1, 0];
    let mut count = 0;
    while body.len() < 250_000 {
        body.extend(text(format!("devices/filling/{count}")));
        body.push(0);
        count += 1;
    }
    raw.send(&packet(0x82, &body));
    match raw.next_packet() {
        Some((0x90, body)) => {
            let codes = &body[body.len() - count..];
            let granted = codes.iter().filter(|code| **code < 0x80).count();
            assert!(granted <= 32, "{granted} of {count} are granted");
        }
        Some((0xe0, body)) => assert!(body[0] >= 0x80, "{body:?}"),
        other => panic!("{other:?}"),
    }
    fixture.assert_still_serving();
}

/// Item 27: the SUBACK would exceed the client's maximum packet size and cannot be sent.
#[test]
fn oversized_response_closes_the_connection() {
    let fixture = AttackFixture::new("smallest");
    let mut raw = fixture.open();
    // Maximum Packet Size 60.
    raw.send(&connect5(b"smallest", 2, &[0x27, 0, 0, 0, 60], &[]));
    assert_eq!(raw.next_packet().expect("a CONNACK").1[1], 0);
    let mut body = vec![0, 1, 0];
    for _ in 0..60 {
        body.extend(text("a"));
        body.push(0);
    }
    raw.send(&packet(0x82, &body));
    assert_eq!(raw.disconnect_reason(), 0x95);
    fixture.assert_still_serving();
}

/// Items 42, 43: messages are not retained or forwarded to other devices.
#[test]
fn retained_publish_is_not_retained() {
    let fixture = AttackFixture::new("retained");
    let mut raw = fixture.connected(5, "retained");
    let mut body = text("devices/retained/telemetry");
    body.extend([0, 1, 0]);
    body.extend(b"kept");
    raw.send(&packet(0x33, &body));
    assert_eq!(raw.puback(1), 0);
    raw.send(&subscribe(5, 2, "devices/retained/#", 1));
    assert_eq!(raw.next_packet().unwrap().0, 0x90);
    // The PINGRESP would follow any retained message.
    raw.send(&packet(0xc0, &[]));
    assert_eq!(raw.next_packet().unwrap().0, 0xd0);
    fixture.assert_still_serving();
}

/// Items 44, 50: extreme expiry intervals and device timestamps do not affect message order.
#[test]
fn extreme_timestamps_do_not_affect_order() {
    let fixture = AttackFixture::new("times");
    let mut raw = fixture.connected(5, "times");
    let mut id = 0;
    let mut send = |properties: &[u8], raw: &mut RawMqttClient| {
        id += 1;
        let mut body = text("devices/times/telemetry");
        body.extend([0, id]);
        body.push(u8::try_from(properties.len()).unwrap());
        body.extend_from_slice(properties);
        body.extend(format!("{id}").bytes());
        raw.send(&packet(0x32, &body));
        raw.puback(u16::from(id))
    };
    for expiry in [0u32, u32::MAX] {
        let code = send(&[&[0x02][..], &expiry.to_be_bytes()].concat(), &mut raw);
        assert_eq!(code, 0, "message expiry {expiry}");
    }
    for time in [
        "253402300799000",
        "99999999999999999999",
        "-1",
        "9999-12-31T23:59:59Z",
        "0",
    ] {
        let code = send(&[&[0x26][..], &text("hf-device-time"), &text(time)].concat(), &mut raw);
        assert!(code == 0 || code == 0x99, "{time}: {code:#x}");
    }
    assert_eq!(send(&[], &mut raw), 0);
    let rows = fixture.cluster.http(1).telemetry("times");
    let seqs: Vec<u64> = rows.iter().map(|row| row["seq"].as_u64().unwrap()).collect();
    let expected: Vec<u64> = (1..=rows.len() as u64).collect();
    assert_eq!(seqs, expected, "seq should be ordered and gap-free");
    let path = "/api/v1/devices/times/messages";
    for body in [
        json!({"payload": 1, "ttl_ms": u64::MAX}),
        json!({"payload": 1, "ttl_ms": -1}),
        json!({"payload": 1, "ttl_ms": 1e300}),
        json!({"payload": 1, "ttl": "99999999999999999d"}),
    ] {
        let response = fixture.cluster.http(1).send("POST", path, &[], body.to_string());
        assert!((400..500).contains(&response.status), "{body}: {}", response.status);
    }
    fixture.assert_still_serving();
}

/// Item 45: a will that would outlive its session, on a connection that is taken over.
#[test]
fn will_is_stored_at_most_once() {
    let fixture = AttackFixture::new("will");
    let will = [
        &[10, 0x18, 0xff, 0xff, 0xff, 0xff, 0x02, 0, 0, 0, 0][..],
        &text("devices/will/telemetry"),
        &text("last will"),
    ]
    .concat();
    let mut raw = fixture.open();
    // Maximum will delay, a will that expires immediately, and a session that ends with the connection.
    raw.send(&connect5(b"will", 0x0e, &[0x11, 0, 0, 0, 0], &will));
    assert_eq!(raw.next_packet().unwrap().1[1], 0);
    let next = fixture.connected(5, "will");
    drop(next);
    drop(raw);
    let mut again = fixture.connected(5, "will");
    again.send(&publish(5, "devices/will/telemetry", 1, false, b"\"after\""));
    assert_eq!(again.puback(1), 0);
    let rows = fixture.cluster.http(1).telemetry("will");
    let published = rows.iter().filter(|row| row["body"] == "after").count();
    assert_eq!(published, 1, "the acknowledged message is stored once: {rows:?}");
    assert!(rows.len() - published <= 1, "a will is recorded at most once: {rows:?}");
    fixture.assert_still_serving();
}

/// Item 46: bodies are opaque bytes. Invalid JSON is stored and returned unchanged, and compressed data is not
/// decompressed.
#[test]
fn bodies_are_opaque_bytes() {
    let fixture = AttackFixture::new("bodies");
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
    let fixture = AttackFixture::new("patches");
    let http = fixture.cluster.http(1);
    http.send("PUT", "/api/v1/devices/patches", &[], "{}");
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
        let response = http.send("PATCH", path, &[], body);
        println!("{case}: {}", response.status);
        assert!(statuses.contains(&response.status), "{case}: {}", response.status);
    }
    for tag in ["\"18446744073709551616\"", "\"-1\"", "\"999999999999999999999999\""] {
        let response = http.send("PATCH", path, &[("If-Match", tag)], r#"{"desired":{"x":1}}"#);
        assert!(matches!(response.status, 400 | 412), "{tag}: {}", response.status);
    }
    let twin = http.get(path).expect(200).json();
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
    let fixture = AttackFixture::new("headers");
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
    let fixture = AttackFixture::new("paths");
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
    let fixture = AttackFixture::new("inject");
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

/// Item 67: authentication failures are indistinguishable, and wrong guesses do not lock a device out.
#[test]
fn auth_failures_are_uniform_and_cause_no_lockout() {
    let fixture = AttackFixture::new("oracle");
    let http = fixture.cluster.http(1);
    let kind = [("content-type", "application/json")];
    let key = |id: &str| {
        http.send("PUT", &format!("/api/v1/devices/{id}"), &[], "{}");
        let path = format!("/api/v1/devices/{id}/credentials");
        let keys = http
            .send("PUT", &path, &kind, json!({"type": "keys"}).to_string())
            .expect(200)
            .json();
        keys["primary_key"].as_str().unwrap().to_owned()
    };
    let (right, of_disabled) = (key("oracle-1"), key("oracle-2"));
    http.send("PATCH", "/api/v1/devices/oracle-2", &[], r#"{"status":"disabled"}"#)
        .expect(200);
    let try_connect = |id: &str, password: &str| fixture.reply(&connect_as(5, id, Some(id), Some(password.as_bytes())));
    let wrong = try_connect("oracle-1", &of_disabled);
    assert_eq!(wrong.as_ref().map(|(_, body)| body[1]), Some(0x87), "{wrong:?}");
    // A disabled device with its own key, another device's key, and no valid key.
    for password in [&of_disabled[..], &right, "", "guess"] {
        assert_eq!(try_connect("oracle-2", password), wrong, "disabled, {password:?}");
    }
    for number in 0..200 {
        assert_eq!(try_connect("oracle-1", &format!("guess-{number}")), wrong);
    }
    assert!(
        is_accepted(&try_connect("oracle-1", &right)),
        "wrong guesses locked the device out"
    );
    let token = |text: &str| http_status(&fixture, text);
    assert_eq!([token("wrong"), token(""), token(&"x".repeat(5_000))], [401; 3]);
    fixture.assert_still_serving();
}

fn http_status(fixture: &AttackFixture, token: &str) -> u16 {
    let anonymous = fixture.cluster.http(1).without_token();
    anonymous
        .send(
            "GET",
            "/api/v1/devices",
            &[("Authorization", &format!("Bearer {token}"))],
            "",
        )
        .status
}

/// Item 69: a disabled device cannot regain access through its session or will.
#[test]
fn disabled_device_cannot_regain_access() {
    let fixture = AttackFixture::new("banned");
    let http = fixture.cluster.http(1);
    let will = [&[0][..], &text("devices/banned/telemetry"), &text("from the grave")].concat();
    let mut raw = fixture.open();
    raw.send(&connect5(b"banned", 0x0e, &[0x11, 0, 0, 0x0e, 0x10], &will));
    assert_eq!(raw.next_packet().unwrap().1[1], 0);
    raw.send(&subscribe(5, 1, "devices/banned/#", 1));
    assert_eq!(raw.next_packet().unwrap().0, 0x90);
    http.send("PATCH", "/api/v1/devices/banned", &[], r#"{"status":"disabled"}"#)
        .expect(200);
    assert_eq!(raw.disconnect_reason(), 0x87);
    // Both a new session and resuming the old one are rejected.
    for clean in [0x02, 0x00] {
        let reply = fixture.reply(&connect5(b"banned", clean, &[], &[]));
        assert!(!is_accepted(&reply), "{reply:?}");
    }
    let sent = http.send("POST", "/api/v1/devices/banned/telemetry", &[], "1");
    assert!((400..500).contains(&sent.status), "{}", sent.status);
    assert!(
        http.telemetry("banned").is_empty(),
        "the will of a disabled device must not be stored"
    );
    fixture.assert_still_serving();
}

/// Item 56: a configuration with an empty secret is rejected.
#[test]
fn empty_secrets_are_rejected() {
    let cluster = DevCluster::shared(1);
    let config = fs::read_to_string(cluster.node(1).config).unwrap();
    let dir = tempfile::tempdir().unwrap();
    for (case, from) in [("token", "../token"), ("secret", "../secret")] {
        let empty = dir.path().join(case);
        fs::write(&empty, "\n").unwrap();
        let permissions = std::os::unix::fs::PermissionsExt::from_mode(0o600);
        fs::set_permissions(&empty, permissions).unwrap();
        let file = dir.path().join(format!("{case}.toml"));
        let text = config
            .replace(from, empty.to_str().unwrap())
            .replace("\"../", &format!("\"{}/", cluster.path().display()))
            .replace("\"node-1.", &format!("\"{}/node-1.", cluster.node(1).dir.display()));
        assert!(text.contains(empty.to_str().unwrap()), "{text}");
        fs::write(&file, text).unwrap();
        let (code, output) = exit_and_output(&holdfast(&["config", "check", file.to_str().unwrap()]));
        assert!(code == 65 && output.contains(case), "{case}: {code} {output}");
    }
}
