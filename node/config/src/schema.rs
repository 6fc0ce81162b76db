//! Defines every configuration key with its type, default and range. Mirrors `deploy/config/node.toml`.
//!
//! Cross-key validation is in [`super::check`].

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use actors::device::Policy;
use actors::id::NodeId;
use actors::wire::text::quoted;
use cluster::address::is_host;
use cluster::config::ClusterMember;
use cluster::NodeAddress;
use node_base::machine_resources::MachineResources;
use node_base::observe::logs::{LogFormat, FILTER_DEFAULT};

use super::reader::ConfigReader;
use super::seeds::{self, SeedNode};
use super::sizing::NodeSizing;
use super::{
    archive, artifacts, backup, destinations, feed, members, messages, security, tls, Chaos, ClusterSection,
    DevicesSection, LimitsSection, Listen, LogSection, NodeConfig, NodeSection, RaftSection, Retention, Storage,
};
use crate::destinations::Destinations;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const DAY: u64 = 24 * 3600;

/// Reads every key. Invalid values are replaced by their defaults, so that one pass finds all problems.
pub fn read(reader: &mut ConfigReader<'_>, file: &Path) -> NodeConfig {
    let directory = file.parent().unwrap_or(Path::new("")).to_owned();
    let node = node(reader, &directory);
    let data_dir = node.data_dir.clone();
    let cluster = cluster(reader, &directory, node.id);
    let listen = listen(reader);
    let sizing = NodeSizing::read(reader).derive(MachineResources::detect(), nodes_on_machine(&cluster, &listen));
    let mut config = NodeConfig {
        file: file.to_owned(),
        cluster,
        node,
        listen,
        proxy: super::proxy::read(reader),
        limits: limits(reader, &sizing),
        retention: Retention {
            telemetry_age: reader.duration("retention", "telemetry_age", secs(30 * DAY), secs(1)..=secs(3650 * DAY)),
            telemetry_count: reader.integer(
                "retention",
                "telemetry_count",
                Some(Policy::default().telemetry_count_max),
                1..=1 << 40,
            ),
            telemetry_bytes: telemetry_bytes(reader),
            audit_records: size(reader, "retention", "audit_records", 100_000, 1_000, 10_000_000) as u32,
            audit_age: reader.duration("retention", "audit_age", secs(400 * DAY), secs(DAY)..=secs(3650 * DAY)),
        },
        raft: RaftSection {
            heartbeat: millis(reader.integer("raft", "heartbeat_ms", Some(100), 10..=10_000)),
            election_min: millis(reader.integer("raft", "election_min_ms", Some(400), 50..=60_000)),
            election_max: millis(reader.integer("raft", "election_max_ms", Some(600), 60..=120_000)),
            batching_delay: millis(reader.integer("raft", "batching_delay_ms", Some(70), 0..=250)),
        },
        storage: Storage {
            encryption: reader.optional_boolean("storage", "encryption"),
            block_cache_bytes: sizing.cache_bytes as usize,
            compaction_threads: sizing.compaction_threads as u16,
            open_files_max: sizing.table_files as u32,
            flush_interval: reader.duration("storage", "flush_interval", secs(30), secs(1)..=secs(600)),
            log_retention_bytes: size(reader, "storage", "log_retention_bytes", 2048 * MIB, 0, 16_384 * MIB),
            snapshot_bytes_per_second: size(reader, "storage", "snapshot_bytes_per_second", 32 * MIB, MIB, 1 << 40),
            scrub_interval: reader.duration("storage", "scrub_interval", secs(DAY), secs(60)..=secs(30 * DAY)),
            unsafe_skip_log_fsync: reader.boolean("storage", "unsafe_skip_log_fsync", false),
            unsafe_skip_vote_fsync: reader.boolean("storage", "unsafe_skip_vote_fsync", false),
        },
        backup: backup::read(reader, &directory, &data_dir),
        messages: messages::read(reader),
        artifacts: artifacts::read(reader),
        feed: feed::read(reader),
        stamp: super::stamp::read(reader),
        edge: super::edge::read(reader, &directory),
        archive: archive::read(reader, &directory, &data_dir),
        sql: archive::read_sql(reader, &directory),
        worker_path: archive::read_worker_path(reader, &directory),
        destinations: Destinations::new(),
        security: security::read(reader, &directory),
        oidc: super::oidc::read(reader, &directory),
        console: super::console::read(reader),
        uploads: super::uploads::read(reader, &directory, &data_dir),
        azure: security::azure(reader),
        tls: tls::read(reader, &directory, &data_dir),
        log: log(reader),
        devices: DevicesSection {
            auto_register: reader.boolean("devices", "auto_register", false),
            self_registration_profile: None,
        },
        chaos: Chaos {
            allow_drills: reader.boolean("chaos", "allow_drills", false),
        },
        settings: Vec::new(),
        warnings: Vec::new(),
    };
    config.feed.is_archived = config.archive.url.is_some();
    config.destinations = destinations::section::read(reader, &directory, config.security.mode);
    super::edge::check(reader, &config);
    super::encryption::check(reader, &config);
    super::uploads::check(reader, &config);
    config
}

/// If peers connect over loopback, all nodes of the cluster share this machine.
fn nodes_on_machine(cluster: &ClusterSection, listen: &Listen) -> u64 {
    if listen.peer.ip().is_loopback() {
        cluster.members.len().max(cluster.join.len() + 1) as u64
    } else {
        1
    }
}

fn node(reader: &mut ConfigReader<'_>, directory: &Path) -> NodeSection {
    let id = reader.optional_integer("node", "id", 1..=u64::from(u32::MAX));
    let data_dir = directory.join(reader.text("node", "data_dir"));
    let zone = reader.text_or("node", "zone", "zone-1");
    check_name(reader, "node", "zone", &zone);
    let workers = match size(reader, "node", "workers", 0, 0, 256) {
        0 => std::thread::available_parallelism().map_or(1, usize::from).min(256),
        workers => workers,
    };
    let host_file = reader.optional_text("rejoin", "host_file");
    let host_file = host_file.map(|file| directory.join(file));
    if host_file.as_ref().is_some_and(|file| file.starts_with(&data_dir)) {
        let reason = "is inside node.data_dir and would be lost with it; use another disk";
        reader.reject("rejoin", "host_file", reason);
    }
    NodeSection {
        id,
        data_dir,
        host_file,
        zone,
        workers,
        stop_deadline: reader.duration("node", "stop_deadline", secs(10), secs(1)..=secs(600)),
    }
}

fn cluster(reader: &mut ConfigReader<'_>, directory: &Path, me: Option<NodeId>) -> ClusterSection {
    let id = reader.text("cluster", "id");
    check_name(reader, "cluster", "id", &id);
    let secret = security::secret(reader, "cluster", "secret", "secret_file", directory);
    let (members, join) = members_or_seeds(reader, me);
    ClusterSection {
        advertised_host: advertised_host(reader),
        join_token: security::optional_secret(reader, "cluster", "join_token", "join_token_file", directory),
        join_roots: seeds::roots(reader, directory),
        join,
        bootstrap_file: reader
            .optional_text("cluster", "bootstrap_file")
            .map(|file| resolve(directory, &file)),
        id,
        secret,
        members,
        shards: size(reader, "cluster", "shards", 64, 1, 1024) as u16,
        replication: size(reader, "cluster", "replication", 3, 1, 7) as u8,
    }
}

/// Returns the initial members if this node is one of them, otherwise the seed nodes. This lets initial and joining
/// nodes share one file.
fn members_or_seeds(reader: &mut ConfigReader<'_>, me: Option<NodeId>) -> (Vec<ClusterMember>, Vec<SeedNode>) {
    let join = seeds::read(reader);
    if join.is_empty() {
        return (members::read(reader), join);
    }
    if reader.is_absent("cluster", "members") {
        return (Vec::new(), join);
    }
    let members = members::read(reader);
    if members.iter().any(|member| Some(member.id) == me) {
        (members, Vec::new())
    } else {
        (Vec::new(), join)
    }
}

/// Reads the host that this node advertises instead of its listen address.
fn advertised_host(reader: &mut ConfigReader<'_>) -> Option<String> {
    let host = reader.optional_text("cluster", "advertised_host")?;
    if host.parse::<IpAddr>().is_err() && !is_host(&host) {
        let reason = format!(
            "{} is not a valid host; use a host name or an IP address without a port",
            quoted(&host)
        );
        reader.reject("cluster", "advertised_host", reason);
        return None;
    }
    Some(host)
}

fn listen(reader: &mut ConfigReader<'_>) -> Listen {
    Listen {
        mqtt: address(reader, "mqtt", "127.0.0.1:1883"),
        http: address(reader, "http", "127.0.0.1:8080"),
        peer: address(reader, "peer", "127.0.0.1:7400"),
        ws: optional_address(reader, "ws", "127.0.0.1:8083"),
        mqtts: optional_address(reader, "mqtts", "127.0.0.1:8883"),
        https: optional_address(reader, "https", "127.0.0.1:8443"),
        wss: optional_address(reader, "wss", "127.0.0.1:8084"),
        kafka: optional_address(reader, "kafka", "127.0.0.1:9092"),
        kafkas: optional_address(reader, "kafkas", "127.0.0.1:9093"),
        amqp: optional_address(reader, "amqp", "127.0.0.1:5672"),
        amqps: optional_address(reader, "amqps", "127.0.0.1:5671"),
        postgres: optional_address(reader, "postgres", "127.0.0.1:5432"),
        postgres_tls: optional_address(reader, "postgres_tls", "127.0.0.1:5433"),
        kafka_advertised: kafka_advertised(reader),
        remote: tls::remote(reader),
        ws_origins: origins(reader),
        plaintext_networks: crate::networks::plaintext(reader),
    }
}

fn telemetry_bytes(reader: &mut ConfigReader<'_>) -> Option<u64> {
    let bytes = reader.bytes("retention", "telemetry_bytes", 0, 0..=1 << 50);
    // A forgotten unit would delete nearly everything.
    if (1..MIB).contains(&bytes) {
        reader.reject(
            "retention",
            "telemetry_bytes",
            "must be at least 1MiB, or 0B for no limit",
        );
    }
    (bytes > 0).then_some(bytes)
}

fn limits(reader: &mut ConfigReader<'_>, sizing: &NodeSizing<u64>) -> LimitsSection {
    let policy = Policy::default();
    let section = "limits";
    let mut count = |name, default: usize, low, high| size(reader, section, name, default as u64, low, high);
    let connect_rate_min = count("connect_rate_min", 150, 10, 8_000) as u32;
    let packet_bytes_max = count("packet_bytes_max", 320 * KIB as usize, 1024, 16 * MIB);
    let receive_maximum = count("receive_maximum", policy.packet_ids_max, 1, 65_535) as u16;
    let gateway_children_max = count("gateway_children_max", 1_000, 1, 65_536);
    let inflight_bytes_max = count("inflight_bytes_max", 256 * MIB as usize, MIB, 1 << 36);
    let buffer_bytes_max = count("buffer_bytes_max", 256 * MIB as usize, MIB, 1 << 36);
    let http_body_bytes_max = count("http_body_bytes_max", 256 * KIB as usize, 1024, 2 * MIB);
    let http_response_bytes_max = count("http_response_bytes_max", 128 * MIB as usize, 16 * MIB, 1 << 36);
    let http_connections_max = count("http_connections_max", 1024, 8, 65_536);
    let event_subscribers_max = count("event_subscribers_max", 128, 1, 10_000);
    let shard_queue_max = count("shard_queue_max", 10_000, 1, 1_000_000);
    let active_devices_max = count("active_devices_max", 100_000, 1, 10_000_000);
    let tags_bytes_max = count("tags_bytes_max", policy.tags_bytes_max, 2, MIB);
    let section_bytes_max = count("section_bytes_max", policy.section_bytes_max, 2, MIB);
    let twin_depth_max = count("twin_depth_max", policy.twin_depth_max, 1, 64);
    let message_ids_max = count("message_ids_max", policy.message_ids_max, 1, 4096);
    let packet_ids_max = count("packet_ids_max", policy.packet_ids_max, 1, 4096);
    let subscriptions_max = count("subscriptions_max", policy.subscriptions_max, 1, 1024);
    let mut time = |name, default, low, high| reader.duration(section, name, default, low..=high);
    LimitsSection {
        connections_max: sizing.connections as usize,
        connect_rate_min,
        connect_timeout: time("connect_timeout", secs(5), millis(100), secs(300)),
        tls_handshake_timeout: time("tls_handshake_timeout", secs(30), millis(100), secs(300)),
        packet_bytes_max,
        receive_maximum,
        gateway_children_max,
        inflight_bytes_max,
        buffer_bytes_max,
        slow_reader_timeout: time("slow_reader_timeout", secs(30), secs(1), secs(3600)),
        memory_bytes_max: sizing.memory_bytes,
        http_body_bytes_max,
        http_response_bytes_max,
        http_connections_max,
        event_subscribers_max,
        http_request_deadline: time("http_request_deadline", secs(10), millis(100), secs(60)),
        shard_queue_max,
        active_devices_max,
        passivate_after: time("passivate_after", secs(300), millis(100), secs(DAY)),
        gateway_grace: time("gateway_grace", secs(10), secs(1), secs(3600)),
        session_expiry_max: time(
            "session_expiry_max",
            secs(u64::from(policy.session_expiry_secs_max)),
            secs(1),
            secs(365 * DAY),
        ),
        tags_bytes_max,
        section_bytes_max,
        twin_depth_max,
        message_ids_max,
        packet_ids_max,
        subscriptions_max,
    }
}

fn log(reader: &mut ConfigReader<'_>) -> LogSection {
    let filter = reader.text_or("log", "filter", FILTER_DEFAULT);
    if let Err(error) = tracing_subscriber::EnvFilter::try_new(&filter) {
        reader.reject(
            "log",
            "filter",
            format!("{} is not a valid log filter: {error}", quoted(&filter)),
        );
    }
    let text = reader.text_or("log", "format", "text");
    let format = text.parse().unwrap_or_else(|_| {
        reader.reject(
            "log",
            "format",
            format!("{} is unknown; use \"text\" or \"json\"", quoted(&text)),
        );
        LogFormat::Text
    });
    LogSection { filter, format }
}

/// Reads an integer as `usize`.
pub(super) fn size(
    reader: &mut ConfigReader<'_>,
    section: &'static str,
    name: &'static str,
    default: u64,
    low: u64,
    high: u64,
) -> usize {
    let number = reader.integer(section, name, Some(default), low..=high);
    usize::try_from(number).expect("configured ranges fit in usize")
}

fn address(reader: &mut ConfigReader<'_>, name: &'static str, default: &str) -> SocketAddr {
    let text = reader.text_or("listen", name, default);
    text.parse().unwrap_or_else(|_| {
        let reason = format!(
            "{} is not a valid address; use IP:PORT, such as \"{default}\"",
            quoted(&text)
        );
        reader.reject("listen", name, reason);
        default.parse().expect("default addresses are valid")
    })
}

fn optional_address(reader: &mut ConfigReader<'_>, name: &'static str, example: &str) -> Option<SocketAddr> {
    let text = reader.optional_text("listen", name)?;
    let address = text.parse().ok();
    if address.is_none() {
        let reason = format!(
            "{} is not a valid address; use IP:PORT, such as \"{example}\"",
            quoted(&text)
        );
        reader.reject("listen", name, reason);
    }
    address
}

/// Reads the address advertised to Kafka clients.
fn kafka_advertised(reader: &mut ConfigReader<'_>) -> Option<NodeAddress> {
    let text = reader.optional_text("kafka", "advertised")?;
    let address = text.parse().ok();
    if address.is_none() {
        let reason = format!(
            "{} is not a valid address; use HOST:PORT, such as \"node-1.example.com:9093\"",
            quoted(&text)
        );
        reader.reject("kafka", "advertised", reason);
    }
    address
}

/// Reads the comma-separated list of allowed WebSocket origins.
fn origins(reader: &mut ConfigReader<'_>) -> Vec<String> {
    let text = reader.optional_text("listen", "ws_origins").unwrap_or_default();
    let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
    let origins: Vec<String> = items.map(str::to_owned).collect();
    let is_origin = |text: &str| text.contains("://") && !text.ends_with('/');
    let invalid = |origin: &&String| *origin != "*" && !is_origin(origin);
    if let Some(invalid) = origins.iter().find(invalid) {
        let reason = format!(
            "{} is not a valid origin; use SCHEME://HOST, such as \"https://app.example\", or \"*\"",
            quoted(invalid)
        );
        reader.reject("listen", "ws_origins", reason);
    }
    origins
}

/// Names appear in logs, metrics and file names, so they must be short, printable and free of spaces.
fn check_name(reader: &mut ConfigReader<'_>, section: &'static str, name: &'static str, text: &str) {
    let is_valid = text.len() <= 64 && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if !is_valid {
        reader.reject(
            section,
            name,
            format!(
                "{} is not a valid name; use 1 to 64 letters, digits, - _ and .",
                quoted(text)
            ),
        );
    }
}

pub fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Resolves `path` against the configuration file's directory.
pub fn resolve(directory: &Path, path: &str) -> PathBuf {
    directory.join(path)
}
