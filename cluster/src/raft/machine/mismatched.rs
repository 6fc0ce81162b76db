//! A bounded in-memory record of items in applied entries that had no effect.

use std::collections::BTreeMap;

use super::shared::GroupShared;
use crate::raft::types::ApplyResult;

/// Number of entries with mismatched items retained per group. Such entries are rare.
const MISMATCHED_MAX: usize = 1024;

/// The items without effect, by log index, for later readers of the log.
#[derive(Default)]
pub(super) struct MismatchedItems(BTreeMap<u64, Vec<u32>>);

impl MismatchedItems {
    fn record(&mut self, index: u64, applied: &ApplyResult) {
        let items = applied.mismatched.iter().chain(&applied.quarantined).copied();
        self.0.insert(index, items.collect());
        while self.0.len() > MISMATCHED_MAX {
            self.0.pop_first();
        }
    }
}

impl GroupShared {
    /// The indexes of the items of an applied entry that had no effect.
    pub fn mismatched_at(&self, index: u64) -> Vec<u32> {
        let mismatched = self.mismatched.lock().expect("lock is not poisoned");
        mismatched.0.get(&index).cloned().unwrap_or_default()
    }

    pub(super) fn record_mismatched(&self, index: u64, applied: &ApplyResult) {
        if !(applied.mismatched.is_empty() && applied.quarantined.is_empty()) {
            let mut mismatched = self.mismatched.lock().expect("lock is not poisoned");
            mismatched.record(index, applied);
        }
    }
}
