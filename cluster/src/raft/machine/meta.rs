//! A group's metadata record: its active generation and applied index.

use serde::{Deserialize, Serialize};

use crate::raft::types::{term_of, LogId, StoredMembership};

/// Number of term changes retained per group. Older receipts are reported as `unknown`.
const TERMS_MAX: usize = 4096;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RaftPosition {
    pub term: u64,
    pub index: u64,
}

/// Records which generation of a group's rows is active and up to which entry it is applied.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupMeta {
    pub generation: u32,
    pub applied: Option<LogId>,
    pub membership: StoredMembership,
    /// (term, its first applied index), oldest first.
    pub terms: Vec<(u64, u64)>,
}

impl GroupMeta {
    /// Whether `newer` differs only in its applied index.
    pub(super) fn only_advanced(&self, newer: &Self) -> bool {
        self.generation == newer.generation
            && self.terms.len() == newer.terms.len()
            && self.terms.last() == newer.terms.last()
            && self.membership.log_id() == newer.membership.log_id()
    }

    pub(super) fn advance(&mut self, id: LogId) {
        assert!(
            self.applied.is_none_or(|last| last.index < id.index),
            "entry {id} was applied after {:?}",
            self.applied
        );
        let term = term_of(&id);
        if self.terms.last().is_none_or(|(last, _)| *last < term) {
            self.terms.push((term, id.index));
            if self.terms.len() > TERMS_MAX {
                self.terms.remove(0);
            }
        }
        self.applied = Some(id);
    }

    pub fn applied_index(&self) -> u64 {
        self.applied.map_or(0, |id| id.index)
    }

    /// The term of the applied entry at `index`, if it is still retained.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        if index > self.applied_index() {
            return None;
        }
        self.terms
            .iter()
            .rev()
            .find(|(_, first)| *first <= index)
            .map(|(term, _)| *term)
    }
}
