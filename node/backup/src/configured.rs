//! Converts the `[backup]` configuration section to backup store and backup writer settings.

use node_auth::identity::SecurityMode;
use node_config::backup_location::{BackupLocation, ObjectStoreConfig};
use node_config::NodeConfig;
use node_objectstore::{BlobStoreSettings, RedactedString, S3Settings};

use crate::settings::BackupWriterSettings;

/// Subdirectory of the data directory that spools uploads while the backup store is unavailable.
const SPOOL: &str = "backup";

/// `None` if backups are disabled.
pub fn store_settings(config: &NodeConfig) -> Option<BlobStoreSettings> {
    let location = config.backup.url.as_ref()?;
    Some(blob_store_settings(
        location,
        &config.backup.store,
        config.security.mode,
    ))
}

/// The client settings for a configured location.
pub fn blob_store_settings(
    location: &BackupLocation,
    store: &ObjectStoreConfig,
    mode: SecurityMode,
) -> BlobStoreSettings {
    let text =
        |secret: &cluster::config::ClusterSecret| RedactedString(String::from_utf8_lossy(&secret.0).into_owned());
    BlobStoreSettings {
        location: location.to_string(),
        s3: S3Settings {
            endpoint: store.endpoint.as_ref().map(ToString::to_string),
            region: store.region.clone(),
            access_key_id: store.access_key_id.clone(),
            secret_access_key: store.secret_access_key.as_ref().map(text),
            session_token: None,
            ca_file: store.ca_file.clone(),
            allow_http: mode == SecurityMode::Development,
            virtual_hosted: false,
            access: store.access.clone(),
        },
    }
}

pub fn writer_settings(config: &NodeConfig) -> BackupWriterSettings {
    let backup = &config.backup;
    let root_keys = config.security.keyring.iter().flat_map(|keyring| keyring.ids());
    BackupWriterSettings {
        interval: backup.interval,
        retention: backup.retention,
        spool_dir: config.node.data_dir.join(SPOOL),
        spool_bytes_max: backup.spool_bytes,
        full_backup_bytes_per_second: backup.rate_bytes,
        ancestors: ancestors(config),
        keyring: config.security.keyring.clone(),
        root_keys: root_keys.map(|id| id.to_string()).collect(),
        ignore_other_clusters: backup.ignore_other_clusters,
    }
}

/// The backups that the node's state was restored from.
pub fn ancestors(config: &NodeConfig) -> Vec<String> {
    crate::lineage::read_ancestors(&config.node.data_dir.join("state"))
}
