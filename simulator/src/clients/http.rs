//! Sends one HTTP request and reads its complete response. Callers decide what a status means and whether to retry.

use std::io;

use reqwest::header::HeaderMap;
use reqwest::{Client, ClientBuilder, Method, RequestBuilder};
use serde_json::Value;
use tokio::runtime::Runtime;

#[derive(Debug)]
pub struct HttpReply {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

impl HttpReply {
    pub async fn fetch(request: RequestBuilder) -> reqwest::Result<Self> {
        let mut response = request.send().await?;
        Ok(Self {
            status: response.status().as_u16(),
            headers: std::mem::take(response.headers_mut()),
            body: response.bytes().await?.into(),
        })
    }

    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// `Null` if the body is not JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }
}

/// A client with its own single-threaded runtime.
pub struct BlockingHttpClient {
    client: Client,
    pub runtime: Runtime,
    /// The bearer token of every request.
    pub token: Option<String>,
}

impl BlockingHttpClient {
    pub fn new(builder: ClientBuilder, token: Option<&str>) -> io::Result<Self> {
        Ok(Self {
            client: builder.no_proxy().build().map_err(io::Error::other)?,
            runtime: crate::run::api::runtime()?,
            token: token.map(str::to_owned),
        })
    }

    pub fn request(&self, method: Method, url: &str, body: Option<&Value>) -> RequestBuilder {
        let request = self.client.request(method, url);
        let request = self.token.iter().fold(request, RequestBuilder::bearer_auth);
        body.into_iter().fold(request, RequestBuilder::json)
    }

    pub fn send(&self, request: RequestBuilder) -> reqwest::Result<HttpReply> {
        self.runtime.block_on(HttpReply::fetch(request))
    }
}
