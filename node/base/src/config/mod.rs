//! One node's configuration: a TOML file, overridden by `HOLDFAST_SECTION_KEY` variables.
//!
//! Decides what is acceptable before anything starts: unknown keys, bad ranges and contradictions
//! are refused with file, line and key. `deploy/config/node.toml` documents every key; a test keeps
//! that file and this code together. Opens no socket and creates no directory.

pub mod aliases;
mod artifacts;
pub mod backup;
mod bytes;
mod check;
mod destinations;
mod feed;
mod hints;
mod members;
mod messages;
mod reader;
mod schema;
mod security;
mod seeds;
pub mod settings;
#[cfg(test)]
mod tests;
mod tls;
mod variables;

use std::collections::BTreeMap;
use std::fmt;
use std::io::Read as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use actors::device::{KeyProtection, Policy};
use actors::id::NodeId;
use actors::shell::LivePolicy;
use actors::wire::text;
use cluster::config::{ClusterConfig, ClusterMember, ClusterSecret, FeedLimits};
use cluster::transport::tls::{PeerIdentity, PeerMode, PeerTls};
use cluster::NodeAddress;
use rustls::pki_types::CertificateDer;

use crate::destinations::Destinations;
use crate::identity::SecurityMode;
use crate::keys::Keyring;
use crate::observe::logs::LogFormat;
use crate::tls::{CertificateInfo, TlsIdentity};

pub use artifacts::Artifacts;
pub use reader::{ConfigProblem, KnownKey, ValueSource};
pub use seeds::SeedNode;
pub use settings::{ConfigChange, ConfigSetting};
pub use variables::OTHERS as OTHER_VARIABLES;

/// Largest configuration file that is read, in bytes.
pub const FILE_BYTES_MAX: u64 = 1 << 20;

/// Everything one node is told, checked.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// Where it was read from; relative paths in it start at this file's directory.
    pub file: PathBuf,
    pub node: NodeSection,
    pub cluster: ClusterSection,
    pub listen: Listen,
    pub limits: LimitsSection,
    pub retention: Retention,
    pub messages: messages::MessagesSection,
    pub artifacts: Artifacts,
    pub feed: FeedLimits,
    pub destinations: Destinations,
    pub raft: RaftSection,
    pub storage: Storage,
    pub backup: backup::Backup,
    pub security: Security,
    pub azure: Azure,
    pub tls: TlsSection,
    pub log: LogSection,
    pub devices: DevicesSection,
    pub chaos: Chaos,
    /// Every key with its value and where that came from; secrets are not in it.
    pub settings: Vec<ConfigSetting>,
    /// What is accepted and hardly meant; a person should read it.
    pub warnings: Vec<ConfigProblem>,
}

#[derive(Clone, Debug)]
pub struct NodeSection {
    /// `None`: a node that joins is given one.
    pub id: Option<NodeId>,
    pub data_dir: PathBuf,
    pub zone: String,
    /// Arbiter threads that run shards and gateways.
    pub workers: usize,
    /// How long a graceful stop may take.
    pub stop_deadline: Duration,
}

#[derive(Clone, Debug)]
pub struct ClusterSection {
    pub id: String,
    pub secret: ClusterSecret,
    /// The founders; empty for a node that joins.
    pub members: Vec<ClusterMember>,
    /// Nodes that may let this one in.
    pub join: Vec<SeedNode>,
    /// Who vouches for those that are asked over HTTPS; empty: the roots for peers.
    pub join_roots: Vec<CertificateDer<'static>>,
    /// Stands for the one time that a founder may begin the cluster; `None`: it may whenever its
    /// directory is empty.
    pub bootstrap_file: Option<PathBuf>,
    /// The host by which others find a node that joins; `None`: what it listens on.
    pub advertised_host: Option<String>,
    /// What vouches for it; `None`: the operator's token.
    pub join_token: Option<ClusterSecret>,
    pub shards: u16,
    pub replication: u8,
}

#[derive(Clone, Debug)]
pub struct Listen {
    pub mqtt: SocketAddr,
    pub http: SocketAddr,
    pub peer: SocketAddr,
    /// MQTT over WebSocket, if it is spoken.
    pub ws: Option<SocketAddr>,
    /// The same over TLS: MQTT, HTTP, MQTT over WebSocket.
    pub mqtts: Option<SocketAddr>,
    pub https: Option<SocketAddr>,
    pub wss: Option<SocketAddr>,
    /// Kafka's protocol for back ends, if it is spoken; the second one over TLS.
    pub kafka: Option<SocketAddr>,
    pub kafkas: Option<SocketAddr>,
    /// AMQP for programs written for Azure, if it is spoken; the second one over TLS.
    pub amqp: Option<SocketAddr>,
    pub amqps: Option<SocketAddr>,
    /// By what back ends find this node, if not by the address that other nodes dial.
    pub kafka_advertised: Option<NodeAddress>,
    pub remote: ListenRemote,
    /// Whose pages may open a WebSocket, beside those of this machine.
    pub ws_origins: Vec<String>,
}

/// Which listeners may have an address that other machines reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenRemote {
    None,
    TlsSection,
    All,
}

impl Listen {
    /// Listeners whose bytes anybody on the way can read, by the names of their keys.
    pub fn plain(&self) -> Vec<(&'static str, SocketAddr)> {
        let mut all = vec![("mqtt", self.mqtt), ("http", self.http), ("peer", self.peer)];
        all.extend(self.ws.map(|address| ("ws", address)));
        all.extend(self.kafka.map(|address| ("kafka", address)));
        all.extend(self.amqp.map(|address| ("amqp", address)));
        all
    }

    pub fn encrypted(&self) -> Vec<(&'static str, SocketAddr)> {
        let all = [
            ("mqtts", self.mqtts),
            ("https", self.https),
            ("wss", self.wss),
            ("kafkas", self.kafkas),
            ("amqps", self.amqps),
        ];
        let given = |(name, address): (_, Option<SocketAddr>)| Some((name, address?));
        all.into_iter().filter_map(given).collect()
    }
}

#[derive(Clone, Debug)]
pub struct LimitsSection {
    /// MQTT connections of this node; beyond, CONNECT is answered with "server busy".
    pub connections_max: usize,
    /// Time from accept, or from the end of the TLS handshake, to a complete CONNECT.
    pub connect_timeout: Duration,
    /// Time from accept to the end of a TLS handshake.
    pub tls_handshake_timeout: Duration,
    /// Largest MQTT packet taken, in bytes.
    pub packet_bytes_max: usize,
    /// Unacknowledged publishes one session may hold.
    pub receive_maximum: u16,
    /// Children that one connection of a gateway device acts for.
    pub gateway_children_max: usize,
    /// Bytes of publishes one node may hold unanswered before it stops reading.
    pub inflight_bytes_max: usize,
    /// Bytes all MQTT connections may buffer; beyond, those with most are closed.
    pub buffer_bytes_max: usize,
    /// How long a client may not read what it must, before it is closed.
    pub slow_reader_timeout: Duration,
    /// Resident memory; shortly before it, idle devices leave memory, and telemetry is refused.
    pub memory_bytes_max: u64,
    /// Largest HTTP request body, in bytes.
    pub http_body_bytes_max: usize,
    /// Bytes of large HTTP answers that clients have not read.
    pub http_response_bytes_max: usize,
    /// HTTP connections of this node.
    pub http_connections_max: usize,
    pub event_subscribers_max: usize,
    /// Time one HTTP request may take before its outcome is called unknown.
    pub http_request_deadline: Duration,
    pub shard_queue_max: usize,
    pub active_devices_max: usize,
    pub passivate_after: Duration,
    pub gateway_grace: Duration,
    pub session_expiry_max: Duration,
    pub tags_bytes_max: usize,
    pub section_bytes_max: usize,
    pub twin_depth_max: usize,
    pub message_ids_max: usize,
    pub packet_ids_max: usize,
    pub subscriptions_max: usize,
}

#[derive(Clone, Debug)]
pub struct Retention {
    pub telemetry_age: Duration,
    pub telemetry_count: u64,
    /// Of each chain of the audit log.
    pub audit_records: u32,
    pub audit_age: Duration,
}

#[derive(Clone, Debug)]
pub struct RaftSection {
    pub heartbeat: Duration,
    pub election_min: Duration,
    pub election_max: Duration,
}

#[derive(Clone, Debug)]
pub struct Storage {
    pub block_cache_bytes: usize,
    /// Longest time applied state stays in memory only.
    pub flush_interval: Duration,
    pub scrub_interval: Duration,
    pub unsafe_skip_log_fsync: bool,
    pub unsafe_skip_vote_fsync: bool,
}

/// Who may come in.
#[derive(Clone, Debug)]
pub struct Security {
    pub mode: SecurityMode,
    /// `None`: there are API tokens only.
    pub operator_token: Option<ClusterSecret>,
    /// The root keys; `None`: keys are kept as they are.
    pub keyring: Option<Arc<Keyring>>,
    /// Where they were read, if that is a file.
    pub root_key_file: Option<PathBuf>,
}

/// What clients of Azure's IoT Hub have to be told apart by.
#[derive(Clone, Debug)]
pub struct Azure {
    /// Lower case.
    pub hub_hosts: Vec<String>,
    /// Of devices that register themselves; `None`: none do.
    pub id_scope: Option<String>,
}

#[derive(Clone, Debug)]
pub struct TlsSection {
    /// What TLS listeners show; there is one wherever there is such a listener.
    pub identity: Option<TlsIdentity>,
    /// What nodes show to each other, and whom they believe; `None`: peers are plain.
    pub peers: Option<PeerSection>,
    /// Whether any of the listeners' keys was there.
    is_configured: bool,
    /// Whether they are to be: what cannot be used was reported where it was read.
    peer_tls_requested: bool,
    /// Roots of those who issue devices' certificates.
    pub device_roots: Vec<CertificateDer<'static>>,
}

/// TLS between nodes.
#[derive(Clone)]
pub struct PeerSection {
    pub identity: PeerIdentity,
    /// Of the certificate this node shows.
    pub facts: CertificateInfo,
    pub mode: PeerMode,
}

impl fmt::Debug for PeerSection {
    /// Without the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PeerSection")
            .field(&self.facts)
            .field(&self.mode)
            .finish()
    }
}

#[derive(Clone, Debug)]
pub struct LogSection {
    /// A `tracing` filter such as `info,cluster=debug`.
    pub filter: String,
    pub format: LogFormat,
}

#[derive(Clone, Debug)]
pub struct DevicesSection {
    pub auto_register: bool,
}

/// What drills may do to this node.
#[derive(Clone, Debug)]
pub struct Chaos {
    pub allow_drills: bool,
}

/// Why a configuration is refused (exit 65, or 74 when the file cannot be read).
#[derive(Debug)]
pub enum ConfigError {
    Unreadable {
        file: PathBuf,
        source: std::io::Error,
    },
    /// At least one, and how many more there are.
    Invalid {
        problems: Vec<ConfigProblem>,
        more: usize,
    },
}

impl ConfigError {
    pub fn invalid(problem: ConfigProblem) -> Self {
        Self::Invalid {
            problems: vec![problem],
            more: 0,
        }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreadable { file, source } => write!(f, "cannot read {}: {source}", file.display()),
            Self::Invalid { problems, more } => {
                let lines: Vec<String> = problems.iter().map(ConfigProblem::to_string).collect();
                f.write_str(&lines.join("\n"))?;
                match more {
                    0 => Ok(()),
                    more => write!(f, "\nand {more} more"),
                }
            }
        }
    }
}

impl std::error::Error for ConfigError {}

/// Reads and checks `file`, overridden by this process's environment.
///
/// # Errors
/// The file cannot be read, or something in it is refused; every problem found is listed.
pub fn load(file: &Path) -> Result<NodeConfig, ConfigError> {
    load_with(file, &[])
}

/// As [`load`], with variables on top of the environment's.
///
/// # Errors
/// As [`load`].
pub fn load_with(file: &Path, more: &[(&str, &str)]) -> Result<NodeConfig, ConfigError> {
    let text = read_text(file)?;
    let mut environment = variables::all()
        .map_err(|name| invalid(file, ValueSource::Variable(name), "holds bytes that are not UTF-8"))?;
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    environment.extend(more.iter().map(owned));
    parse(file, &text, environment).map(|(config, _)| config)
}

/// The text of a configuration, whichever program saved it.
///
/// # Errors
/// It cannot be read, is too large, or is no text.
pub fn read_text(file: &Path) -> Result<String, ConfigError> {
    let unreadable = |source| ConfigError::Unreadable {
        file: file.to_owned(),
        source,
    };
    let mut bytes = Vec::new();
    let opened = std::fs::File::open(file).map_err(unreadable)?;
    opened
        .take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(unreadable)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let reason = format!("it has more than {FILE_BYTES_MAX} bytes; that is no configuration of a node");
        return Err(unreadable(std::io::Error::new(std::io::ErrorKind::InvalidData, reason)));
    }
    text::decode(&bytes).map_err(|error| invalid(file, ValueSource::Line(error.line()), &error.to_string()))
}

fn invalid(file: &Path, location: ValueSource, reason: &str) -> ConfigError {
    ConfigError::invalid(ConfigProblem {
        file: file.to_owned(),
        source: location,
        key: String::new(),
        reason: reason.to_owned(),
    })
}

/// As [`load`], from text and variables given by the caller; also returns the keys that exist.
///
/// # Errors
/// As [`load`]; reads no file but the ones that the keys ending in `_file` name.
pub fn parse(
    file: &Path,
    text: &str,
    environment: BTreeMap<String, String>,
) -> Result<(NodeConfig, Vec<KnownKey>), ConfigError> {
    let allow_unsafe = environment
        .get("HOLDFAST_ALLOW_UNSAFE")
        .is_some_and(|value| value == "1");
    let mut reader = reader::ConfigReader::new(file, text, environment).map_err(ConfigError::invalid)?;
    let mut config = schema::read(&mut reader, file);
    check::validate(&mut reader, &config, allow_unsafe);
    let named = destinations::settings(&reader, &config);
    let read = reader.finish();
    if read.problems.is_empty() {
        config.settings = settings::from_known_keys(&read.known, file);
        config.settings.extend(named);
        config.warnings = read.warnings;
        Ok((config, read.known))
    } else {
        Err(ConfigError::Invalid {
            problems: read.problems,
            more: read.more,
        })
    }
}

/// Which node this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeBootstrapInfo {
    pub id: NodeId,
    pub shards: u16,
    /// What an empty directory is to be called; `None`: by chance.
    pub fresh_uuid: Option<u128>,
}

impl NodeConfig {
    /// What others are told of an address: a node may listen on all of them.
    pub fn advertised_address(
        &self,
        listen_address: SocketAddr,
        of: impl Fn(&ClusterMember) -> &NodeAddress,
    ) -> NodeAddress {
        let me = self
            .cluster
            .members
            .iter()
            .find(|member| Some(member.id) == self.node.id);
        match (me, &self.cluster.advertised_host) {
            (Some(me), _) => of(me).clone(),
            (None, Some(host)) => NodeAddress::new(host, listen_address.port()),
            (None, None) => listen_address.into(),
        }
    }

    pub fn policy(&self) -> Policy {
        Policy {
            auto_register: self.devices.auto_register,
            open_devices: self.security.mode == SecurityMode::Development,
            telemetry_count_max: self.retention.telemetry_count,
            audit_records_max: self.retention.audit_records,
            audit_age_secs: u32::try_from(self.retention.audit_age.as_secs()).unwrap_or(u32::MAX),
            tags_bytes_max: self.limits.tags_bytes_max,
            section_bytes_max: self.limits.section_bytes_max,
            twin_depth_max: self.limits.twin_depth_max,
            message_ids_max: self.limits.message_ids_max,
            packet_ids_max: self.limits.packet_ids_max,
            subscriptions_max: self.limits.subscriptions_max,
            session_expiry_secs_max: u32::try_from(self.limits.session_expiry_max.as_secs()).unwrap_or(u32::MAX),
            ..self.messages.apply_to(Policy::default())
        }
    }

    /// As [`Self::policy`], for a node that began with `start`: what waits for a restart stays as it was.
    pub fn reloaded_policy(&self, start: &Policy) -> Policy {
        Policy {
            // Announced to sessions that are open.
            packet_ids_max: start.packet_ids_max,
            // Root keys are read at the start.
            keys: start.keys,
            // So is security.mode. In production nobody comes in unproven or registers by connecting,
            // whatever the file says by now.
            open_devices: start.open_devices,
            auto_register: self.devices.auto_register && start.open_devices,
            ..self.policy()
        }
    }

    /// Once per process: it lives as long as that.
    fn key_protection(&self) -> KeyProtection {
        let Some(keyring) = self.security.keyring.clone() else {
            return KeyProtection::default();
        };
        let keyring: &'static Arc<Keyring> = Box::leak(Box::new(keyring));
        KeyProtection::with_wrapper(&**keyring)
    }

    /// `who` is known from the file, the data directory, or the cluster that let this node in.
    pub fn cluster_config(&self, bootstrap: NodeBootstrapInfo, peer_tls: Option<Arc<PeerTls>>) -> ClusterConfig {
        ClusterConfig {
            seed: rand::random(),
            cluster_id: self.cluster.id.clone(),
            secret: self.cluster.secret.clone(),
            node_id: bootstrap.id,
            listen: self.listen.peer,
            me: ClusterMember {
                id: bootstrap.id,
                peer: self.advertised_address(self.listen.peer, |member| &member.peer),
                mqtt: self.advertised_address(self.listen.mqtt, |member| &member.mqtt),
                http: self.advertised_address(self.listen.http, |member| &member.http),
                zone: self.node.zone.clone(),
            },
            fresh_uuid: bootstrap.fresh_uuid,
            members: self.cluster.members.clone(),
            data_dir: self.node.data_dir.clone(),
            shards: bootstrap.shards,
            replication: self.cluster.replication,
            workers: self.node.workers,
            heartbeat: self.raft.heartbeat,
            election_min: self.raft.election_min,
            election_max: self.raft.election_max,
            gateway_grace: self.limits.gateway_grace,
            telemetry_age_max: self.retention.telemetry_age,
            feed: self.feed,
            policy: LivePolicy::new(Policy {
                keys: self.key_protection(),
                ..self.policy()
            }),
            shard_queue_max: self.limits.shard_queue_max,
            passivate_after: self.limits.passivate_after,
            active_devices_max: self.limits.active_devices_max,
            block_cache_bytes: self.storage.block_cache_bytes,
            flush_interval: self.storage.flush_interval,
            scrub_interval: self.storage.scrub_interval,
            unsafe_skip_log_fsync: self.storage.unsafe_skip_log_fsync,
            unsafe_skip_vote_fsync: self.storage.unsafe_skip_vote_fsync,
            allow_drills: self.chaos.allow_drills,
            peer_tls,
        }
    }
}
