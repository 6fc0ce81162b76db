//! HTTP client of the CLI. It tries the nodes of a cluster in order until one responds.
//!
//! A request fails over to the next node only if it was never sent (connection failure) or is read-only (GET); any
//! other request could be applied twice.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use actors::wire::text::{is_in_quotes, token_syntax_error};
use bytes::Bytes;
use node_base::https;
use node_base::view::TENANT_HEADER;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue, ETAG};
use reqwest::{ClientBuilder, Method};
use serde_json::Value;

use super::failure::{CliError, Exit};
use super::numbers;

/// Request timeout; longer than the node's own.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for uploads. The node disconnects clients that send too slowly.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(12 * 3600);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const UNAUTHORIZED: u16 = 401;

const UNREACHABLE_ADVICE: &str = "check the nodes with `holdfast status`, start them with `holdfast cluster up` (or \
     see `systemctl status holdfast`), and check the address given with --url";
const TLS_ADVICE: &str = "pass the trusted root certificates with --ca or HOLDFAST_CA (DIR/ca/ca.pem for a local \
     cluster), and use a host name or address that the node's certificate contains";
const NOT_HTTP_ADVICE: &str =
    "use the address of a node's HTTP API: listen.http, or base port + 1 on a local cluster (MQTT is base port + 0)";

pub struct ApiClient {
    http: reqwest::Client,
    endpoints: Vec<NodeEndpoint>,
    /// Tokens to try in order until one is accepted.
    tokens: Vec<String>,
    /// The tenant to select in each request.
    tenant: Option<String>,
    deadline: Duration,
}

/// A node that the client may contact.
#[derive(Clone)]
pub struct NodeEndpoint {
    /// `http://host:port`, without a trailing slash.
    pub url: String,
    /// Checked before each request; returns the reason if this address must be skipped.
    pub guard: Option<EndpointGuard>,
}

pub type EndpointGuard = Arc<dyn Fn() -> Option<String> + Send + Sync>;

impl NodeEndpoint {
    fn skip_reason(&self) -> Option<String> {
        self.guard.as_ref().and_then(|guard| guard())
    }
}

pub struct ApiResponse {
    pub status: u16,
    pub etag: Option<String>,
    pub receipt: Option<String>,
    /// `Null` when there was no body.
    pub body: Value,
}

impl ApiResponse {
    /// Whether the response is a problem of the given type.
    pub fn is(&self, name: &str) -> bool {
        let kind = self.body.get("type").and_then(Value::as_str);
        kind.is_some_and(|kind| kind.rsplit(':').next() == Some(name))
    }
}

/// An API request. `headers` are name-value pairs.
#[derive(Clone, Default)]
pub struct ApiRequest<'a> {
    pub path: &'a str,
    pub headers: Vec<(&'static str, String)>,
    pub body: Option<(&'static str, Value)>,
}

impl ApiClient {
    /// Creates a client for the given node URLs.
    ///
    /// # Errors
    /// The token is malformed, or the HTTP client cannot be built.
    pub fn new(endpoints: Vec<String>, token: &str) -> Result<Self, CliError> {
        Self::with_ca(endpoints, token, None)
    }

    /// Like [`Self::new`], but HTTPS trusts the root certificates in `ca` instead of the system's.
    ///
    /// # Errors
    /// As [`Self::new`], or no root certificates are found.
    pub fn with_ca(endpoints: Vec<String>, token: &str, ca: Option<&Path>) -> Result<Self, CliError> {
        check_token(token)?;
        let http = build(builder(), &endpoints, ca)?;
        let base = |url: String| NodeEndpoint {
            url: url.trim_end_matches('/').to_owned(),
            guard: None,
        };
        Ok(Self::from_parts(http, endpoints.into_iter().map(base).collect(), token))
    }

    /// Creates a plain HTTP client for local nodes.
    ///
    /// # Errors
    /// The token is malformed, or the HTTP client cannot be built.
    pub fn for_endpoints(endpoints: Vec<NodeEndpoint>, token: &str) -> Result<Self, CliError> {
        check_token(token)?;
        Ok(Self::from_parts(build(builder(), &[], None)?, endpoints, token))
    }

    fn from_parts(http: reqwest::Client, endpoints: Vec<NodeEndpoint>, token: &str) -> Self {
        Self {
            http,
            endpoints,
            tokens: vec![token.to_owned()],
            tenant: None,
            deadline: REQUEST_TIMEOUT,
        }
    }

    /// Adds a token to try if the first is rejected.
    #[must_use]
    pub fn or_token(mut self, token: Option<String>) -> Self {
        self.tokens.extend(token);
        self
    }

    /// Selects the tenant in every request.
    #[must_use]
    pub fn for_tenant(self, tenant: Option<String>) -> Self {
        Self { tenant, ..self }
    }

    fn add_tenant_header(&self, request: reqwest::RequestBuilder) -> reqwest::RequestBuilder {
        match &self.tenant {
            Some(name) => request.header(TENANT_HEADER, name),
            None => request,
        }
    }

    /// Overrides the request timeout.
    #[must_use]
    pub fn with_deadline(self, deadline: Duration) -> Self {
        Self { deadline, ..self }
    }

    /// The nodes that the client may contact.
    pub fn endpoints(&self) -> &[NodeEndpoint] {
        &self.endpoints
    }

    /// Opens a server-sent event stream on the node with index `base`, resuming after `last_id`.
    ///
    /// # Errors
    /// `Unavailable` if a retry or another node may succeed.
    pub async fn open(&self, base: usize, path: &str, last_id: Option<&str>) -> Result<reqwest::Response, CliError> {
        let node = &self.endpoints[base];
        let base = &node.url;
        let unreachable =
            |reason: String| CliError::new(Exit::Unavailable, format!("{base} is unreachable")).because(reason);
        if let Some(reason) = node.skip_reason() {
            return Err(unreachable(reason));
        }
        let mut tokens = self.tokens.iter();
        let (response, status) = loop {
            let token = tokens.next().map_or("", String::as_str);
            let mut request = self
                .http
                .get(format!("{base}{path}"))
                .bearer_auth(token)
                .header("accept", "text/event-stream");
            if let Some(id) = last_id {
                request = request.header("last-event-id", id);
            }
            let response = self.add_tenant_header(request).send().await;
            let response = response.map_err(|error| unreachable(root_cause(&error)))?;
            let status = response.status().as_u16();
            if status != UNAUTHORIZED || tokens.len() == 0 {
                break (response, status);
            }
        };
        if status == 200 {
            return Ok(response);
        }
        let body = serde_json::from_str(&response.text().await.unwrap_or_default()).unwrap_or(Value::Null);
        let answer = ApiResponse {
            status,
            etag: None,
            receipt: None,
            body,
        };
        match check_status(answer, &Method::GET, path) {
            Ok(_) => Err(CliError::new(
                Exit::Internal,
                format!("{base} returned status {status} instead of an event stream"),
            )),
            Err(failure) => Err(failure),
        }
    }

    /// Sends a GET request.
    ///
    /// # Errors
    /// No node responded, or the response is an error.
    pub async fn get(&self, path: &str) -> Result<ApiResponse, CliError> {
        let request = ApiRequest {
            path,
            ..ApiRequest::default()
        };
        self.send(Method::GET, request).await
    }

    /// Sends a request and checks the response status.
    ///
    /// # Errors
    /// As [`Self::get`]. The error states whether the outcome is unknown.
    pub async fn send(&self, method: Method, request: ApiRequest<'_>) -> Result<ApiResponse, CliError> {
        let path = request.path;
        let response = self.send_unchecked(&method, request).await?;
        let is_unauthorized = response.status == 401;
        check_status(response, &method, path).map_err(|failure| {
            match is_unauthorized && self.tokens.iter().any(|token| is_in_quotes(token)) {
                true => {
                    let reason = format!(
                        "{}\nthe token that was sent starts and ends with a quotation mark",
                        failure.cause
                    );
                    failure
                        .because(reason)
                        .advise("remove the quotation marks from --token or HOLDFAST_TOKEN")
                }
                false => failure,
            }
        })
    }

    /// Posts a streaming body, which is reopened for each attempt.
    ///
    /// # Errors
    /// As [`Self::send`].
    pub async fn upload<B>(&self, path: &str, open: impl Fn() -> Result<B, CliError>) -> Result<ApiResponse, CliError>
    where
        B: http_body::Body<Data = Bytes, Error = std::io::Error> + Send + Sync + 'static,
    {
        let mut errors = Vec::new();
        for node in &self.endpoints {
            let base = &node.url;
            if let Some(reason) = node.skip_reason() {
                errors.push(format!("{base}: {reason}"));
                continue;
            }
            let mut tokens = self.tokens.iter();
            loop {
                let token = tokens.next().map_or("", String::as_str);
                let request = self.http.post(format!("{base}{path}")).timeout(UPLOAD_TIMEOUT);
                let request = request.bearer_auth(token).body(reqwest::Body::wrap(open()?));
                match self.add_tenant_header(request).send().await {
                    Ok(response) if response.status().as_u16() == UNAUTHORIZED && tokens.len() > 0 => {}
                    Ok(response) => {
                        let answer = read(response).await;
                        let answer =
                            answer.map_err(|error| unknown_outcome(&Method::POST, path, &root_cause(&error)))?;
                        return check_status(answer, &Method::POST, path);
                    }
                    Err(error) if error.is_connect() => {
                        errors.push(format!("{base}: {}", describe_error(&error)));
                        break;
                    }
                    Err(error) => return Err(unknown_outcome(&Method::POST, path, &root_cause(&error))),
                }
            }
        }
        Err(CliError::new(Exit::Unavailable, "no node is reachable")
            .because(errors.join("\n"))
            .advise(UNREACHABLE_ADVICE))
    }

    /// Like [`Self::send`], but returns error responses for the caller to handle.
    ///
    /// # Errors
    /// No node responded.
    pub async fn send_unchecked(&self, method: &Method, request: ApiRequest<'_>) -> Result<ApiResponse, CliError> {
        let mut errors = Vec::new();
        let mut advice = UNREACHABLE_ADVICE;
        for node in &self.endpoints {
            let base = &node.url;
            if let Some(reason) = node.skip_reason() {
                errors.push(format!("{base}: {reason}"));
                continue;
            }
            let url = format!("{base}{}", request.path);
            match self.attempt(method, &url, &request).await {
                Ok(answer) => return Ok(answer),
                Err(error) if error.is_connect() || *method == Method::GET => {
                    if https::is_tls_failure(&error) {
                        advice = TLS_ADVICE;
                    } else if !error.is_connect() && !error.is_timeout() {
                        advice = NOT_HTTP_ADVICE;
                    }
                    errors.push(format!("{base}: {}", describe_error(&error)));
                }
                Err(error) => return Err(unknown_outcome(method, request.path, &root_cause(&error))),
            }
        }
        Err(CliError::new(Exit::Unavailable, "no node is reachable")
            .because(errors.join("\n"))
            .advise(advice))
    }

    async fn attempt(
        &self,
        method: &Method,
        url: &str,
        request: &ApiRequest<'_>,
    ) -> Result<ApiResponse, reqwest::Error> {
        let mut tokens = self.tokens.iter();
        loop {
            let token = tokens.next().map_or("", String::as_str);
            let answer = self.attempt_as(token, method, url, request).await?;
            // A 401 means that nothing was applied, so the next token can be tried.
            if answer.status != UNAUTHORIZED || tokens.len() == 0 {
                return Ok(answer);
            }
        }
    }

    async fn attempt_as(
        &self,
        token: &str,
        method: &Method,
        url: &str,
        request: &ApiRequest<'_>,
    ) -> Result<ApiResponse, reqwest::Error> {
        let mut builder = self
            .http
            .request(method.clone(), url)
            .timeout(self.deadline)
            .bearer_auth(token)
            .headers(headers(request));
        if let Some((content_type, body)) = &request.body {
            builder = builder.header("content-type", *content_type).body(body.to_string());
        }
        read(self.add_tenant_header(builder).send().await?).await
    }
}

async fn read(response: reqwest::Response) -> Result<ApiResponse, reqwest::Error> {
    let status = response.status().as_u16();
    let header = |name: &str| {
        response
            .headers()
            .get(name)
            .and_then(|v| v.to_str().ok())
            .map(str::to_owned)
    };
    let (etag, receipt) = (header(ETAG.as_str()), header("x-holdfast-receipt"));
    let text = response.text().await?;
    let body = match serde_json::from_str(&numbers::quote_inexact(&text)) {
        Ok(value) => value,
        Err(_) if text.is_empty() => Value::Null,
        Err(_) => Value::String(text),
    };
    Ok(ApiResponse {
        status,
        etag,
        receipt,
        body,
    })
}

fn check_token(token: &str) -> Result<(), CliError> {
    match token_syntax_error(token) {
        None => Ok(()),
        Some(reason) => Err(CliError::new(Exit::BadInput, "the token is malformed")
            .because(format!("it {reason}"))
            .advise(
                "copy the complete token again, with no other characters; it comes from --token, HOLDFAST_TOKEN \
                 or cluster.json",
            )),
    }
}

fn builder() -> ClientBuilder {
    reqwest::Client::builder().no_proxy().connect_timeout(CONNECT_TIMEOUT)
}

pub fn is_https(url: &str) -> bool {
    reqwest::Url::parse(url).is_ok_and(|url| url.scheme() == "https")
}

/// Builds an HTTP client for these URLs; see [`Client::with_ca`].
///
/// # Errors
/// A URL is HTTPS and no root certificates are found.
pub fn build(builder: ClientBuilder, endpoints: &[String], ca: Option<&Path>) -> Result<reqwest::Client, CliError> {
    let builder = match endpoints.iter().any(|base| is_https(base)) {
        true => https::roots(ca)
            .and_then(|roots| https::with_trusted_roots(builder, roots))
            .map_err(|reason| {
                CliError::new(Exit::BadInput, "no trusted root certificates for HTTPS")
                    .because(reason)
                    .advise("pass the root certificate file with --ca or HOLDFAST_CA")
            })?,
        false => builder,
    };
    let built = builder.build();
    built.map_err(|error| CliError::new(Exit::Internal, "failed to create the HTTP client").because(error))
}

fn headers(request: &ApiRequest<'_>) -> HeaderMap {
    let pairs = request
        .headers
        .iter()
        .filter_map(|(name, value)| Some((HeaderName::try_from(*name).ok()?, HeaderValue::try_from(value).ok()?)));
    pairs.collect()
}

/// Converts an error response into a failure with advice.
///
/// # Errors
/// The status is not 2xx.
pub fn check_status(response: ApiResponse, method: &Method, path: &str) -> Result<ApiResponse, CliError> {
    if (200..300).contains(&response.status) {
        return Ok(response);
    }
    let text = |key: &str| {
        response
            .body
            .get(key)
            .and_then(Value::as_str)
            .unwrap_or_default()
            .to_owned()
    };
    let (title, detail) = (text("title"), text("detail"));
    let reason = match (title.is_empty(), detail.is_empty()) {
        (true, true) => response.body.to_string(),
        (_, true) => title,
        (true, false) => detail,
        (false, false) => format!("{title}: {detail}"),
    };
    let (exit, advice) = match response.status {
        404 if response.is("not-connected") || response.is("not-subscribed") => (
            Exit::Unavailable,
            "nothing was sent; retry when the device is connected and subscribed",
        ),
        504 if response.is("not-delivered") => (Exit::Unavailable, "nothing was sent; it is safe to retry"),
        502 => (Exit::BadInput, "fix the response that the device sends"),
        403 if response.is("forbidden") => (
            Exit::BadInput,
            "use a token with this permission; an owner can create one with `holdfast token create`",
        ),
        401 | 403 => (
            Exit::BadInput,
            "pass a token of this cluster with --token, HOLDFAST_TOKEN or --dir",
        ),
        404 if response.is("tenant-not-found") => (
            Exit::BadInput,
            "check the name, --tenant and HOLDFAST_TENANT; `holdfast tenant list`, without them, shows the tenants",
        ),
        404 if path.starts_with("/api/v1/tokens") => {
            (Exit::BadInput, "check the id; `holdfast token list` shows the tokens")
        }
        404 if path.starts_with("/api/v1/enrollments") => (
            Exit::BadInput,
            "check the id; `holdfast enrollment list` shows the groups",
        ),
        412 if path.starts_with("/api/v1/enrollments") => (
            Exit::BadInput,
            "a group with this id already exists; see `holdfast enrollment show`",
        ),
        404 if path.starts_with("/api/v1/routes") => (Exit::BadInput, "check the route name and the id"),
        404 if path.starts_with("/api/v1/groups") => {
            (Exit::BadInput, "check the name; `holdfast group list` shows the groups")
        }
        404 if path.starts_with("/api/v1/jobs") && response.is("artifact-not-found") => {
            (Exit::BadInput, "upload the image with `holdfast artifact create`")
        }
        404 if path.starts_with("/api/v1/jobs") => (Exit::BadInput, "check the id; `holdfast job list` shows the jobs"),
        404 if path.starts_with("/api/v1/configurations") => (
            Exit::BadInput,
            "check the id; `holdfast configuration list` shows the configurations",
        ),
        404 if path.starts_with("/api/v1/cluster/") => (
            Exit::BadInput,
            "check the id; `holdfast status` shows the nodes, `holdfast cluster token list` the tokens",
        ),
        404 => (
            Exit::BadInput,
            "check the name; `holdfast device list` shows the devices",
        ),
        409 if text("type").ends_with(":cluster-conflict") => (Exit::BadInput, "nothing was changed"),
        409 if response.is("managed") => (
            Exit::BadInput,
            "`holdfast configuration explain DEVICE` shows which configuration manages it; change that configuration",
        ),
        409 if path.starts_with("/api/v1/jobs") => (Exit::BadInput, "`holdfast job show` shows the state of the job"),
        409 | 412 => (
            Exit::BadInput,
            "it was modified concurrently; read it again before retrying",
        ),
        429 if response.is("quota-exceeded") => (
            Exit::Unavailable,
            "reduce usage, or ask the cluster operator to raise the quota; `holdfast tenant show` shows it",
        ),
        503 if response.is("depot-unavailable") => (Exit::Unavailable, "retry when the backup store is reachable"),
        429 | 503 => (Exit::Unavailable, "nothing was changed; retry shortly"),
        504 => return Err(unknown_outcome(method, path, &reason)),
        400..=499 => (Exit::BadInput, "fix the problem described above"),
        _ => (Exit::Internal, "check the log of the node"),
    };
    let summary = format!("{method} {path} failed with status {}", response.status);
    Err(CliError::new(exit, summary).because(reason).advise(advice))
}

fn unknown_outcome(method: &Method, path: &str, reason: &str) -> CliError {
    CliError::new(Exit::Unavailable, format!("the outcome of {method} {path} is unknown"))
        .because(reason)
        .advise("the request may have been applied; check the current state before retrying")
}

/// Describes a transport error and its likely cause.
fn describe_error(error: &reqwest::Error) -> String {
    let reason = root_cause(error);
    if error.is_timeout() {
        return format!("timed out ({reason}); the node is paused, overloaded or unreachable");
    }
    if https::is_tls_failure(error) {
        return format!("{reason}; the port is open, but the TLS handshake failed");
    }
    if error.is_connect() {
        return format!("{reason}; nothing is listening at this address");
    }
    format!("{reason}; the port is open, but does not serve the HTTP API")
}

/// Returns the root cause; reqwest's own message only repeats the URL.
pub fn root_cause(error: &reqwest::Error) -> String {
    let mut source: &dyn std::error::Error = error;
    while let Some(inner) = source.source() {
        source = inner;
    }
    source.to_string()
}
