//! Tests of device imports and exports.

use std::sync::atomic::Ordering;

use serde_json::{json, Value};

use super::{json as as_json, send, test_server, TestServer};

const KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZg==";

/// For each device, its result, or the type of its problem.
async fn import(edge: &TestServer, if_exists: &str, devices: Value) -> Vec<String> {
    let body = json!({"if_exists": if_exists, "devices": devices}).to_string();
    let response = edge
        .send_json("POST", "/device-imports", &body)
        .await
        .expect(200)
        .json();
    let name = |result: &Value| {
        let text = result["error"]["type"].as_str().or(result["result"].as_str()).unwrap();
        text.rsplit(':').next().unwrap().to_owned()
    };
    response["results"].as_array().unwrap().iter().map(name).collect()
}

async fn export(edge: &TestServer) -> Value {
    edge.get("/device-exports?credentials=true&complete=true")
        .await
        .expect(200)
        .json()["items"]
        .take()
}

#[actix_web::test]
async fn a_failed_device_is_not_created_and_does_not_affect_others() {
    let edge = test_server();
    let good = json!({"id": "a", "status": "disabled", "gateway": "hub", "primary_key": KEY, "secondary_key": KEY,
        "tags": {"site": "north"}, "desired": {"every": 60}});
    let devices = json!([
        {"id": "b", "tags": {"big": "x".repeat(9_000)}}, good, {"id": "a"}, {"id": "c/d"}, {"id": "e", "tag": {}},
        {"id": "f", "primary_key": "c2hvcnQ="}, {"id": "g", "primary_key": KEY, "credentials": "authority"}, ["h"],
    ]);
    let invalid = "invalid-body";
    assert_eq!(
        import(&edge, "skip", devices).await,
        [
            "too-large",
            "created",
            invalid,
            "bad-device-id",
            invalid,
            invalid,
            invalid,
            invalid
        ]
    );
    assert_eq!(export(&edge).await, json!([good]));
    assert!(!edge.get("/device-exports").await.expect(200).text.contains(KEY));
}

#[actix_web::test]
async fn repeating_an_import_changes_nothing() {
    let edge = test_server();
    let devices = json!([{"id": "a", "credentials": "keys", "desired": {"fan": {"max": 3}, "gone": null}}]);
    assert_eq!(import(&edge, "skip", devices.clone()).await, ["created"]);
    let (first, device) = (export(&edge).await, edge.get("/devices/a").await.json());
    assert!(first[0]["primary_key"].is_string());
    for (mode, result) in [
        ("skip", "skipped"),
        ("update", "updated"),
        ("fail", "precondition-failed"),
    ] {
        assert_eq!(import(&edge, mode, devices.clone()).await, [result]);
        assert_eq!(export(&edge).await, first);
        assert_eq!(edge.get("/devices/a").await.json(), device, "no event in mode {mode}");
    }

    let change = json!([{"id": "a", "primary_key": KEY, "desired": {"fan": {"min": 1}}}]);
    import(&edge, "skip", change.clone()).await;
    assert_eq!(export(&edge).await, first);
    import(&edge, "update", change).await;
    let mut expected = first;
    expected[0]["primary_key"] = json!(KEY);
    expected[0]["desired"]["fan"]["min"] = json!(1);
    assert_eq!(export(&edge).await, expected);
}

#[actix_web::test]
async fn a_rejected_request_imports_nothing() {
    let edge = test_server();
    let (_, token) = edge.token("owner", &["devices:read", "devices:write"]).await;
    for second in [
        json!({"id": "b", "credentials": "keys"}),
        json!({"id": "b", "tags": {}}),
    ] {
        let body = json!({"devices": [{"id": "a"}, second]}).to_string();
        let request = as_json(edge.request_as(&token, "POST", "/device-imports"), &body);
        send(request).await.problem(403, "forbidden");
    }
    let request = edge.request_as(&token, "GET", "/device-exports?credentials=true");
    send(request).await.problem(403, "forbidden");

    let body =
        |count| json!({"devices": Vec::from_iter((0..count).map(|n| json!({"id": format!("d{n}")})))}).to_string();
    edge.send_json("POST", "/device-imports", &body(1_001))
        .await
        .expect(400);
    edge.fake.upgrading.store(true, Ordering::Relaxed);
    edge.send_json("POST", "/device-imports", &body(1)).await.expect(409);
    edge.fake.upgrading.store(false, Ordering::Relaxed);
    assert_eq!(export(&edge).await, json!([]));
    let response = edge
        .send_json("POST", "/device-imports", &body(1_000))
        .await
        .expect(200);
    assert_eq!(response.text.matches("created").count(), 1_000);
}

#[actix_web::test]
async fn certificates_move_with_their_bootstrap_keys_and_stay_revoked() {
    let edge = test_server();
    let device = |year: u32| {
        let certificate =
            json!({"thumbprint": year.to_string().repeat(16), "expires_at": format!("{year}-01-01T00:00:00.000Z")});
        json!([{"id": "a", "status": "enabled", "primary_key": KEY, "secondary_key": KEY,
            "certificates": [certificate], "tags": {"n": 1}}])
    };
    let revoked = json!([{"id": "a", "status": "enabled", "certificates": [], "tags": {"n": 1}}]);
    for (imported, expected) in [
        (device(2031), device(2031)),
        (device(2030), device(2031)),
        (device(2032), device(2032)),
        (revoked.clone(), revoked.clone()),
        (device(2033), revoked),
    ] {
        import(&edge, "update", imported).await;
        assert_eq!(export(&edge).await, expected);
    }
    // The second request is that of an earlier client, which rejects unknown fields.
    for path in ["/device-exports?complete=true", "/device-exports?credentials=true"] {
        let page = edge.get(path).await.expect(200).json();
        assert_eq!(
            (&page["items"][0]["status"], &page["omitted"]["credentials"]),
            (&json!("disabled"), &json!(1))
        );
        assert_eq!(page["items"][0].get("certificates"), None);
    }
}

#[actix_web::test]
async fn a_dry_run_predicts_the_results_and_changes_nothing() {
    let edge = test_server();
    let half = "x".repeat(5_000);
    import(&edge, "skip", json!([{"id": "a", "tags": {"one": half}}, {"id": "b"}])).await;
    let before = export(&edge).await;
    let devices = json!([
        {"id": "new/modules/m"}, {"id": "a", "tags": {"two": half}}, {"id": "b", "status": "disabled"}, {"id": "new"},
        {"id": "short", "primary_key": "c2hvcnQ="}, {"id": "loop", "gateway": "loop"}, {"id": "c", "must_exist": true},
    ]);
    let body = |dry_run| json!({"if_exists": "update", "dry_run": dry_run, "devices": devices}).to_string();
    let predicted = edge.send_json("POST", "/device-imports", &body(true)).await.expect(200);
    assert_eq!(export(&edge).await, before);
    assert_eq!(predicted.text.matches("\"failed\"").count(), 4, "{}", predicted.text);
    let actual = edge.send_json("POST", "/device-imports", &body(false)).await;
    assert_eq!(predicted.json(), actual.json());
}

#[actix_web::test]
async fn a_node_reads_a_file_without_importing_it() {
    let edge = test_server();
    let file = "id;remarks;desired.fw\na;dented;1.10\na;;2\n";
    edge.send_json("POST", "/device-files", file)
        .await
        .problem(400, "invalid-body");
    let path = "/device-files?ignore_unknown_columns=true&column_types=desired.fw%3Dtext";
    let page = edge.send_json("POST", path, file).await.expect(200).json();
    let expected = json!([
        {"line": 2, "id": "a", "device": {"id": "a", "desired": {"fw": "1.10"}}},
        {"line": 3, "id": "a", "error": "line 2 has the same id"},
    ]);
    assert_eq!((&page["items"], &page["next"]), (&expected, &Value::Null));
    assert_eq!(export(&edge).await, json!([]));
}

#[actix_web::test]
async fn a_node_writes_the_selected_fields_as_csv() {
    let edge = test_server();
    for (id, tags) in [
        ("a", r#"{"zip":"10115","n":-1}"#),
        ("b", r#"{"zip":"a;=1+1"}"#),
        ("c", "{}"),
    ] {
        edge.create(id).await;
        let path = format!("/devices/{id}/twin/tags");
        edge.send_json("PATCH", &path, tags).await.expect(200);
    }
    let path = "/device-files?where=id%3C%27c%27&select=tags.zip,id,tags.n,tags.zip";
    let expected = "id,last_seen,tags.zip,tags.n\na,,\"\"\"10115\"\"\",-1\nb,,\"a;=1+1\",\n";
    assert_eq!(edge.get(path).await.expect(200).text, expected);
    edge.get("/device-files?select=tgas.zip")
        .await
        .problem(400, "bad-parameter");
}
