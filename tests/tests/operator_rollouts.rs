#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Rollouts on real nodes: the reference device, withdrawn orders, rates, canary waves and an unavailable shard.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use chaos::process::ChildGuard;
use holdfast_tests::clients::http::TestHttpClient;
use holdfast_tests::clients::raw::{self, RawMqttClient};
use holdfast_tests::harness::{eventually, eventually_true, TestCluster};
use serde_json::{json, Value};

const TIMEOUT: Duration = Duration::from_secs(90);
const IMAGE: &str = "the image of version 2.0";

fn post(http: &TestHttpClient, path: &str, body: &Value, status: u16) -> Value {
    let response = http.post(&format!("/api/v1/{path}"), body.to_string());
    response.expect(status).json()
}

fn run_job(http: &TestHttpClient, job: &Value) -> String {
    post(http, "jobs", job, 201)["id"].as_str().unwrap().to_owned()
}

fn control_job(http: &TestHttpClient, job: &str, action: &str) -> u16 {
    http.post(&format!("/api/v1/jobs/{job}/{action}"), "").status
}

fn await_job(http: &TestHttpClient, id: &str, condition: impl Fn(&Value) -> bool) -> Value {
    eventually("the job reaches the expected state", TIMEOUT, || {
        let job = http.get(&format!("/api/v1/jobs/{id}")).json();
        condition(&job).then(|| job.clone()).ok_or_else(|| job.to_string())
    })
}

/// Returns the device's shard.
fn register(http: &TestHttpClient, id: &str) -> u64 {
    http.register(id)["shard"].as_u64().unwrap()
}

fn twin(http: &TestHttpClient, id: &str) -> Value {
    http.get(&format!("/api/v1/devices/{id}/twin")).json()
}

fn firmware(http: &TestHttpClient, soak: &str) -> Value {
    let binary = [("content-type", "application/octet-stream")];
    let image = http
        .send("POST", "/api/v1/artifacts", &binary, IMAGE)
        .expect(201)
        .json();
    json!({ "firmware": { "artifact": image["artifact"], "version": "2.0", "soak": soak } })
}

fn reference_device(cluster: &TestCluster, id: &str, options: &[&str]) -> ChildGuard {
    let python = std::env::var("HOLDFAST_PYTHON").expect("`make test` sets HOLDFAST_PYTHON");
    let (script, mqtt) = ("../examples/firmware_device.py", cluster.node(1).mqtt);
    let mut command = Command::new(python);
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join(script)).arg(id);
    command.args(["--host", &mqtt.ip().to_string(), "--port", &mqtt.port().to_string()]);
    command.arg("--dir").arg(cluster.dir().join(id)).args(options);
    ChildGuard(command.spawn().unwrap())
}

#[test]
fn the_reference_device_updates_sleeps_and_rolls_back() {
    let cluster = TestCluster::up(1);
    let http = cluster.api(1);
    let kinds: [(&str, &[&str]); 4] = [
        ("periodic", &["--report-every", "0.5"]),
        ("sleeping", &["--sleep", "1"]),
        ("faulty", &["--self-test", "false"]),
        ("current", &["--version", "2.0"]),
    ];
    let _devices = kinds.map(|(id, options)| reference_device(&cluster, id, options));
    for (id, _) in kinds {
        eventually_true("the device reports its version", TIMEOUT, || {
            twin(&http, id)["reported"]["firmware"]["version"].is_string()
        });
    }
    let id = run_job(
        &http,
        &json!({ "name": "update", "where": "true", "do": firmware(&http, "3s") }),
    );
    let ended = await_job(&http, &id, |job| job["state"] == "ended");
    let expected = json!({ "done/proved": 2, "done/already": 1, "failed/rolled-back": 1 });
    assert_eq!(ended["reasons"], expected);
    for id in ["periodic", "sleeping"] {
        let installed = std::fs::read_to_string(cluster.dir().join(id).join("firmware.bin"));
        assert_eq!(installed.unwrap(), IMAGE);
    }
    assert_eq!(twin(&http, "faulty")["desired"], json!({ "firmware": {} }));
}

#[test]
fn a_stop_withdraws_orders_and_revokes_the_link() {
    let mut cluster = TestCluster::up(1);
    let http = cluster.api(1);
    register(&http, "pump");
    let interval = json!({ "interval": 30 });
    http.patch("/api/v1/devices/pump/twin/desired", interval.to_string())
        .expect(200);
    let update = firmware(&http, "0s");
    let image = format!("/api/v1/artifacts/{}", update["firmware"]["artifact"].as_str().unwrap());
    let jobs = [update, json!({ "desired": { "interval": 60 } })];
    let jobs = jobs.map(|work| run_job(&http, &json!({ "name": "bad", "where": "true", "do": work })));
    for id in &jobs {
        await_job(&http, id, |job| job["counts"]["sent"] == 1);
    }
    let desired = twin(&http, "pump")["desired"].clone();
    let (_, link) = desired["firmware"]["url"]
        .as_str()
        .unwrap()
        .split_once("/artifacts/")
        .unwrap();
    let link = format!("/artifacts/{link}");
    http.get(&link).expect(200);
    http.delete(&image).expect(409);

    // The undo record is read from the disk.
    cluster.stop(1);
    cluster.start(1);
    let http = cluster.api(1);
    for id in &jobs {
        eventually_true("the stop is accepted", TIMEOUT, || {
            control_job(&http, id, "stop") == 200
        });
        await_job(&http, id, |job| job["counts"]["cancelled"] == 1);
    }
    assert_eq!(
        twin(&http, "pump")["desired"],
        json!({ "firmware": {}, "interval": 30 })
    );
    http.get(&link).expect(403);
    http.delete(&image).expect(204);
    post(&http, &format!("jobs/{}/retry", jobs[0]), &json!({}), 404);
}

/// Requests the image over MQTT, and returns the topic and payload of the answer as one text.
fn fetch_piece(device: &mut RawMqttClient, id: &str, digest: &str) -> String {
    let topic = format!("devices/{id}/artifacts/{digest}/get/1");
    device.send(&raw::publish(4, topic, 2, false, br#"{"offset":0,"length":1024}"#));
    loop {
        let (first, body) = device.next_packet().unwrap();
        if first >> 4 == 3 {
            return String::from_utf8_lossy(&body).into_owned();
        }
    }
}

#[test]
fn a_withdrawn_order_ends_the_download_over_mqtt() {
    let cluster = TestCluster::up(1);
    let http = cluster.api(1);
    let update = firmware(&http, "0s");
    let artifact = update["firmware"]["artifact"].as_str().unwrap();
    let digest = artifact.trim_start_matches("sha256:");
    let [mut ordered, mut other] = ["ordered", "other"].map(|id| {
        register(&http, id);
        let mut device = RawMqttClient::connected(cluster.node(1).mqtt, 4, id);
        device.send(&raw::subscribe(4, 1, format!("devices/{id}/artifacts/#"), 0));
        assert_eq!(device.next_packet().unwrap().0, 0x90);
        device
    });
    let id = run_job(&http, &json!({ "name": "bad", "devices": ["ordered"], "do": update }));
    await_job(&http, &id, |job| job["counts"]["sent"] == 1);
    assert!(fetch_piece(&mut ordered, "ordered", digest).ends_with(IMAGE));

    assert_eq!(control_job(&http, &id, "stop"), 200);
    await_job(&http, &id, |job| job["counts"]["cancelled"] == 1);
    let refusal = fetch_piece(&mut ordered, "ordered", digest);
    assert!(
        refusal.contains(r#""status":403"#) && refusal.contains("withdrawn"),
        "{refusal}"
    );
    assert!(fetch_piece(&mut other, "other", digest).ends_with(IMAGE));

    let retry = post(&http, &format!("jobs/{id}/retry"), &json!({}), 201);
    await_job(&http, retry["id"].as_str().unwrap(), |job| job["counts"]["sent"] == 1);
    assert!(fetch_piece(&mut ordered, "ordered", digest).ends_with(IMAGE));
}

#[test]
fn definitions_refuse_numbers_that_would_be_rounded() {
    let cluster = TestCluster::up(1);
    let http = cluster.api(1);
    for (method, path, body) in [
        (
            "POST",
            "jobs",
            r#"{"name":"sim","where":"true","do":{"desired":PATCH}}"#,
        ),
        ("PUT", "configurations/sim", r#"{"where":"true","desired":PATCH}"#),
        ("PUT", "rules/sim", r#"{"do":{"desired":PATCH}}"#),
    ] {
        let body = body.replace("PATCH", r#"{"iccid":89490200001234567890}"#);
        let problem = http.send(method, &format!("/api/v1/{path}"), &[], body).problem(400);
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.contains("89490200001234567890 does not fit"), "{path}: {detail}");
    }
}

#[test]
fn skipped_devices_use_neither_the_rate_nor_the_canary_wave() {
    let cluster = TestCluster::up(1);
    let http = cluster.api(1);
    for number in 0..12 {
        register(&http, &format!("pump-{number}"));
    }
    let job = |devices: usize, waves: Value| {
        let devices: Vec<String> = (0..devices).map(|number| format!("pump-{number}")).collect();
        json!({ "name": "mark", "devices": devices, "do": { "tags": { "mark": 1 } }, "waves": waves,
            "next": { "soak": "1h" } })
    };
    let first = run_job(&http, &job(9, Value::Null));
    await_job(&http, &first, |job| job["state"] == "ended");

    let canary = run_job(&http, &job(10, json!([{ "share": "1%", "rate": "1/h" }])));
    let tested = await_job(&http, &canary, |job| job["reasons"]["done/proved"] == 1);
    assert_eq!(tested["waves"][0]["rate"], "1/h");
    assert!(tested["waves"][1]["opened_at"].is_null(), "{tested}");

    let slow = run_job(&http, &job(12, json!([{ "share": "100%", "rate": "1/h" }])));
    await_job(&http, &slow, |job| job["reasons"]["done/proved"] == 1);
    for number in 0..12 {
        let tags = format!("/api/v1/devices/pump-{number}/twin/tags");
        http.patch(&tags, r#"{"touched":true}"#).expect(200);
    }
    let limited = await_job(&http, &slow, |job| job["reasons"]["done/already"] == 10);
    assert_eq!(limited["reasons"]["waiting/turn"], 1, "{limited}");
    assert!(
        limited["why"].as_str().unwrap().contains("rate limit of 1/h"),
        "{limited}"
    );
}

#[test]
fn an_identical_configuration_changes_nothing() {
    let cluster = TestCluster::up(1);
    let http = cluster.api(1);
    let put = |priority: u32| {
        let body = json!({ "where": "true", "desired": { "interval": 30 }, "priority": priority });
        let response = http.put("/api/v1/configurations/all", body.to_string());
        response.expect(200).json()
    };
    let (first, again, changed) = (put(1), put(1), put(2));
    assert_eq!(first["configuration"], again["configuration"]);
    let flags = [&first, &again, &changed].map(|response| response["changed"].as_bool().unwrap());
    assert_eq!(flags, [true, false, true]);
    assert_eq!(http.get("/api/v1/jobs").json()["items"].as_array().unwrap().len(), 2);
}

#[test]
fn waves_and_the_failure_threshold_work_while_a_shard_is_unavailable() {
    let cluster = TestCluster::up(5);
    let status = cluster.api(1).get_json("/api/v1/cluster");
    let voters = |group: &Value| -> BTreeSet<u64> {
        let voters = group["voters"].as_array().unwrap().iter();
        voters.map(|node| node.as_u64().unwrap()).collect()
    };
    // Pick two voters of one shard to kill. Node 1 stays up for the reference device.
    let shards = status["shards"].as_array().unwrap();
    let has_quorum = |group: &Value, dead: &BTreeSet<u64>| {
        let voters = voters(group);
        voters.difference(dead).count() > voters.len() / 2
    };
    let pairs = (2..=5u64).flat_map(|one| (one + 1..=5).map(move |other| BTreeSet::from([one, other])));
    let broken = |dead: &BTreeSet<u64>| shards.iter().filter(|shard| !has_quorum(shard, dead)).count();
    let pairs = pairs.filter(|dead| broken(dead) > 0 && has_quorum(&status["catalog"], dead));
    let dead = pairs.min_by_key(broken);
    let dead = dead.unwrap_or_else(|| panic!("no two nodes break a shard: {status}"));

    let http = cluster.api(1);
    let mut names = (0..200).map(|number| format!("pump-{number}"));
    let mut reachable = || {
        let found = names.find(|id| has_quorum(&shards[usize::try_from(register(&http, id)).unwrap()], &dead));
        found.unwrap()
    };
    let (failing, offline) = (reachable(), reachable());
    let others = [reachable(), reachable()];
    let job = json!({
        "name": "bad", "where": "true", "do": firmware(&http, "0s"), "stop": { "bad": "50%" },
    });
    let id = run_job(&http, &job);
    await_job(&http, &id, |job| {
        job["counts"]["sent"].as_u64() >= Some(2) && job["counts"]["waiting"] == 0
    });

    dead.iter().for_each(|node| cluster.kill(*node));
    let _device = reference_device(&cluster, &failing, &["--self-test", "false"]);
    eventually_true("the offline device's order is withdrawn", TIMEOUT, || {
        twin(&http, &offline)["desired"] == json!({ "firmware": {} })
    });
    eventually("the job explains its missing counts", TIMEOUT, || {
        let response = http
            .get(&format!("/api/v1/jobs/{id}?timeout_ms=1000"))
            .json()
            .to_string();
        response
            .contains("is stopped, but its counts are unavailable")
            .then_some(())
            .ok_or(response)
    });

    // A job that is created during the outage passes its canary wave, and cannot end.
    let devices = [&failing, &offline, &others[0], &others[1]];
    let job = json!({
        "name": "mark", "devices": devices, "do": { "tags": { "mark": 1 } },
        "waves": [{ "share": "25%" }, { "share": "100%" }],
    });
    let id = run_job(&http, &job);
    let job = await_job(&http, &format!("{id}?partial=true"), |job| job["counts"]["done"] == 4);
    assert_eq!(
        (&job["state"], &job["partial"]),
        (&json!("held"), &json!(true)),
        "{job}"
    );
    let missing = job["missing_shards"].as_array().unwrap();
    let mut lost = shards.iter().filter(|shard| !has_quorum(shard, &dead));
    assert!(lost.all(|shard| missing.contains(&shard["id"])), "{job}");
    assert!(job["waves"][1]["opened_at"].is_string(), "{job}");
}
