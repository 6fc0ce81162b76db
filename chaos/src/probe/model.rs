//! The `[[probe]]` and `[[expect_alert]]` tables of a drill file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use schemars::JsonSchema;
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize};
use simulator::scenario::HumanDuration;

use crate::command::CommandLine;

pub(super) const DEFAULT_TIMEOUT: HumanDuration = HumanDuration::secs(5);

/// A check that runs before, during and after the faults. It has exactly one of `http`, `prometheus` and `command`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProbeSpec {
    pub name: String,
    /// A URL, or a table.
    #[serde(default, deserialize_with = "url_or_table")]
    #[schemars(with = "serde_json::Value")]
    pub http: Option<HttpProbeSpec>,
    #[serde(default, deserialize_with = "url_or_table")]
    #[schemars(with = "serde_json::Value")]
    pub prometheus: Option<PrometheusProbeSpec>,
    /// A shell command, a list of a program and its arguments, or a table.
    #[serde(default, deserialize_with = "command_or_table")]
    #[schemars(with = "serde_json::Value")]
    pub command: Option<CommandProbeSpec>,
    /// Time between samples. 100ms..=1h.
    #[serde(default = "default_interval", alias = "every")]
    #[schemars(extend("aliases" = ["every"]))]
    pub interval: HumanDuration,
    /// Time limit for one sample. 100ms..=1m.
    pub timeout: Option<HumanDuration>,
    /// Number of consecutive failed samples after which the probe has failed. 1..=1000.
    #[serde(default = "default_failure_threshold")]
    pub failure_threshold: u32,
    #[serde(default)]
    pub on_failure: ProbeFailureAction,
    #[serde(default)]
    pub mode: ProbeMode,
}

impl ProbeSpec {
    /// The time limit for one sample, which the probe's inner table can also set.
    pub fn sample_timeout(&self) -> HumanDuration {
        let http = self.http.as_ref().and_then(|http| http.endpoint.timeout);
        let query = self.prometheus.as_ref().and_then(|query| query.endpoint.timeout);
        let command = self.command.as_ref().and_then(|command| command.timeout);
        http.or(query).or(command).or(self.timeout).unwrap_or(DEFAULT_TIMEOUT)
    }

    pub fn kind(&self) -> &'static str {
        match (&self.http, &self.prometheus) {
            (Some(_), _) => "http",
            (_, Some(_)) => "prometheus",
            _ => "command",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ProbeFailureAction {
    /// Heal all faults immediately and fail the drill.
    #[default]
    Abort,
    /// Continue, and fail the drill at its end.
    Fail,
    /// Only report the failure.
    Warn,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ProbeMode {
    #[default]
    Continuous,
    /// The probe must pass before the faults and recover after them, but may fail in between.
    Edge,
}

/// The address and credentials of an HTTP server. Paths are relative to the drill file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ProbeEndpointSpec {
    pub url: String,
    pub timeout: Option<HumanDuration>,
    pub ca_file: Option<PathBuf>,
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    pub token_env: Option<String>,
    pub token_file: Option<PathBuf>,
    pub username: Option<String>,
    pub password_env: Option<String>,
    pub password_file: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HttpProbeSpec {
    #[serde(flatten)]
    pub endpoint: ProbeEndpointSpec,
    pub method: Option<String>,
    pub body: Option<String>,
    /// Accepted status codes. Default: 200 to 299.
    #[serde(default, deserialize_with = "one_or_many", skip_serializing_if = "Vec::is_empty")]
    pub status: Vec<u16>,
    #[serde(alias = "body_contains")]
    pub contains: Option<String>,
}

/// An instant query. Every series in the result must be within `min` and `max`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PrometheusProbeSpec {
    #[serde(flatten)]
    pub endpoint: ProbeEndpointSpec,
    pub query: String,
    pub min: Option<f64>,
    pub max: Option<f64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CommandProbeSpec {
    #[serde(alias = "argv")]
    pub run: CommandLine,
    pub timeout: Option<HumanDuration>,
    #[serde(default)]
    pub exit_code: u8,
    pub contains: Option<String>,
}

/// A Prometheus alert that must fire during a fault and resolve after it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExpectedAlert {
    #[serde(alias = "alert")]
    #[schemars(extend("aliases" = ["alert"]))]
    pub name: String,
    /// A URL, or a table.
    #[serde(alias = "url", deserialize_with = "url_or_table")]
    #[schemars(with = "serde_json::Value", extend("aliases" = ["url"]))]
    pub prometheus: AlertSourceSpec,
    /// Only alerts with these labels count.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The kind or ID of the fault that must cause the alert. Default: any fault.
    pub fault: Option<String>,
    /// Time limit from the start of the fault. Default: until the fault is healed. 1s..=1h.
    pub fire_within: Option<HumanDuration>,
    /// Time limit from the end of the last fault. 1s..=1h.
    #[serde(default = "default_resolve_within")]
    pub resolve_within: HumanDuration,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AlertSourceSpec {
    #[serde(flatten)]
    pub endpoint: ProbeEndpointSpec,
}

fn default_interval() -> HumanDuration {
    HumanDuration::secs(1)
}

fn default_failure_threshold() -> u32 {
    1
}

fn default_resolve_within() -> HumanDuration {
    HumanDuration::secs(120)
}

fn url_or_table<'de, D: Deserializer<'de>, T: DeserializeOwned>(deserializer: D) -> Result<T, D::Error> {
    expand_short_form("url", toml::Value::deserialize(deserializer)?)
}

fn command_or_table<'de, D: Deserializer<'de>, T: DeserializeOwned>(deserializer: D) -> Result<T, D::Error> {
    expand_short_form("run", toml::Value::deserialize(deserializer)?)
}

/// Reads a value that is not a table as `{ key = value }`.
fn expand_short_form<T: DeserializeOwned, E: Error>(key: &str, value: toml::Value) -> Result<T, E> {
    let table = match value {
        toml::Value::Table(table) => table,
        short => toml::Table::from_iter([(key.to_owned(), short)]),
    };
    toml::Value::Table(table).try_into().map_err(E::custom)
}

fn one_or_many<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u16>, D::Error> {
    let list = match toml::Value::deserialize(deserializer)? {
        list @ toml::Value::Array(_) => list,
        one => toml::Value::Array(vec![one]),
    };
    list.try_into::<Vec<u16>>()
        .ok()
        .filter(|codes| !codes.is_empty())
        .ok_or_else(|| D::Error::custom("must be a status code such as 200, or a list of them"))
}
