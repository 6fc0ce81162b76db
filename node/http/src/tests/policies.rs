//! Tests of shared access policies: creation, key access, rotation, deletion and signed requests.

use base64::Engine as _;
use node_auth::identity::HubHosts;
use node_base::clock::now;
use serde_json::{json, Value};

use super::{json, send, test_server, test_server_with, TestResponse, TestServer};

/// A test server whose hub host name is `hub.test`.
pub(super) fn hub() -> TestServer {
    test_server_with(|config| {
        config.hub = HubHosts {
            edge_tenant: None,
            hosts: vec!["hub.test".into()],
            is_open: false,
        };
    })
}

fn decoded(key: &str) -> actors::device::SecretKey {
    actors::device::SecretKey(base64::engine::general_purpose::STANDARD.decode(key).unwrap())
}

/// Signs a token as the SDKs do, for `resource` and valid for `secs` seconds.
pub(super) fn signed(key: &str, policy: &str, resource: &str, secs: i64) -> String {
    let end = now().0 as i64 / 1_000 + secs;
    let resource = resource.replace('/', "%2F").replace(':', "%3A");
    let signature = decoded(key).sign(format!("{resource}\n{end}").as_bytes());
    let signature = base64::engine::general_purpose::STANDARD.encode(signature);
    let signature = signature.replace('+', "%2B").replace('=', "%3D");
    format!("SharedAccessSignature sr={resource}&sig={signature}&se={end}&skn={policy}")
}

impl TestServer {
    /// Creates a policy in the default tenant and returns it with its keys.
    pub(super) async fn policy(&self, name: &str, body: &str) -> Value {
        let created = self.send_json("PUT", &format!("/policies/{name}"), body).await;
        created.expect(201).json()
    }

    /// Sends a request signed with the policy's primary key for the entire hub.
    pub(super) async fn send_signed(&self, policy: &Value, method: &str, path: &str, body: &str) -> TestResponse {
        let key = policy["primary_key"].as_str().unwrap();
        let token = signed(key, policy["name"].as_str().unwrap(), "hub.test", 600);
        send(json(self.anonymous(method, path).header("Authorization", token), body)).await
    }
}

#[actix_web::test]
async fn keys_are_returned_only_on_create_and_on_request() {
    let edge = hub();
    let created = edge.policy("service", "").await;
    assert_eq!(created["rights"], json!(["ServiceConnect"]));
    let key = created["primary_key"].as_str().unwrap().to_owned();
    assert_eq!(
        created["connection_string"],
        format!("HostName=hub.test;SharedAccessKeyName=service;SharedAccessKey={key}")
    );
    assert_eq!(
        created["event_hub_connection_string"],
        format!("Endpoint=sb://hub.test/;SharedAccessKeyName=service;SharedAccessKey={key};EntityPath=telemetry")
    );
    for path in ["/policies", "/policies/service"] {
        let response = edge.get(path).await.expect(200);
        assert!(
            response.text.contains("ServiceConnect") && !response.text.contains(&key),
            "{path}"
        );
    }
    let shown = edge.get("/policies/service/keys").await.expect(200);
    assert_eq!(shown.json()["primary_key"], key);
    assert_eq!(shown.header("cache-control"), Some("no-store"));
    edge.send_json("PUT", "/policies/service", "")
        .await
        .problem(409, "cluster-conflict");
    let renewed = edge
        .send_json("POST", "/policies/service/rotate", r#"{"key":"secondary"}"#)
        .await;
    let renewed = renewed.expect(200).json();
    assert_eq!(renewed["primary_key"], key);
    assert_ne!(renewed["secondary_key"], created["secondary_key"]);
    send(edge.request("DELETE", "/policies/service")).await.expect(204);
    for path in ["/policies/service", "/policies/service/keys"] {
        edge.get(path).await.problem(404, "policy-not-found");
    }
}

/// Keys of a migrated hub can be imported, and invalid policies are rejected.
#[actix_web::test]
async fn policy_imports_keys_and_validates_rights() {
    let edge = hub();
    let key = "bW92ZWQtaGVyZS1mcm9tLWFub3RoZXItaHVi";
    let body = json!({"rights": ["RegistryWrite", "ServiceConnect", "RegistryReadWrite"], "primary_key": key});
    let created = edge.policy("tools", &body.to_string()).await;
    assert_eq!(created["primary_key"], key);
    assert_eq!(created["rights"], json!(["RegistryReadWrite", "ServiceConnect"]));
    for (name, body) in [
        ("other", "{}"),
        ("service", r#"{"rights":["Everything"]}"#),
        ("service", r#"{"primary_key":"short"}"#),
        ("service", r#"{"right":"ServiceConnect"}"#),
    ] {
        let rejected = edge.send_json("PUT", &format!("/policies/{name}"), body).await;
        assert_eq!(rejected.status, 400, "{name} {body}: {}", rejected.text);
    }
    // A closed hub without host names has no connection string.
    let created = super::test_server().policy("service", "").await;
    assert_eq!(created["connection_string"], Value::Null);
}

#[actix_web::test]
async fn policy_cannot_exceed_caller_permissions() {
    let edge = hub();
    edge.policy("iothubowner", "").await;
    let (_, token_admin) = edge
        .token("owner", &["tokens:write", "tokens:read", "devices:read"])
        .await;
    for (method, path, body) in [
        ("PUT", "/policies/service", ""),
        ("PUT", "/policies/device", ""),
        ("GET", "/policies/iothubowner/keys", ""),
        ("POST", "/policies/iothubowner/rotate", r#"{"key":"primary"}"#),
    ] {
        let rejected = send(json(edge.request_as(&token_admin, method, path), body)).await;
        rejected.problem(403, "forbidden");
    }
    send(edge.request_as(&token_admin, "PUT", "/policies/registryRead"))
        .await
        .expect(201);
    for role in ["operator", "developer", "auditor"] {
        let (_, token) = edge.token(role, &[]).await;
        let rejected = send(edge.request_as(&token, "GET", "/policies/iothubowner/keys")).await;
        rejected.problem(403, "forbidden");
    }
}

/// All invalid signatures are rejected in the same way.
#[actix_web::test]
async fn signature_requires_policy_key_and_matching_resource() {
    let edge = hub();
    edge.create("lamp").await;
    let policy = edge.policy("service", "").await;
    let other = edge.policy("registryRead", "").await;
    let key = |policy: &Value, name: &str| policy[name].as_str().unwrap().to_owned();
    let (primary, secondary) = (key(&policy, "primary_key"), key(&policy, "secondary_key"));
    let get = |token: String| {
        send(
            edge.anonymous("GET", "/api/v1/devices/lamp")
                .header("Authorization", token),
        )
    };
    for right in [
        signed(&primary, "service", "hub.test", 60),
        signed(&secondary, "service", "HUB.test:8443", 60),
        signed(&primary, "service", "hub.test/api/v1/devices", 60),
        signed(&primary, "service", "hub.test/api/v1/devices/lamp", 60),
        signed(&key(&other, "primary_key"), "registryRead", "hub.test", 60),
    ] {
        get(right.clone()).await.expect(200);
    }
    for wrong in [
        signed(&primary, "registryRead", "hub.test", 60),
        signed(&primary, "nobody", "hub.test", 60),
        signed(&primary, "", "hub.test", 60),
        signed(&primary, "service", "other.test", 60),
        signed(&primary, "service", "", 60),
        signed(&primary, "service", "hub.test/devices", 60),
        signed(&primary, "service", "hub.test/api/v1/devices/desk", 60),
        signed(&primary, "service", "hub.test", -301),
        signed(&primary, "service", "hub.test", 60).replace("hub.test", "HUB.test"),
        "SharedAccessSignature sr=hub.test".into(),
    ] {
        let rejected = get(wrong.clone()).await;
        assert_eq!(rejected.status, 401, "{wrong}: {}", rejected.text);
    }
    let renew = edge
        .send_json("POST", "/policies/service/rotate", r#"{"key":"primary"}"#)
        .await;
    renew.expect(200);
    get(signed(&primary, "service", "hub.test", 60))
        .await
        .problem(401, "unauthenticated");
    get(signed(&secondary, "service", "hub.test", 60)).await.expect(200);
}

/// A policy's rights apply equally on all paths, and no policy can grant access.
#[actix_web::test]
async fn rights_grant_only_their_permissions() {
    let edge = hub();
    edge.create("lamp").await;
    let names = ["registryRead", "registryReadWrite", "service", "device"];
    let rows = [
        ("GET", "/devices/lamp", "", [true, true, true, false]),
        ("GET", "/api/v1/devices/lamp", "", [true, true, true, false]),
        ("PATCH", "/twins/lamp", "{}", [false, false, true, false]),
        ("PATCH", "/api/v1/devices/lamp", "{}", [false, true, false, false]),
        ("PUT", "/devices/lamp", "{}", [false, true, false, false]),
        (
            "GET",
            "/api/v1/devices/lamp/credentials",
            "",
            [false, true, false, false],
        ),
        ("DELETE", "/devices/lamp/commands", "", [false, false, true, false]),
        ("GET", "/api/v1/policies", "", [false; 4]),
        ("GET", "/api/v1/policies/service/keys", "", [false; 4]),
        ("GET", "/api/v1/tokens", "", [false; 4]),
        ("GET", "/api/v1/cluster", "", [false; 4]),
        ("GET", "/api/v1/audit", "", [false; 4]),
    ];
    for (at, name) in names.into_iter().enumerate() {
        let policy = edge.policy(name, "").await;
        for (method, path, body, allowed) in &rows {
            let answer = edge.send_signed(&policy, method, path, body).await;
            let rejected = matches!(answer.status, 401 | 403);
            assert_eq!(
                rejected, !allowed[at],
                "{name} {method} {path}: {} {}",
                answer.status, answer.text
            );
        }
    }
}

/// A policy is valid only for its tenant, regardless of host, header or name.
#[actix_web::test]
async fn policy_is_scoped_to_its_tenant() {
    let edge = test_server();
    for name in ["acme", "zeta"] {
        let body = json!({"name": name, "hosts": [format!("{name}.test")]}).to_string();
        edge.send_json("POST", "/tenants", &body).await.expect(201);
    }
    let of =
        |tenant: &'static str, method: &str, path: &str| edge.request(method, path).header("Holdfast-Tenant", tenant);
    for tenant in ["acme", "zeta"] {
        let lamp = send(json(of(tenant, "PUT", "/devices/lamp"), "{}")).await;
        lamp.expect(201);
        let tags = json!({"of": tenant}).to_string();
        send(json(of(tenant, "PUT", "/devices/lamp/twin/tags"), &tags))
            .await
            .expect(200);
    }
    let policy = send(of("acme", "PUT", "/policies/service")).await.expect(201).json();
    assert!(policy["connection_string"]
        .as_str()
        .unwrap()
        .starts_with("HostName=acme.test;"));
    send(of("zeta", "PUT", "/policies/service")).await.expect(201);
    let key = policy["primary_key"].as_str().unwrap();
    let get = |host: &str| {
        edge.anonymous("GET", "/twins/lamp")
            .header("Authorization", signed(key, "service", host, 60))
    };
    let response = send(get("acme.test")).await.expect(200).json();
    assert_eq!(response["tags"], json!({"of": "acme"}));
    for host in ["zeta.test", "hub.test", "acme.test.zeta.test"] {
        assert_eq!(send(get(host)).await.status, 401, "{host}");
    }
    assert_eq!(
        send(get("acme.test").header("Holdfast-Tenant", "zeta")).await.status,
        401
    );
    let disable = json(edge.request("PATCH", "/tenants/acme"), r#"{"enabled":false}"#);
    send(disable).await.expect(200);
    assert_eq!(send(get("acme.test")).await.status, 401);
}
