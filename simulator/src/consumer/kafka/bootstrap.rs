//! Finds the bootstrap servers of a Kafka consumer, in the scenario or in the configuration of the nodes.

use std::io;
use std::net::SocketAddr;

use futures::future::join_all;
use serde_json::Value;

use crate::clients::kafka::KafkaAddress;
use crate::consumer::context::{ConsumerContext, SETUP_TIMEOUT};
use crate::drive::endpoints::{parse_endpoint, Endpoint};
use crate::run::api::{self, SimApiNode};

/// Returns at least one server.
pub async fn servers(context: &ConsumerContext) -> io::Result<Vec<KafkaAddress>> {
    let endpoints = &context.endpoints;
    if !context.spec.brokers.is_empty() {
        let is_tls = endpoints.http.iter().any(|http| http.tls.is_some());
        let parse = |text: &String| {
            let broker = parse_endpoint("kafka", text).map_err(io::Error::other)?;
            Ok(KafkaAddress::new(
                context.server_name(),
                broker.host,
                broker.port,
                broker.tls.unwrap_or(is_tls),
            ))
        };
        return context.spec.brokers.iter().map(parse).collect();
    }
    let (_, token) = context.login()?;
    let nodes = api::nodes(endpoints, SETUP_TIMEOUT).map_err(io::Error::other)?;
    let configs = join_all(nodes.iter().map(|node| config(node, &token))).await;
    let (mut servers, mut reason) = (
        Vec::new(),
        "enable listen.kafkas, or listen.kafka without TLS".to_owned(),
    );
    for (http, config) in endpoints.http.iter().zip(configs) {
        match config {
            Ok(config) => servers.extend(listener(http, &config)),
            Err(error) => reason = error.to_string(),
        }
    }
    if servers.is_empty() {
        Err(io::Error::other(format!(
            "no Kafka listener was found, and `brokers` is not set: {reason}"
        )))
    } else {
        Ok(servers)
    }
}

async fn config(node: &SimApiNode, token: &str) -> reqwest::Result<Value> {
    let request = node.client.get(format!("{}/api/v1/node/config", node.base));
    request
        .bearer_auth(token)
        .send()
        .await?
        .error_for_status()?
        .json()
        .await
}

/// Selects a node's listener. A token that HTTPS protects is never sent to another machine in plaintext.
fn listener(http: &Endpoint, config: &Value) -> Option<KafkaAddress> {
    let find = |key: &str, tls: Option<String>| {
        let setting = config["settings"]
            .as_array()?
            .iter()
            .find(|setting| setting["key"] == key)?;
        // The value is TOML text.
        let port = setting["value"]
            .as_str()?
            .trim_matches('"')
            .parse::<SocketAddr>()
            .ok()?
            .port();
        Some(KafkaAddress {
            host: http.address.ip().to_string(),
            port,
            tls,
        })
    };
    let encrypted = http.tls.clone().and_then(|name| find("listen.kafkas", Some(name)));
    let allows_plaintext = http.tls.is_none() || http.address.ip().is_loopback();
    encrypted.or(find("listen.kafka", None).filter(|_| allows_plaintext))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_https_target_never_falls_back_to_plaintext() {
        let config = serde_json::json!({ "settings": [{ "key": "listen.kafka", "value": "\"0.0.0.0:9092\"" }] });
        let port = |http: &str| listener(&http.to_owned().try_into().unwrap(), &config).map(|it| it.port);
        assert_eq!(port("192.0.2.1:8080"), Some(9092));
        assert_eq!(port("127.0.0.1:8443 tls hub"), Some(9092));
        assert_eq!(port("192.0.2.1:8443 tls hub"), None);
    }
}
