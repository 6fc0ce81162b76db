//! Cross-key validation: detects conflicting settings and enforces the restrictions of each security mode.

use std::net::SocketAddr;
use std::path::Path;

use actors::wire::text::quoted;
use cluster::transport::tls::{certifies, node_uri};
use cluster::NodeAddress;
use node_auth::identity::SecurityMode;
use node_auth::tls::check_private;

use super::reader::{ConfigReader, ValueSource};
use super::{security, ListenRemote, NodeConfig};
use crate::backup_location::{is_remote_plaintext, BackupLocation, ObjectStoreConfig};

pub fn validate(reader: &mut ConfigReader<'_>, config: &NodeConfig, allow_unsafe: bool) {
    members(reader, config);
    listen(reader, config);
    raft(reader, config);
    fsync(reader, config, allow_unsafe);
    if config.security.mode == SecurityMode::Production {
        secret_files(reader, config);
    }
    if config.security.mode == SecurityMode::Production && security::is_example(&config.cluster.secret) {
        reader.reject("cluster", "secret", security::EXAMPLE_SECRET_ERROR);
    }
    shared_keys(reader, config);
    retention_in_minutes(reader, config);
    peer_tls(reader, config);
    store_endpoint(reader, config, "backup", &config.backup.store);
    store_endpoint(reader, config, "archive", &config.archive.store);
    archive(reader, config);
    store_endpoint(reader, config, "uploads", &config.uploads.store);
    if config.limits.packet_ids_max < usize::from(config.limits.receive_maximum) {
        let reason = format!(
            "{} is less than limits.receive_maximum ({}): a resent packet could be stored twice",
            config.limits.packet_ids_max, config.limits.receive_maximum
        );
        reader.reject("limits", "packet_ids_max", reason);
    }
}

/// `12m` is easily meant as twelve months, and a file's value applies without a preview.
fn retention_in_minutes(reader: &mut ConfigReader<'_>, config: &NodeConfig) {
    let seconds = config.retention.telemetry_age.as_secs();
    if let (minutes @ 1..60, 0) = (seconds / 60, seconds % 60) {
        let reason = format!("deletes telemetry after {minutes} min; m means minutes, so write a month as \"30d\"");
        reader.warn("retention", "telemetry_age", reason);
    }
}

/// Checks the keys of the cluster against those of the node.
pub fn shared_keys(reader: &mut ConfigReader<'_>, config: &NodeConfig) {
    if config.security.mode == SecurityMode::Production && config.devices.auto_register {
        let reason = "conflicts with security.mode \"production\": a device must have credentials before it connects";
        reader.reject("devices", "auto_register", reason);
    }
    if config.feed.is_archived && config.feed.age.is_zero() {
        let reason = "0s disables the feeds, from which the archive is written; increase it, or remove archive.url";
        reader.reject("feed", "retention", reason);
    }
}

/// In production, files that contain secrets, including the configuration file, must not be readable by other users.
fn secret_files(reader: &mut ConfigReader<'_>, config: &NodeConfig) {
    let inline = [
        ("cluster", "secret"),
        ("cluster", "join_token"),
        ("security", "operator_token"),
        ("backup", "secret_access_key"),
        ("archive", "secret_access_key"),
        ("uploads", "secret_access_key"),
        ("oidc", "client_secret"),
        ("oidc", "cli_client_secret"),
    ];
    // Skip the permission check if the configuration has not been written to a file yet.
    let permission_error = if config.file.exists() {
        check_private(&config.file, 0o037).err()
    } else {
        None
    };
    for (section, name) in inline {
        if let (Some(reason), ValueSource::Line(_)) = (&permission_error, reader.source(section, name)) {
            reader.reject(section, name, reason.as_str());
        }
    }
    let files = [
        ("cluster", "secret_file"),
        ("cluster", "join_token_file"),
        ("security", "operator_token_file"),
        ("backup", "secret_access_key_file"),
        ("archive", "secret_access_key_file"),
        ("uploads", "secret_access_key_file"),
        ("oidc", "client_secret_file"),
        ("oidc", "cli_client_secret_file"),
        ("security.kms", "token_file"),
    ];
    let directory = config.file.parent().unwrap_or(Path::new("")).to_owned();
    for (section, name) in files {
        let file = reader.optional_text(section, name).map(|file| directory.join(file));
        // A missing file was already reported when it was read.
        let permission_error = file
            .filter(|file| file.exists())
            .and_then(|file| check_private(&file, 0o037).err());
        if let Some(reason) = permission_error {
            reader.reject(section, name, reason);
        }
    }
}

fn members(reader: &mut ConfigReader<'_>, config: &NodeConfig) {
    let members = &config.cluster.members;
    if !config.cluster.join.is_empty() {
        return check_join(reader, config);
    }
    if config.node.id.is_none() {
        reader.missing("node", "id");
    }
    if members.is_empty() {
        return; // already reported by `members::read`
    }
    if usize::from(config.cluster.replication) > members.len() {
        let reason = format!(
            "{} replicas need at least as many members, but cluster.members has {}",
            config.cluster.replication,
            members.len()
        );
        reader.reject("cluster", "replication", reason);
    }
    let Some(id) = config.node.id else { return };
    let Some(me) = members.iter().find(|member| member.id == id) else {
        let reason = format!("{id} is not among cluster.members");
        return reader.reject("node", "id", reason);
    };
    // A scheduler chooses the zone after the file was written. The node reports it when it registers. The list of
    // members stays unchanged, because all of them must compute the same initial placement.
    let is_zone_overridden = matches!(reader.source("node", "zone"), ValueSource::Variable(_));
    if me.zone != config.node.zone && !is_zone_overridden {
        let reason = format!(
            "{} conflicts with {}, which cluster.members specifies for this node",
            quoted(&config.node.zone),
            quoted(&me.zone)
        );
        reader.reject("node", "zone", reason);
    }
    let pairs = [
        ("peer", &me.peer, config.listen.peer),
        ("mqtt", &me.mqtt, config.listen.mqtt),
        ("http", &me.http, config.listen.http),
    ];
    for (name, advertised, listen_address) in pairs {
        // Host names are not resolved here, so only their ports can be compared.
        let same = match advertised {
            // Remote clients use the TLS listeners; the plaintext listeners are loopback-only.
            NodeAddress::At(_)
                if name != "peer"
                    && listen_address.ip().is_loopback()
                    && config.listen.remote == ListenRemote::TlsSection =>
            {
                advertised.port() == listen_address.port()
            }
            NodeAddress::At(advertised) if !listen_address.ip().is_unspecified() => *advertised == listen_address,
            advertised => advertised.port() == listen_address.port(),
        };
        if !same {
            let reason =
                format!("{listen_address} conflicts with {advertised}, which cluster.members specifies for this node");
            reader.reject("listen", name, reason);
        }
    }
}

/// Validates a joining node. It advertises its listen addresses unless `cluster.advertised_host` is set.
fn check_join(reader: &mut ConfigReader<'_>, config: &NodeConfig) {
    let listen = [
        ("mqtt", config.listen.mqtt),
        ("http", config.listen.http),
        ("peer", config.listen.peer),
    ];
    let no_advertised_host = config.cluster.advertised_host.is_none();
    for (name, address) in listen
        .iter()
        .filter(|(_, address)| no_advertised_host && address.ip().is_unspecified())
    {
        let reason = format!(
            "{address} cannot be advertised; set cluster.advertised_host to the host name or IP address \
             at which this node is reachable"
        );
        reader.reject("listen", name, reason);
    }
    if config.cluster.join_token.is_none() && config.security.operator_token.is_none() {
        let reason = "is missing, and security.operator_token is not set either; create a join token with `holdfast \
             cluster token create`";
        reader.reject("cluster", "join_token", reason);
    }
    let has_ca = reader.source("cluster", "join_ca_file") != ValueSource::Unset || config.tls.peer_tls_requested;
    if let Some(seed) = config.cluster.join.iter().find(|seed| seed.tls && !has_ca) {
        let reason = format!(
            "{seed} uses HTTPS, but no CA is configured to verify it; set cluster.join_ca_file to the cluster's CA \
             certificate file"
        );
        reader.reject("cluster", "join", reason);
    }
    if config.cluster.join.len() > super::members::MEMBERS_MAX {
        reader.reject("cluster", "join", "lists too many nodes; a few seed nodes are enough");
    }
}

fn listen(reader: &mut ConfigReader<'_>, config: &NodeConfig) {
    let listen = &config.listen;
    let (plain, encrypted) = (listen.plain(), listen.encrypted());
    let remote = listen.remote;
    let is_production = config.security.mode == SecurityMode::Production;
    for (name, address) in plain.iter().filter(|(_, address)| !address.ip().is_loopback()) {
        if *name == "peer" && config.tls.peer_tls_requested && remote != ListenRemote::All {
            if remote == ListenRemote::None {
                reader.reject("listen", name, remote_not_allowed(address));
            }
            continue;
        }
        if *name == "peer" && !config.tls.peer_tls_requested && is_production {
            let reason = format!(
                "{address} can be reached from other machines, and security.mode is \"production\", which requires \
                 mTLS between nodes; issue each node a certificate (`holdfast cert issue --node ID`), and set \
                 tls.peer_ca_file and tls.peer_mode = \"require\" (or \"accept\" while migrating a running cluster)"
            );
            reader.reject("listen", name, reason);
            continue;
        }
        let serves_devices = ["mqtt", "ws"].contains(name);
        if remote != ListenRemote::All && (!serves_devices || listen.plaintext_networks.is_empty()) {
            let alternative = if serves_devices {
                "; for devices without TLS, list their networks in listen.plaintext_networks"
            } else {
                ""
            };
            let reason = format!(
                "{address} can be reached from other machines and is not encrypted; listen on 127.0.0.1 and serve \
                 remote clients through a TLS listener with listen.remote = \"tls\" (or set it to \"all\" to allow \
                 plaintext){alternative}"
            );
            reader.reject("listen", name, reason);
        }
    }
    for (name, address) in &encrypted {
        if !address.ip().is_loopback() && remote == ListenRemote::None {
            reader.reject("listen", name, remote_not_allowed(address));
        }
        // A configured but unusable certificate was already reported when it was read.
        if !config.tls.is_configured {
            reader.reject(
                "listen",
                name,
                "needs tls.cert_file and tls.key_file; create them with `holdfast cert issue --node ID`",
            );
        }
    }
    let all: Vec<_> = plain.iter().chain(&encrypted).collect();
    for (at, (name, address)) in all.iter().enumerate() {
        if address.port() == 0 {
            reader.reject(
                "listen",
                name,
                "port 0 cannot be advertised; use a port from 1 to 65535",
            );
        } else if let Some((other, _)) = all[..at].iter().find(|(_, earlier)| earlier == address) {
            reader.reject("listen", name, format!("{address} is already used by listen.{other}"));
        }
    }
}

/// Error message for a non-loopback TLS listener that `listen.remote` does not allow.
fn remote_not_allowed(address: &SocketAddr) -> String {
    format!(
        "{address} can be reached from other machines; allow this with listen.remote = \"tls\", or listen on 127.0.0.1"
    )
}

/// Checks that the peer certificate identifies this node.
fn peer_tls(reader: &mut ConfigReader<'_>, config: &NodeConfig) {
    let (Some(peers), Some(id)) = (&config.tls.peers, config.node.id) else {
        return;
    };
    let first = peers.identity.key.cert.first();
    if !first.is_some_and(|certificate| certifies(certificate, &config.cluster.id, id)) {
        let name = if reader.source("tls", "peer_cert_file") == ValueSource::Unset {
            "cert_file"
        } else {
            "peer_cert_file"
        };
        let reason = format!(
            "the certificate does not identify this node: it lacks URI:{}; issue one with `holdfast cert issue --node \
             {id}` from the CA of cluster {}",
            node_uri(&config.cluster.id, id),
            config.cluster.id
        );
        reader.reject("tls", name, reason);
    }
}

/// In production, a remote object store must use TLS.
fn store_endpoint(reader: &mut ConfigReader<'_>, config: &NodeConfig, section: &str, store: &ObjectStoreConfig) {
    let endpoint = store.endpoint.as_ref();
    let plaintext = endpoint.filter(|endpoint| is_remote_plaintext(endpoint));
    if let (Some(endpoint), SecurityMode::Production) = (plaintext, config.security.mode) {
        let reason = format!(
            "traffic to {endpoint} is not encrypted; use https:// (set ca_file if the object store uses a private CA)"
        );
        reader.reject(section, "endpoint", reason);
    }
}

fn archive(reader: &mut ConfigReader<'_>, config: &NodeConfig) {
    let Some(url) = &config.archive.url else { return };
    if config.archive.delete_after < config.sql.timeout {
        let reason = "is shorter than sql.timeout, so long queries can fail when their files are compacted";
        reader.warn("archive", "delete_after", reason);
    }
    let is_same_store =
        matches!(url, BackupLocation::Directory(_)) || config.archive.store.endpoint == config.backup.store.endpoint;
    if is_same_store && config.backup.url.as_ref().is_some_and(|backup| backup.overlaps(url)) {
        let reason = format!("{url} overlaps backup.url; use a separate directory or prefix for each");
        reader.reject("archive", "url", reason);
    }
}

fn raft(reader: &mut ConfigReader<'_>, config: &NodeConfig) {
    let raft = &config.raft;
    if raft.election_min < raft.heartbeat * 2 {
        let reason = "must be at least twice raft.heartbeat_ms, or one late heartbeat starts an election";
        reader.reject("raft", "election_min_ms", reason);
    }
    if raft.election_max <= raft.election_min {
        let reason = "must be greater than raft.election_min_ms, or candidates tie";
        reader.reject("raft", "election_max_ms", reason);
    }
}

fn fsync(reader: &mut ConfigReader<'_>, config: &NodeConfig, allow_unsafe: bool) {
    let keys = [
        ("unsafe_skip_log_fsync", config.storage.unsafe_skip_log_fsync),
        ("unsafe_skip_vote_fsync", config.storage.unsafe_skip_vote_fsync),
    ];
    for (name, set) in keys {
        if set && !allow_unsafe {
            let reason =
                "loses acknowledged data on power failure; it is for testing only and requires HOLDFAST_ALLOW_UNSAFE=1";
            reader.reject("storage", name, reason);
        }
    }
}
