#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests what simulated devices send and accept: payload formats, topics, QoS 2, sessions, passwords and the limits
//! in a CONNACK.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use holdfast_tests::clients::dev::{expect_exit, free_ports, holdfast, holdfast_ok, init_ca};
use holdfast_tests::clients::mosquitto::TestMosquitto;
use holdfast_tests::harness::TestCluster;
use serde_json::Value;
use simulator::audit::AuditInvariant;
use simulator::report::SimulatorReport;

const DESCRIPTOR: &[u8] = include_bytes!("../../simulator/tests/data/meter.pb");

fn fleet(name: &str, keys: &str) -> String {
    format!("[[fleet]]\nname = '{name}'\nprofile = 'constant'\ncount = 3\nrate = 30\n{keys}\n")
}

/// Runs the scenario for 2 s with its files in `dir`, and checks the exit code.
fn run(dir: &Path, text: &str, target: &[&str], expected: i32) -> (SimulatorReport, String) {
    let (file, out) = (dir.join("s.toml"), dir.join("out"));
    fs::write(
        &file,
        format!("name = 'wire'\n{text}\n[[phase]]\nkind = 'steady'\nduration = '2s'\n"),
    )
    .unwrap();
    let command = ["sim", "run", file.to_str().unwrap(), "--out", out.to_str().unwrap()];
    let output = expect_exit(&holdfast(&[&command, target].concat()), expected);
    let report = serde_json::from_slice(&fs::read(out.join("report.json")).unwrap()).unwrap();
    fs::remove_dir_all(out).unwrap();
    (report, output)
}

fn run_on_broker(dir: &Path, text: &str, broker: SocketAddr, expected: i32) -> (SimulatorReport, String) {
    run(dir, text, &["--broker", "--mqtt", &broker.to_string()], expected)
}

fn read_packet(mut stream: &TcpStream) -> io::Result<Vec<u8>> {
    let mut packet = Vec::new();
    while packet.len() < 2 || packet[packet.len() - 1] >= 0x80 {
        let mut byte = [0u8];
        stream.read_exact(&mut byte)?;
        packet.extend(byte);
    }
    let length = packet[1..]
        .iter()
        .rfold(0, |sum, byte| sum * 128 + u64::from(byte & 0x7f));
    stream.take(length).read_to_end(&mut packet)?;
    Ok(packet)
}

/// A proxy that closes each client's first connection at its ninth PUBLISH or PUBREL, or a consumer's at its ninth
/// PUBREC, alternately before and after forwarding it.
fn interrupting_proxy(broker: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut known = BTreeSet::new();
        for client in listener.incoming().flatten() {
            let Ok(connect) = read_packet(&client) else { continue };
            // The packet ends with the client ID.
            let is_first = known.insert(connect[connect.len() - 5..].to_vec());
            let number = known.len();
            let is_consumer = connect.windows(4).any(|text| text == b"sim-");
            let counted: &[u8] = if is_consumer { &[5] } else { &[3, 6] };
            let mut server = TcpStream::connect(broker).unwrap();
            server.write_all(&connect).unwrap();
            let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            std::thread::spawn(move || io::copy(&mut from, &mut to));
            std::thread::spawn(move || {
                let mut left = if is_first { 9 } else { usize::MAX };
                while let (Ok(packet), true) = (read_packet(&client), left > 0) {
                    left -= usize::from(counted.contains(&(packet[0] >> 4)));
                    if left == 0 {
                        let _ = client.shutdown(Shutdown::Both);
                    }
                    if left > 0 || number % 2 == 0 {
                        let _ = server.write_all(&packet);
                    }
                }
                server.shutdown(Shutdown::Write)
            });
        }
    });
    address
}

/// A proxy for QoS 1 that alters the last byte of each client's first PUBLISH, and acknowledges the second without
/// forwarding it.
fn damaging_proxy(node: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut server = TcpStream::connect(node).unwrap();
            let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            std::thread::spawn(move || io::copy(&mut from, &mut to));
            std::thread::spawn(move || {
                let mut publishes = 0;
                while let Ok(mut packet) = read_packet(&client) {
                    let is_publish = packet[0] >> 4 == 3;
                    publishes += usize::from(is_publish);
                    if is_publish && publishes == 2 {
                        let topic = packet[1..].iter().position(|byte| *byte < 0x80).unwrap() + 2;
                        let id = topic + 2 + usize::from(packet[topic + 1]);
                        client.write_all(&[0x40, 2, packet[id], packet[id + 1]])?;
                        continue;
                    }
                    *packet.last_mut().unwrap() ^= u8::from(is_publish && publishes == 1);
                    server.write_all(&packet)?;
                }
                server.shutdown(Shutdown::Write)
            });
        }
    });
    address
}

/// Whether the broker has a session for an MQTT 3.1.1 client.
fn has_session(broker: SocketAddr, id: &str) -> bool {
    let mut stream = TcpStream::connect(broker).unwrap();
    let head = [
        0x10,
        12 + id.len() as u8,
        0,
        4,
        b'M',
        b'Q',
        b'T',
        b'T',
        4,
        0,
        0,
        60,
        0,
        id.len() as u8,
    ];
    stream.write_all(&[&head[..], id.as_bytes()].concat()).unwrap();
    read_packet(&stream).unwrap()[2] == 1
}

#[test]
fn qos2_delivers_once_across_reconnects_and_leaves_no_session() {
    let (broker, dir) = (TestMosquitto::start(), tempfile::tempdir().unwrap());
    let echo = "qos = 2\nretain = true\nformat = 'cbor'\ntopic = '${fleet}/${device}'\n\
                subscribe = ['${fleet}/${device}']\nsubscribe_qos = 2";
    let text = [
        "consumer = [{ protocol = 'mqtt' }]\nthresholds = { consumer_duplicates_max = 0 }\n\
         run = { backoff = '10ms', drain = '60s' }\n",
        &fleet("new", echo),
        &fleet("old", &format!("{echo}\nprotocols = {{ mqtt311 = 1 }}")),
    ];
    let (report, output) = run_on_broker(dir.path(), &text.concat(), interrupting_proxy(broker.address), 0);
    let counts = report.counts;
    assert!(counts.lost >= 6 && counts.acked == counts.sent, "{output}");
    assert_eq!(report.consumers[0].counts.received, counts.acked, "{output}");
    assert!(report.consumers[0].counts.errors > 0, "{output}");
    assert!((1..=counts.acked).contains(&counts.received), "{output}");
    assert!(has_session(broker.address, "new-1") && !has_session(broker.address, "old-1"));
}

#[test]
fn devices_log_in_from_a_csv_file_and_stop_at_the_limits_of_the_broker() {
    let dir = tempfile::tempdir().unwrap();
    let (users, csv) = (dir.path().join("users"), dir.path().join("logins.csv"));
    fs::write(&users, "ann:p;1\nbob:007\ncay:p3\n").unwrap();
    assert!(Command::new("mosquitto_passwd")
        .arg("-U")
        .arg(&users)
        .status()
        .unwrap()
        .success());
    fs::write(
        &csv,
        "\u{feff}Client ID;User;Password\r\nA;ann;\"p;1\"\r\nB;bob;007\r\nC;cay;p3\r\n",
    )
    .unwrap();
    fs::set_permissions(&csv, fs::Permissions::from_mode(0o600)).unwrap();
    // Mosquitto changes its user if it is started as root.
    for path in [dir.path(), &users] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let limits = "max_qos 1\nretain_available false\nmax_packet_size 500";
    let broker = TestMosquitto::start_with(free_ports(1), &format!("password_file {}\n{limits}", users.display()));
    let run = |keys: &str, expected| {
        let text = fleet(
            "a",
            &format!("credentials = {{ passwords_file = 'logins.csv' }}\n{keys}"),
        );
        run_on_broker(dir.path(), &text, broker.address, expected)
    };
    let (report, output) = run("protocols = { mqtt5 = 1, mqtt311 = 1 }", 0);
    assert_eq!(
        (report.counts.connects, report.counts.connects_failed),
        (3, 0),
        "{output}"
    );
    for (keys, expected) in [
        ("qos = 2", "does not support QoS 2"),
        ("retain = true", "does not support retained messages"),
        ("payload_bytes = 600", "Maximum Packet Size is 500"),
        ("subscribe = ['a']\nsubscribe_qos = 2", "grants only QoS 1"),
    ] {
        let (report, output) = run(keys, 75);
        assert!(
            report.reasons[0].contains(expected) && report.counts.lost == 0,
            "{output}"
        );
    }
    fs::write(&csv, "username,password\nann,p;1\nbob,7\ncay,p3\n").unwrap();
    let (report, output) = run("[run]\ndrain = '1s'", 0);
    let verdict = &report.reasons[0];
    assert!(verdict.contains("wrong or missing credentials"), "{output}");
}

#[test]
fn device_uses_the_keep_alive_and_the_client_id_of_the_server() {
    let (listener, dir) = (TcpListener::bind("127.0.0.1:0").unwrap(), tempfile::tempdir().unwrap());
    let (address, file) = (listener.local_addr().unwrap().to_string(), dir.path().join("s.toml"));
    let text = "name = 't'\nfleet = [{ name = 'a', profile = 'idle', count = 1, keep_alive = '1h' }]\n\
                phase = [{ kind = 'steady', duration = '10m' }]";
    fs::write(&file, text).unwrap();
    let mut command = Command::new(holdfast_tests::harness::program());
    command.args(["sim", "run", "s.toml", "--broker", "--mqtt", &address]);
    let _simulator = chaos::process::ChildGuard(command.current_dir(dir.path()).spawn().unwrap());
    listener.set_nonblocking(true).unwrap();
    // The simulator first opens a connection without CONNECT, to test the address.
    let next_connect = || {
        let mut found = None;
        test_wait::until("a device connects", Duration::from_secs(60), || {
            let Ok((stream, _)) = listener.accept() else {
                return false;
            };
            stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
            found = read_packet(&stream).ok().map(|connect| (stream, connect));
            found.is_some()
        });
        found.unwrap()
    };
    let (mut stream, _) = next_connect();
    let (server_keep_alive, assigned_id) = ([0x13, 0, 1], [0x12, 0, 2, b'i', b'd']);
    stream
        .write_all(&[&[0x20, 11, 0, 0, 8][..], &server_keep_alive, &assigned_id].concat())
        .unwrap();
    assert_eq!(read_packet(&stream).unwrap(), [0xc0, 0], "PINGREQ");
    drop(stream);
    assert!(next_connect().1.ends_with(b"\0\x02id"));
}

#[test]
fn holdfast_stores_and_decodes_binary_payloads_and_unsupported_settings_do_not_pass() {
    let (cluster, dir) = (TestCluster::up(1), tempfile::tempdir().unwrap());
    let descriptor = dir.path().join("meter.pb");
    fs::write(&descriptor, DESCRIPTOR).unwrap();
    let condition = "content_type = 'application/x-protobuf'";
    let source = ["--descriptor", descriptor.to_str().unwrap(), "--message", "Reading"];
    cluster.command(
        &[
            &["decoder", "put", "meters", "--format", "protobuf", "--where", condition][..],
            &source,
        ]
        .concat(),
    );
    let target = ["--dir", cluster.dir().to_str().unwrap()];
    let json = "payload = '{\"device\":\"${device}\",\"n\":${n}}'\nprotocols = { mqtt5 = 1, mqtt311 = 1, http = 1 }";
    let text = [
        "consumer = [{ protocol = 'mqtt' }]\n",
        &fleet("cbor", &format!("{json}\nformat = 'cbor'")),
        &fleet(
            "proto",
            &format!("{json}\nformat = 'protobuf'\ndescriptor = 'meter.pb'\nmessage = 'Reading'"),
        ),
        &fleet(
            "raw",
            "format = 'bytes'\npayload = '0a ${n:u16}'\ntopic = 'devices/${device}/telemetry/raw'",
        ),
    ];
    let (report, output) = run(dir.path(), &text.concat(), &target, 0);
    let (audit, encoded) = (
        report.audit.unwrap(),
        report.fleets[0].counts.acked + report.fleets[1].counts.acked,
    );
    assert_eq!(
        (audit.acked, audit.decoding.decoded),
        (report.counts.sent, encoded),
        "{output}"
    );
    assert!(audit.decoding.shortfalls().is_empty(), "{output}");
    assert_eq!(report.consumers[0].counts.received, report.counts.acked, "{output}");
    let first = |device: &str| {
        let page: Value = cluster
            .get(1, &format!("/api/v1/devices/{device}/telemetry?limit=1"))
            .unwrap();
        page["items"][0].clone()
    };
    for device in ["cbor-1", "cbor-2", "cbor-3", "proto-1", "proto-2", "proto-3"] {
        assert_eq!(first(device)["decoded"]["device"], device);
    }
    let raw = first("raw-1");
    assert!(raw["stream"] == "raw" && raw["body_base64"] == "CgAB", "{raw}");
    for (keys, expected) in [
        (
            "topic = 'plant/${device}'\nprotocols = { mqtt311 = 1 }",
            "rejects telemetry on the topic",
        ),
        ("subscribe = ['#']", "rejected the subscription to #"),
    ] {
        let (report, output) = run(dir.path(), &fleet("no", keys), &target, 75);
        assert!(report.reasons[0].contains(expected), "{output}");
    }
}

#[test]
fn lost_altered_and_undecoded_binary_messages_are_reported() {
    let (cluster, dir) = (TestCluster::up(1), tempfile::tempdir().unwrap());
    fs::write(dir.path().join("meter.pb"), DESCRIPTOR).unwrap();
    // With one message in flight, the proxy's acknowledgement cannot overtake one from the node.
    let both = "window = 1\nprotocols = { mqtt5 = 1, mqtt311 = 1 }";
    let json = format!("{both}\npayload = '{{\"n\":${{n}}}}'");
    let text = [
        format!(
            "target = {{ cluster = '{}', mqtt = ['{}'] }}\n",
            cluster.dir().display(),
            damaging_proxy(cluster.mqtt()[0])
        ),
        fleet("cbor", &format!("{json}\nformat = 'cbor'")),
        fleet(
            "proto",
            &format!("{json}\nformat = 'protobuf'\ndescriptor = 'meter.pb'\nmessage = 'Reading'"),
        ),
        fleet("raw", &format!("{both}\nformat = 'bytes'\npayload = '0a ${{n:u16}}'")),
    ];
    let (report, output) = run(dir.path(), &text.concat(), &[], 1);
    let audit = report.audit.unwrap();
    let expected = [(AuditInvariant::AckedSurvive, 9), (AuditInvariant::PayloadIntact, 9)];
    assert_eq!(Vec::from_iter(audit.counts), expected, "{output}");
    let stored = report.fleets[1].counts.acked - 3;
    assert_eq!(audit.decoding.without_decoder, stored, "{output}");
    assert!(output.contains("no decoder of their tenant"), "{output}");
}

#[test]
fn messages_that_a_broker_withholds_fail_the_thresholds() {
    let dir = tempfile::tempdir().unwrap();
    let acl = dir.path().join("acl");
    fs::write(&acl, "topic write up/#\ntopic read up/a-1\n").unwrap();
    for path in [dir.path(), &acl] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let settings = format!("allow_anonymous true\nacl_file {}", acl.display());
    let broker = TestMosquitto::start_with(free_ports(1), &settings);
    let text = [
        "consumer = [{ protocol = 'mqtt' }]\nrun = { drain = '3s' }\n\
         thresholds = { unknown_share_max = 0.5, received_share_min = 0.5 }\n",
        &fleet("a", "qos = 0\ntopic = 'up/${device}'\nsubscribe = ['up/+']"),
    ];
    let (report, output) = run_on_broker(dir.path(), &text.concat(), broker.address, 1);
    let failed = report.checks.iter().filter(|check| check.is_failed());
    let names = Vec::from_iter(failed.map(|check| check.name.as_str()));
    assert_eq!(names, ["share unknown", "share received by subscribers"], "{output}");
    assert!(
        report.run.fan_out == [3] && !output.contains("no audit checked"),
        "{output}"
    );
}

#[test]
fn devices_use_secure_websockets_and_the_environment_and_a_consumer_its_certificate() {
    let scratch = tempfile::tempdir().unwrap();
    let (dir, port) = (scratch.path().to_str().unwrap(), free_ports(2));
    init_ca("t", &scratch.path().join("ca"));
    let issue = |subject: &[&str]| holdfast_ok(&[&["cert", "issue", "--dir", &format!("{dir}/ca")], subject].concat());
    issue(&["--node", "1", "--ip", "127.0.0.1"]);
    for device in ["reader", "a-1", "a-2", "a-3"] {
        issue(&["--device", device]);
    }
    let users = format!("{dir}/users");
    fs::write(&users, "u-a-1:pw-a-1\nu-a-2:pw-a-2\nu-a-3:pw-a-3\n").unwrap();
    assert!(Command::new("mosquitto_passwd")
        .args(["-U", &users])
        .status()
        .unwrap()
        .success());
    let (identity, ws) = (
        format!("certfile {dir}/ca/node-1.pem\nkeyfile {dir}/ca/node-1.key\ncafile {dir}/ca/ca.pem"),
        port + 1,
    );
    let settings = format!(
        "user root\npassword_file {users}\n{identity}\nrequire_certificate true\n\
         use_identity_as_username true\nlistener {ws} 127.0.0.1\nsocket_domain ipv4\nprotocol websockets\n{identity}\n\
         require_certificate true"
    );
    let _broker = TestMosquitto::start_with(port, &settings);
    test_wait::until("mosquitto accepts WebSockets", Duration::from_secs(60), || {
        TcpStream::connect(("127.0.0.1", ws)).is_ok()
    });
    let keys = "protocols = { mqtt5-ws = 1, mqtt311-ws = 1 }\nusername_env = 'SIM_USER'\npassword_env = 'SIM_PASS'\n\
                qos = 2\ntopic = 'up/${username}'\nsubscribe = ['up/${username}']\nsubscribe_qos = 2\n\
                credentials.certificates = 'ca'";
    let run = |out: &str, certificate: &str, expected| {
        let text = format!(
            "name = 't'\nphase = [{{ kind = 'steady', for = '2s' }}]\n\
             consumer = [{{ protocol = 'mqtt'{certificate} }}]\n{}\
             [target]\nkind = 'mqtt'\nmqtt = ['127.0.0.1:{port}']\nws = ['127.0.0.1:{ws}']\n\
             tls.roots_file = 'ca/ca.pem'",
            fleet("a", keys)
        );
        fs::write(format!("{dir}/s.toml"), text).unwrap();
        let mut command = Command::new(holdfast_tests::harness::program());
        command
            .args(["sim", "run", "s.toml", "--workers", "2", "--out", out])
            .current_dir(dir);
        command.envs([("SIM_USER", "u-${device}"), ("SIM_PASS", "pw-${device}")]);
        expect_exit(&command.output().unwrap(), expected)
    };
    let output = run("anonymous", "", 69);
    assert!(output.contains("set cert_file and key_file"), "{output}");
    let output = run(
        "out",
        ", cert_file = 'ca/device-reader.pem', key_file = 'ca/device-reader.key'",
        0,
    );
    let report: SimulatorReport = serde_json::from_slice(&fs::read(format!("{dir}/out/report.json")).unwrap()).unwrap();
    let (counts, consumed) = (report.counts, report.consumers[0].counts.received);
    assert_eq!(
        (counts.tls_full, counts.acked, consumed),
        (3, counts.sent, counts.sent),
        "{output}"
    );
    assert!(counts.received > 0 && report.run.fan_out == [1], "{output}");
}
