//! Reads an index without a write-back. Frequent write-backs would store every message of a slow device in its own row.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;

use super::shared::GroupShared;
use super::write_back::lock;
use crate::raft::key_space::KeySpace;
use crate::storage::keys::KeyRange;
use crate::storage::{StateOp, StateView};

/// More buffered operations are written back, because every read would go through them again.
const OPS_MAX: usize = 256;

struct OverlayView {
    stored: Box<dyn StateView>,
    /// `None` for a deleted row.
    buffered: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl GroupShared {
    /// Like [`Self::pinned`], but only the rows in `index` are current; the others are those of the last write-back.
    /// The application must write the rows of `index` with each entry, not when it is drained.
    pub fn pinned_index(&self, index: fn(KeySpace) -> KeyRange) -> io::Result<(KeySpace, Box<dyn StateView>)> {
        let overlay = self.core().and_then(|core| {
            let core = lock(&core);
            let space = core.space(self.shard);
            let view = OverlayView::new(self.store.view(), &core.buffered.batch.ops, &index(space))?;
            (!core.write_failed).then_some((space, view))
        });
        match overlay {
            Some((space, view)) if !self.is_stopped() => Ok((space, Box::new(view))),
            _ => self.pinned(),
        }
    }
}

impl OverlayView {
    /// Returns `None` if `ops` are too many, or delete a range within `index`.
    fn new(stored: Box<dyn StateView>, ops: &[StateOp], index: &KeyRange) -> Option<Self> {
        if ops.len() > OPS_MAX {
            return None;
        }
        let mut buffered = BTreeMap::new();
        for op in ops {
            let (key, value) = match op {
                StateOp::Put { key, value } => (key, Some(value)),
                StateOp::Delete { key } => (key, None),
                StateOp::DeleteRange { from, to } if *from < index.to && index.from < *to => return None,
                StateOp::DeleteRange { .. } => continue,
            };
            if (&index.from..&index.to).contains(&key) {
                buffered.insert(key.clone(), value.cloned());
            }
        }
        Some(Self { stored, buffered })
    }
}

impl StateView for OverlayView {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.buffered.get(key).cloned().map_or_else(|| self.stored.get(key), Ok)
    }

    fn scan(&self, from: &[u8], to: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()> {
        let changes = self
            .buffered
            .range::<[u8], _>((Bound::Included(from), Bound::Excluded(to.max(from))));
        let mut puts = changes
            .filter_map(|(key, value)| Some((&key[..], value.as_deref()?)))
            .peekable();
        let mut wants_more = true;
        self.stored.scan(from, to, &mut |key, value| {
            let mut earlier = std::iter::from_fn(|| puts.next_if(|(put, _)| *put <= key));
            wants_more =
                earlier.all(|(key, value)| each(key, value)) && (self.buffered.contains_key(key) || each(key, value));
            wants_more
        })?;
        if wants_more {
            puts.all(|(key, value)| each(key, value));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::storage::memory::MemoryState;
    use crate::storage::{StateBatch, StateStore};

    fn batch(changes: Vec<(u8, Option<u8>)>) -> StateBatch {
        let ops = changes.into_iter().map(|(key, value)| match value {
            Some(value) => StateOp::Put {
                key: vec![key],
                value: vec![value],
            },
            None => StateOp::Delete { key: vec![key] },
        });
        StateBatch { ops: ops.collect() }
    }

    proptest! {
        #[test]
        fn overlay_reads_what_a_write_back_would_store(
            stored in vec((0..12u8, any::<Option<u8>>()), 0..12),
            buffered in vec((0..12u8, any::<Option<u8>>()), 0..12),
            (from, to, limit) in (0..12u8, 0..13u8, 1..8usize),
        ) {
            let read = |view: &dyn StateView| {
                let mut rows = Vec::new();
                view.scan(&[from], &[to], &mut |key, value| {
                    rows.push((key[0], value[0]));
                    rows.len() < limit
                }).unwrap();
                (rows, view.get(&[from]).unwrap())
            };
            let store = MemoryState::new();
            store.write(batch(stored)).unwrap();
            let buffered = batch(buffered);
            let index = KeyRange { from: vec![0], to: vec![12] };
            let before = read(&OverlayView::new(store.view(), &buffered.ops, &index).unwrap());
            store.write(buffered).unwrap();
            prop_assert_eq!(before, read(&*store.view()));
        }
    }
}
