//! HTTP API client of the simulator, with failover between nodes.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use node_api::test_runs::TEST_RUN_HEADER;
use serde::de::DeserializeOwned;

use crate::clients::http::HttpReply;
use crate::drive::tls::TlsTrustError;
use crate::drive::Endpoints;
use crate::scenario::LoadedScenario;

/// Pause before retrying on the next node.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The outcome of one request.
#[derive(Clone, Debug)]
pub enum SimApiReply<T> {
    Ok(T),
    /// The request was rejected and had no effect.
    Refused(u16, SimApiRefusal),
    /// The request may have taken effect.
    Unknown(String),
}

#[derive(Clone, Debug)]
pub struct SimApiRefusal {
    /// The status with the server's explanation.
    pub message: String,
    pub retry_after: Duration,
}

impl SimApiRefusal {
    fn new(status: u16, body: &[u8], retry_after: Duration) -> Self {
        let body: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
        // The Azure-compatible endpoints use `Message`.
        let message = match body["detail"].as_str().or(body["Message"].as_str()) {
            Some(detail) => format!("status {status}: {detail:.500}"),
            None if status == 0 => "connection failed".into(),
            None => format!("status {status}"),
        };
        Self { message, retry_after }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum SimApiError {
    #[error("failed to build the HTTP client: {0}")]
    Client(reqwest::Error),
    #[error(transparent)]
    Trust(#[from] TlsTrustError),
    #[error("request for {path} failed on all nodes after {waited:?}: {last}")]
    Deadline {
        path: String,
        waited: Duration,
        last: String,
    },
    #[error("request for {path} was rejected with status {status}: the token is invalid or lacks permission")]
    Forbidden { path: String, status: u16 },
    #[error("a quota is exhausted: {0}")]
    Quota(String),
    #[error("the cluster has no tenant {0:?}")]
    NoTenant(String),
    #[error("failed to register a device: {0}")]
    Credentials(String),
    #[error("the precondition of the request for {0} failed")]
    PreconditionFailed(String),
    #[error("device {0:?} already exists and does not belong to this run; it was not changed")]
    ForeignDevice(String),
    #[error("the target has no HTTP endpoint")]
    NoEndpoint,
    #[error("the creation of devices was interrupted")]
    Interrupted,
}

/// Sends requests to the nodes round-robin and skips unresponsive ones.
pub struct SimApiClient {
    nodes: Vec<SimApiNode>,
    token: Option<String>,
    next: AtomicUsize,
    started: Instant,
    /// Per node, the time until which it is used only as a last resort, in ms since `started`.
    avoided_ms: Vec<AtomicU64>,
}

/// The API scoped to one tenant; `None` means the default tenant.
#[derive(Clone, Copy)]
pub struct TenantApi<'a> {
    api: &'a SimApiClient,
    tenant: Option<&'a str>,
    /// The name and value of a conditional header.
    precondition: Option<(&'static str, &'a str)>,
    test_run: Option<&'a str>,
}

/// The HTTP client and base URL for one node.
#[derive(Clone)]
pub struct SimApiNode {
    pub client: reqwest::Client,
    /// For example `http://127.0.0.1:8080`.
    pub base: String,
}

/// Creates a client for each HTTP endpoint. With TLS, each expects a certificate for its endpoint's name.
pub fn nodes(endpoints: &Endpoints, request_timeout: Duration) -> Result<Vec<SimApiNode>, SimApiError> {
    let trust = endpoints.trust()?;
    let builder = || reqwest::Client::builder().timeout(request_timeout).no_proxy();
    let plain = builder().build().map_err(SimApiError::Client)?;
    let node = |endpoint: &crate::drive::endpoints::Endpoint| {
        let authority = match endpoints.resolvable_name(endpoint) {
            Some(host) => format!("{host}:{}", endpoint.address.port()),
            None => endpoint.address.to_string(),
        };
        let (Some(name), Some(trust)) = (&endpoint.tls, &trust) else {
            return Ok(SimApiNode {
                client: plain.clone(),
                base: format!("http://{authority}"),
            });
        };
        let config = trust.http(name).map_err(TlsTrustError::from)?;
        Ok(SimApiNode {
            client: builder()
                .use_preconfigured_tls(config)
                .build()
                .map_err(SimApiError::Client)?,
            base: format!("https://{authority}"),
        })
    };
    endpoints.http.iter().map(node).collect()
}

/// Request timeout, longer than the nodes' own deadline. After it, the outcome is unknown.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Initial timeout of a retryable request. It doubles each time all nodes have been tried.
const INITIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an unresponsive node is avoided.
const AVOID_DURATION: Duration = Duration::from_secs(20);

impl SimApiClient {
    pub fn new(endpoints: &Endpoints) -> Result<Self, SimApiError> {
        Self::for_nodes(nodes(endpoints, REQUEST_TIMEOUT)?, endpoints.token.clone())
    }

    pub fn for_nodes(nodes: Vec<SimApiNode>, token: Option<String>) -> Result<Self, SimApiError> {
        if nodes.is_empty() {
            return Err(SimApiError::NoEndpoint);
        }
        Ok(Self {
            avoided_ms: nodes.iter().map(|_| AtomicU64::new(0)).collect(),
            nodes,
            token,
            next: AtomicUsize::new(0),
            started: Instant::now(),
        })
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Index of the next responsive node, or of the next node if all are being avoided.
    fn next_node(&self) -> usize {
        let (first, now_ms) = (self.next.fetch_add(1, Ordering::Relaxed), self.now_ms());
        let mut all = (0..self.nodes.len()).map(|step| first.wrapping_add(step) % self.nodes.len());
        let responsive = all.find(|at| self.avoided_ms[*at].load(Ordering::Relaxed) <= now_ms);
        responsive.unwrap_or(first % self.nodes.len())
    }

    fn avoid(&self, at: usize) {
        let until = self.now_ms() + AVOID_DURATION.as_millis() as u64;
        self.avoided_ms[at].store(until, Ordering::Relaxed);
    }

    pub fn for_tenant<'a>(&'a self, tenant: Option<&'a str>) -> TenantApi<'a> {
        TenantApi {
            api: self,
            tenant,
            precondition: None,
            test_run: None,
        }
    }
}

impl<'a> TenantApi<'a> {
    /// Makes requests conditional. They fail with [`SimApiError::PreconditionFailed`].
    #[must_use]
    pub fn with_precondition(self, header: &'static str, value: &'a str) -> Self {
        Self {
            precondition: Some((header, value)),
            ..self
        }
    }

    /// Makes the rules, routes, jobs and images that the requests create belong to the scenario's test run, if it has one.
    #[must_use]
    pub fn in_test_run(self, loaded: &'a LoadedScenario) -> Self {
        Self {
            test_run: loaded.test_run.as_ref().map(|run| run.id.as_str()),
            ..self
        }
    }

    /// Sends one request to one node, without retries.
    pub async fn send_once(
        &self,
        method: reqwest::Method,
        path: &str,
        body: Option<&serde_json::Value>,
    ) -> SimApiReply<Vec<u8>> {
        self.send_with_timeout(REQUEST_TIMEOUT, method, path, body).await
    }

    /// Sends one request to one node. On a timeout, the node is avoided for a while.
    pub(crate) async fn send_with_timeout(
        &self,
        request_timeout: Duration,
        method: reqwest::Method,
        path: &str,
        body: Option<&serde_json::Value>,
    ) -> SimApiReply<Vec<u8>> {
        let at = self.api.next_node();
        match tokio::time::timeout(request_timeout, self.send(at, method, path, body)).await {
            Ok(reply) => {
                if !matches!(reply, SimApiReply::Unknown(_)) {
                    self.api.avoided_ms[at].store(0, Ordering::Relaxed);
                }
                reply
            }
            Err(_) => {
                self.api.avoid(at);
                SimApiReply::Unknown(format!(
                    "{} did not respond within {request_timeout:?}",
                    self.api.nodes[at].base
                ))
            }
        }
    }

    async fn send(
        &self,
        at: usize,
        method: reqwest::Method,
        path: &str,
        body: Option<&serde_json::Value>,
    ) -> SimApiReply<Vec<u8>> {
        let request = self.request(at, method, path);
        let request = match body {
            Some(body) => request.json(body),
            None => request,
        };
        self.execute(at, request).await
    }

    fn request(&self, at: usize, method: reqwest::Method, path: &str) -> reqwest::RequestBuilder {
        let node = &self.api.nodes[at];
        let mut request = node.client.request(method, format!("{}{path}", node.base));
        if let Some(token) = &self.api.token {
            request = request.bearer_auth(token);
        }
        if let Some((header, value)) = self.precondition {
            request = request.header(header, value);
        }
        if let Some(run) = self.test_run {
            request = request.header(TEST_RUN_HEADER, run);
        }
        if let Some(tenant) = self.tenant {
            request = request.header("Holdfast-Tenant", tenant);
        }
        request
    }

    /// Uploads a file to one node, without retries.
    pub async fn upload(&self, path: &str, bytes: Vec<u8>) -> SimApiReply<Vec<u8>> {
        let at = self.api.next_node();
        let request = self.request(at, reqwest::Method::POST, path);
        let request = request.header("content-type", "application/octet-stream").body(bytes);
        self.execute(at, request).await
    }

    async fn execute(&self, at: usize, request: reqwest::RequestBuilder) -> SimApiReply<Vec<u8>> {
        let response = match HttpReply::fetch(request).await {
            Ok(response) => response,
            // The connection failed, so the request was not sent.
            Err(error) if error.is_connect() => {
                return SimApiReply::Refused(0, SimApiRefusal::new(0, &[], Duration::ZERO))
            }
            Err(error) => {
                if error.is_timeout() {
                    self.api.avoid(at);
                }
                return SimApiReply::Unknown(error.to_string());
            }
        };
        let retry_after = response
            .headers
            .get("retry-after")
            .and_then(|value| value.to_str().ok()?.parse().ok())
            .map_or(Duration::ZERO, Duration::from_secs);
        match response.status {
            200..=299 => SimApiReply::Ok(response.body),
            status @ (504 | 500 | 502) => SimApiReply::Unknown(format!("status {status}")),
            status => SimApiReply::Refused(status, SimApiRefusal::new(status, &response.body, retry_after)),
        }
    }

    /// Sends a GET request, retrying on other nodes. Returns `None` for 404.
    pub async fn get<T: DeserializeOwned>(&self, path: &str, deadline: Duration) -> Result<Option<T>, SimApiError> {
        let read =
            |bytes: Vec<u8>| serde_json::from_slice(&bytes).map_err(|error| format!("invalid response body: {error}"));
        self.send_with_retries(reqwest::Method::GET, path, None, deadline, read)
            .await
    }

    /// Retries an idempotent request on successive nodes until one succeeds. Returns `None` for 404.
    pub async fn send_with_retries<T>(
        &self,
        method: reqwest::Method,
        path: &str,
        body: Option<&serde_json::Value>,
        deadline: Duration,
        read: impl Fn(Vec<u8>) -> Result<T, String>,
    ) -> Result<Option<T>, SimApiError> {
        let started = Instant::now();
        let mut unanswered = 0;
        loop {
            let rounds = (unanswered / self.api.nodes.len()).min(3) as u32;
            let request_timeout = (INITIAL_TIMEOUT * 2u32.pow(rounds)).min(REQUEST_TIMEOUT);
            let last = match self
                .send_with_timeout(request_timeout, method.clone(), path, body)
                .await
            {
                SimApiReply::Ok(bytes) => match read(bytes) {
                    Ok(value) => return Ok(Some(value)),
                    Err(reason) => reason,
                },
                SimApiReply::Refused(404, _) => return Ok(None),
                SimApiReply::Refused(status @ (401 | 403), _) => {
                    return Err(SimApiError::Forbidden {
                        path: path.to_owned(),
                        status,
                    })
                }
                SimApiReply::Refused(409 | 412, _) if self.precondition.is_some() => {
                    return Err(SimApiError::PreconditionFailed(path.to_owned()))
                }
                SimApiReply::Refused(429, refusal) if refusal.retry_after > deadline => {
                    return Err(SimApiError::Quota(refusal.message))
                }
                SimApiReply::Refused(_, refusal) => refusal.message,
                SimApiReply::Unknown(reason) => {
                    unanswered += 1;
                    reason
                }
            };
            if started.elapsed() >= deadline {
                return Err(SimApiError::Deadline {
                    path: path.to_owned(),
                    waited: started.elapsed(),
                    last,
                });
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Creates a single-threaded runtime for callers that have none.
pub fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Runs `requests`, and abandons them with [`SimApiError::Interrupted`] as soon as `is_cancelled` returns `true`.
pub async fn unless_cancelled<T, E: From<SimApiError>>(
    requests: impl std::future::Future<Output = Result<T, E>>,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<T, E> {
    let cancelled = async {
        while !is_cancelled() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    };
    tokio::select! {
        biased;
        () = cancelled => Err(SimApiError::Interrupted.into()),
        result = requests => result,
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpListener};
    use std::sync::Arc;

    use super::*;

    /// Starts a mock node that counts connections. It responds with `response_body`, or hangs if that is `None`.
    fn node(response_body: Option<&'static str>) -> (SocketAddr, Arc<AtomicUsize>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let connections = Arc::new(AtomicUsize::new(0));
        let count = connections.clone();
        std::thread::spawn(move || {
            let mut open_streams = Vec::new();
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                count.fetch_add(1, Ordering::Relaxed);
                if let Some(body) = response_body {
                    let _ = stream.read(&mut [0; 4_096]);
                    let length = body.len();
                    let _ = write!(
                        stream,
                        "HTTP/1.1 200 OK\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
                    );
                } else {
                    open_streams.push(stream);
                }
            }
        });
        (address, connections)
    }

    /// One of three nodes hangs. It receives one request, and the others serve the rest.
    #[test]
    fn unresponsive_node_is_skipped() {
        let (hung, connections) = node(None);
        let (second, _) = node(Some("7"));
        let (third, _) = node(Some("7"));
        let endpoints = Endpoints {
            http: vec![hung.into(), second.into(), third.into()],
            ..Default::default()
        };
        let api = SimApiClient::new(&endpoints).unwrap();
        runtime().unwrap().block_on(async {
            for _ in 0..30 {
                let read = api.for_tenant(None).get::<u32>("/x", Duration::from_secs(60)).await;
                assert_eq!(read.unwrap(), Some(7));
            }
        });
        assert_eq!(connections.load(Ordering::Relaxed), 1);
    }
}
