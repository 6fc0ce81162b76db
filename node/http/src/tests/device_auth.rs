//! Tests of device authentication over HTTP: a valid device token may send that device's telemetry and nothing else.

use std::sync::atomic::Ordering;
use std::time::Duration;

use actors::device::{Command, Refusal};
use actors::id::ShardId;
use actors::ports::CallError;
use node_api::TENANT_HEADER;
use node_base::limiter::ShardLimiters;
use serde_json::json;

use super::fake::{InjectedCallFault, SHARDS};
use super::policies::{hub, signed};
use super::{json, send, test_server, test_server_with, TestResponse, TestServer};
use crate::router::{API, AZURE};

const TELEMETRY: &str = "/api/v1/devices/lamp/telemetry";
const BATCH: &str = "/api/v1/devices/lamp/telemetry/batch";

impl TestServer {
    /// Registers a device with two keys, and returns them.
    async fn create_with_keys(&self, id: &str) -> [String; 2] {
        self.create(id).await;
        let path = format!("/devices/{id}/credentials");
        let response = self.send_json("PUT", &path, r#"{"type":"keys"}"#).await;
        let response = response.expect(200).json();
        ["primary_key", "secondary_key"].map(|name| response[name].as_str().unwrap().to_owned())
    }
}

/// Creates the token that `holdfast device token lamp` would.
fn lamp_token(key: &str) -> String {
    signed(key, "", "devices/lamp", 60)
}

async fn post(edge: &TestServer, path: &str, token: &str) -> TestResponse {
    let body = if path == BATCH { r#"[{"body":1}]"# } else { "1" };
    send(json(edge.anonymous("POST", path).header("Authorization", token), body)).await
}

#[actix_web::test]
async fn device_authenticates_with_either_key() {
    let edge = hub();
    let [primary, secondary] = edge.create_with_keys("lamp").await;
    for token in [
        lamp_token(&primary),
        lamp_token(&secondary),
        signed(&primary, "", "hub.test/devices/lamp", 60),
        // Expired, but within the clock skew tolerance.
        signed(&primary, "", "devices/lamp", -270),
    ] {
        post(&edge, TELEMETRY, &token).await.expect(201);
        post(&edge, BATCH, &token).await.expect(200);
    }
    assert_eq!(edge.get("/devices/lamp").await.json()["telemetry"]["last_seq"], 8);
}

/// A caller without a valid key of an enabled device cannot learn whether the device exists.
#[actix_web::test]
async fn authentication_failures_are_indistinguishable() {
    let edge = hub();
    let [primary, _] = edge.create_with_keys("lamp").await;
    let [other, _] = edge.create_with_keys("desk").await;
    edge.create("open").await;
    let [off, _] = edge.create_with_keys("off").await;
    let disable = edge.send_json("PATCH", "/devices/off", r#"{"status":"disabled"}"#);
    disable.await.expect(200);
    let mut problems = Vec::new();
    for (device, token) in [
        ("lamp", lamp_token(&other)),
        ("lamp", signed(&primary, "", "devices/lamp", -301)),
        ("lamp", signed(&primary, "", "other.test/devices/lamp", 60)),
        ("lamp", lamp_token(&primary).replace("lamp", "%6Camp")),
        ("open", signed(&primary, "", "devices/open", 60)),
        ("nobody", signed(&primary, "", "devices/nobody", 60)),
        ("off", signed(&off, "", "devices/off", 60)),
    ] {
        for rest in ["", "/batch"] {
            let path = format!("/api/v1/devices/{device}/telemetry{rest}");
            let body = if rest.is_empty() { "1" } else { r#"[{"body":1}]"# };
            let request = edge.anonymous("POST", &path).header("Authorization", &token);
            problems.push(send(json(request, body)).await.problem(401, "unauthenticated"));
        }
    }
    assert!(problems.iter().all(|problem| *problem == problems[0]), "{problems:?}");
    for token in [
        signed(&primary, "", "devices", 60),
        signed(&primary, "", "hub.test", 60),
        signed(&primary, "device", "devices/lamp", 60),
    ] {
        post(&edge, TELEMETRY, &token).await.problem(401, "unauthenticated");
    }
    let twice = edge.request("POST", "/devices/lamp/telemetry");
    let twice = send(twice.header("Authorization", lamp_token(&primary)).body("1")).await;
    twice.problem(401, "unauthenticated");
    assert_eq!(edge.get("/devices/lamp").await.json()["telemetry"]["last_seq"], 0);
}

/// Device-specific backend errors do not reveal that the device exists either.
#[actix_web::test]
async fn device_errors_do_not_reveal_existence() {
    let edge = test_server();
    let [key, _] = edge.create_with_keys("lamp").await;
    let unknown_device_token = signed(&key, "", "devices/nobody", 60);
    let unknown = post(&edge, "/api/v1/devices/nobody/telemetry", &unknown_device_token).await;
    let trouble = |refusal| {
        edge.fake
            .inject_fault(InjectedCallFault::Error(CallError::Refused(refusal)))
    };
    trouble(Refusal::Quarantined);
    let quarantined = post(&edge, TELEMETRY, &lamp_token(&key)).await;
    assert_eq!(
        quarantined.problem(401, "unauthenticated"),
        unknown.problem(401, "unauthenticated")
    );
    // The key may be valid, so the device must retry.
    trouble(Refusal::RootKeyUnavailable {
        root: "0badc0de".into(),
    });
    let out_of_reach = post(&edge, TELEMETRY, &lamp_token(&key)).await;
    out_of_reach.problem(503, "unavailable");
    assert!(!out_of_reach.text.contains("0badc0de"), "{}", out_of_reach.text);
}

/// The device is rejected before its messages are counted.
#[actix_web::test]
async fn disabled_device_consumes_no_quota() {
    let edge = test_server();
    let [key, _] = edge.create_with_keys("lamp").await;
    let disable = edge.send_json("PATCH", "/devices/lamp", r#"{"status":"disabled"}"#);
    disable.await.expect(200);
    edge.fake.commands.lock().unwrap().clear();
    post(&edge, BATCH, &lamp_token(&key))
        .await
        .problem(401, "unauthenticated");
    let asked = edge.fake.commands.lock().unwrap();
    assert!(matches!(asked[..], [Command::ReadCredentials]), "{asked:?}");
}

/// Unauthenticated HTTP requests must not consume the permits for opening MQTT sessions.
#[actix_web::test]
async fn authentication_uses_no_mqtt_permit() {
    let gates = ShardLimiters::new(SHARDS);
    let edge = test_server_with(|config| config.limiters = gates.clone());
    let [key, _] = edge.create_with_keys("lamp").await;
    for shard in 0..SHARDS {
        let opening = &gates.for_shard(ShardId(shard)).opening;
        opening.forget_permits(opening.available_permits());
    }
    post(&edge, TELEMETRY, &lamp_token(&key)).await.expect(201);
}

#[actix_web::test]
async fn authentication_counts_toward_request_timeout() {
    let edge = test_server();
    let [key, _] = edge.create_with_keys("lamp").await;
    let (deadline, late) = (Duration::from_secs(60), Duration::from_millis(100));
    edge.fake.inject_fault(InjectedCallFault::Delay(late));
    let path = format!("{TELEMETRY}?timeout_ms={}", deadline.as_millis());
    post(&edge, &path, &lamp_token(&key)).await.expect(201);
    let left = *edge.fake.last_timeout.lock().unwrap();
    assert!(left <= deadline - late, "{left:?} remained for the write");
}

#[actix_web::test]
async fn rotated_key_is_rejected() {
    let edge = test_server();
    let [primary, secondary] = edge.create_with_keys("lamp").await;
    post(&edge, TELEMETRY, &lamp_token(&primary)).await.expect(201);
    let rotate = edge.send_json("POST", "/devices/lamp/credentials/rotate", r#"{"key":"primary"}"#);
    rotate.await.expect(200);
    let rejected = post(&edge, TELEMETRY, &lamp_token(&primary)).await;
    rejected.problem(401, "unauthenticated");
    post(&edge, TELEMETRY, &lamp_token(&secondary)).await.expect(201);
}

#[actix_web::test]
async fn device_token_only_authorizes_own_telemetry() {
    let edge = hub();
    let [key, _] = edge.create_with_keys("lamp").await;
    edge.create("desk").await;
    let token = signed(&key, "", "hub.test/devices/lamp", 60);
    for device in ["desk", "nobody", "LAMP"] {
        for rest in ["", "/batch"] {
            let path = format!("/api/v1/devices/{device}/telemetry{rest}");
            let rejected = post(&edge, &path, &token).await.problem(403, "forbidden");
            assert_eq!(rejected["device"], "lamp");
        }
    }
    for (method, path, _) in API.iter().chain(AZURE) {
        let path = path
            .replace("{gateway}", "desk")
            .replace("{id}", "lamp")
            .replace("{section}", "reported")
            .replace("{id:[^/]+/modules/[^/]+}", "lamp/modules/m");
        // A device uploads only its own files.
        let path = path.replace("/lamp/files", "/desk/files");
        if method.as_str() == "POST" && [TELEMETRY, BATCH].contains(&path.as_str()) {
            continue;
        }
        let rejected = send(edge.anonymous(method.as_str(), &path).header("Authorization", &token)).await;
        // The Azure API uses 401 for all authorization failures.
        let status = if path.starts_with("/api/") { 403 } else { 401 };
        assert_eq!(rejected.status, status, "{method} {path}: {}", rejected.text);
    }
}

/// Only a definite authentication failure returns 401; other failures are retryable.
#[actix_web::test]
async fn unavailable_authentication_is_retryable() {
    let edge = test_server();
    let [key, _] = edge.create_with_keys("lamp").await;
    let token = lamp_token(&key);
    edge.fake
        .inject_fault(InjectedCallFault::Error(CallError::no_leader(ShardId(3))));
    post(&edge, TELEMETRY, &token).await.problem(503, "no-leader");
    edge.fake.inject_fault(InjectedCallFault::Hang);
    let silent = edge.anonymous("POST", &format!("{TELEMETRY}?timeout_ms=1000"));
    let silent = send(silent.header("Authorization", &token).body("1")).await;
    silent.problem(503, "unavailable");
    edge.fake.behind.store(true, Ordering::Relaxed);
    post(&edge, TELEMETRY, &token).await.problem(503, "not-ready");
    edge.fake.behind.store(false, Ordering::Relaxed);
    post(&edge, TELEMETRY, &token).await.expect(201);
}

/// Each tenant has a `lamp`. A host name or header selects the tenant but does not authenticate.
#[actix_web::test]
async fn device_authenticates_only_in_its_tenant() {
    let edge = test_server();
    let mut keys = Vec::new();
    for tenant in ["acme", "zeta"] {
        let body = json!({"name": tenant, "hosts": [format!("{tenant}.test")]}).to_string();
        edge.send_json("POST", "/tenants", &body).await.expect(201);
        let of = |path: &str| edge.request("PUT", path).header(TENANT_HEADER, tenant);
        send(json(of("/devices/lamp"), "{}")).await.expect(201);
        let response = send(json(of("/devices/lamp/credentials"), r#"{"type":"keys"}"#)).await;
        keys.push(response.expect(200).json()["primary_key"].as_str().unwrap().to_owned());
    }
    let acmes = |resource: &str| signed(&keys[0], "", resource, 60);
    for (resource, header, status) in [
        ("acme.test/devices/lamp", None, 201),
        ("devices/lamp", Some((TENANT_HEADER, "acme")), 201),
        ("devices/lamp", Some(("Host", "acme.test:8443")), 201),
        ("devices/lamp", None, 401),
        ("zeta.test/devices/lamp", None, 401),
        ("devices/lamp", Some((TENANT_HEADER, "zeta")), 401),
        ("devices/lamp", Some((TENANT_HEADER, "nobody")), 401),
        ("devices/lamp", Some(("Host", "zeta.test")), 401),
        ("acme.test/devices/lamp", Some(("Host", "zeta.test")), 401),
        ("acme.test/devices/lamp", Some((TENANT_HEADER, "zeta")), 403),
    ] {
        let request = edge
            .anonymous("POST", TELEMETRY)
            .header("Authorization", acmes(resource));
        let request = match header {
            Some((name, value)) => request.header(name, value),
            None => request,
        };
        let answer = send(request.body("1")).await;
        assert_eq!(answer.status, status, "{resource} {header:?}: {}", answer.text);
    }
    let disable = edge.send_json("PATCH", "/tenants/acme", r#"{"enabled":false}"#);
    disable.await.expect(200);
    let rejected = post(&edge, TELEMETRY, &acmes("acme.test/devices/lamp")).await;
    rejected.problem(401, "unauthenticated");
}
