//! The archive and the PostgreSQL listeners of a local cluster.
//!
//! Only clusters that `dev` and `cluster up` create get them. Restored clusters must not write to an archive, and the
//! files of existing clusters must stay readable for the versions that created them.

use std::net::{SocketAddr, TcpListener};

use actors::wire::duration;
use node_archive::WorkerProgram;
use node_command::failure::{CliError, Exit};
use node_command::progress;
use toml_edit::DocumentMut;

use crate::directory::{ClusterDirectory, NodeEntry, NODES_MAX, PORTS_PER_NODE};

/// A node's ten ports are all assigned, so each block of ten maps to one port from here on: 18830 to 5883.
const POSTGRES_PORT_BASE: u16 = 4000;
/// Used if that port is taken.
const SPARE_PORTS: std::ops::Range<u16> = 2000..POSTGRES_PORT_BASE;

impl ClusterDirectory {
    /// Adds PostgreSQL listeners to a planned cluster, and an archive if it is wanted and can be written.
    #[must_use]
    pub fn with_sql(mut self, wants_archive: bool) -> Self {
        for index in 0..self.file.nodes.len() {
            self.file.nodes[index].postgres = self.free_postgres_address(&self.file.nodes[index]);
        }
        self.file.archive = wants_archive && !are_feeds_disabled();
        let worker = WorkerProgram::new(std::env::var_os("HOLDFAST_WORKER_PATH").map(Into::into));
        if self.file.archive && worker.path().is_err() {
            // The feeds would grow without limit, waiting for the archive.
            self.file.archive = false;
            progress::warn(
                "note: holdfast-worker is not installed, so this cluster has no archive and no SQL; to add \
                 them, install it and set archive.url = \"../archive\" in each node.toml",
            );
        }
        self
    }

    /// Checks `--no-archive` for an existing cluster.
    pub fn ensure_no_archive(&self) -> Result<(), CliError> {
        if self.archive_toml().is_empty() {
            return Ok(());
        }
        let summary = format!("the cluster in {} has an archive", self.path.display());
        Err(CliError::new(Exit::BadInput, summary)
            .because("--no-archive applies only to a new cluster")
            .advise("omit it, or remove the [archive] section from each node.toml"))
    }

    /// `None` if no port is free.
    pub fn free_postgres_address(&self, node: &NodeEntry) -> Option<SocketAddr> {
        let block = node.mqtt.port() / PORTS_PER_NODE;
        let spares = SPARE_PORTS.cycle().skip(block.into()).take(SPARE_PORTS.len());
        let reserved = self.base_port()..self.base_port().saturating_add(NODES_MAX * PORTS_PER_NODE);
        let ports = std::iter::once(POSTGRES_PORT_BASE + block).chain(spares);
        ports
            .filter(|port| !reserved.contains(port))
            .map(|port| SocketAddr::new(node.peer.ip(), port))
            .filter(|address| self.file.nodes.iter().all(|other| other.postgres != Some(*address)))
            .find(|address| TcpListener::bind(address).is_ok())
    }

    /// The `[archive]` section of a new node file. All nodes need the same one, so an existing file takes precedence.
    pub fn archive_toml(&self) -> String {
        let read = |node: &NodeEntry| node_config::read_text(&node.config).ok()?.parse::<DocumentMut>().ok();
        match self.file.nodes.iter().find_map(read) {
            Some(mut existing) => {
                let section = existing.remove("archive").and_then(|item| item.into_table().ok());
                section.map(|keys| format!("[archive]\n{keys}\n")).unwrap_or_default()
            }
            None if self.file.archive => "[archive]\nurl = \"../archive\"\n\n".to_owned(),
            None => String::new(),
        }
    }
}

fn are_feeds_disabled() -> bool {
    let names = ["HOLDFAST_FEED_RETENTION", "HOLDFAST_FEED_KEEP"];
    let mut values = names.into_iter().filter_map(|name| std::env::var(name).ok());
    values.any(|text| duration::parse(text.trim().trim_matches('"')).is_ok_and(|retention| retention.is_zero()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;
    use crate::directory::LocalClusterPlan;
    use crate::environment::load_generated;

    fn plan(path: &Path, base_port: u16) -> ClusterDirectory {
        let plan = LocalClusterPlan::new(base_port).with_nodes(3).with_shards(4);
        ClusterDirectory::plan_new(path, plan).expect("a plan")
    }

    #[test]
    fn clusters_on_adjacent_ports_share_no_address() {
        let clusters = [4440, 16500, 16530].map(|base| plan(Path::new("/x"), base).with_sql(false));
        let nodes = clusters.iter().flat_map(|cluster| &cluster.file.nodes);
        let addresses: BTreeSet<_> = nodes
            .flat_map(NodeEntry::addresses)
            .map(|(_, address)| address)
            .collect();
        assert_eq!(addresses.len(), 9 * 10);
    }

    #[test]
    fn new_and_rewritten_node_files_keep_an_edited_archive() {
        let temp = tempfile::tempdir().expect("a directory");
        let mut directory = plan(temp.path(), 16600).with_sql(false);
        directory.file.archive = true;
        directory.write_node_files().expect("written");
        let first = &directory.file.nodes[0].config;
        let edited = std::fs::read_to_string(first)
            .expect("read")
            .replace("../archive", "../moved");
        std::fs::write(first, edited).expect("written");
        directory.rewrite_node_file(&directory.file.nodes[0]).expect("written");
        let added = directory.plan_joining_node(4, None).expect("planned");
        directory.file.nodes.push(added.clone());
        directory.write_node_files().expect("written");
        let config = load_generated(&added.config).expect("valid");
        let expected = temp.path().canonicalize().expect("resolved").join("moved");
        assert_eq!(config.archive.url.expect("set").to_string(), expected.to_string_lossy());
        assert!(config.listen.postgres.is_some() && directory.ensure_no_archive().is_err());
    }

    /// Restores and `cluster init` use the plan as it is.
    #[test]
    fn a_plain_plan_writes_no_keys_that_released_versions_reject() {
        let temp = tempfile::tempdir().expect("a directory");
        let mut directory = plan(temp.path(), 16700);
        directory
            .file
            .nodes
            .push(directory.plan_joining_node(4, None).expect("planned"));
        directory.write_node_files().expect("written");
        for node in &directory.file.nodes {
            let text = std::fs::read_to_string(&node.config).expect("read");
            assert!(!text.contains("archive") && !text.contains("postgres"), "{text}");
        }
    }
}
