//! Tests of behaviour common to all requests: authentication, error format, limits and request ids.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use actix_web::HttpMessage as _;
use actix_web::{web, App as WebApp};
use node_base::client_address::ClientAddress;
use node_base::observe::metrics::MetricsExporter;
use serde_json::Value;

use super::{send, test_server, test_server_with, TOKEN};
use crate::auth::AuthRequirement;
use crate::context::HttpAppState;
use crate::health_tracker::HealthIssueTracker;
use crate::router::{self, API, OPEN};
use crate::session::SignInLinks;
use crate::{HttpConfig, OperatorToken};

#[actix_web::test]
async fn api_requires_token() {
    let edge = test_server();
    edge.create("lamp").await;
    let near_miss = format!("Bearer {}X", &TOKEN[..TOKEN.len() - 1]);
    for authorization in [
        None,
        Some("Bearer wrong"),
        Some(&near_miss),
        Some("Bearer "),
        Some("Basic x"),
        Some(TOKEN),
    ] {
        for (method, path, _) in API {
            let path = path
                .replace("{id}", "1")
                .replace("{section}", "tags")
                .replace("{receipt}", "0-1-1-1");
            let mut request = edge.anonymous(method.as_str(), &path);
            if let Some(value) = authorization {
                request = request.header("Authorization", value);
            }
            let response = send(request).await;
            response.problem(401, "unauthenticated");
            assert!(response.header("www-authenticate").unwrap().starts_with("Bearer"));
        }
    }
    for path in [
        "/api",
        "/api/v1/nothing",
        "/%61pi/v1/devices/lamp",
        "/api/v1/%64evices/lamp",
    ] {
        let status = send(edge.anonymous("GET", path)).await.status;
        assert!(matches!(status, 401 | 404), "{path}: {status}");
    }
    let twice = edge
        .request("GET", "/devices/lamp")
        .header("Authorization", "Bearer other");
    send(twice).await.problem(401, "unauthenticated");
    let lower = edge
        .anonymous("GET", "/api/v1/devices/lamp")
        .header("Authorization", format!("bearer {TOKEN}"));
    send(lower).await.expect(200);
}

#[actix_web::test]
async fn probes_metrics_and_description_are_open_on_loopback() {
    let edge = test_server();
    for path in ["/livez", "/readyz", "/metrics", "/openapi.json"] {
        send(edge.anonymous("GET", path)).await.expect(200);
    }
    let metrics = send(edge.anonymous("GET", "/metrics")).await;
    assert!(metrics.text.contains("process_resident_memory_bytes "));
    let description: Value = send(edge.anonymous("GET", "/openapi.json")).await.json();
    assert!(description["openapi"].as_str().unwrap().starts_with("3.1"));
}

/// Remote clients need a token for metrics and the OpenAPI document, but not for liveness and readiness probes.
#[actix_web::test]
async fn metrics_and_description_need_a_token_from_other_machines() {
    use actix_web::test::{call_service, init_service, TestRequest};
    let (metrics, _) = MetricsExporter::detached().unwrap();
    let config = HttpConfig::new("127.0.0.1:0".parse().unwrap(), OperatorToken::new(TOKEN).unwrap());
    let (_, tenants) = tokio::sync::watch::channel(std::sync::Arc::default());
    let app = HttpAppState {
        live: crate::reloadable::ReloadableSettings::new(&config),
        control: std::sync::OnceLock::new(),
        config,
        backend: std::sync::Arc::new(super::fake::FakeBackend::default()),
        metrics,
        response_budget: crate::response_budget::ResponseBudget::new(1 << 24, tenants.clone()),
        connections: crate::connection_share::ConnectionShares::new(16, tenants),
        events: crate::events::LiveEdge::start(std::sync::Arc::new(super::fake::FakeBackend::default()), 1),
        links: SignInLinks::default(),
        rate_limiter: Default::default(),
        backlogs: Default::default(),
        enrollment_counts: Default::default(),
        unpublished_files: node_settings::UnpublishedFileTracker::default(),
        import_near_quota: tokio::sync::Mutex::default(),
        since: HealthIssueTracker::default(),
        stopping: false.into(),
        shard_count: tokio::sync::OnceCell::new(),
    };
    let service = init_service(WebApp::new().app_data(web::Data::new(app)).configure(router::register)).await;
    // Download links carry their own signature, and sign-ins need a provider.
    let routes = OPEN
        .iter()
        .filter(|(_, path, _)| !path.starts_with("/artifacts/") && !path.contains("/oidc/"));
    for (method, path, needs) in routes {
        let anonymous_status = if *needs == AuthRequirement::Nothing { 200 } else { 401 };
        for (peer, token, status) in [
            ("10.0.0.1:5", None, anonymous_status),
            ("10.0.0.1:5", Some(TOKEN), 200),
            ("[::1]:5", None, 200),
            ("[::ffff:127.0.0.1]:5", None, 200),
        ] {
            let mut request = TestRequest::with_uri(path).method(method.clone());
            if let Some(token) = token {
                request = request.insert_header(("Authorization", format!("Bearer {token}")));
            }
            let request = request.to_request();
            let client = ClientAddress::direct(peer.parse::<std::net::SocketAddr>().unwrap());
            request.extensions_mut().insert(client);
            let response = call_service(&service, request).await;
            assert_eq!(response.status().as_u16(), status, "{path} from {peer}");
        }
    }
}

#[actix_web::test]
async fn unknown_paths_and_methods_are_problems_too() {
    let edge = test_server();
    send(edge.anonymous("GET", "/nothing")).await.problem(404, "not-found");
    edge.get("/nothing").await.problem(404, "not-found");
    edge.get("/devices/").await.problem(404, "not-found");
    let response = send(edge.request("POST", "/devices/lamp")).await;
    response.problem(405, "method-not-allowed");
    assert_eq!(response.header("allow"), Some("PUT, GET, PATCH, DELETE"));
    let response = send(edge.anonymous("DELETE", "/metrics")).await;
    response.problem(405, "method-not-allowed");
    assert_eq!(response.header("allow"), Some("GET"));
}

#[actix_web::test]
async fn body_limit_applies_to_all_encodings() {
    let edge = test_server_with(|config| config.body_bytes_max = 1024);
    edge.create("lamp").await;
    let path = "/devices/lamp/telemetry";
    send(edge.request("POST", path).body(vec![b'1'; 1024]))
        .await
        .expect(201);
    let problem = send(edge.request("POST", path).body(vec![b'1'; 1025]))
        .await
        .problem(413, "too-large");
    assert_eq!(problem["max_bytes"], 1024);
    let chunk = format!("200\r\n{}\r\n", "1".repeat(512));
    let chunked = format!(
        "POST /api/v1{path} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {TOKEN}\r\n\
         Transfer-Encoding: chunked\r\nConnection: close\r\n\r\n{chunk}{chunk}{chunk}0\r\n\r\n"
    );
    let response = raw(edge.server.addr(), chunked).await;
    assert!(response.starts_with("HTTP/1.1 413"), "{response}");
    edge.send_json("PUT", "/devices/lamp", &" ".repeat(2000))
        .await
        .problem(413, "too-large");
    assert_eq!(edge.get(path).await.json()["items"].as_array().unwrap().len(), 1);
}

/// Sends raw bytes and returns the full response.
async fn raw(addr: std::net::SocketAddr, text: String) -> String {
    let exchange = move || {
        let mut socket = TcpStream::connect(addr).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        socket.write_all(text.as_bytes()).unwrap();
        let mut response = Vec::new();
        let _ = socket.read_to_end(&mut response);
        String::from_utf8_lossy(&response).into_owned()
    };
    tokio::task::spawn_blocking(exchange).await.unwrap()
}

#[actix_web::test]
async fn stalled_body_times_out() {
    let edge = test_server_with(|config| config.request_timeout = Duration::from_secs(1));
    let head = format!(
        "POST /api/v1/devices/lamp/telemetry HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {TOKEN}\r\n\
         Content-Length: 100\r\nConnection: close\r\n\r\nhalf"
    );
    let response = raw(edge.server.addr(), head).await;
    assert!(response.starts_with("HTTP/1.1 408"), "{response}");
    assert!(response.contains("urn:holdfast:problem:request-timeout"), "{response}");
}

#[actix_web::test]
async fn partial_and_malformed_requests_are_closed() {
    let edge = test_server_with(|config| config.request_timeout = Duration::from_secs(1));
    let addr = edge.server.addr();
    let half = raw(addr, "GET /livez HTTP/1.1\r\nHos".into()).await;
    assert!(half.is_empty() || half.starts_with("HTTP/1.1 408"), "{half}");
    let nonsense = raw(addr, "\u{10}\u{4}MQTT\r\n\r\n".into()).await;
    assert!(nonsense.is_empty() || nonsense.starts_with("HTTP/1.1 40"), "{nonsense}");
    let smuggled =
        "POST /livez HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n";
    let smuggled = raw(addr, smuggled.into()).await;
    assert!(smuggled.starts_with("HTTP/1.1 4"), "{smuggled}");
    send(edge.anonymous("GET", "/livez")).await.expect(200);
}

/// actix applies its header timeout only to the first request of a connection.
#[actix_web::test]
async fn partial_second_request_times_out() {
    let edge = test_server_with(|config| config.request_timeout = Duration::from_secs(1));
    let addr = edge.server.addr();
    let exchange = move || {
        let mut socket = TcpStream::connect(addr).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        socket.write_all(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        let mut response = [0; 4096];
        let n = socket.read(&mut response).unwrap();
        assert!(response[..n].starts_with(b"HTTP/1.1 200"));
        socket.write_all(b"G").unwrap();
        socket.read_to_end(&mut Vec::new())
    };
    let ended = tokio::task::spawn_blocking(exchange).await.unwrap();
    ended.expect("the server closes the connection");
}

#[actix_web::test]
async fn responses_carry_request_id_and_trace() {
    let edge = test_server();
    let plain = send(edge.anonymous("GET", "/livez")).await;
    let trace = plain.header("traceparent").unwrap();
    assert_eq!(
        trace.split('-').nth(1),
        plain.header("x-request-id"),
        "the trace id serves as request id"
    );
    let callers = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let request = edge
        .request("GET", "/devices/nobody")
        .header("traceparent", callers)
        .header("X-Request-Id", "mine");
    let response = send(request).await;
    assert_eq!(response.header("x-request-id"), Some("mine"));
    let ours = response.header("traceparent").unwrap();
    assert!(ours.starts_with("00-0af7651916cd43dd8448eb211c80319c-") && ours != callers);
    let long = send(edge.anonymous("GET", "/livez").header("X-Request-Id", "x".repeat(129))).await;
    assert_eq!(long.header("x-request-id").unwrap().len(), 32);
}

#[actix_web::test]
async fn settings_out_of_range_and_taken_ports_are_refused() {
    let first = test_server();
    let (metrics, _) = node_base::observe::metrics::MetricsExporter::detached().unwrap();
    let start = |change: &dyn Fn(&mut super::HttpConfig)| {
        let token = super::OperatorToken::new(TOKEN).unwrap();
        let mut config = super::HttpConfig::new(first.server.addr(), token);
        change(&mut config);
        super::serve(config, first.fake.clone(), first.fake.clone(), metrics.clone())
            .map(drop)
            .unwrap_err()
    };
    let taken = start(&|_| ());
    assert_eq!(taken.kind(), std::io::ErrorKind::AddrInUse);
    let range = start(&|config| config.body_bytes_max = 3 * 1024 * 1024);
    assert_eq!(range.kind(), std::io::ErrorKind::InvalidInput);
    assert!(range.to_string().contains("body_bytes_max"));
    assert!(super::OperatorToken::new("").is_none() && super::OperatorToken::new("two words").is_none());
}

#[actix_web::test]
async fn bom_and_utf16_bodies_are_accepted() {
    let edge = test_server_with(|_| {});
    let document = r#"{"status":"disabled"}"#;
    let utf16: Vec<u8> = format!("\u{feff}{document}")
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    for (id, body) in [("a", format!("\u{feff}{document}").into_bytes()), ("b", utf16)] {
        let path = format!("/devices/{id}");
        send(edge.request("PUT", &path).body(body)).await.expect(201);
        assert_eq!(edge.get(&path).await.json()["status"], "disabled");
    }
}

#[actix_web::test]
async fn oversized_headers_report_the_limit() {
    let edge = test_server_with(|_| {});
    let headers: String = (0..200).map(|n| format!("X-{n}: 1\r\n")).collect();
    let response = raw(
        edge.server.addr(),
        format!("GET /livez HTTP/1.1\r\nHost: x\r\n{headers}\r\n"),
    )
    .await;
    assert!(
        response.starts_with("HTTP/1.1 431 ") && response.contains("more than 96 headers"),
        "{response}"
    );
    let response = raw(edge.server.addr(), "hello there\r\n\r\n".to_owned()).await;
    assert!(
        response.starts_with("HTTP/1.1 400 ") && response.contains("invalid HTTP/1.1 request"),
        "{response}"
    );
}
