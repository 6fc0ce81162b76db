#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Coming back from a backup: a lost cluster, a moment before a mistake, one deleted device; and that a drill proves it.

use std::path::Path;
use std::process::{Command, Stdio};

use holdfast_tests::clients::dev::{binary, free_ports, holdfast, told, Cluster};
use holdfast_tests::clients::http::Http;
use holdfast_tests::clients::{eventually, python};
use serde_json::{json, Value};
use tempfile::TempDir;

/// Names that a device of Azure's SDK dials.
const NAMES: [(&str, &str); 1] = [("HOLDFAST_AZURE_HUB_HOSTS", "localhost")];

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// A cluster that writes what is new every second.
pub(crate) fn cluster(nodes: u16, depot: &Path) -> Cluster {
    let mut variables = vec![
        ("HOLDFAST_BACKUP_DEPOT", text(depot)),
        ("HOLDFAST_BACKUP_INTERVAL", "1s"),
    ];
    variables.extend(NAMES);
    Cluster::up_with(nodes, &variables)
}

/// Waits until everything until now can be restored, and returns such a moment.
pub(crate) fn backed_up(http: &Http) -> String {
    let clock = http.send("PUT", "/api/v1/devices/clock", &[], "").json();
    let since = clock["updated_at"].as_str().unwrap().to_owned();
    // What is written twice in a row is acknowledged once.
    http.send("DELETE", "/api/v1/devices/clock", &[], "").expect(204);
    eventually("this moment can be restored", || {
        let backup = http.get("/api/v1/backups").expect(200).json();
        let restorable = backup["restorable"].as_str()?.to_owned();
        (restorable > since).then_some(restorable)
    })
}

/// `holdfast backup restore` into a new directory, with more arguments.
fn restored(depot: &Path, nodes: u16, more: &[&str]) -> TempDir {
    let dir = tempfile::Builder::new().prefix("holdfast-client-").tempdir().unwrap();
    let (nodes, port) = (nodes.to_string(), free_ports(nodes * 10).to_string());
    let mut args = vec!["backup", "restore", "--from", text(depot), "--dir", text(dir.path())];
    args.extend(["--nodes", &nodes, "--base-port", &port]);
    args.extend(more);
    let (code, said) = told(&holdfast(&args));
    assert_eq!(code, 0, "{said}");
    dir
}

pub(crate) fn publish(http: &Http, device: &str, number: u64) -> Value {
    let path = format!("/api/v1/devices/{device}/telemetry");
    let body = json!({ "n": number }).to_string();
    http.send("POST", &path, &[("content-type", "application/json")], body)
        .expect(201)
        .json()
}

fn numbers(http: &Http, device: &str) -> Vec<u64> {
    let page = http
        .get(&format!("/api/v1/devices/{device}/telemetry?limit=1000"))
        .expect(200)
        .json();
    let items = page["items"].as_array().unwrap().iter();
    items.map(|item| item["body"]["n"].as_u64().unwrap()).collect()
}

/// What a device is, without what only tells of its connection and its numbers.
fn documents(http: &Http, device: &str) -> Value {
    let of = |rest: &str| http.get(&format!("/api/v1/devices/{device}{rest}")).expect(200).json();
    let twin = of("/twin");
    json!({
        "credentials": of("/credentials"), "created_at": of("")["created_at"], "status": of("")["status"],
        "tags": twin["tags"], "desired": twin["desired"],
        "messages": of("/messages")["items"].as_array().unwrap().len(),
    })
}

#[test]
fn a_lost_cluster_comes_back_with_everything_and_new_numbers() {
    let depot = tempfile::tempdir().unwrap();
    let lost = cluster(3, depot.path());
    let http = lost.http(1);
    let send = |method, path: &str, body: &str| http.send(method, path, &[("content-type", "application/json")], body);
    send("PUT", "/api/v1/devices/lamp-1", "{}").expect(201);
    send("PUT", "/api/v1/devices/lamp-1/credentials", r#"{"type":"keys"}"#).expect(200);
    send("PUT", "/api/v1/devices/lamp-1/twin/desired", r#"{"on":true}"#).expect(200);
    send("PUT", "/api/v1/devices/lamp-1/twin/tags", r#"{"site":"north"}"#).expect(200);
    send("POST", "/api/v1/devices/lamp-1/messages", r#"{"payload":"hello"}"#).expect(201);
    let first = publish(&http, "lamp-1", 1);
    let (code, token) = told(&holdfast(&[
        "token",
        "create",
        "--name",
        "reader",
        "--role",
        "auditor",
        "--dir",
        text(lost.path()),
        "--output",
        "json",
    ]));
    assert_eq!(code, 0, "{token}");
    let token: Value = serde_json::from_str(&token).unwrap();
    let before = documents(&http, "lamp-1");
    let version = http.get("/api/v1/devices/lamp-1/twin").json()["versions"]["desired"]
        .as_u64()
        .unwrap();
    backed_up(&http);
    (1..=3).for_each(|id| lost.kill(id));

    let found = Cluster::start_in(restored(depot.path(), 1, &[]), &[]);
    let http = found.http(1);
    assert_eq!(documents(&http, "lamp-1"), before);
    assert_eq!(numbers(&http, "lamp-1"), [1]);
    let reader = Http::new(found.node(1).http, token["token"].as_str().unwrap());
    reader.get("/api/v1/devices/lamp-1").expect(200);

    let receipt = first["receipt"].as_str().unwrap();
    let state = |receipt: &str| http.get(&format!("/api/v1/receipts/{receipt}")).expect(200).json()["state"].clone();
    assert_eq!(state(receipt), "committed");
    // As if the former cluster had acknowledged one more.
    let [shard, term, index, _]: [u64; 4] = receipt
        .split('-')
        .map(|part| part.parse().unwrap())
        .collect::<Vec<_>>()
        .try_into()
        .unwrap();
    let next = publish(&http, "lamp-1", 2);
    assert!(next["seq"].as_u64().unwrap() > 1 << 40, "{next}");
    (1..20).for_each(|ahead| {
        let told = state(&format!("{shard}-{term}-{}-{}", index + 100 + ahead, 2));
        assert_ne!(told, "committed", "{ahead} entries later");
    });
    let body = r#"{"on":false}"#;
    let changed = http.send(
        "PUT",
        "/api/v1/devices/lamp-1/twin/desired",
        &[("content-type", "application/json")],
        body,
    );
    let now = changed.expect(200).json()["versions"]["desired"].as_u64().unwrap();
    assert!(now > version + (1 << 20) && now < 1 << 31, "{version}, {now}");
    found.assert_no_panic();
}

#[test]
fn a_restore_returns_to_a_moment_and_can_be_run_again_after_a_kill() {
    let depot = tempfile::tempdir().unwrap();
    let living = cluster(1, depot.path());
    let http = living.http(1);
    http.send("PUT", "/api/v1/devices/lamp-1", &[], "").expect(201);
    (0..30).for_each(|number| drop(publish(&http, "lamp-1", number)));
    let moment = backed_up(&http);
    (30..60).for_each(|number| drop(publish(&http, "lamp-1", number)));
    http.send("DELETE", "/api/v1/devices/lamp-1", &[], "").expect(204);
    backed_up(&http);

    let dir = tempfile::Builder::new().prefix("holdfast-client-").tempdir().unwrap();
    let port = free_ports(10).to_string();
    let args = [
        "backup",
        "restore",
        "--from",
        text(depot.path()),
        "--to",
        &moment,
        "--nodes",
        "1",
    ];
    let restore = || {
        let mut command = Command::new(binary());
        command
            .args(args)
            .args(["--base-port", &port, "--dir", text(dir.path())]);
        command
    };
    let mut killed = restore().stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    eventually("the restore has begun", || {
        dir.path().join(".restoring").exists().then_some(())
    });
    // It may have ended by itself.
    let _ = killed.kill();
    killed.wait().unwrap();
    if !dir.path().join("cluster.json").exists() {
        let up = told(&holdfast(&["cluster", "up", "--detach", "--dir", text(dir.path())]));
        assert_ne!(up.0, 0, "a half restored cluster started: {}", up.1);
        let (code, said) = told(&restore().output().unwrap());
        assert_eq!(code, 0, "{said}");
    }
    let found = Cluster::start_in(dir, &[]);
    assert_eq!(numbers(&found.http(1), "lamp-1"), (0..30).collect::<Vec<_>>());
}

#[test]
fn a_deleted_device_comes_back_with_its_keys_and_an_erased_one_does_not() {
    let depot = tempfile::tempdir().unwrap();
    let living = cluster(1, depot.path());
    let http = living.http(1);
    let send = |method, path: &str, body: &str| http.send(method, path, &[("content-type", "application/json")], body);
    for device in ["lamp-1", "lamp-2"] {
        send("PUT", &format!("/api/v1/devices/{device}"), "{}").expect(201);
        send(
            "PUT",
            &format!("/api/v1/devices/{device}/credentials"),
            r#"{"type":"keys"}"#,
        )
        .expect(200);
        send(
            "PUT",
            &format!("/api/v1/devices/{device}/twin/tags"),
            r#"{"site":"north"}"#,
        )
        .expect(200);
    }
    let before = documents(&http, "lamp-1");
    let moment = backed_up(&http);
    http.send("DELETE", "/api/v1/devices/lamp-1", &[], "").expect(204);
    http.send("DELETE", "/api/v1/devices/lamp-2?erase=true", &[], "")
        .expect(204);

    let dir = text(living.path());
    let restore = [
        "backup",
        "restore",
        "--from",
        text(depot.path()),
        "--to",
        &moment,
        "--dir",
        dir,
    ];
    let (code, said) = told(&holdfast(&[&restore[..], &["--device", "lamp-1"]].concat()));
    assert_eq!(code, 0, "{said}");
    let after = documents(&http, "lamp-1");
    for part in ["credentials", "status", "tags", "desired"] {
        assert_eq!(after[part], before[part], "{part}");
    }
    let (code, said) = told(&holdfast(&[&restore[..], &["--device", "lamp-2"]].concat()));
    assert!(code == 65 && said.contains("erase"), "{code}: {said}");

    let found = Cluster::start_in(restored(depot.path(), 1, &["--to", &moment]), &[]);
    found.http(1).get("/api/v1/devices/lamp-1").expect(200);
    found.http(1).get("/api/v1/devices/lamp-2").expect(404);
}

#[test]
fn a_drill_proves_a_backup_and_leaves_nothing() {
    let depot = tempfile::tempdir().unwrap();
    let living = cluster(3, depot.path());
    let http = living.http(1);
    http.send("PUT", "/api/v1/devices/lamp-1", &[], "").expect(201);
    backed_up(&http);
    (0..20).for_each(|number| drop(publish(&http, "lamp-1", number)));
    // A second base, so that the log between them is replayed and compared.
    let create = ["backup", "create", "--dir", text(living.path())];
    let (code, said) = told(&holdfast(&create));
    assert_eq!(code, 0, "{said}");
    let scratch = tempfile::tempdir().unwrap();
    let drill = [
        "backup",
        "drill",
        "--from",
        text(depot.path()),
        "--scratch",
        text(scratch.path()),
        "--output",
        "json",
    ];
    let (code, said) = {
        let ended = holdfast(&drill);
        (ended.status.code(), String::from_utf8(ended.stdout).unwrap())
    };
    assert_eq!(code, Some(0), "{said}");
    let verdict: Value = serde_json::from_str(&said).unwrap();
    let digests = verdict["digests"].as_array().unwrap();
    assert!(digests.iter().all(|compared| compared["equal"] == true), "{verdict}");
    assert!(digests.iter().any(|compared| compared["replayed"] == true), "{verdict}");
    assert!(verdict["receipts"].as_u64().unwrap() > 0, "{verdict}");
    assert_eq!(scratch.path().read_dir().unwrap().count(), 0, "it leaves nothing");
    eventually("status tells of the drill", || {
        let (_, status) = living.run(&["status"]);
        status.contains("with success").then_some(())
    });
}

/// Its machines are there, their disks are new: every node restores itself.
fn disaster(cluster: &Cluster, depot: &Path) {
    let moment = backed_up(&cluster.http(1));
    let nodes = cluster.file().nodes;
    (1..=nodes.len()).for_each(|id| cluster.kill(id));
    for node in &nodes {
        std::fs::remove_dir_all(node.dir.join("data")).unwrap();
    }
    for node in &nodes {
        let config = text(&node.config);
        let args = [
            "backup",
            "restore",
            "--this-node",
            "--from",
            text(depot),
            "--to",
            &moment,
            "--config",
            config,
        ];
        let (code, said) = told(&holdfast(&args));
        assert_eq!(code, 0, "{said}");
    }
    let up = Command::new(binary())
        .args(["cluster", "up", "--detach", "--dir", text(cluster.path())])
        .envs(NAMES)
        .output();
    let (code, said) = told(&up.unwrap());
    assert_eq!(code, 0, "{said}");
}

#[test]
fn devices_of_azures_sdk_go_on_with_a_restored_cluster() {
    let depot = tempfile::tempdir().unwrap();
    let cluster = cluster(3, depot.path());
    python::run_azure_with(&cluster, "azure_device.py", "restored", |asked| {
        if asked == "disaster" {
            disaster(&cluster, depot.path());
        }
        asked == "disaster"
    });
    cluster.assert_no_panic();
}

#[test]
fn a_cluster_that_grows_is_backed_up_all_the_while() {
    let depot = tempfile::tempdir().unwrap();
    let growing = cluster(1, depot.path());
    let http = growing.http(1);
    http.send("PUT", "/api/v1/devices/lamp-1", &[], "").expect(201);
    let mut next = 0;
    let mut publish_some = || (0..20).for_each(|_| next = publish_next(&http, next));
    publish_some();
    for _ in 0..2 {
        let add = Command::new(binary())
            .args(["cluster", "add", "--dir", text(growing.path())])
            .env("HOLDFAST_BACKUP_DEPOT", depot.path())
            .env("HOLDFAST_BACKUP_INTERVAL", "1s")
            .output();
        let (code, said) = told(&add.unwrap());
        assert_eq!(code, 0, "{said}");
        publish_some();
    }
    // Others lead some of the shards by now, and go on behind what the first node wrote.
    eventually("another node leads", || {
        let status = growing.http(1).get("/api/v1/cluster").expect(200).json();
        let shards = status["shards"].as_array()?.clone();
        shards.iter().any(|shard| shard["leader"] != 1).then_some(())
    });
    publish_some();
    backed_up(&http);
    let found = Cluster::start_in(restored(depot.path(), 1, &[]), &[]);
    assert_eq!(numbers(&found.http(1), "lamp-1"), (0..80).collect::<Vec<_>>());
}

fn publish_next(http: &Http, number: u64) -> u64 {
    publish(http, "lamp-1", number);
    number + 1
}
