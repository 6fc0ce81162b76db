//! `cluster remove`: moves a node's replicas to other nodes and removes it permanently. In a local cluster, also stops
//! its process.

use actors::id::host_of;
use node_api::client::ApiClient;
use node_api::cluster::ClusterView;
use node_api::membership::RemoveBody;
use node_command::failure::CliError;
use node_command::progress::ProgressLine;

use crate::access::{client, ClusterAccess};
use crate::directory::ClusterDirectory;
use crate::rebalance::{self, RebalanceOutcome};
use crate::{listener_check, process, stop};

/// Returns whether the removal has completed.
pub async fn remove_node(target: &ClusterAccess, id: u64, body: RemoveBody, waits: bool) -> Result<bool, CliError> {
    let client = remaining_nodes_client(target, id)?;
    let mut id = id;
    if is_listed(target, id) {
        // `cluster.json` lists hosts.
        let view = crate::view::fetch(&client).await;
        id = view.and_then(|view| Some(view.current_node(id)?.id)).unwrap_or(id);
    }
    let mut removed = match client.remove_node(id, &body).await {
        Ok(response) => {
            rebalance::print_warnings(&response.body.warnings);
            false
        }
        Err(error) if error.is_problem("node-not-found") && is_listed(target, id) => true,
        Err(error) => return Err(error.into()),
    };
    if !removed && waits {
        let gone = |view: &ClusterView| view.nodes.iter().all(|node| node.id != id);
        removed = matches!(rebalance::follow(&client, gone).await?, RebalanceOutcome::Settled(_));
    }
    if removed && is_listed(target, id) {
        // Another node may run on the same host.
        let view = rebalance::fetch_view(&client).await;
        if !view.is_ok_and(|view| view.current_node(host_of(id)).is_some_and(|node| node.id != id)) {
            stop_and_unlist(target, id).await?;
        }
    }
    Ok(removed)
}

/// Whether a local cluster's file lists the node. If the cluster no longer knows a listed node, an earlier removal
/// completed without being awaited.
fn is_listed(target: &ClusterAccess, id: u64) -> bool {
    let listed = || ClusterDirectory::open(&target.dir).is_ok_and(|directory| directory.node(id).is_ok());
    target.url.is_none() && listed()
}

/// Client for the remaining nodes, because a removed node has a stale view.
fn remaining_nodes_client(target: &ClusterAccess, id: u64) -> Result<ApiClient, CliError> {
    if target.url.is_some() {
        return client(target);
    }
    let directory = ClusterDirectory::open(&target.dir)?;
    let mut nodes = directory.reachable(Some(id));
    if nodes.is_empty() {
        // The only node rejects its own removal with a suitable error.
        nodes = directory.reachable(None);
    }
    listener_check::client(&directory, &nodes, None)
}

/// Stops the node's process and removes it from `cluster.json`. Its directory is not deleted.
async fn stop_and_unlist(target: &ClusterAccess, id: u64) -> Result<(), CliError> {
    let _lock = ClusterDirectory::lock(&target.dir)?;
    let mut directory = ClusterDirectory::open(&target.dir)?;
    let Ok(node) = directory.node(id).cloned() else {
        return Ok(());
    };
    if let Some(running) = process::running(&node) {
        stop::stop_process(&node, running, &ProgressLine::new()).await?;
    }
    directory.file.nodes.retain(|other| other.id != node.id);
    directory.save()
}

#[cfg(test)]
pub mod tests {
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpListener};
    use std::path::Path;

    use super::*;
    use crate::directory::LocalClusterPlan;

    /// Starts a server that answers every request with 404 and this problem type.
    pub fn not_found(kind: &str) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("bound");
        let body = serde_json::json!({ "type": kind, "title": "not found" }).to_string();
        std::thread::spawn(move || loop {
            let (mut socket, _) = listener.accept().expect("a connection");
            let mut request = Vec::new();
            // A POST ends with its JSON body.
            while !request.ends_with(if request.starts_with(b"GET") {
                &b"\r\n\r\n"[..]
            } else {
                b"}"
            }) {
                let mut byte = [0];
                socket.read_exact(&mut byte).expect("a request");
                request.extend(byte);
            }
            let head = "HTTP/1.1 404 Not Found\r\ncontent-type: application/problem+json\r\nconnection: close";
            write!(socket, "{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).expect("answered");
        });
        address
    }

    /// A local cluster with nodes 1 and 2, not yet written to disk.
    pub fn two_nodes(dir: &Path) -> ClusterDirectory {
        let plan = LocalClusterPlan::new(18_830).with_nodes(2);
        ClusterDirectory::plan_new(dir, plan).expect("a design")
    }

    /// Repeats the removal of node 2 after an earlier one that was not awaited.
    async fn remove_again(kind: &str) -> (Result<(), CliError>, Vec<u64>) {
        let dir = tempfile::tempdir().expect("temp dir");
        let mut directory = two_nodes(dir.path());
        directory.file.nodes[0].http = not_found(kind);
        directory.save().expect("saved");
        let target = ClusterAccess {
            dir: dir.path().to_owned(),
            ..ClusterAccess::default()
        };
        let removed = remove_node(&target, 2, RemoveBody::default(), true).await.map(drop);
        let nodes = ClusterDirectory::open(dir.path()).expect("a cluster").file.nodes;
        (removed, nodes.iter().map(|node| node.id).collect())
    }

    /// Otherwise every `cluster up` would start the node, and it would exit each time.
    #[actix_rt::test]
    async fn already_removed_node_is_unlisted() {
        let (removed, nodes) = remove_again("urn:holdfast:problem:node-not-found").await;
        removed.expect("the node was removed");
        assert_eq!(nodes, [1]);
    }

    #[actix_rt::test]
    async fn generic_404_does_not_unlist_node() {
        let (removed, nodes) = remove_again("about:blank").await;
        removed.expect_err("refused");
        assert_eq!(nodes, [1, 2]);
    }
}
