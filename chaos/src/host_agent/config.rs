//! Loads `agent.toml`, which lists what an agent may do, and `controller.toml`, which lists the agents.

use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use rustls::pki_types::ServerName;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use simulator::scenario::locate::{self, TomlLocator};
use simulator::scenario::{shape, text, FileValidationError, HumanDuration};

use super::node::ManagedNode;
use super::protocol::FAULT_KINDS;
use super::tls::AgentTlsFiles;

pub const AGENTS_MAX: usize = 64;
pub(super) const FILE_BYTES_MAX: u64 = 1 << 20;

type KeyedErrors = Vec<(String, String)>;

/// An unreadable or invalid file. Each line names the file, the line, the key and the cause.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct AgentConfigError(String);

/// `agent.toml`. Everything is denied unless a key allows it.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HostAgentConfig {
    pub listen: SocketAddr,
    #[serde(default = "default_state_dir")]
    pub state_dir: PathBuf,
    #[serde(default)]
    pub load: bool,
    /// If set, load may be sent only to these addresses.
    pub load_targets: Option<Vec<IpAddr>>,
    pub node: Option<ManagedNode>,
    /// Fault kinds, or families such as `process.*`.
    #[serde(default)]
    pub faults: Vec<String>,
    #[serde(default = "default_fault_duration")]
    pub fault_duration_max: HumanDuration,
    #[serde(default = "default_disk_fill_mib")]
    pub disk_fill_mib_max: u32,
    /// Node-to-node ports of other nodes that differ from this node's.
    #[serde(default)]
    pub peer_ports: Vec<u16>,
    pub tls: AgentTlsFiles,
}

/// systemd sets `STATE_DIRECTORY` for the packaged unit, whose configuration directory is read-only.
fn default_state_dir() -> PathBuf {
    std::env::var_os("STATE_DIRECTORY").map_or_else(|| "state".into(), PathBuf::from)
}

fn default_fault_duration() -> HumanDuration {
    HumanDuration::secs(600)
}

fn default_disk_fill_mib() -> u32 {
    1_024
}

impl HostAgentConfig {
    /// # Errors
    /// Fails if the file or a certificate is invalid, or any user can modify the file.
    pub fn load(path: &Path) -> Result<Self, AgentConfigError> {
        load(path, |config: &mut Self, base| {
            config.state_dir = base.join(&config.state_dir);
            config.tls.resolve(base);
            if let Some(node) = &mut config.node {
                node.dir = base.to_owned();
            }
            let mut errors = config.errors();
            if path.metadata().is_ok_and(|file| file.permissions().mode() & 0o002 != 0) {
                errors.push((String::new(), "any user can modify the file; run chmod 0600".into()));
            }
            errors
        })
    }

    /// The allowed fault kinds, with families expanded.
    pub fn allowed_faults(&self) -> Vec<&'static str> {
        let is_allowed = |kind: &&str| self.faults.iter().any(|pattern| matches(pattern, kind));
        FAULT_KINDS.into_iter().filter(is_allowed).collect()
    }

    fn errors(&self) -> KeyedErrors {
        let mut errors = KeyedErrors::new();
        errors.extend(self.tls.server().err().map(|error| ("tls".into(), error.to_string())));
        for (at, pattern) in self.faults.iter().enumerate() {
            if !FAULT_KINDS.iter().any(|kind| matches(pattern, kind)) {
                let reason = format!("an agent cannot inject {pattern:?}; use {}", FAULT_KINDS.join(", "));
                errors.push((format!("faults[{at}]"), reason));
            }
        }
        match &self.node {
            Some(node) => errors.extend(node.validate().err().map(|reason| ("node".into(), reason.into()))),
            None if self.faults.is_empty() => {}
            None => errors.push((
                "faults".into(),
                "requires a node: set node = { unit = \"holdfast\" }".into(),
            )),
        }
        if !(1..=86_400).contains(&self.fault_duration_max.0.as_secs()) {
            errors.push(("fault_duration_max".into(), "must be between 1s and 24h".into()));
        }
        errors
    }
}

fn matches(pattern: &str, kind: &str) -> bool {
    pattern == kind || pattern.strip_suffix(".*") == kind.split('.').next()
}

/// An agent's address, and the certificates with which the controller connects to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentEndpoint {
    /// The name in the agent's certificate.
    pub name: String,
    /// `host:port`.
    pub address: String,
    pub tls: AgentTlsFiles,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ControllerFile {
    tls: AgentTlsFiles,
    #[serde(default)]
    agent: Vec<ControllerFileEntry>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ControllerFileEntry {
    name: String,
    address: String,
}

/// Reads `controller.toml`.
pub fn load_agents(path: &Path) -> Result<Vec<AgentEndpoint>, AgentConfigError> {
    let ControllerFile { tls, agent } = load(path, |file: &mut ControllerFile, base| {
        file.tls.resolve(base);
        let mut errors = KeyedErrors::new();
        errors.extend(file.tls.client().err().map(|error| ("tls".into(), error.to_string())));
        if !(1..=AGENTS_MAX).contains(&file.agent.len()) {
            errors.push(("agent".into(), format!("list 1 to {AGENTS_MAX} agents as [[agent]]")));
        }
        for (at, entry) in file.agent.iter().enumerate().take(AGENTS_MAX) {
            let name = if file.agent[..at].iter().any(|other| other.name == entry.name) {
                Err(format!("{:?} is listed twice", entry.name))
            } else {
                validate_name(&entry.name)
            };
            errors.extend(name.err().map(|reason| (format!("agent[{at}].name"), reason)));
            errors.extend(
                port_of(&entry.address)
                    .err()
                    .map(|reason| (format!("agent[{at}].address"), reason)),
            );
        }
        errors
    })?;
    let endpoint = |ControllerFileEntry { name, address }| AgentEndpoint {
        name,
        address,
        tls: tls.clone(),
    };
    Ok(agent.into_iter().map(endpoint).collect())
}

pub(super) fn validate_name(name: &str) -> Result<(), String> {
    match ServerName::try_from(name) {
        Ok(_) => Ok(()),
        Err(_) => Err(format!("{name:?} is not a valid host name")),
    }
}

/// Validates `host:port` and returns the port.
pub(super) fn port_of(address: &str) -> Result<u16, String> {
    let named = || {
        let (host, port) = address.split_once(':')?;
        validate_name(host).ok().and(port.parse().ok())
    };
    let port = address
        .parse::<SocketAddr>()
        .ok()
        .map(|address| address.port())
        .or_else(named);
    port.filter(|port| *port != 0)
        .ok_or_else(|| format!("{address:?} is not a valid host:port"))
}

/// Parses a file. `complete` resolves its paths against the file's directory and returns the remaining errors.
fn load<T: DeserializeOwned + JsonSchema>(
    path: &Path,
    complete: impl FnOnce(&mut T, &Path) -> KeyedErrors,
) -> Result<T, AgentConfigError> {
    let unreadable = |error| AgentConfigError(format!("{}: {error}", path.display()));
    let text = text::read(path, FILE_BYTES_MAX).map_err(unreadable)?;
    let absolute = std::path::absolute(path).map_err(unreadable)?;
    let locator = TomlLocator::new(&text);
    let invalid = |errors: Vec<FileValidationError>| {
        let lines: Vec<String> = errors
            .iter()
            .map(|error| format!("{}:{error}", path.display()))
            .collect();
        AgentConfigError(lines.join("\n"))
    };
    let syntax = |error: toml::de::Error| {
        let at = error.span().map_or(0, |span| span.start);
        invalid(vec![FileValidationError {
            line: locate::line_of(&text, at),
            key: locator
                .key_at(at)
                .or_else(|| locate::key_by_text(&text, at))
                .unwrap_or_default(),
            reason: error.message().to_owned(),
        }])
    };
    let check = |errors: KeyedErrors| {
        if errors.is_empty() {
            Ok(())
        } else {
            Err(invalid(locator.problems(errors)))
        }
    };
    let schema = schemars::schema_for!(T).to_value();
    check(shape::problems(&toml::from_str(&text).map_err(syntax)?, &schema))?;
    let mut file = toml::from_str(&text).map_err(syntax)?;
    check(complete(&mut file, absolute.parent().unwrap_or(Path::new("/"))))?;
    Ok(file)
}
