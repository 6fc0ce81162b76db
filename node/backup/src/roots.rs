//! Where the root keys of a cluster's nodes lie: files, never what is in them. After a disaster somebody has to find one.

use actors::id::NodeId;
use serde::{Deserialize, Serialize};

use crate::depot::{Depot, DepotError};
use crate::layout::History;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyFile {
    pub node: NodeId,
    /// As the node calls it.
    pub file: String,
    /// The check values of the keys in it.
    pub roots: Vec<String>,
}

/// # Errors
/// See [`DepotError`].
pub async fn tell(depot: &Depot, history: &History, told: &KeyFile) -> Result<(), DepotError> {
    depot
        .put_json(&format!("{}/roots/{}.json", history.folder, told.node), told)
        .await
}

/// What every node told.
///
/// # Errors
/// See [`DepotError`].
pub async fn told(depot: &Depot, history: &History) -> Result<Vec<KeyFile>, DepotError> {
    let mut found = Vec::new();
    for listed in depot.list(&format!("{}/roots", history.folder)).await? {
        found.extend(depot.get_json_if_valid(&listed.name).await?);
    }
    Ok(found)
}
