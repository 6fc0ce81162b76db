//! The directory of a local cluster: `cluster.json`, two secrets, a CA, and one directory per node.
//!
//! External tools rely on `cluster.json`, so fields may be added but never changed. It is replaced atomically and
//! readable only by its owner. This module does not start or signal processes.

use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use actors::device::RandomUnavailableError;
use actors::id::is_or_replaces;
use base64::Engine as _;
use cluster::storage::identity::{is_volume_metadata, RESTORE_IN_PROGRESS};
use node_auth::tls::ca::CertificateSubject;
use node_auth::tls::{certificates, edge_ca, CertificateInfo};
use node_base::random;
use node_command::failure::{CliError, Exit};

use crate::ca::{CaDirectory, DAY, NODE_DAYS, ROOT_DAYS};
use crate::location::{self, NodeFileSettings, PreviousLocation};
use crate::node_settings::{parse_generated, read_document};

pub use actors::wire::cluster::{LocalClusterFile, NodeEntry, TlsEntry, FILE};

/// Ports of one node: MQTT +0, HTTP +1, peers +2, MQTT over WebSocket +3; over TLS MQTT +4, HTTP +5,
/// MQTT over WebSocket +6; Kafka +7, AMQP +8 and +9. The PostgreSQL port is outside this block.
pub const PORTS_PER_NODE: u16 = 10;
pub const DEFAULT_BASE_PORT: u16 = 18830;
pub const NODES_MAX: u16 = 64;

/// Prefix of the node directories that `cluster invite` creates.
pub const INVITED_PREFIX: &str = "invited-";
const FILE_NEW: &str = ".cluster.json.new";
const LOCK: &str = "cluster.lock";
/// File with the root key that wraps device keys.
const ROOT_KEY: &str = "root_key";
/// Bootstrap file, next to a node's configuration; allows the node to bootstrap the cluster.
const BOOTSTRAP_FILE: &str = "begin";
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Environment variable that makes a node accept fault leases.
pub const ALLOW_DRILLS: (&str, &str) = ("HOLDFAST_CHAOS_ALLOW_DRILLS", "true");

/// Parameters of a new local cluster.
#[derive(Clone, Copy, Debug)]
pub struct LocalClusterPlan {
    pub nodes: u16,
    pub base_port: u16,
    pub shards: u16,
    /// As in [`LocalClusterFile::own_addresses`].
    pub own_addresses: bool,
    /// Number of zones, assigned round-robin; by default one per node.
    pub zones: Option<u16>,
}

impl LocalClusterPlan {
    /// One node with one shard.
    pub fn new(base_port: u16) -> Self {
        Self {
            nodes: 1,
            base_port,
            shards: 1,
            own_addresses: false,
            zones: None,
        }
    }

    #[must_use]
    pub fn with_nodes(self, nodes: u16) -> Self {
        Self { nodes, ..self }
    }

    #[must_use]
    pub fn with_shards(self, shards: u16) -> Self {
        Self { shards, ..self }
    }
}

/// An opened cluster directory.
#[derive(Clone, Debug)]
pub struct ClusterDirectory {
    /// Absolute path.
    pub path: PathBuf,
    pub file: LocalClusterFile,
    /// The directory's location when `cluster.json` was written, if it has since been moved or copied.
    pub previous_location: Option<PreviousLocation>,
    /// The token in `cluster.json`, if the nodes' token file has a different one. It stays valid until the nodes
    /// reload.
    pub previous_token: Option<String>,
    /// Binary to start nodes with, instead of the current one.
    pub binary: Option<PathBuf>,
}

/// Held while processes are started or `cluster.json` is changed; released on drop.
pub struct DirectoryLock(#[allow(dead_code)] File);

impl ClusterDirectory {
    /// Opens an existing cluster directory.
    pub fn open(path: &Path) -> Result<Self, CliError> {
        let path = absolute(path)?;
        match read_file(&path)? {
            Some(file) => Ok(Self::reconcile(path, file)),
            None if is_production(&path) => Err(CliError::new(
                Exit::Unavailable,
                format!(
                    "{} contains the files of a production cluster, not a local cluster",
                    path.display()
                ),
            )
            .advise("connect to one of its nodes with --url, --ca and --token (docs/operate/production.md)")),
            None => Err(
                CliError::new(Exit::Unavailable, format!("there is no cluster in {}", path.display()))
                    .because(format!("it contains no {FILE}"))
                    .advise(match crate::dev_nodes::running().as_slice() {
                        [] => {
                            "pass the directory with --dir or HOLDFAST_DIR, start a single node with `holdfast dev`, \
                               or create a cluster with `holdfast cluster up`"
                                .to_owned()
                        }
                        dirs => crate::dev_nodes::advice(dirs),
                    }),
            ),
        }
    }

    /// Reconciles `cluster.json` with the directory's current location and the nodes' configuration files.
    fn reconcile(path: PathBuf, mut file: LocalClusterFile) -> Self {
        let previous_location = location::relocate(&path, &mut file);
        let (mut token, recorded_port) = (None, base_port(&file));
        for node in &mut file.nodes {
            let own = NodeFileSettings::read(&node.config);
            own.apply_addresses(node);
            let belongs_to_original = |data: &PathBuf| is_a_copy(&previous_location) && !data.starts_with(&path);
            node.data = own.data_dir.filter(|data| !belongs_to_original(data));
            token = token.or(own.token);
        }
        file.base_port =
            Some(recorded_port).filter(|recorded_port| *recorded_port != base_port(&file) || file.base_port.is_some());
        let token = token.filter(|token| *token != file.token);
        let previous_token = token.map(|token| std::mem::replace(&mut file.token, token));
        Self {
            path,
            file,
            previous_location,
            previous_token,
            binary: None,
        }
    }

    /// Check before starting nodes: the configuration files of a copied cluster may point to data outside the copy.
    pub fn ensure_own_data(&self) -> Result<(), CliError> {
        let Some(former) = self.previous_location.as_ref().filter(|former| former.still_exists) else {
            return Ok(());
        };
        for node in &self.file.nodes {
            let data = NodeFileSettings::read(&node.config).data_dir;
            let Some(data) = data.filter(|data| !data.starts_with(&self.path)) else {
                continue;
            };
            let summary = format!(
                "node {} of this copy would use the data of the original cluster",
                node.id
            );
            return Err(CliError::new(Exit::BadInput, summary)
                .because(format!(
                    "{} points to {}, and {} still contains the original cluster",
                    node.config.display(),
                    data.display(),
                    former.path.display()
                ))
                .advise("copy that data into this directory as well, and set node.data_dir to the copy"));
        }
        Ok(())
    }

    /// Like [`Self::open`], but returns `None` if the directory is missing or empty.
    pub fn find(path: &Path) -> Result<Option<Self>, CliError> {
        let path = absolute(path)?;
        if let Some(file) = read_file(&path)? {
            return Ok(Some(Self::reconcile(path, file)));
        }
        if path.join(RESTORE_IN_PROGRESS).exists() {
            let summary = format!("{} contains an unfinished restore", path.display());
            return Err(CliError::new(Exit::BadInput, summary).advise("run `holdfast backup restore` again"));
        }
        let entries = match fs::read_dir(&path) {
            Ok(entries) => entries,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(CliError::disk(format!("failed to list {}", path.display()), &error)),
        };
        for entry in entries {
            let entry = entry.map_err(|e| CliError::disk(format!("failed to list {}", path.display()), &e))?;
            let name = entry.file_name();
            if name != LOCK && name != FILE_NEW && !is_volume_metadata(&name) {
                return Err(
                    CliError::new(Exit::BadInput, format!("{} is not a cluster directory", path.display()))
                        .because(format!("it contains {:?} but no {FILE}", name.to_string_lossy()))
                        .advise("choose an empty or new directory with --dir"),
                );
            }
        }
        Ok(None)
    }

    /// Plans a new cluster in memory. Nothing is written until [`Self::save`], so a port conflict leaves no files
    /// behind.
    pub fn plan_new(path: &Path, plan: LocalClusterPlan) -> Result<Self, CliError> {
        let path = absolute(path)?;
        Ok(Self {
            file: LocalClusterFile {
                nodes: (1..=plan.nodes)
                    .map(|number| initial_member(&path, &plan, number))
                    .collect(),
                token: random_hex(24)?,
                shards: plan.shards,
                replication: replication(plan.nodes),
                cluster_id: random_hex(12)?,
                ca: Some(path.join("ca").join("ca.pem")),
                peer_tls: true,
                allow_drills: false,
                own_addresses: plan.own_addresses,
                archive: false,
                base_port: None,
            },
            path,
            previous_location: None,
            previous_token: None,
            binary: None,
        })
    }

    /// Takes the lock, creating the directory if necessary.
    pub fn lock(path: &Path) -> Result<DirectoryLock, CliError> {
        let path = absolute(path)?;
        create_private_dir(&path)?;
        let file = path.join(LOCK);
        let opened = fs::OpenOptions::new().create(true).append(true).mode(0o600).open(&file);
        let opened = opened.map_err(|e| CliError::disk(format!("cannot open {}", file.display()), &e))?;
        match opened.try_lock() {
            Ok(()) => Ok(DirectoryLock(opened)),
            Err(fs::TryLockError::WouldBlock) => Err(CliError::new(
                Exit::Unavailable,
                format!("{} is locked", path.display()),
            )
            .because("another holdfast command holds its lock")
            .advise("wait until that command has finished, then try again")),
            Err(fs::TryLockError::Error(e)) => Err(CliError::disk(format!("cannot lock {}", file.display()), &e)),
        }
    }

    /// Replaces `cluster.json` atomically; the file is readable only by its owner.
    pub fn save(&self) -> Result<(), CliError> {
        let mut file = self.file.clone();
        file.token = self.previous_token.clone().unwrap_or(file.token);
        let text = serde_json::to_string_pretty(&file).expect("plain data serializes to JSON");
        replace(&self.path.join(FILE), &self.path.join(FILE_NEW), text.as_bytes())
    }

    /// Writes any missing secrets and node files. Existing files are preserved, so operators can edit them.
    ///
    /// # Errors
    /// A write fails (74), the secret of an existing cluster is missing (65), or as [`Self::with_shared_settings`].
    pub fn write_node_files(&self) -> Result<(), CliError> {
        let started_before = self.file.nodes.iter().any(|node| node.data_dir().exists());
        let secret = self.path.join("secret");
        if !secret.exists() {
            if started_before {
                let summary = format!("{} is missing", secret.display());
                return Err(CliError::new(Exit::BadInput, summary)
                    .because("the nodes of this cluster authenticate each other with it")
                    .advise("restore the file, or create a new cluster in another directory"));
            }
            write_private(&secret, random_hex(32)?.as_bytes())?;
        }
        let token = self.path.join("token");
        if !token.exists() {
            write_private(&token, self.file.token.as_bytes())?;
        }
        let root_key = self.path.join(ROOT_KEY);
        // A cluster that was created without a root key does not get one later.
        if !root_key.exists() && !started_before && !self.file.nodes.iter().any(|node| node.config.exists()) {
            write_private(&root_key, random_base64(32)?.as_bytes())?;
        }
        for node in &self.file.nodes {
            create_private_dir(&node.dir)?;
            if node.tls.is_some() && !has_certificate(node) {
                issue_certificate(&self.authority()?, node)?;
            }
            if !node.config.exists() {
                let mut text = self.node_toml(node);
                if node.joined {
                    text = self.with_shared_settings(node, parse_generated(&text))?.to_string();
                }
                write_private(&node.config, text.as_bytes())?;
            }
        }
        Ok(())
    }

    /// Writes a node's changed addresses to its configuration. All other settings are kept.
    pub fn rewrite_node_file(&self, node: &NodeEntry) -> Result<(), CliError> {
        let mut document = read_document(&node.config)?;
        let generated = parse_generated(&self.node_toml(node));
        for (key, address) in generated["listen"].as_table().into_iter().flatten() {
            // An optional listener that the operator has removed stays disabled.
            let is_enabled = document.get("listen").is_some_and(|listen| listen.get(key).is_some());
            if is_enabled || ["mqtt", "http", "peer"].contains(&key) {
                document["listen"][key] = address.clone();
            }
        }
        if let Some(members) = generated["cluster"].get("members") {
            document["cluster"]["members"] = members.clone();
        }
        write_private(&node.config, document.to_string().as_bytes())
    }

    /// Gives a new cluster an existing root key, which its node files then reference.
    pub fn write_root_key(&self, text: &str) -> Result<(), CliError> {
        create_private_dir(&self.path)?;
        write_private(&self.path.join(ROOT_KEY), text.as_bytes())
    }

    /// Allows the initial members to bootstrap the cluster once, but not again after losing their data. Must be called
    /// before their configuration files are written.
    pub fn allow_bootstrap_once(&self) -> Result<(), CliError> {
        for node in &self.file.nodes {
            create_private_dir(&node.dir)?;
            let text = "Allows this node to bootstrap its cluster once. The node deletes this file afterwards.\n";
            write_private(&node.dir.join(BOOTSTRAP_FILE), text.as_bytes())?;
        }
        Ok(())
    }

    /// The development CA of this directory, created on first use.
    pub fn authority(&self) -> Result<CaDirectory, CliError> {
        let dir = self.path.join("ca");
        if dir.exists() {
            CaDirectory::open(&dir)
        } else {
            CaDirectory::init(&dir, &self.file.cluster_id, DAY * ROOT_DAYS)
        }
    }

    /// HTTP addresses of the invited nodes on this machine. Other hosts are excluded, so that the operator token is not
    /// sent to them in plain text.
    pub fn invited(&self) -> Vec<(u64, SocketAddr)> {
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        let address = |entry: fs::DirEntry| -> Option<(u64, SocketAddr)> {
            let id = entry.file_name().to_str()?.strip_prefix(INVITED_PREFIX)?.parse().ok()?;
            let text = fs::read_to_string(entry.path().join("node.toml")).ok()?;
            let document: toml_edit::DocumentMut = text.parse().ok()?;
            Some((id, document.get("listen")?.get("http")?.as_str()?.parse().ok()?))
        };
        let mut invited: Vec<_> = entries.filter_map(address).collect();
        invited.retain(|(_, at)| at.ip().is_loopback() && at.port() != 0);
        invited.sort_unstable();
        invited
    }

    /// The nodes to contact, except `leaving`: first those in `cluster.json`, then the invited ones.
    pub fn reachable(&self, leaving: Option<u64>) -> Vec<NodeEntry> {
        let template = self.file.nodes.first();
        let invited = self.invited().into_iter().filter_map(|(id, http)| {
            let dir = self.path.join(format!("{INVITED_PREFIX}{id}"));
            let config = dir.join("node.toml");
            Some(NodeEntry {
                id,
                http,
                data: NodeFileSettings::read(&config).data_dir,
                config,
                dir,
                pid: None,
                pid_started: None,
                ..template?.clone()
            })
        });
        let all = self.file.nodes.iter().cloned().chain(invited);
        all.filter(|node| leaving.is_none_or(|id| !is_or_replaces(id, node.id)))
            .collect()
    }

    pub fn node(&self, id: u64) -> Result<&NodeEntry, CliError> {
        self.file
            .nodes
            .iter()
            .find(|node| is_or_replaces(id, node.id))
            .ok_or_else(|| {
                let known: Vec<String> = self.file.nodes.iter().map(|node| node.id.to_string()).collect();
                CliError::new(Exit::Usage, format!("there is no node {id} in {}", self.path.display()))
                    .advise(format!("choose one of {}", known.join(", ")))
            })
    }

    /// Records the process of a node; `None` if it is not running.
    pub fn record_process(&mut self, id: u64, process: Option<(u32, u64)>) -> Result<(), CliError> {
        for node in self.file.nodes.iter_mut().filter(|node| node.id == id) {
            node.pid = process.map(|(pid, _)| pid);
            node.pid_started = process.map(|(_, started)| started);
        }
        self.save()
    }

    /// The first port of node 1, even if that node was removed.
    pub fn base_port(&self) -> u16 {
        base_port(&self.file)
    }

    /// Plans a joining node without writing anything.
    pub fn plan_joining_node(&self, id: u64, zone: Option<&str>) -> Result<NodeEntry, CliError> {
        let number = u16::try_from(id).ok().filter(|number| {
            let last = u32::from(self.base_port()) + u32::from(PORTS_PER_NODE) * u32::from(*number);
            last <= u32::from(u16::MAX)
        });
        let Some(number) = number else {
            return Err(
                CliError::new(Exit::BadInput, format!("there are no ports for node {id}"))
                    .because(format!(
                        "its ports would start at {} + 10 x {}",
                        self.base_port(),
                        id - 1
                    ))
                    .advise(
                        "a local cluster cannot replace that many nodes; create a new one with a lower --base-port",
                    ),
            );
        };
        let mut new = entry(&self.path, self.base_port(), number, self.file.own_addresses);
        new.zone = zone.map_or(new.zone, str::to_owned);
        new.joined = true;
        new.tls = new.tls.filter(|_| self.file.ca.is_some());
        if self.file.nodes.iter().any(|node| node.postgres.is_some()) {
            new.postgres = self.free_postgres_address(&new);
        }
        Ok(new)
    }

    fn root_key_toml(&self) -> &'static str {
        if self.path.join(ROOT_KEY).exists() {
            "root_key_file = \"../root_key\"\n"
        } else {
            ""
        }
    }

    fn joining_toml(&self, node: &NodeEntry) -> String {
        let others = self.file.nodes.iter().filter(|other| other.id != node.id);
        let join: Vec<String> = others.map(|other| format!("\"{}\"", other.http)).collect();
        format!(
            "# Written by `holdfast cluster add`. You can edit this file; it is not overwritten.\n\
             # Every key is explained in deploy/config/node.toml.\n\n\
             [node]\nid = {}\ndata_dir = \"data\"\nzone = \"{}\"\n\n\
             [cluster]\nid = \"{}\"\nsecret_file = \"../secret\"\njoin = [{}]\n\n\
             {}\n{archive}\
             [security]\nmode = \"development\"\noperator_token_file = \"../token\"\n{root_key}\n\
             [devices]\nauto_register = true\n",
            node.id,
            node.zone,
            self.file.cluster_id,
            join.join(", "),
            listen_toml(node, self.file.peer_tls),
            archive = self.archive_toml(),
            root_key = self.root_key_toml(),
        )
    }

    fn node_toml(&self, node: &NodeEntry) -> String {
        if node.joined {
            return self.joining_toml(node);
        }
        let initial_members = self.file.nodes.iter().filter(|node| !node.joined);
        let members: Vec<String> = initial_members.map(member_toml).collect();
        format!(
            "# Written by `holdfast cluster up`. You can edit this file; it is not overwritten.\n\
             # Every key is explained in deploy/config/node.toml.\n\n\
             [node]\nid = {}\ndata_dir = \"data\"\nzone = \"{}\"\nworkers = {}\n\n\
             [cluster]\nid = \"{}\"\nsecret_file = \"../secret\"\nshards = {}\nreplication = {}\n{begin}\
             members = [\n{}\n]\n\n\
             {}\n{archive}\
             [security]\nmode = \"development\"\noperator_token_file = \"../token\"\n{root_key}\n\
             [devices]\nauto_register = true\n",
            node.id,
            node.zone,
            workers(self.file.nodes.len()),
            self.file.cluster_id,
            self.file.shards,
            self.file.replication,
            members.join("\n"),
            listen_toml(node, self.file.peer_tls),
            begin = bootstrap_toml(node),
            archive = self.archive_toml(),
            root_key = self.root_key_toml(),
        )
    }
}

fn base_port(file: &LocalClusterFile) -> u16 {
    let from = |node: &NodeEntry| {
        let before = u16::try_from(node.id.checked_sub(1)?)
            .ok()?
            .checked_mul(PORTS_PER_NODE)?;
        node.mqtt.port().checked_sub(before)
    };
    let now = || file.nodes.first().and_then(from).unwrap_or(DEFAULT_BASE_PORT);
    file.base_port.unwrap_or_else(now)
}

/// Whether `cluster init --production` wrote this directory.
pub fn is_production(path: &Path) -> bool {
    !path.join(FILE).exists()
        && !path.join("secret").exists()
        && path.join("token").is_file()
        && path.join("ca").is_dir()
}

fn is_a_copy(former: &Option<PreviousLocation>) -> bool {
    former.as_ref().is_some_and(|former| former.still_exists)
}

/// Whether the node has a certificate that does not expire soon.
fn has_certificate(node: &NodeEntry) -> bool {
    let file = node.dir.join(format!("{}.pem", stem(node)));
    let found = certificates(&file).unwrap_or_default();
    let is_current = |facts: CertificateInfo| facts.days_left(SystemTime::now()) > RENEW_DAYS;
    // Upstream renews the certificates that it has issued to an edge.
    found
        .first()
        .is_some_and(|der| edge_ca::is_from_edge_ca(der) || CertificateInfo::read(der).is_ok_and(is_current))
}

pub fn issue_certificate(authority: &CaDirectory, node: &NodeEntry) -> Result<(), CliError> {
    let subject = CertificateSubject::Node {
        id: node.id,
        names: &["localhost".to_owned()],
        addresses: &[Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into(), node.mqtt.ip()],
    };
    authority
        .issue(subject, DAY * NODE_DAYS, &node.dir, &stem(node))
        .map(|_| ())
}

/// File stem that `holdfast cert issue --node` uses, so that the command can renew these files.
pub fn stem(node: &NodeEntry) -> String {
    format!("node-{}", node.id)
}

/// The next `cluster up` renews a certificate with fewer days left.
const RENEW_DAYS: f64 = 30.0;

fn listen_toml(node: &NodeEntry, peer_tls: bool) -> String {
    let plain = format!(
        "[listen]\nmqtt = \"{}\"\nhttp = \"{}\"\npeer = \"{}\"\nws = \"{}\"\n",
        node.mqtt, node.http, node.peer, node.ws
    );
    let kafka = node.kafka.map(|address| format!("kafka = \"{address}\"\n"));
    let amqp = node.amqp.map(|address| format!("amqp = \"{address}\"\n"));
    let postgres = node.postgres.map(|address| format!("postgres = \"{address}\"\n"));
    let plain = plain + &kafka.unwrap_or_default() + &amqp.unwrap_or_default() + &postgres.unwrap_or_default();
    let Some(tls) = &node.tls else { return plain };
    let peers = if peer_tls {
        "peer_mode = \"require\"\npeer_ca_file = \"../ca/ca.pem\"\n"
    } else {
        ""
    };
    let amqps = amqps(node).map(|address| format!("amqps = \"{address}\"\n"));
    let amqps = amqps.unwrap_or_default();
    format!(
        "{plain}{amqps}mqtts = \"{}\"\nhttps = \"{}\"\nwss = \"{}\"\n\n[tls]\ncert_file = \"{stem}.pem\"\n\
         key_file = \"{stem}.key\"\n{peers}",
        tls.mqtts,
        tls.https,
        tls.wss,
        stem = stem(node)
    )
}

/// The AMQP over TLS address, one port above plain AMQP. Azure's SDKs require TLS.
pub fn amqps(node: &NodeEntry) -> Option<SocketAddr> {
    let plain = node.amqp.filter(|_| node.tls.is_some());
    plain.map(|at| SocketAddr::new(at.ip(), at.port() + 1))
}

/// Worker threads per node. Local nodes share one machine, and more threads than cores increase contention, shrink
/// batches and raise CPU per message.
fn workers(nodes: usize) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    (cores / nodes.max(1)).clamp(1, 256)
}

/// Uses the former name of `cluster.bootstrap_file`, which released versions can read too.
fn bootstrap_toml(node: &NodeEntry) -> String {
    if node.dir.join(BOOTSTRAP_FILE).exists() {
        format!("begin_file = \"{BOOTSTRAP_FILE}\"\n")
    } else {
        String::new()
    }
}

fn member_toml(node: &NodeEntry) -> String {
    format!(
        "  {{ id = {}, peer = \"{}\", mqtt = \"{}\", http = \"{}\", zone = \"{}\" }},",
        node.id, node.peer, node.mqtt, node.http, node.zone
    )
}

fn initial_member(path: &Path, plan: &LocalClusterPlan, number: u16) -> NodeEntry {
    let mut node = entry(path, plan.base_port, number, plan.own_addresses);
    if let Some(zones) = plan.zones {
        node.zone = format!("zone-{}", (number - 1) % zones.max(1) + 1);
    }
    node
}

fn entry(path: &Path, base_port: u16, number: u16, own_addresses: bool) -> NodeEntry {
    let port = base_port + PORTS_PER_NODE * (number - 1);
    // At most 254 addresses; a cluster reaches its other limits long before that.
    let host = if own_addresses {
        Ipv4Addr::new(127, 0, 1, (number % 255) as u8)
    } else {
        Ipv4Addr::LOCALHOST
    };
    let at = |offset: u16| SocketAddr::from((host, port + offset));
    let dir = path.join(format!("node-{number}"));
    NodeEntry {
        id: u64::from(number),
        pid: None,
        pid_started: None,
        mqtt: at(0),
        http: at(1),
        peer: at(2),
        ws: at(3),
        tls: Some(TlsEntry {
            mqtts: at(4),
            https: at(5),
            wss: at(6),
        }),
        kafka: Some(at(7)),
        amqp: Some(at(8)),
        postgres: None,
        zone: format!("zone-{number}"),
        config: dir.join("node.toml"),
        log: dir.join("node.log"),
        dir,
        joined: false,
        replaces: None,
        data: None,
    }
}

/// Replication factor: three, or one for fewer than three nodes. An even number of replicas tolerates no more failures
/// than one fewer.
pub fn replication(nodes: u16) -> u8 {
    if nodes >= 3 {
        3
    } else {
        1
    }
}

fn absolute(path: &Path) -> Result<PathBuf, CliError> {
    std::path::absolute(path).map_err(|e| CliError::disk(format!("cannot resolve {}", path.display()), &e))
}

fn read_file(path: &Path) -> Result<Option<LocalClusterFile>, CliError> {
    let file = path.join(FILE);
    let mut text = String::new();
    match File::open(&file) {
        Ok(opened) => opened.take(FILE_BYTES_MAX).read_to_string(&mut text),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => Err(error),
    }
    .map_err(|e| CliError::disk(format!("cannot read {}", file.display()), &e))?;
    let corrupt = |reason: String| {
        CliError::new(
            Exit::BadInput,
            format!("{} is not a valid cluster file", file.display()),
        )
        .because(reason)
        .advise("restore the file, or create a new cluster in another directory")
    };
    let read: LocalClusterFile = serde_json::from_str(&text).map_err(|error| corrupt(error.to_string()))?;
    if read.nodes.is_empty() {
        return Err(corrupt("it lists no nodes".to_owned()));
    }
    Ok(Some(read))
}

pub fn create_private_dir(path: &Path) -> Result<(), CliError> {
    match fs::DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        Err(error) => Err(CliError::disk(
            format!("failed to create the directory {}", path.display()),
            &error,
        )),
        Ok(()) => Ok(()),
    }
}

pub fn write_private(file: &Path, bytes: &[u8]) -> Result<(), CliError> {
    let mut new = file.as_os_str().to_owned();
    new.push(".new");
    replace(file, Path::new(&new), bytes)
}

/// Writes a temporary file, syncs it and renames it, so that readers see either the old or the new file.
fn replace(file: &Path, new: &Path, bytes: &[u8]) -> Result<(), CliError> {
    let write = || {
        let mut opened = fs::OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(new)?;
        opened.write_all(bytes)?;
        opened.sync_all()?;
        fs::rename(new, file)
    };
    write().map_err(|e| CliError::disk(format!("cannot write {}", file.display()), &e))
}

/// `bytes` random bytes as hexadecimal text.
pub fn random_hex(bytes: usize) -> Result<String, CliError> {
    random::hex(bytes).map_err(random_failure)
}

pub fn random_base64(bytes: usize) -> Result<String, CliError> {
    let bytes = random::bytes(bytes).map_err(random_failure)?;
    Ok(base64::engine::general_purpose::STANDARD.encode(bytes))
}

fn random_failure(error: RandomUnavailableError) -> CliError {
    CliError::new(Exit::Internal, error.to_string())
}
