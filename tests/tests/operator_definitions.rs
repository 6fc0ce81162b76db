//! Tests conditional writes on every kind of definition that has endpoints of its own.
#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // tests run in real time

use std::fs;
use std::net::TcpListener;

use holdfast_tests::clients::dev::DevCluster;

const JSON: (&str, &str) = ("Content-Type", "application/json");
const MODEL: &str = r#"{"@context":"dtmi:dtdl:context;3","@id":"dtmi:test:A;1","@type":"Interface"}"#;

#[test]
fn every_definition_honours_preconditions() {
    let cluster = DevCluster::up(1);
    let http = cluster.http(1);
    let webhook = TcpListener::bind("127.0.0.1:0").unwrap();
    let config = cluster.node(1).config;
    let destination = format!(
        "\n[destinations.hook]\nurl = 'http://{}/'\n",
        webhook.local_addr().unwrap()
    );
    fs::write(&config, fs::read_to_string(&config).unwrap() + &destination).unwrap();
    http.post("/api/v1/node/reload", "").expect(200);

    let send = |method: &str, path: &str, condition: (&str, &str), body: &str, status: u16| {
        let response = http.send(method, &format!("/api/v1/{path}"), &[JSON, condition], body.to_owned());
        assert_eq!(response.status, status, "{method} {path} {condition:?}");
        response
    };
    let etag = |path: &str| http.get(&format!("/api/v1/{path}")).expect(200).header("etag");
    let absent = ("If-None-Match", "*");
    let stale = ("If-Match", "\"999999\"");
    let delete = |path: &str| {
        send("DELETE", path, stale, "", 412);
        send("DELETE", path, ("If-Match", etag(path).as_str()), "", 204);
    };
    for (path, body, created) in [
        ("routes/a", r#"{"feed":"telemetry","to":"hook"}"#, 200),
        ("rules/a", r#"{"raise":"body.t > 1"}"#, 200),
        ("tables/a", r#"[{"limit":1}]"#, 200),
        ("retention-policies/a", r#"{"keep":"1y"}"#, 200),
        ("models/dtmi:test:A;1", MODEL, 201),
        ("decoders/a", r#"{"format":"cbor"}"#, 200),
        ("slos/a", r#"{"indicator":"api","threshold":"1s","target":0.99}"#, 200),
        ("dashboards/a", r#"{"title":"a","panels":[]}"#, 200),
    ] {
        send("PUT", path, ("If-Match", "*"), body, 412);
        let tag = send("PUT", path, absent, body, created).header("etag");
        for (condition, status) in [
            (absent, 412),
            (stale, 412),
            (("If-Match", "unquoted"), 400),
            (("If-Match", "*"), 200),
            (("If-Match", tag.as_str()), 200),
        ] {
            send("PUT", path, condition, body, status);
        }
        assert_eq!(etag(path), tag, "{path}: identical content changed the revision");
        delete(path);
    }

    let tag = send("POST", "ca", absent, "{}", 201).header("etag");
    send("PATCH", "ca", ("If-Match", tag.as_str()), r#"{"grace_secs":7}"#, 200);
    send("POST", "ca/rotate", ("If-Match", tag.as_str()), "{}", 412);
    delete("ca");

    send("PUT", "enrollments/a", absent, "{}", 200);
    delete("enrollments/a");

    http.post("/api/v1/edges", r#"{"name":"a"}"#).expect(201);
    http.post("/api/v1/edges/a/revoke", "").expect(200);
    delete("edges/a");
}
