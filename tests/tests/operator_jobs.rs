#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! End-to-end tests of jobs and configurations.

use std::time::Duration;

use holdfast_tests::clients::dev::DevCluster;
use holdfast_tests::clients::http::TestHttpClient;
use holdfast_tests::clients::{eventually, wait_until};
use holdfast_tests::harness;
use serde_json::{json, Value};

const JOBS: &str = "/api/v1/jobs";

/// Registers one test's devices, identified by a `site` tag.
fn register(http: &TestHttpClient, site: &str, count: usize) -> Vec<String> {
    let ids: Vec<String> = (0..count).map(|number| format!("{site}-{number}")).collect();
    for id in &ids {
        http.register(id);
        let tags = json!({ "tags": { "site": site } });
        http.patch(&format!("/api/v1/devices/{id}/twin"), tags.to_string())
            .expect(200);
    }
    ids
}

fn start_job(http: &TestHttpClient, job: &Value) -> String {
    let job = http.post(JOBS, job.to_string()).expect(201).json();
    job["id"].as_str().unwrap().to_owned()
}

fn job(http: &TestHttpClient, id: &str) -> Value {
    let job = http.get_json(&format!("{JOBS}/{id}"));
    let counts = job["counts"].as_object().unwrap().values();
    let sum: u64 = counts.map(|count| count.as_u64().unwrap()).sum();
    assert_eq!(job["addressed"], sum, "the counts should sum to the total: {job}");
    job
}

fn wait_for_state(http: &TestHttpClient, id: &str, state: &str) -> Value {
    eventually(&format!("{id} is {state}"), || {
        let job = job(http, id);
        (job["state"] == state).then_some(job)
    })
}

#[test]
fn job_reaches_its_targets_and_reports_each_outcome() {
    let cluster = DevCluster::shared(3);
    let http = cluster.http(1);
    register(&http, "job-one", 12);
    let spec = json!({
        "name": "mark", "where": "tags.site = 'job-one'", "do": { "tags": { "mark": 1 } },
        "waves": [{ "share": "10%", "min": 3 }, { "share": "100%" }],
    });
    let dry_run = http.post(&format!("{JOBS}?dry_run=true"), spec.to_string());
    let dry_run = dry_run.expect(200).json();
    assert_eq!(
        (&dry_run["addressed"], &dry_run["unreachable_now"]),
        (&json!(12), &json!(12))
    );
    let id = start_job(&http, &spec);
    let ended = wait_for_state(&cluster.http(2), &id, "ended");
    assert_eq!(
        (&ended["addressed"], &ended["reasons"]),
        (&json!(12), &json!({ "done/proved": 12 }))
    );
    assert!(ended["waves"]
        .as_array()
        .unwrap()
        .iter()
        .all(|wave| !wave["opened_at"].is_null()));
    let devices = http.get_json(&format!("{JOBS}/{id}/devices?state=done&limit=5"));
    assert_eq!(devices["items"].as_array().unwrap().len(), 5);
    let item = &devices["items"][0];
    let receipt = item["receipt"].as_str().unwrap();
    let known = http.get_json(&format!("/api/v1/receipts/{receipt}"));
    assert_eq!(known["state"], "committed", "{item}");
}

#[test]
fn retry_runs_only_cancelled_executions() {
    let cluster = DevCluster::shared(3);
    let http = cluster.http(1);
    let ids = register(&http, "job-two", 8);
    let named: Vec<&str> = ids.iter().map(String::as_str).chain(["job-two-nobody"]).collect();
    let id = start_job(
        &http,
        &json!({
            "name": "half", "devices": named, "do": { "tags": { "half": true } },
            "waves": [{ "share": "50%" }], "next": { "soak": "1h" },
        }),
    );
    let half = eventually("half of the executions are done", || {
        let job = job(&http, &id);
        (job["counts"]["done"] == 4).then_some(job)
    });
    assert_eq!((&half["addressed"], &half["unknown"]), (&json!(8), &json!(1)));
    http.post(&format!("{JOBS}/{id}/stop"), "").expect(200);
    let stopped = wait_for_state(&http, &id, "stopped");
    wait_until("the remaining executions are cancelled", || {
        job(&http, &id)["counts"]["cancelled"] == 4
    });
    assert!(stopped["why"].as_str().unwrap().contains("stopped by an operator"));
    let again = http.post(&format!("{JOBS}/{id}/retry"), r#"{"states":["cancelled"]}"#);
    let again = again.expect(201).json()["id"].as_str().unwrap().to_owned();
    // The retry job inherits the original's waves.
    wait_until("its first wave is done", || job(&http, &again)["counts"]["done"] == 2);
    http.post(&format!("{JOBS}/{again}/advance"), "").expect(200);
    let ended = wait_for_state(&http, &again, "ended");
    assert_eq!(ended["reasons"], json!({ "done/proved": 4 }));
}

#[test]
fn a_retry_cannot_end_before_its_start() {
    let cluster = DevCluster::shared(3);
    let http = cluster.http(1);
    let ids = register(&http, "job-late", 1);
    let spec = json!({ "name": "late", "devices": ids, "do": { "tags": { "a": 1 } }, "start": "20d", "until": "30d" });
    let id = start_job(&http, &spec);
    http.post(&format!("{JOBS}/{id}/stop"), "").expect(200);
    let refused = http.post(&format!("{JOBS}/{id}/retry"), "").problem(400);
    assert!(
        refused["detail"].as_str().unwrap().contains("a later `until`"),
        "{refused}"
    );
}

#[test]
fn configuration_enforces_its_settings() {
    let cluster = DevCluster::shared(3);
    let http = cluster.http(1);
    let ids = register(&http, "conf-one", 3);
    let put = json!({ "where": "tags.site = 'conf-one'", "desired": { "interval": 60 }, "priority": 1 });
    let put = http.put("/api/v1/configurations/conf-one", put.to_string());
    let rollout_id = put.expect(200).json()["job"]["id"].as_str().unwrap().to_owned();
    wait_for_state(&http, &rollout_id, "ended");
    let desired = |id: &str| http.get_json(&format!("/api/v1/devices/{id}/twin/desired"));
    for id in &ids {
        assert_eq!(desired(id), json!({ "interval": 60 }));
    }
    // A retry would report success without changing a device.
    http.post(&format!("{JOBS}/{rollout_id}/retry"), "").expect(409);
    let twin = format!("/api/v1/devices/{}/twin", ids[0]);
    let patch = json!({ "desired": { "interval": 1 } }).to_string();
    let refused = http.patch(&twin, patch.clone()).problem(409);
    assert_eq!(
        (&refused["code"], &refused["configuration"]),
        (&json!("managed"), &json!("conf-one"))
    );
    http.patch(&format!("{twin}?override=true"), patch).expect(200);
    let explanation = http.get_json(&format!("/api/v1/devices/{}/configurations", ids[0]));
    assert_eq!(explanation["settings"][0]["overridden"], true, "{explanation}");
    // A device that matches later gets the settings in the same write that makes it match.
    register(&http, "conf-late", 1);
    http.patch("/api/v1/devices/conf-late-0/twin", r#"{"tags":{"site":"conf-one"}}"#)
        .expect(200);
    assert_eq!(desired("conf-late-0"), json!({ "interval": 60 }));
    let gone = http.delete("/api/v1/configurations/conf-one").expect(200).json();
    wait_for_state(&http, gone["job"]["id"].as_str().unwrap(), "ended");
    assert_eq!(
        (desired("conf-late-0"), desired(&ids[0])),
        (json!({}), json!({ "interval": 1 }))
    );
}

/// The busiest leader and then all nodes are killed while the job runs.
#[test]
fn node_failures_neither_repeat_nor_lose_executions() {
    const DEVICES: usize = 120;
    let mut cluster = harness::TestCluster::up(3);
    let ids = register(&cluster.api(1), "killed", DEVICES);
    let spec = json!({
        "name": "slowly", "where": "tags.site = 'killed'", "do": { "tags": { "mark": 1 } },
        "waves": [{ "share": "100%", "rate": "20/s" }],
    });
    let id = start_job(&cluster.api(1), &spec);
    let done = |cluster: &harness::TestCluster, node: u64, at_least: u64| {
        harness::eventually("enough job executions are done", Duration::from_secs(60), || {
            let response = cluster.api(node).get(&format!("{JOBS}/{id}"));
            let done = response.json()["counts"]["done"].as_u64().unwrap_or(0);
            if done >= at_least {
                Ok(())
            } else {
                Err(format!("{done} done"))
            }
        });
    };
    done(&cluster, 1, 10);
    let victim = cluster.busiest_leader();
    cluster.kill(victim);
    let other = cluster.running()[0];
    done(&cluster, other, 40);
    cluster.kill_all();
    cluster.start_all();
    let first = cluster.api(1);
    let ended = wait_for_state(&first, &id, "ended");
    assert_eq!(ended["reasons"], json!({ "done/proved": DEVICES }));
    for device in ids {
        let twin = first.get_json(&format!("/api/v1/devices/{device}/twin"));
        // Written once by this test, and once by the job.
        assert_eq!(twin["versions"]["tags"], 2, "{twin}");
    }
}

/// In both APIs, a token that may not call methods can neither start nor stop a method job.
#[test]
fn job_control_requires_permission_for_its_action() {
    let cluster = DevCluster::shared(3);
    let http = cluster.http(1);
    register(&http, "job-two", 2);
    let narrow =
        json!({ "name": "twins", "role": "developer", "scopes": ["devices:read", "twins:write"], "ttl_secs": 600 });
    let created = http.post("/api/v1/tokens", narrow.to_string()).expect(201);
    let bearer = format!("Bearer {}", created.json()["token"].as_str().unwrap());
    let restricted = [("authorization", bearer.as_str())];
    let call = json!({
        "jobId": "call-two", "type": "scheduleDeviceMethod", "queryCondition": "tags.site = 'job-two'",
        "cloudToDeviceMethod": { "methodName": "reboot", "responseTimeoutInSeconds": 30 },
        "maxExecutionTimeInSeconds": 600,
    });
    let (path, version) = ("/jobs/v2/call-two", "?api-version=2021-04-12");
    let put = |headers: &[(&str, &str)]| http.send("PUT", &format!("{path}{version}"), headers, call.to_string());
    // Azure's API reports this as 401.
    put(&restricted).expect(401);
    put(&[]).expect(200);
    let cancel = |headers: &[(&str, &str)]| http.send("POST", &format!("{path}/cancel{version}"), headers, "");
    cancel(&restricted).expect(401);
    let id = http.get(JOBS).json()["items"][0]["id"].as_str().unwrap().to_owned();
    http.send("POST", &format!("{JOBS}/{id}/stop"), &restricted, "")
        .expect(403);
    cancel(&[]).expect(200);
}
