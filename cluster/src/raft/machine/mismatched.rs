//! Items of applied entries that changed nothing, remembered in memory and only for a while.

use std::collections::BTreeMap;

use super::shared::GroupShared;
use crate::raft::types::ApplyResult;

/// Entries with mismatched items remembered per group; each is a rarity.
const MISMATCHED_MAX: usize = 1024;

/// Which items of which entries changed nothing, by index: for those who read the log afterwards.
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
    /// Positions of the items of an applied entry that changed nothing.
    pub fn mismatched_at(&self, index: u64) -> Vec<u32> {
        let mismatched = self.mismatched.lock().expect("no holder of this lock panics");
        mismatched.0.get(&index).cloned().unwrap_or_default()
    }

    pub(super) fn record_mismatched(&self, index: u64, applied: &ApplyResult) {
        if !(applied.mismatched.is_empty() && applied.quarantined.is_empty()) {
            let mut mismatched = self.mismatched.lock().expect("no holder of this lock panics");
            mismatched.record(index, applied);
        }
    }
}
