//! `cluster reencrypt`: rewrites the data of one node at a time with new data keys.

use std::time::{Duration, Instant};

use node_api::client::ApiClient;
use node_api::security::NodeSecurityView;
use node_command::failure::{CliError, Exit};
use node_command::progress::{self, ProgressLine};

use crate::access::{client, ClusterAccess};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const UNREACHABLE_MAX: Duration = Duration::from_secs(60);

/// Rewrites the data of `selected`, or of every node in turn.
pub async fn reencrypt_nodes(target: &ClusterAccess, selected: Option<u64>, may_decrypt: bool) -> Result<(), CliError> {
    let client = client(target)?;
    let view = client.cluster_security().await?.body;
    let is_selected = |node: u64| selected.is_none_or(|only| only == node);
    if let Some(node) = view.unavailable.into_iter().find(|node| is_selected(*node)) {
        return Err(CliError::new(Exit::Unavailable, format!("node {node} is unavailable"))
            .advise("start it, or select another with --node"));
    }
    if let Some(off) = view
        .nodes
        .iter()
        .find(|it| is_selected(it.node) && !it.storage.enabled && !may_decrypt)
    {
        return Err(
            CliError::new(Exit::BadInput, format!("encryption is off on node {}", off.node))
                .advise("set storage.encryption = true and restart the node; or pass --decrypt to remove encryption"),
        );
    }
    let mut progress = ProgressLine::new();
    for node in selected.map_or_else(|| view.nodes.iter().map(|it| it.node).collect(), |only| vec![only]) {
        client.reencrypt_node(node).await?;
        wait(&client, node, &mut progress).await.map_err(|reason| {
            CliError::new(Exit::Unavailable, format!("the re-encryption of node {node} failed"))
                .because(reason)
                .advise("all data is still readable; run the command again")
        })?;
    }
    drop(progress);
    if view.nodes.iter().any(|it| it.settings.backup_encryption.is_some()) {
        progress::warn(
            "note: existing backups are not rewritten; take a new full backup with `holdfast backup create`",
        );
    }
    Ok(())
}

async fn wait(client: &ApiClient, node: u64, progress: &mut ProgressLine) -> Result<(), String> {
    let mut seen = Instant::now();
    while seen.elapsed() < UNREACHABLE_MAX {
        tokio::time::sleep(POLL_INTERVAL).await;
        let nodes = client
            .cluster_security()
            .await
            .map(|it| it.body.nodes)
            .unwrap_or_default();
        let Some(NodeSecurityView { storage, .. }) = nodes.into_iter().find(|it| it.node == node) else {
            continue;
        };
        let detail = storage
            .reencryption_detail
            .unwrap_or_else(|| "the node has restarted".to_owned());
        match storage.reencryption.as_deref() {
            Some("completed") => return Ok(()),
            Some("running") => progress.set_status(&format!("node {node}: {detail}")),
            _ => return Err(detail),
        }
        seen = Instant::now();
    }
    Err("the node does not respond".to_owned())
}
