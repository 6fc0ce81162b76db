//! A full backup of one shard: all its rows at one log position.

use std::io;

use actors::id::ShardId;
use actors::level::Level;
use serde::{Deserialize, Serialize};

use crate::keys::{self, KeyRange, KeySpace};
use crate::raft::machine::{hash_rows, CanonicalScan, GroupShared, RaftPosition};
use crate::storage::StateView;

/// A key and a value. The key excludes the prefix with the shard and generation.
pub type BackupRow = (Vec<u8>, Vec<u8>);

/// The metadata that a restore needs before it reads the rows of a full backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FullBackupHeader {
    pub shard: ShardId,
    /// The last log entry that the rows reflect.
    pub position: RaftPosition,
    /// (term, first applied index of that term), oldest first.
    pub terms: Vec<(u64, u64)>,
    /// The feature level that a binary must support to read the backup.
    pub level: Level,
}

/// A consistent snapshot of a shard, read in chunks. Reads block.
pub struct FullBackup {
    pub head: FullBackupHeader,
    view: Box<dyn StateView>,
    space: KeySpace,
    digest_format: CanonicalScan,
    /// The first key of the next chunk; `None` after the last chunk.
    next: Option<Vec<u8>>,
}

impl FullBackup {
    pub(super) fn of(group: &GroupShared, level: Level) -> io::Result<Self> {
        let shard = group.shard;
        let (meta, view) = group.consistent_view()?;
        let index = meta.applied_index();
        let empty_error = || {
            io::Error::new(
                io::ErrorKind::NotFound,
                "this shard has not applied any log entries yet",
            )
        };
        let term = meta.term_at(index).ok_or_else(empty_error)?;
        let stopped_error = || io::Error::new(io::ErrorKind::NotConnected, "this replica has stopped");
        let space = KeySpace {
            shard,
            generation: meta.generation,
        };
        Ok(Self {
            head: FullBackupHeader {
                shard,
                position: RaftPosition { term, index },
                level,
                terms: meta.terms,
            },
            view,
            digest_format: group.canonical_scan().ok_or_else(stopped_error)?,
            next: Some(space.all().from),
            space,
        })
    }

    /// Returns the next rows in key order, about `bytes_max` bytes of them; empty at the end.
    pub fn rows(&mut self, bytes_max: usize) -> io::Result<Vec<BackupRow>> {
        let Some(from) = self.next.take() else {
            return Ok(Vec::new());
        };
        let KeyRange { to, .. } = self.space.all();
        let (mut rows, mut bytes, mut next) = (Vec::new(), 0, None);
        self.view.scan(&from, &to, &mut |key, value| {
            if bytes >= bytes_max {
                next = Some(key.to_vec());
                return false;
            }
            bytes += key.len() + value.len();
            rows.push((key[keys::GENERATION_PREFIX_LEN..].to_vec(), value.to_vec()));
            true
        })?;
        self.next = next;
        Ok(rows)
    }

    /// The digest of all rows, as used to compare replicas. A restore up to the same position yields the same digest.
    pub fn digest(&self) -> io::Result<String> {
        hash_rows(&*self.view, self.space, self.digest_format)
    }
}
