//! A view of the store's files that bypasses all in-memory data. The scrubber uses it to detect corruption.
//!
//! It reads hard links, so the store can continue to run and delete files.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use cluster_base::faults::DiskFaults;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{Options, ReadOptions, DB};

use super::state::{scan, verify_value};
use super::{before_read, io_error};
use crate::StateView;

/// Block cache size. Each block is read only once.
pub const CACHE_BYTES: usize = 1 << 20;
const READ_AHEAD_BYTES: usize = 1 << 20;

pub struct CheckpointView {
    faults: Option<Arc<dyn DiskFaults>>,
    /// Closed before its directory is removed.
    db: Option<DB>,
    dir: PathBuf,
}

/// The directory in which RocksDB prepares a checkpoint of the store in `dir`, and that of the finished one.
fn checkpoint_dirs(dir: &Path) -> [PathBuf; 2] {
    ["scrub.tmp", "scrub"].map(|extension| dir.with_extension(extension))
}

pub fn has_checkpoint(dir: &Path) -> bool {
    checkpoint_dirs(dir).iter().any(|it| it.exists())
}

/// Removes a checkpoint left by a process that exited during a scrub.
pub fn clear(dir: &Path) -> io::Result<()> {
    checkpoint_dirs(dir)
        .iter()
        .try_for_each(|it| match fs::remove_dir_all(it) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        })
}

impl CheckpointView {
    pub fn open(live: &DB, dir: &Path, options: &Options, faults: Option<Arc<dyn DiskFaults>>) -> io::Result<Self> {
        clear(dir)?;
        // Created first, so that a failure removes the checkpoint.
        let mut view = Self {
            faults,
            db: None,
            dir: dir.to_owned(),
        };
        let [_, checkpoint_path] = checkpoint_dirs(dir);
        let checkpoint = Checkpoint::new(live).map_err(|e| io_error(&e))?;
        checkpoint
            .create_checkpoint(&checkpoint_path)
            .map_err(|e| io_error(&e))?;
        let db = DB::open_for_read_only(options, &checkpoint_path, false).map_err(|e| io_error(&e))?;
        view.db = Some(db);
        Ok(view)
    }

    fn db(&self) -> &DB {
        self.db.as_ref().expect("the database is taken only on drop")
    }
}

impl Drop for CheckpointView {
    fn drop(&mut self) {
        drop(self.db.take());
        if let Err(error) = clear(&self.dir) {
            tracing::warn!(%error, "failed to remove the scrub checkpoint");
        }
    }
}

impl StateView for CheckpointView {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        before_read(&self.faults)?;
        verify_value(self.db().get_pinned(key))
    }

    fn scan(&self, from: &[u8], to: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()> {
        before_read(&self.faults)?;
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(to);
        options.set_readahead_size(READ_AHEAD_BYTES);
        scan(self.db().raw_iterator_opt(options), from, each)
    }
}
