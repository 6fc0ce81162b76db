#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests the simulator's consumers against Mosquitto and against clusters.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;

use holdfast_tests::clients::dev::{expect_exit, free_ports, holdfast};
use holdfast_tests::clients::mosquitto::TestMosquitto;
use holdfast_tests::harness::TestCluster;
use holdfast_tests::sim::{drive_connected_and, evaluate};
use serde_json::{json, Value};
use simulator::report::{SimulatorReport, SimulatorVerdict};

fn scenario(protocols: &str, duration: &str, rest: &str) -> String {
    format!(
        "name = 'consumers'\n{rest}\n[[fleet]]\nname = 'a'\nprofile = 'constant'\ncount = 10\nrate = 50\n\
         protocols = {{ {protocols} }}\n[[phase]]\nkind = 'steady'\nduration = '{duration}'\n"
    )
}

/// Runs `sim run` with its results in `dir/out`, and checks the exit code.
fn run(dir: &Path, text: &str, args: &[&str], expected: i32) -> (SimulatorReport, String) {
    let (file, out) = (dir.join("s.toml"), dir.join("out"));
    fs::write(&file, text).unwrap();
    let command = ["sim", "run", file.to_str().unwrap(), "--out", out.to_str().unwrap()];
    let output = expect_exit(&holdfast(&[&command, args].concat()), expected);
    (
        serde_json::from_slice(&fs::read(out.join("report.json")).unwrap()).unwrap(),
        output,
    )
}

/// A proxy that changes the topic of every Nth publish, which the broker then acknowledges and delivers to no client.
fn discarding_proxy(broker: SocketAddr, every: u64) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(broker).unwrap();
            let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            std::thread::spawn(move || io::copy(&mut from, &mut to));
            std::thread::spawn(move || forward(&client, &server, every).or_else(|_| server.shutdown(Shutdown::Both)));
        }
    });
    address
}

fn forward(mut client: &TcpStream, mut server: &TcpStream, every: u64) -> io::Result<()> {
    let mut publishes = 0;
    loop {
        let mut head = Vec::new();
        while head.len() < 2 || head[head.len() - 1] >= 0x80 {
            let mut byte = [0u8];
            client.read_exact(&mut byte)?;
            head.extend(byte);
        }
        let mut body = vec![
            0;
            head[1..]
                .iter()
                .rfold(0, |sum, byte| sum * 128 + usize::from(byte & 0x7f))
        ];
        client.read_exact(&mut body)?;
        if head[0] >> 4 == 3 {
            body[2] ^= u8::from(publishes % every == 0);
            publishes += 1;
        }
        server.write_all(&[head, body].concat())?;
    }
}

fn assert_all_received(report: &SimulatorReport, consumers: usize) {
    assert_eq!(
        report.verdict,
        SimulatorVerdict::Pass,
        "{:?} {:?}",
        report.reasons,
        report.warnings
    );
    assert_eq!(report.consumers.len(), consumers);
    for consumer in &report.consumers {
        assert_eq!(consumer.counts.expected, report.counts.acked, "{consumer:?}");
        assert!(consumer.end_to_end_ms.count >= report.counts.acked, "{consumer:?}");
        assert_eq!(consumer.cleanup_error, None);
    }
}

#[test]
fn mosquitto_delivers_the_messages_of_several_workers() {
    let broker = TestMosquitto::start();
    let address = broker.address;
    let dir = tempfile::tempdir().unwrap();
    let rest = "consumer = [{ protocol = 'mqtt' }, { protocol = 'mqtt', count = 3 }]\n\
                thresholds = { end_to_end_p99 = '1m', consumer_duplicates_max = 0 }";
    let args = ["--broker", "--mqtt", &address.to_string(), "--workers", "2"];
    let (report, output) = run(dir.path(), &scenario("mqtt5 = 1, mqtt311 = 1", "3s", rest), &args, 0);
    assert_all_received(&report, 2);
    let [html, junit] = ["out/report.html", "out/junit.xml"].map(|it| fs::read_to_string(dir.path().join(it)).unwrap());
    for text in [output, html, junit] {
        assert!(text.contains("end-to-end p99 of the consumer mqtt-2"), "{text}");
    }
}

#[test]
fn broker_that_acknowledges_and_discards_fails() {
    let check = |protocols: &str, every: u64| {
        let broker = TestMosquitto::start();
        let address = broker.address;
        let dir = tempfile::tempdir().unwrap();
        let text = scenario(protocols, "3s", "[run]\ndrain = '5s'\n[[consumer]]\nprotocol = 'mqtt'");
        let args = ["--broker", "--mqtt", &discarding_proxy(address, every).to_string()];
        let (report, output) = run(dir.path(), &text, &args, 1);
        // With a large `every`, only the first message of each device is discarded.
        let lost = if every == 1 { report.counts.acked } else { 10 };
        assert_eq!(report.consumers[0].counts.lost, lost, "{output}");
        assert!(
            report.reasons.concat().contains("lost messages of the consumer mqtt"),
            "{output}"
        );
        assert!(fs::read_to_string(dir.path().join("out/junit.xml"))
            .unwrap()
            .contains("<failure"));
    };
    std::thread::scope(|scope| {
        for protocols in ["mqtt5 = 1", "mqtt311 = 1"] {
            scope.spawn(move || check(protocols, 1));
            scope.spawn(move || check(protocols, 1_000));
        }
    });
}

#[test]
fn consumers_survive_a_killed_node_and_leave_nothing_behind() {
    let (cluster, dir) = (TestCluster::up(3), tempfile::tempdir().unwrap());
    let config = || fs::read_to_string(&cluster.node(2).config).unwrap();
    let rest = format!(
        "consumer = [{{ protocol = 'kafka', count = 2 }}, {{ protocol = 'mqtt' }}, {{ protocol = 'mqtt', count = 2 }}, \
         {{ protocol = 'webhook', count = 2 }}]\nrun.drain = '90s'\ntarget.cluster = {:?}",
        cluster.dir()
    );
    let (text, original) = (scenario("mqtt5 = 1, mqtt311 = 1", "2m", &rest), config());
    drive_connected_and(&text, dir.path(), 10, "node killed", || cluster.kill(1));
    assert_all_received(&evaluate(dir.path()), 4);
    for path in ["/api/v1/routes", "/api/v1/groups", "/api/v1/destinations"] {
        assert_eq!(cluster.get::<Value>(2, path).unwrap()["items"], json!([]), "{path}");
    }
    assert_eq!(config(), original);
}

#[test]
fn consumers_work_over_tls() {
    let (mut cluster, dir) = (TestCluster::up(1), tempfile::tempdir().unwrap());
    let (node, port) = (cluster.node(1).clone(), free_ports(1));
    let config = fs::read_to_string(&node.config).unwrap();
    let file = |key: &str| {
        let line = config.lines().find(|line| line.starts_with(key)).unwrap();
        node.dir.join(line.split('"').nth(1).unwrap())
    };
    let (cert, key, ca) = (file("cert_file"), file("key_file"), cluster.dir().join("ca/ca.pem"));
    let destination = format!("\n[destinations.sim]\nurl = 'https://127.0.0.1:{port}/'\nca_file = {ca:?}\n");
    cluster.stop(1);
    fs::write(&node.config, config.replace("\nkafka = ", "\nkafkas = ") + &destination).unwrap();
    cluster.start(1);
    let rest = format!(
        "consumer = [{{ protocol = 'kafka' }}, {{ protocol = 'mqtt' }}, {{ protocol = 'webhook', destination = 'sim', \
         listen = '127.0.0.1:{port}', cert_file = {cert:?}, key_file = {key:?} }}]"
    );
    let args = ["--dir", cluster.dir().to_str().unwrap(), "--tls"];
    let (report, _) = run(dir.path(), &scenario("mqtt5 = 1, http = 1", "3s", &rest), &args, 0);
    assert_all_received(&report, 3);
}
