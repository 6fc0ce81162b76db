#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // real processes
//! Upgrade tests: the current binary opens data written by earlier releases, with every document unchanged, and
//! continues serving.
//!
//! `tests/released/COMMIT.tar.gz` is the directory of a killed node. It includes `inventory.json`, with the API
//! responses from that time, and since `85a7ab0b` a backup. To create such an archive, run this with the
//! released binary:
//!
//! `HOLDFAST_BIN=BINARY HOLDFAST_RELEASE=COMMIT cargo test --release --locked --workspace --test processes stored_data`
//!
//! From `25e49866` on, a release has a whole installation in `tests/released/installations/`: an encrypted node, its
//! backup, its archive and an edge. `tests/python/stored_data_fixture.py` records that of a new release.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use chaos::process::ChildGuard;
use holdfast_tests::clients::dev::{binary, free_ports, holdfast_ok, DevCluster};
use holdfast_tests::clients::http::TestHttpClient;
use holdfast_tests::clients::raw::{self, RawMqttClient};
use holdfast_tests::clients::tools::write_secret;
use holdfast_tests::clients::{deploy, eventually, wait_until};
use holdfast_tests::harness::eventually_true;
use holdfast_tests::scenarios::run_script;
use serde_json::Value;

use super::client_groups::SessionOptions;

const TOKEN: &str = "a-token-that-opens-nothing-else";

/// Uses the longest expiry settings: messages and sessions last a year.
const CONFIG: &str = r#"[node]
id = 1
data_dir = "data"
[cluster]
id = "stored"
secret = "a-secret-that-keeps-nothing"
shards = 2
replication = 1
members = [{ id = 1, mqtt = "127.0.0.1:20000", http = "127.0.0.1:20001", peer = "127.0.0.1:20002" }]
[listen]
mqtt = "127.0.0.1:20000"
http = "127.0.0.1:20001"
peer = "127.0.0.1:20002"
[security]
mode = "development"
operator_token = "a-token-that-opens-nothing-else"
root_key_file = "root_key"
[devices]
auto_register = true
[limits]
session_expiry_max = "365d"
[messages]
ttl = "365d"
ttl_max = "365d"
[retention]
telemetry_age = "3650d"
audit_age = "3650d"
[destinations.nowhere]
url = "http://127.0.0.1:20003/"
"#;

/// API paths in the inventory, each with its tenant.
const DOCUMENTS: [(&str, &str); 38] = [
    ("/api/v1/devices?limit=1000", "default"),
    ("/api/v1/devices/lamp", "default"),
    ("/api/v1/devices/lamp/twin", "default"),
    ("/api/v1/devices/lamp/telemetry?limit=1000", "default"),
    ("/api/v1/devices/lamp/messages", "default"),
    ("/api/v1/devices/lamp/messages/dead", "default"),
    ("/api/v1/devices/lamp/messages/feedback", "default"),
    ("/api/v1/devices/lamp/credentials", "default"),
    ("/api/v1/devices/fan/credentials", "default"),
    ("/api/v1/devices/fan/twin", "default"),
    ("/api/v1/devices/meter", "default"),
    ("/api/v1/devices/meter/telemetry", "default"),
    ("/api/v1/devices/sleeper/messages", "default"),
    ("/api/v1/enrollments", "default"),
    ("/api/v1/enrollments/line-7", "default"),
    ("/api/v1/policies", "default"),
    ("/api/v1/policies/iothubowner", "default"),
    ("/api/v1/policies/iothubowner/keys", "default"),
    ("/api/v1/tenants", "default"),
    ("/api/v1/tenants/acme", "default"),
    ("/api/v1/tokens", "default"),
    ("/api/v1/audit?limit=1000&kind=changed", "default"),
    ("/api/v1/rules/hot", "default"),
    ("/api/v1/tables/limits", "default"),
    ("/api/v1/alarms", "default"),
    ("/api/v1/alarms?state=cleared", "default"),
    ("/api/v1/configurations/north", "default"),
    ("/api/v1/devices/pump/configurations", "default"),
    ("/api/v1/devices/pump/twin", "default"),
    ("/api/v1/jobs", "default"),
    ("/api/v1/artifacts", "default"),
    ("/api/v1/routes/pager", "default"),
    ("/api/v1/groups/warehouse", "default"),
    ("/api/v1/devices?limit=1000", "acme"),
    ("/api/v1/devices/lamp/twin", "acme"),
    ("/api/v1/devices/lamp/telemetry", "acme"),
    ("/api/v1/enrollments", "acme"),
    ("/api/v1/audit?limit=1000&kind=changed", "acme"),
];

/// Time-dependent fields: connections, quota usage, log positions, and lag, which changes as feeds expire.
const VOLATILE_FIELDS: [&str; 5] = ["connection", "use", "as_of", "behind", "expired"];

/// Documents that a restore leaves unchanged. In the others, counters continue beyond those of the original cluster.
const RESTORED_UNCHANGED: [&str; 8] = [
    "/telemetry",
    "/credentials",
    "/enrollments",
    "/policies",
    "/rules",
    "/tables",
    "/alarms",
    "/configurations",
];

struct StoredDataNode {
    child: ChildGuard,
    mqtt: SocketAddr,
    http: TestHttpClient,
    url: String,
}

impl StoredDataNode {
    /// Starts the node stored in `dir` on free ports.
    fn start(dir: &Path) -> Self {
        let (base, file) = (free_ports(4), dir.join("node.toml"));
        let text = fs::read_to_string(&file).unwrap();
        let ports: String = (0..4).fold(text, |text, port| {
            text.replace(&format!(":{}", 20_000 + port), &format!(":{}", base + port))
        });
        let own = dir.join("own.toml");
        fs::write(&own, ports).unwrap();
        let output = File::create(dir.join("said")).unwrap();
        let child = Command::new(binary())
            .args(["node", "--config"])
            .arg(&own)
            .stdout(Stdio::null())
            .stderr(output)
            .spawn()
            .unwrap();
        let at = |port| SocketAddr::from(([127, 0, 0, 1], base + port));
        let mut node = Self {
            child: ChildGuard(child),
            mqtt: at(0),
            http: TestHttpClient::new(at(1), TOKEN),
            url: format!("http://{}", at(1)),
        };
        eventually("the node serves", || {
            let exit_status = node.child.0.try_wait().unwrap();
            let output = || fs::read_to_string(dir.join("said")).unwrap();
            assert!(
                exit_status.is_none(),
                "the node exited with {exit_status:?}: {}",
                output()
            );
            let ready = node.http.try_send(reqwest::Method::GET, "/readyz", &[], Vec::new())?;
            (ready.status == 200).then_some(())
        });
        node
    }

    fn inventory(&self) -> BTreeMap<String, Value> {
        let names = DOCUMENTS.iter().map(|(path, tenant)| format!("{tenant} {path}"));
        names.map(|name| (name.clone(), document(&self.http, &name))).collect()
    }

    fn command(&self, args: &[&str]) {
        holdfast_ok(&[args, &["--url", &self.url, "--token", TOKEN]].concat());
    }

    /// Creates the data of feature level 1: jobs, configurations, rules, alarms, firmware, routes and consumer offsets.
    fn fill_fleet_features(&self) {
        let dir = tempfile::tempdir().unwrap();
        let put = |command: &[&str], name: &str, text: &str| {
            let file = dir.path().join(name);
            fs::write(&file, text).unwrap();
            self.command(&[command, &[file.to_str().unwrap()]].concat());
        };
        let send = |device: &str, body: &str| {
            let path = format!("/api/v1/devices/{device}/telemetry");
            assert!(self.http.post(&path, body).status < 300);
        };
        for device in ["pump", "boiler"] {
            self.command(&["device", "create", device]);
            self.command(&["device", "twin", device, "--tags", r#"{"site":"north"}"#]);
        }
        put(&["table", "put", "limits"], "limits.csv", "tags.site,max\nnorth,80.5\n");
        put(&["rule", "put"], "hot.toml", "raise = 'body.t > ref.limits.max'");
        let north = "id = 'north'\nwhere = \"tags.site = 'north'\"\npriority = 1\ndesired = { interval = 30 }";
        put(&["configuration", "put"], "north.toml", north);
        put(&["artifact", "add"], "image.bin", "firmware");
        put(
            &["route", "put", "--name", "pager"],
            "pager.toml",
            "feed = 'telemetry'\nwhere = 'body.t > 1000'\nto = 'nowhere'",
        );
        send("pump", r#"{"t":95}"#);
        send("boiler", r#"{"t":95}"#);
        send("boiler", r#"{"t":20}"#);
        self.command(&["alarm", "ack", "hot:pump", "--note", "on my way"]);
        self.command(&[
            "job",
            "run",
            "--where",
            "tags.site = 'north'",
            "--tags",
            r#"{"checked":true}"#,
            "--watch",
        ]);
        self.command(&["group", "reset", "warehouse", "--to", "oldest"]);
        eventually("the configuration is applied", || {
            let twin = self.http.get("/api/v1/devices/pump/twin").json();
            twin["desired"].get("interval").cloned()
        });
    }

    fn publish(&self, version: u8, device: &str, topic: &str, payload: &str) {
        let mut client = RawMqttClient::connected(self.mqtt, version, device);
        client.send(&raw::publish(
            version,
            format!("devices/{device}/{topic}"),
            1,
            false,
            payload.as_bytes(),
        ));
        assert_eq!(client.puback(1), 0, "{topic}");
    }

    /// Opens a persistent MQTT 3.1.1 session; also returns the session-present flag.
    fn open_persistent_session(&self) -> (RawMqttClient, bool) {
        let mut client = RawMqttClient::open(self.mqtt);
        let body = [raw::text("MQTT"), vec![4, 0, 0, 60], raw::text("sleeper")].concat();
        client.send(&raw::packet(0x10, &body));
        let (_, response) = client.next_packet().expect("a CONNACK");
        assert_eq!(response[1], 0, "the connection should be accepted");
        (client, response[0] == 1)
    }

    fn fill(&self) {
        let key = "bm90IGEgc2VjcmV0IHRoYXQgbWF0dGVycyBhdCBhbGw=";
        let keys = format!(r#""primary_key":"{key}","secondary_key":"{key}""#);
        let set_in = |method, path: &str, tenant, body: &str| {
            let response = self
                .http
                .send(method, &format!("/api/v1/{path}"), &[("Holdfast-Tenant", tenant)], body);
            assert!(
                response.status < 300,
                "{path}: {}",
                String::from_utf8_lossy(&response.body)
            );
        };
        let set = |method, path: &str, body: &str| set_in(method, path, "default", body);
        set(
            "POST",
            "tenants",
            r#"{"name":"acme","hosts":["acme.example"],"quota":{"devices":9}}"#,
        );
        wait_until("the tenant is known", || {
            let response = self
                .http
                .send("GET", "/api/v1/devices", &[("Holdfast-Tenant", "acme")], "");
            response.status == 200
        });
        for tenant in ["default", "acme"] {
            set_in("PUT", "devices/lamp", tenant, "{}");
            set_in(
                "PATCH",
                "devices/lamp/twin",
                tenant,
                r#"{"tags":{"größe":[1,null,2.5]},"desired":{"lit":true}}"#,
            );
            set_in("POST", "devices/lamp/telemetry", tenant, r#"{"t":21.5}"#);
            set_in(
                "PUT",
                "enrollments/line-7",
                tenant,
                &format!(r#"{{{keys},"tags":{{"line":7}}}}"#),
            );
        }
        self.publish(5, "lamp", "telemetry/climate", "no JSON \u{1F4A1}");
        self.publish(4, "lamp", "twin/reported/1", r#"{"firmware":"1.2"}"#);
        set(
            "POST",
            "devices/lamp/messages",
            r#"{"message_id":"blink","payload":3,"properties":{"a":"b"}}"#,
        );
        set(
            "POST",
            "devices/lamp/messages",
            r#"{"message_id":"late","payload":1,"ttl_secs":1}"#,
        );
        set("PUT", "devices/fan", r#"{"status":"disabled"}"#);
        set(
            "PUT",
            "devices/fan/credentials",
            &format!(r#"{{"type":"keys",{keys}}}"#),
        );
        set("PUT", "devices/meter", r#"{"gateway":"lamp"}"#);
        set("PUT", "devices/gone", "{}");
        set("DELETE", "devices/gone", "");
        set("PUT", "policies/iothubowner", &format!("{{{keys}}}"));
        set(
            "POST",
            "tokens",
            r#"{"name":"ingest","role":"developer","ttl_secs":31622400}"#,
        );
        let (mut client, _) = self.open_persistent_session();
        client.send(&raw::subscribe(4, 1, "devices/sleeper/messages/#", 1));
        assert_eq!(client.next_packet().expect("a SUBACK").1[2], 1);
        drop(client);
        set(
            "POST",
            "devices/sleeper/messages",
            r#"{"message_id":"wake","payload":"up"}"#,
        );
        // Earlier writes are flushed to the state store; later ones are only in the log.
        set("POST", "cluster/nodes/1/flush", "");
        eventually("a message expires", || {
            let dead = self.http.get("/api/v1/devices/lamp/messages/dead").json();
            dead["items"].get(0).cloned()
        });
        set("POST", "devices/meter/telemetry", r#"{"kWh":1}"#);
        set("PATCH", "devices/fan/twin", r#"{"desired":{"speed":2}}"#);
    }
}

/// Reads a document by its name in the inventory: tenant and path.
fn document(http: &TestHttpClient, name: &str) -> Value {
    let (tenant, path) = name.split_once(' ').unwrap();
    let response = http.send("GET", path, &[("Holdfast-Tenant", tenant)], "");
    response.expect(200).json()
}

fn tar(args: &[&str], archive: &Path, dir: &Path) {
    let (done, output) = deploy::run(Command::new("tar").args(args).arg(archive).arg("-C").arg(dir).arg("."));
    assert!(done, "{output}");
}

fn create_archive(name: &str) {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("node.toml"), CONFIG).unwrap();
    let root_key = "bm90IGEgc2VjcmV0IHRoYXQgbWF0dGVycyBhdCBhbGw=";
    write_secret(&dir.path().join("root_key"), root_key);
    let node = StoredDataNode::start(dir.path());
    node.fill_fleet_features();
    node.fill();
    node.command(&["backup", "create", "--to", dir.path().join("backup").to_str().unwrap()]);
    let inventory = serde_json::to_string_pretty(&node.inventory()).unwrap();
    drop(node);
    fs::write(dir.path().join("inventory.json"), inventory).unwrap();
    let archive = deploy::file("tests/released").join(name).with_extension("tar.gz");
    let excludes = ["reserve", "spent", "own.toml", "said"].map(|name| format!("--exclude={name}"));
    let own = ["--owner=0", "--group=0", "--sort=name"];
    let args: Vec<&str> = excludes.iter().map(String::as_str).chain(own).chain(["-czf"]).collect();
    tar(&args, &archive, dir.path());
}

/// Collects changed or removed fields. New fields are ignored, because later versions may add them.
fn collect_differences(before: &Value, now: &Value, at: &str, found: &mut Vec<String>) {
    match (before, now) {
        (Value::Object(before), Value::Object(now)) => {
            for (name, value) in before
                .iter()
                .filter(|(name, _)| !VOLATILE_FIELDS.contains(&name.as_str()))
            {
                let at = format!("{at}.{name}");
                // The overdue delivery reminder of its queued message is one more event, shortly after the start.
                let has_reminder = name == "version" && before.get("id").is_some_and(|id| id == "sleeper");
                match now.get(name) {
                    Some(now) if has_reminder && now.as_u64() == value.as_u64().map(|version| version + 1) => {}
                    Some(now) => collect_differences(value, now, &at, found),
                    None => found.push(format!("{at} is missing")),
                }
            }
        }
        (Value::Array(before), Value::Array(now)) if before.len() == now.len() => {
            for (number, (before, now)) in before.iter().zip(now).enumerate() {
                collect_differences(before, now, &format!("{at}[{number}]"), found);
            }
        }
        _ if before == now => {}
        _ => {
            let short = |value: &Value| value.to_string().chars().take(200).collect::<String>();
            found.push(format!("{at}: {} is now {}", short(before), short(now)));
        }
    }
}

fn check_archive(archive: &Path) {
    let dir = tempfile::tempdir().unwrap();
    tar(&["--no-same-owner", "-xzf"], archive, dir.path());
    let text = fs::read(dir.path().join("inventory.json")).unwrap();
    let stored: BTreeMap<String, Value> = serde_json::from_slice(&text).unwrap();
    let created_at = fs::metadata(dir.path().join("inventory.json"))
        .unwrap()
        .modified()
        .unwrap();
    let within_a_year =
        SystemTime::now().duration_since(created_at).unwrap_or_default() < Duration::from_secs(360 * 86_400);
    let node = StoredDataNode::start(dir.path());
    let mut found = Vec::new();
    for (path, before) in &stored {
        // Messages and tokens expire after a year.
        if within_a_year || !["/messages", "/tokens"].iter().any(|ends| path.contains(ends)) {
            collect_differences(before, &document(&node.http, path), path, &mut found);
        }
    }
    assert!(found.is_empty(), "{}:\n{}", archive.display(), found.join("\n"));
    let (mut client, session_present) = node.open_persistent_session();
    if within_a_year {
        assert!(session_present, "the session should be present");
        let (_, message) = client.next_packet().expect("expected the queued message");
        assert!(String::from_utf8_lossy(&message).contains("wake"), "{message:?}");
    }
    let last = stored["default /api/v1/devices/lamp"]["telemetry"]["last_seq"]
        .as_u64()
        .unwrap();
    node.publish(5, "lamp", "telemetry", "{}");
    let lamp = node.http.get("/api/v1/devices/lamp").json();
    assert_eq!(
        lamp["telemetry"]["last_seq"],
        last + 1,
        "seq should continue from the stored value"
    );
    drop(node);
    if dir.path().join("backup").exists() {
        restore(dir.path(), &stored);
    }
}

/// The backup of a release restores into a new cluster with the same content.
fn restore(release: &Path, stored: &BTreeMap<String, Value>) {
    let dir = tempfile::tempdir().unwrap();
    let text = |path: &Path| path.to_str().unwrap().to_owned();
    let options = [
        ("--from", text(&release.join("backup"))),
        ("--root-key-file", text(&release.join("root_key"))),
        ("--dir", text(dir.path())),
        ("--nodes", "1".to_owned()),
        ("--base-port", free_ports(10).to_string()),
    ];
    let options = options.iter().flat_map(|(name, value)| [*name, value.as_str()]);
    let args: Vec<&str> = ["backup", "restore"].into_iter().chain(options).collect();
    holdfast_ok(&args);
    let cluster = DevCluster::start_in(dir, &[("HOLDFAST_RETENTION_TELEMETRY_AGE", "3650d")]);
    let (http, mut found) = (cluster.http(1), Vec::new());
    for (name, before) in stored {
        if name.ends_with("/keys") {
            // Connection strings contain the address of the new cluster.
            assert_eq!(before["primary_key"], document(&http, name)["primary_key"], "{name}");
        } else if RESTORED_UNCHANGED.iter().any(|part| name.contains(part)) {
            collect_differences(before, &document(&http, name), name, &mut found);
        } else if name.ends_with("/twin") {
            let now = document(&http, name);
            for section in ["tags", "desired", "reported"] {
                collect_differences(&before[section], &now[section], name, &mut found);
            }
        }
    }
    assert!(found.is_empty(), "after the restore:\n{}", found.join("\n"));
}

#[test]
fn data_of_earlier_releases_is_readable() {
    if let Ok(name) = std::env::var("HOLDFAST_RELEASE") {
        create_archive(&name);
    }
    let archives = fs::read_dir(deploy::file("tests/released")).unwrap();
    let paths = archives.map(|entry| entry.unwrap().path());
    let archives: Vec<_> = paths.filter(|path| path.is_file()).collect();
    assert!(!archives.is_empty());
    archives.iter().for_each(|archive| check_archive(archive));
}

#[test]
fn installations_of_earlier_releases_are_upgraded() {
    run_script("HOLDFAST_PYTHON", "stored_data.py", "upgrade");
}

#[test]
fn installations_of_earlier_releases_are_restored() {
    run_script("HOLDFAST_PYTHON", "stored_data.py", "restore");
}

/// Rollback to the earlier release stays possible until an operator raises the feature level.
#[test]
fn feature_level_is_raised_only_on_request() {
    for (release, level) in [("2ebfd92", 0), ("85a7ab0b", 1)] {
        level_is_raised_on_request(release, level);
    }
}

fn level_is_raised_on_request(release: &str, level: u64) {
    let dir = tempfile::tempdir().unwrap();
    tar(
        &["--no-same-owner", "-xzf"],
        &deploy::file(&format!("tests/released/{release}.tar.gz")),
        dir.path(),
    );
    let node = StoredDataNode::start(dir.path());
    let levels = || {
        let known = node.http.get("/api/v1/cluster").json()["feature_level"].clone();
        (known["used"].as_u64().unwrap(), known["spoken"].as_u64().unwrap())
    };
    // The higher level is supported once the node has registered its version in the catalog.
    let supported = eventually("the node has registered", || {
        Some(levels().1).filter(|supported| *supported > level)
    });
    assert_eq!(levels(), (level, supported));
    let raised = node.http.post("/api/v1/cluster/level", "").expect(200).json();
    assert_eq!(raised["level"], supported);
    wait_until("the node uses the new level", || levels() == (supported, supported));
    node.publish(5, "lamp", "telemetry", "{}");
    drop(node);
    StoredDataNode::start(dir.path());
}

/// 85a7ab0b left a tombstone of the device `gone`.
#[test]
fn a_device_that_a_release_deleted_is_purged_after_the_upgrade() {
    let dir = tempfile::tempdir().unwrap();
    let archive = deploy::file("tests/released/85a7ab0b.tar.gz");
    tar(&["--no-same-owner", "-xzf"], &archive, dir.path());
    let node = StoredDataNode::start(dir.path());
    let twin = node.http.get("/api/v1/devices/lamp/twin").json();
    eventually("the upgrade is finished", || {
        let raised = node.http.post("/api/v1/cluster/level", "");
        raised.json()["level"].as_u64().filter(|level| *level >= 2)
    });
    let purged = || node.http.metric("holdfast_devices_purged_total");
    eventually_true("the tombstone is purged", Duration::from_secs(200), || purged() > 0.0);
    assert_eq!(purged(), 1.0);
    drop(node);

    let node = StoredDataNode::start(dir.path());
    let created = node.http.put("/api/v1/devices/gone", "{}").expect(201).json();
    assert!(created["version"].as_u64() > Some(2), "{created}");
    assert_eq!(
        node.http.get("/api/v1/devices/lamp/twin").json()["desired"],
        twin["desired"]
    );
    assert_eq!(node.http.metric("holdfast_apply_mismatch_total"), 0.0);
}

/// Serves one webhook request, and rejects a body that contains `poison`. Returns the body if it was accepted.
fn serve_webhook(mut stream: &TcpStream) -> Option<String> {
    stream.set_read_timeout(Some(Duration::from_secs(10))).ok()?;
    let mut request = BufReader::new(stream);
    let lines = (&mut request).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| {
        let line = line.to_ascii_lowercase();
        line.strip_prefix("content-length:")?.trim().parse::<usize>().ok()
    })?;
    let mut body = vec![0; length];
    request.read_exact(&mut body).ok()?;
    let body = String::from_utf8(body).ok()?;
    let status = if body.contains("poison") { 400 } else { 200 };
    let response = format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
    stream.write_all(response.as_bytes()).ok()?;
    (status == 200).then_some(body)
}

#[test]
fn routes_and_sessions_work_below_feature_level_2() {
    let dir = tempfile::tempdir().unwrap();
    let archive = deploy::file("tests/released/85a7ab0b.tar.gz");
    tar(&["--no-same-owner", "-xzf"], &archive, dir.path());
    let node = StoredDataNode::start(dir.path());
    let http = &node.http;
    let level = || http.get("/api/v1/cluster").json()["feature_level"].clone();
    // The destination `nowhere`.
    let webhook = TcpListener::bind(("127.0.0.1", node.mqtt.port() + 3)).unwrap();
    webhook.set_nonblocking(true).unwrap();
    let route = r#"{"feed":"telemetry","to":"nowhere"}"#;
    assert!(http.put("/api/v1/routes/all", route).status < 300);
    let skip_one_record = |refused: u64| {
        let good = format!("good-{refused}");
        for body in ["poison", good.as_str()] {
            http.post("/api/v1/devices/pump/telemetry", format!("{body:?}"))
                .expect(201);
        }
        let mut delivered = String::new();
        eventually("the route skips the rejected record and delivers the next", || {
            while let Ok((stream, _)) = webhook.accept() {
                delivered += &serve_webhook(&stream).unwrap_or_default();
            }
            let route = http.get_json("/api/v1/routes/all");
            (delivered.contains(&good) && route["refused"] == refused && route["behind"] == 0).then_some(route)
        })
    };
    let unstored = || http.metric("holdfast_route_dead_letters_unstored_total{");

    drop(SessionOptions::persistent("lake").subscribe(node.mqtt, TOKEN).unwrap());
    assert_eq!(skip_one_record(1)["dead_letters"], 0);
    assert_eq!(unstored(), 1.0);
    let dead_letters = http.get_json("/api/v1/routes/all/dead-letters");
    assert_eq!(dead_letters["items"], serde_json::json!([]));
    http.delete("/api/v1/routes/pager").expect(204);
    assert_eq!(level()["used"], 1);

    wait_until("the node has registered", || level()["spoken"] != 1);
    http.post("/api/v1/cluster/level", "").expect(200);
    wait_until("the level is raised", || level()["used"] != 1);
    assert_eq!(skip_one_record(2)["dead_letters"], 1);
    assert_eq!(unstored(), 1.0);
    let mut resumed = SessionOptions::persistent("lake").subscribe(node.mqtt, TOKEN).unwrap();
    assert!(String::from_utf8_lossy(&resumed.next_packet().unwrap().1).contains("poison"));
}
