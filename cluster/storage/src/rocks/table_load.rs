//! Writes a bulk load as table files and adds them to RocksDB. Through the memtable, every row would be rewritten once
//! for each level.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster_base::faults::DiskFaults;
use rocksdb::{ErrorKind, IngestExternalFileOptions, Options, SstFileWriter, DB};
use self_cell::self_cell;

use super::empty_kinds::EmptyKinds;
use super::io_error;
use crate::bulk_load::BulkLoad;
use crate::sealed;

const FILE_PREFIX: &str = "load-";
/// Unsynced bytes of a file. One large fsync would delay those of the log.
const UNSYNCED_BYTES_MAX: u64 = 2 << 20;

self_cell! {
    struct TableWriter {
        owner: Arc<Options>,
        #[covariant]
        dependent: SstFileWriter,
    }
}

pub struct TableLoad {
    db: Arc<DB>,
    options: Arc<Options>,
    empty_kinds: Arc<EmptyKinds>,
    path: PathBuf,
    file_bytes: u64,
    faults: Option<Arc<dyn DiskFaults>>,
    writer: Option<TableWriter>,
    synced_bytes: u64,
}

impl TableLoad {
    /// `number` must be unique among the loads of the store.
    pub fn new(
        db: Arc<DB>,
        options: Arc<Options>,
        empty_kinds: Arc<EmptyKinds>,
        number: u32,
        file_bytes: u64,
        faults: Option<Arc<dyn DiskFaults>>,
    ) -> Self {
        Self {
            // Only files with this extension are encrypted.
            path: db.path().join(format!("{FILE_PREFIX}{number}.sst")),
            db,
            options,
            empty_kinds,
            file_bytes,
            faults,
            writer: None,
            synced_bytes: 0,
        }
    }

    /// Returns the size of the current file.
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<u64, rocksdb::Error> {
        self.empty_kinds.before_write([key]);
        let writer = match &mut self.writer {
            Some(writer) => writer,
            empty => {
                let writer = TableWriter::new(self.options.clone(), |options| SstFileWriter::create(options));
                writer.borrow_dependent().open(&self.path)?;
                empty.insert(writer)
            }
        };
        writer.with_dependent_mut(|_, writer| writer.put(key, value).map(|()| writer.file_size()))
    }

    fn ingest(&self, may_block_writes: bool) -> Result<(), rocksdb::Error> {
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        options.set_allow_blocking_flush(may_block_writes);
        match self.db.ingest_external_file_opts(&options, vec![&self.path]) {
            // The memtable contains a deletion of this range.
            Err(error) if error.kind() == ErrorKind::InvalidArgument && !may_block_writes => {
                self.db.flush().and_then(|()| self.ingest(true))
            }
            outcome => outcome,
        }
    }
}

impl BulkLoad for TableLoad {
    fn add(&mut self, rows: &mut dyn Iterator<Item = (Vec<u8>, &[u8])>) -> io::Result<()> {
        if let Some(faults) = &self.faults {
            faults.before_write()?;
        }
        let mut sealed_value = Vec::new();
        for (key, value) in rows {
            sealed_value.clear();
            sealed::seal_into(&mut sealed_value, value);
            let bytes = self.put(&key, &sealed_value).map_err(|e| io_error(&e))?;
            if bytes >= self.file_bytes {
                self.finish()?;
            } else if bytes >= self.synced_bytes + UNSYNCED_BYTES_MAX {
                self.synced_bytes = bytes;
                File::open(&self.path)?.sync_data()?;
            }
        }
        Ok(())
    }

    fn finish(&mut self) -> io::Result<()> {
        let Some(mut writer) = self.writer.take() else {
            return Ok(());
        };
        self.synced_bytes = 0;
        let written = writer.with_dependent_mut(|_, writer| writer.finish());
        written.and_then(|()| self.ingest(false)).map_err(|e| io_error(&e))?;
        // RocksDB only logs a failure to unlink this name. The next file would then overwrite the added one.
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

impl Drop for TableLoad {
    fn drop(&mut self) {
        // If this fails, the next start deletes the file.
        let _ = fs::remove_file(&self.path);
    }
}

/// The files in `dir` that have not been added to the store.
pub fn unfinished_files(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let files = dir.read_dir().into_iter().flatten().flatten();
    files
        .filter(|file| file.file_name().to_string_lossy().starts_with(FILE_PREFIX))
        .map(|file| file.path())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rocks::{BlockCache, RocksState, StateOptions};
    use crate::{StateBatch, StateOp, StateStore};

    /// Its files hold 1 MiB.
    fn open(dir: &Path) -> Arc<RocksState> {
        let options = StateOptions {
            disk_bytes: 0,
            ..StateOptions::new(BlockCache::new(1 << 20))
        };
        Arc::new(RocksState::open(dir, options).unwrap())
    }

    fn start(state: &Arc<RocksState>, rows: u32) -> Box<dyn BulkLoad> {
        let value: Vec<u8> = (0..1024u32)
            .flat_map(|it| xxhash_rust::xxh3::xxh3_64(&it.to_be_bytes()).to_be_bytes())
            .collect();
        let mut load = state.clone().start_load();
        load.add(&mut (0..rows).map(|key| (key.to_be_bytes().into(), &value[..])))
            .unwrap();
        load
    }

    fn count(state: &RocksState) -> u32 {
        let mut rows = 0;
        state
            .view()
            .scan(&[], &[u8::MAX], &mut |_, _| {
                rows += 1;
                true
            })
            .unwrap();
        rows
    }

    #[test]
    fn rows_bypass_the_memtable_and_override_an_earlier_deletion() {
        let dir = tempfile::tempdir().unwrap();
        let state = open(dir.path());
        let ops = vec![StateOp::DeleteRange {
            from: vec![0],
            to: vec![1],
        }];
        state.write(StateBatch { ops }).unwrap();
        let mut load = start(&state, 300);
        assert!((200..300).contains(&count(&state)), "two files are complete");
        load.finish().unwrap();
        drop((load, state));
        assert_eq!(count(&open(dir.path())), 300);
    }

    #[test]
    fn an_interrupted_load_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let state = open(dir.path());
        let load = start(&state, 10);
        let file = unfinished_files(dir.path()).next().unwrap();
        assert!(
            !state.uses_only_active_key().unwrap(),
            "the key of the file is still needed"
        );
        drop((load, state));
        assert!(!file.exists());
        fs::write(&file, "left by a crash").unwrap();
        assert_eq!((count(&open(dir.path())), file.exists()), (0, false));
    }
}
