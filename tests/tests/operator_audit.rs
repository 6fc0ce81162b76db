//! End-to-end tests of the audit log. Every change is recorded once with its actor, source address and before and after
//! values; rejections are recorded; and tampering is detected.

#![allow(clippy::unwrap_used)] // tests panic on failure

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_tests::clients::raw::{connect, RawMqttClient};
use holdfast_tests::harness::{eventually, program, TestCluster};
use reqwest::{Method, StatusCode};
use serde_json::{json, Value};

const DEADLINE: Duration = Duration::from_secs(60);

struct AuditLogFixture {
    cluster: TestCluster,
}

struct AuditCommandOutput {
    code: Option<i32>,
    text: String,
}

impl AuditLogFixture {
    /// Sends a request to one node, with the operator token unless another is given.
    fn send(&self, node: u64, method: Method, path: &str, body: Option<Value>, token: Option<&str>) -> (u16, Value) {
        let path = format!("/api/v1{path}");
        let request = self.cluster.request(node, method, &path, body.as_ref());
        let request = request.bearer_auth(token.unwrap_or(&self.cluster.file.token));
        match self.cluster.send(request.timeout(DEADLINE)) {
            Ok(reply) => (reply.status, reply.json()),
            Err(error) => (0, json!(error)),
        }
    }

    /// Sends a request with the operator's token, and returns the body of a response with this `status`.
    #[track_caller]
    fn expect(&self, status: u16, node: u64, method: Method, path: &str, body: Option<Value>) -> Value {
        let (actual, body) = self.send(node, method, path, body, None);
        assert_eq!(actual, status, "{path}: {body}");
        body
    }

    fn patch(&self, node: u64, device: &str, n: u64) -> u16 {
        let body = json!({ "desired": { "n": n } });
        let path = format!("/devices/{device}/twin");
        self.send(node, Method::PATCH, &path, Some(body), None).0
    }

    /// Returns all records that match a query.
    fn records(&self, query: &str) -> Vec<Value> {
        let (mut all, mut cursor) = (Vec::new(), String::new());
        loop {
            let path = format!("/audit?limit=100&{query}{cursor}");
            let node = self.cluster.running()[0];
            let (status, body) = self.send(node, Method::GET, &path, None, None);
            assert_eq!(status, 200, "{body}");
            all.extend(body["items"].as_array().unwrap().iter().cloned());
            match body["next"].as_str() {
                Some(next) => cursor = format!("&cursor={next}"),
                None => return all,
            }
        }
    }

    fn holdfast(&self, arguments: &[&str]) -> AuditCommandOutput {
        let mut command = std::process::Command::new(program());
        command.args(arguments).env("NO_COLOR", "1");
        let output = command.output().expect("failed to run the binary");
        let text = [&output.stdout[..], &output.stderr[..]].concat();
        AuditCommandOutput {
            code: output.status.code(),
            text: String::from_utf8_lossy(&text).into_owned(),
        }
    }

    fn audit(&self, arguments: &[&str]) -> AuditCommandOutput {
        let dir = self.cluster.dir().to_str().unwrap().to_owned();
        self.holdfast(&[&["audit"], arguments, &["--dir", &dir]].concat())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.dir().parent().unwrap().join(name)
    }
}

impl AuditCommandOutput {
    #[track_caller]
    fn expect(&self, code: i32, words: &[&str]) {
        assert_eq!(self.code, Some(code), "{}", self.text);
        for word in words {
            assert!(self.text.contains(word), "{word:?} not found in:\n{}", self.text);
        }
    }
}

fn text<'a>(record: &'a Value, name: &str) -> &'a str {
    record[name].as_str().unwrap_or_default()
}

/// Sends patches to each node in turn and kills one node midway.
#[test]
fn changes_are_audited_once_and_tampering_is_detected() {
    let mut fixture = AuditLogFixture {
        cluster: TestCluster::up(3),
    };
    let devices = ["lamp", "pump", "door", "fan"];
    for device in devices {
        let status = fixture
            .send(1, Method::PUT, &format!("/devices/{device}"), Some(json!({})), None)
            .0;
        assert_eq!(status, 201);
    }
    let (status, created) = fixture.send(
        2,
        Method::POST,
        "/tokens",
        Some(json!({ "name": "looker", "role": "auditor" })),
        None,
    );
    assert_eq!(status, 201, "{created}");
    let (id, auditor_token) = (text(&created, "id").to_owned(), text(&created, "token").to_owned());
    rejected(&fixture, &auditor_token);

    let mut acknowledged: BTreeMap<(&str, u64), u64> = BTreeMap::new();
    for n in 1..=60u64 {
        if n == 30 {
            fixture.cluster.kill(3);
        }
        let node = if n < 30 { n % 3 + 1 } else { n % 2 + 1 };
        for device in devices {
            if fixture.patch(node, device, n) == 200 {
                acknowledged.insert((device, n), node);
            }
        }
    }
    assert!(
        acknowledged.len() > 150,
        "only {} were acknowledged",
        acknowledged.len()
    );
    fixture.cluster.start(3);

    for device in devices {
        check_each_patch_recorded_once(&fixture, device, &acknowledged);
    }
    check_keys_are_redacted(&fixture);
    check_calls_and_auth_failures(&fixture);
    check_tenant_isolation(&fixture);
    check_rejections(&fixture, &id);
    check_cluster_changes(&fixture, &id);
    check_tamper_detection(&fixture);
}

/// An auditor can read but not write; an invalid token is rejected.
fn rejected(fixture: &AuditLogFixture, auditor_token: &str) {
    eventually("the token is accepted", DEADLINE, || {
        let status = fixture.send(1, Method::GET, "/audit", None, Some(auditor_token)).0;
        (status == 200).then_some(()).ok_or(format!("{status}"))
    });
    let patch = || Some(json!({ "desired": { "n": 0 } }));
    for _ in 0..5 {
        let status = fixture
            .send(1, Method::PATCH, "/devices/lamp/twin", patch(), Some(auditor_token))
            .0;
        assert_eq!(status, StatusCode::FORBIDDEN);
        let status = fixture
            .send(2, Method::PATCH, "/devices/lamp/twin", patch(), Some("nonsense"))
            .0;
        assert_eq!(status, StatusCode::UNAUTHORIZED);
    }
}

fn check_each_patch_recorded_once(fixture: &AuditLogFixture, device: &str, acknowledged: &BTreeMap<(&str, u64), u64>) {
    let records = fixture.records(&format!("device={device}&what=twin&kind=changed"));
    let mut actual: BTreeMap<u64, usize> = BTreeMap::new();
    let mut before = None;
    for record in &records {
        assert_eq!(
            (text(record, "who"), text(record, "from")),
            ("config", "127.0.0.1"),
            "{record}"
        );
        assert_eq!(text(record, "what"), "PATCH /api/v1/devices/{id}/twin");
        let n = record["after"]["desired"]["values"]["n"].as_u64().unwrap();
        // Each record's `before` equals the previous record's `after`.
        assert_eq!(record["before"]["desired"]["values"]["n"].as_u64(), before, "{record}");
        assert_eq!(
            record["after"]["desired"]["version"].as_u64(),
            record["before"]["desired"]["version"]
                .as_u64()
                .map(|version| version + 1)
        );
        before = Some(n);
        *actual.entry(n).or_default() += 1;
        if let Some(node) = acknowledged.get(&(device, n)) {
            assert_eq!(record["node"].as_u64(), Some(*node), "{record}");
        }
    }
    for n in 1..=60 {
        let times = actual.get(&n).copied().unwrap_or(0);
        if acknowledged.contains_key(&(device, n)) {
            assert_eq!(times, 1, "patch {n} of {device} is in the log {times} times")
        } else {
            // An unacknowledged patch may or may not have been committed.
            assert!(times <= 1)
        }
    }
}

/// Keys never appear in the log, but reads of them are recorded.
fn check_keys_are_redacted(fixture: &AuditLogFixture) {
    let request = Some(json!({ "type": "keys" }));
    let keys = fixture.expect(200, 1, Method::PUT, "/devices/lamp/credentials", request);
    fixture.expect(200, 2, Method::GET, "/devices/lamp/credentials", None);
    let records = fixture.records("device=lamp&what=credentials");
    let kinds: Vec<&str> = records.iter().map(|record| text(record, "kind")).collect();
    assert_eq!(kinds, ["changed", "read"], "{records:?}");
    let all = format!("{records:?}");
    assert!(
        !all.contains(text(&keys, "primary_key")) && all.contains("primary_sha256"),
        "{all}"
    );

    let group = "/enrollments/line";
    fixture.expect(200, 1, Method::PUT, group, Some(json!({})));
    fixture.expect(200, 2, Method::GET, group, None);
    let records = fixture.records("object=enrollment%20line");
    let kinds: Vec<&str> = records.iter().map(|record| text(record, "kind")).collect();
    assert_eq!(kinds, ["changed", "read"], "{records:?}");
}

/// A method call is recorded before it is sent, and failed device authentication is recorded too.
fn check_calls_and_auth_failures(fixture: &AuditLogFixture) {
    let call = Some(json!({ "payload": { "secret": "s3cr3t" } }));
    fixture.expect(404, 1, Method::POST, "/devices/fan/methods/blink", call);
    let calls = fixture.records("device=fan&what=methods");
    assert_eq!(calls.len(), 1, "{calls:?}");
    assert_eq!((text(&calls[0], "kind"), text(&calls[0], "who")), ("read", "config"));
    assert_eq!(calls[0]["after"]["request"]["method"], "blink");
    assert!(!format!("{calls:?}").contains("s3cr3t"));

    // An MQTT 3.1.1 CONNECT without credentials, for a device that now has keys.
    let (code, _) = RawMqttClient::login(fixture.cluster.node(1).mqtt, &connect(4, "lamp", 60));
    assert_eq!(code, 5, "not authorised");
    eventually("the rejection is in the audit log", DEADLINE, || {
        let rejected = fixture.records("kind=refused&device=lamp&what=MQTT%20CONNECT");
        (rejected.len() == 1).then_some(()).ok_or(format!("{rejected:?}"))
    });
}

fn check_tenant_isolation(fixture: &AuditLogFixture) {
    let name = Some(json!({ "name": "acme" }));
    fixture.expect(201, 1, Method::POST, "/tenants", name);
    let cluster = &fixture.cluster;
    let body = json!({ "name": "theirs", "role": "owner" });
    let request = cluster.request(1, Method::POST, "/api/v1/tokens", Some(&body));
    let request = request.bearer_auth(&cluster.file.token).timeout(DEADLINE);
    let created = cluster.send(request.header("Holdfast-Tenant", "acme")).unwrap().json();
    let token = text(&created, "token");
    let put = |node| {
        fixture
            .send(node, Method::PUT, "/devices/lamp", Some(json!({})), Some(token))
            .0
    };
    eventually("node 1 accepts the token", DEADLINE, || {
        let status = put(1);
        (status == 201).then_some(()).ok_or(format!("{status}"))
    });
    eventually("node 2 accepts the token", DEADLINE, || {
        let (status, actual) = fixture.send(2, Method::GET, "/audit", None, Some(token));
        (status == 200).then_some(()).ok_or(format!("{status}, {actual}"))
    });
    let (_, own) = fixture.send(2, Method::GET, "/audit?kind=changed", None, Some(token));
    let items = own["items"].as_array().unwrap();
    // Compare as a set: records are ordered by time, and two leaders' clocks may differ by a millisecond.
    let actual: BTreeSet<(&str, &str)> = items
        .iter()
        .map(|item| (text(item, "object"), text(item, "name")))
        .collect();
    // The operator created the token, but its record belongs to the tenant.
    let token_object = format!("token {}", text(&created, "id"));
    let expected = [(token_object.as_str(), ""), ("device lamp", "theirs")].into();
    assert_eq!(actual, expected, "{own}");
    assert_eq!(items.len(), 2, "{own}");
    let chains = fixture.send(1, Method::GET, "/audit/chains", None, Some(token)).1;
    let chains = chains["chains"].as_array().unwrap().clone();
    assert!(!chains.is_empty());
    let tenant_of = |value: &Value| text(value, "chain").split('-').next().map(str::to_owned);
    let all_their_own = chains.iter().all(|chain| tenant_of(chain) == tenant_of(&items[0]));
    assert!(all_their_own, "{chains:?}");
    let other = fixture
        .send(1, Method::GET, "/audit/chains/1-catalog", None, Some(token))
        .0;
    let cluster = fixture
        .send(1, Method::GET, "/audit/chains/0-catalog", None, Some(token))
        .0;
    assert_eq!((other, cluster), (404, 404));
}

fn check_rejections(fixture: &AuditLogFixture, id: &str) {
    let who = format!("token:{id}");
    let (known, anonymous) = eventually("the rejections are recorded", DEADLINE, || {
        let records = fixture.records("kind=refused");
        let find = |who: &str, node: u64| {
            let of = |record: &&Value| text(record, "who") == who && record["node"] == node;
            records.iter().find(of).cloned()
        };
        find(&who, 1).zip(find("nobody", 2)).ok_or(format!("{records:?}"))
    });
    assert_eq!((text(&known, "name"), text(&known, "from")), ("looker", "127.0.0.1"));
    assert_eq!(text(&known, "object"), "/api/v1/devices/lamp/twin");
    assert_eq!(known["after"], json!({ "refused": "forbidden", "status": 403 }));
    assert_eq!(
        anonymous["after"],
        json!({ "refused": "unauthenticated", "status": 401 })
    );
    eventually("all rejections are counted", Duration::from_secs(90), || {
        let records = fixture.records(&format!("kind=refused&who={who}"));
        let count: u64 = records.iter().filter_map(|record| record["count"].as_u64()).sum();
        (count == 5).then_some(()).ok_or(format!("{count}"))
    });
}

fn check_cluster_changes(fixture: &AuditLogFixture, id: &str) {
    let created = fixture.records(&format!("object=token%20{id}"));
    assert_eq!(created.len(), 1, "{created:?}");
    assert_eq!(
        (text(&created[0], "who"), created[0]["node"].as_u64()),
        ("config", Some(2))
    );
    assert_eq!(created[0]["before"], Value::Null);
    assert_eq!(created[0]["after"]["role"], "auditor");
    fixture.expect(202, 1, Method::POST, "/cluster/nodes/2/drain", None);
    fixture.expect(200, 1, Method::POST, "/cluster/nodes/2/undrain", None);
    let drains = fixture.records("object=node%202");
    let draining: Vec<(&Value, &Value)> = drains
        .iter()
        .map(|record| (&record["before"]["draining"], &record["after"]["draining"]))
        .collect();
    assert_eq!(draining, [(&json!(false), &json!(true)), (&json!(true), &json!(false))]);
}

fn check_tamper_detection(fixture: &AuditLogFixture) {
    let (file, heads) = (fixture.path("audit.jsonl"), fixture.path("heads.json"));
    let (file, heads) = (file.to_str().unwrap(), heads.to_str().unwrap());
    eventually("all replicas agree", DEADLINE, || {
        let result = fixture.audit(&["verify", "--save-heads", heads]);
        let intact = result.code == Some(0) && result.text.contains("replicas on nodes 1, 2, 3 match");
        intact.then_some(()).ok_or(result.text)
    });
    fixture.audit(&["export", file]).expect(0, &["records"]);
    fixture.audit(&["export", file]).expect(74, &["audit.jsonl"]);
    let offline = |path: &str| fixture.holdfast(&["audit", "verify", "--file", path, "--heads", heads]);
    offline(file).expect(0, &["chains are intact"]);

    let lines: Vec<String> = std::fs::read_to_string(file)
        .unwrap()
        .lines()
        .map(str::to_owned)
        .collect();
    let is_patch = |line: &String| line.contains("\"device pump\"") && line.contains("/twin");
    let at = lines.iter().position(is_patch).unwrap() + 3;
    let name = |line: &str| {
        let record: Value = serde_json::from_str(line).unwrap();
        format!("{}:{}", text(&record, "chain"), record["seq"])
    };
    let edited = lines[at].replace("\"who\":\"config\"", "\"who\":\"token:0123456789ab\"");
    assert_ne!(edited, lines[at]);
    let mut with_edit = lines.clone();
    with_edit[at] = edited;
    offline(&write_export(fixture, "edited", &with_edit)).expect(1, &[&name(&lines[at]), "was edited"]);
    let mut without = lines.clone();
    without.remove(at);
    offline(&write_export(fixture, "dropped", &without)).expect(1, &[&name(&lines[at]), "was dropped"]);
    let mut swapped = lines.clone();
    swapped.swap(at, at + 1);
    offline(&write_export(fixture, "moved", &swapped)).expect(1, &[&name(&lines[at]), "was moved"]);
    let cut = &lines[..lines.len() - 1];
    offline(&write_export(fixture, "cut", cut)).expect(1, &["is the last available record"]);

    // Remove whole chains and adjust the header line to match.
    let mut header: Value = serde_json::from_str(&lines[0]).unwrap();
    header["chains"] = json!(1);
    let chain: Vec<String> = lines
        .iter()
        .filter(|line| line.contains("\"chain\":\"0-catalog\""))
        .cloned()
        .collect();
    let one = [vec![header.to_string()], chain].concat();
    let one = write_export(fixture, "one", &one);
    fixture
        .holdfast(&["audit", "verify", "--file", &one])
        .expect(0, &["no saved heads were given"]);
    offline(&one).expect(1, &["is missing"]);
    let garbage = write_export(fixture, "garbage", &["{}".to_owned()]);
    offline(&garbage).expect(65, &["garbage.jsonl:1"]);
}

fn write_export(fixture: &AuditLogFixture, name: &str, lines: &[String]) -> String {
    let path = fixture.path(&format!("{name}.jsonl"));
    std::fs::write(Path::new(&path), lines.join("\n") + "\n").unwrap();
    path.to_str().unwrap().to_owned()
}
