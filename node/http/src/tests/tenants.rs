//! Tests of tenant administration and of isolation between tenant tokens.

use node_api::TENANT_HEADER;
use node_auth::access::permission::AccessRole;
use serde_json::json;

use super::{json, read, send, test_server, TestServer};
use crate::auth::AuthRequirement;
use crate::router::API;

impl TestServer {
    pub(super) async fn tenant(&self, name: &str) {
        let body = json!({ "name": name }).to_string();
        self.send_json("POST", "/tenants", &body).await.expect(201);
    }

    /// Creates a token restricted to this tenant.
    pub(super) async fn tenant_token(&self, tenant: &str, role: &str) -> String {
        let body = json!({"name": "a test", "role": role}).to_string();
        let request = self.request("POST", "/tokens").header(TENANT_HEADER, tenant);
        let created = send(json(request, &body)).await.expect(201).json();
        assert_eq!(created["tenant"], tenant);
        created["token"].as_str().unwrap().to_owned()
    }
}

#[actix_web::test]
async fn quotas_are_set_and_cleared_individually() {
    let edge = test_server();
    let body = r#"{"name":"acme","quota":{"devices":5,"messages_per_sec":100}}"#;
    let created = edge.send_json("POST", "/tenants", body).await.expect(201).json();
    let quota = |devices: Option<u64>, connections: Option<u64>, rate: Option<u64>| json!({"devices": devices, "connections": connections, "messages_per_sec": rate});
    assert_eq!(created["quota"], quota(Some(5), None, Some(100)));
    assert_eq!(
        created["use"],
        json!({"devices": 0, "connections": 0, "messages_per_sec": 0.0})
    );
    let patch = async |body: &str| edge.send_json("PATCH", "/tenants/acme", body).await;
    let changed = patch(r#"{"quota":{"devices":null,"connections":7}}"#)
        .await
        .expect(200)
        .json();
    assert_eq!(changed["quota"], quota(None, Some(7), Some(100)));
    let unchanged = patch(r#"{"enabled":true}"#).await.expect(200).json();
    assert_eq!(unchanged["quota"], changed["quota"]);
    for bad in [r#"{"quota":{"devices":0}}"#, r#"{"quota":{"connections":1000000001}}"#] {
        patch(bad).await.expect(400);
    }
    patch(r#"{"quota":{"disk":1}}"#).await.problem(400, "unknown-field");
}

#[actix_web::test]
async fn tenants_are_created_listed_and_updated() {
    let edge = test_server();
    let body = r#"{"name":"acme","hosts":["Acme.Test"],"id_scope":"0neACME"}"#;
    let created = edge.send_json("POST", "/tenants", body).await.expect(201);
    assert_eq!(created.header("location"), Some("/api/v1/tenants/acme"));
    let etag = created.header("etag").unwrap().to_owned();
    let created = created.json();
    assert_eq!(
        (&created["hosts"], &created["enabled"]),
        (&json!(["acme.test"]), &json!(true))
    );
    let listed = edge.get("/tenants").await.expect(200).json();
    let names: Vec<&str> = listed["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|t| t["name"].as_str().unwrap())
        .collect();
    assert_eq!(names, ["acme", "default"]);

    let patch = |body: &str, etag: &str| json(edge.request("PATCH", "/tenants/acme").header("If-Match", etag), body);
    let off = send(patch(r#"{"enabled":false,"id_scope":null}"#, &etag))
        .await
        .expect(200)
        .json();
    assert_eq!((&off["enabled"], &off["id_scope"]), (&json!(false), &json!(null)));
    assert_eq!(off["hosts"], json!(["acme.test"]), "omitted fields are unchanged");
    send(patch("{}", &etag)).await.problem(412, "precondition-failed");

    let create = |body: &'static str| edge.send_json("POST", "/tenants", body);
    create(r#"{"name":"acme"}"#).await.problem(409, "cluster-conflict");
    create(r#"{"name":"zeta","hosts":["acme.test"]}"#)
        .await
        .problem(409, "cluster-conflict");
    create(r#"{"name":"No Name"}"#).await.problem(400, "invalid-body");
    create(r#"{"name":"zeta","id_scope":"0neZETA"}"#)
        .await
        .problem(400, "invalid-body");
    edge.get("/tenants/zeta").await.problem(404, "tenant-not-found");
    edge.send_json("PATCH", "/tenants/zeta", "{}")
        .await
        .problem(404, "tenant-not-found");
}

/// Devices with the same id in different tenants are independent and isolated.
#[actix_web::test]
async fn tenant_token_accesses_only_own_devices() {
    let edge = test_server();
    edge.tenant("acme").await;
    edge.tenant("zeta").await;
    let (acme, zeta) = (
        edge.tenant_token("acme", "owner").await,
        edge.tenant_token("zeta", "owner").await,
    );
    let create = |token: &str, id: &str| json(edge.request_as(token, "PUT", &format!("/devices/{id}")), "{}");
    send(create(&acme, "lamp")).await.expect(201);
    send(create(&zeta, "lamp")).await.expect(201);
    send(create(&zeta, "zetas-own")).await.expect(201);
    let patch = r#"{"secret":"zeta-knows"}"#;
    let request = edge.request_as(&zeta, "PATCH", "/devices/lamp/twin/tags");
    send(json(request, patch)).await.expect(200);

    let twin = send(edge.request_as(&acme, "GET", "/devices/lamp/twin"))
        .await
        .expect(200);
    assert!(!twin.text.contains("zeta-knows"));
    let list = send(edge.request_as(&acme, "GET", "/devices")).await.expect(200);
    assert!(
        list.text.contains("lamp") && !list.text.contains("zetas-own"),
        "{}",
        list.text
    );
    // Another tenant's device is indistinguishable from a nonexistent one.
    let others = send(edge.request_as(&acme, "GET", "/devices/zetas-own")).await;
    let missing = send(edge.request_as(&acme, "GET", "/devices/nobodys-at-all")).await;
    assert_eq!((others.status, missing.status), (404, 404));
    assert_eq!(
        others.text.replace("zetas-own", "X"),
        missing.text.replace("nobodys-at-all", "X")
    );
    send(edge.request_as(&acme, "DELETE", "/devices/lamp"))
        .await
        .expect(204);
    send(edge.request_as(&zeta, "GET", "/devices/lamp")).await.expect(200);
    // A cursor is valid only in the tenant that received it.
    send(create(&acme, "a")).await.expect(201);
    send(create(&acme, "b")).await.expect(201);
    let page = send(edge.request_as(&acme, "GET", "/devices?limit=1"))
        .await
        .expect(200)
        .json();
    let path = format!("/devices?limit=1&cursor={}", page["next"].as_str().unwrap());
    send(edge.request_as(&zeta, "GET", &path))
        .await
        .problem(400, "bad-cursor");
    // A cluster-wide token selects the tenant by header; without it, the default tenant is used.
    let named = |name: &str| edge.request("GET", "/devices/zetas-own").header(TENANT_HEADER, name);
    send(named("zeta")).await.expect(200);
    send(named("acme")).await.problem(404, "device-not-found");
    send(named("default")).await.problem(404, "device-not-found");
    edge.get("/devices/zetas-own").await.problem(404, "device-not-found");
    send(named("nobody")).await.problem(404, "tenant-not-found");
    send(named("zeta").header(TENANT_HEADER, "acme"))
        .await
        .problem(400, "bad-header");
}

#[actix_web::test]
async fn tenant_token_cannot_select_or_discover_other_tenants() {
    let edge = test_server();
    edge.tenant("acme").await;
    edge.tenant("zeta").await;
    let acme = edge.tenant_token("acme", "owner").await;
    let named = |name: &str| edge.request_as(&acme, "GET", "/devices").header(TENANT_HEADER, name);
    send(named("acme")).await.expect(200);
    let other = send(named("zeta")).await;
    other.problem(403, "forbidden");
    assert_eq!(other.text, send(named("nobody")).await.text);
    send(edge.request_as(&acme, "GET", "/tenants"))
        .await
        .problem(403, "forbidden");
}

/// Regardless of its role, a tenant token cannot access cluster-wide resources.
#[actix_web::test]
async fn tenant_token_cannot_access_cluster_resources() {
    let edge = test_server();
    edge.tenant("acme").await;
    for role in AccessRole::ALL {
        let token = edge.tenant_token("acme", role.name()).await;
        for (method, path, needs) in API {
            let AuthRequirement::Token(permission) = needs else {
                continue;
            };
            if permission.is_tenant_scoped() {
                continue;
            }
            let path = path.replace("{id}", "1").replace("{name}", "acme");
            let answer = send(edge.anonymous(method.as_str(), &path).bearer_auth(&token)).await;
            answer.problem(403, "forbidden");
        }
    }
    let body = r#"{"name":"x","role":"owner","scopes":["cluster:read"]}"#;
    let request = edge.request("POST", "/tokens").header(TENANT_HEADER, "acme");
    assert_eq!(
        send(json(request, body)).await.problem(400, "invalid-body")["field"],
        "scopes"
    );
}

#[actix_web::test]
async fn token_management_is_scoped_to_tenant() {
    let edge = test_server();
    edge.tenant("acme").await;
    edge.tenant("zeta").await;
    let (acme, zeta) = (
        edge.tenant_token("acme", "owner").await,
        edge.tenant_token("zeta", "owner").await,
    );
    let id = |token: &str| token.split('-').nth(1).unwrap().to_owned();
    let created = send(json(
        edge.request_as(&acme, "POST", "/tokens"),
        r#"{"name":"x","role":"owner"}"#,
    ))
    .await;
    let created = created.expect(201).json();
    assert_eq!(
        created["tenant"], "acme",
        "a tenant token creates tokens of the same tenant"
    );
    let listed = send(edge.request_as(&acme, "GET", "/tokens")).await.expect(200);
    assert!(listed.text.contains(&id(&acme)) && !listed.text.contains(&id(&zeta)));
    assert_eq!(edge.get("/tokens").await.json()["items"].as_array().unwrap().len(), 3);
    let others = send(edge.request_as(&acme, "DELETE", &format!("/tokens/{}", id(&zeta)))).await;
    others.problem(404, "token-not-found");
    send(edge.request_as(&zeta, "GET", "/devices")).await.expect(200);
    send(edge.request("DELETE", &format!("/tokens/{}", id(&zeta))))
        .await
        .expect(204);
}

#[actix_web::test]
async fn disabling_tenant_rejects_tokens_and_ends_streams() {
    let edge = test_server();
    edge.tenant("acme").await;
    let acme = edge.tenant_token("acme", "developer").await;
    let feed = edge.request_as(&acme, "GET", "/events").send().await.unwrap();
    assert_eq!(feed.status(), 200);
    edge.send_json("PATCH", "/tenants/acme", r#"{"enabled":false}"#)
        .await
        .expect(200);
    // The stream ends because the tenant was disabled.
    assert!(read(feed).await.text.starts_with("retry:"));
    send(edge.request_as(&acme, "GET", "/devices"))
        .await
        .problem(403, "forbidden");
    // Cluster operators can still access the tenant.
    send(edge.request("GET", "/devices").header(TENANT_HEADER, "acme"))
        .await
        .expect(200);
    edge.send_json("PATCH", "/tenants/acme", r#"{"enabled":true}"#)
        .await
        .expect(200);
    send(edge.request_as(&acme, "GET", "/devices")).await.expect(200);
}
