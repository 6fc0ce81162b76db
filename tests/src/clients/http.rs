//! Blocking HTTP client for the operator API of one node.

use std::net::SocketAddr;

use reqwest::header::{HeaderMap, HeaderName, HeaderValue, CONTENT_TYPE};
use reqwest::Method;
use serde_json::Value;
use simulator::clients::http::{BlockingHttpClient, HttpReply};

/// Client for one node's API. Sends the operator token by default.
pub struct TestHttpClient {
    http: BlockingHttpClient,
    base: String,
}

/// A complete HTTP response.
#[derive(Debug)]
pub struct TestHttpResponse {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

impl TestHttpResponse {
    /// # Panics
    /// If the body is not JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|e| panic!("{e}: {}", String::from_utf8_lossy(&self.body)))
    }

    /// A header as text; empty if it is absent.
    pub fn header(&self, name: &str) -> String {
        self.headers
            .get(name)
            .and_then(|v| v.to_str().ok())
            .unwrap_or_default()
            .to_owned()
    }

    /// Returns the body as a problem document (RFC 9457) with this `status`.
    ///
    /// # Panics
    /// If the response is anything else.
    pub fn problem(&self, status: u16) -> Value {
        let text = String::from_utf8_lossy(&self.body);
        assert_eq!(self.status, status, "{text}");
        assert_eq!(self.header("content-type"), "application/problem+json", "{text}");
        let problem = self.json();
        assert_eq!(problem["status"], status, "{text}");
        for member in ["type", "title", "detail"] {
            assert!(problem[member].is_string(), "no {member} in {text}");
        }
        problem
    }

    /// # Panics
    /// If the status differs.
    pub fn expect(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{}", String::from_utf8_lossy(&self.body));
        self
    }
}

impl TestHttpClient {
    /// # Panics
    /// If the runtime cannot be created.
    pub fn new(address: SocketAddr, token: &str) -> Self {
        let builder = reqwest::Client::builder().timeout(super::WAIT_TIMEOUT);
        Self {
            http: BlockingHttpClient::new(builder.pool_max_idle_per_host(1), Some(token)).expect("a client"),
            base: format!("http://{address}"),
        }
    }

    #[must_use]
    pub fn without_token(mut self) -> Self {
        self.http.token = None;
        self
    }

    /// Returns `None` if the node does not respond.
    pub fn try_send(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Vec<u8>,
    ) -> Option<TestHttpResponse> {
        let mut all = HeaderMap::new();
        if !body.is_empty() {
            all.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }
        for (name, value) in headers {
            let name = HeaderName::from_bytes(name.as_bytes()).expect("a header name");
            all.insert(name, HeaderValue::from_str(value).expect("a header value"));
        }
        let request = self.http.request(method, &format!("{}{path}", self.base), None);
        let HttpReply { status, headers, body } = self.http.send(request.headers(all).body(body)).ok()?;
        Some(TestHttpResponse { status, headers, body })
    }

    /// # Panics
    /// If the node does not respond.
    pub fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Vec<u8>>,
    ) -> TestHttpResponse {
        let method = Method::from_bytes(method.as_bytes()).expect("a method");
        self.try_send(method.clone(), path, headers, body.into())
            .unwrap_or_else(|| panic!("{}: no response to {method} {path}", self.base))
    }

    pub fn get(&self, path: &str) -> TestHttpResponse {
        self.send("GET", path, &[], "")
    }

    /// The body of a response that must have status 200.
    pub fn get_json(&self, path: &str) -> Value {
        self.get(path).expect(200).json()
    }

    pub fn put(&self, path: &str, body: impl Into<Vec<u8>>) -> TestHttpResponse {
        self.send("PUT", path, &[], body)
    }

    pub fn post(&self, path: &str, body: impl Into<Vec<u8>>) -> TestHttpResponse {
        self.send("POST", path, &[], body)
    }

    pub fn patch(&self, path: &str, body: impl Into<Vec<u8>>) -> TestHttpResponse {
        self.send("PATCH", path, &[], body)
    }

    pub fn delete(&self, path: &str) -> TestHttpResponse {
        self.send("DELETE", path, &[], "")
    }

    /// Registers a device that must not exist yet, and returns its document.
    pub fn register(&self, device: &str) -> Value {
        self.put(&format!("/api/v1/devices/{device}"), "").expect(201).json()
    }

    /// Waits until the node listens and a GET of `path` returns `status`.
    pub fn wait_for_status(&self, path: &str, status: u16) {
        super::wait_until(&format!("{}{path} returns {status}", self.base), || {
            let response = self.try_send(Method::GET, path, &[], Vec::new());
            response.is_some_and(|response| response.status == status)
        });
    }

    pub fn wait_ready(&self) {
        self.wait_for_status("/readyz", 200);
    }

    /// Waits for a restore point after `time`, and returns it.
    pub fn wait_restorable(&self, time: &str) -> String {
        super::eventually("all writes so far are restorable", || {
            let backup = self.get_json("/api/v1/backups");
            let restorable = backup["restorable"].as_str()?;
            (restorable > time).then(|| restorable.to_owned())
        })
    }

    /// Reads all telemetry of a device, page by page.
    pub fn telemetry(&self, device: &str) -> Vec<Value> {
        let mut items = Vec::new();
        let mut after = 0;
        loop {
            let path = format!("/api/v1/devices/{device}/telemetry?limit=1000&after_seq={after}");
            let page = self.get_json(&path);
            items.extend(page["items"].as_array().expect("items").iter().cloned());
            match page["next"].as_u64() {
                Some(next) => after = next,
                None => return items,
            }
        }
    }

    /// Sum of the `/metrics` samples whose line starts with `prefix`.
    pub fn metric(&self, prefix: &str) -> f64 {
        let text = String::from_utf8(self.get("/metrics").expect(200).body).expect("text");
        let lines = text.lines().filter(|line| line.starts_with(prefix));
        lines
            .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
            .sum()
    }
}
