//! Takes one sample of a probe, or of the state of an expected alert.

use std::path::Path;

use reqwest::Method;

use super::alert::PrometheusAlertState;
use super::endpoint::ProbeEndpoint;
use super::model::{CommandProbeSpec, ExpectedAlert, HttpProbeSpec, ProbeSpec, PrometheusProbeSpec, DEFAULT_TIMEOUT};
use super::{prometheus, KeyProblem};
use crate::command::UserCommand;

pub enum ProbeClient {
    Http(Box<ProbeEndpoint>, Method, HttpProbeSpec),
    Prometheus(Box<ProbeEndpoint>, PrometheusProbeSpec),
    Command(UserCommand, CommandProbeSpec),
}

impl ProbeClient {
    pub fn new(spec: &ProbeSpec, dir: &Path) -> Result<Self, KeyProblem> {
        let (kind, timeout) = (spec.kind(), spec.sample_timeout());
        let open = |endpoint| {
            let opened = ProbeEndpoint::new(endpoint, dir, timeout).map(Box::new);
            opened.map_err(|(key, reason)| (format!("{kind}.{key}"), reason))
        };
        if let Some(http) = &spec.http {
            let method = http
                .method
                .as_deref()
                .unwrap_or("GET")
                .to_ascii_uppercase()
                .parse::<Method>();
            let method = method.map_err(|error| ("http.method".to_owned(), error.to_string()))?;
            return Ok(Self::Http(open(&http.endpoint)?, method, http.clone()));
        }
        if let Some(query) = &spec.prometheus {
            return Ok(Self::Prometheus(open(&query.endpoint)?, query.clone()));
        }
        let check = spec.command.clone().ok_or((kind.to_owned(), "is missing".to_owned()))?;
        if let Some(reason) = check.run.program_error(dir) {
            return Err((kind.to_owned(), reason));
        }
        let command = UserCommand {
            line: check.run.clone(),
            dir: dir.to_owned(),
            env: Vec::new(),
            timeout_ms: timeout.micros() / 1_000,
        };
        Ok(Self::Command(command, check))
    }

    pub fn sample(&self, is_cancelled: &dyn Fn() -> bool) -> Result<(), String> {
        match self {
            Self::Http(endpoint, method, spec) => {
                let request = endpoint
                    .request(method.clone(), "")
                    .body(spec.body.clone().unwrap_or_default());
                let response = endpoint.send(request, is_cancelled)?;
                let is_accepted = if spec.status.is_empty() {
                    (200..300).contains(&response.status)
                } else {
                    spec.status.contains(&response.status)
                };
                if !is_accepted {
                    return Err(format!("unexpected status {}", response.status));
                }
                require_text(&String::from_utf8_lossy(&response.body), spec.contains.as_deref())
            }
            Self::Prometheus(endpoint, spec) => {
                let request = endpoint
                    .request(Method::GET, "/api/v1/query")
                    .query(&[("query", &spec.query)]);
                prometheus::check_query(&endpoint.send(request, is_cancelled)?, spec)
            }
            Self::Command(command, spec) => {
                let output = command.run(spec.exit_code, is_cancelled);
                require_text(
                    &output.map_err(|error| format!("the command {error}"))?,
                    spec.contains.as_deref(),
                )
            }
        }
    }
}

pub struct AlertClient {
    endpoint: ProbeEndpoint,
    expected: ExpectedAlert,
}

impl AlertClient {
    pub fn new(expected: &ExpectedAlert, dir: &Path) -> Result<Self, KeyProblem> {
        let spec = &expected.prometheus.endpoint;
        let endpoint = ProbeEndpoint::new(spec, dir, spec.timeout.unwrap_or(DEFAULT_TIMEOUT));
        Ok(Self {
            endpoint: endpoint.map_err(|(key, reason)| (format!("prometheus.{key}"), reason))?,
            expected: expected.clone(),
        })
    }

    pub fn sample(&self, is_cancelled: &dyn Fn() -> bool) -> Result<PrometheusAlertState, String> {
        let request = self.endpoint.request(Method::GET, "/api/v1/alerts");
        prometheus::alert_state(&self.endpoint.send(request, is_cancelled)?, &self.expected)
    }
}

fn require_text(response: &str, required: Option<&str>) -> Result<(), String> {
    match required {
        Some(text) if !response.contains(text) => Err(format!("the response does not contain {text:?}")),
        _ => Ok(()),
    }
}
