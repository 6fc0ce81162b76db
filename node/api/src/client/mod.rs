//! Client of the HTTP API. `failover` selects the node for each request.

mod alarms;
mod archive;
mod archive_columns;
mod artifacts;
mod audit;
mod backups;
mod cluster;
mod configurations;
mod consumer_groups;
mod dashboards;
mod deliveries;
mod destinations;
mod device_imports;
mod devices;
mod edges;
mod enrollments;
mod erasures;
mod error;
mod failover;
mod feeds;
mod jobs;
mod membership;
mod messages;
mod models;
mod node;
mod paging;
mod path;
mod policies;
mod profiles;
mod queries;
mod response;
mod restore;
mod rewrap;
mod routes;
mod rules;
mod security;
mod session;
mod settings;
mod sql;
mod stamps;
mod tables;
mod telemetry;
mod tenants;
mod test_runs;
mod tokens;
mod usage;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use actor_types::wire::text::token_syntax_error;
use bytes::Bytes;
use futures::future::BoxFuture;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use reqwest::{ClientBuilder, Method, RequestBuilder};
use serde::de::DeserializeOwned;
use serde::Serialize;
use serde_json::Value;

pub use self::error::{root_cause, ClientError, ErrorResponse, TransportFailure};
use self::failover::SelectedEndpoint;
use self::paging::PageRange;
pub use self::path::{device_path, escape, query};
pub use self::response::ApiResponse;
use crate::TENANT_HEADER;

/// Request timeout; longer than the node's own.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for uploads. The node disconnects clients that send too slowly.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(12 * 3600);
/// For [`ApiClient::with_deadline`]: queries, and operations that read or rewrite the archive.
pub const LONG_OPERATION_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// How long [`ApiClient::delete_device`] asks the node to wait for an erasure.
pub const ERASURE_WAIT: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const JSON: &str = "application/json";

/// A client for one cluster. The modules of this folder add one method per route.
#[derive(Clone)]
pub struct ApiClient {
    http: reqwest::Client,
    endpoints: Vec<NodeEndpoint>,
    /// Tokens to try in order until one is accepted.
    tokens: Vec<String>,
    selected: SelectedEndpoint,
    is_forced: bool,
    on_warning: fn(&str),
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

/// An API request. `headers` are name-value pairs.
#[derive(Clone, Default)]
pub struct ApiRequest<'a> {
    pub path: &'a str,
    pub headers: Vec<(&'static str, String)>,
    pub body: Option<(&'static str, Value)>,
}

/// A request whose body is already text, so that its numbers keep all their digits.
struct EncodedRequest<'a> {
    path: &'a str,
    headers: HeaderMap,
    body: Option<(&'static str, Bytes)>,
}

impl<'a> From<ApiRequest<'a>> for EncodedRequest<'a> {
    fn from(request: ApiRequest<'a>) -> Self {
        Self {
            path: request.path,
            headers: headers(&request),
            body: request.body.map(|(kind, body)| (kind, body.to_string().into())),
        }
    }
}

impl ApiClient {
    /// Creates a plain HTTP client for the given node URLs.
    pub fn new(urls: Vec<String>, token: &str) -> Result<Self, ClientError> {
        Self::with_tls(urls, token, Ok)
    }

    /// Like [`Self::new`], but `add_roots` configures the root certificates that HTTPS trusts.
    pub fn with_tls(
        urls: Vec<String>,
        token: &str,
        add_roots: impl FnOnce(ClientBuilder) -> Result<ClientBuilder, ClientError>,
    ) -> Result<Self, ClientError> {
        if let Some(reason) = token_syntax_error(token) {
            return Err(ClientError::MalformedToken { reason });
        }
        let builder = add_roots(reqwest::Client::builder().no_proxy().connect_timeout(CONNECT_TIMEOUT))?;
        let endpoint = |url: String| NodeEndpoint {
            url: url.trim_end_matches('/').to_owned(),
            guard: None,
        };
        Ok(Self {
            http: builder.build().map_err(|error| ClientError::Setup {
                reason: error.to_string(),
            })?,
            endpoints: urls.into_iter().map(endpoint).collect(),
            tokens: vec![token.to_owned()],
            tenant: None,
            selected: SelectedEndpoint::default(),
            is_forced: false,
            on_warning: |_| (),
            deadline: REQUEST_TIMEOUT,
        })
    }

    /// Creates a plain HTTP client for local nodes.
    pub fn for_endpoints(endpoints: Vec<NodeEndpoint>, token: &str) -> Result<Self, ClientError> {
        Ok(Self {
            endpoints,
            ..Self::new(Vec::new(), token)?
        })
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

    /// With `is_forced`, writes are not validated against device models.
    #[must_use]
    pub fn forced(self, is_forced: bool) -> Self {
        Self { is_forced, ..self }
    }

    /// Passes each [`crate::WARNING_HEADER`] of a response to `on_warning`.
    #[must_use]
    pub fn on_warning(self, on_warning: fn(&str)) -> Self {
        Self { on_warning, ..self }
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

    /// A client with the same credentials for only this node.
    #[must_use]
    pub fn at(&self, endpoint: NodeEndpoint) -> Self {
        Self {
            endpoints: vec![endpoint],
            selected: SelectedEndpoint::default(),
            ..self.clone()
        }
    }

    /// Like [`Self::open_any`], on the node with this index.
    pub async fn open(&self, node: usize, path: &str, last_id: Option<&str>) -> Result<reqwest::Response, ClientError> {
        self.at(self.endpoints[node].clone()).open_any(path, last_id).await
    }

    /// Opens a server-sent event stream, resuming after `last_id`. The request timeout applies only to the headers.
    pub async fn open_any(&self, path: &str, last_id: Option<&str>) -> Result<reqwest::Response, ClientError> {
        let build = |request: RequestBuilder| {
            let request = request.header("accept", "text/event-stream");
            Ok::<_, ClientError>(match last_id {
                Some(id) => request.header("last-event-id", id),
                None => request,
            })
        };
        let response = self.exchange(&Method::GET, path, build, unread).await?;
        match response.status().as_u16() {
            200 => Ok(response),
            status => Err(ClientError::NotAStream {
                url: response.url().origin().ascii_serialization(),
                status,
            }),
        }
    }

    /// Returns the body unparsed. Fails if it exceeds `bytes_max`.
    pub async fn get_bytes(&self, path: &str, bytes_max: usize) -> Result<Vec<u8>, ClientError> {
        let request = ApiRequest {
            path,
            ..ApiRequest::default()
        };
        let read = |mut response: reqwest::Response| async move {
            let mut bytes = Vec::new();
            while let Some(chunk) = response.chunk().await? {
                if bytes.len() + chunk.len() > bytes_max {
                    return Ok(None);
                }
                bytes.extend_from_slice(&chunk);
            }
            Ok(Some(bytes))
        };
        let bytes = self.send_encoded(&Method::GET, request.into(), read).await?;
        bytes.ok_or_else(|| ClientError::UnexpectedBody {
            reason: format!("it exceeds {bytes_max} bytes"),
        })
    }

    /// Sends a GET request.
    pub async fn get(&self, path: &str) -> Result<ApiResponse, ClientError> {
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
    pub async fn send(&self, method: Method, request: ApiRequest<'_>) -> Result<ApiResponse, ClientError> {
        self.send_checked(method, request.into()).await
    }

    /// Boxed, so that calling crates do not compile the failover again.
    fn send_checked<'a>(
        &'a self,
        method: Method,
        request: EncodedRequest<'a>,
    ) -> BoxFuture<'a, Result<ApiResponse, ClientError>> {
        Box::pin(async move { self.send_encoded(&method, request, ApiResponse::read).await })
    }

    /// Sends a GET request and parses the response.
    pub(crate) async fn get_as<T: DeserializeOwned>(&self, path: &str) -> Result<ApiResponse<T>, ClientError> {
        self.get(path).await?.parse()
    }

    /// Sends a request with an optional JSON body and parses the response.
    pub(crate) async fn send_as<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<&impl Serialize>,
    ) -> Result<ApiResponse<T>, ClientError> {
        let request = ApiRequest {
            path,
            headers: Vec::new(),
            body: body.map(json_body).transpose()?,
        };
        self.send(method, request).await?.parse()
    }

    /// Posts a streaming body, which is reopened for each attempt.
    pub async fn upload<B, E>(&self, path: &str, open: impl Fn() -> Result<B, E>) -> Result<ApiResponse, E>
    where
        E: From<ClientError>,
        B: http_body::Body<Data = Bytes, Error = std::io::Error> + Send + Sync + 'static,
    {
        let build = |request: RequestBuilder| Ok(request.body(reqwest::Body::wrap(open()?)));
        let client = self.clone().with_deadline(UPLOAD_TIMEOUT);
        client.exchange(&Method::POST, path, build, ApiResponse::read).await
    }

    /// Returns a successful response, as converted by `read`.
    async fn send_encoded<T, F: Future<Output = Result<T, reqwest::Error>>>(
        &self,
        method: &Method,
        request: EncodedRequest<'_>,
        read: impl Fn(reqwest::Response) -> F,
    ) -> Result<T, ClientError> {
        let build = |builder: RequestBuilder| {
            let mut builder = builder.timeout(self.deadline).headers(request.headers.clone());
            if self.is_forced && method != Method::GET {
                builder = builder.query(&[("force", "true")]);
            }
            if let Some((content_type, body)) = &request.body {
                builder = builder.header("content-type", *content_type).body(body.clone());
            }
            Ok(builder)
        };
        self.exchange(method, request.path, build, read).await
    }
}

/// Leaves the body of a streamed response to the caller.
fn unread(response: reqwest::Response) -> std::future::Ready<Result<reqwest::Response, reqwest::Error>> {
    std::future::ready(Ok(response))
}

/// The content type and JSON value for [`ApiRequest::body`].
fn json_body(body: &impl Serialize) -> Result<(&'static str, Value), ClientError> {
    let value = serde_json::to_value(body).map_err(|error| ClientError::InvalidRequest {
        reason: error.to_string(),
    })?;
    Ok((JSON, value))
}

fn headers(request: &ApiRequest<'_>) -> HeaderMap {
    let pairs = request
        .headers
        .iter()
        .filter_map(|(name, value)| Some((HeaderName::try_from(*name).ok()?, HeaderValue::try_from(value).ok()?)));
    pairs.collect()
}
