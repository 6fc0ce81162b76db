//! Tells the depot which file has the root key of this node, so that whoever restores the cluster knows where to look.

use std::time::Duration;

use actors::id::NodeId;
use cluster::Cluster;
use node_backup::roots::{self, KeyFile};
use node_backup::{configured, Depot, DepotError, History};
use node_base::config::NodeConfig;
use tracing::debug;

const TRY_AGAIN: Duration = Duration::from_secs(2);
/// While the cluster is being founded. Its first backup can be whole a moment later.
const FOUNDING_LOOK: Duration = Duration::from_millis(50);

/// `None`: this node has no root key, or not in a file.
pub fn file(config: &NodeConfig, node: NodeId) -> Option<KeyFile> {
    let security = &config.security;
    let (file, keyring) = (security.root_key_file.as_ref()?, security.keyring.as_ref()?);
    let file = std::path::absolute(file).unwrap_or_else(|_| file.clone());
    Some(KeyFile {
        node,
        file: file.display().to_string(),
        roots: keyring.ids().iter().map(ToString::to_string).collect(),
    })
}

/// Goes on until it is told. Without a depot, or without such a file, there is nothing to tell.
pub fn tell(config: &NodeConfig, cluster: &Cluster) {
    let told = file(config, cluster.gateway().node);
    let (Some(settings), Some(told)) = (configured::depot(config), told) else {
        return;
    };
    let (cluster, cluster_id) = (cluster.clone(), config.cluster.id.clone());
    actix_rt::spawn(async move {
        loop {
            let Some(history) = History::of(&cluster_id, &cluster.catalog()) else {
                tokio::time::sleep(FOUNDING_LOOK).await;
                continue;
            };
            let told = async { roots::tell(&Depot::create(&settings)?, &history, &told).await };
            match told.await {
                Ok(()) => return,
                Err::<(), DepotError>(error) => debug!(%error, "the depot is not told yet where the root key is"),
            }
            tokio::time::sleep(TRY_AGAIN).await;
        }
    });
}
