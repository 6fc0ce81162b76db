//! Registration: creating, changing, listing and deleting devices.

use actors::device::{Command, OpenSession};
use actors::id::{DeviceId, DeviceKey, GatewayId, ShardMap, TenantId};
use serde_json::json;

use super::{json as as_json, send, test_server};

#[actix_web::test]
async fn device_lifecycle_from_put_to_delete() {
    let edge = test_server();
    let created = edge.create("lamp").await;
    assert!(created.header("x-holdfast-receipt").is_some());
    assert_eq!(created.header("location"), Some("/api/v1/devices/lamp"));
    let device = created.json();
    let expected = ShardMap::new(super::fake::SHARDS)
        .shard_of(&DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("lamp").unwrap()));
    assert_eq!(device["id"], "lamp");
    assert_eq!(device["status"], "enabled");
    assert_eq!(device["shard"], expected.0);
    assert_eq!(device["connection"], json!({"state": "disconnected"}));
    assert_eq!(device["telemetry"]["last_seq"], 0);
    assert_eq!(device["created_at"], "2023-11-14T22:13:20.001Z");
    assert_eq!(
        created.header("etag").unwrap(),
        format!("\"{}\"", device["etag"].as_str().unwrap())
    );

    let read = edge.get("/devices/lamp").await.expect(200);
    assert_eq!(read.json(), device);
    assert_eq!(read.header("etag"), created.header("etag"));
    assert_eq!(read.header("x-holdfast-receipt"), None);

    let disabled = edge
        .send_json("PATCH", "/devices/lamp", r#"{"status":"disabled"}"#)
        .await
        .expect(200);
    assert_eq!(disabled.json()["status"], "disabled");
    let replaced = edge
        .send_json("PUT", "/devices/lamp", r#"{"status":"enabled"}"#)
        .await
        .expect(200);
    assert_eq!(replaced.json()["status"], "enabled");

    let deleted = send(edge.request("DELETE", "/devices/lamp")).await.expect(204);
    assert!(deleted.header("x-holdfast-receipt").is_some() && deleted.text.is_empty());
    edge.get("/devices/lamp").await.problem(404, "device-not-found");
    send(edge.request("DELETE", "/devices/lamp"))
        .await
        .problem(404, "device-not-found");
    edge.send_json("PATCH", "/devices/lamp", "{}")
        .await
        .problem(404, "device-not-found");
    send(edge.request("PUT", "/devices/lamp")).await.expect(201);
}

/// If two writers read the same version, one succeeds and the other gets 412.
#[actix_web::test]
async fn stale_etag_is_rejected() {
    let edge = test_server();
    let etag = edge.create("lamp").await.header("etag").unwrap().to_owned();
    let write = |method, tag: &str, body| {
        let request = edge.request(method, "/devices/lamp").header("If-Match", tag);
        send(as_json(request, body))
    };
    let first = write("PATCH", &etag, r#"{"status":"disabled"}"#).await.expect(200);
    assert_ne!(first.header("etag").unwrap(), etag);
    let problem = write("PATCH", &etag, r#"{"status":"enabled"}"#)
        .await
        .problem(412, "precondition-failed");
    assert!(problem["current"].is_u64() && problem["expected"].is_u64());
    write("PUT", &etag, r#"{"status":"enabled"}"#)
        .await
        .problem(412, "precondition-failed");
    write("DELETE", &etag, "").await.problem(412, "precondition-failed");
    write("PATCH", "\"not-ours\"", "{}")
        .await
        .problem(412, "precondition-failed");
    write("PATCH", "5", "{}").await.problem(400, "bad-header");
    assert_eq!(edge.get("/devices/lamp").await.json()["status"], "disabled");
    write("PUT", first.header("etag").unwrap(), r#"{"status":"enabled"}"#)
        .await
        .expect(200);
    write("DELETE", "*", "").await.expect(204);
}

#[actix_web::test]
async fn creation_can_be_conditional() {
    let edge = test_server();
    let put = |name: &'static str, value: &'static str| {
        send(as_json(edge.request("PUT", "/devices/lamp").header(name, value), "{}"))
    };
    put("If-Match", "*").await.problem(412, "precondition-failed");
    put("If-Match", "\"1\"").await.problem(412, "precondition-failed");
    edge.get("/devices/lamp").await.problem(404, "device-not-found");
    put("If-None-Match", "*").await.expect(201);
    put("If-None-Match", "*").await.problem(412, "precondition-failed");
    put("If-None-Match", "\"1\"").await.problem(400, "bad-header");
    put("If-Match", "*").await.expect(200);
    let both = edge
        .request("PUT", "/devices/lamp")
        .header("If-None-Match", "*")
        .header("If-Match", "*");
    send(both).await.problem(400, "bad-header");
}

#[actix_web::test]
async fn invalid_bodies_report_error_location() {
    let edge = test_server();
    let put = |body: &'static str| edge.send_json("PUT", "/devices/lamp", body);
    let problem = put(r#"{"status":"enabled","colour":"red"}"#)
        .await
        .problem(400, "unknown-field");
    assert_eq!(problem["field"], "colour");
    put(r#"{"status":"on"}"#).await.problem(400, "invalid-body");
    put("[]").await.problem(400, "invalid-body");
    let problem = put("{\"status\":").await.problem(400, "malformed-json");
    assert!(problem["detail"].as_str().unwrap().contains("line 1 column"));
    put("\u{0}").await.problem(400, "malformed-json");
    let form = edge
        .request("PUT", "/devices/lamp")
        .header("Content-Type", "application/x-www-form-urlencoded");
    send(form.body("status=enabled"))
        .await
        .problem(415, "unsupported-media-type");
    edge.get("/devices/lamp").await.problem(404, "device-not-found");
}

#[actix_web::test]
async fn device_id_characters_are_validated() {
    let edge = test_server();
    // The path segment and the resulting device id.
    for (path, id) in [
        ("a-._:=@,;!()'$*", "a-._:=@,;!()'$*"),
        ("a%25b", "a%b"),
        ("a%2541", "a%41"),
        ("%41", "A"),
    ] {
        edge.create(path).await;
        assert_eq!(edge.get(&format!("/devices/{path}")).await.expect(200).json()["id"], id);
    }
    for path in ["a%20b", "a%2Fb", "%C3%A9", "%FF", "a%00", "a+b", &"x".repeat(129)] {
        edge.get(&format!("/devices/{path}"))
            .await
            .problem(400, "bad-device-id");
    }
}

#[actix_web::test]
async fn device_connection_is_reported() {
    let edge = test_server();
    edge.create("lamp").await;
    let key = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("lamp").unwrap());
    let open = Command::OpenSession(Box::new(OpenSession {
        gateway: GatewayId { node: 2, boot: 9 },
        clean_start: true,
        expiry_secs: 60,
        keep_alive_secs: 30,
        protocol: 4,
        will: None,
        via: None,
        proof: actors::device::AuthProof::Nothing,
        connect_id: 0,
        model: None,
    }));
    edge.fake.run(&key, &open).unwrap();
    let connection = edge.get("/devices/lamp").await.json()["connection"].clone();
    assert_eq!(connection["state"], "connected");
    assert_eq!(connection["node"], 2);
    assert_eq!(connection["protocol"], "mqtt-3.1.1");
    assert_eq!(connection["since"], "2023-11-14T22:13:20.002Z");
    let listed = edge.get("/devices?filter=connected%3Dtrue").await.json();
    assert_eq!(listed["items"][0]["id"], "lamp");
    assert_eq!(
        edge.get("/devices?filter=connected%3Dfalse").await.json()["items"],
        json!([])
    );
}

#[actix_web::test]
async fn pagination_returns_each_device_once() {
    let edge = test_server();
    for n in 0..25 {
        edge.create(&format!("pump-{n:02}")).await;
    }
    edge.create("lamp").await;
    edge.send_json("PATCH", "/devices/pump-03", r#"{"status":"disabled"}"#)
        .await
        .expect(200);
    let mut seen = Vec::new();
    let mut path = "/devices?filter=id=pump-*+and+status=enabled&limit=10".to_owned();
    let mut pages = 0;
    loop {
        let page = edge.get(&path).await.expect(200).json();
        pages += 1;
        seen.extend(
            page["items"]
                .as_array()
                .unwrap()
                .iter()
                .map(|d| d["id"].as_str().unwrap().to_owned()),
        );
        let Some(next) = page["next"].as_str() else { break };
        path = format!("/devices?filter=id=pump-*+and+status=enabled&limit=10&cursor={next}");
    }
    let expected: Vec<_> = (0..25).filter(|n| *n != 3).map(|n| format!("pump-{n:02}")).collect();
    assert_eq!((seen, pages), (expected, 3));
}

#[actix_web::test]
async fn devices_are_listed_by_any_condition() {
    let edge = test_server();
    for (id, tags) in [
        ("pump-1", r#"{"site":"north","floor":3}"#),
        ("pump-2", r#"{"site":"south"}"#),
        ("pump-3", r#"{"site":"north"}"#),
        ("lamp", "{}"),
    ] {
        edge.create(id).await;
        edge.send_json("PATCH", &format!("/devices/{id}/twin/tags"), tags)
            .await
            .expect(200);
    }
    let path = |condition: &str, more: &str| {
        let condition = condition.replace(' ', "+").replace('=', "%3D");
        format!("/devices?where={condition}{more}")
    };
    for (condition, more, expected) in [
        ("tags.site = 'north'", "", &["pump-1", "pump-3"][..]),
        ("tags.site = 'north' and tags.floor is null", "", &["pump-3"]),
        ("tags.site in ('south') or id = 'lamp'", "", &["lamp", "pump-2"]),
        ("tags.site = 'north'", "&filter=id=pump-1*", &["pump-1"]),
        ("status = 'disabled'", "", &[]),
        ("", "", &["lamp", "pump-1", "pump-2", "pump-3"]),
    ] {
        let listed = edge.get(&path(condition, more)).await.expect(200).json();
        let items = listed["items"].as_array().unwrap();
        let ids: Vec<&str> = items.iter().map(|device| device["id"].as_str().unwrap()).collect();
        assert_eq!(ids, expected, "{condition}");
    }
    let first = edge.get(&path("tags.site = 'north'", "&limit=1")).await.json();
    let next = first["next"].as_str().unwrap();
    let last = edge.get(&path("tags.site = 'north'", &format!("&cursor={next}"))).await;
    assert_eq!(last.expect(200).json()["items"][0]["id"], "pump-3");
    edge.get(&path("tags.site = 'south'", &format!("&cursor={next}")))
        .await
        .problem(400, "bad-cursor");
    let problem = edge.get(&path("stauts = 'enabled'", "")).await;
    assert_eq!(problem.problem(400, "bad-filter")["position"], 1);
}

/// Items mirror the device structure, with null for missing fields. Numbers retain their full precision.
#[actix_web::test]
async fn list_returns_selected_fields() {
    let edge = test_server();
    edge.create("pump-1").await;
    edge.create("pump-2").await;
    let tags = r#"{"site":"north","sim":89490200001234567890,"place":{"room":7,"floor":1}}"#;
    edge.send_json("PATCH", "/devices/pump-1/twin/tags", tags)
        .await
        .expect(200);
    let list = |select: &str| {
        let path = format!("/devices?select={select}");
        let edge = &edge;
        async move { edge.get(&path).await }
    };
    let items = list("connected,tags.site,tags.sim,tags.place.room").await.expect(200);
    let expected = r#""items":[{"connected":false,"id":"pump-1","tags":{"place":{"room":7},"sim":89490200001234567890,"site":"north"}},{"connected":false,"id":"pump-2","tags":{"place":{"room":null},"sim":null,"site":null}}]"#;
    assert!(items.text.contains(expected), "{}", items.text);
    let items = list("tags.site,tags,desired,status,model").await.expect(200).json();
    let first = json!({"id": "pump-1", "status": "enabled", "model": null, "desired": {},
        "tags": {"site": "north", "sim": 89_490_200_001_234_567_890_f64, "place": {"room": 7, "floor": 1}}});
    assert_eq!(items["items"][0], first);
    let problem = list("id,tgas.site").await.problem(400, "bad-parameter");
    assert_eq!(
        (&problem["parameter"], &problem["position"]),
        (&json!("select"), &json!(4))
    );
    let sorted = list("id&sort=-id&limit=1").await.expect(200).json();
    assert_eq!(sorted["items"], json!([{"id": "pump-2"}]));
    let sorted = list("id&sort=-tags.site").await.expect(200).json();
    assert_eq!(sorted["items"], json!([{"id": "pump-1"}, {"id": "pump-2"}]));
    list("id&sort=tags").await.problem(400, "bad-parameter");
    edge.fake.upgrading.store(true, std::sync::atomic::Ordering::Relaxed);
    let old = list("tags.site").await.expect(200).json();
    assert_eq!(old["items"][0]["tags"]["site"], "north");
    assert_eq!(old["as_of"], json!([]));
}

#[actix_web::test]
async fn list_reports_as_of_and_waits_for_receipt() {
    let edge = test_server();
    let receipt = edge
        .create("lamp")
        .await
        .header("x-holdfast-receipt")
        .unwrap()
        .to_owned();
    let list = |after: &str| {
        let path = format!("/devices?timeout_ms=300&after={after}");
        let edge = &edge;
        async move { edge.get(&path).await }
    };
    let page = list(&receipt).await.expect(200).json();
    let receipt_parts: Vec<usize> = receipt.split('-').map(|part| part.parse().unwrap()).collect();
    assert_eq!(
        page["as_of"].as_array().unwrap().len(),
        usize::from(super::fake::SHARDS)
    );
    assert!(page["as_of"][receipt_parts[0]].as_u64().unwrap() >= receipt_parts[2] as u64);
    // In order: an absent write, an unknown outcome, a nonexistent shard, a malformed receipt.
    list("0-1-999999-0").await.problem(400, "bad-parameter");
    list("0-2-1-0").await.problem(503, "unavailable");
    list("99-1-1-0").await.problem(400, "bad-parameter");
    list("now").await.problem(400, "bad-parameter");
}

#[actix_web::test]
async fn devices_are_counted() {
    let edge = test_server();
    for (id, tags) in [
        ("pump-1", r#"{"site":"north","floor":3}"#),
        ("pump-2", r#"{"site":"south"}"#),
        ("pump-3", r#"{"site":"north","floor":3.0}"#),
        ("lamp", "{}"),
    ] {
        edge.create(id).await;
        edge.send_json("PATCH", &format!("/devices/{id}/twin/tags"), tags)
            .await
            .expect(200);
    }
    let query = |body: &str| {
        let body = body.to_owned();
        let edge = &edge;
        async move { edge.send_json("POST", "/query", &body).await }
    };
    let without_as_of = |answer: serde_json::Value| {
        let mut answer = answer;
        let as_of = answer.as_object_mut().unwrap().remove("as_of").unwrap();
        assert_eq!(as_of.as_array().unwrap().len(), usize::from(super::fake::SHARDS));
        answer
    };
    for (body, expected) in [
        (r#"{"count":true}"#, json!({"count": 4})),
        (r#"{"where":"tags.site = 'north'","count":true}"#, json!({"count": 2})),
        (
            r#"{"filter":"id=pump-*","by":["tags.site"]}"#,
            json!({"count": 3, "others": 0, "groups": [{"tags.site": "north", "count": 2}, {"tags.site": "south", "count": 1}]}),
        ),
        (
            r#"{"by":["tags.floor","status"],"count":true}"#,
            json!({"count": 4, "others": 0, "groups": [
                {"tags.floor": 3, "status": "enabled", "count": 2}, {"tags.floor": null, "status": "enabled", "count": 2},
            ]}),
        ),
    ] {
        assert_eq!(without_as_of(query(body).await.expect(200).json()), expected, "{body}");
    }
    let listed = query(r#"{"where":"tags.floor = 3","select":"id","limit":1}"#)
        .await
        .expect(200)
        .json();
    assert_eq!(listed["items"], json!([{"id": "pump-1"}]));
    assert!(listed["next"].is_string());
    for (body, kind) in [
        (r#"{"by":["tags"]}"#, "bad-parameter"),
        (r#"{"by":["tags.a,tags.b"]}"#, "bad-parameter"),
        (r#"{"by":["id","status","connected","model"]}"#, "bad-parameter"),
        (r#"{"by":["id"],"count":false}"#, "invalid-body"),
        (r#"{"count":true,"limit":3}"#, "invalid-body"),
        (r#"{"where":"stauts = 1"}"#, "bad-filter"),
        (r#"{"were":"id = 'a'"}"#, "unknown-field"),
    ] {
        query(body).await.problem(400, kind);
    }
    // During an upgrade, counting falls back to listing, limited to the fields that old nodes return.
    edge.fake.upgrading.store(true, std::sync::atomic::Ordering::Relaxed);
    let answer = query(r#"{"by":["status"]}"#).await.expect(200).json();
    assert_eq!(answer["groups"], json!([{"status": "enabled", "count": 4}]));
    query(r#"{"by":["tags.site"]}"#).await.problem(409, "cluster-conflict");
}

/// During a rolling upgrade, only conditions that all versions support are accepted.
#[actix_web::test]
async fn new_conditions_require_feature_level() {
    let edge = test_server();
    edge.create("lamp").await;
    edge.fake.upgrading.store(true, std::sync::atomic::Ordering::Relaxed);
    edge.get("/devices?where=tags.a=1")
        .await
        .problem(409, "cluster-conflict");
    let simple = edge.get("/devices?where=status='enabled'+and+not+connected").await;
    assert_eq!(simple.expect(200).json()["items"][0]["id"], "lamp");
    edge.fake.upgrading.store(false, std::sync::atomic::Ordering::Relaxed);
    edge.get("/devices?where=tags.a=1").await.expect(200);
}

#[actix_web::test]
async fn list_parameters_are_checked() {
    let edge = test_server();
    for n in 0..3 {
        edge.create(&format!("lamp-{n}")).await;
    }
    let problem = edge
        .get("/devices?filter=status%3Dbroken")
        .await
        .problem(400, "bad-filter");
    assert_eq!(problem["position"], 8);
    for limit in ["0", "1001", "x", "-1", ""] {
        edge.get(&format!("/devices?limit={limit}"))
            .await
            .problem(400, "bad-parameter");
    }
    edge.get("/devices?lmit=3").await.problem(400, "bad-parameter");
    edge.get("/devices?limit=1&limit=2").await.problem(400, "bad-parameter");
    edge.get("/devices?cursor=nonsense").await.problem(400, "bad-cursor");
    let next = edge.get("/devices?limit=1").await.json()["next"]
        .as_str()
        .unwrap()
        .to_owned();
    edge.get(&format!("/devices?filter=status%3Denabled&cursor={next}"))
        .await
        .problem(400, "bad-cursor");
    assert_eq!(
        edge.get(&format!("/devices?cursor={next}")).await.json()["items"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
}

/// A child device names its gateway. Null, or a PUT without a gateway, removes it.
#[actix_web::test]
async fn a_device_names_its_gateway() {
    let edge = test_server();
    let gateway = |answer: &super::TestResponse| answer.json()["gateway"].clone();
    let put = edge
        .send_json("PUT", "/devices/meter", r#"{"gateway":"hub"}"#)
        .await
        .expect(201);
    assert_eq!(gateway(&put), "hub");
    edge.create("lamp").await;
    let listed = edge.get("/devices?filter=gateway%3Dhub").await.expect(200).json();
    assert_eq!(listed["items"].as_array().unwrap().len(), 1);
    assert_eq!(listed["items"][0]["id"], "meter");
    let unchanged = edge
        .send_json("PATCH", "/devices/meter", r#"{"status":"enabled"}"#)
        .await
        .expect(200);
    assert_eq!(gateway(&unchanged), "hub", "fields omitted from a PATCH are unchanged");
    let removed = edge
        .send_json("PATCH", "/devices/meter", r#"{"gateway":null}"#)
        .await
        .expect(200);
    assert_eq!(gateway(&removed), serde_json::Value::Null);
    edge.send_json("PATCH", "/devices/meter", r#"{"gateway":"hub-2"}"#)
        .await
        .expect(200);
    let replaced = edge.send_json("PUT", "/devices/meter", "{}").await.expect(200);
    assert_eq!(gateway(&replaced), serde_json::Value::Null);
    edge.send_json("PATCH", "/devices/meter", r#"{"gateway":"meter"}"#)
        .await
        .problem(400, "invalid-body");
    edge.send_json("PATCH", "/devices/meter", r#"{"gateway":"a b"}"#)
        .await
        .problem(400, "invalid-body");
}

/// Every device change is audited.
#[actix_web::test]
async fn every_change_is_audited() {
    let edge = test_server();
    let message = r#"{"message_id":"m1","payload":{"a":1}}"#;
    for (method, path, body) in [
        ("PUT", "/devices/lamp", "{}"),
        ("PUT", "/devices/lamp", r#"{"status":"disabled"}"#),
        ("PATCH", "/devices/lamp", r#"{"status":"enabled"}"#),
        ("PATCH", "/devices/lamp/twin", r#"{"desired":{"a":1}}"#),
        ("PUT", "/devices/lamp/twin", r#"{"tags":{"a":1}}"#),
        ("PATCH", "/devices/lamp/twin/desired", r#"{"b":1}"#),
        ("PUT", "/devices/lamp/twin/desired", r#"{"c":1}"#),
        ("PUT", "/devices/lamp/credentials", r#"{"type":"keys"}"#),
        ("POST", "/devices/lamp/credentials/rotate", r#"{"key":"primary"}"#),
        ("GET", "/devices/lamp/credentials", ""),
        ("POST", "/devices/lamp/messages", message),
        ("DELETE", "/devices/lamp/messages/m1", ""),
        ("DELETE", "/devices/lamp/messages", ""),
        ("DELETE", "/devices/lamp/messages/dead", ""),
        ("POST", "/devices/lamp/messages/dead/m1/replay", ""),
        ("DELETE", "/devices/lamp", ""),
    ] {
        edge.fake.commands.lock().unwrap().clear();
        match body {
            "" => drop(send(edge.request(method, path)).await),
            body => drop(edge.send_json(method, path, body).await),
        }
        let commands = edge.fake.commands.lock().unwrap();
        let is_unaudited = |command: &&Command| {
            let is_read = matches!(command, Command::ReadDevice | Command::ReadTwin | Command::ReadMessages);
            !is_read && !matches!(command, Command::Audited { .. })
        };
        assert!(!commands.is_empty(), "{method} {path} sent no command to the device");
        assert_eq!(commands.iter().find(is_unaudited), None, "{method} {path}");
        let Some(Command::Audited { by, .. }) = commands
            .iter()
            .find(|command| matches!(command, Command::Audited { .. }))
        else {
            panic!("{method} {path}: {commands:?}");
        };
        assert_eq!((by.who.as_str(), by.from.as_str()), ("config", "127.0.0.1"));
        assert!(
            by.what.starts_with(&format!("{method} /api/v1/devices/{{id}}")),
            "{}",
            by.what
        );
    }
}
