//! Rebuilds a damaged store from the intact blocks of its table files (`docs/internals/adr/0143`). RocksDB's own repair
//! discards a whole file for one bad block.
//!
//! The files are merged by key and sequence number into a new store. Each is deleted once its rows are durable there, so
//! little free space is needed, and an interrupted merge continues after the last key. A row whose newest version is
//! lost may reappear in an older one.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use rocksdb_encryption::{apply_keystream, TableKey, HEADER_BYTES};

use super::table_blocks::{find_blocks, read_block, TableChange, TableEntry};
use super::{on_disk, table_keys, RocksState, StateAccess, StateOptions};
use crate::disk_space::{is_full, DiskFullWait};
use crate::encryption::ValueCipher;
use crate::file::{read_intact_pages, sync_dir};
use crate::{StateBatch, StateOp, StateStore, StorageOpenError};

/// Each batch is flushed. A write that RocksDB has stalled behind a full disk does not resume when there is space.
const BATCH_BYTES: usize = 4 << 20;

/// Replaces the store in `dir`, which need not exist.
pub fn rebuild(dir: &Path, options: &StateOptions) -> io::Result<()> {
    // Its hard links would keep the space of the deleted files.
    on_disk::clear(dir)?;
    let target_dir = dir.with_extension("salvaged");
    let target = open_target(&target_dir, options)?;
    let mut merge = TableMerge::open(dir, &options.cipher)?;
    let mut last_key = target.last_key()?;
    let (mut batch, mut batch_bytes) = (StateBatch::default(), 0);
    while let Some(TableEntry { key, sequence, change }) = merge.pop() {
        // The newest version of a key comes first.
        if last_key.as_ref().is_some_and(|last| key <= *last) {
            continue;
        }
        last_key = Some(key.clone());
        if let (TableChange::Put(value), false) = (change, merge.is_deleted(&key, sequence)) {
            batch_bytes += key.len() + value.len();
            batch.ops.push(StateOp::Put { key, value });
        }
        if batch_bytes >= BATCH_BYTES {
            target.write(std::mem::take(&mut batch))?;
            batch_bytes = 0;
            flush(&target)?;
            merge.finished.drain(..).try_for_each(fs::remove_file)?;
        }
    }
    target.write(batch)?;
    flush(&target)?;
    drop(target);
    if dir.exists() {
        fs::remove_dir_all(dir)?;
    }
    fs::rename(target_dir, dir)?;
    sync_dir(dir.parent().unwrap_or(dir))
}

/// Waits while the disk is full.
fn flush(target: &RocksState) -> io::Result<()> {
    let mut waiting = DiskFullWait::new("state");
    loop {
        match target.flush() {
            // About a second, because RocksDB logs each attempt.
            Err(error) if is_full(&error) => (0..100).for_each(|_| waiting.pause()),
            outcome => return outcome,
        }
    }
}

fn open_target(dir: &Path, options: &StateOptions) -> io::Result<RocksState> {
    let options = StateOptions {
        access: StateAccess::ReadWrite,
        must_exist: false,
        ..options.clone()
    };
    let opened = match RocksState::open(dir, options.clone()) {
        Ok(target) if target.last_key().is_ok() => return Ok(target),
        Err(error @ StorageOpenError::Disk { .. }) => Err(error),
        damaged => {
            drop(damaged);
            fs::remove_dir_all(dir)?;
            RocksState::open(dir, options)
        }
    };
    opened.map_err(io::Error::other)
}

/// Reads the intact rows of one file in order.
struct TableCursor {
    path: PathBuf,
    file: File,
    key: Option<TableKey>,
    blocks: std::vec::IntoIter<Range<usize>>,
    entries: std::vec::IntoIter<TableEntry>,
}

impl TableCursor {
    /// Also returns the file's deleted ranges.
    fn open(path: &Path, cipher: &ValueCipher) -> io::Result<(Self, Vec<TableEntry>)> {
        let file = File::open(path)?;
        let size = file.metadata()?.len() as usize;
        let key = table_keys::key(cipher, &read_intact_pages(&file, 0..size.min(HEADER_BYTES)))?;
        let mut cursor = Self {
            path: path.to_owned(),
            file,
            key,
            blocks: Default::default(),
            entries: Default::default(),
        };
        let contents = find_blocks(&cursor.read(0..size - cursor.header_bytes()));
        cursor.blocks = contents.blocks.into_iter();
        Ok((cursor, contents.deleted_ranges))
    }

    fn header_bytes(&self) -> usize {
        self.key.map_or(0, |_| HEADER_BYTES)
    }

    fn read(&self, range: Range<usize>) -> Vec<u8> {
        let start = range.start + self.header_bytes();
        let mut bytes = read_intact_pages(&self.file, start..start + range.len());
        if let Some(key) = self.key {
            apply_keystream(key, start as u64, &mut bytes);
        }
        bytes
    }

    fn pop(&mut self) -> Option<TableEntry> {
        while self.entries.as_slice().is_empty() {
            let position = self.blocks.next()?;
            let block = read_block(&self.read(position));
            self.entries = block.map(|block| block.entries).unwrap_or_default().into_iter();
        }
        self.entries.next()
    }
}

#[derive(Default)]
struct TableMerge {
    /// In the order of their creation, each with the change of its entry in `heads`.
    tables: Vec<Option<(TableCursor, TableChange)>>,
    /// The next key and sequence number of each table.
    heads: BinaryHeap<(Reverse<Vec<u8>>, u64, usize)>,
    /// The deleted ranges that start after the current key, the first one last.
    later_ranges: Vec<TableEntry>,
    /// The sequence number and the end of the others.
    started_ranges: BinaryHeap<(u64, Vec<u8>)>,
    /// The files that have no more rows.
    finished: Vec<PathBuf>,
}

impl TableMerge {
    fn open(dir: &Path, cipher: &ValueCipher) -> io::Result<Self> {
        let mut files: Vec<(u64, PathBuf)> = Vec::new();
        for entry in dir.exists().then(|| dir.read_dir()).transpose()?.into_iter().flatten() {
            let entry = entry?;
            let name = entry.file_name();
            let number = name.to_str().and_then(|name| name.strip_suffix(".sst")?.parse().ok());
            files.extend(number.map(|number| (number, entry.path())));
        }
        files.sort_unstable();
        let mut merge = Self::default();
        for (_, path) in files {
            match TableCursor::open(&path, cipher) {
                Ok((cursor, deleted_ranges)) => {
                    merge.later_ranges.extend(deleted_ranges);
                    merge.tables.push(None);
                    merge.advance(merge.tables.len() - 1, cursor);
                }
                Err(error) if is_intact_despite(&error) => return Err(error),
                Err(error) => tracing::error!(file = %path.display(), %error, "failed to read any row of a table"),
            }
        }
        merge.later_ranges.sort_unstable_by(|a, b| b.key.cmp(&a.key));
        Ok(merge)
    }

    fn advance(&mut self, table: usize, mut cursor: TableCursor) {
        match cursor.pop() {
            Some(entry) => {
                self.heads.push((Reverse(entry.key), entry.sequence, table));
                self.tables[table] = Some((cursor, entry.change));
            }
            None => self.finished.push(cursor.path),
        }
    }

    fn pop(&mut self) -> Option<TableEntry> {
        let (Reverse(key), sequence, table) = self.heads.pop()?;
        let (cursor, change) = self.tables[table].take()?;
        self.advance(table, cursor);
        Some(TableEntry { key, sequence, change })
    }

    /// Keys must ascend from call to call.
    fn is_deleted(&mut self, key: &[u8], sequence: u64) -> bool {
        while let Some(range) = self.later_ranges.pop_if(|range| *range.key <= *key) {
            if let TableChange::DeleteRange(end) = range.change {
                self.started_ranges.push((range.sequence, end));
            }
        }
        while self.started_ranges.peek().is_some_and(|(_, end)| **end <= *key) {
            self.started_ranges.pop();
        }
        self.started_ranges.peek().is_some_and(|(newest, _)| *newest > sequence)
    }
}

/// Whether the error is no reason to give up a file.
fn is_intact_despite(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::PermissionDenied || cluster_base::fatal::is_resource_exhaustion(error)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::os::unix::fs::FileExt as _;

    use super::*;
    use crate::encryption::DataKeyId;
    use crate::rocks::BlockCache;

    fn rows(state: &RocksState) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let mut rows = BTreeMap::new();
        let mut insert = |key: &[u8], value: &[u8]| rows.insert(key.to_vec(), value.to_vec()).is_none();
        state.view().scan(&[], &[u8::MAX], &mut insert).unwrap();
        rows
    }

    /// The first half of the rows compresses, and the second does not. A second file changes some of them.
    fn fill(state: &RocksState) {
        let key = |number: u32| number.to_be_bytes().to_vec();
        let put = |number: u32| {
            let word = |index: u32| xxhash_rust::xxh3::xxh3_64(&key(number * 200 + index * (number / 500)));
            let (key, value) = (key(number), (0..128).flat_map(|it| word(it).to_le_bytes()).collect());
            StateOp::Put { key, value }
        };
        let (from, to, value) = (key(100), key(200), vec![1]);
        let changes = vec![
            StateOp::DeleteRange { from, to },
            StateOp::Delete { key: key(7) },
            StateOp::Put { key: key(150), value },
        ];
        for ops in [(0..1_000).map(put).collect(), changes] {
            state.write(StateBatch { ops }).unwrap();
            state.flush().unwrap();
        }
    }

    /// Overwrites 512 bytes of the largest file, at the offset for its size.
    fn check(is_encrypted: bool, offset_of: fn(u64) -> u64, lost: Range<usize>) {
        let (parent, options) = (
            tempfile::tempdir().unwrap(),
            StateOptions::new(BlockCache::new(1 << 20)),
        );
        if is_encrypted {
            options.cipher.insert(DataKeyId::new([1, 2, 3]), &[7; 32]);
            options.cipher.activate(DataKeyId::new([1, 2, 3]));
        }
        let dir = parent.path().join("state");
        let state = RocksState::open(&dir, options.clone()).unwrap();
        fill(&state);
        let expected = rows(&state);
        drop(state);
        let files = dir.read_dir().unwrap().map(|entry| entry.unwrap().path());
        let largest = files.max_by_key(|file| file.metadata().unwrap().len()).unwrap();
        let offset = offset_of(largest.metadata().unwrap().len());
        let file = File::options().write(true).open(largest).unwrap();
        file.write_all_at(&[0; 512], offset).unwrap();
        fs::remove_file(dir.join("CURRENT")).unwrap();

        let access = StateAccess::Salvage;
        let found = rows(&RocksState::open(&dir, StateOptions { access, ..options }).unwrap());
        assert!(found.iter().all(|(key, value)| expected.get(key) == Some(value)));
        let missing = expected.len() - found.len();
        assert!(lost.contains(&missing), "{missing} rows are lost at offset {offset}");
    }

    #[test]
    fn damage_costs_only_the_rows_of_its_blocks() {
        for is_encrypted in [false, true] {
            check(is_encrypted, |size| size / 2, 1..19);
            check(is_encrypted, |size| size - 512, 0..1);
            check(is_encrypted, |size| size - 2_000, 0..1);
        }
    }
}
