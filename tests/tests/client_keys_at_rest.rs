#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests encryption at rest: production nodes never store device or enrollment group keys in plaintext.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use holdfast_tests::clients::dev::{exit_and_output, expect_exit, holdfast, holdfast_ok};
use holdfast_tests::clients::production_cluster::ProductionCluster;
use holdfast_tests::clients::raw::{connect_as, RawMqttClient};
use holdfast_tests::clients::tools::write_secret;
use holdfast_tests::clients::{eventually, wait_until};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::{json, Value};

const TOKEN: &str = "a-token-that-the-owner-chose";
const ACCEPTED: u8 = 0;
const SERVER_UNAVAILABLE: u8 = 3;

/// Generates a random root key the way an operator would.
fn root_key() -> String {
    STANDARD.encode(StdRng::from_os_rng().random::<[u8; 32]>())
}

/// Storage encryption would hide whether the keys themselves are encrypted.
fn founders(nodes: u16, extra_config: &str) -> ProductionCluster {
    ProductionCluster::configure(
        nodes,
        &format!("operator_token = \"{TOKEN}\"\n{extra_config}\n[storage]\nencryption = false\n"),
        "",
    )
}

fn write_root(founders: &ProductionCluster, name: &str, roots: &[&str]) {
    write_secret(&founders.path().join(name), &roots.join("\n"));
}

/// Registers a device and returns its primary key as base64 text and as bytes.
fn register(founders: &ProductionCluster, id: &str) -> (String, Vec<u8>) {
    let http = founders.http(1, TOKEN);
    http.put(&format!("/api/v1/devices/{id}"), "{}").expect(201);
    let path = format!("/api/v1/devices/{id}/credentials");
    let created = http.put(&path, json!({ "type": "keys" }).to_string()).expect(200);
    key_in(&created.json())
}

fn key_in(document: &Value) -> (String, Vec<u8>) {
    let text = document["primary_key"].as_str().unwrap().to_owned();
    let decoded = STANDARD.decode(&text).unwrap();
    assert_eq!(decoded.len(), 32, "{text}");
    (text, decoded)
}

fn try_login(founders: &ProductionCluster, node: usize, id: &str, key: &str) -> Option<u8> {
    let mut raw = RawMqttClient::try_open(founders.mqtt_at(node))?;
    raw.try_send(&connect_as(4, id, Some(id), Some(key.as_bytes())));
    raw.next_packet().and_then(|(_, body)| body.get(1).copied())
}

fn wait_for_connack(founders: &ProductionCluster, node: usize, (id, key): (&str, &str), expected: u8) {
    wait_until("the device gets the expected CONNACK code", || {
        try_login(founders, node, id, key) == Some(expected)
    });
}

/// Writes every kind of key, kills the nodes, and returns the files that contain a plaintext key.
fn find_plaintext_keys(founders: &mut ProductionCluster) -> Vec<std::path::PathBuf> {
    founders.start_all();
    founders.ids().for_each(|id| founders.http(id, TOKEN).wait_ready());
    let (text, bytes) = register(founders, "lamp");
    wait_for_connack(founders, 1, ("lamp", &text), ACCEPTED);
    let http = founders.http(2, TOKEN);
    let group = http.put("/api/v1/enrollments/meters", "").expect(200).json();
    let (group_text, group_bytes) = key_in(&group);
    let rotated = http.post("/api/v1/devices/lamp/credentials/rotate", r#"{"key":"secondary"}"#);
    let rotated = rotated.expect(200).json();
    assert_eq!(
        rotated["primary_key"],
        text.as_str(),
        "the primary key should be unchanged"
    );
    // Every node returns the keys as written.
    let read = founders.http(3, TOKEN).get_json("/api/v1/devices/lamp/credentials");
    assert_eq!(read, rotated);
    let read = founders.http(3, TOKEN).get_json("/api/v1/enrollments/meters");
    assert_eq!(read["primary_key"], group["primary_key"]);
    // Restart twice: first to replay the log into the state store, then to load from both.
    for _ in 0..2 {
        founders.ids().for_each(|id| founders.kill(id));
        founders.start_all();
        founders.ids().for_each(|id| founders.http(id, TOKEN).wait_ready());
        wait_for_connack(founders, 3, ("lamp", &text), ACCEPTED);
    }
    founders.ids().for_each(|id| founders.kill(id));
    assert!(
        !founders.files_with(&[b"lamp"]).is_empty(),
        "the search should find known content"
    );
    founders.files_with(&[text.as_bytes(), &bytes, group_text.as_bytes(), &group_bytes])
}

/// Restarts node 1 with the given root keys.
fn restart(founders: &mut ProductionCluster, roots: &[&str]) {
    write_root(founders, "root.key", roots);
    founders.kill(1);
    founders.start(1);
    founders.http(1, TOKEN).wait_ready();
}

fn wait_for_new_root_key(founders: &ProductionCluster) {
    wait_until("the new root key is announced", || {
        founders.output(1).1.contains("new keys are wrapped by this root key")
    });
}

#[test]
fn no_plaintext_key_is_stored_on_disk() {
    let root = root_key();
    let mut founders = founders(3, "root_key_file = \"root.key\"");
    write_root(&founders, "root.key", &[&root]);
    assert_eq!(find_plaintext_keys(&mut founders), [] as [std::path::PathBuf; 0]);
    assert_eq!(founders.files_with(&[root.as_bytes()]), [] as [std::path::PathBuf; 0]);
}

/// Control test: the same search finds keys that are not wrapped.
#[test]
fn plain_mode_stores_plaintext_keys() {
    let mut founders = founders(3, "keys_at_rest = \"plain\"");
    assert_ne!(find_plaintext_keys(&mut founders), [] as [std::path::PathBuf; 0]);
    assert!(founders.output(1).1.contains("keys_at_rest is \"plain\""));
}

#[test]
fn node_with_wrong_root_key_fails_to_start() {
    let mut founders = founders(3, "root_key_file = \"root.key\"");
    write_root(&founders, "root.key", &[&root_key()]);
    founders.start_all();
    founders.ids().for_each(|id| founders.http(id, TOKEN).wait_ready());
    let (text, _) = register(&founders, "lamp");
    // The catalog leader has notified the other nodes by the time they are connected and ready.
    wait_until("the active root key is announced", || {
        let knows = |id| founders.output(id).1.contains("new keys are wrapped by this root key");
        founders.ids().any(knows)
    });
    founders.kill(3);
    // Pass the key in the environment and remove the file setting, which would conflict.
    let other = root_key();
    let config = fs::read_to_string(founders.config(3)).unwrap();
    fs::write(founders.config(3), config.replace("root_key_file = \"root.key\"\n", "")).unwrap();
    founders.start_with(3, &[("HOLDFAST_SECURITY_ROOT_KEY", &other)]);
    let code = eventually("the node exits", || founders.exit_code(3));
    assert_ne!(code, 0);
    let (_, log) = founders.output(3);
    assert!(
        log.contains("are wrapped by the root key") && !log.contains(&other),
        "{log}"
    );
    wait_for_connack(&founders, 1, ("lamp", &text), ACCEPTED);
    // A support bundle from the other nodes contains no keys.
    let bundle = founders.path().join("bundle.tar.gz");
    let (url, file) = (format!("http://{}", founders.http_at(1)), bundle.to_str().unwrap());
    let created = holdfast(&["support-bundle", "--url", &url, "--token", TOKEN, "--file", file]);
    expect_exit(&created, 0);
    let unpacked = Command::new("tar").args(["-xzOf", file]).output().unwrap();
    let root = fs::read_to_string(founders.path().join("root.key")).unwrap();
    let unpacked = String::from_utf8_lossy(&unpacked.stdout).into_owned();
    assert!(!unpacked.contains(&root) && !unpacked.contains(&text) && unpacked.contains("root_key_file"));
}

#[test]
fn write_rewraps_key_after_root_key_rotation() {
    let (old, new) = (root_key(), root_key());
    let mut founders = founders(1, "root_key_file = \"root.key\"");
    restart(&mut founders, &[&old]);
    let (lamp, _) = register(&founders, "lamp");
    let (fan, _) = register(&founders, "fan");
    restart(&mut founders, &[&new, &old]);
    wait_for_connack(&founders, 1, ("lamp", &lamp), ACCEPTED);
    let http = founders.http(1, TOKEN);
    let path = "/api/v1/devices/lamp/credentials";
    let same = http.get(path).expect(200).body;
    let etag = http.put(path, same.clone()).expect(200).header("etag");
    assert_eq!(
        http.put(path, same).expect(200).header("etag"),
        etag,
        "the key should be rewrapped only once"
    );
    wait_for_new_root_key(&founders);
    restart(&mut founders, &[&new]);
    wait_for_connack(&founders, 1, ("lamp", &lamp), ACCEPTED);
    // Its key cannot be unwrapped without the old root key, so the device gets a retryable code.
    wait_for_connack(&founders, 1, ("fan", &fan), SERVER_UNAVAILABLE);
    let http = founders.http(1, TOKEN);
    let problem = http.get("/api/v1/devices/fan/credentials").problem(503);
    assert!(
        problem["type"].as_str().unwrap().ends_with("key-out-of-reach"),
        "{problem}"
    );
    restart(&mut founders, &[&new, &old]);
    wait_for_connack(&founders, 1, ("fan", &fan), ACCEPTED);
}

/// One command rewraps the keys of all tenants, after which the old root key can be removed.
#[test]
fn old_root_key_is_unneeded_after_rewrap() {
    let (old, new) = (root_key(), root_key());
    let mut founders = founders(1, "root_key_file = \"root.key\"");
    restart(&mut founders, &[&old]);
    let keys: Vec<String> = (0..5)
        .map(|number| register(&founders, &format!("lamp-{number}")).0)
        .collect();
    let http = founders.http(1, TOKEN);
    http.post("/api/v1/tenants", r#"{"name":"acme"}"#).expect(201);
    let acme = [("Holdfast-Tenant", "acme")];
    let group = http
        .send("PUT", "/api/v1/enrollments/meters", &acme, "")
        .expect(200)
        .json();
    let rewrap = |founders: &ProductionCluster| {
        let url = format!("http://{}", founders.http_at(1));
        let output = holdfast(&["cluster", "rewrap", "--url", &url, "--token", TOKEN, "--output", "json"]);
        let (code, text) = exit_and_output(&output);
        (
            code,
            serde_json::from_slice::<Value>(&output.stdout).unwrap_or_else(|_| panic!("{text}")),
        )
    };
    restart(&mut founders, &[&new, &old]);
    // Until then the cluster uses the old root key and the node rejects the command.
    wait_for_new_root_key(&founders);
    let (code, done) = rewrap(&founders);
    assert_eq!(
        (code, &done["looked_at"], &done["wrapped"]),
        (0, &json!(6), &json!(6)),
        "{done}"
    );
    let (code, again) = rewrap(&founders);
    assert_eq!(
        (code, &again["looked_at"], &again["wrapped"]),
        (0, &json!(6), &json!(0)),
        "{again}"
    );

    restart(&mut founders, &[&new]);
    for (number, key) in keys.iter().enumerate() {
        wait_for_connack(&founders, 1, (&format!("lamp-{number}"), key), ACCEPTED);
    }
    let http = founders.http(1, TOKEN);
    let stored = http
        .send("GET", "/api/v1/enrollments/meters", &acme, "")
        .expect(200)
        .json();
    assert_eq!(stored["primary_key"], group["primary_key"]);
}

#[test]
fn config_check_validates_root_keys() {
    let founders = founders(1, "root_key_file = \"root.key\"");
    let file = founders.config(1);
    let check = |reason: &str| {
        let (code, output) = exit_and_output(&holdfast(&["config", "check", file.to_str().unwrap()]));
        assert!(code == 65 && output.contains(reason), "{code} {output}");
    };
    check("security.root_key_file: cannot read");
    write_root(&founders, "root.key", &["not-a-key"]);
    check("root key 1 is not base64 of 32 bytes");
    write_root(&founders, "root.key", &[&root_key()]);
    fs::set_permissions(founders.path().join("root.key"), fs::Permissions::from_mode(0o644)).unwrap();
    check("is open to others (mode 0644)");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("root_key_file = \"root.key\"", "")).unwrap();
    check("security.root_key_file: is missing: in production");
    let inline = text.replace(
        "root_key_file = \"root.key\"",
        &format!("root_key = \"{}\"", root_key()),
    );
    fs::write(&file, inline).unwrap();
    check("security.root_key: must not be set in the configuration file");
    fs::write(&file, text).unwrap();
    fs::set_permissions(founders.path().join("root.key"), fs::Permissions::from_mode(0o600)).unwrap();
    let (code, output) = exit_and_output(&holdfast(&[
        "config",
        "check",
        "--show-effective",
        file.to_str().unwrap(),
    ]));
    let root = fs::read_to_string(founders.path().join("root.key")).unwrap();
    assert!(code == 0 && !output.contains(&root), "{code} {output}");
}

#[test]
fn backup_restores_with_new_key_after_quick_rotation() {
    let (old, new) = (root_key(), root_key());
    let store = tempfile::tempdir().unwrap();
    let (location, restored) = (store.path().join("backup"), store.path().join("restored"));
    let location = location.to_str().unwrap();
    let mut founders = founders(1, "root_key_file = \"root.key\"");
    let restart = |founders: &mut ProductionCluster, roots: &[&str]| {
        write_root(founders, "root.key", roots);
        founders.kill(1);
        founders.start_with(
            1,
            &[("HOLDFAST_BACKUP_DEPOT", location), ("HOLDFAST_BACKUP_INTERVAL", "1s")],
        );
        founders.http(1, TOKEN).wait_ready();
    };
    let backup = |founders: &ProductionCluster| founders.http(1, TOKEN).get_json("/api/v1/backups");
    let rewrap = |founders: &ProductionCluster| {
        let url = format!("http://{}", founders.http_at(1));
        eventually("the first root key is in use", || {
            let (code, text) = exit_and_output(&holdfast(&["cluster", "rewrap", "--url", &url, "--token", TOKEN]));
            (code == 0).then_some(text)
        })
    };
    restart(&mut founders, &[&old]);
    register(&founders, "lamp");
    let name = eventually("a restore point that needs the old key", || {
        let backup = backup(&founders);
        backup["restorable"].as_str()?;
        backup["name"].as_str().map(str::to_owned)
    });
    eventually("the manifest lists the key", || {
        let manifest: Value =
            serde_json::from_slice(&fs::read(format!("{location}/{name}/manifest.json")).ok()?).ok()?;
        (!manifest["root_keys"].as_object()?.is_empty()).then_some(())
    });
    // The old key is in the state on disk, and the new one only in the log.
    founders.http(1, TOKEN).post("/api/v1/cluster/nodes/1/flush", "");
    restart(&mut founders, &[&new, &old]);
    let text = rewrap(&founders);
    assert!(text.contains("need the old root key: keep it until 2"), "{text}");
    restart(&mut founders, &[&new]);

    let since = founders.http(1, TOKEN).put("/api/v1/devices/clock", "{}").json();
    eventually("a restore point, and a report of the missing key", || {
        let backup = backup(&founders);
        let is_reported = backup["problems"]
            .as_array()?
            .iter()
            .any(|problem| problem["kind"] == "root_key");
        (is_reported && backup["restorable"].as_str() > since["updated_at"].as_str()).then_some(())
    });
    let key = founders.path().join("root.key");
    let (key, dir) = (key.to_str().unwrap(), restored.to_str().unwrap());
    let restore = [
        "backup",
        "restore",
        "--from",
        location,
        "--nodes",
        "1",
        "--dir",
        dir,
        "--root-key-file",
        key,
    ];
    holdfast_ok(&restore);
}
