//! Stops a node from starting empty while its data is in another directory.
//!
//! That happens if a restore and the service disagree about `HOLDFAST_NODE_DATA_DIR`.

use std::path::Path;

use actors::id::is_or_replaces;
use cluster::storage::identity::{DirIdentity, RESTORE_IN_PROGRESS};
use node_backup::configured;
use node_backup::inventory::histories;
use node_config::NodeConfig;
use node_local::environment::load_without_data_dir_override;
use node_local::systemd;
use node_objectstore::BlobStore;

use super::ServeError;

/// Checks a node whose data directory has no identity.
///
/// # Errors
/// `MisplacedData` if the directory in the configuration file or in the systemd unit holds this node's data.
pub fn check(config: &NodeConfig) -> Result<(), ServeError> {
    let readings = [
        load_without_data_dir_override(&config.file),
        systemd::load_config(&config.file),
    ];
    let mut dirs = readings.into_iter().flatten().map(|other| other.node.data_dir);
    let is_own = |dir: &Path| dir.canonicalize().ok() == config.node.data_dir.canonicalize().ok();
    match dirs.find(|dir| !is_own(dir) && holds_data_of(dir, config)) {
        Some(found) => Err(ServeError::MisplacedData {
            dir: config.node.data_dir.clone(),
            found,
        }),
        None => Ok(()),
    }
}

/// Warns when an initial member starts empty although backups exist. This is not an error: the node may be starting
/// late, or another cluster may use the same id.
pub fn warn_if_backups_exist(config: &NodeConfig) {
    let Some(settings) = configured::store_settings(config) else {
        return;
    };
    let cluster_id = config.cluster.id.clone();
    actix_rt::spawn(async move {
        // The backup service reports store failures.
        let Ok(Ok(store)) = tokio::task::spawn_blocking(move || BlobStore::open(&settings)).await else {
            return;
        };
        let backups = histories(&store, Some(&cluster_id)).await.unwrap_or_default();
        if !backups.is_empty() {
            tracing::warn!(
                backups = backups.len(),
                "starting with an empty data directory although this cluster id has backups; if the cluster was \
                 lost, stop the node, move its data directory away and restore it (docs/operate/backup.md)"
            );
        }
    });
}

fn holds_data_of(dir: &Path, config: &NodeConfig) -> bool {
    match DirIdentity::read(dir) {
        Ok(Some(found)) => {
            found.cluster_id == config.cluster.id && config.node.id.is_some_and(|id| is_or_replaces(found.node_id, id))
        }
        Ok(None) => dir.join(RESTORE_IN_PROGRESS).exists(),
        // Root's files are unreadable for the service. Starting empty would be a guess.
        Err(_) => dir.is_dir(),
    }
}
