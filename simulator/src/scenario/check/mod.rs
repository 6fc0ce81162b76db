//! Semantic validation of a scenario. Returns keys and reasons; `locate` maps the keys to lines.
//!
//! The submodules validate fleets, jobs, messages, phases, profiles and thresholds.

mod fleets;
mod ineffective;
mod jobs;
mod messages;
mod phases;
mod profiles;
mod thresholds;

use std::net::SocketAddr;

use super::limits::{COMPRESSION_MAX, FLEETS_MAX, OPERATOR_RATE_MAX, PHASES_MAX, THREADS_MAX, WORKERS_MAX};
use super::model::{LoadScenario, TargetKind};
use crate::drive::{endpoints, sources, tls};

pub use fleets::fleet_rate;
pub use ineffective::{ineffective_keys, IgnoredKey};
pub use messages::message_notes;
pub use profiles::profile_problems;
pub use thresholds::ineffective_thresholds;

/// A validation error as key and reason.
pub type KeyedError = (String, String);

/// Returns all validation errors, in the order of the file's tables.
pub fn problems(scenario: &LoadScenario) -> Vec<KeyedError> {
    let mut validator = ScenarioValidator::default();
    validator.top_level(scenario);
    validator.target(scenario);
    validator.run(scenario);
    for (name, profile) in &scenario.profile {
        for (key, reason) in profile_problems(profile) {
            validator.reject(format!("profile.{name}.{key}"), reason);
        }
    }
    validator.fleets(scenario);
    for (at, phase) in scenario.phase.iter().enumerate() {
        validator.phase(&format!("phase[{at}]"), phase);
    }
    validator.jobs(scenario);
    validator.errors.extend(crate::consumer::spec::problems(scenario));
    validator.errors
}

#[derive(Default)]
struct ScenarioValidator {
    errors: Vec<KeyedError>,
}

impl ScenarioValidator {
    fn reject(&mut self, key: impl Into<String>, reason: impl Into<String>) {
        self.errors.push((key.into(), reason.into()));
    }

    /// Rejects a number that is out of range or NaN.
    fn range(&mut self, key: impl Into<String>, value: f64, low: f64, high: f64) {
        if !(low..=high).contains(&value) {
            self.reject(key, format!("is {value}, but must be from {low} to {high}"));
        }
    }

    fn top_level(&mut self, scenario: &LoadScenario) {
        if scenario.name.trim().is_empty() || scenario.name.len() > 128 {
            self.reject("name", "is empty or longer than 128 bytes");
        }
        self.range("compression", scenario.compression, 1.0, COMPRESSION_MAX);
        if scenario.fleet.is_empty() || scenario.fleet.len() > FLEETS_MAX {
            self.reject(
                "fleet",
                format!("has {} entries, but must have 1 to {FLEETS_MAX}", scenario.fleet.len()),
            );
        }
        if scenario.phase.is_empty() || scenario.phase.len() > PHASES_MAX {
            self.reject(
                "phase",
                format!("has {} entries, but must have 1 to {PHASES_MAX}", scenario.phase.len()),
            );
        }
        let operator = &scenario.operator;
        for (key, rate) in [
            ("operator.desired_rate", operator.desired_rate),
            ("operator.read_rate", operator.read_rate),
            ("operator.method_rate", operator.method_rate),
        ] {
            self.range(key, rate, 0.0, OPERATOR_RATE_MAX);
        }
        self.range("operator.firmware_share", operator.firmware_share, 0.0, 1.0);
        let limits = &scenario.thresholds;
        self.thresholds(scenario);
        self.range(
            "thresholds.connected_share_min",
            limits.connected_share_min.unwrap_or(0.0),
            0.0,
            1.0,
        );
        self.range(
            "thresholds.memory_growth_max",
            limits.memory_growth_max.unwrap_or(0.0),
            0.0,
            1e9,
        );
        self.range(
            "audit.sample_devices",
            f64::from(scenario.audit.sample_devices),
            1.0,
            1_000.0,
        );
        if scenario.history.bytes_max.is_some_and(|bytes| bytes < 64 << 20) {
            self.reject("history.bytes_max", format!("must be at least {}", 64 << 20));
        }
    }

    fn target(&mut self, scenario: &LoadScenario) {
        let target = &scenario.target;
        for (name, list) in [("mqtt", &target.mqtt), ("ws", &target.ws), ("http", &target.http)] {
            for (at, endpoint) in list.iter().enumerate() {
                if let Err(reason) = endpoints::parse_endpoint(name, endpoint) {
                    self.reject(format!("target.{name}[{at}]"), reason);
                }
            }
        }
        if !target.node_ids.is_empty() && target.node_ids.len() != target.http.len() {
            self.reject("target.node_ids", "must have one ID for each entry of target.http");
        }
        if target.kind == TargetKind::Mqtt {
            if !target.topic.as_deref().is_none_or(messages::names_device) {
                self.reject(
                    "target.topic",
                    "must contain ${device} so that devices can be distinguished",
                );
            }
            if scenario.operator.is_active() {
                self.reject(
                    "operator",
                    "needs a Holdfast target; a plain broker has no twins or methods",
                );
            }
        }
        if let Some(tls_settings) = &target.tls {
            if let Some(Err(error)) = tls_settings.server_name.as_deref().map(tls::server_name) {
                self.reject("target.tls.server_name", error.to_string());
            }
            if tls_settings.insecure_accept_any_certificate && tls_settings.roots_file.is_some() {
                self.reject(
                    "target.tls.insecure_accept_any_certificate",
                    "and roots_file are mutually exclusive",
                );
            }
        }
        self.tenant("target.tenant", target.tenant.as_deref(), target.kind);
        if target.token_file.is_some() && (target.token.is_some() || target.token_env.is_some()) {
            self.reject("target.token_file", "cannot be combined with token or token_env");
        }
        if target.token.is_some() && target.token_env.is_some() {
            self.reject("target.token", "and token_env are mutually exclusive");
        }
    }

    fn tenant(&mut self, key: &str, tenant: Option<&str>, kind: TargetKind) {
        let Some(tenant) = tenant else { return };
        if kind == TargetKind::Mqtt {
            self.reject(key, "needs a Holdfast target; a plain broker has no tenants");
        }
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        let starts_with_letter = tenant.starts_with(|c: char| c.is_ascii_lowercase());
        if !starts_with_letter || tenant.len() > 32 || tenant.ends_with('-') || !tenant.chars().all(is_allowed) {
            self.reject(
                key,
                format!("{tenant:?} is not a valid tenant name: use 1 to 32 of a-z, 0-9 and -, starting with a letter"),
            );
        }
    }

    fn run(&mut self, scenario: &LoadScenario) {
        let run = &scenario.run;
        self.range("run.workers", f64::from(run.workers), 1.0, f64::from(WORKERS_MAX));
        self.range("run.threads", f64::from(run.threads), 1.0, f64::from(THREADS_MAX));
        self.range("run.connect_rate", run.connect_rate, 0.1, 1_000_000.0);
        for (key, span, low, high) in [
            ("run.connect_timeout", run.connect_timeout, 0.01, 600.0),
            ("run.ack_timeout", run.ack_timeout, 0.1, 3_600.0),
            ("run.backoff", run.backoff, 0.001, 600.0),
            ("run.backoff_max", run.backoff_max, 0.001, 3_600.0),
            ("run.drain", run.drain, 0.0, 3_600.0),
            ("run.scrape_interval", run.scrape_interval, 1.0, 3_600.0),
        ] {
            self.range(key, span.as_secs_f64(), low, high);
        }
        if run.backoff > run.backoff_max {
            self.reject("run.backoff", format!("{} is above backoff_max", run.backoff));
        }
        if let Err(reason) = sources::parse(&run.source_addresses) {
            self.reject("run.source_addresses", reason);
        }
        if let Some(address) = &run.metrics {
            if address.parse::<SocketAddr>().is_err() {
                self.reject("run.metrics", format!("{address:?} is not a valid ip:port"));
            }
        }
    }
}
