//! Invalid and extreme MQTT packets.

use super::*;

/// Items 3 to 5, 9: incorrect lengths in the header, in properties and in a will.
#[test]
fn incorrect_lengths_are_rejected() {
    let fixture = BadInputFixture::new("lengths");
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
    let fixture = BadInputFixture::new("leak");
    let will = [&[0][..], &text("devices/somebody/telemetry"), &text(vec![b'x'; 30_000])].concat();
    let bytes = connect5(b"leak", 6, &[], &will);
    for _ in 0..2_000 {
        let reply = fixture.reply(&bytes);
        assert!(!is_accepted(&reply), "{reply:?}");
    }
    wait_until("the rejected connections are closed", || {
        let open = fixture.cluster.http(1).metric("holdfast_mqtt_connections ");
        // Other tests in this binary share the node.
        open < 100.0
    });
    fixture.assert_still_serving();
}

/// Item 15: names with invalid UTF-8 or invisible characters.
#[test]
fn invalid_names_are_rejected() {
    let fixture = BadInputFixture::new("names");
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
        b"devices/names/telemetry/\xef\xbf\xbf",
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
    let fixture = BadInputFixture::new("levels");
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
    let fixture = BadInputFixture::new("filters");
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
    let fixture = BadInputFixture::new("flags");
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
    let fixture = BadInputFixture::new("subid");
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

/// Item 36: keep-alive 0 and the maximum are accepted unchanged. The connection limit and TCP keepalive bound such
/// connections.
#[test]
fn zero_and_maximum_keep_alive_are_accepted() {
    let fixture = BadInputFixture::new("alive");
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
    let fixture = BadInputFixture::new("forever");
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
    let fixture = BadInputFixture::new("pingpong");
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
    let device = fixture.cluster.http(1).get_json("/api/v1/devices/pingpong");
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
    let fixture = BadInputFixture::new("filling");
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
    let fixture = BadInputFixture::new("smallest");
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
    let fixture = BadInputFixture::new("retained");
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
    let fixture = BadInputFixture::new("times");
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
        let response = fixture.cluster.http(1).post(path, body.to_string());
        assert!((400..500).contains(&response.status), "{body}: {}", response.status);
    }
    fixture.assert_still_serving();
}

/// Item 45: a will that would outlive its session, on a connection that is taken over.
#[test]
fn will_is_stored_at_most_once() {
    let fixture = BadInputFixture::new("will");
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
