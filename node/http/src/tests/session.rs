//! Tests of the console page and browser sign-in.

use reqwest::{RequestBuilder, StatusCode};
use serde_json::json;

use super::{send, test_server, TestResponse, TestServer};

impl TestServer {
    /// Builds a request as the console does: with the session cookie and the header that cross-origin pages cannot
    /// send.
    fn browser(&self, signed: &TestResponse, method: &str, path: &str) -> RequestBuilder {
        let cookie = signed.header("set-cookie").unwrap().split(';').next().unwrap();
        let request = self.anonymous(method, &format!("/api/v1{path}"));
        request.header("Cookie", cookie).header("Holdfast-Console", "1")
    }
}

#[actix_web::test]
async fn console_page_has_strict_csp() {
    let edge = test_server();
    let page = send(edge.anonymous("GET", "/")).await.expect(200);
    assert!(page.text.starts_with("<!doctype html>"));
    let policy = page.header("content-security-policy").unwrap();
    assert!(
        policy.starts_with("default-src 'none'; script-src 'sha256-") && !policy.contains("unsafe"),
        "{policy}"
    );
    let etag = page.header("etag").unwrap();
    let again = send(edge.anonymous("GET", "/").header("If-None-Match", etag)).await;
    assert_eq!((again.status, again.text.len()), (StatusCode::NOT_MODIFIED.as_u16(), 0));
    let compressed = send(edge.anonymous("GET", "/").header("Accept-Encoding", "gzip, br")).await;
    assert_eq!(compressed.header("content-encoding"), Some("gzip"));
    send(edge.anonymous("HEAD", "/")).await.expect(200);
}

#[actix_web::test]
async fn cookie_requires_console_header_and_valid_token() {
    let edge = test_server();
    send(edge.anonymous("POST", "/api/v1/session"))
        .await
        .problem(401, "unauthenticated");
    let (id, token) = edge.token("auditor", &[]).await;
    let signed = send(edge.request_as(&token, "POST", "/session")).await.expect(200);
    assert_eq!(signed.json()["role"], "auditor");
    let cookie = signed.header("set-cookie").unwrap();
    for part in ["HttpOnly", "SameSite=Strict", "Path=/", "Max-Age=43200"] {
        assert!(cookie.contains(part), "{cookie}");
    }
    assert!(!cookie.contains(&token) && !cookie.contains("Secure"), "{cookie}");

    let who = send(edge.browser(&signed, "GET", "/session")).await.expect(200).json();
    assert_eq!(
        (&who["who"], &who["name"]),
        (&json!(format!("token:{id}")), &json!("a test"))
    );
    assert!(who["until"].is_string());
    send(edge.browser(&signed, "GET", "/devices")).await.expect(200);
    send(edge.browser(&signed, "PUT", "/devices/lamp"))
        .await
        .problem(403, "forbidden");
    // Another page on the same host sends the cookie but cannot send the header.
    let cookie = cookie.split(';').next().unwrap();
    let cross_origin = edge.anonymous("GET", "/api/v1/devices").header("Cookie", cookie);
    send(cross_origin).await.problem(401, "unauthenticated");
    // A session cannot extend itself.
    send(edge.browser(&signed, "POST", "/session"))
        .await
        .problem(401, "unauthenticated");

    send(edge.request("DELETE", &format!("/tokens/{id}"))).await.expect(204);
    send(edge.browser(&signed, "GET", "/devices"))
        .await
        .problem(401, "unauthenticated");
}

#[actix_web::test]
async fn link_is_single_use_and_only_signs_in() {
    let edge = test_server();
    let link = send(edge.request("POST", "/session/link")).await.expect(201).json();
    let (page, code) = link["url"].as_str().unwrap().split_once("/#/sign-in/").unwrap();
    assert_eq!(page, format!("http://{}", edge.server.addr()));
    send(edge.request_as(code, "GET", "/devices"))
        .await
        .problem(401, "unauthenticated");
    let signed = send(edge.request_as(code, "POST", "/session")).await.expect(200);
    assert_eq!(signed.json()["who"], "config");
    send(edge.browser(&signed, "GET", "/devices")).await.expect(200);
    send(edge.request_as(code, "POST", "/session"))
        .await
        .problem(401, "unauthenticated");
    let out = send(edge.browser(&signed, "DELETE", "/session")).await.expect(204);
    assert!(out.header("set-cookie").unwrap().contains("Max-Age=0"));
}
