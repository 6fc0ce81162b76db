//! Checks that a backup belongs to the running cluster before devices are restored from it.

use node_api::backups::LineageView;
use node_api::client::ApiClient;
use node_backup::lineage::{are_related, Lineage};
use node_backup::restore::BackupRestoreRequest;
use node_backup::BackupHistory;
use node_command::failure::{CliError, Exit};

use super::store::store_failure;

const OVERRIDE_ADVICE: &str = "to copy devices from another cluster on purpose, add --allow-unrelated-backup";

/// Checks that the backup is the cluster's own or related to it by a restore.
pub async fn check(cluster: &ApiClient, request: &BackupRestoreRequest) -> Result<(), CliError> {
    let LineageView { name, mut ancestors } = cluster_lineage(cluster).await?;
    let own = BackupHistory::named(&name);
    let backup = &request.history;
    if own == *backup {
        return Ok(());
    }
    // Earlier versions recorded no ancestors, so read them from the store, which may not contain the cluster's own
    // backup.
    if ancestors.is_empty() {
        ancestors = Lineage::read(&request.store, &own).await.unwrap_or_default().ancestors;
    }
    let own_lineage = Lineage {
        ancestors,
        ..Lineage::default()
    };
    let backup_lineage = Lineage::read(&request.store, backup).await.map_err(store_failure)?;
    if are_related((&own, &own_lineage), (backup, &backup_lineage)) {
        return Ok(());
    }
    Err(CliError::new(
        Exit::BadInput,
        format!(
            "backup {} belongs to another cluster; nothing was restored",
            backup.folder
        ),
    )
    .because(format!("the running cluster is {name}, and no restore relates the two"))
    .advise(format!(
        "check --from, --name and the cluster's address; {OVERRIDE_ADVICE}"
    )))
}

/// The name of the running cluster's backup.
pub async fn backup_name(cluster: &ApiClient) -> Result<String, CliError> {
    Ok(cluster_lineage(cluster).await?.name)
}

async fn cluster_lineage(cluster: &ApiClient) -> Result<LineageView, CliError> {
    let unknown = |exit: Exit, reason: String| {
        CliError::new(exit, "failed to check that the backup belongs to the running cluster")
            .because(reason)
            .advise(format!("try again, or upgrade the nodes; {OVERRIDE_ADVICE}"))
    };
    let failure = match cluster.backup_lineage().await {
        Ok(response) => return Ok(response.body),
        Err(error) => CliError::from(error),
    };
    // Nodes of earlier versions report only the name of their current backup.
    let status = cluster.backup_status().await;
    let name = status.map_err(|_| unknown(failure.exit, failure.message))?.body.name;
    Ok(LineageView {
        name: name.ok_or_else(|| unknown(Exit::BadInput, "the node reported no backup name".to_owned()))?,
        ancestors: Vec::new(),
    })
}
