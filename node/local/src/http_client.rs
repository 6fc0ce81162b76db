//! Creates HTTP clients that trust the root certificates given with `--ca`, or else those of the system.

use std::path::Path;

use node_api::client::{ApiClient, ClientError};
use node_auth::https;
use node_command::failure::CliError;
use reqwest::ClientBuilder;

pub fn is_https(url: &str) -> bool {
    reqwest::Url::parse(url).is_ok_and(|url| url.scheme() == "https")
}

/// Creates an API client for the given node URLs.
pub fn api_client(urls: Vec<String>, token: &str, ca: Option<&Path>) -> Result<ApiClient, CliError> {
    Ok(ApiClient::with_tls(urls.clone(), token, |builder| {
        add_roots(builder, &urls, ca)
    })?)
}

/// Builds a generic HTTP client for these URLs.
pub fn build(builder: ClientBuilder, urls: &[String], ca: Option<&Path>) -> Result<reqwest::Client, CliError> {
    let built = add_roots(builder, urls, ca)?.build();
    Ok(built.map_err(|error| ClientError::Setup {
        reason: error.to_string(),
    })?)
}

fn add_roots(builder: ClientBuilder, urls: &[String], ca: Option<&Path>) -> Result<ClientBuilder, ClientError> {
    if !urls.iter().any(|url| is_https(url)) {
        return Ok(builder);
    }
    https::roots(ca)
        .and_then(|roots| https::with_trusted_roots(builder, roots))
        .map_err(|reason| ClientError::NoTrustedRoots { reason })
}
