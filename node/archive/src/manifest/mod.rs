//! A tenant's manifest, decoded from the JSON records that its shard stores. The records are a storage format.

mod commit;
mod files;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use actors::id::ShardId;
use cluster::api::{ManifestHead, ManifestRecords, TelemetryScanCursor};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use worker_protocol::file::DataFile;
use worker_protocol::schema::TableSchema;

use crate::deletions::{DeletionList, ExpiredErasures};
use crate::device_index::DeviceIndex;
use crate::error::{ArchiveError, Result};
use crate::health::{ArchiveFaults, FAULTS};
use crate::mirror::MirrorState;
pub use commit::FileCommit;
pub use files::FileMap;

pub const HEADER: &str = "header";
pub const SCHEMA: &str = "schema";
pub const INDEX: &str = "index";
pub const SHARD: &str = "shard/";
pub const FILE: &str = "file/";
pub const REMOVED: &str = "removed/";
pub const STAGED: &str = "staged/";
pub const DELETION: &str = "deletion/";

/// The term and index of a log entry.
pub type EntryId = (u64, u64);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    pub head: ManifestHead,
    /// `None` until the archive is first written.
    pub header: Option<ManifestHeader>,
    pub schema: TableSchema,
    pub positions: BTreeMap<ShardId, ShardPosition>,
    pub files: FileMap,
    #[serde(default, skip_serializing_if = "DeviceIndex::is_unused")]
    pub index: DeviceIndex,
    /// Replaced and expired files that are still in the store, with the time of their removal.
    pub removed: BTreeMap<String, u64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub deletions: DeletionList,
    /// Describes this cluster's view of the store, so checkpoints do not have it.
    #[serde(skip)]
    pub faults: ArchiveFaults,
    /// Copies of the active stamp's files that are in the store, and that queries do not read yet.
    #[serde(skip)]
    pub staged: BTreeMap<String, Arc<DataFile>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ManifestHeader {
    /// Random, in hex. Identifies the sequence of files: it changes when an empty location is adopted.
    pub id: String,
    /// Random, in hex. Identifies the feeds to which positions refer. Restores and copies of a cluster share it.
    pub lineage: String,
    /// The last positions of the lineage's earlier writers, by their `restored_ms` or 0.
    pub predecessors: BTreeMap<u64, BTreeMap<ShardId, ShardPosition>>,
    /// Their last [`Self::data_version`], from feature level 3.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub predecessor_versions: BTreeMap<u64, u64>,
    /// The first start of the cluster that writes the archive, if that cluster was restored.
    pub restored_ms: Option<u64>,
    /// For each node UUID, its data directory and its archive location. Also has [`Self::held_policies`].
    pub writers: BTreeMap<String, (String, String)>,
    /// Work that began in an earlier epoch cannot commit.
    pub epoch: u64,
    /// Files that were created earlier cannot be committed, because they may have been deleted as orphans.
    pub uploads_from_ms: u64,
    /// The recent checkpoints that this cluster may have written, oldest first.
    pub checkpoints: Vec<String>,
    /// The newest checkpoint that is known to be in the store.
    pub confirmed: Option<ConfirmedCheckpoint>,
    /// Counts the commits that changed files or positions.
    pub data_version: u64,
    /// Set while `archive adopt` replaces the records.
    pub is_loading: bool,
    /// Set once the tenant is replicated, from feature level 3.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror: Option<MirrorState>,
    /// From feature level 3.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expired_erasures: Option<ExpiredErasures>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ConfirmedCheckpoint {
    pub name: String,
    pub data_version: u64,
    /// The feed is retained from here, so that the checkpoint and the feed together contain every message.
    pub positions: BTreeMap<ShardId, ShardPosition>,
}

/// How much of a shard's telemetry is archived.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardPosition {
    /// The next feed record.
    pub offset: u64,
    /// The entry of the record before it.
    pub last_entry: EntryId,
    /// Messages up to this entry come from the devices' rows instead of the feed.
    pub backfill_through: EntryId,
    pub backfill: Option<BackfillProgress>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackfillProgress {
    /// Messages up to this entry were archived before.
    pub after: EntryId,
    pub cursor: Option<TelemetryScanCursor>,
}

impl Manifest {
    /// Applies changed records.
    pub fn load(&mut self, records: &ManifestRecords) -> Result<()> {
        let mut files = Vec::new();
        for (name, text) in records {
            if name == HEADER {
                self.header = parse(name, text)?;
            } else if name == SCHEMA {
                self.schema = parse(name, text)?.unwrap_or_default();
            } else if name == INDEX {
                self.index = parse(name, text)?.unwrap_or_default();
            } else if name == FAULTS {
                self.faults = parse(name, text)?.unwrap_or_default();
            } else if let Some(Ok(shard)) = name.strip_prefix(SHARD).map(str::parse) {
                set(&mut self.positions, ShardId(shard), parse(name, text)?);
            } else if let Some(path) = name.strip_prefix(FILE) {
                files.push((path, parse(name, text)?.zip(text.as_deref())));
            } else if let Some(id) = name.strip_prefix(DELETION) {
                set(&mut self.deletions, id.to_owned(), parse(name, text)?);
            } else if let Some(path) = name.strip_prefix(STAGED) {
                set(&mut self.staged, path.to_owned(), parse(name, text)?);
            } else if let Some(path) = name.strip_prefix(REMOVED) {
                set(&mut self.removed, path.to_owned(), parse(name, text)?);
            }
        }
        self.files.update(files);
        Ok(())
    }

    /// All records except the header and the faults.
    pub fn content(&self) -> ManifestRecords {
        let mut records = ManifestRecords::from([record(SCHEMA, "", &self.schema)]);
        records.extend(
            self.positions
                .iter()
                .map(|(shard, position)| record(SHARD, shard.0, position)),
        );
        records.extend(self.files.values().map(|file| record(FILE, &file.path, file)));
        records.extend((!self.index.is_unused()).then(|| record(INDEX, "", &self.index)));
        records.extend(self.deletions.iter().map(|(id, it)| record(DELETION, id, it)));
        records.extend(self.removed.iter().map(|(path, at)| record(REMOVED, path, at)));
        records.extend(self.staged.iter().map(|(path, file)| record(STAGED, path, file)));
        records
    }

    pub fn mirror(&self) -> Option<&MirrorState> {
        self.header.as_ref()?.mirror.as_ref()
    }

    pub fn file(&self, path: &str) -> Result<&DataFile> {
        let file = self.files.get(path).map(|file| &**file);
        file.ok_or_else(|| ArchiveError::NotFound(format!("the archive has no file {path}")))
    }

    /// Whether an object is listed or staged, or was and has not been deleted yet.
    pub fn knows(&self, path: &str) -> bool {
        self.files.contains_key(path)
            || self.removed.contains_key(path)
            || self.staged.contains_key(path)
            || self.index.runs.iter().any(|run| run.path == path)
    }

    /// Whether a shard whose feed ends at `end` may have unarchived messages.
    pub fn is_behind(&self, shard: ShardId, end: u64) -> bool {
        let position = self.positions.get(&shard);
        position.is_none_or(|position| position.backfill.is_some() || position.offset < end)
    }
}

pub fn record(prefix: &str, name: impl std::fmt::Display, value: &impl Serialize) -> (String, Option<String>) {
    let text = serde_json::to_string(value).expect("manifest records have only text and integer keys");
    (format!("{prefix}{name}"), Some(text))
}

fn parse<T: DeserializeOwned>(name: &str, text: &Option<String>) -> Result<Option<T>> {
    let parsed = text.as_deref().map(serde_json::from_str).transpose();
    parsed.map_err(|error| ArchiveError::Unavailable(format!("failed to decode the manifest record {name}: {error}")))
}

fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}
