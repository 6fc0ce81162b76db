//! Tests of the device credentials endpoints.

use serde_json::json;

use super::{json as as_json, send, test_server};

const PATH: &str = "/devices/lamp/credentials";

#[actix_web::test]
async fn keys_are_generated_replaced_and_rotated() {
    let edge = test_server();
    edge.get(PATH).await.problem(404, "device-not-found");
    edge.create("lamp").await;
    assert_eq!(edge.get(PATH).await.expect(200).json(), json!({"type": "none"}));

    let created = edge.send_json("PUT", PATH, r#"{"type":"keys"}"#).await.expect(200);
    assert!(created.header("x-holdfast-receipt").is_some());
    assert_eq!(created.header("cache-control"), Some("no-store"));
    let first = created.json();
    let key = |answer: &serde_json::Value, name: &str| answer[name].as_str().unwrap().to_owned();
    assert_eq!(key(&first, "primary_key").len(), 44, "32 bytes in base64");
    assert_ne!(key(&first, "primary_key"), key(&first, "secondary_key"));
    let read = edge.get(PATH).await.expect(200);
    assert_eq!(
        (read.json(), read.header("etag")),
        (first.clone(), created.header("etag"))
    );

    let rotate = format!("{PATH}/rotate");
    let rotated = edge
        .send_json("POST", &rotate, r#"{"key":"primary"}"#)
        .await
        .expect(200);
    assert_ne!(key(&rotated.json(), "primary_key"), key(&first, "primary_key"));
    assert_eq!(key(&rotated.json(), "secondary_key"), key(&first, "secondary_key"));
    let stale = edge
        .request("PUT", PATH)
        .header("If-Match", created.header("etag").unwrap());
    send(as_json(stale, r#"{"type":"none"}"#))
        .await
        .problem(412, "precondition-failed");

    let given = r#"{"type":"keys","primary_key":"MDEyMzQ1Njc4OWFiY2RlZg==","secondary_key":""}"#;
    let given = edge.send_json("PUT", PATH, given).await.expect(200).json();
    assert_eq!(given["primary_key"], "MDEyMzQ1Njc4OWFiY2RlZg==");
    assert_eq!(key(&given, "secondary_key").len(), 44);
}

/// A device shows only its credential type; secrets require the credentials endpoint.
#[actix_web::test]
async fn device_responses_omit_secrets() {
    let edge = test_server();
    edge.create("lamp").await;
    let created = edge.send_json("PUT", PATH, r#"{"type":"keys"}"#).await.json();
    let device = edge.get("/devices/lamp").await;
    assert_eq!(device.json()["credentials"], "keys");
    let key = created["primary_key"].as_str().unwrap();
    assert!(!device.text.contains(key));
    assert!(!edge.get("/devices").await.text.contains(key));
    send(edge.anonymous("GET", &format!("/api/v1{PATH}")))
        .await
        .problem(401, "unauthenticated");
}

#[actix_web::test]
async fn certificate_credentials_use_thumbprint_or_ca() {
    let edge = test_server();
    edge.create("lamp").await;
    let sha1 = "AA:".repeat(19) + "AA";
    let body = json!({"type": "thumbprints", "primary_thumbprint": sha1, "secondary_thumbprint": "0b".repeat(32)});
    let response = edge.send_json("PUT", PATH, &body.to_string()).await.expect(200).json();
    assert_eq!(response["primary_thumbprint"], "aa".repeat(20));
    assert_eq!(response["secondary_thumbprint"], "0b".repeat(32));
    let rotate = format!("{PATH}/rotate");
    let rejected = edge.send_json("POST", &rotate, r#"{"key":"primary"}"#).await;
    rejected.problem(409, "conflict");
    let response = edge.send_json("PUT", PATH, r#"{"type":"authority"}"#).await.expect(200);
    assert_eq!(response.json(), json!({"type": "authority"}));
    assert_eq!(edge.get("/devices/lamp").await.json()["credentials"], "authority");
}

#[actix_web::test]
async fn invalid_credentials_are_rejected() {
    let edge = test_server();
    edge.create("lamp").await;
    for body in [
        r#"{}"#,
        r#"{"type":"password"}"#,
        r#"{"type":"keys","key":"x"}"#,
        r#"{"type":"keys","primary_key":"not base64!"}"#,
        r#"{"type":"keys","primary_key":"c2hvcnQ="}"#,
        r#"{"type":"thumbprints"}"#,
        r#"{"type":"thumbprints","primary_thumbprint":"zz"}"#,
        r#"{"type":"thumbprints","primary_thumbprint":"abc"}"#,
        r#"{"type":"thumbprints","primary_thumbprint":"abcd"}"#,
        r#"{"type":"authority","primary_key":"x"}"#,
    ] {
        let response = edge.send_json("PUT", PATH, body).await;
        assert_eq!(response.status, 400, "{body}: {}", response.text);
    }
    let rotate = format!("{PATH}/rotate");
    for body in ["{}", r#"{"key":"both"}"#] {
        assert_eq!(edge.send_json("POST", &rotate, body).await.status, 400, "{body}");
    }
    assert_eq!(edge.get(PATH).await.json(), json!({"type": "none"}));
}
