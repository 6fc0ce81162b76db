//! Arguments and output of `cluster encryption` and `cluster reencrypt`.

use clap::Args;
use node_api::security::NodeSecurityView;
use node_local::access::ClusterAccess;
use node_local::encryption::reencrypt_nodes;

use crate::device::{client, ClusterTarget};
use crate::failure::CliError;
use crate::output::{self, OutputMode};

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
