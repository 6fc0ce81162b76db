//! What `cluster.json` remembers against what is so: the directory may have been moved or copied since, and
//! its nodes' own files edited. A node goes by its file, so that one is right.
//!
//! A copy is a cluster of its own. Nothing that is done with it may reach the processes or the data of the
//! one that it was made from.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use toml_edit::Document;

use super::directory::{LocalClusterFile, NodeEntry, TlsEntry};

/// Where a directory lay when its `cluster.json` was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreviousLocation {
    pub path: PathBuf,
    /// There is still a cluster: this one is a copy.
    pub still_exists: bool,
}

/// Puts the paths in `file` right. Returns where it lay before, if elsewhere.
///
/// A `cluster.json` without any of its nodes' directories beside it only tells of a cluster that lies
/// somewhere else: it stays as it is.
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
        // Of the processes there; one that works here holds a lock.
        (node.pid, node.pid_started) = (None, None);
    }
    file.ca = file.ca.take().map(|old| relocated(&old).unwrap_or(old));
    let still_exists = previous.join(super::directory::FILE).exists();
    Some(PreviousLocation {
        path: previous,
        still_exists,
    })
}

/// What a node's own file says, as far as commands go by it. Read for these keys alone: what else is wrong
/// with a file is told by the node.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct NodeFileSettings {
    pub data_dir: Option<PathBuf>,
    pub token: Option<String>,
    listen: [Option<SocketAddr>; 9],
}

const LISTEN: [&str; 9] = ["mqtt", "http", "peer", "ws", "mqtts", "https", "wss", "kafka", "amqp"];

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

    /// Its addresses, in place of those that are remembered.
    pub fn apply_addresses(&self, node: &mut NodeEntry) {
        let [mqtt, http, peer, ws, mqtts, https, wss, kafka, amqp] = self.listen;
        node.mqtt = mqtt.unwrap_or(node.mqtt);
        node.http = http.unwrap_or(node.http);
        node.peer = peer.unwrap_or(node.peer);
        node.ws = ws.unwrap_or(node.ws);
        node.kafka = kafka.or(node.kafka);
        node.amqp = amqp.or(node.amqp);
        node.tls = node.tls.map(|tls| TlsEntry {
            mqtts: mqtts.unwrap_or(tls.mqtts),
            https: https.unwrap_or(tls.https),
            wss: wss.unwrap_or(tls.wss),
        });
    }
}

/// One that listens on all addresses of this machine is dialled at its own.
fn connect_address(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, address.port())
}

/// Without `.` and `..`, so that paths can be compared that need not exist.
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
    use super::super::directory::{ClusterDirectory, LocalClusterPlan};
    use super::*;

    fn create_cluster(path: &Path) -> ClusterDirectory {
        let plan = LocalClusterPlan {
            nodes: 2,
            base_port: 18_830,
            shards: 1,
            own_addresses: false,
            zones: None,
        };
        let directory = ClusterDirectory::plan_new(path, plan).expect("a plan");
        fs::create_dir(path).expect("made");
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
        let me = super::super::find_by_pid(std::process::id()).expect("this process");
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
            .all(|node| super::super::running(node).is_none()));
        assert!(super::super::running(&ClusterDirectory::open(&original).expect("a cluster").file.nodes[0]).is_some());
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

    /// By a link it is the same directory, and a file alone tells of one that lies elsewhere.
    #[test]
    fn symlink_or_lone_file_is_not_a_copy() {
        let dir = tempfile::tempdir().expect("temp dir");
        let original = dir.path().join("c");
        create_cluster(&original);
        let nodes = ClusterDirectory::open(&original).expect("a cluster").file.nodes;
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&original, &link).expect("linked");
        let alone = dir.path().join("alone");
        fs::create_dir(&alone).expect("made");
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

    /// Or what is done with the copy would be done to the original.
    #[test]
    fn copy_cannot_use_external_data() {
        let dir = tempfile::tempdir().expect("temp dir");
        let (original, copied, disk) = (dir.path().join("c"), dir.path().join("copy"), dir.path().join("disk"));
        let node = create_cluster(&original).file.nodes[0].clone();
        let text = fs::read_to_string(&node.config).expect("read");
        let named = format!("data_dir = \"{}\"", disk.display());
        fs::write(&node.config, text.replace("data_dir = \"data\"", &named)).expect("written");
        fs::create_dir(&disk).expect("made");
        let _lock = node_base::lock::acquire(&disk).expect("free");
        copy(&original, &copied);
        let of = |path: &Path| ClusterDirectory::open(path).expect("a cluster");
        assert!(super::super::running(&of(&original).file.nodes[0]).is_some());
        let opened = of(&copied);
        assert!(super::super::running(&opened.file.nodes[0]).is_none());
        let error = opened.ensure_own_data().expect_err("refused");
        assert!(error.to_string().contains(disk.to_str().expect("text")), "{error}");
        // Moved, it takes its data along.
        fs::remove_dir_all(&original).expect("removed");
        of(&copied).ensure_own_data().expect("its own");
        assert!(super::super::running(&of(&copied).file.nodes[0]).is_some());
    }

    /// The file is what the nodes read; what `cluster.json` remembers may have leaked.
    #[test]
    fn replaced_token_is_not_restored() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("c");
        let leaked = create_cluster(&path).file.token;
        fs::write(path.join("token"), "a new one, and longer than that\n").expect("written");
        let mut opened = ClusterDirectory::open(&path).expect("a cluster");
        assert_eq!(opened.file.token, "a new one, and longer than that");
        assert_eq!(opened.previous_token.as_deref(), Some(&*leaked));
        // Until the nodes have read theirs, others need the one that still holds.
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
