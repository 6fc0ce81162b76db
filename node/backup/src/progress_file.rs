//! Progress files, through which nodes share the backup progress of their shards in the backup store.

use actors::id::{NodeId, ShardId, ShardMap};
use actors::time::Timestamp;
use cluster::services::backup::RaftPosition;
use futures::future::try_join_all;
use node_objectstore::{BlobMetadata, BlobStore, BlobStoreError};
use serde::{Deserialize, Serialize};

use crate::layout::BackupHistory;

/// The progress file of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeBackupProgress {
    pub node: NodeId,
    /// The node's boot ID.
    pub boot: u64,
    /// Write time, by the cluster clock.
    pub written: Timestamp,
    /// Number of shards, excluding the catalog.
    pub shard_count: u16,
    /// Includes shards that other nodes now lead.
    pub shards: Vec<ShardBackupCheckpoint>,
}

/// The backup progress of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardBackupCheckpoint {
    pub shard: ShardId,
    /// The last uploaded entry.
    pub position: RaftPosition,
    /// When this checkpoint was recorded.
    pub at: Timestamp,
    /// All writes acknowledged before this time can be restored.
    #[serde(rename = "vouched")]
    pub watermark: Option<Timestamp>,
    /// Time since which the log is complete after the last full backup. `None` if a new full backup is needed.
    #[serde(rename = "whole")]
    pub complete_since: Option<Timestamp>,
    pub base: Option<FullBackupRef>,
    /// Bytes of log objects since the full backup.
    pub log_bytes: u64,
}

/// A reference to an uploaded full backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FullBackupRef {
    pub position: RaftPosition,
    pub at: Timestamp,
    /// Size of the object.
    pub bytes: u64,
}

/// All shard IDs of a cluster, including the catalog.
pub fn all_shards(shard_count: u16) -> impl Iterator<Item = ShardId> {
    ShardMap::new(shard_count).shards_and_catalog()
}

/// The progress files, without stray files such as those that NFS leaves.
pub async fn list(store: &BlobStore, history: &BackupHistory) -> Result<Vec<BlobMetadata>, BlobStoreError> {
    let mut listed = store.list(&history.progress_folder()).await?;
    listed.retain(|file| {
        let name = file.name.rsplit('/').next().unwrap_or_default();
        name.strip_suffix(".json")
            .is_some_and(|node| node.parse::<NodeId>().is_ok())
    });
    Ok(listed)
}

/// Reads the progress files of all nodes, skipping corrupt ones.
pub async fn read_all(store: &BlobStore, history: &BackupHistory) -> Result<Vec<NodeBackupProgress>, BlobStoreError> {
    let mut all = Vec::new();
    for listed in list(store, history).await? {
        all.extend(store.get_json_if_valid(&listed.name).await?);
    }
    Ok(all)
}

/// Reads the existing progress files of `nodes`. Avoids a list request, which stores charge more for.
pub async fn read_for_nodes(
    store: &BlobStore,
    history: &BackupHistory,
    nodes: &[NodeId],
) -> Result<Vec<NodeBackupProgress>, BlobStoreError> {
    let names: Vec<String> = nodes.iter().map(|node| history.progress_file(*node)).collect();
    let all = try_join_all(names.iter().map(|name| store.get_json_if_valid(name))).await?;
    Ok(all.into_iter().flatten().collect())
}

/// The most recent checkpoint of a shard.
pub fn newest(all: &[NodeBackupProgress], shard: ShardId) -> Option<ShardBackupCheckpoint> {
    let checkpoints = all.iter().flat_map(|reached| &reached.shards);
    let of_shard = checkpoints.filter(|checkpoint| checkpoint.shard == shard);
    of_shard.max_by_key(|checkpoint| checkpoint.at).copied()
}

/// The latest restore point that all shards' watermarks cover.
pub fn restorable(all: &[NodeBackupProgress]) -> Option<Timestamp> {
    let shard_count = all.iter().map(|reached| reached.shard_count).max()?;
    let watermark = |shard| {
        let checkpoints = all.iter().flat_map(|reached| &reached.shards);
        let of_shard = checkpoints.filter(|checkpoint| checkpoint.shard == shard);
        of_shard.filter_map(|checkpoint| checkpoint.watermark).max()
    };
    // `None` sorts first, so one shard without a watermark makes the result `None`.
    all_shards(shard_count).map(watermark).min().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checkpoint(shard: ShardId, at: u64, watermark: Option<u64>) -> ShardBackupCheckpoint {
        ShardBackupCheckpoint {
            shard,
            position: RaftPosition { term: 1, index: at },
            at: Timestamp(at),
            watermark: watermark.map(Timestamp),
            complete_since: None,
            base: None,
            log_bytes: 0,
        }
    }

    #[test]
    fn restore_point_requires_watermark_of_every_shard() {
        let of = |node, shards: Vec<ShardBackupCheckpoint>| NodeBackupProgress {
            node,
            shard_count: 2,
            shards,
            ..NodeBackupProgress::default()
        };
        let [one, two, catalog] = [ShardId(0), ShardId(1), ShardId::CATALOG];
        let first = of(
            1,
            vec![checkpoint(one, 50, Some(50)), checkpoint(catalog, 70, Some(70))],
        );
        assert_eq!(restorable(&[]), None);
        assert_eq!(
            restorable(std::slice::from_ref(&first)),
            None,
            "one shard has no watermark"
        );
        let second = of(2, vec![checkpoint(two, 60, Some(60)), checkpoint(one, 65, Some(65))]);
        let all = [first, second];
        assert_eq!(restorable(&all), Some(Timestamp(60)));
        assert_eq!(newest(&all, one).unwrap().at, Timestamp(65));
        let broken = of(3, vec![checkpoint(two, 90, None)]);
        assert_eq!(restorable(&[all[0].clone(), broken]), None);
    }
}
