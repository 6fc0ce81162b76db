#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests `sim` and `chaos` against a production cluster that is reachable only over TLS.

use std::fs;
use std::time::Duration;

use holdfast_tests::clients::tls_cluster::TlsOnlyCluster;
use holdfast_tests::clients::wait_until;
use nix::sys::signal::{kill, Signal};
use nix::unistd::Pid;
use serde_json::Value;

const SCENARIO: &str = r#"
name = "production"
operator = { desired_rate = 2, read_rate = 2 }
[[fleet]]
name = "lamp"
profile = "thermostat"
count = 8
interval = "200ms"
protocols = { mqtt5 = 1, mqtt311 = 1, mqtt5-ws = 1 }
[[fleet]]
name = "hub"
profile = "gateway"
count = 1
interval = "500ms"
[[phase]]
kind = "steady"
duration = "3s"
"#;
/// Eight lamps, one gateway and its ten children.
const DEVICES: usize = 19;

const DRILL: &str = r#"
name = "production"
title = "Faults over TLS"
teaches = "Leases and proxies work over TLS."
phases = { ramp = "1s", steady = "2s", faults = "4s" }
[[workload.fleet]]
name = "lamp"
profile = "constant"
count = 9
rate = 45
[[fault]]
kind = "link.latency"
on = "busiest"
at = "0s"
for = "3s"
with = { ms = 20 }
[[fault]]
kind = "client.reset"
on = "fleet:lamp"
at = "0s"
for = "3s"
with = { percent = 30 }
"#;

/// Returns the cluster and the arguments that select it.
fn start() -> (TlsOnlyCluster, String) {
    let cluster = TlsOnlyCluster::start();
    fs::write(cluster.path("short.toml"), SCENARIO).unwrap();
    fs::write(cluster.path("long.toml"), SCENARIO.replace("\"3s\"", "\"5m\"")).unwrap();
    fs::write(cluster.path("drill.toml"), DRILL).unwrap();
    let target = cluster.url_arguments(&cluster.token());
    (cluster, target)
}

fn read_json(cluster: &TlsOnlyCluster, name: &str) -> Value {
    serde_json::from_slice(&fs::read(cluster.path(name)).unwrap()).unwrap()
}

fn await_messages(cluster: &TlsOnlyCluster, count: u64) {
    let has_sent = |device: &Value| {
        let seq = |name: &str| device["telemetry"][name].as_u64().unwrap();
        seq("last_seq") >= seq("first_seq") + count
    };
    wait_until("a device has sent", || cluster.devices().iter().any(has_sent));
}

#[test]
fn load_test_creates_and_deletes_only_its_own_devices() {
    let (cluster, target) = start();
    cluster.expect(0, &format!("sim run short.toml {target} --workers 2 --out first"));
    assert_eq!(cluster.devices().len(), 0);
    let samples = fs::read_to_string(cluster.path("first/nodes.jsonl")).unwrap();
    for node in 1..=3 {
        assert!(samples.contains(&format!("\"node\":{node},\"up\":true")), "{samples}");
    }
    for file in fs::read_dir(cluster.path("first")).unwrap().flatten() {
        let text = fs::read_to_string(file.path()).unwrap_or_default();
        let has_secret = text.contains(&cluster.token()) || text.contains("generated_key");
        assert!(!has_secret && file.file_name() != "devices.key", "{file:?}");
    }
    assert!(cluster.expect(0, "sim audit first").contains("last audit"));

    let kept = cluster.expect(0, "sim run short.toml --dir plant --no-audit --out kept");
    assert!(kept.contains("holdfast sim clean kept"), "{kept}");
    let status = cluster.expect(0, "chaos status --dir plant");
    let is_listed = status.contains("kept by load test") && status.contains("holdfast chaos heal --run");
    assert!(is_listed && !status.contains("nothing was left"), "{status}");
    assert_eq!(cluster.devices().len(), DEVICES);
    cluster.expect(0, "sim audit kept");
    // A real device takes over one ID.
    cluster.expect(0, &format!("device keys lamp-5 --generate {target}"));
    let real_device = || cluster.http().get_json("/api/v1/devices/lamp-5/credentials");
    let before = real_device();
    assert!(cluster.expect(0, "sim clean kept").contains("18 devices deleted"));
    let refused = cluster.expect(65, &format!("sim run short.toml {target} --out conflict"));
    assert!(refused.contains("\"lamp-5\" already exists"), "{refused}");
    assert_eq!((cluster.devices().len(), real_device()), (1, before.clone()));

    let registering = "count = 8\ncredentials = { group_key_env = \"KEY\", register = true }";
    fs::write(cluster.path("own.toml"), SCENARIO.replace("count = 8", registering)).unwrap();
    let mut run = cluster.command(&format!("sim run own.toml {target}"));
    let run = run.env("KEY", "A".repeat(32)).output().unwrap();
    assert_eq!((run.status.code(), real_device()), (Some(65), before));
    assert_eq!(
        cluster.devices().len(),
        1,
        "the run deletes the devices that it has registered"
    );
}

/// Four controllers vanish at once, so that their leases expire together.
#[test]
fn cluster_removes_what_a_lost_controller_created_and_nothing_else() {
    let (cluster, target) = start();
    let names = |path: &str, key: &str| -> Vec<String> {
        let list = cluster.http().get_json(&format!("/api/v1/{path}"));
        let items = list["items"].as_array().unwrap().iter();
        items.map(|item| item[key].as_str().unwrap().to_owned()).collect()
    };
    let real = cluster.http().send("PUT", "/api/v1/devices/lamp-99", &[], "{}");
    assert_eq!(real.status, 201);
    let long = fs::read_to_string(cluster.path("long.toml")).unwrap();
    let lamp = |name: &str| {
        let fleet = format!("fleet = [{{ name = '{name}', profile = 'constant', count = 1, rate = 5 }}]");
        format!("name = '{name}'\n{fleet}\nphase = [{{ kind = 'steady', duration = '5m' }}]\n")
    };
    let runs = [
        ("shared", long + "[[consumer]]\nprotocol = 'mqtt'\n", ""),
        ("temporary", lamp("temporary") + "target.temporary_tenant = true\n", ""),
        ("kept", lamp("kept"), " --keep-devices"),
        ("paused", lamp("paused"), ""),
    ];
    let [shared, temporary, kept, mut paused] = runs.map(|(name, scenario, flag)| {
        fs::write(cluster.path("next.toml"), scenario).unwrap();
        let run = cluster.spawn(&format!("sim run next.toml {target} --out {name}{flag}"));
        let windows = || fs::read_to_string(cluster.path(&format!("{name}/windows.jsonl"))).unwrap_or_default();
        wait_until("the load has started", || !windows().is_empty());
        run
    });
    await_messages(&cluster, 5);
    assert_eq!((names("tenants", "name").len(), names("groups", "name").len()), (2, 1));
    let paused_pid = Pid::from_raw(paused.0.id() as i32);
    kill(paused_pid, Signal::SIGSTOP).unwrap();
    drop((shared, temporary, kept));
    test_wait::until("the leases expire", Duration::from_secs(180), || {
        let states = names("test-runs", "state");
        states.iter().all(|state| state == "ended" || state == "kept")
    });
    let mut devices = names("devices", "id");
    devices.sort();
    assert_eq!(devices, ["kept-1", "lamp-99"]);
    assert_eq!(names("tenants", "name"), ["default"]);
    assert_eq!(names("groups", "name").len(), 0);

    kill(paused_pid, Signal::SIGCONT).unwrap();
    assert_eq!(paused.0.wait().unwrap().code(), Some(75));
    let reason = read_json(&cluster, "paused/run.json")["incomplete"].to_string();
    assert!(reason.contains("has expired"), "{reason}");
    let token = format!("--token {}", cluster.token());
    assert!(cluster
        .expect(75, &format!("sim audit temporary {token}"))
        .contains("deleted before"));
    // Another token continues with the same device.
    let created = cluster.expect(
        0,
        &format!("token create --name ci --role operator --output json {target}"),
    );
    let created = serde_json::Deserializer::from_str(&created).into_iter::<Value>().next();
    let other = created.unwrap().unwrap()["token"].as_str().unwrap().to_owned();
    let device = || cluster.http().get_json("/api/v1/devices/kept-1");
    let last_seq = |device: &Value| device["telemetry"]["last_seq"].as_u64();
    let before = device();
    let mut resumed = cluster.spawn(&format!("sim run kept --resume --token {other}"));
    wait_until("the device sends again", || last_seq(&device()) > last_seq(&before));
    kill(Pid::from_raw(resumed.0.id() as i32), Signal::SIGHUP).unwrap();
    assert_eq!(resumed.0.wait().unwrap().code(), Some(75));
    assert_eq!(device()["created_at"], before["created_at"]);
    assert!(cluster
        .expect(0, &format!("sim clean kept {token}"))
        .contains("1 devices deleted"));

    let mut resumed = cluster.spawn(&format!("sim run shared --resume {token}"));
    await_messages(&cluster, 5);
    kill(Pid::from_raw(resumed.0.id() as i32), Signal::SIGTERM).unwrap();
    assert_eq!(resumed.0.wait().unwrap().code(), Some(75));
    assert_eq!(names("devices", "id"), ["lamp-99"]);
    let audit = read_json(&cluster, "shared/audit.json");
    assert!(audit["acked"].as_u64() > Some(0), "{audit}");
    assert_eq!(audit["violations"], serde_json::json!([]));
}

#[test]
fn heal_ends_the_drain_of_a_lost_drill_but_not_that_of_an_operator() {
    let (cluster, target) = start();
    let state = |node: usize| cluster.http().get("/api/v1/cluster").json()["nodes"][node - 1]["state"].clone();
    cluster.expect(0, &format!("cluster drain 3 {target}"));
    cluster.expect(0, &format!("chaos inject operator.leader_shuffle --for 1s {target}"));
    // A run that nothing renews and no journal lists, like that of a removed container.
    let fault = ("/faults", r#"{"faults":["fault detach"]}"#);
    for (path, body) in [("", r#"{"kind":"drill","name":"lost"}"#), ("/drains/2", ""), fault] {
        let path = format!("/api/v1/test-runs/0123456789ab{path}");
        assert!(cluster.http().send("PUT", &path, &[], body).status < 300);
    }
    let status = cluster.expect(0, &format!("chaos status {target}"));
    assert!(
        status.contains("the drain of node 2") && !status.contains("nothing"),
        "{status}"
    );
    let healed = cluster.expect(75, &format!("chaos heal {target}"));
    assert!(
        healed.contains("fault detach was not healed") && healed.contains("node 3 is drained"),
        "{healed}"
    );
    wait_until("only node 3 is drained", || {
        [1, 2, 3].map(state) == ["up", "up", "draining"]
    });
    let schedule = format!("chaos schedule drill.toml --once {target}");
    assert!(cluster
        .expect(69, &schedule)
        .contains("has not recovered from drill lost"));
    cluster.expect(0, &format!("chaos heal --run 0123456789ab {target}"));
    assert!(cluster.expect(0, &schedule).contains("skipped"));
}

#[test]
fn drill_injects_faults_and_deletes_its_devices_even_if_it_is_killed() {
    let (cluster, target) = start();
    cluster.expect(0, &format!("chaos run drill.toml {target} --out passed"));
    assert_eq!(cluster.devices().len(), 0);
    let result = read_json(&cluster, "passed/result.json");
    for fault in [&result["faults"][0], &result["faults"][1]] {
        assert!(fault["hits"].as_u64() > Some(0), "{fault}");
    }

    let drain = "[[fault]]\nkind = \"operator.drain\"\non = \"node:3\"\nat = \"0s\"\nfor = \"4m\"\n";
    let command = "[[fault]]\nkind = 'command'\nat = '0s'\nfor = '4m'\nwith = { inject = ['true'], heal = ['true'] }\n";
    fs::write(
        cluster.path("drill.toml"),
        DRILL.replace("\"4s\"", "\"5m\"") + drain + command,
    )
    .unwrap();
    let drill = cluster.spawn("chaos run drill.toml --dir plant --out killed");
    let has_state = |state: &str| cluster.http().get("/api/v1/cluster").json()["nodes"][2]["state"] == state;
    let listed = || {
        cluster.http().get_json("/api/v1/test-runs")["items"][0]["faults"]
            .as_array()
            .map(Vec::len)
    };
    wait_until("node 3 is drained, and the run lists the command", || {
        has_state("draining") && listed() == Some(1)
    });
    let status = cluster.expect(0, &format!("chaos status {target} --output json"));
    let status: Value = serde_json::from_str(&status).unwrap();
    assert!(status["leases"][0].is_string(), "{status}");
    // Only the journal remains.
    let agent = Pid::from_raw(status["at_work"][0]["warden"].as_i64().unwrap() as i32);
    kill(agent, Signal::SIGSTOP).unwrap();
    drop(drill);
    kill(agent, Signal::SIGKILL).unwrap();
    wait_until("the cleanup is complete", || {
        has_state("up") && cluster.devices().is_empty() && listed() == Some(0)
    });
    cluster.expect(0, &format!("chaos heal {target}"));
    cluster.expect(0, &format!("chaos inject link.latency --with ms=5 --for 1s {target}"));
}

#[test]
fn insufficient_access_is_reported_before_the_load() {
    let (cluster, target) = start();
    let created = cluster.expect(
        0,
        &format!("token create --name ci --role viewer --output json {target}"),
    );
    let created = serde_json::Deserializer::from_str(&created).into_iter::<Value>().next();
    let viewer = cluster.url_arguments(created.unwrap().unwrap()["token"].as_str().unwrap());
    let job = "[[job]]\nat = '1s'\nuntil = '1m'\nwhere = 'TRUE'\ndo = { method = { name = 'reboot' } }\n";
    fs::write(cluster.path("job.toml"), [SCENARIO, job].concat()).unwrap();
    cluster.expect(0, "cert init --dir other --cluster other");
    for (exit, command, target, expected) in [
        (65, "sim run short.toml", &viewer, "credentials:manage"),
        (65, "chaos run drill.toml", &viewer, "chaos:write"),
        (65, "chaos inject operator.drain", &viewer, "cluster:write"),
        (65, "sim run job.toml", &target, "could select real devices"),
        (65, "chaos heal", &viewer, "chaos:write"),
        (65, "sim run short.toml", &cluster.url_arguments("wrong"), "revoked"),
        (
            69,
            "chaos run drill.toml",
            &target.replace("plant/ca", "other"),
            "certificate",
        ),
        (
            64,
            "sim run short.toml",
            &target.replace("https", "http"),
            "does not use TLS",
        ),
    ] {
        let output = cluster.expect(exit, &format!("{command} {target}"));
        assert!(output.contains(expected), "{command}: {output}");
    }
    assert_eq!(cluster.devices().len(), 0);
}
