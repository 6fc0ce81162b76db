#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // tests run in real time
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)] // tests panic on failure
//! The commands and endpoints of the archive, SQL and erasure: confirmations, exit codes, permissions and tenants.

use std::fs;
use std::time::Duration;

use holdfast_tests::clients::dev::{exit_and_output, holdfast, DevCluster};
use holdfast_tests::clients::http::TestHttpClient;
use holdfast_tests::harness::eventually;
use serde_json::{json, Value};

const TIMEOUT: Duration = Duration::from_secs(120);
const JSON: (&str, &str) = ("Content-Type", "application/json");
const SHARDS: [&str; 2] = ["--shards", "2"];

#[track_caller]
fn cli(cluster: &DevCluster, args: &[&str], expected_code: i32) -> String {
    let (code, output) = exit_and_output(&holdfast(
        &[args, &["--dir", cluster.path().to_str().unwrap()]].concat(),
    ));
    assert_eq!(code, expected_code, "{args:?}: {output}");
    output
}

#[track_caller]
fn cli_json(cluster: &DevCluster, args: &[&str]) -> Value {
    serde_json::from_str(&cli(cluster, &[args, &["--output", "json"]].concat(), 0)).unwrap()
}

/// Sends a message whose device time is `days` ago.
fn send(http: &TestHttpClient, device: &str, days: u64, body: &str) {
    let time = (std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() - days * 86_400).to_string();
    let path = format!("/api/v1/devices/{device}");
    http.send("PUT", &path, &[JSON], "{}");
    let headers = [JSON, ("X-Holdfast-Device-Time", &time)];
    http.send("POST", &format!("{path}/telemetry"), &headers, body.to_owned())
        .expect(201);
}

fn token(cluster: &DevCluster, tenant: &str, role: &str) -> TestHttpClient {
    let created = cli_json(
        cluster,
        &["token", "create", "--name", role, "--role", role, "--tenant", tenant],
    );
    TestHttpClient::new(cluster.node(1).http, created["token"].as_str().unwrap())
}

#[test]
fn shortening_retention_needs_confirmation() {
    let cluster = DevCluster::up_with_options(1, &SHARDS, &[]);
    send(&cluster.http(1), "pump", 10, r#"{"t":1.5}"#);
    assert_eq!(cli_json(&cluster, &["archive", "flush"])["rows_written"], 1);
    assert!(cluster.path().join("archive/default").is_dir());
    let file = cluster.path().join("default.toml");
    fs::write(&file, "\u{feff}keep = \"2d\"\r\n").unwrap();
    let remaining = || {
        cli(&cluster, &["archive", "compact"], 0);
        cli(
            &cluster,
            &["sql", "SELECT device, t FROM telemetry", "--output", "csv"],
            0,
        )
    };

    let refusal = cli(&cluster, &["retention", "put", file.to_str().unwrap()], 65);
    assert!(
        refusal.contains("1 rows in 1 files") && refusal.contains("--yes"),
        "{refusal}"
    );
    assert_eq!(remaining().trim(), "device,t\npump,1.5");
    cli(&cluster, &["retention", "put", file.to_str().unwrap(), "--yes"], 0);
    assert_eq!(remaining().trim(), "device,t");
    // Repeating the policy shortens nothing.
    cli(&cluster, &["retention", "put", file.to_str().unwrap()], 0);
    fs::write(&file, "keep = \"0s\"").unwrap();
    cli(
        &cluster,
        &["retention", "put", "everything", file.to_str().unwrap()],
        65,
    );
    eventually("the operations are audited", TIMEOUT, || {
        let log = cli_json(&cluster, &["audit", "list"]).to_string();
        (log.contains("/archive/compact") && log.contains("/retention-policies/"))
            .then_some(())
            .ok_or(log)
    });
}

#[test]
fn roles_and_tenants_limit_access() {
    let cluster = DevCluster::up_with_options(1, &SHARDS, &[]);
    cli(&cluster, &["tenant", "create", "acme"], 0);
    let [viewer, developer, owner] = ["viewer", "developer", "owner"].map(|role| token(&cluster, "default", role));
    for device in ["pump", "car"] {
        send(&developer, device, 0, r#"{"confidential":1}"#);
    }
    for (http, method, path, permission) in [
        (&viewer, "POST", "archive/flush", "devices:write"),
        (&developer, "POST", "erasures", "data:erase"),
        (&developer, "GET", "erasures", "data:erase"),
        (&developer, "POST", "archive/discard", "data:erase"),
        (&developer, "PUT", "retention-policies/default", "data:erase"),
        (&owner, "POST", "archive/adopt", "cluster:write"),
    ] {
        let problem = http.send(method, &format!("/api/v1/{path}"), &[], "").problem(403);
        assert_eq!(problem["permission"], permission, "{path}");
    }
    // Neither may be taken as a request to erase the whole device.
    owner
        .send("POST", "/api/v1/erasures?dry_run=true", &[JSON], r#"{"device":"pump"}"#)
        .problem(400);
    for option in ["--from", "--to", "--where"] {
        cli(&cluster, &["erase", "create", "--device", "pump", option, ""], 65);
    }
    owner
        .send("PUT", "/api/v1/retention-policies/all", &[JSON], r#"{"keep":"1y"}"#)
        .expect(200);
    cli(&cluster, &["archive", "flush"], 0);
    // Without `data:erase`, the option concerns only backups, which this cluster lacks.
    developer
        .send("DELETE", "/api/v1/devices/pump?erase=true", &[], "")
        .problem(409);
    let deleted = owner
        .send("DELETE", "/api/v1/devices/car?erase=true", &[], "")
        .expect(204);
    let erasure = deleted.header("location");
    let id = erasure.rsplit('/').next().unwrap();
    cli(&cluster, &["erase", "show", id, "--wait"], 0);
    cli(&cluster, &["erase", "verify", id], 0);

    let other = token(&cluster, "acme", "owner");
    let status = other.get("/api/v1/archive").expect(200).json();
    assert_eq!((&status["rows"], &status["columns"]), (&json!(0), &json!([])));
    for list in ["/api/v1/retention-policies", "/api/v1/erasures"] {
        assert_eq!(other.get(list).json()["items"], json!([]));
    }
    other.get(&erasure).problem(404);
    other.send("POST", &format!("{erasure}/verify"), &[], "").problem(404);
    other
        .send("DELETE", "/api/v1/retention-policies/all", &[], "")
        .problem(404);
    other
        .send("POST", "/api/v1/erasures", &[JSON], r#"{"device":"pump"}"#)
        .problem(422);
    for (http, rows) in [(&other, json!([])), (&viewer, json!([["pump"]]))] {
        let result = http.send("POST", "/api/v1/sql", &[], "SELECT device FROM telemetry");
        assert_eq!(result.expect(200).json()["rows"], rows);
    }
}

#[test]
fn a_failing_archive_is_a_health_issue_until_it_recovers() {
    let temp = tempfile::tempdir().unwrap();
    let url = temp.path().join("mount/archive");
    let env = [
        ("HOLDFAST_ARCHIVE_URL", url.to_str().unwrap()),
        ("HOLDFAST_ARCHIVE_FLUSH_INTERVAL", "1s"),
    ];
    let cluster = DevCluster::up_with_options(1, &SHARDS, &env);
    send(&cluster.http(1), "pump", 0, "1");
    let wait_for_issue = |is_expected: bool| {
        eventually("the status changes", TIMEOUT, || {
            let (_, status) = cluster.run(&["status"]);
            (status.contains("cannot write to the archive") == is_expected)
                .then_some(())
                .ok_or(status)
        });
    };
    wait_for_issue(true);
    cli(&cluster, &["archive", "flush"], 69);
    fs::create_dir(temp.path().join("mount")).unwrap();
    wait_for_issue(false);
}

#[test]
fn a_local_cluster_without_a_worker_is_healthy() {
    let cluster = DevCluster::up_with_options(1, &SHARDS, &[("HOLDFAST_WORKER_PATH", "/nonexistent")]);
    assert_eq!(cli_json(&cluster, &["archive", "status"])["state"], "disabled");
    assert!(cli(&cluster, &["sql", "SELECT 1"], 69).contains("holdfast-worker"));
    cli(&cluster, &["status"], 0);
}

#[test]
fn telemetry_is_selected_by_device_time() {
    let cluster = DevCluster::up_with_options(1, &SHARDS, &[]);
    for days in [0, 5, 0, 9, 7] {
        send(&cluster.http(1), "pump", days, "1");
    }
    let yesterday = (std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() - 86_400).to_string();
    let read = |time| {
        cli_json(
            &cluster,
            &[
                "device",
                "telemetry",
                "pump",
                "--to",
                &yesterday,
                "--limit",
                "2",
                "--time",
                time,
            ],
        )
    };
    assert_eq!(read("stored")["items"], json!([]));
    let page = read("device");
    assert_eq!(
        json!([page["items"][0]["seq"], page["items"][1]["seq"], page["next"]]),
        json!([2, 4, 4])
    );
}
