#![allow(clippy::disallowed_methods, clippy::unwrap_used)]
//! No decision is made on a stale catalog: revocations, stops and disabled tenants take effect on every node, and a
//! catalog without a leader stops no device.

use std::time::{Duration, Instant};

use holdfast_tests::harness::{client, eventually, eventually_true, TestCluster, ALLOW_DRILLS};
use reqwest::Method;
use serde_json::{json, Value};

const TIMEOUT: Duration = Duration::from_secs(60);

/// HTTP client for one node and token.
struct NodeApiClient<'a> {
    cluster: &'a TestCluster,
    node: u64,
    token: &'a str,
    tenant: Option<&'a str>,
}

impl<'a> NodeApiClient<'a> {
    fn of(cluster: &'a TestCluster, node: u64) -> Self {
        Self {
            cluster,
            node,
            token: &cluster.file.token,
            tenant: None,
        }
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}/api/v1/{path}", self.cluster.node(self.node).http)
    }

    /// Returns status 0 if there was no response.
    fn call(&self, method: Method, path: &str, body: &Value) -> (u16, Value) {
        let mut request = client(Duration::from_secs(15)).request(method, self.url(path));
        if let Some(tenant) = self.tenant {
            request = request.header("Holdfast-Tenant", tenant);
        }
        if !body.is_null() {
            request = request.json(body);
        }
        let reply = self.cluster.send(request.bearer_auth(self.token));
        reply.map_or((0, Value::Null), |reply| (reply.status, reply.json()))
    }

    fn call_until_ok(&self, method: Method, path: &str, body: &Value) -> Value {
        eventually(path, TIMEOUT, || match self.call(method.clone(), path, body) {
            (200..=299, response) => Ok(response),
            other => Err(format!("{other:?}")),
        })
    }

    fn get(&self, path: &str) -> Value {
        self.call_until_ok(Method::GET, path, &Value::Null)
    }

    fn status(&self, path: &str) -> u16 {
        self.call(Method::GET, path, &Value::Null).0
    }

    fn count(&self, path: &str) -> usize {
        self.get(path)["items"].as_array().unwrap().len()
    }

    fn register(&self, devices: usize) -> Vec<Value> {
        let put = |number| self.call_until_ok(Method::PUT, &format!("devices/pump-{number}"), &json!({}));
        (0..devices).map(put).collect()
    }

    fn new_token(&self, name: &str) -> (String, String) {
        let created = self.call_until_ok(Method::POST, "tokens", &json!({ "name": name, "role": "owner" }));
        let text = |field: &str| created[field].as_str().unwrap().to_owned();
        (text("id"), text("token"))
    }

    fn catalog_leader(&self) -> u64 {
        eventually("the catalog has a leader", TIMEOUT, || {
            self.get("cluster")["catalog"]["leader"].as_u64().ok_or(String::new())
        })
    }
}

fn is_unhealthy(cluster: &TestCluster, node: u64, reason: &str) -> bool {
    cluster.counter(node, &format!("holdfast_node_unfit{{reason=\"{reason}\"}}")) == 1.0
}

/// Asserts that `count` does not change for several dispatch rounds of a running job.
fn assert_unchanged(count: impl Fn() -> usize) {
    let (before, since) = (count(), Instant::now());
    eventually_true("some rounds pass", TIMEOUT, || {
        assert_eq!(count(), before);
        since.elapsed() > Duration::from_secs(3)
    });
}

fn tagging_job() -> Value {
    let waves = json!([{ "share": "100%", "rate": "120/min" }]);
    json!({ "name": "tag", "where": "true", "do": { "tags": { "done": true } }, "waves": waves })
}

const TAGGED: &str = "devices?limit=1000&where=tags.done%20%3D%20true";

#[test]
fn a_token_works_at_every_node_as_soon_as_it_exists() {
    let cluster = TestCluster::up_with(3, &[ALLOW_DRILLS]);
    cluster
        .ids()
        .into_iter()
        .for_each(|node| drop(NodeApiClient::of(&cluster, node).get("devices")));
    for node in cluster.ids() {
        let (_, token) = NodeApiClient::of(&cluster, node % 3 + 1).new_token(&format!("for-{node}"));
        let holder = NodeApiClient {
            token: &token,
            ..NodeApiClient::of(&cluster, node)
        };
        assert_ne!(holder.status("session"), 401);
    }
}

#[test]
fn a_revocation_and_a_stop_take_effect_across_a_broken_link() {
    let cluster = TestCluster::up_with(3, &[ALLOW_DRILLS]);
    let leader = NodeApiClient::of(&cluster, 1).catalog_leader();
    let (partitioned, middle) = (leader % 3 + 1, NodeApiClient::of(&cluster, (leader + 1) % 3 + 1));
    middle.register(80);
    let (id, token) = middle.new_token("leaked");
    let leaked = NodeApiClient {
        token: &token,
        ..NodeApiClient::of(&cluster, partitioned)
    };
    leaked.get("session");
    let events = client(TIMEOUT).get(leaked.url("events")).bearer_auth(&token);
    let events = cluster.runtime().block_on(async { events.send().await }).unwrap();
    assert_eq!(events.status(), 200);
    let job = middle.call_until_ok(Method::POST, "jobs", &tagging_job())["id"]
        .as_str()
        .unwrap()
        .to_owned();
    eventually_true("the job starts", TIMEOUT, || middle.count(TAGGED) > 0);

    let fault = json!({ "fault": { "kind": "link.drop", "peer": partitioned }, "ttl_ms": 600_000 });
    NodeApiClient::of(&cluster, leader).call_until_ok(Method::PUT, "chaos/leases/link", &fault);
    middle.call_until_ok(Method::DELETE, &format!("tokens/{id}"), &Value::Null);
    let (_, token) = middle.new_token("new");
    let new = NodeApiClient {
        token: &token,
        ..NodeApiClient::of(&cluster, partitioned)
    };
    middle.call_until_ok(Method::POST, &format!("jobs/{job}/stop"), &Value::Null);
    eventually_true("the revoked token is refused", TIMEOUT, || {
        assert_ne!(
            new.status("session"),
            401,
            "a token that this node has not received yet must not be rejected as invalid"
        );
        matches!(leaked.status("session"), 401 | 503)
    });
    let ended = cluster.runtime().block_on(events.bytes());
    assert!(
        !ended.is_err_and(|error| error.is_timeout()),
        "the event stream was not closed after the revocation"
    );
    eventually_true(
        "the partitioned node applies the stop or reports that it lags",
        TIMEOUT,
        || is_unhealthy(&cluster, partitioned, "catalog_behind") || leaked.status("session") == 401,
    );
    assert_unchanged(|| middle.count(TAGGED));

    NodeApiClient::of(&cluster, leader).call_until_ok(Method::DELETE, "chaos/leases", &Value::Null);
    new.get("session");
    // A node responds with 503 if it cannot confirm its catalog in time.
    eventually_true("the revoked token is reported as invalid", TIMEOUT, || {
        let status = leaked.status("session");
        assert!(matches!(status, 401 | 503), "{status}");
        status == 401
    });
}

#[test]
fn without_a_catalog_leader_devices_and_diagnosis_work_and_tokens_wait() {
    let cluster = TestCluster::up_with(5, &[ALLOW_DRILLS]);
    let first = NodeApiClient::of(&cluster, 1);
    let devices = first.register(20);
    let (_, token) = first.new_token("operator");
    let shard = usize::try_from(devices[0]["shard"].as_u64().unwrap()).unwrap();
    let voters = first.get("cluster")["shards"][shard]["voters"].clone();
    let survivors = [voters[0].as_u64().unwrap(), voters[1].as_u64().unwrap()];
    let operator = |node| NodeApiClient {
        token: &token,
        ..NodeApiClient::of(&cluster, node)
    };
    survivors.iter().for_each(|node| drop(operator(*node).get("session")));
    let others = cluster.ids().into_iter().filter(|node| !survivors.contains(node));
    others.for_each(|node| cluster.kill(node));

    let node = survivors[0];
    eventually_true("the node reports an unconfirmed catalog", TIMEOUT, || {
        is_unhealthy(&cluster, node, "catalog_unconfirmed")
    });
    assert_eq!(operator(node).status("devices/pump-0"), 503);
    let warnings = operator(node).get("cluster")["worries"].to_string();
    assert!(warnings.contains("its shards keep the rules"), "{warnings}");
    assert!(cluster.counter(node, "holdfast_catalog_lease_age_seconds") >= 5.0);
    NodeApiClient::of(&cluster, node).call_until_ok(Method::POST, "devices/pump-0/telemetry", &json!({ "t": 1 }));
}

#[test]
fn a_disabled_tenants_job_and_rules_wait_until_it_is_enabled() {
    let cluster = TestCluster::up_with(1, &[ALLOW_DRILLS]);
    let admin = NodeApiClient::of(&cluster, 1);
    admin.call_until_ok(Method::POST, "tenants", &json!({ "name": "acme" }));
    let acme = NodeApiClient {
        tenant: Some("acme"),
        ..NodeApiClient::of(&cluster, 1)
    };
    acme.register(30);
    acme.call_until_ok(
        Method::PUT,
        "rules/tagged",
        &json!({ "on": "twin", "raise": "tags.hot = true" }),
    );
    acme.call_until_ok(Method::POST, "jobs", &tagging_job());
    eventually_true("the job starts", TIMEOUT, || acme.count(TAGGED) > 0);

    admin.call_until_ok(Method::PATCH, "tenants/acme", &json!({ "enabled": false }));
    // This returns once the node's devices have applied all earlier catalog changes.
    admin.call_until_ok(Method::PUT, "rules/barrier", &json!({ "raise": "body.t > 80" }));
    acme.call_until_ok(Method::PATCH, "devices/pump-0/twin/tags", &json!({ "hot": true }));
    assert_unchanged(|| acme.count(TAGGED));
    assert_eq!(acme.count("alarms"), 0);

    let before = acme.count(TAGGED);
    admin.call_until_ok(Method::PATCH, "tenants/acme", &json!({ "enabled": true }));
    eventually_true("the job resumes", TIMEOUT, || acme.count(TAGGED) > before);
    acme.call_until_ok(Method::PATCH, "devices/pump-1/twin/tags", &json!({ "hot": true }));
    assert!(acme.count("alarms") > 0);
}

#[test]
fn a_group_window_that_ends_during_an_outage_is_evaluated() {
    let mut cluster = TestCluster::up_with(1, &[ALLOW_DRILLS]);
    let api = NodeApiClient::of(&cluster, 1);
    api.call_until_ok(Method::PUT, "devices/pump", &json!({}));
    api.call_until_ok(Method::PATCH, "devices/pump/twin/tags", &json!({ "site": "north" }));
    let rule = json!({ "per": "tags.site", "window": { "tumbling": "10s" }, "raise": "avg(body.t) > 50" });
    let applied = || api.get("cluster")["catalog"]["applied"].as_u64().unwrap();
    let before = applied();
    api.call_until_ok(Method::PUT, "rules/hot", &rule);
    eventually_true("the rule's progress is recorded", TIMEOUT, || applied() > before + 1);
    api.call_until_ok(Method::POST, "devices/pump/telemetry", &json!({ "t": 95 }));
    cluster.kill(1);
    let killed = Instant::now();
    eventually_true("two windows end", TIMEOUT, || {
        killed.elapsed() > Duration::from_secs(23)
    });
    cluster.start(1);
    let api = NodeApiClient::of(&cluster, 1);
    eventually_true("the alarm is raised", TIMEOUT, || api.count("alarms") == 1);
}
