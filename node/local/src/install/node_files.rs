//! Reads the `node-N` directories of a production cluster.
//!
//! Only the host validates a configuration, because it may name files that exist only there.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use cluster::NodeAddress;
use node_command::failure::{CliError, Exit};
use node_command::progress;
use toml_edit::{DocumentMut, Item};

use crate::production::read_text;

pub(super) struct NodeFiles {
    pub dir: PathBuf,
    pub config: String,
    pub location: ConfiguredHost,
}

/// Where a `node.toml` belongs.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ConfiguredHost {
    pub cluster: String,
    pub host: String,
    /// The node's HTTP API, from the host itself.
    pub local_url: String,
}

impl NodeFiles {
    /// Returns the newest directory of each of `hosts`, or of every host if `hosts` is empty.
    pub fn select(dir: &Path, hosts: &[String]) -> Result<Vec<Self>, CliError> {
        let entries = fs::read_dir(dir).map_err(|e| CliError::disk(format!("cannot read {}", dir.display()), &e))?;
        let numbered = |entry: fs::DirEntry| {
            let id = entry.file_name().to_str()?.strip_prefix("node-")?.parse().ok()?;
            Some((id, entry.path()))
        };
        let dirs: BTreeMap<u64, PathBuf> = entries.flatten().filter_map(numbered).collect();
        let mut nodes: Vec<Self> = Vec::new();
        for dir in dirs.into_values() {
            let node = Self::read(dir)?;
            nodes.retain(|older| !older.is_for(&node.location.host));
            nodes.push(node);
        }
        let unknown = hosts.iter().find(|host| !nodes.iter().any(|node| node.is_for(host)));
        if unknown.is_some() || nodes.is_empty() {
            let host = unknown.map_or("any host", String::as_str);
            return Err(
                CliError::new(Exit::BadInput, format!("{} has no files for {host}", dir.display()))
                    .advise("check the name; `holdfast cluster invite --node HOST` writes the files of a new host"),
            );
        }
        nodes.retain(|node| hosts.is_empty() || hosts.iter().any(|host| node.is_for(host)));
        Ok(nodes)
    }

    pub fn is_for(&self, host: &str) -> bool {
        self.location.host.eq_ignore_ascii_case(host)
    }

    /// Returns the files as a tar archive.
    pub fn archive(&self) -> Result<Vec<u8>, CliError> {
        let pack = || -> std::io::Result<Vec<u8>> {
            let mut archive = tar::Builder::new(Vec::new());
            for entry in fs::read_dir(&self.dir)? {
                let entry = entry?;
                if entry.path().is_file() {
                    archive.append_path_with_name(entry.path(), entry.file_name())?;
                } else {
                    progress::warn(&format!(
                        "note: {} is not a file and is not copied",
                        entry.path().display()
                    ));
                }
            }
            archive.into_inner()
        };
        pack().map_err(|error| CliError::disk(format!("cannot read {}", self.dir.display()), &error))
    }

    fn read(dir: PathBuf) -> Result<Self, CliError> {
        let file = dir.join("node.toml");
        let config = read_text(&file)?;
        let location = ConfiguredHost::parse(&config).ok_or_else(|| {
            CliError::new(
                Exit::BadInput,
                format!("cannot find the node's host in {}", file.display()),
            )
            .because("it needs cluster.id, listen.http, and cluster.advertised_host or an entry in cluster.members")
            .advise(format!(
                "`holdfast config check {}` shows the errors in the file",
                node_command::shell::quote(file.display())
            ))
        })?;
        Ok(Self { dir, config, location })
    }
}

impl ConfiguredHost {
    pub fn parse(config: &str) -> Option<Self> {
        let document: DocumentMut = config.parse().ok()?;
        let cluster = document.get("cluster")?;
        let as_member = || {
            let id = document.get("node")?.get("id")?.as_integer()?;
            let mut members = (0_usize..).map_while(|at| cluster.get("members")?.get(at));
            let member = members.find(|member| member.get("id").and_then(Item::as_integer) == Some(id))?;
            Some(member.get("peer")?.as_str()?.parse::<NodeAddress>().ok()?.host())
        };
        let advertised = cluster.get("advertised_host").or_else(|| cluster.get("announce"));
        let mut http: SocketAddr = document.get("listen")?.get("http")?.as_str()?.parse().ok()?;
        if http.ip().is_unspecified() {
            http.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        Some(Self {
            cluster: cluster.get("id")?.as_str()?.to_owned(),
            host: as_member().or_else(|| Some(advertised?.as_str()?.to_owned()))?,
            local_url: format!("http://{http}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_gets_its_newest_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        for (id, keys) in [
            (
                1,
                "members = [{ id = 2, peer = 'b:1' }, { id = 1, peer = '[fd00::1]:1' }]",
            ),
            (2, "[[cluster.members]]\nid = 2\npeer = 'b:1'"),
            (3, "advertised_host = 'c'"),
            (10, "announce = 'B'"),
        ] {
            let node = dir.path().join(format!("node-{id}"));
            fs::create_dir(&node).expect("created");
            let text = format!("\u{feff}node.id = {id}\r\nlisten.http = '0.0.0.0:80'\n[cluster]\nid = 'x'\n{keys}");
            fs::write(node.join("node.toml"), text).expect("written");
        }
        let all = NodeFiles::select(dir.path(), &[]).expect("selected");
        let hosts: Vec<&str> = all.iter().map(|node| node.location.host.as_str()).collect();
        assert_eq!(hosts, ["fd00::1", "c", "B"]);
        assert_eq!(all[0].location.local_url, "http://127.0.0.1:80");
        let one = NodeFiles::select(dir.path(), &["b".to_owned()]).expect("selected");
        assert!(one.len() == 1 && one[0].dir.ends_with("node-10"));
        assert!(NodeFiles::select(dir.path(), &["b".to_owned(), "d".to_owned()]).is_err());
    }
}
