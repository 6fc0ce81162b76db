//! Replaces the deletion of a short range of packs with a deletion of each key. After every range deletion, the next
//! read sorts all range tombstones of RocksDB's memtable again.

use crate::keys::TelemetrySpace;
use crate::storage::StateOp;

const KEYS_MAX: u64 = 128;

pub fn expand(ops: Vec<StateOp>) -> Vec<StateOp> {
    if ops.iter().all(|op| keys_of(op).is_none()) {
        return ops;
    }
    let mut expanded = Vec::with_capacity(ops.len());
    for op in ops {
        match keys_of(&op) {
            Some(keys) => expanded.extend(keys.into_iter().map(|key| StateOp::Delete { key })),
            None => expanded.push(op),
        }
    }
    expanded
}

fn keys_of(op: &StateOp) -> Option<Vec<Vec<u8>>> {
    let StateOp::DeleteRange { from, to } = op else {
        return None;
    };
    let (first, end) = (TelemetrySpace::of_pack(from)?.2, TelemetrySpace::of_pack(to)?.2);
    let device = from.strip_suffix(&first.to_be_bytes())?;
    let is_short = to.strip_suffix(&end.to_be_bytes())? == device && end.saturating_sub(first) <= KEYS_MAX;
    is_short.then(|| (first..end).map(|seq| [device, &seq.to_be_bytes()].concat()).collect())
}
