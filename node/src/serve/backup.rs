//! Starts and stops this node's backup service, if a backup location is configured.

use std::sync::Arc;

use cluster::task_panics::report_panic;
use cluster::Cluster;
use node_backup::export::BackupExporter;
use node_backup::writer::{BackupShardSource, NodeBackupSource};
use node_backup::{configured, BackupService};
use node_config::NodeConfig;

use super::{restore_drill, root_key};

fn groups(config: &NodeConfig, cluster: &Cluster) -> Option<Arc<dyn BackupShardSource>> {
    let is_active = cluster.quarantine().is_none();
    is_active.then(|| Arc::new(NodeBackupSource::new(cluster.clone(), config)) as Arc<dyn BackupShardSource>)
}

/// Returns `None` if backups are not configured.
pub fn start(config: &NodeConfig, cluster: &Cluster) -> Option<Arc<BackupService>> {
    let store_settings = configured::store_settings(config)?;
    let writer_settings = configured::writer_settings(config);
    let service = Arc::new(BackupService::new(&store_settings, &writer_settings, cluster.faults()));
    if let Some(groups) = groups(config, cluster) {
        let started = service.clone();
        let backup_groups = groups.clone();
        actix_rt::spawn(report_panic("the backup startup", async move {
            started.start(backup_groups, store_settings, writer_settings).await
        }));
        restore_drill::start(config, cluster, &service, groups);
    }
    Some(service)
}

/// Source for one-time backups that the CLI writes itself.
pub fn origin(config: &NodeConfig, cluster: &Cluster) -> Option<BackupExporter> {
    let key_file = root_key::file(config, cluster.gateway().node);
    let ancestors = configured::ancestors(config);
    groups(config, cluster).map(|groups| BackupExporter::new(groups, key_file, ancestors))
}

/// Call this before the shards stop, so that the last acknowledged writes reach the backup.
pub async fn stop(service: Option<Arc<BackupService>>) {
    let Some(service) = service else { return };
    // Blocks until the service's thread has exited.
    let _ = tokio::task::spawn_blocking(move || service.stop()).await;
}
