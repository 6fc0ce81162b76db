#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! A restored cluster is safe to start: it is paused, reports what the restore undid, and reuses no sequence number,
//! offset or version. Also tests restoring many devices into a running cluster.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::net::TcpListener;
use std::path::Path;

use holdfast_tests::clients::dev::{exit_and_output, holdfast, DevCluster};
use holdfast_tests::clients::http::TestHttpClient;
use holdfast_tests::clients::{eventually, wait_until};
use serde_json::{json, Value};

use super::operator_restore::{cluster, publish, text, wait_backed_up};

#[track_caller]
fn ok(cluster: &DevCluster, args: &[&str]) -> Value {
    let output = holdfast(&[args, &["--output", "json", "--dir", text(cluster.path())]].concat());
    assert!(output.status.success(), "{args:?}: {}", exit_and_output(&output).1);
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

#[track_caller]
fn put(http: &TestHttpClient, path: &str, body: &Value) {
    let headers = [("content-type", "application/json")];
    let response = http.send("PUT", &format!("/api/v1/{path}"), &headers, body.to_string());
    assert!(response.status < 300, "{path}: {}", response.json());
}

fn get(http: &TestHttpClient, path: &str) -> Value {
    http.get_json(&format!("/api/v1/{path}"))
}

/// Deletes all data, restores each node in place, and starts the cluster. Returns the last report.
fn lose_and_restore(cluster: &DevCluster, backup_dir: &Path, name: &str, point: &str) -> Value {
    let nodes = cluster.file().nodes;
    (1..=nodes.len()).for_each(|id| cluster.kill(id));
    let mut report = Value::Null;
    for node in &nodes {
        fs::remove_dir_all(node.dir.join("data")).unwrap();
        let source = ["--from", text(backup_dir), "--name", name, "--to", point];
        let target = ["--this-node", "--config", text(&node.config), "--output", "json"];
        let output = holdfast(&[&["backup", "restore"][..], &source, &target].concat());
        assert!(output.status.success(), "{}", exit_and_output(&output).1);
        report = serde_json::from_slice(&output.stdout).unwrap();
    }
    cluster.cli_ok(&["cluster", "up", "--detach"]);
    report
}

fn backup_name(http: &TestHttpClient) -> String {
    get(http, "backups")["name"].as_str().unwrap().to_owned()
}

/// Adds a webhook destination that never responds; a connection attempt shows that delivery started.
fn destination(cluster: &DevCluster, name: &str) -> TcpListener {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let mut config = fs::OpenOptions::new()
        .append(true)
        .open(cluster.node(1).config)
        .unwrap();
    let address = listener.local_addr().unwrap();
    writeln!(config, "\n[destinations.{name}]\nurl = \"http://{address}/\"").unwrap();
    cluster.http(1).post("/api/v1/node/reload", "").expect(200);
    listener
}

fn was_called(listener: &TcpListener) -> bool {
    !listener
        .accept()
        .is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

#[test]
fn a_restored_cluster_is_paused_across_restarts_until_it_is_resumed() {
    let backup_dir = tempfile::tempdir().unwrap();
    let fleet = cluster(1, backup_dir.path());
    let http = fleet.http(1);
    let (lake, pager) = (destination(&fleet, "lake"), destination(&fleet, "pager"));
    put(&http, "devices/pump", &json!({}));
    put(
        &http,
        "routes/all",
        &json!({ "feed": "telemetry", "to": "lake", "from": "oldest" }),
    );
    let then = json!([{ "twin": { "desired": { "fan": "on" } } }, { "webhook": "pager" }]);
    put(&http, "rules/hot", &json!({ "raise": "body.n > 80", "then": then }));
    let image = fleet.path().join("pump.bin");
    fs::write(&image, "firmware").unwrap();
    ok(&fleet, &["artifact", "add", text(&image)]);
    wait_until("the image is backed up", || {
        get(&http, "backups")["pending_images"] == 0
    });
    let point = wait_backed_up(&http);
    let report = lose_and_restore(&fleet, backup_dir.path(), &backup_name(&http), &point);
    assert_eq!(report["paused"], true);
    // Create a new client, because the restart closed the old one's connection.
    let http = fleet.http(1);

    let job = |tags: &str| {
        let job = ok(&fleet, &["job", "run", "--where", "id = 'pump'", "--tags", tags]);
        format!("jobs/{}", job["id"].as_str().unwrap())
    };
    let (wanted, unwanted) = (job(r#"{"wanted":true}"#), job(r#"{"unwanted":true}"#));
    let deadline = get(&http, &wanted)["until"].clone();
    publish(&http, "pump", 90);
    fleet.kill(1);
    let images = fleet.node(1).config.with_file_name("data/images");
    let restored = images.read_dir().unwrap().next().unwrap().unwrap().path();
    assert_eq!(fs::read(&restored).unwrap(), b"firmware");
    fs::remove_file(restored).unwrap();
    fleet.start(1);
    let http = fleet.http(1);
    http.post(&format!("/api/v1/{unwanted}/stop"), "").expect(200);
    wait_until("a job can be stopped during the pause", || {
        get(&http, &unwanted)["ended_at"].is_string()
    });
    let status = eventually("status names the missing image", || {
        Some(fleet.run(&["status"])).filter(|(_, printed)| printed.contains("pump.bin"))
    });
    assert!(
        status.0 == 0 && status.1.contains("holdfast backup resume"),
        "{status:?}"
    );
    assert_eq!(get(&http, &wanted)["state"], "paused");
    assert_eq!(http.metric("holdfast_restore_paused"), 1.0);
    let twin = get(&http, "devices/pump/twin");
    assert_eq!((&twin["tags"], &twin["desired"]), (&json!({}), &json!({})));
    assert!(!was_called(&lake) && !was_called(&pager));

    assert_eq!(ok(&fleet, &["backup", "resume"])["was_paused"], true);
    wait_until("the job and the rule's action have run", || {
        let twin = get(&http, "devices/pump/twin");
        twin["tags"] == json!({ "wanted": true }) && twin["desired"]["fan"] == "on"
    });
    wait_until("the route delivers", || was_called(&lake));
    wait_until("the notification is sent", || was_called(&pager));
    assert!(get(&http, &wanted)["until"].as_str() > deadline.as_str());
    assert_eq!(ok(&fleet, &["backup", "resume"])["was_paused"], false);
    let audit = ok(&fleet, &["audit", "list"]).to_string();
    assert!(
        audit.contains("backup restore") && audit.contains("/api/v1/backups/resume"),
        "{audit}"
    );
    fleet.assert_no_panic();
}

#[test]
fn restores_of_one_backup_report_what_they_undo_and_reuse_no_number() {
    let backup_dir = tempfile::tempdir().unwrap();
    let fleet = cluster(3, backup_dir.path());
    let http = fleet.http(1);
    for device in ["lamp", "disabled", "deleted", "rekeyed"] {
        put(&http, &format!("devices/{device}"), &json!({}));
    }
    let token = ok(&fleet, &["token", "create", "--name", "leaked", "--role", "owner"]);
    let token = token["id"].as_str().unwrap();
    ok(&fleet, &["group", "reset", "billing", "--to", "oldest"]);
    publish(&http, "lamp", 1);
    let point = wait_backed_up(&http);
    ok(&fleet, &["token", "revoke", token]);
    put(&http, "devices/disabled", &json!({ "status": "disabled" }));
    put(&http, "devices/rekeyed/credentials", &json!({ "type": "keys" }));
    http.delete("/api/v1/devices/deleted").expect(204);
    let heads = fleet.path().join("heads.json");
    ok(&fleet, &["audit", "verify", "--save-heads", text(&heads)]);
    wait_backed_up(&http);
    let name = backup_name(&http);

    let shard = get(&http, "devices/lamp")["shard"].as_u64().unwrap();
    let mut used = Vec::new();
    for _ in 0..2 {
        let report = lose_and_restore(&fleet, backup_dir.path(), &name, &point);
        let http = fleet.http(1);
        let undone = report["access"]["reenabled"].as_array().unwrap().iter();
        let undone: Vec<_> = undone.map(|one| [one["id"].clone(), one["change"].clone()]).collect();
        let expected = json!([
            [token, "revoked"],
            ["deleted", "deleted"],
            ["disabled", "disabled"],
            ["rekeyed", "credentials changed"]
        ]);
        assert_eq!(json!(undone), expected);

        let seq = publish(&http, "lamp", 2)["seq"].as_u64().unwrap();
        let offset = eventually("the feed has the message", || {
            get(&http, &format!("feeds/telemetry/{shard}?after=0"))["next"]
                .as_u64()
                .filter(|next| *next > 0)
        });
        put(&http, "devices/lamp/twin/desired", &json!({ "restore": used.len() }));
        let version = get(&http, "devices/lamp/twin")["versions"]["desired"].as_u64().unwrap();
        used.push((seq, offset, version));
        let digests = get(&http, &format!("cluster/shards/{shard}/digest"));
        let replicas = digests["replicas"].as_array().unwrap();
        let is_equal = |replica: &Value| replica["digest"].is_string() && replica["digest"] == replicas[0]["digest"];
        assert!(replicas.len() == 3 && replicas.iter().all(is_equal), "{digests}");
        let cursors = get(&http, "groups/billing")["cursors"].clone();
        let lags = cursors
            .as_array()
            .unwrap()
            .iter()
            .map(|cursor| cursor["behind"].as_u64().unwrap());
        assert_eq!(lags.sum::<u64>(), 2);
        assert!(
            cursors.as_array().unwrap().iter().all(|it| it["expired"] == 0),
            "{cursors}"
        );
        let nodes = [1, 2, 3].map(|id| fleet.http(id));
        let metric = |name: &str| -> f64 {
            let series = format!(r#"holdfast_consumer_group_{name}{{tenant="default",group="billing","#);
            nodes.iter().map(|node| node.metric(&series)).sum()
        };
        wait_until("the lag metric skips the gap in the offsets", || metric("lag") == 2.0);
        assert_eq!(metric("expired_records"), 0.0);

        ok(&fleet, &["backup", "resume"]);
        let verdict = ok(&fleet, &["audit", "verify", "--heads", text(&heads)]);
        assert_ne!(verdict["chains_rolled_back"], json!([]), "{verdict}");
    }
    assert!(used[0].0 < used[1].0 && used[0].1 < used[1].1, "{used:?}");
    assert!(used[0].2 < used[1].2 && used[1].2 < 1 << 31, "twin versions: {used:?}");
    fleet.assert_no_panic();
}

#[test]
fn one_command_restores_many_devices_and_continues_after_a_failure() {
    let backup_dir = tempfile::tempdir().unwrap();
    let fleet = cluster(1, backup_dir.path());
    let http = fleet.http(1);
    let configure = |mode: &str| {
        let body = json!({ "where": "tags.site = 'north'", "priority": 10, "desired": { "mode": mode } });
        put(&http, "configurations/north", &body);
        wait_until("the configuration applies", || {
            get(&http, "devices/b/twin")["desired"]["mode"] == mode
        });
    };
    for (device, site) in [("a", "north"), ("b", "north"), ("c", "south")] {
        put(&http, &format!("devices/{device}"), &json!({}));
        put(
            &http,
            &format!("devices/{device}/credentials"),
            &json!({ "type": "keys" }),
        );
        put(
            &http,
            &format!("devices/{device}/twin/desired"),
            &json!({ "calibration": 17 }),
        );
        put(&http, &format!("devices/{device}/twin/tags"), &json!({ "site": site }));
    }
    configure("eco");
    let credentials = get(&http, "devices/a/credentials");
    let point = wait_backed_up(&http);
    let delete = |device: &str| drop(http.delete(&format!("/api/v1/devices/{device}")).expect(204));
    ["a", "c"].into_iter().for_each(delete);
    configure("boost");

    let restore = ["backup", "restore", "--from", text(backup_dir.path()), "--to", &point];
    let report = ok(&fleet, &[&restore[..], &["--where", "tags.site = 'north'"]].concat());
    assert_eq!(
        (&report["succeeded"], &report["failed"]),
        (&json!(2), &json!(0)),
        "{report}"
    );
    assert_eq!(
        get(&http, "devices/a/twin")["desired"],
        json!({ "calibration": 17, "mode": "boost" })
    );
    assert_eq!(get(&http, "devices/a/credentials"), credentials);
    assert_eq!(get(&http, "devices/a")["status"], "enabled");
    http.get("/api/v1/devices/c").expect(404);

    let list = fleet.path().join("ids.csv");
    fs::write(&list, "\u{feff}device;site\r\nabsent;x\r\nc;south\r\n").unwrap();
    let (code, printed) = fleet.cli(&[&restore[..], &["--devices", text(&list), "--device", "b"]].concat());
    assert!(
        code == 65 && printed.contains("2 of 3 devices") && printed.contains("no device absent"),
        "{code}: {printed}"
    );
    assert_eq!(get(&http, "devices/c/twin")["desired"], json!({ "calibration": 17 }));
}

#[test]
fn a_tenants_token_restores_only_that_tenants_devices() {
    let backup_dir = tempfile::tempdir().unwrap();
    let fleet = cluster(1, backup_dir.path());
    let http = fleet.http(1);
    ok(&fleet, &["tenant", "create", "acme"]);
    let token = ok(
        &fleet,
        &[
            "token", "create", "--name", "own", "--role", "owner", "--tenant", "acme",
        ],
    );
    let token = token["token"].as_str().unwrap();
    let acme = TestHttpClient::new(fleet.node(1).http, token);
    for (client, owner) in [(&http, "default"), (&acme, "acme")] {
        put(client, "devices/x1", &json!({}));
        put(client, "devices/x1/twin/tags", &json!({ "owner": owner }));
    }
    put(&http, "devices/private", &json!({}));
    let point = wait_backed_up(&http);
    put(&acme, "devices/x1/twin/tags", &json!({}));

    let restore = ["backup", "restore", "--from", text(backup_dir.path()), "--to", &point];
    let report = ok(&fleet, &[&restore[..], &["--where", "true", "--token", token]].concat());
    assert_eq!(report["succeeded"], 1, "{report}");
    assert_eq!(get(&acme, "devices/x1/twin")["tags"], json!({ "owner": "acme" }));
    acme.get("/api/v1/devices/private").expect(404);
}

#[test]
fn a_device_that_a_restore_erases_leaves_no_open_job_execution_and_no_alarm() {
    let backup_dir = tempfile::tempdir().unwrap();
    let fleet = cluster(1, backup_dir.path());
    let http = fleet.http(1);
    put(&http, "devices/pump", &json!({}));
    let job = ok(
        &fleet,
        &["job", "run", "--where", "id = 'pump'", "--desired", r#"{"on":true}"#],
    );
    let job = format!("jobs/{}", job["id"].as_str().unwrap());
    wait_until("the job waits for the device", || {
        get(&http, &job)["counts"]["sent"] == 1
    });
    put(&http, "rules/hot", &json!({ "raise": "body.n > 80" }));
    let alarms = |http: &TestHttpClient| get(http, "alarms")["items"].as_array().unwrap().len();
    wait_until("the device has an alarm", || {
        publish(&http, "pump", 90);
        alarms(&http) == 1
    });
    let point = wait_backed_up(&http);
    http.delete("/api/v1/devices/pump?erase=true").expect(204);
    lose_and_restore(&fleet, backup_dir.path(), &backup_name(&http), &point);
    assert_eq!(get(&fleet.http(1), &job)["counts"]["cancelled"], 1);
    assert_eq!(alarms(&fleet.http(1)), 0);
}

#[test]
fn devices_are_restored_only_from_a_related_backup_unless_that_is_overridden() {
    let backup_dir = tempfile::tempdir().unwrap();
    let original = cluster(1, backup_dir.path());
    let http = original.http(1);
    put(&http, "devices/pump", &json!({}));
    let (point, name) = (wait_backed_up(&http), backup_name(&http));
    let source = ["--from", text(backup_dir.path()), "--name", &name, "--to", &point];
    let restore = [&["backup", "restore", "--device", "pump"][..], &source].concat();

    let unrelated = DevCluster::up(1);
    let (code, output) = unrelated.cli(&restore);
    assert!(
        code == 65 && output.contains("belongs to another cluster"),
        "{code}: {output}"
    );
    unrelated.http(1).get("/api/v1/devices/pump").expect(404);
    ok(&unrelated, &[&restore[..], &["--allow-unrelated-backup"]].concat());
    unrelated.http(1).get("/api/v1/devices/pump").expect(200);

    // The successor writes no backup, so only its nodes know its lineage.
    lose_and_restore(&original, backup_dir.path(), &name, &point);
    let http = original.http(1);
    http.delete("/api/v1/devices/pump").expect(204);
    ok(&original, &restore);
    http.get("/api/v1/devices/pump").expect(200);
}
