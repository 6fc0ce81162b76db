//! A new user's first minutes with `holdfast dev`: mistakes are explained, and commands find the node.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::common::{eventually, free_base_port, holdfast, holdfast_with, run, text};

const WAIT: Duration = Duration::from_secs(60);

struct DevNode {
    process: Child,
    base_port: u16,
    root: tempfile::TempDir,
}

impl DevNode {
    fn start() -> Self {
        let root = tempfile::tempdir().expect("temp dir");
        let (base_port, listeners) = free_base_port(10);
        drop(listeners);
        let log = fs::File::create(root.path().join("log")).expect("created");
        let process = holdfast()
            .args(["dev", "--no-archive", "--base-port", &base_port.to_string()])
            .args(["--data", text(&root.path().join("my data"))])
            .stdout(Stdio::from(log.try_clone().expect("cloned")))
            .stderr(log)
            .spawn()
            .expect("started");
        let node = Self {
            process,
            base_port,
            root,
        };
        node.await_output("holdfast is ready");
        node
    }

    fn log(&self) -> String {
        fs::read_to_string(self.root.path().join("log")).expect("readable")
    }

    fn await_output(&self, expected: &str) {
        test_wait::until(&format!("the node prints {expected}"), WAIT, || {
            self.log().contains(expected)
        });
    }

    /// The connection stays open until the result is dropped.
    fn send(&self, port_offset: u16, bytes: &[u8]) -> TcpStream {
        let mut stream = TcpStream::connect(("127.0.0.1", self.base_port + port_offset)).expect("connected");
        stream.set_read_timeout(Some(WAIT)).expect("set");
        stream.write_all(bytes).expect("sent");
        stream
    }
}

impl Drop for DevNode {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn with_length(prefix: u8, bytes: &[u8]) -> Vec<u8> {
    [&[prefix, u8::try_from(bytes.len()).expect("short")], bytes].concat()
}

fn connect(level: u8, id: &str) -> Vec<u8> {
    let header = [0, 4, b'M', b'Q', b'T', b'T', level, 2, 0, 60];
    with_length(0x10, &[&header[..], &with_length(0, id.as_bytes())].concat())
}

fn publish(id: &str, qos: u8, topic: &str) -> Vec<u8> {
    let body = [&with_length(0, topic.as_bytes())[..], b"\0\x0121"].concat();
    [connect(4, id), with_length(0x30 | (qos << 1), &body)].concat()
}

fn subscribe(id: &str, filter: &str) -> Vec<u8> {
    let body = [&[0, 1][..], &with_length(0, filter.as_bytes()), &[1]].concat();
    [connect(4, id), with_length(0x82, &body)].concat()
}

/// `bytes` after their 32-bit size, which also counts `more` other bytes.
fn with_size(more: usize, bytes: &[u8]) -> Vec<u8> {
    let size = u32::try_from(bytes.len() + more).expect("short");
    [&size.to_be_bytes(), bytes].concat()
}

fn kafka_request(key: u8, version: u8, body: &[u8]) -> Vec<u8> {
    with_size(0, &[&[0, key, 0, version, 0, 0, 0, 1][..], b"\0\x03app", body].concat())
}

fn kafka_login(password: &str) -> Vec<u8> {
    let plain = with_size(0, format!("\0app\0{password}").as_bytes());
    [kafka_request(17, 1, b"\0\x05PLAIN"), kafka_request(36, 0, &plain)].concat()
}

/// A frame of this type whose performative has these encoded fields.
fn amqp_frame(frame_type: u8, performative: u8, fields: &[&[u8]]) -> Vec<u8> {
    let count = u8::try_from(fields.len()).expect("few");
    let list = with_length(0xc0, &[vec![count], fields.concat()].concat());
    with_size(4, &[vec![2, frame_type, 0, 0, 0, 0x53, performative], list].concat())
}

fn amqp_sasl(mechanism: &str) -> Vec<u8> {
    let init = amqp_frame(1, 0x41, &[&with_length(0xa3, mechanism.as_bytes())]);
    [b"AMQP\x03\x01\0\0".to_vec(), init].concat()
}

fn amqp_receiver(address: &str) -> Vec<u8> {
    let (name, null, zero, yes): (&[u8], &[u8], &[u8], &[u8]) = (b"\xa1\x01a", &[0x40], &[0x43], &[0x41]);
    let fields = [vec![1], with_length(0xa1, address.as_bytes())].concat();
    let source = [vec![0, 0x53, 0x28], with_length(0xc0, &fields)].concat();
    [
        b"AMQP\0\x01\0\0".to_vec(),
        amqp_frame(0, 0x10, &[name]),
        amqp_frame(0, 0x11, &[null, zero, zero, zero]),
        amqp_frame(0, 0x12, &[name, zero, yes, null, null, &source]),
    ]
    .concat()
}

/// Runs the last suggested command of `message` in a shell.
fn run_suggestion(message: &str) -> String {
    let command = message.rsplit('`').nth(1).expect("a command");
    let script = command.replacen("holdfast", "\"$0\"", 1);
    let mut shell = Command::new("/bin/sh");
    shell.env_clear().args(["-c", &script]).arg(holdfast().get_program());
    assert!(command.contains("--dir"), "{command}");
    run(&mut shell).assert_exit(0, &[]).stdout
}

#[test]
fn dev_explains_what_it_rejects() {
    let node = DevNode::start();
    let post = b"POST /api/v1/devices/a/telemetry HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n";
    let websocket = b"GET / HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n";
    let token = fs::read_to_string(node.root.path().join("my data/token")).expect("readable");
    let hello = b"\x16\x03\x01\x02\x00\x01";
    for (port_offset, bytes, expected) in [
        (0, connect(4, ""), "(no_client_id)"),
        (0, connect(3, "a"), "(unsupported_protocol)"),
        (0, connect(4, "a\x1b b"), "(bad_client_id)"),
        (0, hello.to_vec(), "(tls_on_plain_port)"),
        (0, post.to_vec(), "(http_on_mqtt_port)"),
        (0, publish("b", 2, "devices/b/telemetry/"), "(stream_name)"),
        (
            0,
            publish("c", 1, "devices/b/telemetry"),
            "message from \"c\" on \"devices/b/telemetry\"",
        ),
        (0, subscribe("d", "devices/+/telemetry"), "(wildcard_filter)"),
        (
            0,
            subscribe("e", "devices/b/#"),
            "subscription from \"e\" on \"devices/b/#\"",
        ),
        (0, subscribe("f", "devices/f/telemetry"), "(own_telemetry_filter)"),
        (1, post.to_vec(), "(http_unauthenticated)"),
        (1, connect(4, "a"), "(not_http)"),
        (3, connect(4, "a"), "(mqtt_on_websocket_port)"),
        (4, connect(4, "a"), "(plain_on_tls_port)"),
        (1, websocket.to_vec(), "(websocket_on_http_port)"),
        (0, b"AMQP\0\x01\0\0".to_vec(), "it sent AMQP (wrong_protocol)"),
        (7, connect(4, "a"), "it sent MQTT (wrong_protocol)"),
        (8, post.to_vec(), "it sent HTTP (wrong_protocol)"),
        (7, kafka_request(3, 0, &[0; 4]), "(kafka_sasl)"),
        (7, kafka_login("wrong"), "(consumer_not_authorised)"),
        (
            7,
            [kafka_login(&token), kafka_request(3, 0, b"\0\0\0\x01\0\x05lamps")].concat(),
            "subscription from \"app\" on \"lamps\" (kafka",
        ),
        (
            7,
            [kafka_login(&token), kafka_request(22, 0, &[])].concat(),
            "(read_only_feed)",
        ),
        (8, b"AMQP\0\0\x09\x01".to_vec(), "(amqp_version)"),
        (8, amqp_sasl("CRAM-MD5"), "(amqp_unauthorized)"),
        (8, amqp_receiver("lamps"), "subscription on \"lamps\" (amqp"),
    ] {
        let _connection = node.send(port_offset, &bytes);
        node.await_output(expected);
    }
    assert!(!node.log().contains('\x1b'));

    // CONNACK and PUBACK: the client notices nothing.
    let mut connection = node.send(0, &publish("lamp-1", 1, "sensors/temp"));
    connection.read_exact(&mut [0; 8]).expect("acknowledged");
    node.await_output("device rejected lamp-1");
    assert!(run_suggestion(&node.log()).contains("sensors/temp"));
    let dir = node.root.path().join("my data");
    let empty = holdfast_with(&["device", "telemetry", "lamp-1", "--dir", text(&dir), "--output", "json"]);
    let empty = empty.assert_exit(0, &["sensors/temp"]);
    serde_json::from_str::<serde_json::Value>(&empty.stdout).expect("only JSON");
    assert!(run_suggestion(&empty.stderr).contains("sensors/temp"));
    holdfast_with(&["device", "telemetry", "lamp-2", "--dir", text(&dir)])
        .assert_exit(65, &["-i lamp-2", "are rejected"]);

    // With another client id, the device is not registered, and the message is recorded for its sender.
    let mut connection = node.send(0, &publish("random-7", 1, "devices/lamp-2/telemetry"));
    connection.read_exact(&mut [0; 8]).expect("acknowledged");
    node.await_output("(mosquitto: -i lamp-2)");
    let unknown = holdfast_with(&["device", "telemetry", "lamp-2", "--dir", text(&dir)]);
    let unknown = unknown.assert_exit(65, &["random-7"]);
    assert!(run_suggestion(&unknown.stderr).contains("devices/lamp-2/telemetry"));

    // The token identifies the node, so the suggestion needs no secret.
    let url = format!("http://127.0.0.1:{}", node.base_port + 1);
    let by_url = holdfast_with(&["device", "telemetry", "lamp-1", "--url", &url, "--token", token.trim()]);
    assert!(run_suggestion(&by_url.stderr).contains("sensors/temp"));
}

#[test]
fn commands_use_the_only_running_dev_node() {
    let first = DevNode::start();
    let mut create = holdfast();
    create
        .args(["device", "create", "a"])
        .env("HOLDFAST_TOKEN", "of-another-cluster");
    run(&mut create).assert_exit(0, &["using the development node"]);
    let missing = first.root.path().join("missing");
    holdfast_with(&["device", "show", "a", "--dir", text(&missing)]).assert_exit(69, &["there is no cluster"]);
    holdfast_with(&["cluster", "down"]).assert_exit(69, &["there is no cluster"]);
    holdfast_with(&["chaos", "inject", "process.kill"]).assert_exit(64, &["would end the development node"]);

    let second = DevNode::start();
    let both = [text(first.root.path()), text(second.root.path())];
    holdfast_with(&["device", "show", "a"]).assert_exit(69, &both);

    // SIGKILL leaves the record behind.
    drop(second);
    eventually(|| holdfast_with(&["device", "show", "a"]).code == 0);
    drop(first);
    holdfast_with(&["status"]).assert_exit(69, &["`holdfast dev`"]);
}

#[test]
fn guessed_commands_and_names_get_an_answer() {
    let version = holdfast_with(&["version"]).assert_exit(0, &[]);
    assert_eq!(version.stdout, holdfast_with(&["--version"]).stdout);
    holdfast_with(&["serve"]).assert_exit(64, &["`holdfast dev`"]);
    holdfast_with(&["chaos", "run", "leader-chrun"]).assert_exit(65, &["did you mean leader-churn?"]);
    holdfast_with(&["sim", "profiles", "vehicel"]).assert_exit(65, &["did you mean vehicle?"]);
}
