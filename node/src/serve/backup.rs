//! This node's part of the backup, where the configuration names a depot.

use std::sync::Arc;

use cluster::Cluster;
use node_backup::keeper::{Groups, Live};
use node_backup::origin::Origin;
use node_backup::{configured, Service};
use node_base::config::NodeConfig;

use super::{restore_drill, root_key};

fn groups(config: &NodeConfig, cluster: &Cluster) -> Option<Arc<dyn Groups>> {
    let takes_part = cluster.quarantine().is_none();
    takes_part.then(|| Arc::new(Live::new(cluster.clone(), config.cluster.id.clone())) as Arc<dyn Groups>)
}

/// `None`: no backups are made.
pub fn start(config: &NodeConfig, cluster: &Cluster) -> Option<Arc<Service>> {
    let depot = configured::depot(config)?;
    let keeper = configured::keeper(config);
    let service = Arc::new(Service::new(&depot, &keeper, cluster.faults()));
    if let Some(groups) = groups(config, cluster) {
        let started = service.clone();
        let keeps = groups.clone();
        actix_rt::spawn(async move { started.start(keeps, depot, keeper).await });
        restore_drill::start(config, &service, groups);
    }
    Some(service)
}

/// For backups that a command writes itself.
pub fn origin(config: &NodeConfig, cluster: &Cluster) -> Option<Origin> {
    let key_file = root_key::file(config, cluster.gateway().node);
    let ancestors = configured::ancestors(config);
    groups(config, cluster).map(|groups| Origin::new(groups, key_file, ancestors))
}

/// Before the shards go: what was acknowledged last shall be in the backup.
pub async fn stop(service: Option<Arc<Service>>) {
    let Some(service) = service else { return };
    // It waits for its thread.
    let _ = tokio::task::spawn_blocking(move || service.stop()).await;
}
