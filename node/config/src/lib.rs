//! Node configuration: a TOML file, overridden by `HOLDFAST_SECTION_KEY` environment variables.
//!
//! The configuration is validated before anything starts. Unknown keys, out-of-range values and conflicting settings
//! are reported with file, line and key. `deploy/config/node.toml` documents every key, and a test keeps it in sync
//! with this code. Loading opens no socket and creates no directory.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // reloads and certificate checks use the real clock

pub mod aliases;
pub mod archive;
mod artifacts;
pub mod backup;
pub mod backup_location;
pub mod bytes;
pub mod certificate_watcher;
mod check;
pub mod console;
pub mod control;
pub mod destinations;
pub mod edge;
pub mod edge_settings;
mod encryption;
mod feed;
mod hints;
pub mod keys;
pub mod kms;
mod members;
mod messages;
mod networks;
mod object_store;
pub mod oidc;
mod peer_renewal;
mod proxy;
mod reader;
mod schema;
mod security;
mod seeds;
pub mod settings;
pub mod settings_file;
pub mod shared;
mod sizing;
pub mod stamp;
pub mod standby;
#[cfg(test)]
mod tests;
mod tls;
pub mod uploads;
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
use actors::retention::{RetentionLimits, RetentionState};
use actors::shell::LivePolicy;
use actors::wire::text;
use cluster::config::{ClusterConfig, ClusterMember, ClusterSecret, FeedLimits};
use cluster::transport::tls::{PeerIdentity, PeerMode, PeerTls};
use cluster::NodeAddress;
use node_auth::identity::SecurityMode;
use node_auth::keys::Keyring;
use node_auth::tls::{CertificateInfo, TlsIdentity};
use node_base::observe::logs::LogFormat;
use rustls::pki_types::CertificateDer;

use crate::destinations::Destinations;

pub use artifacts::Artifacts;
pub use reader::{ConfigProblem, KnownKey, ValueSource};
pub use seeds::SeedNode;
pub use settings::{ConfigChange, ConfigSetting};
pub use variables::OTHERS as OTHER_VARIABLES;

/// Maximum size of a configuration file, in bytes.
pub const FILE_BYTES_MAX: u64 = 1 << 20;

/// The validated configuration of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// Path of the configuration file. Relative paths are resolved against its directory.
    pub file: PathBuf,
    pub node: NodeSection,
    pub cluster: ClusterSection,
    pub listen: Listen,
    pub proxy: node_auth::proxy::ProxySettings,
    pub limits: LimitsSection,
    pub retention: Retention,
    pub messages: messages::MessagesSection,
    pub artifacts: Artifacts,
    pub feed: FeedLimits,
    pub stamp: stamp::StampSection,
    /// Set if this node is an edge.
    pub edge: Option<edge::EdgeSection>,
    pub destinations: Destinations,
    pub raft: RaftSection,
    pub storage: Storage,
    pub backup: backup::Backup,
    pub archive: archive::ArchiveSection,
    pub sql: archive::SqlSection,
    /// The `holdfast-worker` executable. If `None`, it is searched next to this executable and then in `PATH`.
    pub worker_path: Option<PathBuf>,
    pub security: Security,
    pub oidc: Option<oidc::OidcSection>,
    pub uploads: uploads::UploadSection,
    pub console: console::ConsoleSection,
    pub azure: Azure,
    pub tls: TlsSection,
    pub log: LogSection,
    pub devices: DevicesSection,
    pub chaos: Chaos,
    /// Every key with its value in the file and variables, excluding secrets.
    pub settings: Vec<ConfigSetting>,
    /// Settings that are valid but probably unintended.
    pub warnings: Vec<ConfigProblem>,
}

#[derive(Clone, Debug)]
pub struct NodeSection {
    /// `None` if the cluster assigns the ID when the node joins.
    pub id: Option<NodeId>,
    pub data_dir: PathBuf,
    /// `rejoin.host_file`. Released versions reject an unknown variable of `[node]`, but ignore other sections.
    pub host_file: Option<PathBuf>,
    pub zone: String,
    /// Arbiter threads that run shards and gateways.
    pub workers: usize,
    /// Timeout for graceful shutdown.
    pub stop_deadline: Duration,
}

#[derive(Clone, Debug)]
pub struct ClusterSection {
    pub id: String,
    pub secret: ClusterSecret,
    /// The initial members; empty for a joining node.
    pub members: Vec<ClusterMember>,
    /// Seed nodes to join through.
    pub join: Vec<SeedNode>,
    /// CA certificates for seeds reached over HTTPS. If empty, the peer CA certificates are used.
    pub join_roots: Vec<CertificateDer<'static>>,
    /// One-time marker file that allows an initial member to bootstrap the cluster. If `None`, it may bootstrap
    /// whenever its data directory is empty.
    pub bootstrap_file: Option<PathBuf>,
    /// Host that a joining node advertises. Defaults to its listen address.
    pub advertised_host: Option<String>,
    /// Token that authenticates the join request. Defaults to the operator token.
    pub join_token: Option<ClusterSecret>,
    pub shards: u16,
    pub replication: u8,
}

#[derive(Clone, Debug)]
pub struct Listen {
    pub mqtt: SocketAddr,
    pub http: SocketAddr,
    pub peer: SocketAddr,
    /// MQTT over WebSocket, if enabled.
    pub ws: Option<SocketAddr>,
    /// TLS listeners for MQTT, HTTP and MQTT over WebSocket.
    pub mqtts: Option<SocketAddr>,
    pub https: Option<SocketAddr>,
    pub wss: Option<SocketAddr>,
    /// Kafka listener, if enabled. `kafkas` is the TLS variant.
    pub kafka: Option<SocketAddr>,
    pub kafkas: Option<SocketAddr>,
    /// AMQP listener for Azure clients, if enabled. `amqps` is the TLS variant.
    pub amqp: Option<SocketAddr>,
    pub amqps: Option<SocketAddr>,
    /// PostgreSQL protocol listeners for SQL clients, if enabled.
    pub postgres: Option<SocketAddr>,
    pub postgres_tls: Option<SocketAddr>,
    /// Address advertised to Kafka clients, if different from the one that peers use.
    pub kafka_advertised: Option<NodeAddress>,
    pub remote: ListenRemote,
    /// Origins allowed to open a WebSocket, in addition to local ones.
    pub ws_origins: Vec<String>,
    /// Networks from which devices may log in without TLS.
    pub plaintext_networks: Vec<ipnet::IpNet>,
}

/// Which listeners may bind to a non-loopback address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenRemote {
    None,
    TlsSection,
    All,
}

impl Listen {
    /// Plaintext listeners, by configuration key.
    pub fn plain(&self) -> Vec<(&'static str, SocketAddr)> {
        let mut all = vec![("mqtt", self.mqtt), ("http", self.http), ("peer", self.peer)];
        all.extend(self.ws.map(|address| ("ws", address)));
        all.extend(self.kafka.map(|address| ("kafka", address)));
        all.extend(self.amqp.map(|address| ("amqp", address)));
        all.extend(self.postgres.map(|address| ("postgres", address)));
        all
    }

    pub fn encrypted(&self) -> Vec<(&'static str, SocketAddr)> {
        let all = [
            ("mqtts", self.mqtts),
            ("https", self.https),
            ("wss", self.wss),
            ("kafkas", self.kafkas),
            ("amqps", self.amqps),
            ("postgres_tls", self.postgres_tls),
        ];
        let given = |(name, address): (_, Option<SocketAddr>)| Some((name, address?));
        all.into_iter().filter_map(given).collect()
    }
}

#[derive(Clone, Debug)]
pub struct LimitsSection {
    /// Maximum MQTT connections per node. Further CONNECTs are rejected with "server busy".
    pub connections_max: usize,
    /// MQTT connections accepted per second while a reconnect storm delays connected devices.
    pub connect_rate_min: u32,
    /// Time from accept, or from the end of the TLS handshake, to a complete CONNECT.
    pub connect_timeout: Duration,
    /// Time from accept to the end of a TLS handshake.
    pub tls_handshake_timeout: Duration,
    /// Maximum MQTT packet size, in bytes.
    pub packet_bytes_max: usize,
    /// Maximum unacknowledged publishes per session.
    pub receive_maximum: u16,
    /// Maximum child devices per gateway device connection.
    pub gateway_children_max: usize,
    /// Maximum bytes of unacknowledged publishes per node. At the limit, the node stops reading.
    pub inflight_bytes_max: usize,
    /// Maximum bytes buffered by all MQTT connections. Above it, the connections with the largest buffers are closed.
    pub buffer_bytes_max: usize,
    /// Time after which a client that does not read pending data is disconnected.
    pub slow_reader_timeout: Duration,
    /// Resident memory limit. Near it, idle devices are passivated and telemetry is rejected.
    pub memory_bytes_max: u64,
    /// Largest HTTP request body, in bytes.
    pub http_body_bytes_max: usize,
    /// Maximum bytes of large HTTP responses that clients have not yet read.
    pub http_response_bytes_max: usize,
    /// Maximum HTTP connections per node.
    pub http_connections_max: usize,
    pub event_subscribers_max: usize,
    /// HTTP request timeout. After it, the outcome is reported as unknown.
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
    /// Payload bytes per node, if they are limited.
    pub telemetry_bytes: Option<u64>,
    /// Records retained per audit log chain.
    pub audit_records: u32,
    pub audit_age: Duration,
}

#[derive(Clone, Debug)]
pub struct RaftSection {
    pub heartbeat: Duration,
    pub election_min: Duration,
    pub election_max: Duration,
    pub batching_delay: Duration,
}

#[derive(Clone, Debug)]
pub struct Storage {
    /// See [`NodeConfig::storage_encryption`].
    pub encryption: Option<bool>,
    pub block_cache_bytes: usize,
    pub compaction_threads: u16,
    pub open_files_max: u32,
    /// Maximum time before applied state is flushed to disk.
    pub flush_interval: Duration,
    pub log_retention_bytes: usize,
    pub snapshot_bytes_per_second: usize,
    pub scrub_interval: Duration,
    pub unsafe_skip_log_fsync: bool,
    pub unsafe_skip_vote_fsync: bool,
}

/// Authentication and key encryption settings.
#[derive(Clone, Debug)]
pub struct Security {
    pub mode: SecurityMode,
    /// If `None`, only API tokens are accepted.
    pub operator_token: Option<ClusterSecret>,
    /// The root keys. If `None`, keys are stored unencrypted.
    pub keyring: Option<Arc<Keyring>>,
    /// The file that the root keys were read from, if any.
    pub root_key_file: Option<PathBuf>,
    /// Unlocks the keyring.
    pub kms: Option<node_auth::keys::Kms>,
}

/// Settings that identify Azure IoT Hub clients.
#[derive(Clone, Debug)]
pub struct Azure {
    /// In lowercase.
    pub hub_hosts: Vec<String>,
    /// ID scope for device provisioning. `None` disables provisioning.
    pub id_scope: Option<String>,
}

#[derive(Clone, Debug)]
pub struct TlsSection {
    /// Server certificate and key. Always present if a TLS listener is configured.
    pub identity: Option<TlsIdentity>,
    /// Peer certificate and trusted CAs. If `None`, peer traffic is plaintext.
    pub peers: Option<PeerSection>,
    /// Whether any listener TLS key was set.
    is_configured: bool,
    /// Whether peer TLS was requested. Invalid files were already reported when they were read.
    peer_tls_requested: bool,
    /// CA certificates for device certificates.
    pub device_roots: Vec<CertificateDer<'static>>,
}

/// TLS between nodes.
#[derive(Clone)]
pub struct PeerSection {
    pub identity: PeerIdentity,
    /// Details of this node's peer certificate.
    pub facts: CertificateInfo,
    pub mode: PeerMode,
}

impl fmt::Debug for PeerSection {
    /// Omits the private key.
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
    /// Not a key: `holdfast dev --profile` sets it.
    pub self_registration_profile: Option<String>,
}

/// Fault injection settings.
#[derive(Clone, Debug)]
pub struct Chaos {
    pub allow_drills: bool,
}

/// Failure to load a configuration (exit code 65, or 74 if the file cannot be read).
#[derive(Debug)]
pub enum ConfigError {
    Unreadable {
        file: PathBuf,
        source: std::io::Error,
    },
    /// At least one problem, and the number of further problems not listed.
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

/// Reads and validates `file`, applying overrides from the environment.
///
/// # Errors
/// Fails if the file is unreadable or invalid. The error lists every problem found.
pub fn load(file: &Path) -> Result<NodeConfig, ConfigError> {
    load_with(file, &[])
}

/// Like [`load`], with additional variables that override the environment.
pub fn load_with(file: &Path, more: &[(&str, &str)]) -> Result<NodeConfig, ConfigError> {
    let text = read_text(file)?;
    let mut environment =
        variables::all().map_err(|name| invalid(file, ValueSource::Variable(name), "is not valid UTF-8"))?;
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    environment.extend(more.iter().map(owned));
    parse(file, &text, environment).map(|(config, _)| config)
}

/// Reads a configuration file and decodes its text encoding.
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
        let reason = format!("file is too large for a node configuration (more than {FILE_BYTES_MAX} bytes)");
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

/// Like [`load`], but from the given text and variables. Also returns the known keys. Reads only the files named by
/// keys ending in `_file`, and the machine's limits.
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
    let named = destinations::section::settings(&reader, &config);
    let read = reader.finish();
    if read.problems.is_empty() {
        config.settings = settings::from_known_keys(&read.known, file);
        config.settings.extend(named);
        sizing::show_defaults(&mut config);
        config.warnings = read.warnings;
        Ok((config, read.known))
    } else {
        Err(ConfigError::Invalid {
            problems: read.problems,
            more: read.more,
        })
    }
}

/// The node ID, shard count and initial UUID that a node starts with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeBootstrapInfo {
    pub id: NodeId,
    pub shards: u16,
    /// UUID for an empty data directory; random if `None`.
    pub fresh_uuid: Option<u128>,
}

impl NodeConfig {
    /// The address to advertise for a listener, which may be bound to a wildcard address.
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

    pub fn retention_limits(&self) -> RetentionLimits {
        RetentionLimits {
            telemetry_age: self.retention.telemetry_age,
            telemetry_bytes: self.retention.telemetry_bytes,
            feed: self.feed,
            backup_age: self.backup.retention,
            replaced_file_age: self.archive.delete_after,
            backlog_bytes: self.stamp.backlog_bytes,
        }
    }

    /// Like [`Self::policy`], but settings that require a restart keep their values from `start`.
    pub fn reloaded_policy(&self, start: &Policy) -> Policy {
        Policy {
            // Already advertised to open sessions.
            packet_ids_max: start.packet_ids_max,
            // Root keys are only read at startup.
            keys: start.keys,
            // security.mode is also fixed at startup. Production mode never allows unauthenticated devices or
            // auto-registration, regardless of the current file.
            open_devices: start.open_devices,
            auto_register: self.devices.auto_register && start.open_devices,
            ..self.policy()
        }
    }

    /// Call once per process: the keyring is leaked.
    fn key_protection(&self) -> KeyProtection {
        self.security.keyring.clone().map(Keyring::leak).unwrap_or_default()
    }

    /// `bootstrap` comes from the configuration file, the data directory or the join response.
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
            bootstrap: cluster::config::BootstrapRules {
                is_requested: self.cluster.bootstrap_file.as_ref().is_some_and(|file| file.exists()),
                listens_first: self.security.mode == SecurityMode::Production,
            },
            data_dir: self.node.data_dir.clone(),
            shards: bootstrap.shards,
            replication: self.cluster.replication,
            workers: self.node.workers,
            heartbeat: self.raft.heartbeat,
            election_min: self.raft.election_min,
            election_max: self.raft.election_max,
            batching_delay: cluster::config::BatchingDelay(self.raft.batching_delay),
            gateway_grace: self.limits.gateway_grace,
            policy: LivePolicy::new(Policy {
                keys: self.key_protection(),
                // Until the settings of the cluster are known.
                retention: Arc::new(RetentionState {
                    limits: self.retention_limits(),
                    is_suspended: true,
                    ..RetentionState::default()
                }),
                ..self.policy()
            }),
            shard_queue_max: self.limits.shard_queue_max,
            passivate_after: self.limits.passivate_after,
            active_devices_max: self.limits.active_devices_max,
            block_cache_bytes: self.storage.block_cache_bytes,
            compaction_threads: self.storage.compaction_threads,
            open_files_max: self.storage.open_files_max,
            encryption: self.storage_encryption(),
            device_cache_bytes: (self.limits.memory_bytes_max / 4) as usize,
            flush_interval: self.storage.flush_interval,
            log_entries_retained: cluster::config::LOG_ENTRIES_RETAINED,
            catch_up: cluster::config::CatchUpSettings {
                log_retention_bytes: self.storage.log_retention_bytes as u64,
                snapshot_bytes_per_second: self.storage.snapshot_bytes_per_second as u64,
            },
            scrub_interval: self.storage.scrub_interval,
            unsafe_skip_log_fsync: self.storage.unsafe_skip_log_fsync,
            unsafe_skip_vote_fsync: self.storage.unsafe_skip_vote_fsync,
            allow_drills: self.chaos.allow_drills,
            peer_tls,
            edge: self.edge.as_ref().map(|edge| {
                Arc::new(cluster::edge_admission::EdgeAdmission::new(
                    edge.name.clone(),
                    edge.limits.clone(),
                ))
            }),
        }
    }
}
