//! Tests that a tenant that exhausts its share of an HTTP limit does not consume another tenant's reservation.

use std::time::Duration;

use actors::id::TenantId;
use futures::FutureExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::fake::InjectedCallFault;
use super::{test_server, test_server_with, TestServer, TOKEN};
use crate::response_budget::ResponseBudget;

const CLOSE: &str = "connection: close";

/// 16 connections for two tenants, so that one gets at most 12. Returns a token of each.
async fn two_tenants() -> (TestServer, String, String) {
    let edge = test_server_with(|config| config.connections_max = 16);
    edge.tenant("busy").await;
    let busy = edge.tenant_token("busy", "owner").await;
    let quiet = edge.tenant_token("default", "owner").await;
    (edge, busy, quiet)
}

/// Sends a GET on a new connection.
async fn request(edge: &TestServer, token: &str, path: &str) -> TcpStream {
    let mut stream = TcpStream::connect(edge.server.addr()).await.unwrap();
    let head = format!("GET /api/v1/{path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    stream
}

/// The response head of a cheap request, in lower case, and its connection.
async fn session(edge: &TestServer, token: &str) -> (String, TcpStream) {
    let (mut stream, mut head) = (request(edge, token, "session").await, Vec::new());
    while !head.ends_with(b"\r\n\r\n") {
        let byte = tokio::time::timeout(Duration::from_secs(20), stream.read_u8()).await;
        head.push(byte.unwrap().unwrap());
    }
    (String::from_utf8(head).unwrap().to_lowercase(), stream)
}

#[actix_web::test]
async fn a_tenant_with_many_idle_connections_loses_keep_alive_and_is_still_served() {
    let (edge, busy, quiet) = two_tenants().await;
    let mut idle = Vec::new();
    for (token, is_closed) in [(&busy, false); 10].into_iter().chain([(&busy, true), (&quiet, false)]) {
        let (head, stream) = session(&edge, token).await;
        assert!(head.starts_with("http/1.1 200"), "{head}");
        assert_eq!(head.contains(CLOSE), is_closed, "connection {}: {head}", idle.len());
        idle.push(stream);
    }
    drop(idle);
    let released = async {
        while session(&edge, &busy).await.0.contains(CLOSE) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), released).await.unwrap();
}

#[actix_web::test]
async fn a_single_tenant_keeps_all_its_idle_connections() {
    let edge = test_server_with(|config| config.connections_max = 16);
    let (token, mut idle) = (edge.tenant_token("default", "owner").await, Vec::new());
    // The client that created the token holds the 16th connection.
    for _ in 0..15 {
        let (head, stream) = session(&edge, &token).await;
        assert!(head.starts_with("http/1.1 200") && !head.contains(CLOSE), "{head}");
        idle.push(stream);
    }
}

#[actix_web::test]
async fn requests_in_progress_beyond_the_share_get_429_and_other_tenants_are_served() {
    let (edge, busy, quiet) = two_tenants().await;
    let mut pending = Vec::new();
    for _ in 0..12 {
        edge.fake.inject_fault(InjectedCallFault::Hang);
        pending.push(request(&edge, &busy, "devices/lamp?timeout_ms=60000").await);
        let arrived = async {
            while edge.fake.pending_faults() > 0 {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), arrived).await.unwrap();
    }
    let (head, _) = session(&edge, &busy).await;
    assert!(head.starts_with("http/1.1 429") && head.contains(CLOSE), "{head}");
    for token in [quiet.as_str(), TOKEN] {
        let (head, _) = session(&edge, token).await;
        assert!(head.starts_with("http/1.1 200"), "{head}");
    }
}

#[actix_web::test]
async fn pages_beyond_the_share_wait_and_other_tenants_do_not() {
    let edge = test_server();
    edge.tenant("busy").await;
    let busy = edge.fake.tenants.borrow().by_name("busy").unwrap().id;
    // Four pages.
    let answers = ResponseBudget::new(32 << 20, edge.fake.tenants.subscribe());
    let mut pages: Vec<_> = (0..4).map_while(|_| answers.page(busy).now_or_never()).collect();
    assert_eq!(pages.len(), 3);
    let quiet = answers.page(TenantId::DEFAULT).now_or_never();
    assert!(quiet.is_some());
    pages.truncate(2);
    assert!(answers.page(busy).now_or_never().is_some());
}
