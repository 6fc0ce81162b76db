#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Sends invalid MQTT input over real sockets to the built binary.
//!
//! Each test then checks that a valid client is served, memory use is bounded and no panic was logged.

use std::time::{Duration, Instant};

use holdfast_tests::clients::bad_input::{BadInputFixture, GROWTH_BYTES_MAX};
use holdfast_tests::clients::raw::{connect, packet, publish, publish_with, subscribe, text};
use holdfast_tests::clients::wait_until;

/// Case name, input, and the exact expected response if there is one.
type FirstPacket = (&'static str, Vec<u8>, Option<Vec<u8>>);

/// A first packet that is not a valid CONNECT closes the connection, either silently or with a CONNACK reason code.
#[test]
fn invalid_first_packets_are_rejected() {
    let fixture = BadInputFixture::new("first");
    let id = |bytes: &[u8]| {
        let mut body = text("MQTT");
        body.extend([4, 2, 0, 60]);
        body.extend(text(bytes));
        packet(0x10, &body)
    };
    let level = |level: u8| {
        let mut body = text("MQTT");
        body.extend([level, 2, 0, 60]);
        body.extend(text("x"));
        packet(0x10, &body)
    };
    let will = |topic: &str| {
        let mut body = text("MQTT");
        body.extend([5, 0x06, 0, 60, 0]);
        body.extend(text("willing"));
        body.push(0);
        body.extend(text(topic));
        body.extend(text("gone"));
        packet(0x10, &body)
    };
    let connack3 = |code: u8| Some(vec![0x20, 2, 0, code]);
    let rows: Vec<FirstPacket> = vec![
        ("HTTP", b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(), None),
        ("TLS hello", vec![0x16, 3, 1, 0, 5, 1, 0, 0, 1, 0], None),
        ("zeros", vec![0; 64], None),
        ("PINGREQ first", packet(0xc0, &[]), None),
        (
            "PUBLISH first",
            publish(4, "devices/first/telemetry", 1, false, b"1"),
            None,
        ),
        ("SUBSCRIBE first", subscribe(4, 1, "devices/first/#", 0), None),
        ("CONNECT with flags in its type", vec![0x1f, 0], None),
        (
            "not MQTT",
            packet(0x10, &[text("NOPE"), vec![4, 2, 0, 60, 0, 1, b'x']].concat()),
            None,
        ),
        ("empty CONNECT", packet(0x10, &[]), None),
        ("length of five bytes", vec![0x10, 0xff, 0xff, 0xff, 0xff, 0x01], None),
        (
            "256 MiB before authentication",
            vec![0x10, 0xff, 0xff, 0xff, 0x7f],
            None,
        ),
        ("level 6", level(6), Some(vec![0x20, 3, 0, 0x84, 0])),
        ("level 3", level(3), connack3(1)),
        ("slash in the id", id(b"a/b"), connack3(2)),
        ("wildcard in the id", id(b"a+"), connack3(2)),
        ("no id", id(b""), None),
        ("129-byte id", id(&[b'a'; 129]), connack3(2)),
    ];
    for (name, bytes, expected) in rows {
        let mut raw = fixture.open();
        raw.send(&bytes);
        let reply = raw.until_closed();
        if let Some(expected) = expected {
            assert_eq!(reply, expected, "{name}");
        } else {
            let accepted = reply.len() >= 4 && reply[0] == 0x20 && reply[3] == 0;
            assert!(!accepted, "{name}: {reply:?}");
        }
    }
    // MQTT 5 has its own codes.
    for (name, bytes, code) in [
        ("bad id", connect(5, "a b", 60), 0x85),
        ("will on a foreign topic", will("devices/other/telemetry"), 0x90),
        ("will on a wildcard", will("devices/willing/#"), 0x90),
    ] {
        let mut raw = fixture.open();
        raw.send(&bytes);
        let (first, body) = raw.next_packet().unwrap_or_else(|| panic!("{name}: a CONNACK"));
        assert_eq!((first, body[1]), (0x20, code), "{name}");
        assert!(raw.until_closed().is_empty(), "{name}");
    }
    fixture.assert_still_serving();
}

/// A CONNECT that declares 256 MiB is rejected from its header alone.
#[test]
fn huge_connect_is_refused_before_it_is_read() {
    let fixture = BadInputFixture::new("huge");
    let mut sockets: Vec<_> = (0..32).map(|_| fixture.open()).collect();
    for raw in &mut sockets {
        raw.send(&[&[0x10, 0xff, 0xff, 0xff, 0x7f][..], &text("MQTT"), &[5, 2, 0, 60]].concat());
        raw.send(&vec![0; 64 * 1024]);
    }
    for raw in &mut sockets {
        let reply = raw.until_closed();
        assert!(reply.is_empty() || reply[3] == 0x95, "{reply:?}");
    }
    fixture.assert_still_serving();
}

/// An invalid packet on an MQTT 5 connection causes a DISCONNECT with the matching reason code.
#[test]
fn violations_end_the_connection_with_their_reason() {
    let fixture = BadInputFixture::new("violation");
    let topic = fixture.topic();
    let mut alias = text(&topic);
    alias.extend([0, 1, 3, 0x23, 0, 17]);
    let mut no_alias = text(&topic);
    no_alias.extend([0, 1, 3, 0x23, 0, 0]);
    let mut unknown_alias = text("");
    unknown_alias.extend([0, 1, 3, 0x23, 0, 2]);
    let mut identified = vec![0, 1, 2, 0x0b, 0];
    identified.extend(text("devices/violation/#"));
    identified.push(0);
    let mut qos2 = text(&topic);
    qos2.extend([0, 1, 0]);
    let rows: Vec<(&str, Vec<u8>, u8)> = vec![
        ("second CONNECT", connect(5, "violation", 60), 0x82),
        ("CONNACK from a client", packet(0x20, &[0, 0, 0]), 0x82),
        ("SUBACK from a client", packet(0x90, &[0, 1, 0, 0]), 0x82),
        ("UNSUBACK from a client", packet(0xb0, &[0, 1, 0, 0]), 0x82),
        ("PINGRESP from a client", packet(0xd0, &[]), 0x82),
        ("packet type 0", packet(0x00, &[]), 0x81),
        ("PUBREC from a client", packet(0x50, &[0, 1]), 0x82),
        ("QoS 3", packet(0x36, &qos2), 0x81),
        ("topic alias", packet(0x32, &alias), 0x94),
        (
            "wildcard in a publish",
            publish(5, "devices/violation/+", 1, false, b""),
            0x90,
        ),
        ("empty topic", publish(5, "", 1, false, b""), 0x90),
        (
            "U+0000 in a topic",
            publish(5, "devices/violation/telemetry/a\0b", 1, false, b""),
            0x90,
        ),
        (
            "invalid UTF-8 in a topic",
            publish(5, b"devices/\xff/telemetry", 1, false, b""),
            0x81,
        ),
        ("packet id 0", publish(5, &topic, 0, false, b""), 0x81),
        ("too large", vec![0x32, 0xff, 0xff, 0xff, 0x7f], 0x95),
        ("length of five bytes", vec![0x32, 0xff, 0xff, 0xff, 0xff, 0x01], 0x81),
        ("SUBSCRIBE without filters", packet(0x82, &[0, 1, 0]), 0x82),
        (
            "SUBSCRIBE with wrong flags",
            packet(0x80, &[0, 1, 0, 0, 1, b'a', 0]),
            0x81,
        ),
        ("subscription identifier 0", packet(0x82, &identified), 0x81),
        ("topic alias 0", packet(0x32, &no_alias), 0x94),
        ("undefined topic alias", packet(0x32, &unknown_alias), 0x82),
        ("PINGREQ with a body", packet(0xc0, &[1]), 0x81),
        ("AUTH", packet(0xf0, &[0x18, 0]), 0x82),
    ];
    for (name, bytes, code) in rows {
        let mut raw = fixture.connected(5, "violation");
        raw.send(&bytes);
        let reply = raw.disconnect_reason();
        println!("{name}: {reply:#x}");
        assert_eq!(format!("{reply:#x}"), format!("{code:#x}"), "{name}");
        assert!(raw.until_closed().is_empty(), "{name}");
    }
    fixture.assert_still_serving();
}

/// MQTT 3.1.1 has no reason codes, so the connection is closed without an acknowledgement.
#[test]
fn violations_close_a_311_connection() {
    let fixture = BadInputFixture::new("violation3");
    let topic = fixture.topic();
    for (name, bytes) in [
        ("second CONNECT", connect(4, "violation3", 60)),
        ("wildcard", publish(4, "devices/violation3/#", 1, false, b"")),
        ("U+0000", publish(4, "devices/violation3/telemetry/\0", 1, false, b"")),
        (
            "invalid UTF-8",
            publish(4, b"devices/\xc0\x80/telemetry", 1, false, b""),
        ),
        ("QoS 3", packet(0x36, &[text(&topic), vec![0, 1]].concat())),
        ("too large", vec![0x32, 0xff, 0xff, 0xff, 0x7f]),
    ] {
        let mut raw = fixture.connected(4, "violation3");
        raw.send(&bytes);
        assert!(raw.until_closed().is_empty(), "{name}");
    }
    fixture.assert_still_serving();
}

/// Another device's topic or an unknown topic is rejected in the PUBACK, in order, and the connection stays open.
#[test]
fn foreign_topics_are_refused_and_the_connection_stays() {
    let fixture = BadInputFixture::new("foreign");
    let mut raw = fixture.connected(5, "foreign");
    for (packet_id, topic, code) in [
        (1, "devices/foreign/telemetry", 0),
        (2, "devices/other/telemetry", 0x87),
        (3, "devices/other/twin/reported/1", 0x87),
        (4, "devices/foreign/nothing", 0x90),
        (5, "elsewhere", 0x90),
        (6, "$SYS/x", 0x90),
        (7, "devices/foreign/telemetry/a\nb", 0x90),
        (8, "devices/foreign/telemetry", 0),
    ] {
        raw.send(&publish(5, topic, packet_id, false, b"{}"));
        assert_eq!(raw.puback(packet_id), code, "{topic}");
    }
    let rows = fixture.cluster.http(1).telemetry("foreign");
    assert_eq!(rows.len(), 2, "only accepted messages should be stored");
    fixture.assert_still_serving();
}

/// Reusing an in-flight packet id for another message is either a protocol error or, if the first was already
/// acknowledged, a new message. No acknowledged message is lost.
#[test]
fn packet_id_reuse_never_loses_a_message() {
    let fixture = BadInputFixture::new("reuse");
    let mut raw = fixture.connected(5, "reuse");
    let batch = [
        publish(5, fixture.topic(), 7, false, b"\"a\""),
        publish(5, fixture.topic(), 7, false, b"\"b\""),
    ];
    raw.send(&batch.concat());
    let mut acknowledged = 0;
    let code = loop {
        match raw.next_packet() {
            Some((0x40, body)) => {
                assert_eq!(body[..2], [0, 7]);
                acknowledged += 1;
            }
            Some((0xe0, body)) => break body[0],
            other => panic!("{other:?}"),
        }
        if acknowledged == 2 {
            break 0;
        }
    };
    assert!(code == 0 || code == 0x82, "{code:#x}");
    let rows = fixture.cluster.http(1).telemetry("reuse").len();
    assert!(rows >= acknowledged, "{rows} rows, {acknowledged} acknowledged");
    fixture.assert_still_serving();
}

/// 64 user properties are accepted; 65 and 10,000 are rejected.
#[test]
fn user_properties_are_bounded() {
    let fixture = BadInputFixture::new("properties");
    for (count, accepted) in [(64, true), (65, false), (10_000, false)] {
        let mut raw = fixture.connected(5, "properties");
        let properties = vec![("n", "v"); count];
        raw.send(&publish_with(&fixture.topic(), 1, &properties, b"1"));
        assert_eq!(raw.puback(1), if accepted { 0 } else { 0x99 }, "{count}");
    }
    fixture.assert_still_serving();
}

/// A client that exceeds the receive maximum is disconnected with 0x93, unless the server keeps up.
#[test]
fn receive_maximum_is_enforced() {
    let fixture = BadInputFixture::new("window");
    let mut raw = fixture.connected(5, "window");
    let burst: Vec<u8> = (1..=2000u16)
        .flat_map(|id| publish(5, fixture.topic(), id, false, &[b'1'; 100]))
        .collect();
    raw.send(&burst);
    let mut acknowledged = 0;
    while acknowledged < 2000 {
        match raw.next_packet() {
            Some((0x40, body)) => {
                acknowledged += 1;
                assert_eq!(body[..2], u16::try_from(acknowledged).unwrap().to_be_bytes());
            }
            Some((0xe0, body)) => {
                assert_eq!(body[0], 0x93);
                break;
            }
            other => panic!("{other:?}"),
        }
    }
    fixture.assert_still_serving();
}

/// A subscriber that never acknowledges gets its window and no more; the device is still served.
#[test]
fn never_acknowledging_subscriber_is_bounded() {
    let fixture = BadInputFixture::new("unacked");
    let mut raw = fixture.connected(5, "unacked");
    raw.send(&subscribe(5, 1, "devices/unacked/#", 1));
    assert_eq!(raw.next_packet().unwrap().0, 0x90);
    let http = fixture.cluster.http(1);
    for round in 0..200 {
        let body = format!(r#"{{"n":{round}}}"#);
        http.patch("/api/v1/devices/unacked/twin/desired", body).expect(200);
    }
    // At most one window of downlinks precedes the PINGRESP.
    raw.send(&packet(0xc0, &[]));
    let mut received = 0;
    loop {
        match raw.next_packet().expect("the connection should stay open") {
            (0xd0, _) => break,
            (first, _) => {
                assert_eq!(first & 0xf6, 0x32, "a first send with QoS 1");
                received += 1;
            }
        }
    }
    assert!((1..=16).contains(&received), "{received} downlinks in flight");
    raw.send(&publish(5, fixture.topic(), 9, false, b"1"));
    assert_eq!(raw.puback(9), 0, "the device should still be able to publish");
    fixture.assert_still_serving();
}

/// The server stops reading from a client that never reads its responses, keeps memory bounded, and eventually closes
/// it.
#[test]
fn slow_reader_is_throttled_and_closed() {
    let fixture = BadInputFixture::new("slow");
    let mut raw = fixture.connected(5, "slow");
    raw.send(&subscribe(5, 1, "devices/slow/#", 0));
    assert_eq!(raw.next_packet().unwrap().0, 0x90);
    let filler = format!(r#"{{"filler":"{}"}}"#, "x".repeat(30_000));
    let http = fixture.cluster.http(1);
    http.patch("/api/v1/devices/slow/twin/desired", filler).expect(200);
    let request = packet(0x30, &[text("devices/slow/twin/get/1"), vec![0]].concat());
    let requests: Vec<u8> = request.iter().copied().cycle().take(request.len() * 1000).collect();
    // Without backpressure, gigabytes of responses would be buffered. The socket must stop accepting requests.
    raw.set_write_timeout(std::time::Duration::from_secs(2));
    let thousands = (0..10_000).take_while(|_| raw.try_send(&requests)).count();
    assert!(thousands < 10_000, "the server applied no backpressure");
    assert!(
        fixture
            .cluster
            .anonymous_bytes(1)
            .saturating_sub(fixture.anonymous_before)
            < GROWTH_BYTES_MAX
    );
    wait_until("the slow reader is closed and counted", || {
        let counted = http.metric("holdfast_mqtt_ends_total{reason=\"slow_reader\"}");
        counted >= 1.0
    });
    drop(raw);
    fixture.assert_still_serving();
}

/// A half-open connection is closed after 1.5 keep-alive intervals. A client with a longer interval stays connected.
#[test]
fn silent_client_is_closed_after_its_keep_alive() {
    let fixture = BadInputFixture::new("silent");
    let mut control = fixture.open();
    control.send(&connect(4, "silent-control", 60));
    assert_eq!(control.next_packet().unwrap().1[1], 0);
    for (version, id) in [(4, "silent-4"), (5, "silent-5")] {
        let mut raw = fixture.open();
        let started = Instant::now();
        raw.send(&connect(version, id, 1));
        assert_eq!(raw.next_packet().unwrap().1[1], 0);
        if version == 5 {
            assert_eq!(raw.disconnect_reason(), 0x8d);
        }
        assert!(raw.until_closed().is_empty());
        let elapsed = started.elapsed();
        assert!(
            elapsed > Duration::from_secs(1),
            "{id} was closed within its keep-alive interval: {elapsed:?}"
        );
    }
    control.send(&packet(0xc0, &[]));
    assert_eq!(control.next_packet().unwrap().0, 0xd0, "expected a PINGRESP");
    let http = fixture.cluster.http(1);
    wait_until("both are shown as disconnected", || {
        let state = |id| http.get(&format!("/api/v1/devices/{id}")).json()["connection"]["state"] == "disconnected";
        state("silent-4") && state("silent-5")
    });
    fixture.assert_still_serving();
}

/// Truncates and corrupts every packet type at each byte. The server accepts, rejects or waits for the packet, and
/// other clients are unaffected.
#[test]
fn truncated_and_corrupt_packets_are_harmless() {
    let fixture = BadInputFixture::new("mangled");
    let topic = fixture.topic();
    for version in [4u8, 5] {
        let id = format!("mangled-{version}");
        let mut unsubscribe = vec![0, 2];
        let mut disconnect = Vec::new();
        if version == 5 {
            unsubscribe.push(0);
            disconnect.extend([0x04, 0]);
        }
        unsubscribe.extend(text("devices/mangled/#"));
        let packets = [
            connect(version, &id, 60),
            packet(0x20, &[0, 0]),
            publish(version, &topic, 3, false, b"{}"),
            packet(0x40, &[0, 1]),
            packet(0x50, &[0, 1]),
            packet(0x62, &[0, 1]),
            packet(0x70, &[0, 1]),
            subscribe(version, 1, "devices/mangled/#", 1),
            packet(0x90, &[0, 1, 0]),
            packet(0xa2, &unsubscribe),
            packet(0xb0, &[0, 1]),
            packet(0xc0, &[]),
            packet(0xd0, &[]),
            packet(0xe0, &disconnect),
            packet(0xf0, &[0x18, 0]),
        ];
        for good in &packets {
            for at in 0..good.len() {
                // Truncated: the client disconnects in the middle of a packet.
                let mut cut = fixture.connected(version, &id);
                cut.send(&good[..at]);
                cut.finish();
                cut.until_closed();
                // Corrupted: the server may need more input to decide, so close the write side.
                let mut corrupted = good.clone();
                corrupted[at] ^= 0x55;
                let mut raw = fixture.connected(version, &id);
                raw.send(&corrupted);
                raw.finish();
                raw.until_closed();
            }
        }
        // The same before a session exists.
        let good = connect(version, &id, 60);
        for at in 0..good.len() {
            let mut raw = fixture.open();
            raw.send(&good[..at]);
            raw.finish();
            assert!(
                raw.until_closed().is_empty(),
                "a partial CONNECT should get no response"
            );
        }
    }
    fixture.assert_still_serving();
}

/// Connections that never finish their CONNECT are closed and do not block other clients.
#[test]
fn partial_connect_times_out() {
    let fixture = BadInputFixture::new("half");
    let mut waiting: Vec<_> = (0..200).map(|_| fixture.open()).collect();
    for raw in &mut waiting {
        raw.send(&connect(5, "half", 60)[..9]);
    }
    drop(fixture.connected(5, "half"));
    for raw in &mut waiting {
        assert!(raw.until_closed().is_empty());
    }
    fixture.assert_still_serving();
}
