//! Tests of the HTTP server over real sockets, backed by an in-memory cluster.

mod artifacts;
mod azure;
mod cluster;
mod credentials;
mod definitions;
mod device_auth;
mod device_imports;
mod devices;
mod failures;
pub(crate) mod fake;
mod isolation;
mod methods;
mod policies;
mod profiles;
mod registrations;
mod series;
mod session;
mod shares;
mod telemetry;
mod tenants;
mod test_server;
mod time_range;
mod tokens;
mod twin;

use std::sync::Arc;
use std::time::Duration;

use node_base::observe::metrics::MetricsExporter;
use reqwest::header::HeaderMap;
use reqwest::{Client, Method, RequestBuilder, Response, StatusCode};
use serde_json::Value;

use super::problem::{PROBLEM_JSON, TYPE_PREFIX};
use super::{serve, HttpConfig, HttpServer, OperatorToken};
use fake::FakeBackend;

const TOKEN: &str = "operator-token-of-the-tests";

/// A running server with a client and a fake cluster.
struct TestServer {
    server: HttpServer,
    client: Client,
    fake: Arc<FakeBackend>,
}

/// A fully read response.
struct TestResponse {
    status: u16,
    headers: HeaderMap,
    text: String,
}

/// Waits for a condition, and panics after a minute.
async fn eventually(what: &str, condition: impl FnMut() -> bool) {
    test_wait::until_async(what, Duration::from_secs(60), condition).await;
}

fn test_server() -> TestServer {
    test_server_with(|_| ())
}

fn test_server_with(change: impl FnOnce(&mut HttpConfig)) -> TestServer {
    test_server_for(Arc::new(FakeBackend::default()), change)
}

fn test_server_for(fake: Arc<FakeBackend>, change: impl FnOnce(&mut HttpConfig)) -> TestServer {
    let token = OperatorToken::new(TOKEN).unwrap();
    let mut config = HttpConfig::new("127.0.0.1:0".parse().unwrap(), token);
    change(&mut config);
    let (metrics, _) = MetricsExporter::detached().unwrap();
    let server = serve(config, fake.clone(), fake.clone(), metrics).unwrap();
    let client = Client::builder()
        .no_proxy()
        .timeout(Duration::from_secs(20))
        .build()
        .unwrap();
    TestServer { server, client, fake }
}

impl TestServer {
    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.server.addr())
    }

    /// Builds a request without a token.
    fn anonymous(&self, method: &str, path: &str) -> RequestBuilder {
        self.client
            .request(Method::from_bytes(method.as_bytes()).unwrap(), self.url(path))
    }

    fn request(&self, method: &str, path: &str) -> RequestBuilder {
        self.anonymous(method, &format!("/api/v1{path}")).bearer_auth(TOKEN)
    }

    async fn get(&self, path: &str) -> TestResponse {
        send(self.request("GET", path)).await
    }

    async fn send_json(&self, method: &str, path: &str, body: &str) -> TestResponse {
        send(json(self.request(method, path), body)).await
    }

    /// Registers a new device.
    async fn create(&self, id: &str) -> TestResponse {
        self.send_json("PUT", &format!("/devices/{id}"), "{}").await.expect(201)
    }
}

fn json(request: RequestBuilder, body: &str) -> RequestBuilder {
    request.header("Content-Type", "application/json").body(body.to_owned())
}

async fn send(request: RequestBuilder) -> TestResponse {
    read(request.send().await.unwrap()).await
}

async fn read(response: Response) -> TestResponse {
    TestResponse {
        status: response.status().as_u16(),
        headers: response.headers().clone(),
        text: response.text().await.unwrap(),
    }
}

impl TestResponse {
    #[track_caller]
    fn expect(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{}", self.text);
        self
    }

    #[track_caller]
    fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|e| panic!("{e}: {}", self.text))
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }

    /// Asserts that the response is a well-formed problem of type `name`, and returns it.
    #[track_caller]
    fn problem(&self, status: u16, name: &str) -> Value {
        assert_eq!(self.status, status, "{}", self.text);
        assert_eq!(self.header("content-type"), Some(PROBLEM_JSON), "{}", self.text);
        let problem = self.json();
        assert_eq!(problem["type"], format!("{TYPE_PREFIX}{name}"), "{problem}");
        assert_eq!(problem["status"], status, "{problem}");
        assert!(
            problem["title"].is_string() && problem["detail"].as_str().is_some_and(|d| d.len() > 10),
            "{problem}"
        );
        assert!(StatusCode::from_u16(status).is_ok());
        assert_eq!(
            self.header("retry-after").is_some(),
            matches!(status, 429 | 503),
            "{problem}"
        );
        assert!(self.header("x-request-id").is_some(), "{problem}");
        problem
    }
}
