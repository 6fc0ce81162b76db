//! Stops a node from starting empty while its data is in another directory.
//!
//! That happens if a restore and the service disagree about `HOLDFAST_NODE_DATA_DIR`.

use std::path::Path;

use cluster::storage::identity::{Identity, UNFINISHED};
use node_base::config::NodeConfig;
use node_cli::environment::load_without_data_dir_override;
use node_cli::systemd;

use super::ServeError;

/// For a node whose data directory has no identity.
///
/// # Errors
/// `MisplacedData`: the directory that the file names, or the one that the systemd unit names, holds this node's data.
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

fn holds_data_of(dir: &Path, config: &NodeConfig) -> bool {
    match Identity::read(dir) {
        Ok(Some(found)) => found.cluster_id == config.cluster.id && Some(found.node_id) == config.node.id,
        Ok(None) => dir.join(UNFINISHED).exists(),
        // Root's files are unreadable for the service. Starting empty would be a guess.
        Err(_) => dir.is_dir(),
    }
}
