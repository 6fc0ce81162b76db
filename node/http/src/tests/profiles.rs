//! Tests of profiles, and of the profile of a device.

use std::sync::atomic::Ordering;

use serde_json::{json, Value};

use super::{json as as_json, send, test_server, TestServer};

const SOURCE: &str = "[[publish]]\ntopic = \"tele/{base}/{stream...}\"\nto = \"telemetry\"\n";

fn body(source: &str) -> String {
    json!({ "source": source }).to_string()
}

async fn profile_of(server: &TestServer, device: &str) -> Value {
    server.get(&format!("/devices/{device}")).await.expect(200).json()["profile"].take()
}

#[actix_web::test]
async fn an_invalid_profile_names_its_line_and_key() {
    let server = test_server();
    let invalid = SOURCE.replace("telemetry", "telemtry");
    let test = json!({"source": invalid, "topic": "a"}).to_string();
    for (method, path, body) in [
        ("PUT", "/profiles/plug", body(&invalid)),
        ("POST", "/profile-tests", test),
    ] {
        let problem = server.send_json(method, path, &body).await.problem(400, "invalid-body");
        assert_eq!((&problem["line"], &problem["key"]), (&json!(3), &json!("publish.to")));
    }
    server.get("/profiles/plug").await.problem(404, "profile-not-found");
}

#[actix_web::test]
async fn built_in_profiles_are_read_only() {
    let server = test_server();
    for name in node_profiles::BUILT_IN_NAMES {
        let path = format!("/profiles/{name}");
        server.send_json("PUT", &path, &body(SOURCE)).await.expect(400);
        let forced = format!("{path}?force=true");
        server.send_json("DELETE", &forced, "").await.expect(400);
        assert_eq!(server.get(&path).await.expect(200).json()["built_in"], true);
    }
}

#[actix_web::test]
async fn only_null_removes_the_profile_of_a_device() {
    let server = test_server();
    for (method, body, status, expected) in [
        ("PUT", r#"{"profile":"generic"}"#, 201, Some("generic")),
        ("PUT", r#"{"status":"disabled","gateway":null}"#, 200, Some("generic")),
        ("PUT", "", 200, Some("generic")),
        ("PATCH", r#"{"profile":"Tasmota"}"#, 400, Some("generic")),
        ("PUT", r#"{"profile":""}"#, 400, Some("generic")),
        ("PATCH", r#"{"profile":"tasmota"}"#, 200, Some("tasmota")),
        ("PATCH", r#"{"profile":null}"#, 200, None),
    ] {
        server.send_json(method, "/devices/a", body).await.expect(status);
        assert_eq!(profile_of(&server, "a").await, json!(expected), "{method} {body}");
    }
    server.fake.upgrading.store(true, Ordering::Relaxed);
    let refused = server
        .send_json("PATCH", "/devices/a", r#"{"profile":"generic"}"#)
        .await;
    assert!(refused.expect(409).text.contains("upgrade --finish"));
    let refused = server.get("/devices?where=profile%3D%27generic%27").await;
    assert!(refused.expect(409).text.contains("profile and component"));
}

#[actix_web::test]
async fn a_message_that_the_profile_cannot_render_is_refused() {
    let server = test_server();
    let device = r#"{"profile":"tasmota"}"#;
    server.send_json("PUT", "/devices/a", device).await.expect(201);
    for (properties, status, text) in [
        (json!({}), 400, "needs --name"),
        (json!({"hf-name": "#"}), 400, "cannot take this name"),
        (json!({"hf-name": "POWER"}), 201, "queued"),
    ] {
        let message = json!({"payload": 1, "properties": properties}).to_string();
        let response = server.send_json("POST", "/devices/a/messages", &message).await;
        assert!(response.expect(status).text.contains(text), "{message}");
    }
}

#[actix_web::test]
async fn a_message_for_the_child_of_a_webhook_gets_a_warning() {
    let server = test_server();
    for (profile, is_warned) in [("ttn", true), ("zigbee2mqtt", false), ("sparkplug", false)] {
        let (gateway, child) = (format!("/devices/{profile}"), format!("/devices/{profile}-child"));
        for (path, body) in [
            (&gateway, json!({"profile": profile})),
            (&child, json!({"gateway": profile})),
        ] {
            server.send_json("PUT", path, &body.to_string()).await.expect(201);
        }
        let response = server
            .send_json("POST", &format!("{child}/messages"), r#"{"payload":1}"#)
            .await;
        assert_eq!(
            response.expect(201).headers.contains_key("holdfast-warning"),
            is_warned,
            "{profile}"
        );
    }
}

#[actix_web::test]
async fn a_profile_that_devices_have_is_deleted_only_by_force() {
    let server = test_server();
    for name in ["plug", "unused"] {
        let path = format!("/profiles/{name}");
        server.send_json("PUT", &path, &body(SOURCE)).await.expect(200);
    }
    let created = server.send_json("PUT", "/devices/a", r#"{"profile":"plug"}"#).await;
    created.expect(201);
    server.send_json("DELETE", "/profiles/unused", "").await.expect(204);
    let refused = server.send_json("DELETE", "/profiles/plug", "").await;
    assert_eq!(refused.problem(409, "profile-in-use")["devices"], 1);
    let forced = server.send_json("DELETE", "/profiles/plug?force=true", "").await;
    forced.expect(204);
}

#[actix_web::test]
async fn a_profile_is_confined_to_its_tenant_and_needs_a_writer() {
    let server = test_server();
    server.tenant("acme").await;
    server
        .send_json("PUT", "/profiles/plug", &body(SOURCE))
        .await
        .expect(200);
    let test = r#"{"profile":"plug","topic":"tele/a/b"}"#;
    let own = server.send_json("POST", "/profile-tests", test).await;
    assert_eq!(own.expect(200).json()["stream"], "b");
    let owner = server.tenant_token("acme", "owner").await;
    let viewer = server.tenant_token("acme", "viewer").await;
    let source = body(SOURCE);
    for (token, method, path, body, status) in [
        (&owner, "GET", "/profiles/plug", "", 404),
        (&owner, "DELETE", "/profiles/plug", "", 404),
        (&owner, "POST", "/profile-tests", test, 404),
        (&owner, "PUT", "/devices/a", r#"{"profile":"plug"}"#, 400),
        (&viewer, "PUT", "/profiles/plug", source.as_str(), 403),
        (&viewer, "GET", "/profiles", "", 200),
    ] {
        let response = send(as_json(server.request_as(token, method, path), body)).await;
        assert!(!response.expect(status).text.contains(r#""name":"plug""#));
    }
}

#[actix_web::test]
async fn an_import_sets_profiles_and_an_export_has_them() {
    let server = test_server();
    server.create("a").await;
    let devices = json!([
        {"id": "a", "profile": "tasmota"}, {"id": "b", "profile": "generic"}, {"id": "c", "profile": "missing"},
    ]);
    for (dry_run, profile) in [(true, Value::Null), (false, json!("tasmota"))] {
        let body = json!({"if_exists": "update", "dry_run": dry_run, "devices": devices}).to_string();
        let response = server.send_json("POST", "/device-imports", &body).await;
        let results = response.expect(200).json()["results"].take();
        let results = [0, 1, 2].map(|at| results[at]["result"].clone());
        assert_eq!(results, ["updated", "created", "failed"]);
        assert_eq!(profile_of(&server, "a").await, profile);
    }
    let exported = server.get("/device-exports").await.expect(200).json();
    assert_eq!(exported["items"][1]["profile"], "generic");
}
