//! Converts a batch of the state store to a write batch of RocksDB.

use rocksdb::WriteBatch;

use crate::{sealed, StateBatch, StateOp};

/// Orders the operations by key, as far as that does not change their result. The memtable finds the place of a key
/// much faster if it is next to the previous one.
pub fn sort(batch: &mut StateBatch) {
    for ops in batch.ops.split_mut(|op| key_of(op).is_none()) {
        ops.sort_by(|a, b| key_of(a).cmp(&key_of(b)));
    }
}

pub fn written_keys(batch: &StateBatch) -> impl Iterator<Item = &[u8]> {
    batch
        .ops
        .iter()
        .filter(|op| matches!(op, StateOp::Put { .. }))
        .filter_map(key_of)
}

pub fn encode(batch: &StateBatch) -> WriteBatch {
    let mut sealed_value = Vec::new();
    let mut rows = WriteBatch::with_capacity_bytes(batch.ops.iter().map(estimated_size).sum());
    for op in &batch.ops {
        match op {
            StateOp::Put { key, value } => {
                sealed_value.clear();
                sealed::seal_into(&mut sealed_value, value);
                rows.put(key, &sealed_value);
            }
            StateOp::Delete { key } => rows.delete(key),
            // RocksDB treats an inverted range as corruption, so it is skipped.
            StateOp::DeleteRange { from, to } if from < to => rows.delete_range(from, to),
            StateOp::DeleteRange { .. } => {}
        }
    }
    rows
}

/// Estimates an operation's size in a write batch, for preallocation.
fn estimated_size(op: &StateOp) -> usize {
    const FRAMING: usize = 32;
    FRAMING
        + match op {
            StateOp::Put { key, value } => key.len() + value.len(),
            StateOp::Delete { key } => key.len(),
            StateOp::DeleteRange { from, to } => from.len() + to.len(),
        }
}

/// Returns `None` for a range.
fn key_of(op: &StateOp) -> Option<&[u8]> {
    match op {
        StateOp::Put { key, .. } | StateOp::Delete { key } => Some(key),
        StateOp::DeleteRange { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sorting_keeps_the_order_of_operations_on_the_same_key() {
        let put = |key: u8| StateOp::Put {
            key: vec![key],
            value: Vec::new(),
        };
        let delete = |key: u8| StateOp::Delete { key: vec![key] };
        let range = || StateOp::DeleteRange {
            from: vec![0],
            to: vec![9],
        };
        let mut batch = StateBatch {
            ops: vec![put(5), delete(3), delete(5), put(3), range(), put(2), put(1)],
        };
        sort(&mut batch);
        assert_eq!(
            batch.ops,
            [delete(3), put(3), put(5), delete(5), range(), put(1), put(2)]
        );
    }
}
