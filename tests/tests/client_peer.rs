#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests the peer port: connections from anything but a cluster member are closed, and the cluster keeps serving.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use holdfast_tests::clients::dev::{binary, exit_and_output, expect_exit, holdfast_ok, init_ca, DevCluster};
use holdfast_tests::clients::raw::RawMqttClient;
use holdfast_tests::clients::{tools, wait_until};

/// Current peer protocol version; see `cluster::transport::hello`.
const VERSION: u16 = 4 + actors::level::Level::MAX_SUPPORTED.0;

/// `magic 8 | version u16 | tag u8 | len u16 | body`, as in `cluster::transport::hello`.
fn handshake(version: u16, tag: u8, len: u16, body: &[u8]) -> Vec<u8> {
    let mut out = b"HFPEER\r\n".to_vec();
    out.extend(version.to_le_bytes());
    out.push(tag);
    out.extend(len.to_le_bytes());
    out.extend_from_slice(body);
    out
}

fn hello(cluster_id: &str, node: u64) -> Vec<u8> {
    let mut body = node.to_le_bytes().to_vec();
    body.extend(7u128.to_le_bytes());
    // Boot, starts and the catalog's epoch; not quarantined; a class.
    body.extend(1u64.to_le_bytes());
    body.extend(1u64.to_le_bytes());
    body.extend(0u64.to_le_bytes());
    body.extend([0, 1]);
    body.extend([9; 16]);
    body.push(cluster_id.len() as u8);
    body.extend(cluster_id.as_bytes());
    handshake(VERSION, 1, body.len() as u16, &body)
}

/// Garbage, other protocols, wrong versions, other clusters and frames without a handshake are closed with bounded
/// memory use, while the cluster keeps serving.
#[test]
fn invalid_peer_connections_are_closed() {
    let cluster = DevCluster::shared(3);
    let peer = cluster.node(1).peer;
    let before = cluster.anonymous_bytes(1);
    let id: serde_json::Value =
        serde_json::from_slice(&std::fs::read(cluster.path().join("cluster.json")).unwrap()).unwrap();
    let id = id["cluster_id"].as_str().unwrap().to_owned();
    let valid_hello = hello(&id, 2);
    let rows: Vec<(&str, Vec<u8>)> = vec![
        ("garbage", (0..4096u32).map(|n| (n * 31 % 251) as u8).collect()),
        ("HTTP", b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec()),
        ("MQTT", holdfast_tests::clients::raw::connect(5, "x", 60)),
        ("oversized frame without a handshake", vec![0xff; 64]),
        ("another version", handshake(99, 1, 4, b"\0\0\0\0")),
        ("unknown tag", handshake(VERSION, 77, 0, b"")),
        ("oversized handshake", handshake(VERSION, 1, u16::MAX, &[0; 70_000])),
        ("truncated in the magic", b"HFPE".to_vec()),
        ("truncated in the body", valid_hello[..valid_hello.len() - 3].to_vec()),
        ("body of zeros", handshake(VERSION, 1, 60, &[0; 60])),
        ("another cluster", hello("not-this-cluster", 2)),
        ("unknown node", hello(&id, 77)),
        ("its own id", hello(&id, 1)),
        (
            "no proof after the hello",
            [valid_hello.clone(), handshake(VERSION, 2, 4, b"abcd")].concat(),
        ),
        (
            "a frame of 4 GiB instead of a proof",
            [valid_hello, vec![0xff; 4096]].concat(),
        ),
    ];
    let node_2 = PeerClientCert::of_node(&cluster, 2);
    for (name, bytes) in &rows {
        // Also send it as a client that has a node certificate but not the cluster secret.
        let reply = node_2.exchange(&cluster, 1, bytes);
        assert!(reply.len() < 4096, "{name} over TLS: {} response bytes", reply.len());
        let mut raw = RawMqttClient::open(peer);
        raw.send(bytes);
        if name.starts_with("truncated") {
            raw.finish();
        }
        let reply = raw.until_closed();
        assert!(reply.len() < 4096, "{name}: {} response bytes", reply.len());
    }
    // Many idle connections do not block real peers.
    let idle: Vec<_> = (0..200).map(|_| RawMqttClient::open(peer)).collect();
    let http = cluster.http(2);
    for n in 0..32 {
        let path = format!("/api/v1/devices/behind-strangers-{n}");
        http.put(&path, "{}").expect(201);
    }
    drop(idle);
    let http = cluster.http(1);
    wait_until("every peer is connected", || {
        http.metric("holdfast_peer_connected{") >= 2.0
    });
    assert!(cluster.anonymous_bytes(1).saturating_sub(before) < 64 << 20);
    cluster.assert_no_panic();
}

/// Rejected connections are counted in a metric, by reason.
#[test]
fn rejected_connections_are_counted() {
    let cluster = DevCluster::shared(3);
    let http = cluster.http(2);
    for _ in 0..5 {
        let mut raw = RawMqttClient::open(cluster.node(2).peer);
        raw.send(b"GET / HTTP/1.1\r\n\r\n");
        raw.until_closed();
    }
    wait_until("five rejections are counted", || {
        http.metric("holdfast_peer_rejected_total{") >= 5.0
    });
}

/// A certificate and its key, for `openssl s_client`.
struct PeerClientCert {
    certificate: PathBuf,
    key: PathBuf,
}

impl PeerClientCert {
    fn of_node(cluster: &DevCluster, id: usize) -> Self {
        let stem = cluster.node(id).dir.join(format!("node-{id}"));
        Self {
            certificate: stem.with_extension("pem"),
            key: stem.with_extension("key"),
        }
    }

    /// Issues a certificate from the CA in `ca` with `holdfast cert issue`.
    fn issued(ca: &Path, out: &Path, subject_args: &[&str], stem: &str) -> Self {
        let (ca, to) = (ca.to_str().unwrap(), out.to_str().unwrap());
        let issue = [&["cert", "issue", "--dir", ca, "--out", to][..], subject_args].concat();
        let text = holdfast_ok(&issue);
        let cert = Self {
            certificate: out.join(format!("{stem}.pem")),
            key: out.join(format!("{stem}.key")),
        };
        assert!(cert.certificate.is_file() && cert.key.is_file(), "{text}");
        cert
    }

    /// Sends `bytes` to a node over TLS and returns everything received until the node closes the connection.
    fn exchange(&self, cluster: &DevCluster, id: usize, bytes: &[u8]) -> Vec<u8> {
        client(
            cluster,
            id,
            &[Path::new("-cert"), &self.certificate, Path::new("-key"), &self.key],
            bytes,
        )
    }
}

fn client(cluster: &DevCluster, id: usize, arguments: &[&Path], bytes: &[u8]) -> Vec<u8> {
    let mut client = Command::new(tools::require("openssl", "openssl"));
    let at = cluster.node(id).peer.to_string();
    client
        .args(["s_client", "-quiet", "-tls1_3", "-connect", &at])
        .args(arguments);
    client
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut client = client.spawn().unwrap();
    // The client may exit before it has read all input.
    let _ = client.stdin.take().unwrap().write_all(bytes);
    client.wait_with_output().unwrap().stdout
}

fn rejected_certificates(cluster: &DevCluster, id: usize) -> f64 {
    cluster
        .http(id)
        .metric("holdfast_peer_rejected_total{reason=\"certificate\"}")
}

/// Attack list item 70: the peer port requires a node certificate of this cluster that matches the claimed node id.
#[test]
fn peer_port_requires_matching_node_certificate() {
    let cluster = DevCluster::shared(3);
    let dir = tempfile::tempdir().unwrap();
    let ca = cluster.path().join("ca");
    let other = dir.path().join("other-ca");
    init_ca("other", &other);
    let id = fs::read_to_string(cluster.path().join("cluster.json")).unwrap();
    let id: serde_json::Value = serde_json::from_str(&id).unwrap();
    let id = id["cluster_id"].as_str().unwrap();
    let as_node_2 = hello(id, 2);
    let named = ["--name", "localhost"];
    let device = PeerClientCert::issued(&ca, dir.path(), &["--device", "lamp"], "device-lamp");
    let foreign = [&["--node", "2"][..], &named].concat();
    let foreign = PeerClientCert::issued(&other, dir.path(), &foreign, "node-2");
    let rows: [(&str, &dyn Fn()); 4] = [
        ("none", &|| drop(client(&cluster, 1, &[], &as_node_2))),
        ("a device certificate is rejected", &|| {
            let _ = device.exchange(&cluster, 1, &as_node_2);
        }),
        ("another cluster's node certificate is rejected", &|| {
            let _ = foreign.exchange(&cluster, 1, &as_node_2);
        }),
        (
            "node 3's certificate is rejected for a client that claims to be node 2",
            &|| {
                drop(PeerClientCert::of_node(&cluster, 3).exchange(&cluster, 1, &as_node_2));
            },
        ),
    ];
    for (case, call) in rows {
        let before = rejected_certificates(&cluster, 1);
        call();
        wait_until(case, || rejected_certificates(&cluster, 1) > before);
    }
    // With node 2's certificate the handshake proceeds to the proof of the cluster secret.
    let before = rejected_certificates(&cluster, 1);
    let reply = PeerClientCert::of_node(&cluster, 2).exchange(&cluster, 1, &as_node_2);
    assert!(reply.starts_with(b"HFPEER\r\n"), "{reply:?}");
    assert!(
        rejected_certificates(&cluster, 1) <= before,
        "a valid certificate was rejected"
    );
    let http = cluster.http(1);
    wait_until("the peers are still connected", || {
        http.metric("holdfast_peer_connected{") >= 2.0
    });
}

/// Restarts a node with the given peer TLS mode.
fn restart(cluster: &DevCluster, id: usize, mode: &str) {
    cluster.kill(id);
    let mut start = Command::new(binary());
    start
        .args(["cluster", "start", &id.to_string(), "--dir"])
        .arg(cluster.path());
    let (code, text) = exit_and_output(&start.env("HOLDFAST_TLS_PEER_MODE", mode).output().unwrap());
    assert_eq!(code, 0, "node {id} as {mode:?}: {text}");
    for each in 1..=cluster.file().nodes.len() {
        let http = cluster.http(each);
        wait_until("all nodes are connected to all", || {
            http.metric("holdfast_peer_connected{") >= 2.0
        });
    }
    // `cluster start` also succeeds if the node is not ready yet.
    cluster.http(id).wait_ready();
    let device = format!("/api/v1/devices/switched-{id}-{mode}");
    let written = cluster.http(id).put(&device, "{}");
    assert!(written.status < 300, "{}", String::from_utf8_lossy(&written.body));
}

/// Enables peer TLS with rolling restarts while the cluster keeps serving. Afterwards a node without TLS is rejected.
#[test]
fn peer_tls_is_enabled_by_rolling_restart() {
    let cluster = DevCluster::up(3);
    for mode in ["off", "accept", "require"] {
        // Switching from `require` to `off` needs a full restart.
        if mode == "off" {
            (1..=3).for_each(|id| cluster.kill(id));
            let mut up = Command::new(binary());
            up.args(["cluster", "up", "--detach", "--dir"]).arg(cluster.path());
            expect_exit(&up.env("HOLDFAST_TLS_PEER_MODE", mode).output().unwrap(), 0);
            continue;
        }
        for id in 1..=3 {
            restart(&cluster, id, mode);
        }
    }
    assert!(cluster.log(1).contains("tls.peer_mode is \"accept\""));
    let magic = |id| {
        cluster
            .http(id)
            .metric("holdfast_peer_rejected_total{reason=\"magic\"}")
    };
    let before = magic(1);
    cluster.kill(3);
    let mut plain = Command::new(binary());
    plain.args(["node", "--config"]).arg(cluster.node(3).config);
    plain
        .env("HOLDFAST_TLS_PEER_MODE", "off")
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let mut plain = plain.spawn().unwrap();
    wait_until("the plaintext node is rejected", || magic(1) > before);
    plain.kill().unwrap();
    plain.wait().unwrap();
    cluster.assert_no_panic();
}

/// Follows the documented CA rotation, during which both roots are trusted. Each node is then restarted so that every
/// connection uses the new certificates.
#[test]
fn peer_ca_is_rotated_online() {
    let cluster = DevCluster::up(3);
    let dir = tempfile::tempdir().unwrap();
    for extension in ["pem", "key"] {
        let of = cluster.node(2).dir.join("node-2").with_extension(extension);
        fs::copy(of, dir.path().join("former").with_extension(extension)).unwrap();
    }
    let old_cert = PeerClientCert {
        certificate: dir.path().join("former.pem"),
        key: dir.path().join("former.key"),
    };

    let reload = || {
        cluster.cli_ok(&["cluster", "reload"]);
    };
    cluster.cert(&["rotate"]);
    reload();
    for id in 1..=3 {
        cluster.reissue_certificate(id);
    }
    reload();
    for id in 1..=3 {
        restart(&cluster, id, "require");
    }
    // The old root is trusted only until the rotation is finished.
    let before = rejected_certificates(&cluster, 1);
    let id = fs::read_to_string(cluster.path().join("cluster.json")).unwrap();
    let id: serde_json::Value = serde_json::from_str(&id).unwrap();
    let as_node_2 = hello(id["cluster_id"].as_str().unwrap(), 2);
    assert!(old_cert.exchange(&cluster, 1, &as_node_2).starts_with(b"HFPEER\r\n"));
    cluster.cert(&["rotate", "--finish"]);
    reload();
    old_cert.exchange(&cluster, 1, &as_node_2);
    wait_until("the old root's certificate is rejected", || {
        rejected_certificates(&cluster, 1) > before
    });
    for id in 1..=3 {
        restart(&cluster, id, "require");
    }
    let days = cluster
        .http(1)
        .metric("holdfast_certificate_expiry_days{role=\"peers\"}");
    assert!(days > 30.0, "{days} days left");
}
