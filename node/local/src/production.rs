//! `cluster init --production`: generates a cluster with one host per node. Writes a self-contained directory to copy
//! to each host, and the CA and token that stay with the operator.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

use actors::wire::text::quoted;
use cluster::address::is_host;
use cluster::NodeAddress;
use node_auth::keys::Keyring;
use node_auth::tls::ca::CertificateSubject;
use node_command::failure::{CliError, Exit};
use node_command::progress;

use crate::ca::{CaDirectory, DAY, NODE_DAYS, ROOT_DAYS};
use crate::directory::{create_private_dir, random_base64, random_hex, replication, write_private};
use crate::environment::{self, bad_config};

/// The value of `rejoin.host_file`.
pub(crate) const HOST_FILE: &str = "node.host";

/// Options for the cluster to generate.
pub struct ProductionPlan<'a> {
    pub dir: &'a Path,
    /// Address at which the other nodes reach each host.
    pub hosts: &'a [String],
    /// Additional DNS names that clients use for every node.
    pub names: &'a [String],
    pub shards: u16,
    /// `None` selects the standard ports.
    pub base_port: Option<u16>,
    pub saved: SavedFiles<'a>,
    /// Prevents the nodes from bootstrapping an empty cluster.
    pub for_restore: bool,
}

/// Files of a former cluster to use instead of new ones.
#[derive(Clone, Copy, Default)]
pub struct SavedFiles<'a> {
    /// The CA directory.
    pub ca: Option<&'a Path>,
    pub root_key: Option<&'a Path>,
    pub token: Option<&'a Path>,
}

#[derive(Clone, Copy)]
struct Ports {
    mqtt: u16,
    http: u16,
    peer: u16,
    mqtts: u16,
    https: u16,
}

impl Ports {
    fn from_base(base: Option<u16>) -> Self {
        match base {
            None => Self {
                mqtt: 1883,
                http: 8080,
                peer: 7400,
                mqtts: 8883,
                https: 8443,
            },
            Some(base) => Self {
                mqtt: base,
                http: base + 1,
                peer: base + 2,
                mqtts: base + 4,
                https: base + 5,
            },
        }
    }
}

pub struct GeneratedCluster {
    pub cluster: String,
    pub nodes: Vec<GeneratedNode>,
}

pub struct GeneratedNode {
    pub host: String,
    pub dir: PathBuf,
    pub https: NodeAddress,
}

pub fn generate(plan: &ProductionPlan<'_>) -> Result<GeneratedCluster, CliError> {
    validate_hosts(plan.hosts)?;
    let saved_ca = plan.saved.ca.map(CaDirectory::open).transpose()?;
    let root_key = plan.saved.root_key.map_or_else(|| random_base64(32), read_root_key)?;
    let token = plan.saved.token.map_or_else(|| random_hex(24), read_text)?;
    create_private_dir(plan.dir)?;
    let mut entries = fs::read_dir(plan.dir).map_err(|e| CliError::disk("cannot list the directory", &e))?;
    if entries.next().is_some() {
        return Err(
            CliError::new(Exit::BadInput, format!("{} is not empty", plan.dir.display()))
                .advise("specify a new directory with --dir"),
        );
    }
    let authority = match saved_ca {
        Some(saved) => saved.copy_to(&plan.dir.join("ca"))?,
        None => CaDirectory::init(&plan.dir.join("ca"), &random_hex(12)?, DAY * ROOT_DAYS)?,
    };
    // Node certificates carry the cluster id of their CA.
    let cluster = authority.root().cluster().to_owned();
    let roots = fs::read(authority.bundle()).map_err(|e| CliError::disk("cannot read the new CA certificates", &e))?;
    write_private(&plan.dir.join("token"), token.as_bytes())?;
    let shared = [
        ("secret", random_hex(32)?.into_bytes()),
        // With a line end, so that further keys can be appended.
        ("root_key", format!("{}\n", root_key.trim_end()).into_bytes()),
        ("token", token.into_bytes()),
        ("ca.pem", roots),
    ];
    let ports = Ports::from_base(plan.base_port);
    let mut nodes = Vec::new();
    for (host, id) in plan.hosts.iter().zip(1..) {
        let dir = plan.dir.join(format!("node-{id}"));
        create_private_dir(&dir)?;
        for (name, bytes) in &shared {
            write_private(&dir.join(name), bytes)?;
        }
        issue_node_certificate(&authority, (id, host), plan.names, &dir)?;
        let file = dir.join("node.toml");
        write_private(&file, render_config(plan, (id, host), &cluster, ports).as_bytes())?;
        if Keyring::parse(&root_key).is_ok_and(|it| it.kms_wrapped_count() > 0) {
            progress::warn(&format!(
                "note: a KMS has wrapped the root key; add [security.kms] to {}",
                file.display()
            ));
        } else {
            environment::load_generated(&file).map_err(bad_config)?;
        }
        nodes.push(GeneratedNode {
            host: host.clone(),
            https: NodeAddress::new(host, ports.https),
            dir: std::path::absolute(&dir).unwrap_or(dir),
        });
    }
    Ok(GeneratedCluster { cluster, nodes })
}

pub fn read_text(file: &Path) -> Result<String, CliError> {
    let contents = node_config::read_text(file).map_err(bad_config)?;
    Ok(contents.trim().to_owned())
}

fn read_root_key(file: &Path) -> Result<String, CliError> {
    let contents = read_text(file)?;
    match Keyring::parse(&contents) {
        Ok(_) => Ok(contents),
        Err(reason) => Err(CliError::new(
            Exit::BadInput,
            format!("{} does not contain a root key", file.display()),
        )
        .because(reason)
        .advise("specify the previous cluster's node-1/root_key file")),
    }
}

pub fn validate_hosts(hosts: &[String]) -> Result<(), CliError> {
    for (at, host) in hosts.iter().enumerate() {
        let is_address = host.parse::<IpAddr>().is_ok_and(|ip| !ip.is_unspecified());
        if !is_address && !is_host(host) {
            return Err(
                CliError::new(Exit::Usage, format!("--node {} is not a valid host", quoted(host)))
                    .advise("specify the host name or IP address at which the other machines reach it, without a port"),
            );
        }
        if hosts[..at].iter().any(|other| other.eq_ignore_ascii_case(host)) {
            return Err(CliError::new(Exit::Usage, format!("--node {host} is specified twice"))
                .because("each node needs its own host")
                .advise("for a trial on one machine, use 127.0.0.1, 127.0.0.2 and 127.0.0.3"));
        }
    }
    Ok(())
}

pub fn issue_node_certificate(
    authority: &CaDirectory,
    (id, host): (u64, &str),
    names: &[String],
    dir: &Path,
) -> Result<(), CliError> {
    let mut names = [vec!["localhost".to_owned()], names.to_vec()].concat();
    let mut addresses: Vec<IpAddr> = vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    match host.parse() {
        Ok(ip) if !addresses.contains(&ip) => addresses.push(ip),
        Ok(_) => {}
        Err(_) => names.push(host.to_owned()),
    }
    let subject = CertificateSubject::Node {
        id,
        names: &names,
        addresses: &addresses,
    };
    authority
        .issue(subject, DAY * NODE_DAYS, dir, &format!("node-{id}"))
        .map(|_| ())
}

fn render_config(plan: &ProductionPlan<'_>, (id, host): (u64, &str), cluster: &str, ports: Ports) -> String {
    let member = |(host, id): (&String, u64)| {
        let at = |port| NodeAddress::new(host, port);
        format!(
            "  {{ id = {id}, peer = \"{}\", mqtt = \"{}\", http = \"{}\", zone = \"zone-{id}\" }},",
            at(ports.peer),
            at(ports.mqtt),
            at(ports.http)
        )
    };
    let members: Vec<String> = plan.hosts.iter().zip(1..).map(member).collect();
    // Nodes on one machine use the same ports, each on its own loopback address.
    let loopback = host.parse::<IpAddr>().ok().filter(IpAddr::is_loopback);
    let inside = loopback.unwrap_or(Ipv4Addr::LOCALHOST.into());
    let any = match host.parse::<IpAddr>() {
        Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    let outside: IpAddr = loopback.unwrap_or(any);
    let begin = if plan.for_restore {
        "bootstrap_file = \"begin\"      # absent, so the node refuses to start without data\n"
    } else {
        ""
    };
    let at = |ip: IpAddr, port: u16| std::net::SocketAddr::new(ip, port);
    format!(
        "# Generated by `holdfast cluster init --production`; edit as needed.\n\
         # All keys are documented in deploy/config/node.toml. Paths are relative to this file.\n\n[node]\nid = {id}\n\
         data_dir = \"data\"\nzone = \"zone-{id}\"      # nodes in the same failure domain share a zone\n\n[cluster]\n\
         id = \"{cluster}\"\nsecret_file = \"secret\"\nshards = {}          # fixed for this cluster\n\
         replication = {}\n{begin}members = [\n{}\n]\n\n[rejoin]\nhost_file = \"{HOST_FILE}\"\n\n[listen]\n\
         mqtt = \"{}\"      # plaintext, local connections only\nhttp = \"{}\"\npeer = \"{}\"\nmqtts = \"{}\"\n\
         https = \"{}\"\nremote = \"tls\"\n\n[tls]\ncert_file = \"node-{id}.pem\"\nkey_file = \"node-{id}.key\"\n\
         peer_mode = \"require\"\npeer_ca_file = \"ca.pem\"\n\n[security]\nmode = \"production\"\n\
         operator_token_file = \"token\"\nroot_key_file = \"root_key\"\n\n[storage]\nencryption = true\n",
        plan.shards,
        replication(plan.hosts.len() as u16),
        members.join("\n"),
        at(inside, ports.mqtt),
        at(inside, ports.http),
        at(outside, ports.peer),
        at(outside, ports.mqtts),
        at(outside, ports.https),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use node_auth::identity::SecurityMode;
    use node_config::{ConfigProblem, ValueSource};

    fn plan<'a>(dir: &'a Path, hosts: &'a [String]) -> ProductionPlan<'a> {
        ProductionPlan {
            dir,
            hosts,
            names: &[],
            shards: 16,
            base_port: None,
            saved: SavedFiles::default(),
            for_restore: false,
        }
    }

    #[test]
    fn restore_reuses_saved_files_and_forbids_empty_start() {
        let temp_dir = tempfile::tempdir().expect("a directory");
        let old = temp_dir.path().join("old");
        let new = temp_dir.path().join("new");
        let hosts = ["a".to_owned()];
        let former = generate(&plan(&old, &hosts)).expect("written");
        let ca = old.join("ca");
        let root_key = old.join("node-1/root_key");
        let token = old.join("token");
        let again = ProductionPlan {
            saved: SavedFiles {
                ca: Some(&ca),
                root_key: Some(&root_key),
                token: Some(&token),
            },
            for_restore: true,
            ..plan(&new, &hosts)
        };
        assert_eq!(generate(&again).expect("written").cluster, former.cluster);
        for file in [
            "ca/ca.pem",
            "ca/root-key.pem",
            "token",
            "node-1/root_key",
            "node-1/ca.pem",
        ] {
            let read = |dir: &Path| fs::read(dir.join(file)).expect(file);
            assert_eq!(read(&old), read(&new), "{file}");
        }
        let config = environment::load_generated(&new.join("node-1/node.toml")).expect("accepted");
        assert!(config.cluster.bootstrap_file.is_some_and(|file| !file.exists()));
    }

    /// Each generated directory is self-contained and valid for any form of host name.
    #[test]
    fn node_directories_are_self_contained() {
        let temp_dir = tempfile::tempdir().expect("a directory");
        for (name, hosts) in [
            ("names", ["node-1.example", "node-2.example", "node-3.example"]),
            ("addresses", ["10.0.0.1", "10.0.0.2", "10.0.0.3"]),
            ("one-machine", ["127.0.0.1", "127.0.0.2", "127.0.0.3"]),
            ("six", ["fd00::1", "fd00::2", "fd00::3"]),
        ] {
            let dir = temp_dir.path().join(name);
            let hosts = hosts.map(str::to_owned);
            let generated = generate(&plan(&dir, &hosts)).expect(name);
            assert_eq!(generated.nodes.len(), 3);
            let there = temp_dir.path().join(format!("{name}-there"));
            fs::rename(dir.join("node-2"), &there).expect("moved");
            fs::remove_dir_all(&dir).expect("removed");
            let config = node_config::load(&there.join("node.toml")).expect("a valid configuration");
            assert_eq!(
                (config.node.id, config.security.mode),
                (Some(2), SecurityMode::Production)
            );
            assert!(config.tls.peers.is_some() && config.tls.identity.is_some() && config.security.keyring.is_some());
            assert_eq!((config.cluster.members.len(), config.cluster.replication), (3, 3));
            // Ignore warnings caused by environment variables of the test run.
            let of_file = |warning: &&ConfigProblem| !matches!(warning.source, ValueSource::Variable(_));
            assert_eq!(config.warnings.iter().find(of_file), None);
        }
    }

    #[test]
    fn invalid_plan_is_rejected_before_writing() {
        let temp_dir = tempfile::tempdir().expect("a directory");
        let dir = temp_dir.path().join("c");
        for hosts in [["a", "A"], ["a", "b:7400"], ["0.0.0.0", "b"], ["https://a", "b"]] {
            let refused = generate(&plan(&dir, &hosts.map(str::to_owned))).map(|_| ());
            assert_eq!(refused.map_err(|failure| failure.exit), Err(Exit::Usage), "{hosts:?}");
        }
        assert!(!dir.exists());
        fs::create_dir(&dir).expect("made");
        fs::write(dir.join("mine"), "x").expect("written");
        let refused = generate(&plan(&dir, &["a".to_owned()])).map(|_| ());
        assert_eq!(refused.map_err(|failure| failure.exit), Err(Exit::BadInput));
    }
}
