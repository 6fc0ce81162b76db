//! Tests of the Azure IoT Hub service API, using the requests that its SDKs send.

use std::time::Duration;

use ::cluster::api::{DeviceMethodResponse, MethodError};
use actors::id::{DeviceId, DeviceKey, TenantId};
use serde_json::{json, Value};

use super::policies::hub;
use super::{json as as_json, send, TestResponse, TestServer};

struct OwnerClient(TestServer, Value);

async fn owner() -> OwnerClient {
    let edge = hub();
    let policy = edge.policy("iothubowner", "").await;
    OwnerClient(edge, policy)
}

impl OwnerClient {
    async fn call(&self, method: &str, path: &str, body: &Value) -> TestResponse {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let path = format!("{path}?api-version=2021-04-12");
        self.0.send_signed(&self.1, method, &path, &body).await
    }

    async fn call_if_match(&self, method: &str, path: &str, (tag, body): (&str, &Value)) -> TestResponse {
        let key = self.1["primary_key"].as_str().unwrap();
        let token = super::policies::signed(key, "iothubowner", "hub.test", 60);
        let request = self.0.anonymous(method, path).header("Authorization", token);
        send(as_json(request.header("If-Match", tag), &body.to_string())).await
    }
}

impl TestResponse {
    /// Asserts an error in the format that the SDKs parse.
    #[track_caller]
    fn assert_azure_error(&self, status: u16, code: &str) {
        assert_eq!(self.status, status, "{}", self.text);
        assert_eq!(self.header("iothub-errorcode"), Some(code), "{}", self.text);
        assert!(self.header("content-type").unwrap().starts_with("application/json"));
        let message = self.json()["Message"].as_str().unwrap().to_owned();
        assert_eq!(message.split(';').next(), Some(format!("ErrorCode:{code}").as_str()));
        assert!(message.len() > code.len() + 20, "{message}");
    }
}

fn sas(primary: &str) -> Value {
    json!({"deviceId": "pump", "status": "enabled", "authentication": {
        "type": "sas", "symmetricKey": {"primaryKey": primary, "secondaryKey": ""}}})
}

#[actix_web::test]
async fn devices_are_created_read_changed_and_deleted() {
    let hub = owner().await;
    let key = "cHVtcC1rZXktb2YtMTYtYnl0ZXMtYW5kLW1vcmU=";
    let created = hub.call("PUT", "/devices/pump", &sas(key)).await.expect(200).json();
    let keys = &created["authentication"]["symmetricKey"];
    assert_eq!(keys["primaryKey"], key);
    assert!(keys["secondaryKey"].as_str().unwrap().len() > 20);
    hub.call("PUT", "/devices/pump", &sas(key))
        .await
        .assert_azure_error(409, "DeviceAlreadyExists");
    let read = hub.call("GET", "/devices/pump", &Value::Null).await.expect(200);
    assert_eq!(read.json(), created);
    let etag = created["etag"].as_str().unwrap();
    assert_eq!(read.header("etag"), Some(format!("\"{etag}\"").as_str()));

    // Omitted fields are unchanged, including keys.
    let disable = json!({"deviceId": "pump", "status": "disabled"});
    hub.call_if_match("PUT", "/devices/pump", ("\"999\"", &disable))
        .await
        .assert_azure_error(412, "PreconditionFailed");
    let changed = hub
        .call_if_match("PUT", "/devices/pump", (etag, &disable))
        .await
        .expect(200)
        .json();
    assert_eq!(
        (&changed["status"], &changed["authentication"]),
        (&json!("disabled"), &created["authentication"])
    );
    let thumbprint = "AB".repeat(20);
    let x509 = json!({"deviceId": "pump", "authentication": {
        "type": "selfSigned", "x509Thumbprint": {"primaryThumbprint": thumbprint, "secondaryThumbprint": null}}});
    let changed = hub
        .call_if_match("PUT", "/devices/pump", ("\"*\"", &x509))
        .await
        .expect(200)
        .json();
    assert_eq!(changed["authentication"]["type"], "selfSigned");
    assert_eq!(
        changed["authentication"]["x509Thumbprint"]["primaryThumbprint"],
        thumbprint
    );
    assert_eq!(changed["status"], "disabled");

    let listed = hub.call("GET", "/devices/", &Value::Null).await.expect(200).json();
    assert_eq!(listed[0]["deviceId"], "pump");
    hub.call_if_match("DELETE", "/devices/pump", (etag, &Value::Null))
        .await
        .assert_azure_error(412, "PreconditionFailed");
    hub.call_if_match("DELETE", "/devices/pump", ("\"*\"", &Value::Null))
        .await
        .expect(204);
    hub.call("GET", "/devices/pump", &Value::Null)
        .await
        .assert_azure_error(404, "DeviceNotFound");
    hub.call_if_match("PUT", "/devices/pump", ("*", &sas(key)))
        .await
        .assert_azure_error(404, "DeviceNotFound");
    hub.call_if_match("DELETE", "/devices/pump", ("*", &Value::Null))
        .await
        .assert_azure_error(404, "DeviceNotFound");
}

#[actix_web::test]
async fn invalid_device_is_rejected() {
    let hub = owner().await;
    for (path, body) in [
        ("/devices/pump", json!({"deviceId": "other"})),
        ("/devices/pump", json!({"capabilities": {"iotEdge": true}})),
        ("/devices/pump", json!({"authentication": {"type": "none"}})),
        ("/devices/pump", json!({"authentication": {"type": "selfSigned"}})),
        (
            "/devices/pump",
            json!({"authentication": {"symmetricKey": {"primaryKey": "short"}}}),
        ),
        ("/devices/pump", json!([])),
        ("/devices/no%2Fslash", json!({})),
    ] {
        hub.call("PUT", path, &body)
            .await
            .assert_azure_error(400, "ArgumentInvalid");
    }
    assert_eq!(
        hub.call("GET", "/devices", &Value::Null).await.expect(200).json(),
        json!([])
    );
}

/// Reported properties cause no conflict, and clients may send back the metadata that the service adds to a twin.
#[actix_web::test]
async fn twins_are_merged_and_replaced() {
    let hub = owner().await;
    hub.call("PUT", "/devices/pump", &json!({})).await.expect(200);
    let patch = json!({"tags": {"site": "north"}, "properties": {"desired": {"rate": 5, "deep": {"a": 1}}}});
    let twin = hub.call("PATCH", "/twins/pump", &patch).await.expect(200).json();
    assert_eq!(twin["tags"], json!({"site": "north"}));
    let desired = &twin["properties"]["desired"];
    assert_eq!((&desired["rate"], &desired["$version"]), (&json!(5), &json!(2)));
    assert!(
        desired["$metadata"]["deep"]["a"]["$lastUpdated"].is_string(),
        "{desired}"
    );
    // Send back the full twin with one change.
    let mut back = twin.clone();
    back["properties"]["desired"]["deep"] = json!({"a": null, "b": 2});
    let tag = twin["etag"].as_str().unwrap();
    let changed = hub
        .call_if_match("PATCH", "/twins/pump", (tag, &back))
        .await
        .expect(200)
        .json();
    assert_eq!(changed["properties"]["desired"]["deep"], json!({"b": 2}));
    hub.call_if_match("PATCH", "/twins/pump", (tag, &patch))
        .await
        .assert_azure_error(412, "PreconditionFailed");
    hub.call_if_match("PATCH", "/twins/pump", ("nonsense", &patch))
        .await
        .assert_azure_error(412, "PreconditionFailed");
    let put = json!({"properties": {"desired": {"only": 1}}});
    let replaced = hub
        .call_if_match("PUT", "/twins/pump", ("\"*\"", &put))
        .await
        .expect(200)
        .json();
    assert_eq!(replaced["tags"], json!({}));
    assert_eq!(replaced["properties"]["desired"].as_object().unwrap().len(), 3);
    hub.call("GET", "/twins/nobody", &Value::Null)
        .await
        .assert_azure_error(404, "DeviceNotFound");
    let wrong = json!({"tags": "north"});
    hub.call("PATCH", "/twins/pump", &wrong)
        .await
        .assert_azure_error(400, "ArgumentInvalid");
}

#[actix_web::test]
async fn method_outcomes_are_reported() {
    let hub = owner().await;
    hub.call("PUT", "/devices/pump", &json!({})).await.expect(200);
    let call =
        json!({"methodName": "blink", "payload": "", "responseTimeoutInSeconds": 10, "connectTimeoutInSeconds": 0});
    let path = "/twins/pump/methods";
    for (end, status, code) in [
        (MethodError::NotConnected, 404, "DeviceNotOnline"),
        (MethodError::Unknown, 504, "GatewayTimeout"),
    ] {
        hub.0.fake.calls.lock().unwrap().results.push_back(Err(end));
        hub.call("POST", path, &call).await.assert_azure_error(status, code);
    }
    let answer = DeviceMethodResponse {
        status: 418,
        payload: "[1]".into(),
    };
    hub.0.fake.calls.lock().unwrap().results.push_back(Ok(answer));
    let response = hub.call("POST", path, &call).await.expect(200);
    assert_eq!(response.json(), json!({"status": 418, "payload": [1]}));
    let (device, name, payload, timeout) = hub.0.fake.calls.lock().unwrap().requests.pop().unwrap();
    assert_eq!(
        device,
        DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("pump").unwrap())
    );
    assert_eq!((name.as_str(), payload.as_str()), ("blink", "\"\""));
    assert!(
        timeout < Duration::from_secs(10),
        "the response must precede the client's timeout"
    );
    let wrong = json!({"methodName": "blink", "responseTimeoutInSeconds": 1});
    hub.call("POST", path, &wrong)
        .await
        .assert_azure_error(400, "ArgumentInvalid");
}

#[actix_web::test]
async fn queries_are_paginated_and_devices_counted() {
    let hub = owner().await;
    for (id, status) in [("a", "enabled"), ("b", "disabled"), ("c", "enabled")] {
        let body = json!({"deviceId": id, "status": status});
        hub.call("PUT", &format!("/devices/{id}"), &body).await.expect(200);
    }
    let count = hub
        .call("GET", "/statistics/devices", &Value::Null)
        .await
        .expect(200)
        .json();
    assert_eq!(
        count,
        json!({"totalDeviceCount": 3, "enabledDeviceCount": 2, "disabledDeviceCount": 1})
    );
    let connected = hub
        .call("GET", "/statistics/service", &Value::Null)
        .await
        .expect(200)
        .json();
    assert_eq!(connected, json!({"connectedDeviceCount": 0}));

    let key = hub.1["primary_key"].as_str().unwrap();
    let page_of = |query: &str, max_items: &str, next: Option<String>| {
        let token = super::policies::signed(key, "iothubowner", "hub.test", 60);
        let request = hub.0.anonymous("POST", "/devices/query").header("Authorization", token);
        let request = request.header("x-ms-max-item-count", max_items);
        let request = match next {
            Some(next) => request.header("x-ms-continuation", next),
            None => request,
        };
        send(as_json(request, &json!({ "query": query }).to_string()))
    };
    let page = |next| page_of("SELECT * FROM devices", "2", next);
    let first = page(None).await.expect(200);
    assert_eq!(first.header("x-ms-item-type"), Some("Twin"));
    let next = first.header("x-ms-continuation").unwrap().to_owned();
    let last = page(Some(next)).await.expect(200);
    assert_eq!(last.header("x-ms-continuation"), None);
    let (first, last) = (first.json(), last.json());
    let found = first.as_array().unwrap().iter().chain(last.as_array().unwrap());
    let ids: Vec<&str> = found.map(|twin| twin["deviceId"].as_str().unwrap()).collect();
    assert_eq!(ids, ["a", "b", "c"]);
    page(Some("nonsense".into()))
        .await
        .assert_azure_error(400, "ArgumentInvalid");
    let tags = json!({"tags": {"site": "north"}});
    hub.call("PATCH", "/twins/b", &tags).await.expect(200);
    for (query, expected) in [
        (
            "SELECT deviceId AS id, tags.site FROM devices WHERE tags.site = 'north'",
            json!([{"id": "b", "site": "north"}]),
        ),
        (
            "SELECT COUNT() AS n FROM devices WHERE NOT is_defined(tags.site)",
            json!([{"n": 2}]),
        ),
        (
            "SELECT tags.site, COUNT() AS n, connectionState FROM devices GROUP BY tags.site, connectionState",
            json!([{"site": "north", "n": 1, "connectionState": "Disconnected"}, {"n": 2, "connectionState": "Disconnected"}]),
        ),
        (
            "SELECT TOP 2 deviceId FROM devices",
            json!([{"deviceId": "a"}, {"deviceId": "b"}]),
        ),
        ("SELECT COUNT() AS n FROM devices.modules", json!([{"n": 0}])),
        (
            "select moduleId from devices.modules where moduleId = '$edgeAgent'",
            json!([]),
        ),
    ] {
        let answer = hub.call("POST", "/devices/query", &json!({ "query": query })).await;
        let answer = answer.expect(200);
        assert_eq!(answer.header("x-ms-item-type"), Some("Raw"));
        assert_eq!(answer.json(), expected, "{query}");
    }
    // `TOP` limits the total number of results, regardless of page size.
    let two = |next| page_of("SELECT TOP 2 deviceId FROM devices", "1", next);
    let next = two(None)
        .await
        .expect(200)
        .header("x-ms-continuation")
        .map(str::to_owned);
    let last = two(next).await.expect(200);
    assert_eq!(last.json(), json!([{"deviceId": "b"}]));
    assert_eq!(last.header("x-ms-continuation"), None);
    let other = json!({"query": "SELECT * FROM devices WHERE lastActivityTime > '2026'"});
    hub.call("POST", "/devices/query", &other)
        .await
        .assert_azure_error(400, "ArgumentInvalid");
}

/// A bulk request can partially fail; the response lists each failure.
#[actix_web::test]
async fn bulk_request_reports_partial_failures() {
    let hub = owner().await;
    let all = json!([{"id": "a", "importMode": "create"}, {"id": "b", "importMode": "Create", "status": "disabled"}]);
    let done = hub.call("POST", "/devices", &all).await.expect(200).json();
    assert_eq!(done["isSuccessful"], true);
    let mixed = json!([
        {"id": "a", "importMode": "create"},
        {"id": "a", "importMode": "updateTwin", "tags": {"t": 1}},
        {"id": "b", "importMode": "delete"},
        {"id": "b", "importMode": "shrink"},
    ]);
    let done = hub.call("POST", "/devices", &mixed).await.expect(400).json();
    let errors: Vec<_> = done["errors"]
        .as_array()
        .unwrap()
        .iter()
        .map(|e| &e["errorCode"])
        .collect();
    assert_eq!(errors, ["DeviceAlreadyExists", "ArgumentInvalid"]);
    assert_eq!(
        hub.call("GET", "/twins/a", &Value::Null).await.expect(200).json()["tags"],
        json!({"t": 1})
    );
    hub.call("GET", "/devices/b", &Value::Null)
        .await
        .assert_azure_error(404, "DeviceNotFound");
}

/// Sequential commits would far exceed the request timeout.
#[actix_web::test]
async fn a_full_bulk_request_succeeds_with_slow_commits() {
    let hub = owner().await;
    for _ in 0..200 {
        hub.0
            .fake
            .inject_fault(super::fake::InjectedCallFault::Delay(Duration::from_millis(300)));
    }
    let device = |number| json!({"id": format!("pump-{number}"), "tags": {"site": "north"}});
    let all = Value::Array((0..100).map(device).collect());
    let done = hub.call("POST", "/devices", &all).await.expect(200).json();
    assert_eq!(done["isSuccessful"], true);
}

#[actix_web::test]
async fn bulk_create_includes_twin() {
    let hub = owner().await;
    let twin = json!({"tags": {"site": "north"}, "properties": {"desired": {"rate": 5}}});
    let mut new = twin.clone();
    new["id"] = "a".into();
    new["importMode"] = "create".into();
    let done = hub.call("POST", "/devices", &json!([new])).await.expect(200).json();
    assert_eq!(done["isSuccessful"], true);
    let response = hub.call("GET", "/twins/a", &Value::Null).await.expect(200).json();
    assert_eq!(response["tags"], twin["tags"]);
    assert_eq!(response["properties"]["desired"]["rate"], 5);
}

/// If the entire request is rejected, nothing was applied.
#[actix_web::test]
async fn bulk_permissions_are_checked_up_front() {
    let hub = owner().await;
    let registry = hub.0.policy("registryReadWrite", "").await;
    let path = "/devices?api-version=2021-04-12";
    for all in [
        json!([{"id": "a", "importMode": "create"}, {"id": "a", "importMode": "updateTwin", "tags": {"t": 1}}]),
        json!([{"id": "a", "importMode": "create", "tags": {"t": 1}}]),
    ] {
        let response = hub.0.send_signed(&registry, "POST", path, &all.to_string()).await;
        response.assert_azure_error(401, "IotHubUnauthorizedAccess");
        hub.call("GET", "/devices/a", &Value::Null)
            .await
            .assert_azure_error(404, "DeviceNotFound");
    }
    let plain = json!([{"id": "a", "importMode": "create", "tags": {}}]);
    let done = hub.0.send_signed(&registry, "POST", path, &plain.to_string()).await;
    done.expect(200);
}

/// An unsupported operation must not look like a missing device.
#[actix_web::test]
async fn unsupported_operations_use_azure_error_format() {
    let hub = owner().await;
    for (method, path) in [
        ("POST", "/jobs/create"),
        ("POST", "/devices/pump/applyConfigurationContent"),
        ("GET", "/digitaltwins/pump"),
    ] {
        hub.call(method, path, &json!({}))
            .await
            .assert_azure_error(501, "NotImplemented");
    }
    send(hub.0.anonymous("GET", "/devices/pump"))
        .await
        .assert_azure_error(401, "IotHubUnauthorizedAccess");
    for path in ["/devices/pump", "/twins/pump"] {
        hub.call("POST", path, &json!({}))
            .await
            .assert_azure_error(405, "ArgumentInvalid");
    }
    hub.call("PUT", "/devices/pump", &json!({})).await.expect(200);
    let modules = hub.call("GET", "/devices/pump/modules", &Value::Null).await;
    assert_eq!(modules.expect(200).json(), json!([]));
}

/// The Azure SDK for Java capitalizes statuses and cannot send PATCH.
#[actix_web::test]
async fn java_sdk_requests_are_accepted() {
    let hub = owner().await;
    for (id, value, status) in [
        ("a", "Enabled", "enabled"),
        ("b", "Disabled", "disabled"),
        ("c", "enabled", "enabled"),
    ] {
        let body = json!({"deviceId": id, "status": value, "authentication": {
            "type": "sas", "symmetricKey": {"primaryKey": null, "secondaryKey": null}}});
        let created = hub
            .call("PUT", &format!("/devices/{id}"), &body)
            .await
            .expect(200)
            .json();
        assert_eq!(created["status"], status, "{value}");
    }
    hub.call("PUT", "/devices/d", &json!({"status": "on"}))
        .await
        .assert_azure_error(400, "ArgumentInvalid");

    let key = hub.1["primary_key"].as_str().unwrap();
    let post = |path: &str, header: &str, value: &str| {
        let token = super::policies::signed(key, "iothubowner", "hub.test", 60);
        let request = hub
            .0
            .anonymous("POST", path)
            .header("Authorization", token)
            .header(header, value);
        send(as_json(request, r#"{"tags":{"site":"north"}}"#))
    };
    const OVERRIDE: &str = "X-HTTP-Method-Override";
    let twin = post("/twins/a", OVERRIDE, "PATCH").await.expect(200).json();
    assert_eq!(twin["tags"]["site"], "north");
    // The override applies only to PATCH, and not to the native API.
    for (path, value) in [
        ("/twins/a", "PUT"),
        ("/devices/a", "DELETE"),
        ("/api/v1/devices/a/twin", "PATCH"),
    ] {
        assert_eq!(post(path, OVERRIDE, value).await.status, 405, "{path} {value}");
    }
}

/// Operations on a module are not applied to its device.
#[actix_web::test]
async fn module_operations_do_not_affect_device() {
    let hub = owner().await;
    hub.call("PUT", "/devices/edge", &json!({})).await.expect(200);
    let before = hub.call("GET", "/twins/edge", &Value::Null).await.text;
    for mode in [
        "create",
        "update",
        "updateTwin",
        "delete",
        "create",
        "deleteIfMatchETag",
    ] {
        let one = json!([{"id": "edge", "moduleId": "camera", "importMode": mode, "eTag": "*", "twinETag": "*",
            "status": "disabled", "tags": {"t": 1}}]);
        hub.call("POST", "/devices", &one).await.expect(200);
        assert_eq!(
            hub.call("GET", "/twins/edge", &Value::Null).await.text,
            before,
            "{mode}"
        );
    }
    let module = json!({"deviceId": "edge", "moduleId": "camera", "status": "disabled", "tags": {"t": 1}});
    for path in ["/devices/edge", "/twins/edge"] {
        hub.call_if_match("PUT", path, ("*", &module))
            .await
            .assert_azure_error(400, "ArgumentInvalid");
    }
    assert_eq!(hub.call("GET", "/twins/edge", &Value::Null).await.text, before);
    // Clients send back the null `moduleId` that they read.
    let device = json!({"deviceId": "edge", "moduleId": null, "tags": {"t": 1}});
    hub.call("PATCH", "/twins/edge", &device).await.expect(200);
}

/// Registry exports include device credentials if the caller may read them.
#[actix_web::test]
async fn lists_include_keys_only_if_permitted() {
    let hub = owner().await;
    let key = "cHVtcC1rZXktb2YtMTYtYnl0ZXMtYW5kLW1vcmU=";
    hub.call("PUT", "/devices/pump", &sas(key)).await.expect(200);
    let x509 =
        json!({"authentication": {"type": "selfSigned", "x509Thumbprint": {"primaryThumbprint": "AB".repeat(20)}}});
    hub.call("PUT", "/devices/valve", &x509).await.expect(200);
    let read = |id| hub.call("GET", id, &Value::Null);
    let [pump, valve] = [read("/devices/pump").await.json(), read("/devices/valve").await.json()];
    assert_eq!(read("/devices").await.expect(200).json(), json!([pump, valve]));
    assert_eq!(pump["authentication"]["symmetricKey"]["primaryKey"], key);

    let reader = hub.0.policy("registryRead", "").await;
    let listed = hub
        .0
        .send_signed(&reader, "GET", "/devices?api-version=2021-04-12", "")
        .await;
    assert!(!listed.expect(200).text.contains(key));
}

#[actix_web::test]
async fn queued_messages_are_counted() {
    let hub = owner().await;
    hub.call("PUT", "/devices/pump", &json!({})).await.expect(200);
    for _ in 0..2 {
        let sent = hub
            .0
            .send_json("POST", "/devices/pump/messages", r#"{"payload":1}"#)
            .await;
        assert!(sent.status < 300, "{}", sent.text);
    }
    for path in ["/devices/pump", "/twins/pump"] {
        let response = hub.call("GET", path, &Value::Null).await.expect(200).json();
        assert_eq!(response["cloudToDeviceMessageCount"], 2, "{path}");
    }
}
