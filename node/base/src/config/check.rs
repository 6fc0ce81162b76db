//! What keys say about each other: contradictions, and what development mode does not allow.

use std::net::SocketAddr;
use std::path::Path;

use actors::wire::text::quoted;
use cluster::transport::tls::{node_of, node_uri};
use cluster::Address;

use super::reader::{Place, Reader};
use super::{security, ListenRemote, NodeConfig};
use crate::depot::is_overheard;
use crate::identity::Mode;
use crate::tls::is_private;

pub fn contradictions(reader: &mut Reader<'_>, config: &NodeConfig, allow_unsafe: bool) {
    members(reader, config);
    listen(reader, config);
    raft(reader, config);
    fsync(reader, config, allow_unsafe);
    if config.security.mode == Mode::Production {
        secret_files(reader, config);
    }
    if config.security.mode == Mode::Production && security::is_example(&config.cluster.secret) {
        reader.refuse("cluster", "secret", security::EXAMPLE_REFUSED);
    }
    if config.security.mode == Mode::Production && config.devices.auto_register {
        let reason = "contradicts security.mode \"production\": a device must have credentials before it connects";
        reader.refuse("devices", "auto_register", reason);
    }
    peer_tls(reader, config);
    backup(reader, config);
    if config.limits.packet_ids_max < usize::from(config.limits.receive_maximum) {
        let reason = format!(
            "{} is less than limits.receive_maximum ({}): a resent packet could be stored twice",
            config.limits.packet_ids_max, config.limits.receive_maximum
        );
        reader.refuse("limits", "packet_ids_max", reason);
    }
}

/// In production nobody else may read a file with a secret, this one included.
fn secret_files(reader: &mut Reader<'_>, config: &NodeConfig) {
    let inline = [
        ("cluster", "secret"),
        ("cluster", "join_token"),
        ("security", "operator_token"),
        ("backup", "secret_access_key"),
    ];
    // A text that is in no file yet is nobody's to read.
    let open = match config.file.exists() {
        true => is_private(&config.file, 0o037).err(),
        false => None,
    };
    for (section, name) in inline {
        if let (Some(reason), Place::Line(_)) = (&open, reader.place(section, name)) {
            reader.refuse(section, name, reason.as_str());
        }
    }
    let files = [
        ("cluster", "secret_file"),
        ("cluster", "join_token_file"),
        ("security", "operator_token_file"),
        ("backup", "secret_access_key_file"),
    ];
    let directory = config.file.parent().unwrap_or(Path::new("")).to_owned();
    for (section, name) in files {
        let file = reader.optional_text(section, name).map(|file| directory.join(file));
        // One that is not there was reported where it was read.
        let open = file
            .filter(|file| file.exists())
            .and_then(|file| is_private(&file, 0o037).err());
        if let Some(reason) = open {
            reader.refuse(section, name, reason);
        }
    }
}

fn members(reader: &mut Reader<'_>, config: &NodeConfig) {
    let members = &config.cluster.members;
    if !config.cluster.join.is_empty() {
        return joins(reader, config);
    }
    if config.node.id.is_none() {
        reader.missing("node", "id");
    }
    if members.is_empty() {
        return; // reported where it was read
    }
    if usize::from(config.cluster.replication) > members.len() {
        let reason = format!(
            "{} replicas need as many members, there are {}",
            config.cluster.replication,
            members.len()
        );
        reader.refuse("cluster", "replication", reason);
    }
    let Some(id) = config.node.id else { return };
    let Some(me) = members.iter().find(|member| member.id == id) else {
        let reason = format!("{id} is not among cluster.members");
        return reader.refuse("node", "id", reason);
    };
    if me.zone != config.node.zone {
        let reason = format!(
            "{} contradicts {}, which cluster.members says for this node",
            quoted(&config.node.zone),
            quoted(&me.zone)
        );
        reader.refuse("node", "zone", reason);
    }
    let pairs = [
        ("peer", &me.peer, config.listen.peer),
        ("mqtt", &me.mqtt, config.listen.mqtt),
        ("http", &me.http, config.listen.http),
    ];
    for (name, announced, listened) in pairs {
        // What is behind a name is known only where the name is looked up.
        let same = match announced {
            // Others have the TLS listeners of this machine, and this one alone the plain ones.
            Address::At(_)
                if name != "peer" && listened.ip().is_loopback() && config.listen.remote == ListenRemote::Tls =>
            {
                announced.port() == listened.port()
            }
            Address::At(announced) if !listened.ip().is_unspecified() => *announced == listened,
            announced => announced.port() == listened.port(),
        };
        if !same {
            let reason = format!("{listened} contradicts {announced}, which cluster.members says for this node");
            reader.refuse("listen", name, reason);
        }
    }
}

/// What a node that joins tells of itself is what it listens on, unless it says otherwise.
fn joins(reader: &mut Reader<'_>, config: &NodeConfig) {
    let listen = [
        ("mqtt", config.listen.mqtt),
        ("http", config.listen.http),
        ("peer", config.listen.peer),
    ];
    let unsaid = config.cluster.announce.is_none();
    for (name, address) in listen
        .iter()
        .filter(|(_, address)| unsaid && address.ip().is_unspecified())
    {
        let reason = format!(
            "{address} cannot be announced to others; say with cluster.advertised_host by which name or IP address they find \
             this node"
        );
        reader.refuse("listen", name, reason);
    }
    if config.cluster.join_token.is_none() && config.security.operator_token.is_none() {
        let reason = "is missing, and there is no security.operator_token that could stand in for it; make one with \
                      `holdfast cluster token create`";
        reader.refuse("cluster", "join_token", reason);
    }
    let believed = reader.place("cluster", "join_ca_file") != Place::Nowhere || config.tls.wants_peers;
    if let Some(seed) = config.cluster.join.iter().find(|seed| seed.tls && !believed) {
        let reason = format!(
            "{seed} shows a certificate, and nothing says who vouches for it: name the file with the cluster's roots \
             with cluster.join_ca_file"
        );
        reader.refuse("cluster", "join", reason);
    }
    if config.cluster.join.len() > super::members::MEMBERS_MAX {
        reader.refuse("cluster", "join", "names too many nodes; a few are enough");
    }
}

fn listen(reader: &mut Reader<'_>, config: &NodeConfig) {
    let listen = &config.listen;
    let (plain, encrypted) = (listen.plain(), listen.encrypted());
    let remote = listen.remote;
    let is_production = config.security.mode == Mode::Production;
    for (name, address) in plain.iter().filter(|(_, address)| !address.ip().is_loopback()) {
        if *name == "peer" && config.tls.wants_peers && remote != ListenRemote::All {
            if remote == ListenRemote::None {
                reader.refuse("listen", name, unsaid(address));
            }
            continue;
        }
        if *name == "peer" && !config.tls.wants_peers && is_production {
            let reason = format!(
                "{address} can be reached from other machines, and security.mode is \"production\": nodes prove \
                 themselves by certificates there; give each node one (`holdfast cert issue --node`), tls.peer_ca_file, \
                 and tls.peer_mode = \"require\" (or \"accept\", while a cluster that runs is switched over)"
            );
            reader.refuse("listen", name, reason);
            continue;
        }
        if remote != ListenRemote::All {
            let reason = format!(
                "{address} can be reached from other machines, and everybody on the way can read along; listen on \
                 127.0.0.1, and give others a TLS listener with listen.remote = \"tls\" (or say \"all\")"
            );
            reader.refuse("listen", name, reason);
        }
    }
    for (name, address) in &encrypted {
        if !address.ip().is_loopback() && remote == ListenRemote::None {
            reader.refuse("listen", name, unsaid(address));
        }
        // What is there and cannot be used was reported where it was read.
        if !config.tls.is_given {
            reader.refuse(
                "listen",
                name,
                "needs tls.cert_file and tls.key_file; `holdfast cert` makes them",
            );
        }
    }
    let all: Vec<_> = plain.iter().chain(&encrypted).collect();
    for (at, (name, address)) in all.iter().enumerate() {
        if address.port() == 0 {
            reader.refuse(
                "listen",
                name,
                "port 0 cannot be announced to others; give a port from 1 to 65535",
            );
        } else if let Some((other, _)) = all[..at].iter().find(|(_, earlier)| earlier == address) {
            reader.refuse("listen", name, format!("{address} is used by listen.{other} already"));
        }
    }
}

/// Of a listener that speaks TLS.
fn unsaid(address: &SocketAddr) -> String {
    format!("{address} can be reached from other machines; say so with listen.remote = \"tls\", or listen on 127.0.0.1")
}

/// The certificate that other nodes see says who this one is.
fn peer_tls(reader: &mut Reader<'_>, config: &NodeConfig) {
    let (Some(peers), Some(id)) = (&config.tls.peers, config.node.id) else {
        return;
    };
    let first = peers.identity.key.cert.first();
    if first.and_then(|certificate| node_of(certificate, &config.cluster.id)) != Some(id) {
        let name = if reader.place("tls", "peer_cert_file") == Place::Nowhere {
            "cert_file"
        } else {
            "peer_cert_file"
        };
        let reason = format!(
            "the certificate does not name this node to the others: it lacks URI:{}, which `holdfast cert issue \
             --node {id}` of cluster {}'s CA puts there",
            node_uri(&config.cluster.id, id),
            config.cluster.id
        );
        reader.refuse("tls", name, reason);
    }
}

/// What goes to a store can be read on the way unless TLS hides it.
fn backup(reader: &mut Reader<'_>, config: &NodeConfig) {
    let endpoint = config.backup.store.endpoint.as_ref();
    let overheard = endpoint.filter(|endpoint| is_overheard(endpoint));
    if let (Some(endpoint), Mode::Production) = (overheard, config.security.mode) {
        let reason = format!(
            "everybody on the way to {endpoint} can read the fleet's data; use https:// (ca_file names who vouches for \
             the store)"
        );
        reader.refuse("backup", "endpoint", reason);
    }
}

fn raft(reader: &mut Reader<'_>, config: &NodeConfig) {
    let raft = &config.raft;
    if raft.election_min < raft.heartbeat * 2 {
        let reason = "must be at least twice raft.heartbeat_ms, or one late heartbeat starts an election";
        reader.refuse("raft", "election_min_ms", reason);
    }
    if raft.election_max <= raft.election_min {
        let reason = "must be greater than raft.election_min_ms, or candidates tie";
        reader.refuse("raft", "election_max_ms", reason);
    }
}

fn fsync(reader: &mut Reader<'_>, config: &NodeConfig, allow_unsafe: bool) {
    let keys = [
        ("unsafe_skip_log_fsync", config.storage.unsafe_skip_log_fsync),
        ("unsafe_skip_vote_fsync", config.storage.unsafe_skip_vote_fsync),
    ];
    for (name, set) in keys {
        if set && !allow_unsafe {
            let reason =
                "loses acknowledged data at a power cut; it exists for one test and needs HOLDFAST_ALLOW_UNSAFE=1";
            reader.refuse("storage", name, reason);
        }
    }
}
