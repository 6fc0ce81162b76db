//! Records the path of this node's root key file in the backup store, so that an operator can find the key for a
//! restore.

use std::time::Duration;

use actors::id::NodeId;
use cluster::Cluster;
use node_backup::roots::{self, RootKeyFileInfo};
use node_backup::{configured, BackupHistory};
use node_config::NodeConfig;
use node_objectstore::{BlobStore, BlobStoreError};
use tracing::debug;

const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Poll interval during bootstrap. It is short because the first backup can complete soon afterwards.
const BOOTSTRAP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns `None` if this node has no root key file.
pub fn file(config: &NodeConfig, node: NodeId) -> Option<RootKeyFileInfo> {
    let security = &config.security;
    let (file, keyring) = (security.root_key_file.as_ref()?, security.keyring.as_ref()?);
    let file = std::path::absolute(file).unwrap_or_else(|_| file.clone());
    Some(RootKeyFileInfo {
        node,
        file: file.display().to_string(),
        roots: keyring.ids().iter().map(ToString::to_string).collect(),
    })
}

/// Records the path, retrying until it succeeds. Does nothing without a backup location or a root key file.
pub fn record_location(config: &NodeConfig, cluster: &Cluster) {
    let record = file(config, cluster.gateway().node);
    let (Some(settings), Some(record)) = (configured::store_settings(config), record) else {
        return;
    };
    let (cluster, cluster_id) = (cluster.clone(), config.cluster.id.clone());
    actix_rt::spawn(async move {
        loop {
            let Some(history) = BackupHistory::from_catalog(&cluster_id, &cluster.catalog()) else {
                tokio::time::sleep(BOOTSTRAP_POLL_INTERVAL).await;
                continue;
            };
            let record = async { roots::write_key_file(&BlobStore::create(&settings)?, &history, &record).await };
            match record.await {
                Ok(()) => return,
                Err::<(), BlobStoreError>(error) => {
                    debug!(%error, "failed to record the root key location in the backup store; retrying")
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    });
}
