//! Upgrades an HTTP request to a WebSocket that carries MQTT or, if enabled, AMQP. The handshake has a size limit and a
//! timeout.
//!
//! Any other request gets a 4xx response that explains what is expected.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use actors::audit::{bounded_text, AuditOrigin};
use cluster::audit::{AuditRecordKind, CLUSTER};
use node_auth::proxy::FORWARDED_FOR;
use node_base::audit::AuditDetails;
use node_base::client_address::ClientAddress;
use node_base::clock::now;
use node_trace::rejections::{report, ClientProtocol, ClientRejection};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use super::metrics;
use super::shared::GatewayContext;
use super::stream::ClientTransport;
use super::websocket::WebSocketAdapter;

/// Maximum size of the request line and headers.
const HEAD_BYTES_MAX: usize = 8 * 1024;
const HEADERS_MAX: usize = 64;
/// The standard path, the path of clients that specify none, and the paths of Azure's SDKs.
const PATHS: [&str; 4] = ["/mqtt", "/", "/$iothub/websocket", "/$servicebus/websocket"];
/// Subprotocols in order of preference. MQTT 3.1 clients offer the second.
const PROTOCOLS: [&str; 2] = ["mqtt", "mqttv3.1"];
/// The AMQP subprotocol name used by Azure's SDKs.
const AMQP: &str = "AMQPWSB10";

pub struct UpgradedStream {
    pub stream: WebSocketAdapter,
    /// The WebSocket carries AMQP instead of MQTT.
    pub is_amqp: bool,
    pub client: ClientAddress,
}

/// Performs the handshake. `head` holds the request bytes already read. Returns `None` if the upgrade was rejected or
/// failed; the connection is then closed.
pub async fn accept(
    shared: &Arc<GatewayContext>,
    mut stream: ClientTransport,
    mut head: Vec<u8>,
    (listener, mut peer): (&str, ClientAddress),
) -> Option<UpgradedStream> {
    let limits = &shared.limits;
    let is_private = stream.is_private();
    let read = tokio::time::timeout(limits.connect_timeout, read_head(&mut stream, &mut head)).await;
    let validated = match read {
        Ok(Ok(end)) => {
            peer = forwarded_client(shared, (listener, peer), &head[..end]);
            let tenants = shared.devices.tenants();
            let policy = UpgradePolicy {
                origins: &shared.ws_origins,
                is_private,
                has_amqp: shared.amqp.get().is_some(),
                is_hub: &|host| {
                    shared
                        .authenticator
                        .hub
                        .tenant_for_configured_host(host, &tenants.borrow())
                        .is_some()
                },
            };
            validate_request(&head[..end], &policy).map(|response| (response, end))
        }
        Ok(Err(rejection)) => Err(rejection),
        Err(_) if head.is_empty() => Err(UpgradeRejection::Close),
        Err(_) => Err(UpgradeRejection::new(408, "timed out waiting for the request")),
    };
    match validated {
        Ok((
            UpgradeAccepted {
                response,
                host,
                is_amqp,
            },
            end,
        )) => {
            stream.write_all(response.as_bytes()).await.ok()?;
            stream.flush().await.ok()?;
            let stream = WebSocketAdapter::new(shared, stream, head.split_off(end), host).await;
            Some(UpgradedStream {
                stream,
                is_amqp,
                client: peer,
            })
        }
        Err(rejection) => {
            metrics::rejected("websocket_refused");
            if let UpgradeRejection::Respond { status, reason, .. } = &rejection {
                tracing::debug!(%peer, status, why = reason, "WebSocket upgrade rejected");
                report(|| {
                    let rejection = match ClientProtocol::detect(&head) {
                        Some(ClientProtocol::Http) | None => {
                            ClientRejection::connection("websocket_refused").detail(reason)
                        }
                        Some(ClientProtocol::Mqtt) => ClientRejection::connection("mqtt_on_websocket_port"),
                        Some(_) => ClientRejection::wrong_protocol(&head),
                    };
                    rejection.over("websocket", peer.socket())
                });
                if *status == FORBIDDEN {
                    audit_rejection(shared, peer, reason);
                }
            }
            let sending = rejection.send(&mut stream);
            // The timeout covers a peer that does not read.
            let _ = tokio::time::timeout(limits.linger, sending).await;
            None
        }
    }
}

fn forwarded_client(shared: &GatewayContext, (listener, peer): (&str, ClientAddress), head: &[u8]) -> ClientAddress {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    if !request.parse(head).is_ok_and(|status| status.is_complete()) {
        return peer;
    }
    let headers = request
        .headers
        .iter()
        .filter(|header| header.name.eq_ignore_ascii_case(FORWARDED_FOR));
    shared
        .proxies
        .forwarded_client(listener, peer, headers.map(|header| header.value))
}

/// Audits a rejected origin: a web page that is not allowed, or a device that uses the wrong hub name.
fn audit_rejection(shared: &GatewayContext, peer: ClientAddress, reason: &str) {
    let by = AuditOrigin {
        who: "nobody".into(),
        from: peer.ip().to_string(),
        node: shared.devices.gateway().node,
        what: "MQTT over WebSocket".into(),
        ..AuditOrigin::default()
    };
    let details = AuditDetails {
        after: bounded_text(&json!({ "refused": "origin", "why": reason })),
        ..AuditDetails::default()
    };
    shared
        .audit
        .note((CLUSTER, AuditRecordKind::Refused), by, details, now());
}

/// Reads until the headers are complete and returns their end offset.
async fn read_head(stream: &mut ClientTransport, head: &mut Vec<u8>) -> Result<usize, UpgradeRejection> {
    loop {
        if let Some(at) = head.windows(4).position(|four| four == b"\r\n\r\n") {
            return Ok(at + 4);
        }
        // Such a client waits for a response, and would never complete a request.
        if ClientProtocol::detect(head).is_some_and(|it| it != ClientProtocol::Http) {
            return Err(UpgradeRejection::new(400, "not a valid HTTP/1.1 request"));
        }
        if head.len() >= HEAD_BYTES_MAX {
            return Err(UpgradeRejection::new(431, "the request headers are larger than 8 KiB"));
        }
        let read = stream.read_buf(head).await;
        if !read.is_ok_and(|bytes| bytes > 0) {
            return Err(UpgradeRejection::Close);
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum UpgradeRejection {
    /// Close without a response.
    Close,
    Respond {
        status: u16,
        reason: String,
        /// Complete header lines, each ending in CRLF.
        headers: &'static str,
    },
}

impl UpgradeRejection {
    fn new(status: u16, reason: impl Into<String>) -> Self {
        Self::with_headers(status, reason, "")
    }

    fn with_headers(status: u16, reason: impl Into<String>, headers: &'static str) -> Self {
        UpgradeRejection::Respond {
            status,
            reason: reason.into(),
            headers,
        }
    }

    async fn send(self, stream: &mut ClientTransport) {
        let UpgradeRejection::Respond {
            status,
            reason,
            headers,
        } = self
        else {
            return;
        };
        let response = format!(
            "HTTP/1.1 {status} {}\r\n{headers}Content-Type: text/plain; charset=utf-8\r\nContent-Length: {}\r\n\
             Connection: close\r\n\r\n{reason}\n",
            reason_phrase(status),
            reason.len() + 1,
        );
        if stream.write_all(response.as_bytes()).await.is_err() || stream.shutdown().await.is_err() {
            return;
        }
        // Drain the input, or the peer could see a TCP reset instead of the response.
        let mut rest = [0; 1024];
        while stream.read(&mut rest).await.is_ok_and(|bytes| bytes > 0) {}
    }
}

fn reason_phrase(status: u16) -> &'static str {
    match status {
        400 => "Bad Request",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        408 => "Request Timeout",
        426 => "Upgrade Required",
        _ => "Request Header Fields Too Large",
    }
}

const UPGRADE: &str = "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n";

#[derive(Debug)]
struct UpgradeAccepted {
    /// The `101 Switching Protocols` response.
    response: String,
    /// The `Host` header without its port.
    host: Option<Box<str>>,
    is_amqp: bool,
}

/// Determines which origins and subprotocols are accepted. Requests without an `WriteOrigin` header pass the origin
/// check.
struct UpgradePolicy<'a> {
    /// The origins in `listen.ws_origins`.
    origins: &'a [String],
    /// The connection uses TLS, so the client has seen a certificate for the host name.
    is_private: bool,
    /// AMQP is enabled.
    has_amqp: bool,
    /// Returns whether a host name is the name of a hub.
    is_hub: &'a dyn Fn(&str) -> bool,
}

const FORBIDDEN: u16 = 403;

fn validate_request(head: &[u8], policy: &UpgradePolicy<'_>) -> Result<UpgradeAccepted, UpgradeRejection> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    match request.parse(head) {
        Ok(httparse::Status::Complete(_)) => {}
        Err(httparse::Error::TooManyHeaders) => return Err(UpgradeRejection::new(431, "more than 64 headers")),
        _ => return Err(UpgradeRejection::new(400, "not a valid HTTP/1.1 request")),
    }
    let path = request.path.unwrap_or_default();
    if request.method != Some("GET") {
        return Err(UpgradeRejection::with_headers(
            405,
            "a WebSocket upgrade must use GET",
            "Allow: GET\r\n",
        ));
    }
    let bare = path.split_once('?').map_or(path, |(bare, _)| bare);
    if !PATHS.contains(&bare) {
        return Err(UpgradeRejection::new(404, "MQTT over WebSocket is at /mqtt"));
    }
    let headers = Headers(request.headers);
    let has_token = |name: &str, token: &str| headers.list(name).any(|item| item.eq_ignore_ascii_case(token));
    if !has_token("upgrade", "websocket") || !has_token("connection", "upgrade") {
        let reason = "this port serves MQTT over WebSocket; the HTTP API is on another port";
        return Err(UpgradeRejection::with_headers(426, reason, UPGRADE));
    }
    if !has_token("sec-websocket-version", "13") {
        return Err(UpgradeRejection::with_headers(
            426,
            "only WebSocket version 13 is supported",
            UPGRADE,
        ));
    }
    let Some(key) = headers.one("sec-websocket-key").filter(|key| is_key(key)) else {
        return Err(UpgradeRejection::new(
            400,
            "Sec-WebSocket-Key is missing or not 16 bytes of base64",
        ));
    };
    if let Some(origin) = headers.one("origin") {
        if !policy.allows_origin(origin, headers.one("host")) {
            let reason = format!("origin {origin} is not allowed; add it to listen.ws_origins");
            return Err(UpgradeRejection::new(FORBIDDEN, reason));
        }
    }
    let offered = |name: &&&str| headers.list("sec-websocket-protocol").any(|item| item == **name);
    let amqp = [AMQP];
    let known = PROTOCOLS.iter().chain(amqp.iter().filter(|_| policy.has_amqp));
    let Some(protocol) = known.into_iter().find(offered) else {
        return Err(UpgradeRejection::new(
            400,
            "offer the subprotocol mqtt (Sec-WebSocket-Protocol: mqtt)",
        ));
    };
    let response = format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Accept: {}\r\nSec-WebSocket-Protocol: {protocol}\r\n\r\n",
        derive_accept_key(key.as_bytes()),
    );
    let host = headers.one("host").map(|host| host_of(host).into());
    let is_amqp = *protocol == AMQP;
    Ok(UpgradeAccepted {
        response,
        host,
        is_amqp,
    })
}

fn is_key(text: &str) -> bool {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD
        .decode(text)
        .is_ok_and(|bytes| bytes.len() == 16)
}

struct Headers<'h>(&'h [httparse::Header<'h>]);

impl<'h> Headers<'h> {
    fn all(&self, name: &str) -> impl Iterator<Item = &'h str> + use<'h, '_> {
        let name = name.to_owned();
        let named = self
            .0
            .iter()
            .filter(move |header| header.name.eq_ignore_ascii_case(&name));
        named
            .filter_map(|header| std::str::from_utf8(header.value).ok())
            .map(str::trim)
    }

    fn one(&self, name: &str) -> Option<&'h str> {
        self.all(name).next()
    }

    /// Returns the comma-separated items of all headers with this name.
    fn list(&self, name: &str) -> impl Iterator<Item = &'h str> + use<'h, '_> {
        self.all(name).flat_map(|line| line.split(',')).map(str::trim)
    }
}

impl UpgradePolicy<'_> {
    /// Checks the `WriteOrigin` header, which browsers must send, since any web page can try to connect. Allowed
    /// origins are localhost, the IP address that the client connected to (not a host name, because of DNS rebinding),
    /// and the configured origins.
    ///
    /// Azure's Python SDK sends the hub's name as its origin. A hub's own name is trusted. Over TLS, so is the name
    /// that the client connected to, because the certificate would not match a rebound name.
    fn allows_origin(&self, origin: &str, host: Option<&str>) -> bool {
        let is_named = |one: &String| one == "*" || one.eq_ignore_ascii_case(origin);
        if self.origins.iter().any(is_named) {
            return true;
        }
        let Some((scheme, authority)) = origin.split_once("://") else {
            return false;
        };
        let from = host_of(authority);
        let is_dialled = host.is_some_and(|host| host_of(host).eq_ignore_ascii_case(from));
        let is_secure = scheme.eq_ignore_ascii_case("https");
        is_localhost(from)
            || (is_dialled && from.parse::<IpAddr>().is_ok())
            || (is_secure && (is_dialled && self.is_private || (self.is_hub)(from)))
    }
}

/// Strips the port and IPv6 brackets.
fn host_of(authority: &str) -> &str {
    if let Ok(address) = authority.parse::<SocketAddr>() {
        // `[::1]:80` or `1.2.3.4:80`
        let end = authority.rfind(':').unwrap_or(authority.len());
        let host = &authority[..end];
        return if address.is_ipv6() {
            host.trim_matches(['[', ']'])
        } else {
            host
        };
    }
    let bare = authority.trim_matches(['[', ']']);
    if bare.parse::<IpAddr>().is_ok() {
        return bare;
    }
    authority.split_once(':').map_or(authority, |(host, _)| host)
}

fn is_localhost(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "GET /mqtt HTTP/1.1\r\nHost: 10.0.0.7:18833\r\nUpgrade: WebSocket\r\n\
        Connection: keep-alive, Upgrade\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
        Sec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqttv3.1, mqtt\r\n";

    fn policy(origins: &[String], is_private: bool) -> UpgradePolicy<'_> {
        UpgradePolicy {
            origins,
            is_private,
            has_amqp: false,
            is_hub: &|host| host == "hub.example",
        }
    }

    /// Returns the status for `GOOD` with `old` replaced by `new`.
    fn status(old: &str, new: &str) -> u16 {
        status_over(old, new, false)
    }

    fn status_over(old: &str, new: &str, is_private: bool) -> u16 {
        assert!(GOOD.contains(old), "{old}");
        let head = format!("{}\r\n", GOOD.replacen(old, new, 1));
        match validate_request(
            head.as_bytes(),
            &policy(&["https://app.example".to_owned()], is_private),
        ) {
            Ok(_) => 101,
            Err(UpgradeRejection::Respond { status, .. }) => status,
            Err(UpgradeRejection::Close) => 0,
        }
    }

    #[test]
    fn upgrade_response_follows_rfc() {
        let UpgradeAccepted {
            response,
            host,
            is_amqp,
        } = validate_request(format!("{GOOD}\r\n").as_bytes(), &policy(&[], false)).expect("the request is valid");
        assert_eq!((host.as_deref(), is_amqp), (Some("10.0.0.7"), false));
        assert!(
            response.contains("Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"),
            "{response}"
        );
        assert!(response.contains("Sec-WebSocket-Protocol: mqtt\r\n"), "{response}");
    }

    #[test]
    fn amqp_is_accepted_only_if_enabled() {
        let head = format!("{}\r\n", GOOD.replace("mqttv3.1, mqtt", AMQP));
        assert!(validate_request(head.as_bytes(), &policy(&[], false)).is_err());
        let with_amqp = UpgradePolicy {
            has_amqp: true,
            ..policy(&[], false)
        };
        assert!(validate_request(head.as_bytes(), &with_amqp).is_ok_and(|accepted| accepted.is_amqp));
        // MQTT is preferred if both are offered.
        let both = format!("{}\r\n", GOOD.replace("mqttv3.1, mqtt", "AMQPWSB10, mqtt"));
        assert!(validate_request(both.as_bytes(), &with_amqp).is_ok_and(|accepted| !accepted.is_amqp));
    }

    #[test]
    fn invalid_requests_get_error_status() {
        let check = |old, new, expected| assert_eq!(status(old, new), expected, "{old} -> {new}");
        check("GET /mqtt", "GET /", 101);
        check("GET /mqtt", "GET /$iothub/websocket?iothub-no-client-cert=true", 101);
        check("mqttv3.1, mqtt", "mqttv3.1", 101);
        check("GET /mqtt", "GET /mqttx", 404);
        check("GET /mqtt", "POST /mqtt", 405);
        check("Upgrade: WebSocket\r\n", "", 426);
        check("Connection: keep-alive, Upgrade\r\n", "", 426);
        check("Version: 13", "Version: 8", 426);
        check("dGhlIHNhbXBsZSBub25jZQ==", "c2hvcnQ=", 400);
        check("Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n", "", 400);
        check("Protocol: mqttv3.1, mqtt", "Protocol: chat", 400);
        check("Sec-WebSocket-Protocol: mqttv3.1, mqtt\r\n", "", 400);
        check("GET /mqtt HTTP/1.1", "HELO", 400);
        let many = "X: 1\r\n".repeat(HEADERS_MAX);
        check("Host:", &format!("{many}Host:"), 431);
    }

    #[test]
    fn foreign_origins_are_rejected() {
        let check = |origin: &str, expected| {
            let line = format!("Origin: {origin}\r\nHost:");
            assert_eq!(status("Host:", &line), expected, "{origin}");
        };
        check("http://localhost:3000", 101);
        check("http://127.0.0.1:8081", 101);
        check("http://[::1]:8081", 101);
        check("https://10.0.0.7:18833", 101);
        check("https://app.example", 101);
        check("https://10.0.0.8", 403);
        check("https://evil.example", 403);
        check("https://localhost.evil.example", 403);
        check("null", 403);
    }

    /// Azure's Python SDK sends the host name that it connects to as its origin.
    #[test]
    fn hub_name_is_accepted_as_origin() {
        let check = |origin: &str, host: &str, is_private, expected| {
            let lines = format!("Origin: {origin}\r\nHost: {host}");
            let got = status_over("Host: 10.0.0.7:18833", &lines, is_private);
            assert_eq!(got, expected, "{origin} {host} {is_private}");
        };
        // A hub's own name is allowed, even behind a load balancer that terminates TLS or rewrites `Host`.
        check("https://hub.example:443", "hub.example", true, 101);
        check("https://hub.example:443", "10.0.0.7", false, 101);
        check("http://hub.example", "hub.example", false, 403);
        // The requested host name is allowed if the TLS certificate covers it.
        check("https://dps.example:443", "dps.example", true, 101);
        check("https://DPS.example:443", "dps.example:443", true, 101);
        check("https://dps.example:443", "dps.example", false, 403);
        check("http://dps.example", "dps.example", true, 403);
        check("https://evil.example", "dps.example", true, 403);
    }
}
