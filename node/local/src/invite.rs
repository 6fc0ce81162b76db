//! `cluster invite`: writes a self-contained directory with which a new node can join from any host. Nothing is
//! started, and `cluster.json` is unchanged.

use std::time::Duration;

use node_api::client::{ApiClient, ApiResponse};
use node_api::membership::{JoinTokenBody, JoinTokenView};
use node_command::failure::{CliError, Exit};
use node_config::SeedNode;

use crate::add::any_node;
use crate::directory::{
    create_private_dir, issue_certificate, write_private, ClusterDirectory, NodeEntry, INVITED_PREFIX,
};
use crate::node_settings::{self, configure_invited};
use crate::rebalance;

/// Validity of the join token.
pub const TOKEN_TTL: Duration = Duration::from_secs(3_600);

/// Returns the new node and the time at which its join token expires.
pub async fn invite(directory: &ClusterDirectory) -> Result<(NodeEntry, String), CliError> {
    let client = any_node(directory)?;
    // Create the token first: a node that can create it also knows the next node id.
    let token = create_token(&client, TOKEN_TTL).await?.body;
    let invited = invite_next(directory, &client, token.token.as_deref().unwrap_or_default()).await;
    if invited.is_err() {
        // Revoke the unused token.
        let _ = client.revoke_join_token(&token.id).await;
    }
    Ok((invited?, token.expires_at))
}

async fn invite_next(directory: &ClusterDirectory, client: &ApiClient, token: &str) -> Result<NodeEntry, CliError> {
    let view = rebalance::fetch_view(client).await?;
    if view.next_node == 0 {
        let summary = "the cluster is still starting";
        return Err(CliError::new(Exit::Unavailable, summary).advise("try again in a moment"));
    }
    let node = plan_invited_node(directory, view.next_node)?;
    let join: Vec<SeedNode> = view.nodes.iter().filter_map(|known| known.http.parse().ok()).collect();
    prepare(directory, &node, &join, token)?;
    crate::cluster_policy::adopt(client, &node.config).await?;
    Ok(node)
}

/// Plans the invited node, separately from the nodes that `cluster up` starts.
fn plan_invited_node(directory: &ClusterDirectory, id: u64) -> Result<NodeEntry, CliError> {
    let dir = directory.path.join(format!("{INVITED_PREFIX}{id}"));
    let config = dir.join("node.toml");
    if config.exists() {
        let summary = format!("node {id} is invited and has not joined");
        return Err(CliError::new(Exit::BadInput, summary)
            .because("until it joins, the next node would get the same id")
            .advise(format!(
                "start it first, or remove {} to invite it again",
                dir.display()
            )));
    }
    Ok(NodeEntry {
        config,
        dir,
        ..directory.plan_joining_node(id, None)?
    })
}

fn prepare(directory: &ClusterDirectory, node: &NodeEntry, join: &[SeedNode], token: &str) -> Result<(), CliError> {
    create_private_dir(&node.dir)?;
    write_private(&node.dir.join(node_settings::TOKEN_FILE), token.as_bytes())?;
    if node.tls.is_some() {
        issue_certificate(&directory.authority()?, node)?;
    }
    configure_invited(directory, node, join)
}

pub async fn create_token(client: &ApiClient, lifetime: Duration) -> Result<ApiResponse<JoinTokenView>, CliError> {
    let ttl_secs = Some(lifetime.as_secs());
    Ok(client.create_join_token(&JoinTokenBody { ttl_secs }).await?)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::directory::LocalClusterPlan;

    /// Creates a cluster as `cluster init` does, with `changes` applied to the first node's file.
    fn init_cluster(temp: &Path, changes: &[(&str, &str)]) -> ClusterDirectory {
        let plan = LocalClusterPlan::new(20_000).with_shards(4);
        let directory = ClusterDirectory::plan_new(&temp.join("c"), plan).expect("a valid plan");
        create_private_dir(&directory.path).expect("created");
        directory.allow_bootstrap_once().expect("written");
        directory.write_node_files().expect("written");
        change(&directory.file.nodes[0].config, changes);
        directory
    }

    fn change(file: &Path, changes: &[(&str, &str)]) {
        let mut text = fs::read_to_string(file).expect("read");
        for (from, to) in changes {
            assert!(text.contains(from), "{from:?} is missing in: {text}");
            text = text.replace(from, to);
        }
        fs::write(file, text).expect("written");
        node_config::load(file).expect("a file that a node accepts");
    }

    fn invited(directory: &ClusterDirectory) -> NodeEntry {
        let node = plan_invited_node(directory, 2).expect("there are ports");
        let join: [SeedNode; 1] = ["127.0.0.1:20001".parse().expect("an address")];
        prepare(directory, &node, &join, "hfj-1-2-0123456789abcdef").expect("prepared");
        node
    }

    #[test]
    fn invited_directory_is_self_contained() {
        let temp = tempfile::tempdir().expect("a directory");
        let directory = init_cluster(temp.path(), &[("data_dir = \"data\"", "data_dir = \"/first\"")]);
        let first = &directory.file.nodes[0];
        write_private(&first.dir.join("pager.token"), b"Bearer 1").expect("written");
        let pager = "[destinations.pager]\nurl = \"https://pager.example\"\n\
                     header_files = { Authorization = \"pager.token\" }\n[devices]";
        change(&first.config, &[("[devices]", pager)]);
        let node = invited(&directory);
        let elsewhere = temp.path().join("elsewhere");
        fs::rename(&node.dir, &elsewhere).expect("moved");
        fs::remove_dir_all(&directory.path).expect("removed");
        let config = node_config::load(&elsewhere.join("node.toml")).expect("a file that a node accepts");
        assert_eq!((config.node.id, config.node.zone.as_str()), (Some(2), "zone-2"));
        assert_eq!((config.listen.mqtt, config.listen.peer), (node.mqtt, node.peer));
        assert_eq!(config.node.data_dir, elsewhere.join("data"));
        assert_eq!(config.cluster.join, ["127.0.0.1:20001".parse().expect("an address")]);
        assert!(config.tls.peers.is_some(), "it can authenticate to its peers");
        assert!(config.security.keyring.is_some(), "it can decrypt device keys");
    }

    #[test]
    fn a_node_that_has_not_joined_is_not_invited_again() {
        let temp = tempfile::tempdir().expect("a directory");
        let directory = init_cluster(temp.path(), &[]);
        let node = invited(&directory);
        let error = plan_invited_node(&directory, node.id).expect_err("its files would be overwritten");
        assert_eq!(error.exit, Exit::BadInput);
        fs::remove_dir_all(&node.dir).expect("removed");
        invited(&directory);
    }

    /// Applies the changes that docs/operate/scaling.md describes for nodes on different machines.
    #[test]
    fn documented_two_machine_setup_is_valid() {
        let temp = tempfile::tempdir().expect("a directory");
        let reachable = [
            ("127.0.0.1:20002", "10.0.0.1:20002"),
            ("https = \"127.0.0.1:20005\"", "https = \"10.0.0.1:20005\""),
            ("[listen]\n", "[listen]\nremote = \"tls\"\n"),
        ];
        let node = invited(&init_cluster(temp.path(), &reachable));
        let remote = [
            ("127.0.0.1:20012", "10.0.0.2:20012"),
            ("\"127.0.0.1:20001\"", "\"https://node-1.example:20005\""),
        ];
        change(&node.config, &remote);
    }
}
