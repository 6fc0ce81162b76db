//! What holds for every request: the token, the form of errors, limits, ids.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use actix_web::{web, App as WebApp};
use node_base::observe::metrics::Metrics;
use serde_json::Value;

use super::{edge, edge_with, send, TOKEN};
use crate::auth::Needs;
use crate::context::App;
use crate::routes::{self, API, OPEN};
use crate::session::Links;
use crate::since::Since;
use crate::{HttpConfig, Token};

#[actix_web::test]
async fn nothing_below_api_answers_without_the_token() {
    let edge = edge();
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
            let mut request = edge.bare(method.as_str(), &path);
            if let Some(value) = authorization {
                request = request.header("Authorization", value);
            }
            let answer = send(request).await;
            answer.problem(401, "unauthenticated");
            assert!(answer.header("www-authenticate").unwrap().starts_with("Bearer"));
        }
    }
    for path in [
        "/api",
        "/api/v1/nothing",
        "/%61pi/v1/devices/lamp",
        "/api/v1/%64evices/lamp",
    ] {
        let status = send(edge.bare("GET", path)).await.status;
        assert!(matches!(status, 401 | 404), "{path}: {status}");
    }
    let twice = edge
        .request("GET", "/devices/lamp")
        .header("Authorization", "Bearer other");
    send(twice).await.problem(401, "unauthenticated");
    let lower = edge
        .bare("GET", "/api/v1/devices/lamp")
        .header("Authorization", format!("bearer {TOKEN}"));
    send(lower).await.expect(200);
}

#[actix_web::test]
async fn probes_metrics_and_description_are_open_on_loopback() {
    let edge = edge();
    for path in ["/livez", "/readyz", "/metrics", "/openapi.json"] {
        send(edge.bare("GET", path)).await.expect(200);
    }
    let metrics = send(edge.bare("GET", "/metrics")).await;
    assert!(metrics.text.contains("process_resident_memory_bytes "));
    let description: Value = send(edge.bare("GET", "/openapi.json")).await.json();
    assert!(description["openapi"].as_str().unwrap().starts_with("3.1"));
}

/// From elsewhere figures and description need a token; whether it lives and is ready anybody may ask.
#[actix_web::test]
async fn metrics_and_description_need_a_token_from_other_machines() {
    use actix_web::test::{call_service, init_service, TestRequest};
    let (metrics, _) = Metrics::detached().unwrap();
    let config = HttpConfig::new("127.0.0.1:0".parse().unwrap(), Token::new(TOKEN).unwrap());
    let (_, tenants) = tokio::sync::watch::channel(std::sync::Arc::default());
    let app = App {
        live: crate::live::Live::new(&config),
        control: std::sync::OnceLock::new(),
        config,
        backend: std::sync::Arc::new(super::fake::Fake::default()),
        metrics,
        answers: crate::room::Answers::new(1 << 24, tenants.clone()),
        connections: crate::connection_share::ConnectionShares::new(16, tenants),
        events: crate::events::LiveEdge::start(std::sync::Arc::new(super::fake::Fake::default()), 1),
        links: Links::default(),
        since: Since::default(),
        stopping: false.into(),
        shard_count: tokio::sync::OnceCell::new(),
    };
    let service = init_service(WebApp::new().app_data(web::Data::new(app)).configure(routes::register)).await;
    // A link is a proof of its own.
    let routes = OPEN.iter().filter(|(_, path, _)| !path.starts_with("/artifacts/"));
    for (method, path, needs) in routes {
        let stranger = if *needs == Needs::Nothing { 200 } else { 401 };
        for (peer, token, status) in [
            ("10.0.0.1:5", None, stranger),
            ("10.0.0.1:5", Some(TOKEN), 200),
            ("[::1]:5", None, 200),
            ("[::ffff:127.0.0.1]:5", None, 200),
        ] {
            let mut request = TestRequest::with_uri(path)
                .method(method.clone())
                .peer_addr(peer.parse().unwrap());
            if let Some(token) = token {
                request = request.insert_header(("Authorization", format!("Bearer {token}")));
            }
            let answer = call_service(&service, request.to_request()).await;
            assert_eq!(answer.status().as_u16(), status, "{path} from {peer}");
        }
    }
}

#[actix_web::test]
async fn unknown_paths_and_methods_are_problems_too() {
    let edge = edge();
    send(edge.bare("GET", "/nothing")).await.problem(404, "not-found");
    edge.get("/nothing").await.problem(404, "not-found");
    edge.get("/devices/").await.problem(404, "not-found");
    let answer = send(edge.request("POST", "/devices/lamp")).await;
    answer.problem(405, "method-not-allowed");
    assert_eq!(answer.header("allow"), Some("PUT, GET, PATCH, DELETE"));
    let answer = send(edge.bare("DELETE", "/metrics")).await;
    answer.problem(405, "method-not-allowed");
    assert_eq!(answer.header("allow"), Some("GET"));
}

#[actix_web::test]
async fn bodies_have_a_bound_however_they_come() {
    let edge = edge_with(|config| config.body_bytes_max = 1024);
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
    let answer = raw(edge.server.addr(), chunked).await;
    assert!(answer.starts_with("HTTP/1.1 413"), "{answer}");
    edge.send_json("PUT", "/devices/lamp", &" ".repeat(2000))
        .await
        .problem(413, "too-large");
    assert_eq!(edge.get(path).await.json()["items"].as_array().unwrap().len(), 1);
}

/// Sends bytes as they are and returns all that comes back.
async fn raw(addr: std::net::SocketAddr, text: String) -> String {
    let talk = move || {
        let mut socket = TcpStream::connect(addr).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        socket.write_all(text.as_bytes()).unwrap();
        let mut answer = Vec::new();
        let _ = socket.read_to_end(&mut answer);
        String::from_utf8_lossy(&answer).into_owned()
    };
    tokio::task::spawn_blocking(talk).await.unwrap()
}

#[actix_web::test]
async fn a_body_that_never_comes_ends_in_time() {
    let edge = edge_with(|config| config.request_timeout = Duration::from_secs(1));
    let head = format!(
        "POST /api/v1/devices/lamp/telemetry HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {TOKEN}\r\n\
         Content-Length: 100\r\nConnection: close\r\n\r\nhalf"
    );
    let answer = raw(edge.server.addr(), head).await;
    assert!(answer.starts_with("HTTP/1.1 408"), "{answer}");
    assert!(answer.contains("urn:holdfast:problem:request-timeout"), "{answer}");
}

#[actix_web::test]
async fn half_a_request_and_nonsense_do_not_hold_the_server() {
    let edge = edge_with(|config| config.request_timeout = Duration::from_secs(1));
    let addr = edge.server.addr();
    let half = raw(addr, "GET /livez HTTP/1.1\r\nHos".into()).await;
    assert!(half.is_empty() || half.starts_with("HTTP/1.1 408"), "{half}");
    let nonsense = raw(addr, "\u{10}\u{4}MQTT\r\n\r\n".into()).await;
    assert!(nonsense.is_empty() || nonsense.starts_with("HTTP/1.1 40"), "{nonsense}");
    let smuggled =
        "POST /livez HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n";
    let smuggled = raw(addr, smuggled.into()).await;
    assert!(smuggled.starts_with("HTTP/1.1 4"), "{smuggled}");
    send(edge.bare("GET", "/livez")).await.expect(200);
}

/// The library has a deadline for the first head of a connection only.
#[actix_web::test]
async fn half_a_request_does_not_hold_a_connection_that_served_a_whole_one() {
    let edge = edge_with(|config| config.request_timeout = Duration::from_secs(1));
    let addr = edge.server.addr();
    let talk = move || {
        let mut socket = TcpStream::connect(addr).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        socket.write_all(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        let mut answer = [0; 4096];
        let n = socket.read(&mut answer).unwrap();
        assert!(answer[..n].starts_with(b"HTTP/1.1 200"));
        socket.write_all(b"G").unwrap();
        socket.read_to_end(&mut Vec::new())
    };
    let ended = tokio::task::spawn_blocking(talk).await.unwrap();
    ended.expect("the server closes the connection");
}

#[actix_web::test]
async fn every_answer_carries_its_request_id_and_trace() {
    let edge = edge();
    let plain = send(edge.bare("GET", "/livez")).await;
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
    let answer = send(request).await;
    assert_eq!(answer.header("x-request-id"), Some("mine"));
    let ours = answer.header("traceparent").unwrap();
    assert!(ours.starts_with("00-0af7651916cd43dd8448eb211c80319c-") && ours != callers);
    let long = send(edge.bare("GET", "/livez").header("X-Request-Id", "x".repeat(129))).await;
    assert_eq!(long.header("x-request-id").unwrap().len(), 32);
}

#[actix_web::test]
async fn settings_out_of_range_and_taken_ports_are_refused() {
    let first = edge();
    let (metrics, _) = node_base::observe::metrics::Metrics::detached().unwrap();
    let start = |change: &dyn Fn(&mut super::HttpConfig)| {
        let token = super::Token::new(TOKEN).unwrap();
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
    assert!(super::Token::new("").is_none() && super::Token::new("two words").is_none());
}

#[actix_web::test]
async fn a_document_may_begin_as_windows_saves_it() {
    let edge = edge_with(|_| {});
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
async fn a_head_that_is_too_large_is_told_the_bound() {
    let edge = edge_with(|_| {});
    let headers: String = (0..200).map(|n| format!("X-{n}: 1\r\n")).collect();
    let answer = raw(
        edge.server.addr(),
        format!("GET /livez HTTP/1.1\r\nHost: x\r\n{headers}\r\n"),
    )
    .await;
    assert!(
        answer.starts_with("HTTP/1.1 431 ") && answer.contains("more than 96 headers"),
        "{answer}"
    );
    let answer = raw(edge.server.addr(), "hello there\r\n\r\n".to_owned()).await;
    assert!(
        answer.starts_with("HTTP/1.1 400 ") && answer.contains("no request of HTTP/1.1"),
        "{answer}"
    );
}
