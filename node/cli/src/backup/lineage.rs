//! Checks that a backup belongs to the running cluster before devices are restored from it.

use node_backup::lineage::{are_related, Lineage};
use node_backup::restore::Order;
use node_backup::History;
use serde::Deserialize;

use super::depot::failed;
use crate::api::Client;
use crate::failure::{Exit, Failure};

const OVERRIDE: &str = "to copy devices from another cluster on purpose, add --allow-unrelated-backup";

#[derive(Deserialize)]
struct ClusterLineage {
    name: String,
    #[serde(default)]
    ancestors: Vec<String>,
}

/// # Errors
/// The backup is neither the cluster's own nor a related one (65), or the cluster's lineage cannot be read.
pub async fn check(cluster: &Client, order: &Order) -> Result<(), Failure> {
    let ClusterLineage { name, mut ancestors } = cluster_lineage(cluster).await?;
    let (own, backup) = (History::named(&name), &order.history);
    if own == *backup {
        return Ok(());
    }
    // Earlier versions recorded no ancestors; the store shows them. It may not hold the cluster's own backup.
    if ancestors.is_empty() {
        ancestors = Lineage::read(&order.depot, &own).await.unwrap_or_default().ancestors;
    }
    let of_own = Lineage {
        ancestors,
        ..Lineage::default()
    };
    let of_backup = Lineage::read(&order.depot, backup).await.map_err(failed)?;
    if are_related((&own, &of_own), (backup, &of_backup)) {
        return Ok(());
    }
    Err(Failure::new(
        Exit::BadInput,
        format!(
            "backup {} belongs to another cluster; nothing was restored",
            backup.folder
        ),
    )
    .because(format!("the running cluster is {name}, and no restore relates the two"))
    .advise(format!("check --from, --name and the cluster's address; {OVERRIDE}")))
}

/// The name of the running cluster's backup.
///
/// # Errors
/// The cluster's lineage cannot be read.
pub async fn backup_name(cluster: &Client) -> Result<String, Failure> {
    Ok(cluster_lineage(cluster).await?.name)
}

async fn cluster_lineage(cluster: &Client) -> Result<ClusterLineage, Failure> {
    let unknown = |exit: Exit, why: String| {
        Failure::new(exit, "failed to check that the backup belongs to the running cluster")
            .because(why)
            .advise(format!("try again, or upgrade the nodes; {OVERRIDE}"))
    };
    let answer = match cluster.get("/api/v1/backups/lineage").await {
        Ok(answer) => answer,
        // Nodes of earlier versions name only the backup that they write.
        Err(failure) => {
            let fallback = cluster.get("/api/v1/backups").await;
            fallback.map_err(|_| unknown(failure.exit, failure.what))?
        }
    };
    serde_json::from_value(answer.body).map_err(|_| unknown(Exit::BadInput, "the node names no backup".to_owned()))
}
