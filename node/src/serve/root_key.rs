//! Tells the depot which file has the root key of this node, so that whoever restores the cluster knows where to look.

use std::time::Duration;

use actors::id::NodeId;
use cluster::Cluster;
use node_backup::roots::{self, RootKeyFileInfo};
use node_backup::{configured, BackupHistory, BlobStore, BlobStoreError};
use node_base::config::NodeConfig;
use tracing::debug;

const RETRY_DELAY: Duration = Duration::from_secs(2);
/// While the cluster is being founded. Its first backup can be whole a moment later.
const BOOTSTRAP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// `None`: this node has no root key, or not in a file.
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

/// Goes on until it is told. Without a depot, or without such a file, there is nothing to tell.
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
                Err::<(), BlobStoreError>(error) => debug!(%error, "the depot is not told yet where the root key is"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    });
}
