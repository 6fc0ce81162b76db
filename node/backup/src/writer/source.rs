//! The backup writer's interface to the shards that its node leads. Tests provide a mock.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use actors::id::{ImageId, NodeId, ShardId};
use actors::level::Level;
use actors::retention::RetentionState;
use actors::time::{ClockSteps, Timestamp};
use bytes::Bytes;
use cluster::catalog::{ErasedDevice, ErasureChange};
use cluster::services::backup::{BackupRow, BackupSource, FullBackup, FullBackupHeader, PlainLogEntry, RaftPosition};
use cluster::Cluster;
use futures::future::BoxFuture;
use node_auth::keys::Keyring;
use node_config::NodeConfig;
use tokio::sync::oneshot;

use crate::format::image::CHUNK_BYTES;
use crate::format::FrameKeys;
use crate::images::CatalogImage;
use crate::layout::BackupHistory;

const CATALOG_TIMEOUT: Duration = Duration::from_secs(5);

/// The data source of a backup. The production implementation wraps [`BackupSource`].
pub trait BackupShardSource: Send + Sync + 'static {
    fn node(&self) -> NodeId;
    /// The node's boot ID.
    fn boot(&self) -> u64;
    fn now(&self) -> Timestamp;
    /// The recorded corrections of that clock.
    fn clock_steps(&self) -> ClockSteps {
        ClockSteps::default()
    }
    /// The cluster's current retention. `None` selects that of the writer's settings.
    fn retention(&self) -> Option<Arc<RetentionState>> {
        None
    }
    /// `None` until the cluster's identity is known.
    fn history(&self) -> Option<BackupHistory>;
    /// All node IDs ever assigned.
    fn nodes(&self) -> Vec<NodeId>;
    fn shard_count(&self) -> u16;
    fn led_shards(&self) -> BTreeSet<ShardId>;
    /// A position that covers every write acknowledged before this call. `None` if this node is not the leader.
    fn committed_position(&self, shard: ShardId) -> BoxFuture<'_, Option<RaftPosition>>;
    fn entries(&self, shard: ShardId, after: u64, bytes_max: usize) -> io::Result<Vec<PlainLogEntry>>;
    fn base(&self, shard: ShardId) -> io::Result<Box<dyn ShardRowSnapshot>>;
    /// The keys that encrypt new backup data; `None` if it is not encrypted.
    fn encryption_keys(&self) -> FrameKeys<'_> {
        None
    }

    /// The firmware images of all tenants. `None` if they are not backed up.
    fn images(&self) -> Option<Vec<CatalogImage>> {
        None
    }
    /// The next part of an image; empty at its end. `NotFound` if this node does not have the image.
    fn image_chunk(&self, _id: ImageId, _offset: u64) -> BoxFuture<'_, io::Result<Bytes>> {
        Box::pin(async { Err(io::ErrorKind::NotFound.into()) })
    }

    /// The cluster's `uploads.url`.
    fn upload_store(&self) -> Option<String> {
        None
    }

    /// Whether the disk has space for spooling.
    fn has_disk_space(&self) -> bool;
    /// The check value of the root key that wraps new keys, if there is one and it is known.
    fn root_key(&self) -> Option<String> {
        None
    }
    /// The erasures in the catalog. `None` if the catalog does not track them. Blocks.
    fn erasures(&self) -> io::Result<Option<Vec<ErasedDevice>>> {
        Ok(None)
    }
    /// Updates the catalog's erasures, if it tracks them.
    fn change_erasures(&self, _change: ErasureChange) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async { Ok(()) })
    }
}

/// A point-in-time snapshot of a shard's rows; see [`FullBackup`].
pub trait ShardRowSnapshot: Send {
    fn head(&self) -> &FullBackupHeader;
    fn rows(&mut self, bytes_max: usize) -> io::Result<Vec<BackupRow>>;
    fn digest(&self) -> io::Result<String>;
}

impl ShardRowSnapshot for FullBackup {
    fn head(&self) -> &FullBackupHeader {
        &self.head
    }

    fn rows(&mut self, bytes_max: usize) -> io::Result<Vec<BackupRow>> {
        FullBackup::rows(self, bytes_max)
    }

    fn digest(&self) -> io::Result<String> {
        FullBackup::digest(self)
    }
}

/// The backup source of a running node.
pub struct NodeBackupSource {
    cluster: Cluster,
    source: BackupSource,
    cluster_id: String,
    keyring: Option<Arc<Keyring>>,
    /// The value of `backup.encryption`.
    encryption: Option<bool>,
    upload_store: Option<String>,
}

impl NodeBackupSource {
    pub fn new(cluster: Cluster, config: &NodeConfig) -> Self {
        Self {
            source: cluster.backup_source(),
            cluster,
            cluster_id: config.cluster.id.clone(),
            keyring: config.security.keyring.clone(),
            encryption: config.backup.encryption,
            upload_store: config.uploads.url.as_ref().map(ToString::to_string),
        }
    }
}

impl BackupShardSource for NodeBackupSource {
    fn retention(&self) -> Option<Arc<RetentionState>> {
        Some(self.cluster.policy().retention())
    }

    fn encryption_keys(&self) -> FrameKeys<'_> {
        // Nodes of earlier versions would report encrypted objects as corrupt.
        let default = || {
            self.cluster.data_keys().is_enabled
                && self
                    .cluster
                    .catalog()
                    .levels()
                    .all(|(_, level)| level >= actors::level::Level::SECURITY)
        };
        self.keyring
            .as_ref()
            .filter(|_| self.encryption.unwrap_or_else(default))
    }

    fn node(&self) -> NodeId {
        self.cluster.gateway().node
    }

    fn boot(&self) -> u64 {
        self.cluster.gateway().boot
    }

    fn now(&self) -> Timestamp {
        self.cluster.clock().now()
    }

    fn clock_steps(&self) -> ClockSteps {
        self.cluster.clock().steps()
    }

    fn history(&self) -> Option<BackupHistory> {
        // Before it has caught up, the node may not know the first node and would derive the wrong name.
        let is_current = self.cluster.freshness().serves_devices() && self.cluster.quarantine().is_none();
        let catalog = is_current.then(|| self.cluster.catalog())?;
        BackupHistory::from_catalog(&self.cluster_id, &catalog)
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.cluster.catalog().nodes.keys().copied().collect()
    }

    fn shard_count(&self) -> u16 {
        self.source.shards()
    }

    fn led_shards(&self) -> BTreeSet<ShardId> {
        self.source.led_groups().into_iter().collect()
    }

    fn committed_position(&self, shard: ShardId) -> BoxFuture<'_, Option<RaftPosition>> {
        Box::pin(self.source.committed_position(shard))
    }

    fn entries(&self, shard: ShardId, after: u64, bytes_max: usize) -> io::Result<Vec<PlainLogEntry>> {
        self.source.entries(shard, after, bytes_max)
    }

    fn base(&self, shard: ShardId) -> io::Result<Box<dyn ShardRowSnapshot>> {
        Ok(Box::new(self.source.full_backup(shard)?))
    }

    fn images(&self) -> Option<Vec<CatalogImage>> {
        if self
            .cluster
            .catalog()
            .levels()
            .any(|(_, level)| level < Level::BACKUP_IMAGES)
        {
            return None;
        }
        let (files, store) = (self.cluster.images().borrow().files(), self.cluster.image_store());
        let image = |(id, bytes)| CatalogImage {
            id,
            bytes,
            is_available: !store.is_unavailable(id),
        };
        Some(files.into_iter().map(image).collect())
    }

    fn image_chunk(&self, id: ImageId, offset: u64) -> BoxFuture<'_, io::Result<Bytes>> {
        let store = self.cluster.image_store();
        Box::pin(async move { store.read(id, offset, CHUNK_BYTES).await })
    }

    fn upload_store(&self) -> Option<String> {
        self.upload_store.clone()
    }

    fn has_disk_space(&self) -> bool {
        !self.cluster.is_disk_low()
    }

    fn root_key(&self) -> Option<String> {
        let root = *self.cluster.root().borrow();
        root.map(|root| root.to_string())
    }

    fn erasures(&self) -> io::Result<Option<Vec<ErasedDevice>>> {
        let is_listed = self.cluster.level() >= Level::ERASURES;
        is_listed.then(|| self.source.erasures()).transpose()
    }

    fn change_erasures(&self, change: ErasureChange) -> BoxFuture<'_, io::Result<()>> {
        let cluster = self.cluster.clone();
        let (sender, receiver) = oneshot::channel();
        // Requests to the leader must run on an arbiter, which the backup thread is not.
        let request = async move {
            let mut outcome = Ok(());
            if cluster.level() >= Level::ERASURES {
                outcome = match cluster.admin(None, change.into(), CATALOG_TIMEOUT).await {
                    Ok(response) => response.map(drop).map_err(|denied| io::Error::other(denied.reason)),
                    Err(error) => Err(io::Error::other(error.to_string())),
                };
            }
            // The caller may have timed out.
            let _ = sender.send(outcome);
        };
        if let Some(arbiter) = self.cluster.arbiters().first() {
            arbiter.spawn(request);
        }
        Box::pin(async move { receiver.await.map_err(io::Error::other)? })
    }
}
