//! The `[target]` table: the server under test and how to connect to it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The server under test.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Target")]
pub struct ScenarioTarget {
    /// `holdfast`, or `mqtt` for any MQTT broker (telemetry only, no audit).
    #[serde(default)]
    pub kind: TargetKind,
    /// Path of a `cluster.json`. It supplies the endpoint lists and the token where they are not set.
    #[serde(default)]
    #[schemars(extend("x-path" = true))]
    pub cluster: Option<String>,
    /// TLS settings. If this table is present, even empty, the TLS listeners and CA of the `cluster.json` are used, and
    /// endpoints without a scheme use TLS.
    #[serde(default)]
    pub tls: Option<ScenarioTls>,
    /// MQTT over TCP or TLS: `host:port`, `mqtt://host:port` or `mqtts://host:port`.
    #[serde(default)]
    pub mqtt: Vec<String>,
    /// MQTT over WebSocket: `host:port`, `ws://…` or `wss://…`.
    #[serde(default)]
    pub ws: Vec<String>,
    /// HTTP API endpoints for ingest, operator requests and the audit: `host:port`, `http://…` or `https://…`.
    #[serde(default)]
    pub http: Vec<String>,
    /// The node ID of each `http` endpoint, which labels its metrics. `--url` sets it. Default: the IDs in the
    /// `cluster.json`, or else 1, 2, 3 and so on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub node_ids: Vec<u64>,
    /// The operator's bearer token. Prefer `token_env`.
    #[serde(default)]
    #[schemars(extend("writeOnly" = true))]
    pub token: Option<String>,
    /// Name of the environment variable that contains the token.
    #[serde(default)]
    pub token_env: Option<String>,
    /// File that contains the token, relative to the scenario.
    #[serde(default)]
    #[schemars(extend("x-path" = true))]
    pub token_file: Option<String>,
    /// Tenant of fleets that do not set their own. Default: the cluster's `default` tenant.
    #[serde(default)]
    pub tenant: Option<String>,
    /// Without `tenant`, creates a tenant for the run and deletes it afterwards with all its data. If the token or the
    /// cluster does not allow that, the run uses the default tenant and says so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub temporary_tenant: bool,
    /// MQTT topic of the streams that have none of their own. `${device}`, `${fleet}`, `${stream}`, `${client_id}` and
    /// `${username}` are substituted. Default: `devices/${device}/telemetry`, on Holdfast followed by the stream's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
}

impl ScenarioTarget {
    /// Whether the scenario says where the server is.
    pub fn is_named(&self) -> bool {
        self.cluster.is_some() || self.lists().iter().any(|list| !list.is_empty())
    }

    /// Whether the scenario says where the operator's token is.
    pub fn has_token(&self) -> bool {
        self.token.is_some() || self.token_env.is_some() || self.token_file.is_some() || self.cluster.is_some()
    }

    /// Whether the scenario asks for TLS on any connection.
    pub fn uses_tls(&self) -> bool {
        self.tls.is_some() || self.lists().into_iter().any(Self::has_tls_scheme)
    }

    pub(crate) fn has_tls_scheme(addresses: &[String]) -> bool {
        let mut schemes = addresses.iter().filter_map(|address| address.split_once("://"));
        schemes.any(|(scheme, _)| ["mqtts", "wss", "https"].contains(&scheme))
    }

    fn lists(&self) -> [&[String]; 3] {
        [&self.mqtt, &self.ws, &self.http]
    }
}

/// Certificate verification and session resumption of TLS clients.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Tls")]
pub struct ScenarioTls {
    /// PEM file with the trusted CA certificates, relative to the scenario. Default: the `ca` of the `cluster.json`.
    /// Required if there is none.
    #[schemars(extend("x-path" = true))]
    pub roots_file: Option<String>,
    /// The server name that is requested and that certificates must match. Default: the host of each endpoint.
    pub server_name: Option<String>,
    /// Whether a reconnecting device resumes its TLS session, if the server issues tickets.
    pub resume: bool,
    /// Disables certificate verification. Anyone on the network path can then read and modify all traffic, including
    /// tokens. Use only if the server's certificate cannot be verified.
    pub insecure_accept_any_certificate: bool,
}

impl Default for ScenarioTls {
    fn default() -> Self {
        Self {
            roots_file: None,
            server_name: None,
            resume: true,
            insecure_accept_any_certificate: false,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum TargetKind {
    #[default]
    Holdfast,
    Mqtt,
}
