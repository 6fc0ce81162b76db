#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! TLS listeners of the shipped binary: clients that nobody here wrote, attacks on the handshake,
//! and certificates that change while devices are connected.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use holdfast_tests::clients::dev::{binary, holdfast, told, Cluster, Node};
use holdfast_tests::clients::raw::{connect, Raw};
use holdfast_tests::clients::{eventually, python, tools};
use reqwest::Method;

/// As in the limits: from the connection to the end of a handshake. Far from it the tests begin
/// to doubt that there is a bound.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const DOUBT: Duration = Duration::from_secs(40);

fn openssl(arguments: &[&str], dir: &Path) -> Output {
    let mut command = Command::new(tools::require("openssl", "openssl"));
    command.args(arguments).current_dir(dir).output().unwrap()
}

/// `mosquitto_pub` over TLS, which trusts `ca`.
fn publish(host: &str, port: u16, ca: &Path, id: &str, version: &str) -> (i32, String) {
    let mut command = Command::new(tools::require("mosquitto_pub", "mosquitto-clients"));
    command.args(["-h", host, "-p", &port.to_string(), "--cafile"]).arg(ca);
    command.args([
        "-V",
        version,
        "-i",
        id,
        "-q",
        "1",
        "-t",
        &format!("devices/{id}/telemetry"),
    ]);
    told(&command.args(["-m", "{\"on\":true}"]).output().unwrap())
}

/// What the node's only certificate has left.
const DAYS_LEFT: &str = "holdfast_certificate_expiry_days{role=\"listeners\"}";

fn handshakes(cluster: &Cluster, result: &str) -> f64 {
    let name = format!("holdfast_tls_handshakes_total{{listener=\"mqtts\",result=\"{result}\"}}");
    cluster.http(1).metric(&name)
}

fn script(scenario: &str) {
    let cluster = Cluster::shared(1);
    python::run(&cluster, "tls_device.py", scenario);
    cluster.assert_no_panic();
}

/// By name and by address, in both versions of MQTT; without the CA there is no connection.
#[test]
fn mosquitto_clients_connect_by_the_ca() {
    let cluster = Cluster::shared(1);
    let (port, ca) = (cluster.node(1).mqtts.port(), cluster.file().ca);
    for (host, version) in [("localhost", "mqttv311"), ("127.0.0.1", "mqttv5")] {
        let id = format!("tls-mosquitto-{version}");
        let (code, said) = publish(host, port, &ca, &id, version);
        assert_eq!(code, 0, "{said}");
        assert_eq!(cluster.http(1).telemetry(&id).len(), 1, "{id}");
    }
    let other = tempfile::tempdir().unwrap();
    let dir = other.path().join("ca").to_str().unwrap().to_owned();
    let (code, said) = told(&holdfast(&["cert", "init", "--cluster", "other", "--dir", &dir]));
    assert_eq!(code, 0, "{said}");
    let (code, said) = publish(
        "127.0.0.1",
        port,
        &Path::new(&dir).join("ca.pem"),
        "tls-stranger",
        "mqttv5",
    );
    assert_ne!(code, 0, "another cluster's CA vouches for this one: {said}");
}

/// With the CA and under its own name the API answers; otherwise curl refuses the certificate.
#[test]
fn curl_asks_over_https() {
    let cluster = Cluster::shared(1);
    let (file, node) = (cluster.file(), cluster.node(1));
    let ask = |host: &str, trusted: bool| {
        let mut curl = tools::curl();
        if trusted {
            curl.arg("--cacert").arg(&file.ca);
        }
        let port = node.https.port();
        curl.args(["--resolve", &format!("elsewhere.example:{port}:127.0.0.1")])
            .args(["-H", &format!("Authorization: Bearer {}", file.token)])
            .args(["-w", "\n%{http_version} %{http_code}"])
            .arg(format!("https://{host}:{port}/api/v1/cluster"));
        told(&curl.output().unwrap())
    };
    let (code, said) = ask("127.0.0.1", true);
    assert_eq!(code, 0, "{said}");
    assert!(
        said.contains("\"shards\"") && said.trim().ends_with("1.1 200"),
        "{said}"
    );
    assert_eq!(ask("localhost", true).0, 0);
    for (host, trusted) in [("elsewhere.example", true), ("127.0.0.1", false)] {
        // 60: the certificate is not accepted.
        assert_eq!(ask(host, trusted).0, 60, "{host}");
    }
}

/// With the CA the commands do the same as over HTTP; without it they say why there is no answer.
#[test]
fn commands_ask_over_https() {
    let cluster = Cluster::shared(1);
    let (file, node) = (cluster.file(), cluster.node(1));
    let (url, ca) = (format!("https://{}", node.https), file.ca.to_str().unwrap());
    let device = ["device", "list", "--url", &url, "--token", &file.token];
    let probe = ["probe", "live", "--url", &url];
    for command in [&device[..], &probe] {
        let (code, said) = told(&holdfast(&[command, &["--ca", ca]].concat()));
        assert_eq!(code, 0, "{said}");
    }
    let other = tempfile::tempdir().unwrap();
    let dir = other.path().join("ca").to_str().unwrap().to_owned();
    let (code, said) = told(&holdfast(&["cert", "init", "--cluster", "other", "--dir", &dir]));
    assert_eq!(code, 0, "{said}");
    let strange = format!("{dir}/ca.pem");
    let (code, said) = told(&holdfast(&[&device[..], &["--ca", &strange]].concat()));
    assert_eq!(code, 69, "{said}");
    assert!(said.contains("--ca") && !said.contains("nothing listens"), "{said}");
}

#[test]
fn paho_devices_connect_over_tls_and_secure_websockets() {
    for scenario in ["paho:mqtts:3", "paho:mqtts:5", "paho:wss:3", "paho:wss:5"] {
        script(scenario);
    }
}

#[test]
fn tls_1_2_and_1_3_are_spoken() {
    let cluster = Cluster::shared(1);
    script("versions");
    let address = cluster.node(1).mqtts.to_string();
    // With everything the library still has switched on.
    let old = [
        "s_client",
        "-connect",
        &address,
        "-tls1_1",
        "-cipher",
        "ALL:@SECLEVEL=0",
    ];
    let (code, said) = told(&openssl(&old, cluster.path()));
    assert!(code != 0 && said.contains("alert"), "TLS 1.1: {code} {said}");
}

#[test]
fn sessions_are_resumed() {
    let cluster = Cluster::shared(1);
    script("resumption");
    assert!(handshakes(&cluster, "resumed") >= 2.0);
}

/// Self-signed, expired, of another CA, with a chain: whoever holds the key is let through, and
/// judged later. A chain that is too large is not.
#[test]
fn client_certificates_are_asked_for_and_not_required() {
    let cluster = Cluster::shared(1);
    let dir = tempfile::tempdir().unwrap();
    let request = "req -x509 -newkey rsa:2048 -nodes -keyout self.key -out self.pem -days 1 -subj /CN=lamp-1";
    let (code, said) = told(&openssl(&request.split(' ').collect::<Vec<_>>(), dir.path()));
    assert_eq!(code, 0, "{said}");
    let ca = dir.path().join("ca").to_str().unwrap().to_owned();
    let new = dir.path().join("new").to_str().unwrap().to_owned();
    for arguments in [
        &["cert", "init", "--cluster", "other", "--dir", &ca][..],
        &["cert", "issue", "--device", "lamp-1", "--dir", &ca, "--out", &new],
    ] {
        let (code, said) = told(&holdfast(arguments));
        assert_eq!(code, 0, "{said}");
    }
    let own = fs::read_to_string(dir.path().join("self.pem")).unwrap();
    fs::write(dir.path().join("many.pem"), own.repeat(9)).unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    for (certificate, key) in [
        ("self.pem", "self.key"),
        ("new/device-lamp-1.pem", "new/device-lamp-1.key"),
    ] {
        let scenario = format!("certificates:{}:{}", path(certificate), path(key));
        python::run(&cluster, "tls_device.py", &scenario);
    }
    let mut command = Command::new(tools::require("mosquitto_pub", "mosquitto-clients"));
    let address = cluster.node(1).mqtts;
    command.args([
        "-h",
        "127.0.0.1",
        "-p",
        &address.port().to_string(),
        "-t",
        "t",
        "-m",
        "m",
        "--cafile",
    ]);
    command
        .arg(cluster.file().ca)
        .args(["--cert", &path("many.pem"), "--key", &path("self.key")]);
    let (code, said) = told(&command.output().unwrap());
    assert_ne!(code, 0, "nine certificates are let through: {said}");
    cluster.assert_no_panic();
}

/// A thumbprint says which certificate a device has, and does not extend its validity period.
#[test]
fn a_device_certificate_counts_only_within_its_validity_period() {
    let cluster = Cluster::up(1);
    let (http, dir) = (cluster.http(1), tempfile::tempdir().unwrap());
    let soon = Command::new("date")
        .args(["-u", "-d", "+25 seconds", "+%Y%m%d%H%M%SZ"])
        .output();
    let soon = String::from_utf8(soon.unwrap().stdout).unwrap();
    for (id, validity, was_valid, reason) in [
        (
            "expiring",
            ("20200101000000Z", soon.trim()),
            true,
            "certificate-expired",
        ),
        (
            "expired",
            ("20200101000000Z", "20200201000000Z"),
            false,
            "certificate-expired",
        ),
        (
            "early",
            ("20900101000000Z", "20910101000000Z"),
            false,
            "certificate-not-yet-valid",
        ),
    ] {
        self_signed(dir.path(), id, &format!("/CN={id}"), validity);
        let (pem, key) = (format!("{id}.pem"), format!("{id}.key"));
        let printed = openssl(&["x509", "-in", &pem, "-noout", "-fingerprint", "-sha256"], dir.path());
        let printed = String::from_utf8(printed.stdout).unwrap();
        let thumbprint = printed.trim().split_once('=').unwrap().1.replace(':', "");
        let (path, json) = (format!("/api/v1/devices/{id}"), [("Content-Type", "application/json")]);
        http.send("PUT", &path, &json, "{}").expect(201);
        let credentials = serde_json::json!({"type": "thumbprints", "primary_thumbprint": thumbprint});
        http.send("PUT", &format!("{path}/credentials"), &json, credentials.to_string())
            .expect(200);
        // It reconnects when it is disconnected, and exits when it is refused.
        let mut subscriber = Command::new(tools::require("mosquitto_sub", "mosquitto-clients"));
        subscriber
            .args(["-h", "127.0.0.1", "-p", &cluster.node(1).mqtts.port().to_string()])
            .args(["-d", "-W", "90", "-i", id, "-t", &format!("devices/{id}/#")])
            .args(["--cert", &pem, "--key", &key, "--cafile"])
            .arg(cluster.file().ca);
        let (_, output) = told(&subscriber.current_dir(dir.path()).output().unwrap());
        assert_eq!(output.contains("CONNACK (0)"), was_valid, "{id}: {output}");
        assert!(output.contains("not authorised"), "{id}: {output}");
        eventually("the audit log has the reason", || {
            let records = http.get(&format!("/api/v1/audit?kind=refused&device={id}"));
            records.expect(200).json().to_string().contains(reason).then_some(())
        });
    }
    cluster.assert_no_panic();
}

/// A self-signed certificate whose time is over.
fn expired(dir: &Path, name: &str, subject: &str) {
    self_signed(dir, name, subject, ("20200101000000Z", "20200201000000Z"));
}

fn self_signed(dir: &Path, name: &str, subject: &str, (start, end): (&str, &str)) {
    let config =
        "[ca]\ndefault_ca = c\n[c]\ndatabase = index\nserial = serial\nnew_certs_dir = .\ndefault_md = sha256\n\
                  policy = p\nunique_subject = no\n[p]\ncommonName = supplied\n[san]\nsubjectAltName = IP:127.0.0.1\n";
    fs::write(dir.join("ca.conf"), config).unwrap();
    fs::write(dir.join("index"), "").unwrap();
    fs::write(dir.join("serial"), "01").unwrap();
    let (key, request, out) = (format!("{name}.key"), format!("{name}.csr"), format!("{name}.pem"));
    let steps = [
        format!("req -new -newkey rsa:2048 -nodes -keyout {key} -out {request} -subj {subject}"),
        format!(
            "ca -batch -config ca.conf -selfsign -keyfile {key} -in {request} -out {out} -notext -extensions san \
             -startdate {start} -enddate {end}"
        ),
    ];
    for step in steps {
        let (code, said) = told(&openssl(&step.split(' ').collect::<Vec<_>>(), dir));
        assert_eq!(code, 0, "{step}: {said}");
    }
}

#[test]
fn names_are_those_of_the_certificate() {
    script("names");
}

#[test]
fn protocols_are_agreed_on() {
    script("alpn");
}

#[test]
fn connections_are_closed_gently() {
    script("goodbye");
}

#[test]
fn answers_that_wait_for_a_slow_reader_arrive_whole() {
    script("slow_reader");
}

/// The first bytes of a real handshake, as OpenSSL sends them.
fn client_hello() -> Vec<u8> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut client = Command::new(tools::require("openssl", "openssl"))
        .args(["s_client", "-connect", &address])
        .stdin(std::process::Stdio::piped())
        .stdout(std::process::Stdio::null())
        .stderr(std::process::Stdio::null())
        .spawn()
        .unwrap();
    let (mut stream, _) = listener.accept().unwrap();
    let mut head = [0; 5];
    stream.read_exact(&mut head).unwrap();
    let mut body = vec![0; usize::from(u16::from_be_bytes([head[3], head[4]]))];
    stream.read_exact(&mut body).unwrap();
    drop(stream);
    let _ = client.kill();
    client.wait().unwrap();
    [&head[..], &body].concat()
}

/// A node under attack; what must hold afterwards is checked at the end.
struct Attacked {
    cluster: std::sync::Arc<Cluster>,
    node: Node,
    resident_before: u64,
}

/// What the handshakes of an attack may make a node grow by, for a while.
const GROWTH_BYTES_MAX: u64 = 192 << 20;

impl Attacked {
    fn new() -> Self {
        let cluster = Cluster::shared(1);
        Self {
            node: cluster.node(1),
            resident_before: cluster.resident_bytes(1),
            cluster,
        }
    }

    fn doors(&self) -> [SocketAddr; 3] {
        [self.node.mqtts, self.node.wss, self.node.https]
    }

    /// Beside the attack and after it.
    fn others_are_served(&self, id: &str) {
        let (code, said) = publish(
            "127.0.0.1",
            self.node.mqtts.port(),
            &self.cluster.file().ca,
            id,
            "mqttv5",
        );
        assert_eq!(code, 0, "{id}: {said}");
        Raw::connected(self.node.mqtt, 5, id);
        let grown = self.cluster.resident_bytes(1).saturating_sub(self.resident_before);
        assert!(grown < GROWTH_BYTES_MAX, "{id}: {grown} bytes more are resident");
        self.cluster.assert_no_panic();
        assert!(self.cluster.is_running(1));
    }
}

fn open(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(DOUBT)).unwrap();
    stream
}

/// Everything until the end, however that comes.
fn rest(stream: &mut TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    match stream.read_to_end(&mut bytes) {
        Err(error)
            if matches!(
                error.kind(),
                std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut
            ) =>
        {
            panic!("still open after {DOUBT:?}")
        }
        _ => bytes,
    }
}

/// A TLS alert and nothing else, or nothing.
fn is_alert(bytes: &[u8]) -> bool {
    bytes.is_empty() || (bytes[0] == 0x15 && bytes.len() == 7)
}

#[test]
fn half_a_handshake_ends_in_time() {
    let attacked = Attacked::new();
    let hello = client_hello();
    let half = |address| {
        let mut stream = open(address);
        stream.write_all(&hello[..hello.len() / 2]).unwrap();
        stream
    };
    // Nothing at all, half a hello, and a hello whose answer is never followed up.
    let mut streams: Vec<TcpStream> = attacked.doors().map(open).into();
    streams.extend(attacked.doors().map(half));
    for address in attacked.doors() {
        let mut stream = open(address);
        stream.write_all(&hello).unwrap();
        let mut first = [0];
        stream.read_exact(&mut first).unwrap();
        assert_eq!(first, [0x16], "the server's part of the handshake");
        streams.push(stream);
    }
    attacked.others_are_served("tls-half");
    for stream in &mut streams {
        rest(stream);
    }
    attacked.others_are_served("tls-half");
}

/// Bytes that come one by one do not prolong what a handshake may take.
#[test]
fn a_handshake_byte_by_byte_is_cut_off() {
    let attacked = Attacked::new();
    let hello = client_hello();
    let mut streams = attacked.doors().map(open);
    let started = Instant::now();
    let mut sent = 0;
    // Until each of them has found out; a hello would last for minutes.
    let mut open = [true; 3];
    while open.contains(&true) {
        assert!(started.elapsed() < DOUBT, "byte {sent} is still taken");
        for (stream, open) in streams.iter_mut().zip(&mut open).filter(|(_, open)| **open) {
            stream.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
            let mut byte = [0];
            let taken = stream.write_all(&hello[sent..=sent]).is_ok();
            let ended = matches!(stream.read(&mut byte), Ok(0)) || !taken;
            *open = !ended;
        }
        sent += 1;
    }
    assert!(started.elapsed() >= HANDSHAKE_TIMEOUT / 2, "cut off after {sent} bytes");
    attacked.others_are_served("tls-slowloris");
}

/// Speaks another protocol: no answer in it, and no way around the handshake.
#[test]
fn plain_text_at_a_tls_port_is_refused() {
    let attacked = Attacked::new();
    let http = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec();
    for bytes in [connect(5, "tls-plain", 30), connect(4, "tls-plain", 30), http] {
        for address in attacked.doors() {
            let mut stream = open(address);
            stream.write_all(&bytes).unwrap();
            let said = rest(&mut stream);
            assert!(is_alert(&said), "{address}: {said:?}");
        }
    }
    // And TLS at the plain ports.
    for address in [attacked.node.mqtt, attacked.node.ws, attacked.node.http] {
        let mut stream = open(address);
        stream.write_all(&client_hello()).unwrap();
        let said = rest(&mut stream);
        assert!(said.first() != Some(&0x16), "{address}: {said:?}");
    }
    attacked.others_are_served("tls-plain");
}

/// Records of every type with every kind of nonsense in them, and hellos with one byte changed.
#[test]
fn garbage_ends_with_an_alert() {
    let attacked = Attacked::new();
    let hello = client_hello();
    let mut cases: Vec<Vec<u8>> = vec![
        vec![0; 64],
        vec![0xff; 64],
        // Longer than any record may be.
        [&[0x16, 3, 1, 0xff, 0xff][..], &[1; 100]].concat(),
        // A handshake message of 16 MiB.
        [&[0x16, 3, 1, 0x40, 0][..], &[1, 0xff, 0xff, 0xff], &vec![0; 0x3ffc]].concat(),
        // Empty records, without end.
        [0x16, 3, 1, 0, 0].repeat(200),
        // An alert, application data, a key update before anything else.
        vec![0x15, 3, 1, 0, 2, 2, 40],
        vec![0x17, 3, 3, 0, 4, 1, 2, 3, 4],
        vec![0x16, 3, 3, 0, 5, 24, 0, 0, 1, 1],
        [0x14, 3, 3, 0, 1, 1].repeat(100),
    ];
    for at in (0..hello.len()).step_by(7) {
        let mut bent = hello.clone();
        bent[at] ^= 0x80;
        cases.push(bent);
    }
    for (number, bytes) in cases.iter().enumerate() {
        let mut stream = open(attacked.node.mqtts);
        // It may be refused before all of it is sent.
        let _ = stream.write_all(bytes);
        let _ = stream.shutdown(std::net::Shutdown::Write);
        let said = rest(&mut stream);
        // What was bent where it does not matter gets an answer.
        assert!(is_alert(&said) || said[0] == 0x16, "case {number}: {said:?}");
    }
    attacked.others_are_served("tls-garbage");
}

/// Hundreds of handshakes that stop in the middle cost little, and keep nobody out.
#[test]
fn many_half_open_handshakes_keep_nobody_out() {
    let attacked = Attacked::new();
    let hello = client_hello();
    // As many as a process may have open by default, and room for the other tests of this one.
    let count = 600;
    let mut streams = Vec::new();
    for number in 0..count {
        let mut stream = open(attacked.node.mqtts);
        let part = if number % 2 == 0 {
            &hello[..]
        } else {
            &hello[..hello.len() / 2]
        };
        // Those that were first may be over already.
        let _ = stream.write_all(part);
        streams.push(stream);
    }
    attacked.others_are_served("tls-half-open");
    drop(streams);
    eventually("all of them are over", || {
        let over = handshakes(&attacked.cluster, "closed") + handshakes(&attacked.cluster, "timeout");
        (over >= f64::from(count)).then_some(())
    });
    attacked.others_are_served("tls-half-open");
}

/// A node whose certificate has expired runs and says so; clients refuse it. A reload mends it, and
/// never puts an expired one in the place of a valid one.
#[test]
fn an_expired_certificate_is_refused_by_clients_and_told_of() {
    // To other nodes a certificate has to name this one, which the expired one does not.
    const PLAIN_PEERS: (&str, &str) = ("HOLDFAST_TLS_PEER_MODE", "off");
    let cluster = Cluster::up_with(1, &[PLAIN_PEERS]);
    let node = cluster.node(1);
    let file = |name: &str| node.dir.join(name);
    expired(cluster.path(), "expired", "/CN=node");
    let [valid, valid_key] = ["node-1.pem", "node-1.key"].map(|name| fs::read(file(name)).unwrap());
    let put = |name: &str, bytes: &[u8]| fs::write(file(name), bytes).unwrap();
    let [old, old_key] = ["expired.pem", "expired.key"].map(|name| fs::read(cluster.path().join(name)).unwrap());
    put("node-1.pem", &old);
    put("node-1.key", &old_key);

    let (code, said) = cluster.run(&["reload"]);
    assert!(code == 65 && said.contains("expired at 2020-02-01"), "{code} {said}");
    let ca = cluster.file().ca;
    assert_eq!(publish("127.0.0.1", node.mqtts.port(), &ca, "tls-valid", "mqttv5").0, 0);
    assert!(cluster.http(1).metric(DAYS_LEFT) > 300.0);

    let (code, said) = cluster.run(&["stop", "1"]);
    assert_eq!(code, 0, "{said}");
    // `cluster start` would renew it.
    let log = cluster.path().join("expired.log");
    let child = Command::new(binary())
        .args(["node", "--config"])
        .arg(&node.config)
        .env(PLAIN_PEERS.0, PLAIN_PEERS.1)
        .stderr(fs::File::create(&log).unwrap())
        .spawn();
    let _running = Running(child.unwrap());
    eventually("the node serves", || {
        let answer = cluster.http(1).try_send(Method::GET, "/readyz", &[], Vec::new())?;
        (answer.status == 200).then_some(())
    });
    assert!(cluster.http(1).metric(DAYS_LEFT) < -300.0);
    let log = fs::read_to_string(log).unwrap();
    assert!(log.contains("EXPIRED"), "{log}");
    // Trusted, and too old.
    let trusted = cluster.path().join("expired.pem");
    let (code, said) = publish("127.0.0.1", node.mqtts.port(), &trusted, "tls-expired", "mqttv5");
    assert_ne!(code, 0, "{said}");

    put("node-1.pem", &valid);
    put("node-1.key", &valid_key);
    let (code, said) = cluster.run(&["reload"]);
    assert_eq!(code, 0, "{said}");
    assert_eq!(
        publish("127.0.0.1", node.mqtts.port(), &ca, "tls-mended", "mqttv5").0,
        0
    );
    assert!(cluster.http(1).metric(DAYS_LEFT) > 300.0);
}

/// A process of this test, ended with it.
struct Running(std::process::Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Two hundred devices stay connected while a bad certificate is refused, the root is rotated, the
/// certificate is issued anew, and the former root is dropped.
#[test]
fn rotating_certificates_disconnects_nobody() {
    let cluster = Cluster::up(1);
    let node = cluster.node(1);
    let ca: PathBuf = cluster.file().ca.parent().unwrap().to_owned();
    let cert = |arguments: &[&str]| {
        let (code, said) = told(&holdfast(
            &[&["cert"], arguments, &["--dir", ca.to_str().unwrap()]].concat(),
        ));
        assert_eq!(code, 0, "{said}");
    };
    let reload = |expected| {
        let (code, said) = cluster.run(&["reload"]);
        assert_eq!(code, expected, "{said}");
        said
    };
    python::run_with(&cluster, "tls_device.py", "rotation", |asked| {
        match asked {
            "bad" => {
                let file = node.dir.join("node-1.pem");
                let good = fs::read(&file).unwrap();
                fs::write(&file, "no certificate\n").unwrap();
                let said = reload(65);
                assert!(said.contains("tls.cert_file") && said.contains("node.toml:"), "{said}");
                fs::write(&file, good).unwrap();
            }
            "rotate" => {
                cert(&["rotate"]);
                reload(0);
            }
            "issue" => {
                let out = node.dir.to_str().unwrap();
                cert(&[
                    "issue",
                    "--node",
                    "1",
                    "--name",
                    "localhost",
                    "--ip",
                    "127.0.0.1",
                    "--out",
                    out,
                ]);
                let said = reload(0);
                assert!(said.contains("tls.cert_file"), "{said}");
            }
            "finish" => {
                cert(&["rotate", "--finish"]);
                reload(0);
            }
            _ => return false,
        }
        true
    });
    cluster.assert_no_panic();
}
