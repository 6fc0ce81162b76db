//! Tests of API tokens: creation, listing, verification, revocation and role permissions.

use std::sync::atomic::Ordering;

use node_auth::access::permission::{AccessRole, Permission, Permissions};
use serde_json::json;

use super::{json, read, send, test_server, TestServer};
use crate::auth::AuthRequirement;
use crate::router::API;

impl TestServer {
    /// Creates a token using the operator token. Returns its id and the token.
    pub(super) async fn token(&self, role: &str, scopes: &[&str]) -> (String, String) {
        let body = json!({"name": "a test", "role": role, "scopes": scopes}).to_string();
        let created = self.send_json("POST", "/tokens", &body).await.expect(201).json();
        let text = |name: &str| created[name].as_str().unwrap().to_owned();
        (text("id"), text("token"))
    }

    pub(super) fn request_as(&self, token: &str, method: &str, path: &str) -> reqwest::RequestBuilder {
        self.anonymous(method, &format!("/api/v1{path}")).bearer_auth(token)
    }
}

#[actix_web::test]
async fn token_is_shown_once_and_valid_until_revoked() {
    let edge = test_server();
    let body = r#"{"name":"ci","role":"developer","scopes":["devices:read"],"ttl_secs":60}"#;
    let created = edge.send_json("POST", "/tokens", body).await.expect(201).json();
    assert_eq!(created["permissions"], json!(["devices:read"]));
    assert_eq!(
        (&created["created_by"], &created["state"]),
        (&json!("config"), &json!("valid"))
    );
    let (id, token) = (created["id"].as_str().unwrap(), created["token"].as_str().unwrap());
    assert!(token.starts_with(&format!("hft-{id}-")) && token.len() == 4 + 12 + 1 + 64);

    let listed = edge.get("/tokens").await.expect(200);
    let secret = token.rsplit('-').next().unwrap();
    assert!(!listed.text.contains(secret), "the secret must not be listed");
    assert_eq!(listed.json()["items"][0]["id"], id);
    let stored = format!("{:?}", edge.fake.access.borrow());
    assert!(!stored.contains(secret), "the secret must not be stored");

    edge.create("lamp").await;
    send(edge.request_as(token, "GET", "/devices/lamp")).await.expect(200);
    let near = format!(
        "{}{}",
        &token[..token.len() - 1],
        if token.ends_with('0') { '1' } else { '0' }
    );
    send(edge.request_as(&near, "GET", "/devices/lamp"))
        .await
        .problem(401, "unauthenticated");

    send(edge.request("DELETE", &format!("/tokens/{id}"))).await.expect(204);
    let revoked = send(edge.request_as(token, "GET", "/devices/lamp")).await;
    revoked.problem(401, "unauthenticated");
    send(edge.request("DELETE", &format!("/tokens/{id}")))
        .await
        .problem(404, "token-not-found");
}

/// The token may have been revoked while the node was offline.
#[actix_web::test]
async fn tokens_are_not_accepted_before_catch_up() {
    let edge = test_server();
    let (_, token) = edge.token("owner", &[]).await;
    edge.fake.behind.store(true, Ordering::Relaxed);
    send(edge.request_as(&token, "GET", "/cluster"))
        .await
        .problem(503, "not-ready");
    edge.get("/cluster").await.expect(200);
    edge.fake.behind.store(false, Ordering::Relaxed);
    send(edge.request_as(&token, "GET", "/cluster")).await.expect(200);
}

#[actix_web::test]
async fn lagging_node_returns_503_instead_of_401_or_404() {
    let edge = test_server();
    let (id, token) = edge.token("owner", &[]).await;
    send(edge.request("DELETE", &format!("/tokens/{id}"))).await.expect(204);
    send(edge.request_as(&token, "GET", "/devices")).await.expect(401);
    edge.fake.behind.store(true, Ordering::Relaxed);
    send(edge.request_as(&token, "GET", "/devices"))
        .await
        .problem(503, "not-ready");
    edge.get("/tenants/acme").await.problem(503, "not-ready");
}

/// Tries every route with every role. Access matches the route table, and a 403 names the missing permission.
#[actix_web::test]
async fn routes_enforce_role_permissions() {
    let edge = test_server();
    for role in AccessRole::ALL {
        let (id, token) = edge.token(role.name(), &[]).await;
        for (method, path, needs) in API {
            let AuthRequirement::Token(permission) = needs else {
                assert_eq!(*needs, AuthRequirement::AnyToken, "{method} {path} needs no token");
                continue;
            };
            let path = path
                .replace("{id}", "1")
                .replace("{section}", "tags")
                .replace("{receipt}", "0-1-1-1")
                .replace("{name}", "default");
            // The event stream never ends; its permission is tested below.
            if path == "/api/v1/events" {
                continue;
            }
            let answer = send(edge.anonymous(method.as_str(), &path).bearer_auth(&token)).await;
            if role.permissions().has(*permission) {
                assert!(
                    !matches!(answer.status, 401 | 405 | 500),
                    "{role:?} {method} {path}: {}",
                    answer.text
                );
                if answer.status == 403 {
                    answer.problem(403, "drills-not-allowed");
                }
            } else {
                let problem = answer.problem(403, "forbidden");
                assert_eq!(problem["permission"], permission.name(), "{method} {path}");
                assert_eq!(problem["token"], id.as_str());
            }
        }
    }
}

#[actix_web::test]
async fn a_token_that_cannot_read_the_feed_cannot_route_it() {
    let edge = test_server();
    let (_, writer) = edge.token("owner", &["messages:write"]).await;
    let route = r#"{"feed":"telemetry","to":"pager"}"#;
    let rejected = send(json(edge.request_as(&writer, "PUT", "/routes/all"), route)).await;
    assert_eq!(rejected.problem(403, "forbidden")["permission"], "devices:read");
}

#[actix_web::test]
async fn the_viewer_role_is_stored_as_auditor() {
    let edge = test_server();
    let (_, viewer) = edge.token("viewer", &[]).await;
    assert_eq!(edge.get("/tokens").await.json()["items"][0]["role"], "auditor");
    send(edge.request_as(&viewer, "GET", "/devices")).await.expect(200);
    send(edge.request_as(&viewer, "DELETE", "/devices/d"))
        .await
        .problem(403, "forbidden");
}

#[actix_web::test]
async fn scopes_restrict_and_prevent_escalation() {
    let edge = test_server();
    let (_, reader) = edge.token("owner", &["devices:read", "tokens:write"]).await;
    send(edge.request_as(&reader, "GET", "/devices")).await.expect(200);
    send(edge.request_as(&reader, "GET", "/cluster"))
        .await
        .problem(403, "forbidden");
    let wider = r#"{"name":"x","role":"auditor"}"#;
    let rejected = send(json(edge.request_as(&reader, "POST", "/tokens"), wider)).await;
    assert_eq!(rejected.problem(403, "forbidden")["permission"], "cluster:read");
    let same = r#"{"name":"x","role":"auditor","scopes":["devices:read"]}"#;
    let created = send(json(edge.request_as(&reader, "POST", "/tokens"), same))
        .await
        .expect(201)
        .json();
    let creator_id = reader.split('-').nth(1).unwrap();
    assert_eq!(created["created_by"], creator_id);
    let (_, operator) = edge.token("operator", &[]).await;
    send(json(edge.request_as(&operator, "POST", "/tokens"), same))
        .await
        .problem(403, "forbidden");
}

/// Like a released version, the fake backend stores no origins.
#[actix_web::test]
async fn revoking_a_person_names_tokens_of_unknown_origin() {
    let edge = test_server();
    let (id, creator) = edge.token("owner", &[]).await;
    let old = r#"{"name":"old","role":"owner"}"#;
    send(json(edge.request_as(&creator, "POST", "/tokens"), old))
        .await
        .expect(201);
    let revoke = async || {
        edge.send_json("POST", "/tokens/revoke", r#"{"subject":"old"}"#)
            .await
            .expect(200)
            .json()
    };
    assert_eq!(revoke().await["unattributed"], json!([]));
    send(edge.request("DELETE", &format!("/tokens/{id}"))).await.expect(204);
    let result = revoke().await;
    assert_eq!(result["unattributed"][0]["name"], "old");
    assert_eq!(result["revoked"], json!([]));
}

#[actix_web::test]
async fn invalid_token_request_names_the_field() {
    let edge = test_server();
    for (body, field) in [
        (r#"{"name":"","role":"owner"}"#, "name"),
        (r#"{"name":" x","role":"owner"}"#, "name"),
        ("{\"name\":\"x\\ny\",\"role\":\"owner\"}", "name"),
        (r#"{"name":"x","role":"emperor"}"#, "role"),
        (r#"{"name":"x","role":"owner","scopes":["all"]}"#, "scopes"),
        (r#"{"name":"x","role":"auditor","scopes":["devices:write"]}"#, "scopes"),
        (r#"{"name":"x","role":"owner","ttl_secs":59}"#, "ttl_secs"),
        (r#"{"name":"x","role":"owner","ttl_secs":31622401}"#, "ttl_secs"),
        (
            r#"{"name":"x","role":"owner","ttl_secs":18446744073709551615}"#,
            "ttl_secs",
        ),
    ] {
        let answer = edge.send_json("POST", "/tokens", body).await;
        assert_eq!(answer.problem(400, "invalid-body")["field"], field, "{body}");
    }
    let list = edge
        .send_json("POST", "/tokens", r#"{"name":"x","role":"owner","tenant":2}"#)
        .await;
    list.problem(400, "unknown-field");
    assert_eq!(edge.get("/tokens").await.json()["items"], json!([]));
}

/// An event stream ends when its token is revoked.
#[actix_web::test]
async fn live_events_end_when_their_token_is_revoked() {
    let edge = test_server();
    let (id, token) = edge.token("developer", &["devices:read"]).await;
    let feed = edge.request_as(&token, "GET", "/events").send().await.unwrap();
    assert_eq!(feed.status(), 200);
    send(edge.request("DELETE", &format!("/tokens/{id}"))).await.expect(204);
    // The stream ends because the token was revoked.
    assert!(read(feed).await.text.starts_with("retry:"));
    let (_, writer) = edge.token("developer", &["devices:write"]).await;
    send(edge.request_as(&writer, "GET", "/events"))
        .await
        .problem(403, "forbidden");
}

#[test]
fn every_permission_is_needed_somewhere() {
    let needed: Vec<Permission> = API
        .iter()
        .chain(crate::router::OPEN)
        .filter_map(|(_, _, needs)| match needs {
            AuthRequirement::Token(permission) | AuthRequirement::TokenIfRemote(permission) => Some(*permission),
            AuthRequirement::Nothing | AuthRequirement::AnyTokenIfRemote | AuthRequirement::AnyToken => None,
        })
        .collect();
    let all = Permissions::of(Permission::ALL);
    assert_eq!(all.without(Permissions::of(&needed)).names(), [""; 0]);
}
