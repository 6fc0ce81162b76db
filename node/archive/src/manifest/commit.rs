//! A change of files and positions, with the conditions under which it keeps each message exactly once.

use std::collections::BTreeMap;

use actors::id::ShardId;
use cluster::api::ManifestRecords;
use worker_protocol::file::DataFile;

use super::{record, Manifest, ShardPosition, FILE, HEADER, REMOVED, SHARD};
use crate::error::{ArchiveError, Result};

/// Flushes stop at this number of files per tenant; the feed then grows.
const FILES_MAX: usize = 100_000;

#[derive(Clone, Debug, Default)]
pub struct FileCommit {
    pub epoch: u64,
    /// For each shard, the position that was read from and the new one.
    pub positions: BTreeMap<ShardId, (Option<ShardPosition>, ShardPosition)>,
    /// Each must be listed, unchanged.
    pub remove: Vec<DataFile>,
    /// A path that is also removed updates that file's record.
    pub add: Vec<DataFile>,
}

impl FileCommit {
    /// `basis` is the manifest on which the work began.
    pub fn replace(basis: &Manifest, remove: Vec<DataFile>, add: Vec<DataFile>) -> Self {
        let epoch = basis.header.as_ref().map_or(0, |header| header.epoch);
        Self {
            epoch,
            positions: BTreeMap::new(),
            remove,
            add,
        }
    }

    pub fn uploads(&self) -> impl Iterator<Item = &DataFile> {
        self.add
            .iter()
            .filter(|file| self.remove.iter().all(|old| old.path != file.path))
    }

    /// The records to write. None if an earlier attempt, whose response was lost, has taken effect.
    pub fn records(&self, current: &Manifest, now_ms: u64) -> Result<ManifestRecords> {
        let is_known =
            |file: &DataFile| current.files.contains_key(&file.path) || current.removed.contains_key(&file.path);
        if self.uploads().any(is_known) {
            return Ok(ManifestRecords::new());
        }
        let mut header = current.header.clone().ok_or(ArchiveError::Conflict)?;
        let is_valid = header.epoch == self.epoch
            && self
                .positions
                .iter()
                .all(|(shard, (from, _))| current.positions.get(shard) == from.as_ref())
            && self
                .remove
                .iter()
                .all(|file| current.files.get(&file.path).is_some_and(|listed| **listed == *file))
            && self.uploads().all(|file| file.created_ms >= header.uploads_from_ms);
        if !is_valid {
            return Err(ArchiveError::Conflict);
        }
        if self.remove.is_empty() && current.files.len() + self.add.len() > FILES_MAX {
            let reason = format!("the archive has reached its limit of {FILES_MAX} files; shorten a retention policy");
            return Err(ArchiveError::Invalid(reason));
        }
        header.data_version += 1;
        let mut records = ManifestRecords::from([record(HEADER, "", &header)]);
        records.extend(self.positions.iter().map(|(shard, (_, to))| record(SHARD, shard.0, to)));
        for file in self
            .remove
            .iter()
            .filter(|old| self.add.iter().all(|file| file.path != old.path))
        {
            records.extend([
                (format!("{FILE}{}", file.path), None),
                record(REMOVED, &file.path, &now_ms),
            ]);
        }
        records.extend(self.add.iter().map(|file| record(FILE, &file.path, file)));
        Ok(records)
    }
}
