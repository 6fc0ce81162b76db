//! Reconciles `cluster.json` with the actual state: the directory may have been moved or copied, and the node files
//! edited. The node files take precedence, because the nodes read them.
//!
//! A copy is a separate cluster. No command on it may affect the processes or data of the original.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use toml_edit::Document;

use crate::directory::{LocalClusterFile, NodeEntry, TlsEntry};

/// The location of a cluster directory when its `cluster.json` was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreviousLocation {
    pub path: PathBuf,
    /// A cluster still exists there, so this directory is a copy.
    pub still_exists: bool,
}

/// Rewrites the paths in `file` for the current location. Returns the previous location if it differs.
///
/// A `cluster.json` with no node directory next to it only refers to a cluster elsewhere and is left unchanged.
pub fn relocate(path: &Path, file: &mut LocalClusterFile) -> Option<PreviousLocation> {
    let previous = file.nodes.iter().find_map(|node| node.dir.parent())?.to_owned();
    let same = |a: &Path, b: &Path| a == b || a.canonicalize().is_ok_and(|a| b.canonicalize().is_ok_and(|b| a == b));
    let relocated = |old: &Path| old.strip_prefix(&previous).map(|rest| path.join(rest)).ok();
    let is_here = |node: &NodeEntry| relocated(&node.dir).is_some_and(|dir| dir.is_dir());
    if same(&previous, path) || !file.nodes.iter().any(is_here) {
        return None;
    }
    for node in &mut file.nodes {
        for old in [&mut node.dir, &mut node.config, &mut node.log] {
            *old = relocated(old).unwrap_or_else(|| old.clone());
        }
        // These pids belong to the original. A node running here is found through its data lock.
        (node.pid, node.pid_started) = (None, None);
    }
    file.ca = file.ca.take().map(|old| relocated(&old).unwrap_or(old));
    let still_exists = previous.join(crate::directory::FILE).exists();
    Some(PreviousLocation {
        path: previous,
        still_exists,
    })
}

/// The settings that commands need from a node's configuration file. Other keys are not validated; the node reports
/// errors in them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct NodeFileSettings {
    pub data_dir: Option<PathBuf>,
    pub token: Option<String>,
    listen: [Option<SocketAddr>; 10],
}

const LISTEN: [&str; 10] = [
    "mqtt", "http", "peer", "ws", "mqtts", "https", "wss", "kafka", "amqp", "postgres",
];

impl NodeFileSettings {
    pub fn read(config: &Path) -> Self {
        let text = fs::read_to_string(config).unwrap_or_default();
        let Ok(document) = Document::parse(text) else {
            return Self::default();
        };
        let value = |section: &str, key: &str| document.get(section)?.get(key)?.as_str();
        let dir = config.parent().unwrap_or(Path::new("."));
        let token_file = value("security", "operator_token_file").map(|file| dir.join(file));
        let token = token_file.and_then(|file| fs::read_to_string(file).ok());
        let token = token.or_else(|| value("security", "operator_token").map(str::to_owned));
        Self {
            data_dir: value("node", "data_dir").map(|data| normalize(&dir.join(data))),
            token: token
                .map(|token| token.trim().to_owned())
                .filter(|token| !token.is_empty()),
            listen: LISTEN.map(|key| value("listen", key)?.parse().ok().map(connect_address)),
        }
    }

    /// Overrides the addresses recorded in `cluster.json` with the configured ones.
    pub fn apply_addresses(&self, node: &mut NodeEntry) {
        let [mqtt, http, peer, ws, mqtts, https, wss, kafka, amqp, postgres] = self.listen;
        node.mqtt = mqtt.unwrap_or(node.mqtt);
        node.http = http.unwrap_or(node.http);
        node.peer = peer.unwrap_or(node.peer);
        node.ws = ws.unwrap_or(node.ws);
        node.kafka = kafka.or(node.kafka);
        node.amqp = amqp.or(node.amqp);
        node.postgres = postgres.or(node.postgres);
        node.tls = node.tls.map(|tls| TlsEntry {
            mqtts: mqtts.unwrap_or(tls.mqtts),
            https: https.unwrap_or(tls.https),
            wss: wss.unwrap_or(tls.wss),
        });
    }
}

/// Maps a wildcard listen address to loopback.
fn connect_address(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, address.port())
}

/// Removes `.` and `..` without accessing the file system, so that nonexistent paths can be compared.
fn normalize(path: &Path) -> PathBuf {
    use std::path::Component;
    let mut clean = PathBuf::new();
    for part in path.components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir => drop(clean.pop()),
            part => clean.push(part),
        }
    }
    clean
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::{ClusterDirectory, LocalClusterPlan};

    fn create_cluster(path: &Path) -> ClusterDirectory {
        let plan = LocalClusterPlan::new(18_830).with_nodes(2);
        let directory = ClusterDirectory::plan_new(path, plan).expect("a plan");
        fs::create_dir(path).expect("created");
        directory.save().expect("saved");
        directory.write_node_files().expect("written");
        directory
    }

    fn copy(from: &Path, to: &Path) {
        let status = std::process::Command::new("cp").arg("-a").args([from, to]).status();
        assert!(status.expect("cp runs").success());
    }

    #[test]
    fn copy_uses_own_paths_and_drops_original_pids() {
        let dir = tempfile::tempdir().expect("temp dir");
        let (original, copied) = (dir.path().join("c"), dir.path().join("copy"));
        let mut directory = create_cluster(&original);
        let me = crate::process::find_by_pid(std::process::id()).expect("this process");
        directory.record_process(1, Some((me.pid, me.started))).expect("saved");
        copy(&original, &copied);
        let opened = ClusterDirectory::open(&copied).expect("a cluster");
        assert_eq!(
            opened.previous_location,
            Some(PreviousLocation {
                path: original.clone(),
                still_exists: true
            })
        );
        let json = serde_json::to_string(&opened.file).expect("JSON");
        assert!(!json.contains(original.join("").to_str().expect("text")), "{json}");
        assert!(opened
            .file
            .nodes
            .iter()
            .all(|node| crate::process::running(node).is_none()));
        assert!(
            crate::process::running(&ClusterDirectory::open(&original).expect("a cluster").file.nodes[0]).is_some()
        );
        fs::remove_dir_all(&original).expect("removed");
        assert_eq!(
            ClusterDirectory::open(&copied)
                .expect("a cluster")
                .previous_location
                .map(|former| former.still_exists),
            Some(false)
        );
        opened.save().expect("saved");
        assert_eq!(
            ClusterDirectory::open(&copied).expect("a cluster").previous_location,
            None
        );
    }

    /// A symlink is the same directory, and a lone `cluster.json` refers to a cluster elsewhere.
    #[test]
    fn symlink_or_lone_file_is_not_a_copy() {
        let dir = tempfile::tempdir().expect("temp dir");
        let original = dir.path().join("c");
        create_cluster(&original);
        let nodes = ClusterDirectory::open(&original).expect("a cluster").file.nodes;
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&original, &link).expect("linked");
        let alone = dir.path().join("alone");
        fs::create_dir(&alone).expect("created");
        fs::copy(original.join("cluster.json"), alone.join("cluster.json")).expect("copied");
        for path in [&link, &alone] {
            let opened = ClusterDirectory::open(path).expect("a cluster");
            assert_eq!(opened.previous_location, None);
            assert_eq!(opened.file.nodes, nodes);
        }
    }

    #[test]
    fn node_file_overrides_cluster_json() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("c");
        let node = create_cluster(&path).file.nodes[0].clone();
        let text = fs::read_to_string(&node.config).expect("read");
        let text = text.replace("data_dir = \"data\"", "data_dir = \"../elsewhere/./data\"");
        let text = text.replace("http = \"127.0.0.1:18831\"\npeer", "http = \"0.0.0.0:9999\"\npeer");
        fs::write(&node.config, text).expect("written");
        let opened = ClusterDirectory::open(&path).expect("a cluster").file.nodes[0].clone();
        assert_eq!(opened.data_dir(), path.join("elsewhere/data"));
        assert_eq!(opened.http, "127.0.0.1:9999".parse().expect("an address"));
        assert_eq!(opened.mqtt, node.mqtt);
    }

    /// Otherwise commands on the copy would affect the original.
    #[test]
    fn copy_cannot_use_external_data() {
        let dir = tempfile::tempdir().expect("temp dir");
        let (original, copied, disk) = (dir.path().join("c"), dir.path().join("copy"), dir.path().join("disk"));
        let node = create_cluster(&original).file.nodes[0].clone();
        let text = fs::read_to_string(&node.config).expect("read");
        let named = format!("data_dir = \"{}\"", disk.display());
        fs::write(&node.config, text.replace("data_dir = \"data\"", &named)).expect("written");
        fs::create_dir(&disk).expect("created");
        let _lock = node_base::lock::acquire(&disk).expect("free");
        copy(&original, &copied);
        let of = |path: &Path| ClusterDirectory::open(path).expect("a cluster");
        assert!(crate::process::running(&of(&original).file.nodes[0]).is_some());
        let opened = of(&copied);
        assert!(crate::process::running(&opened.file.nodes[0]).is_none());
        let error = opened.ensure_own_data().expect_err("refused");
        assert!(error.to_string().contains(disk.to_str().expect("text")), "{error}");
        // After a move, the data belongs to the new location.
        fs::remove_dir_all(&original).expect("removed");
        of(&copied).ensure_own_data().expect("the data is no longer shared");
        assert!(crate::process::running(&of(&copied).file.nodes[0]).is_some());
    }

    /// The token file is authoritative; the token in `cluster.json` may have leaked.
    #[test]
    fn replaced_token_is_not_restored() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("c");
        let leaked = create_cluster(&path).file.token;
        fs::write(path.join("token"), "a new one, and longer than that\n").expect("written");
        let mut opened = ClusterDirectory::open(&path).expect("a cluster");
        assert_eq!(opened.file.token, "a new one, and longer than that");
        assert_eq!(opened.previous_token.as_deref(), Some(&*leaked));
        // Until the nodes reload, clients still need the old token.
        opened.save().expect("saved");
        opened.write_node_files().expect("written");
        let is_recorded = || {
            fs::read_to_string(path.join("cluster.json"))
                .expect("read")
                .contains(&leaked)
        };
        assert!(is_recorded());
        assert!(!fs::read_to_string(path.join("token")).expect("read").contains(&leaked));
        opened.previous_token = None;
        opened.save().expect("saved");
        assert!(!is_recorded());
    }
}
