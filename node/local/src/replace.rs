//! `cluster replace`: tells the cluster where to expect a host with an empty disk, prepares the files of a new
//! machine, and waits until the host has rejoined.

use std::fs;
use std::path::{Path, PathBuf};

use actors::id::{host_of, is_same_host};
use cluster::NodeAddress;
use node_api::client::ApiClient;
use node_api::cluster::ClusterView;
use node_api::membership::{RebalanceBody, ReplaceBody};
use node_command::failure::{CliError, Exit};
use toml_edit::{value, DocumentMut};

use crate::access::ClusterAccess;
use crate::ca::CaDirectory;
use crate::directory::{is_production, write_private};
use crate::environment::{self, bad_config};
use crate::host_credentials::HostCredentials;
use crate::invite_production::{self, move_listeners, NodeFilesTemplate};
use crate::node_settings::read_document;
use crate::production;
use crate::rebalance::{self, RebalanceOutcome};

/// A host that the cluster expects.
pub struct PendingReplacement {
    client: ApiClient,
    /// The host's next node id.
    pub node: u64,
    /// The files for the new machine.
    pub node_dir: Option<PathBuf>,
}

/// `host` is the new machine, whose files are in the production directory of `target`. Safe to repeat.
pub async fn begin(target: &ClusterAccess, id: u64, host: Option<&str>) -> Result<PendingReplacement, CliError> {
    let dir = &target.dir;
    let node_dir = dir.join(format!("node-{}", host_of(id)));
    let mut moved_to = None;
    if let Some(host) = host {
        production::validate_hosts(&[host.to_owned()])?;
        if !is_production(dir) || !node_dir.is_dir() {
            let message = format!("{} contains no production files of node {id}", dir.display());
            return Err(CliError::new(Exit::BadInput, message)
                .advise("pass the directory that `holdfast cluster init --production` wrote with --dir"));
        }
        let config = environment::load_generated(&node_dir.join("node.toml")).map_err(bad_config)?;
        let former = config
            .advertised_address(config.listen.peer, |member| &member.peer)
            .host();
        moved_to = Some(host).filter(|host| !host.eq_ignore_ascii_case(&former));
    }
    let client = invite_production::client_of(target)?;
    if host.is_some() {
        let credentials = HostCredentials::read(&node_dir)?;
        credentials.check_secrets(target).await?;
        credentials.renew_certificates(&dir.join("ca"))?;
    }
    let body = ReplaceBody {
        host: host.map(str::to_owned),
    };
    let node = client.replace_node(id, &body).await?.body.replaced_by;
    if let Some(host) = moved_to {
        move_files(dir, &node_dir, (host_of(id), host))?;
    }
    if host.is_some() {
        crate::cluster_policy::adopt(&client, &node_dir.join("node.toml")).await?;
    }
    Ok(PendingReplacement {
        client,
        node,
        node_dir: host.map(|_| node_dir),
    })
}

impl PendingReplacement {
    /// Waits until the new node holds its replicas. Returns `false` if the user interrupts the wait.
    pub async fn finish(&self) -> Result<bool, CliError> {
        let has_rejoined = |view: &ClusterView| {
            let on_host: Vec<_> = view
                .nodes
                .iter()
                .filter(|node| is_same_host(node.id, self.node))
                .collect();
            matches!(on_host[..], [only] if only.state == "up")
        };
        let RebalanceOutcome::Settled(view) = rebalance::follow(&self.client, has_rejoined).await? else {
            return Ok(false);
        };
        if view.current_node(self.node).is_none() {
            let message = format!("node {} has not joined", self.node);
            return Err(CliError::new(Exit::Unavailable, message)
                .because("the host has started with another data directory")
                .advise("see `holdfast status`"));
        }
        if view.shards.iter().any(|shard| shard.voters.contains(&self.node)) {
            return Ok(true);
        }
        // A removed node has left no replicas to take over.
        rebalance::start(&self.client, &RebalanceBody::default()).await?;
        let outcome = rebalance::follow(&self.client, |_| true).await?;
        Ok(matches!(outcome, RebalanceOutcome::Settled(_)))
    }
}

/// Issues a certificate for the new address, and writes that address into the files of all nodes.
fn move_files(dir: &Path, node_dir: &Path, (id, host): (u64, &str)) -> Result<(), CliError> {
    let names = NodeFilesTemplate::find(dir)?.shared_names();
    production::issue_node_certificate(&CaDirectory::open(&dir.join("ca"))?, (id, host), &names, node_dir)?;
    let own = node_dir.join("node.toml");
    let entries = fs::read_dir(dir).map_err(|e| CliError::disk(format!("cannot read {}", dir.display()), &e))?;
    let files = entries.flatten().map(|entry| entry.path().join("node.toml"));
    for file in files.filter(|file| *file != own && file.is_file()) {
        let mut document = read_document(&file)?;
        if move_member(&mut document, id, host).is_some() {
            write_private(&file, document.to_string().as_bytes())?;
        }
    }
    // Last, because it shows a repeated command that the files are complete.
    let mut document = read_document(&own)?;
    if move_member(&mut document, id, host).is_none() {
        let has_former_key = document["cluster"].get("announce").is_some();
        document["cluster"][if has_former_key { "announce" } else { "advertised_host" }] = value(host);
    }
    move_listeners(&mut document, host);
    write_private(&own, document.to_string().as_bytes())
}

/// Returns `None` if `cluster.members` does not list the node.
fn move_member(document: &mut DocumentMut, id: u64, host: &str) -> Option<()> {
    let (members, id) = (document.get("cluster")?.get("members")?, i64::try_from(id).ok()?);
    let at = (0_usize..)
        .map_while(|at| members.get(at)?.get("id")?.as_integer())
        .position(|listed| listed == id)?;
    for key in ["peer", "mqtt", "http"] {
        let item = &mut document["cluster"]["members"][at][key];
        let port = item.as_str()?.parse::<NodeAddress>().ok()?.port();
        *item = value(NodeAddress::new(host, port).to_string());
    }
    Some(())
}
