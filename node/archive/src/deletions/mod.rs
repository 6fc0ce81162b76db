//! The tenant's list of deletions, which serves erasures and retention policies (`docs/internals/adr/0129`).
//!
//! Queries apply a deletion as soon as it is listed. One node rewrites the files for all pending deletions together,
//! waits for the queries that still read the old files, and deletes those.

mod conditions;
mod driver;
mod expired;
mod list;
mod readers;
mod repetition;
mod rewrite;
mod selector;
#[cfg(test)]
mod tests;
mod unfinished;

use std::sync::Arc;

use cluster::api::ErasureTargets;
use serde::{Deserialize, Serialize};

pub(crate) use driver::{run, DeletionWork};
pub use expired::ExpiredErasures;
pub(crate) use list::DeletionList;
pub(crate) use readers::{PendingDeletions, ReaderLease};
pub(crate) use repetition::missing_erasures_from;
pub use selector::ErasureScope;
pub(crate) use selector::{Fate, PolicyChange, Selector};
pub(crate) use unfinished::UnfinishedRewrites;

/// A record of the manifest.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Deletion {
    pub stage: DeletionStage,
    /// When it reached its stage.
    pub since_ms: u64,
    /// Dropped once no file has such rows, because it names devices and values.
    pub selection: Option<Arc<Selection>>,
    pub erased: ErasedRows,
    /// Why the last attempt failed.
    pub failure: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeletionStage {
    /// The shards may still have such rows, and a flush may still archive them.
    Announced,
    /// Only files have such rows.
    Ready,
    /// Only replaced files have such rows.
    Rewritten,
    Done,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Selection {
    Erasure(ErasureTargets),
    PolicyChange(PolicyChange),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasedRows {
    /// Raw files that contained such rows.
    pub files: u64,
    pub rows: u64,
    pub rollup_rows: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeletionState {
    /// With what it waits for.
    Waiting(String),
    /// It is retried.
    Failed(String),
    /// No object in the store has the rows any more.
    Done(ErasedRows),
}

impl Deletion {
    fn new(selection: Selection, stage: DeletionStage, now_ms: u64) -> Self {
        Self {
            stage,
            since_ms: now_ms,
            selection: Some(Arc::new(selection)),
            erased: ErasedRows::default(),
            failure: None,
        }
    }

    fn state(&self) -> DeletionState {
        match (self.stage, &self.failure) {
            (DeletionStage::Done, _) => DeletionState::Done(self.erased),
            (_, Some(failure)) => DeletionState::Failed(failure.clone()),
            (DeletionStage::Rewritten, None) => {
                DeletionState::Waiting("the old files are deleted when no query reads them any more".to_owned())
            }
            (_, None) => DeletionState::Waiting("the archive is being rewritten".to_owned()),
        }
    }
}
