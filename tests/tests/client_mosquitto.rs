#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests Debian's `mosquitto_pub` and `mosquitto_sub` against three nodes.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{channel, Receiver};

use holdfast_tests::clients::dev::{exit_and_output, expect_exit, DevCluster};
use holdfast_tests::clients::{eventually, tools, WAIT_TIMEOUT};
use serde_json::json;

const VERSIONS: [&str; 2] = ["mqttv311", "mqttv5"];

fn client(program: &str, node: SocketAddr, version: &str, id: &str) -> Command {
    // Force line buffering; otherwise an awaited line could stay in the client's buffer.
    let mut command = Command::new(tools::require("stdbuf", "coreutils"));
    command.arg("-oL").arg(tools::require(program, "mosquitto-clients"));
    let (host, port) = (node.ip().to_string(), node.port().to_string());
    command.args(["-h", &host, "-p", &port, "-V", version, "-i", id]);
    command
}

fn publish(node: SocketAddr, version: &str, id: &str, topic: &str, more: &[&str]) -> Output {
    let mut command = client("mosquitto_pub", node, version, id);
    command.args(["-t", topic]).args(more).output().unwrap()
}

/// A running `mosquitto_sub`, killed when dropped.
struct MosquittoSubscriber {
    child: Child,
    lines: Receiver<String>,
}

impl MosquittoSubscriber {
    /// Returns once the subscription is granted.
    fn start(mut command: Command) -> Self {
        let mut child = command
            .arg("-d")
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (send, lines) = channel();
        std::thread::spawn(move || {
            output
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| send.send(line))
        });
        let subscriber = Self { child, lines };
        subscriber.line_with("Subscribed");
        subscriber
    }

    /// Returns the next line that contains `part`.
    fn line_with(&self, part: &str) -> String {
        loop {
            let line = self
                .lines
                .recv_timeout(WAIT_TIMEOUT)
                .unwrap_or_else(|_| panic!("no line with {part:?}"));
            if line.contains(part) {
                return line;
            }
        }
    }

    fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for MosquittoSubscriber {
    fn drop(&mut self) {
        self.kill();
    }
}

/// QoS 0 and 1 in both versions, through every node, read back in order over curl.
#[test]
fn published_telemetry_is_read_back_with_curl() {
    let cluster = DevCluster::shared(3);
    let file = cluster.file();
    for version in VERSIONS {
        let id = format!("pump-{version}");
        let topic = format!("devices/{id}/telemetry/pressure");
        for (round, node) in file.nodes.iter().enumerate() {
            let body = json!({ "round": round }).to_string();
            let output = publish(node.mqtt, version, &id, &topic, &["-q", "1", "-m", &body]);
            assert_eq!(exit_and_output(&output), (0, String::new()));
        }
        let output = publish(
            file.nodes[0].mqtt,
            version,
            &id,
            &topic,
            &["-q", "0", "-m", "{\"round\":3}"],
        );
        assert_eq!(exit_and_output(&output), (0, String::new()));
        let items = eventually("four rows", || {
            let url = format!("http://{}/api/v1/devices/{id}/telemetry", file.nodes[1].http);
            let token = format!("Authorization: Bearer {}", file.token);
            let output = tools::curl().args(["--fail", "-H", &token, &url]).output().unwrap();
            let page: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;
            page["items"].as_array().filter(|items| items.len() == 4).cloned()
        });
        for (round, item) in items.iter().enumerate() {
            assert_eq!(item["seq"], round + 1);
            assert_eq!(item["stream"], "pressure");
            assert_eq!(item["body"], json!({ "round": round }));
        }
    }
}

/// MQTT 5 properties appear in the API, and a repeated message id is stored once.
#[test]
fn properties_of_mqtt_5_are_kept_and_a_message_id_is_stored_once() {
    let cluster = DevCluster::shared(3);
    let id = "valve-5";
    let properties = [
        ["-D", "publish", "user-property", "message-id", "m-1"],
        ["-D", "publish", "user-property", "colour", "red"],
    ];
    let mut more: Vec<&str> = properties.iter().flatten().copied().collect();
    more.extend([
        "-D",
        "publish",
        "content-type",
        "application/json",
        "-q",
        "1",
        "-m",
        "[1]",
    ]);
    for node in [1, 2, 3] {
        let output = publish(
            cluster.node(node).mqtt,
            "mqttv5",
            id,
            "devices/valve-5/telemetry",
            &more,
        );
        assert_eq!(exit_and_output(&output), (0, String::new()));
    }
    let items = cluster.http(3).telemetry(id);
    assert_eq!(items.len(), 1, "{items:?}");
    assert_eq!(items[0]["properties"]["colour"], "red");
    assert_eq!(items[0]["content_type"], "application/json");
    assert_eq!(items[0]["message_id"], "m-1");
}

#[test]
fn qos2_and_nested_topics_work_in_every_version() {
    let cluster = DevCluster::shared(3);
    for version in ["mqttv31", "mqttv311", "mqttv5"] {
        let id = format!("once-{version}");
        let topic = format!("devices/{id}/telemetry//tele/Küche 1/$SENSOR");
        let output = publish(cluster.node(1).mqtt, version, &id, &topic, &["-q", "2", "-m", "1"]);
        let (_, printed) = exit_and_output(&output);
        let items = cluster.http(1).telemetry(&id);
        assert_eq!(items.len(), 1, "{version}: {printed}");
        assert_eq!(items[0]["stream"], "/tele/Küche 1/$SENSOR");
    }
}

/// Other devices' topics are rejected with MQTT reason codes.
#[test]
fn violations_are_rejected_with_mqtt_codes() {
    let cluster = DevCluster::shared(3);
    let node = cluster.node(1).mqtt;
    // The client prints the reason but exits with 0, so check that nothing was stored.
    let (_, printed) = exit_and_output(&publish(
        node,
        "mqttv5",
        "mole-5",
        "devices/other/telemetry",
        &["-q", "1", "-m", "x"],
    ));
    assert!(printed.contains("Not authorized"), "{printed}");
    cluster.http(1).get("/api/v1/devices/other").problem(404);
    for (version, denied) in [("mqttv311", "128"), ("mqttv5", "135")] {
        for filter in ["devices/other/#", "#", "+/mole/telemetry", "devices/+/twin/desired"] {
            let id = format!("mole-{version}");
            let mut command = client("mosquitto_sub", node, version, &id);
            let (_, printed) = exit_and_output(&command.args(["-d", "-t", filter, "-W", "10", "-E"]).output().unwrap());
            assert!(printed.contains(denied), "{version} {filter}: {printed}");
        }
        let id = format!("mole-{version}");
        let filter = format!("devices/{id}/#");
        let mut command = client("mosquitto_sub", node, version, &id);
        let printed = expect_exit(
            &command.args(["-d", "-q", "1", "-t", &filter, "-E"]).output().unwrap(),
            0,
        );
        assert!(printed.contains("Subscribed (mid: 1): 1"), "{printed}");
    }
}

/// A change of the desired section through one node reaches a subscriber at another.
#[test]
fn desired_changes_reach_a_subscriber_at_another_node() {
    let cluster = DevCluster::shared(3);
    let file = cluster.file();
    for version in VERSIONS {
        let id = format!("lamp-{version}");
        let topic = format!("devices/{id}/twin/desired");
        let mut command = client("mosquitto_sub", file.nodes[0].mqtt, version, &id);
        command.args(["-q", "1", "-t", &topic]);
        let subscriber = MosquittoSubscriber::start(command);
        let url = format!("http://{}/api/v1/devices/{id}/twin", file.nodes[2].http);
        let token = format!("Authorization: Bearer {}", file.token);
        let patch = r#"{"desired":{"lit":true}}"#;
        let mut curl = tools::curl();
        curl.args([
            "--fail",
            "-X",
            "PATCH",
            "-H",
            &token,
            "-H",
            "Content-Type: application/json",
            "-d",
            patch,
            &url,
        ]);
        expect_exit(&curl.output().unwrap(), 0);
        let line = subscriber.line_with("\"lit\"");
        let down: serde_json::Value = serde_json::from_str(&line).unwrap_or_else(|e| panic!("{e}: {line}"));
        assert!(down.to_string().contains("\"lit\":true"), "{line}");
        assert!(
            down.to_string().contains("version"),
            "a downlink carries its version: {line}"
        );
    }
}

/// A will is recorded when the connection is lost, but not after a clean disconnect.
#[test]
fn will_is_recorded_only_on_connection_loss() {
    let cluster = DevCluster::shared(3);
    let http = cluster.http(2);
    for version in VERSIONS {
        let id = format!("willing-{version}");
        let topic = format!("devices/{id}/telemetry/will");
        let will = [
            "--will-topic",
            &topic,
            "--will-payload",
            "{\"gone\":true}",
            "--will-qos",
            "1",
        ];
        let output = publish(
            cluster.node(1).mqtt,
            version,
            &id,
            &topic,
            &[&will[..], &["-q", "1", "-m", "1"]].concat(),
        );
        assert_eq!(exit_and_output(&output), (0, String::new()));
        let mut command = client("mosquitto_sub", cluster.node(1).mqtt, version, &id);
        let filter = format!("devices/{id}/#");
        command.args(will).args(["-t", &filter]);
        let mut subscriber = MosquittoSubscriber::start(command);
        assert_eq!(http.telemetry(&id).len(), 1, "no will after a clean disconnect");
        subscriber.kill();
        let items = eventually("the will is recorded", || {
            let items = http.telemetry(&id);
            (items.len() > 1).then_some(items)
        });
        assert_eq!(items.len(), 2);
        assert_eq!(items[1]["will"], true);
        assert_eq!(items[1]["body"], json!({ "gone": true }));
        let device = http.get(&format!("/api/v1/devices/{id}")).json();
        assert_eq!(device["connection"]["state"], "disconnected");
    }
}

/// A persistent session keeps its subscriptions when the client reconnects to another node without resubscribing.
#[test]
fn persistent_session_keeps_its_subscriptions_across_nodes() {
    let cluster = DevCluster::shared(3);
    let file = cluster.file();
    for (version, keep) in [("mqttv311", vec!["-c"]), ("mqttv5", vec!["-c", "-x", "600"])] {
        let id = format!("keeper-{version}");
        let filter = format!("devices/{id}/#");
        let mut command = client("mosquitto_sub", file.nodes[0].mqtt, version, &id);
        expect_exit(
            &command
                .args(&keep)
                .args(["-q", "1", "-t", &filter, "-E"])
                .output()
                .unwrap(),
            0,
        );
        // `mosquitto_sub` requires a filter, so use one that differs from the persisted subscription.
        let other = format!("devices/{id}/nothing");
        let mut command = client("mosquitto_sub", file.nodes[1].mqtt, version, &id);
        command.args(&keep).args(["-q", "1", "-t", &other]);
        let subscriber = MosquittoSubscriber::start(command);
        let path = format!("/api/v1/devices/{id}/twin/desired");
        cluster.http(3).patch(&path, r#"{"kept":1}"#).expect(200);
        subscriber.line_with("\"kept\"");
    }
}

/// A newer connection on any node takes over, and the older one is closed.
#[test]
fn newer_connection_takes_over() {
    let cluster = DevCluster::shared(3);
    let file = cluster.file();
    for version in VERSIONS {
        let id = format!("twice-{version}");
        let filter = format!("devices/{id}/#");
        let subscribe = |node: usize| {
            let mut command = client("mosquitto_sub", file.nodes[node].mqtt, version, &id);
            command.args(["-q", "1", "-t", &filter]);
            MosquittoSubscriber::start(command)
        };
        for (older, newer) in [(0, 0), (0, 1)] {
            let first = subscribe(older);
            let second = subscribe(newer);
            // In 3.1.1 the client sees only a closed connection and reconnects, so the two keep taking over from each
            // other. The reconnect shows that the first one was disconnected.
            if version == "mqttv5" {
                first.line_with("DISCONNECT");
            } else {
                first.line_with("CONNECT");
            }
            drop(first);
            drop(second);
        }
        let third = subscribe(2);
        let path = format!("/api/v1/devices/{id}/twin/desired");
        cluster.http(1).patch(&path, r#"{"who":"third"}"#).expect(200);
        third.line_with("third");
    }
}
