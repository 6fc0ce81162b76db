//! Accounts for the disk space that compactions need, and for the key ranges in which they could free some.

use std::collections::BTreeMap;
use std::sync::Mutex;

use rocksdb::{Options, DB};

use crate::keys::{KeyRange, GENERATION_PREFIX_LEN};
use crate::{CompactionLoad, StateOp};

/// The input limit of a compaction, in files of the target size.
const COMPACTION_FILES_MAX: u64 = 16;
/// Limits the space of concurrent compactions, 1 GiB each, to a small part of the disk.
const DISK_BYTES_PER_COMPACTION: u64 = 64 << 30;
/// Writes slow down at 3 unflushed memtables, and at 40 files in level 0.
const BACKLOG_MEMTABLES: u64 = 2;
const BACKLOG_FILES: u64 = 24;

/// Sizes files and levels so that a compaction needs only a small part of the disk. From 16 GiB on, files have
/// RocksDB's default size.
#[derive(Clone, Copy)]
pub struct LevelSizes {
    pub file_bytes: u64,
    /// Maximum concurrent compactions, at least 1.
    pub compactions: u16,
}

impl LevelSizes {
    pub fn new(disk_bytes: u64, compaction_threads: u16) -> Self {
        let fitting = u16::try_from(disk_bytes / DISK_BYTES_PER_COMPACTION).unwrap_or(u16::MAX);
        Self {
            file_bytes: (disk_bytes / 256).clamp(1 << 20, 64 << 20),
            compactions: compaction_threads.min(fitting).max(1),
        }
    }

    pub fn configure(self, options: &mut Options, memtable_bytes_max: usize) {
        // After running out of space, RocksDB also reserves this much before it compacts.
        options.set_write_buffer_size(memtable_bytes_max.min(4 * self.file_bytes as usize));
        options.set_target_file_size_base(self.file_bytes);
        options.set_max_bytes_for_level_base(4 * self.file_bytes);
        options.set_max_compaction_bytes(COMPACTION_FILES_MAX * self.file_bytes);
    }

    pub fn load(self, db: &DB) -> CompactionLoad {
        let number = |name: &str| db.property_int_value(name).ok().flatten().unwrap_or(0);
        let table = db
            .property_value("rocksdb.levelstats")
            .ok()
            .flatten()
            .unwrap_or_default();
        // Each row has a level, its number of files and its size in MiB.
        let mib = table
            .lines()
            .filter_map(|row| row.split_whitespace().nth(2)?.parse::<u64>().ok());
        let levels: Vec<u64> = mib.map(|mib| mib << 20).collect();
        // The files of level 0 span all keys, so they are compacted with the entire next level, whatever its size.
        let first: u64 = levels.iter().take(number("rocksdb.base-level") as usize + 1).sum();
        let each = COMPACTION_FILES_MAX * self.file_bytes;
        let concurrent = first.max(each) + u64::from(self.compactions - 1) * each;
        CompactionLoad {
            level0_space_bytes: first,
            stored_bytes: levels.iter().sum(),
            debt_bytes: number("rocksdb.estimate-pending-compaction-bytes"),
            is_stalling_writes: number("rocksdb.is-write-stopped") + number("rocksdb.actual-delayed-write-rate") > 0,
            is_backlogged: number("rocksdb.num-immutable-mem-table") >= BACKLOG_MEMTABLES
                || number("rocksdb.num-files-at-level0") >= BACKLOG_FILES,
            space_bytes: concurrent.min(levels.iter().sum()),
        }
    }
}

/// For each kind of row of each generation, one range that covers all deletions.
pub struct DeletedRanges(Mutex<BTreeMap<Vec<u8>, KeyRange>>);

impl Default for DeletedRanges {
    /// An earlier process may have deleted anything.
    fn default() -> Self {
        let everything = KeyRange {
            from: Vec::new(),
            to: vec![u8::MAX],
        };
        Self(Mutex::new(BTreeMap::from([(Vec::new(), everything)])))
    }
}

impl DeletedRanges {
    pub fn record(&self, ops: &[StateOp]) {
        let mut ranges = self.0.lock().expect("lock is not poisoned");
        for op in ops {
            let (from, to) = match op {
                StateOp::Put { .. } => continue,
                StateOp::Delete { key } => (key, key),
                StateOp::DeleteRange { from, to } => (from, to),
            };
            let kind = from.get(..=GENERATION_PREFIX_LEN).unwrap_or(from);
            let Some(range) = ranges.get_mut(kind) else {
                ranges.insert(
                    kind.to_vec(),
                    KeyRange {
                        from: from.clone(),
                        to: to.clone(),
                    },
                );
                continue;
            };
            if *from < range.from {
                range.from.clone_from(from);
            }
            if *to > range.to {
                range.to.clone_from(to);
            }
        }
    }

    /// See [`crate::StateStore::take_deleted`].
    pub fn take(&self, only_generations: bool) -> Vec<KeyRange> {
        let mut taken: Vec<KeyRange> = Vec::new();
        self.0.lock().expect("lock is not poisoned").retain(|kind, range| {
            let is_taken = !only_generations || (1..=GENERATION_PREFIX_LEN).contains(&kind.len());
            // The range of all keys replaces no other, because a disk may be too full to compact it.
            if is_taken
                && taken
                    .last()
                    .is_none_or(|covering| covering.from.is_empty() || covering.to < range.to)
            {
                taken.push(range.clone());
            }
            !is_taken
        });
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletions_are_reported_once_per_kind_of_row() {
        let range = |from: &str, to: &str| KeyRange {
            from: from.into(),
            to: to.into(),
        };
        let deleted = DeletedRanges::default();
        deleted.record(&[StateOp::Delete { key: "S000003t".into() }]);
        assert_eq!((deleted.take(true).len(), deleted.take(false).len()), (0, 2));
        deleted.record(&["S000002tm", "S000002ta", "S000002tz"].map(|key| StateOp::Delete { key: key.into() }));
        deleted.record(&[StateOp::DeleteRange {
            from: "S000001".into(),
            to: "S000002".into(),
        }]);
        assert_eq!(deleted.take(true), [range("S000001", "S000002")]);
        assert_eq!(deleted.take(false), [range("S000002ta", "S000002tz")]);
        assert_eq!(deleted.take(false), []);
    }
}
