//! `cluster encryption` and `cluster reencrypt`: show the encryption of each node, and rewrite its data.

use std::time::{Duration, Instant};

use clap::Args;
use node_api::client::ApiClient;
use node_api::security::NodeSecurityView;

use crate::device::{client, ClusterAccess, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode, ProgressLine};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const UNREACHABLE_MAX: Duration = Duration::from_secs(60);

#[derive(Args, Clone, Debug)]
pub struct ReencryptArgs {
    /// Rewrite only this node [default: every node, one at a time]
    #[arg(long, value_name = "ID")]
    node: Option<u64>,
    /// Allow nodes with storage.encryption = false, whose data is then decrypted
    #[arg(long)]
    decrypt: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn status(target: &ClusterAccess, output: OutputMode) -> Result<(), CliError> {
    let response = client(target)?.cluster_security().await?;
    if output == OutputMode::Json {
        output::json(&response.raw);
        return Ok(());
    }
    let row = |NodeSecurityView {
                   node,
                   storage,
                   settings,
               }| {
        let state = match (storage.enabled, storage.complete) {
            (true, true) => "encrypted",
            (true, false) => "only new data",
            (false, _) => "not encrypted",
        };
        let backups = settings
            .backup_encryption
            .map_or("none", |is_on| if is_on { "encrypted" } else { "not encrypted" });
        let optional =
            [storage.root_key, settings.kms, storage.reencryption].map(|it| it.unwrap_or_else(|| "-".to_owned()));
        [
            node.to_string(),
            state.to_owned(),
            backups.to_owned(),
            storage.data_keys.to_string(),
        ]
        .into_iter()
        .chain(optional)
        .collect()
    };
    output::table(
        &[
            "node",
            "storage",
            "new backups",
            "data keys",
            "root key",
            "KMS",
            "re-encryption",
        ],
        response.body.nodes.into_iter().map(row).collect(),
    );
    for node in response.body.unavailable {
        output::warn(&format!("warning: node {node} is unavailable"));
    }
    Ok(())
}

pub async fn reencrypt(args: ReencryptArgs, output: OutputMode) -> Result<(), CliError> {
    reencrypt_nodes(&args.target, args.node, args.decrypt).await?;
    status(&args.target, output).await
}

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
        output::warn("note: existing backups are not rewritten; take a new full backup with `holdfast backup create`");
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
