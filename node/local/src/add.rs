//! `cluster add`: creates and starts new nodes of a local cluster, then rebalances replicas. Every step can be
//! repeated: an added node that is not running joins when `cluster start` or `cluster up` starts it.

use std::path::Path;
use std::time::{Duration, Instant};

use node_api::client::ApiClient;
use node_api::cluster::ClusterView;
use node_api::membership::RebalanceBody;
use node_command::failure::{CliError, Exit};
use node_command::progress::ProgressLine;

use crate::directory::{ClusterDirectory, NodeEntry};
use crate::rebalance::{self, RebalanceOutcome};
use crate::up::{fail_if_exited, StartedNode};
use crate::{listener_check, process};

/// Time allowed for a new node to become a member.
const JOIN_DEADLINE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub struct AddedNodes {
    pub nodes: Vec<NodeEntry>,
    pub replication: u8,
    /// The rebalance has completed.
    pub settled: bool,
}

pub async fn add_nodes(dir: &Path, count: u16, zone: Option<&str>, rebalances: bool) -> Result<AddedNodes, CliError> {
    let mut added = Vec::new();
    {
        let _lock = ClusterDirectory::lock(dir)?;
        let mut directory = ClusterDirectory::open(dir)?;
        for _ in 0..count {
            added.push(add_one(&mut directory, zone, None).await?);
        }
    }
    let mut directory = ClusterDirectory::open(dir)?;
    let client = any_node(&directory)?;
    let mut settled = false;
    if rebalances {
        rebalance::start(&client, &RebalanceBody::default()).await?;
        settled = matches!(
            rebalance::follow(&client, |_| true).await?,
            RebalanceOutcome::Settled(_)
        );
    }
    if let Ok(view) = rebalance::fetch_view(&client).await {
        let _lock = ClusterDirectory::lock(dir)?;
        directory = ClusterDirectory::open(dir)?;
        directory.file.replication = view.replication.max(1);
        directory.save()?;
    }
    directory.file.nodes.retain(|node| added.contains(&node.id));
    Ok(AddedNodes {
        nodes: directory.file.nodes,
        replication: directory.file.replication,
        settled,
    })
}

/// Creates and starts one node, optionally as a replacement, and waits until it is a member.
pub async fn add_one(
    directory: &mut ClusterDirectory,
    zone: Option<&str>,
    replaces: Option<u64>,
) -> Result<u64, CliError> {
    let client = any_node(directory)?;
    let view = rebalance::fetch_view(&client).await?;
    let mut node = directory.plan_joining_node(view.next_node, zone)?;
    node.replaces = replaces;
    process::await_ports(&node).await?;
    let before = directory.file.clone();
    directory.file.nodes.push(node.clone());
    directory.save()?;
    let written = async {
        directory.write_node_files()?;
        crate::cluster_policy::adopt(&client, &node.config).await
    };
    if let Err(failure) = written.await {
        // A retry would list the same node id a second time.
        directory.file = before;
        directory.save()?;
        return Err(failure);
    }
    let (child, running) = process::spawn(&node, None, directory.file.allow_drills)?;
    directory.record_process(node.id, Some((running.pid, running.started)))?;
    let mut started = vec![StartedNode { id: node.id, child }];
    match wait_joined(directory, &client, &node, &mut started).await {
        Ok(()) => Ok(node.id),
        Err(failure) => {
            let listed = |view: ClusterView| view.nodes.iter().any(|known| known.id == node.id);
            if rebalance::fetch_view(&client).await.is_ok_and(|view| !listed(view)) {
                // The node never joined, so roll back the local changes.
                process::kill_now(running);
                directory.file = before;
                directory.save()?;
                // The error already quotes the log, and the directory would block a retry.
                let _ = std::fs::remove_dir_all(&node.dir);
            }
            Err(failure)
        }
    }
}

async fn wait_joined(
    directory: &ClusterDirectory,
    client: &ApiClient,
    node: &NodeEntry,
    started: &mut [StartedNode],
) -> Result<(), CliError> {
    let mut progress = ProgressLine::new();
    progress.set_status(&format!("node {} is joining", node.id));
    let deadline = Instant::now() + JOIN_DEADLINE;
    loop {
        fail_if_exited(directory, started)?;
        let view = rebalance::fetch_view(client).await.ok();
        let is_up = |view: ClusterView| view.nodes.iter().any(|n| n.id == node.id && n.state == "up");
        if view.is_some_and(is_up) {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let summary = format!("node {} has not joined after {} s", node.id, JOIN_DEADLINE.as_secs());
            return Err(CliError::new(Exit::Unavailable, summary)
                .because(process::log_tail(&node.log))
                .advise("fix the error in its log; see `holdfast status`"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns a client for all nodes of the cluster.
pub fn any_node(directory: &ClusterDirectory) -> Result<ApiClient, CliError> {
    listener_check::client(directory, &directory.reachable(None), None)
}
