//! Answers reads of kinds of rows that a shard does not have. Loading a device looks for several optional rows, and
//! each miss would check the memtables and a filter in every level.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard};

use crate::keys::{self, KeyRange, GENERATION_PREFIX_LEN};

/// A generation's prefix and the byte after it.
type KindPrefix = [u8; GENERATION_PREFIX_LEN + 1];

/// Whether each kind is empty. A kind that was written never becomes empty again, so a concurrent read cannot hide it.
#[derive(Default)]
pub struct EmptyKinds(Mutex<BTreeMap<u64, bool>>);

impl EmptyKinds {
    /// Must be called before the rows become visible.
    pub fn before_write<'a>(&self, keys: impl IntoIterator<Item = &'a [u8]>) {
        let mut previous = None;
        for kind in keys.into_iter().filter_map(kind_of) {
            if previous.replace(kind) != Some(kind) {
                self.lock().insert(u64::from_be_bytes(*kind), false);
            }
        }
    }

    /// Whether `key` belongs to an empty kind. Calls `has_rows` for the first key of a kind.
    pub fn contains(&self, key: &[u8], has_rows: impl FnOnce(KeyRange) -> io::Result<bool>) -> io::Result<bool> {
        let Some(kind) = kind_of(key) else { return Ok(false) };
        let number = u64::from_be_bytes(*kind);
        if let Some(&is_empty) = self.lock().get(&number) {
            return Ok(is_empty);
        }
        let is_empty = !has_rows(keys::prefixed(kind.to_vec()))?;
        Ok(*self.lock().entry(number).or_insert(is_empty))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, bool>> {
        self.0.lock().expect("lock is not poisoned")
    }
}

fn kind_of(key: &[u8]) -> Option<&KindPrefix> {
    key.first_chunk().filter(|kind| kind[0] == keys::SHARD)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rocksdb::perf::{set_perf_stats, PerfContext, PerfMetric, PerfStatsLevel};

    use super::*;
    use crate::rocks::{BlockCache, RocksState, StateOptions};
    use crate::{StateBatch, StateOp, StateStore};

    #[test]
    fn a_write_during_the_first_read_is_not_hidden() {
        let (kinds, key) = (EmptyKinds::default(), &b"S000001ra"[..]);
        let outdated = |_| {
            kinds.before_write([key]);
            Ok(false)
        };
        assert!(!kinds.contains(key, outdated).unwrap());
    }

    #[test]
    fn only_kinds_without_rows_are_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Arc::new(RocksState::open(dir.path(), StateOptions::new(BlockCache::new(1 << 20))).unwrap());
        let keys @ [loaded, written, absent] = [b"S000001la", b"S000001wa", b"S000001xa"];
        let found = |state: &RocksState| keys.map(|key| state.get(key).unwrap().is_some());
        let state = open();
        assert_eq!(found(&state), [false; 3]);

        let mut load = state.clone().start_load();
        load.add(&mut [(loaded.to_vec(), &[][..])].into_iter()).unwrap();
        load.finish().unwrap();
        let ops = vec![StateOp::Put {
            key: written.to_vec(),
            value: Vec::new(),
        }];
        state.write(StateBatch { ops }).unwrap();
        assert_eq!(found(&state), [true, true, false]);

        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut counters = PerfContext::default();
        counters.reset();
        state.get(absent).unwrap();
        state.get(written).unwrap();
        assert_eq!(counters.metric(PerfMetric::GetFromMemtableCount), 1);

        state.flush().unwrap();
        drop((load, state));
        assert_eq!(found(&open()), [true, true, false]);
    }
}
