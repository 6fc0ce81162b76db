//! The rows of one shard at one moment.

use std::io;

use actors::id::ShardId;
use actors::level::Level;
use serde::{Deserialize, Serialize};

use crate::raft::machine::{hash_rows, CanonicalScan, GroupShared, RaftPosition};
use crate::storage::keys::{self, KeyRange, KeySpace};
use crate::storage::StateView;

/// Key and value. The key begins behind what names shard and generation.
pub type BackupRow = (Vec<u8>, Vec<u8>);

/// What a restore has to know of a base before its rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FullBackupHeader {
    pub shard: ShardId,
    /// The last entry that the rows contain.
    pub position: RaftPosition,
    /// (term, its first applied index), oldest first.
    pub terms: Vec<(u64, u64)>,
    /// What a program must speak to read it.
    pub level: Level,
}

/// A view of one moment, read piece by piece. Reading blocks.
pub struct FullBackup {
    pub head: FullBackupHeader,
    view: Box<dyn StateView>,
    space: KeySpace,
    digest_format: CanonicalScan,
    /// Where the next piece begins; `None` after the last.
    next: Option<Vec<u8>>,
}

impl FullBackup {
    /// # Errors
    /// As [`super::Source::base`].
    pub(super) fn of(group: &GroupShared, level: Level) -> io::Result<Self> {
        let shard = group.shard;
        let (meta, view) = group.consistent_view()?;
        let index = meta.applied_index();
        let empty_error = || io::Error::new(io::ErrorKind::NotFound, "nothing has happened to this shard yet");
        let term = meta.term_at(index).ok_or_else(empty_error)?;
        let stopped_error = || io::Error::new(io::ErrorKind::NotConnected, "this replica has ended");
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

    /// The next rows in the order of their keys, about `bytes_max` bytes; none at the end.
    ///
    /// # Errors
    /// The disk failed or holds damaged bytes.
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

    /// The digest of everything in it, as replicas are compared by: equal to what a restore up to its position says.
    ///
    /// # Errors
    /// As [`Self::rows`].
    pub fn digest(&self) -> io::Result<String> {
        hash_rows(&*self.view, self.space, self.digest_format)
    }
}
