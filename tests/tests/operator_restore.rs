#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests restores: disaster recovery, point-in-time recovery, restoring one deleted device, and restore drills.

use std::path::Path;
use std::process::{Command, Stdio};

use holdfast_tests::clients::dev::{
    binary, exit_and_output, expect_exit, free_ports, holdfast, holdfast_ok, DevCluster,
};
use holdfast_tests::clients::http::TestHttpClient;
use holdfast_tests::clients::{eventually, python, wait_until};
use serde_json::{json, Value};
use tempfile::TempDir;

/// Host name that the Azure SDK devices connect to.
const NAMES: [(&str, &str); 1] = [("HOLDFAST_AZURE_HUB_HOSTS", "localhost")];

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Starts a cluster that writes an incremental backup every second.
pub(crate) fn cluster(nodes: u16, backup_dir: &Path) -> DevCluster {
    let mut variables = vec![
        ("HOLDFAST_BACKUP_DEPOT", text(backup_dir)),
        ("HOLDFAST_BACKUP_INTERVAL", "1s"),
    ];
    variables.extend(NAMES);
    DevCluster::up_with(nodes, &variables)
}

/// Waits until all writes so far are restorable, and returns the restore point.
pub(crate) fn wait_backed_up(http: &TestHttpClient) -> String {
    let clock = http.put("/api/v1/devices/clock", "").json();
    let since = clock["updated_at"].as_str().unwrap().to_owned();
    // Delete the device, because repeating an identical PUT would not create a new write.
    http.delete("/api/v1/devices/clock").expect(204);
    http.wait_restorable(&since)
}

/// Runs `holdfast backup restore` into a new directory, with extra arguments.
fn restore_to_new_dir(backup_dir: &Path, nodes: u16, extra_args: &[&str]) -> TempDir {
    let dir = tempfile::Builder::new().prefix("holdfast-client-").tempdir().unwrap();
    let (nodes, port) = (nodes.to_string(), free_ports(nodes * 10).to_string());
    let mut args = vec![
        "backup",
        "restore",
        "--from",
        text(backup_dir),
        "--dir",
        text(dir.path()),
    ];
    args.extend(["--nodes", &nodes, "--base-port", &port]);
    args.extend(extra_args);
    holdfast_ok(&args);
    dir
}

pub(crate) fn publish(http: &TestHttpClient, device: &str, number: u64) -> Value {
    let path = format!("/api/v1/devices/{device}/telemetry");
    let body = json!({ "n": number }).to_string();
    http.post(&path, body).expect(201).json()
}

fn numbers(http: &TestHttpClient, device: &str) -> Vec<u64> {
    let page = http.get_json(&format!("/api/v1/devices/{device}/telemetry?limit=1000"));
    let items = page["items"].as_array().unwrap().iter();
    items.map(|item| item["body"]["n"].as_u64().unwrap()).collect()
}

/// Returns a device's documents, without connection state and counters.
fn documents(http: &TestHttpClient, device: &str) -> Value {
    let of = |rest: &str| http.get_json(&format!("/api/v1/devices/{device}{rest}"));
    let twin = of("/twin");
    json!({
        "credentials": of("/credentials"), "created_at": of("")["created_at"], "status": of("")["status"],
        "tags": twin["tags"], "desired": twin["desired"],
        "messages": of("/messages")["items"].as_array().unwrap().len(),
    })
}

#[test]
fn lost_cluster_is_fully_restored_with_new_sequence_numbers() {
    let backup_dir = tempfile::tempdir().unwrap();
    let lost = cluster(3, backup_dir.path());
    let http = lost.http(1);
    let send = |method, path: &str, body: &str| http.send(method, path, &[("content-type", "application/json")], body);
    send("PUT", "/api/v1/devices/lamp-1", "{}").expect(201);
    send("PUT", "/api/v1/devices/lamp-1/credentials", r#"{"type":"keys"}"#).expect(200);
    send("PUT", "/api/v1/devices/lamp-1/twin/desired", r#"{"on":true}"#).expect(200);
    send("PUT", "/api/v1/devices/lamp-1/twin/tags", r#"{"site":"north"}"#).expect(200);
    send("POST", "/api/v1/devices/lamp-1/messages", r#"{"payload":"hello"}"#).expect(201);
    let first = publish(&http, "lamp-1", 1);
    let token = holdfast_ok(&[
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
    ]);
    let token: Value = serde_json::from_str(&token).unwrap();
    let before = documents(&http, "lamp-1");
    let version = http.get("/api/v1/devices/lamp-1/twin").json()["versions"]["desired"]
        .as_u64()
        .unwrap();
    wait_backed_up(&http);
    (1..=3).for_each(|id| lost.kill(id));

    let recovered = DevCluster::start_in(restore_to_new_dir(backup_dir.path(), 1, &[]), &[]);
    let http = recovered.http(1);
    assert_eq!(documents(&http, "lamp-1"), before);
    assert_eq!(numbers(&http, "lamp-1"), [1]);
    let reader = TestHttpClient::new(recovered.node(1).http, token["token"].as_str().unwrap());
    reader.get("/api/v1/devices/lamp-1").expect(200);

    let receipt = first["receipt"].as_str().unwrap();
    let state = |receipt: &str| http.get_json(&format!("/api/v1/receipts/{receipt}"))["state"].clone();
    assert_eq!(state(receipt), "committed");
    // Simulate receipts that the lost cluster issued after the restore point.
    let [shard, term, index, _]: [u64; 4] = receipt
        .split('-')
        .map(|part| part.parse().unwrap())
        .collect::<Vec<_>>()
        .try_into()
        .unwrap();
    let next = publish(&http, "lamp-1", 2);
    assert!(next["seq"].as_u64().unwrap() > 1 << 40, "{next}");
    (1..20).for_each(|ahead| {
        let actual = state(&format!("{shard}-{term}-{}-{}", index + 100 + ahead, 2));
        assert_ne!(actual, "committed", "{ahead} entries later");
    });
    let body = r#"{"on":false}"#;
    let changed = http.put("/api/v1/devices/lamp-1/twin/desired", body);
    let now = changed.expect(200).json()["versions"]["desired"].as_u64().unwrap();
    assert!(now > version + (1 << 20) && now < 1 << 31, "{version}, {now}");
    recovered.assert_no_panic();
}

#[test]
fn point_in_time_restore_can_be_retried_after_a_kill() {
    let backup_dir = tempfile::tempdir().unwrap();
    let live = cluster(1, backup_dir.path());
    let http = live.http(1);
    http.register("lamp-1");
    (0..30).for_each(|number| drop(publish(&http, "lamp-1", number)));
    let restore_point = wait_backed_up(&http);
    (30..60).for_each(|number| drop(publish(&http, "lamp-1", number)));
    http.delete("/api/v1/devices/lamp-1").expect(204);
    wait_backed_up(&http);

    let dir = tempfile::Builder::new().prefix("holdfast-client-").tempdir().unwrap();
    let port = free_ports(10).to_string();
    let args = [
        "backup",
        "restore",
        "--from",
        text(backup_dir.path()),
        "--to",
        &restore_point,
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
    wait_until("the restore has started", || dir.path().join(".restoring").exists());
    // The restore may already have finished.
    let _ = killed.kill();
    killed.wait().unwrap();
    if !dir.path().join("cluster.json").exists() {
        let up = exit_and_output(&holdfast(&["cluster", "up", "--detach", "--dir", text(dir.path())]));
        assert_ne!(up.0, 0, "a partially restored cluster started: {}", up.1);
        expect_exit(&restore().output().unwrap(), 0);
    }
    let recovered = DevCluster::start_in(dir, &[]);
    assert_eq!(numbers(&recovered.http(1), "lamp-1"), (0..30).collect::<Vec<_>>());
}

#[test]
fn deleted_device_is_restorable_but_erased_device_is_not() {
    let backup_dir = tempfile::tempdir().unwrap();
    let live = cluster(1, backup_dir.path());
    let http = live.http(1);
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
    let restore_point = wait_backed_up(&http);
    http.delete("/api/v1/devices/lamp-1").expect(204);
    http.delete("/api/v1/devices/lamp-2?erase=true").expect(204);

    let dir = text(live.path());
    let restore = [
        "backup",
        "restore",
        "--from",
        text(backup_dir.path()),
        "--to",
        &restore_point,
        "--dir",
        dir,
    ];
    holdfast_ok(&[&restore[..], &["--device", "lamp-1"]].concat());
    let after = documents(&http, "lamp-1");
    for part in ["credentials", "status", "tags", "desired"] {
        assert_eq!(after[part], before[part], "{part}");
    }
    let (code, output) = exit_and_output(&holdfast(&[&restore[..], &["--device", "lamp-2"]].concat()));
    assert!(code == 65 && output.contains("erase"), "{code}: {output}");

    let recovered = DevCluster::start_in(restore_to_new_dir(backup_dir.path(), 1, &["--to", &restore_point]), &[]);
    recovered.http(1).get("/api/v1/devices/lamp-1").expect(200);
    recovered.http(1).get("/api/v1/devices/lamp-2").expect(404);
}

#[test]
fn drill_verifies_a_backup_and_cleans_up() {
    let backup_dir = tempfile::tempdir().unwrap();
    let live = cluster(3, backup_dir.path());
    let http = live.http(1);
    http.register("lamp-1");
    wait_backed_up(&http);
    (0..20).for_each(|number| drop(publish(&http, "lamp-1", number)));
    // Create a second full backup, so that the drill replays the log between the two and compares digests.
    let create = ["backup", "create", "--dir", text(live.path())];
    holdfast_ok(&create);
    let scratch = tempfile::tempdir().unwrap();
    let drill = [
        "backup",
        "drill",
        "--from",
        text(backup_dir.path()),
        "--scratch",
        text(scratch.path()),
        "--output",
        "json",
    ];
    let (code, output) = {
        let result = holdfast(&drill);
        (result.status.code(), String::from_utf8(result.stdout).unwrap())
    };
    assert_eq!(code, Some(0), "{output}");
    let verdict: Value = serde_json::from_str(&output).unwrap();
    let digests = verdict["digests"].as_array().unwrap();
    assert!(digests.iter().all(|compared| compared["equal"] == true), "{verdict}");
    assert!(digests.iter().any(|compared| compared["replayed"] == true), "{verdict}");
    assert!(verdict["receipts"].as_u64().unwrap() > 0, "{verdict}");
    assert_eq!(
        scratch.path().read_dir().unwrap().count(),
        0,
        "the drill should clean up its scratch directory"
    );
    wait_until("the status reports the drill", || {
        let (_, status) = live.run(&["status"]);
        status.contains("last successful drill")
    });
}

/// Simulates losing all disks, then restores each node in place.
fn wipe_and_restore(cluster: &DevCluster, backup_dir: &Path) {
    let restore_point = wait_backed_up(&cluster.http(1));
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
            text(backup_dir),
            "--to",
            &restore_point,
            "--config",
            config,
        ];
        holdfast_ok(&args);
    }
    let up = Command::new(binary())
        .args(["cluster", "up", "--detach", "--dir", text(cluster.path())])
        .envs(NAMES)
        .output();
    expect_exit(&up.unwrap(), 0);
}

#[test]
fn azure_sdk_devices_reconnect_to_a_restored_cluster() {
    let backup_dir = tempfile::tempdir().unwrap();
    let cluster = cluster(3, backup_dir.path());
    python::run_azure_with(&cluster, "azure_device.py", "restored", |step| {
        if step == "disaster" {
            wipe_and_restore(&cluster, backup_dir.path());
        }
        step == "disaster"
    });
}

#[test]
fn backup_continues_during_scale_out() {
    let backup_dir = tempfile::tempdir().unwrap();
    let growing = cluster(1, backup_dir.path());
    let http = growing.http(1);
    http.register("lamp-1");
    let mut next = 0;
    let mut publish_some = || (0..20).for_each(|_| next = publish_next(&http, next));
    publish_some();
    for _ in 0..2 {
        let add = Command::new(binary())
            .args(["cluster", "add", "--dir", text(growing.path())])
            .env("HOLDFAST_BACKUP_DEPOT", backup_dir.path())
            .env("HOLDFAST_BACKUP_INTERVAL", "1s")
            .output();
        expect_exit(&add.unwrap(), 0);
        publish_some();
    }
    // Other nodes now lead some shards and continue the backup where the first node stopped.
    eventually("another node leads", || {
        let status = growing.http(1).get_json("/api/v1/cluster");
        let shards = status["shards"].as_array()?.clone();
        shards.iter().any(|shard| shard["leader"] != 1).then_some(())
    });
    publish_some();
    wait_backed_up(&http);
    let recovered = DevCluster::start_in(restore_to_new_dir(backup_dir.path(), 1, &[]), &[]);
    assert_eq!(numbers(&recovered.http(1), "lamp-1"), (0..80).collect::<Vec<_>>());
}

fn publish_next(http: &TestHttpClient, number: u64) -> u64 {
    publish(http, "lamp-1", number);
    number + 1
}
