//! Knows the time of each device's newest archived row, so that a query for it skips all later files
//! (`docs/internals/adr/0131`).
//!
//! The index is a list of sorted objects, *runs*. A commit adds one for its raw files, and then merges some of them. For
//! every file with the index's generation and every device in it, some run has an entry that is at least as new as the
//! device's rows there. Other files are searched without the index.

mod correction;
mod newest;
mod run;
mod upkeep;

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use worker_protocol::file::DataFile;

use crate::error::Result;
use crate::folder::TenantFolder;
use crate::manifest::FileCommit;
use crate::tenant::TenantArchive;
pub use newest::NewestFiles;
pub(crate) use run::{entries_of, IndexEntry};

pub const RUNS: &str = "devices";
/// 64 MiB. A file whose entries were dropped is indexed later.
const UNCOMMITTED_ENTRIES_MAX: usize = 4 << 20;
const UNCOMMITTED_FILES_MAX: usize = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DeviceIndex {
    /// How often the index was given up because a run was lost.
    pub resets: u32,
    /// Oldest first. Only their paths, sizes, checksums and times of creation are set.
    pub runs: Vec<DataFile>,
}

impl DeviceIndex {
    /// The [`DataFile::index_generation`] of the files that the runs cover.
    pub fn generation(&self) -> u32 {
        self.resets + 1
    }

    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

/// The entries of uploaded files, from the end of their task until their commit.
#[derive(Default)]
pub(crate) struct UncommittedEntries(VecDeque<(String, Vec<IndexEntry>)>);

impl UncommittedEntries {
    pub fn insert(&mut self, path: String, entries: Vec<IndexEntry>) {
        self.0.push_back((path, entries));
        let count = |files: &VecDeque<(String, Vec<_>)>| files.iter().map(|(_, it)| it.len()).sum::<usize>();
        while self.0.len() > UNCOMMITTED_FILES_MAX || count(&self.0) > UNCOMMITTED_ENTRIES_MAX {
            self.0.pop_front();
        }
    }

    fn take(&mut self, path: &str) -> Option<Vec<IndexEntry>> {
        let position = self.0.iter().position(|(known, _)| known == path)?;
        self.0.remove(position).map(|(_, entries)| entries)
    }
}

/// A run that a commit adds, and the paths of the commit's files that it covers.
#[derive(Clone, Debug)]
pub struct IndexAddition {
    pub run: DataFile,
    pub paths: Vec<String>,
}

impl TenantArchive {
    /// Uploads the run for a commit's new raw files.
    pub(crate) async fn index_uploads(&self, commit: &mut FileCommit) -> Result<()> {
        let (mut entries, mut paths) = (Vec::new(), Vec::new());
        for file in commit.uploads() {
            let found = self.upkeep().uncommitted.take(&file.path);
            if let Some(found) = found {
                entries.extend(found);
                paths.push(file.path.clone());
            }
        }
        if !entries.is_empty() {
            let run = self.folder().await?.write_run(entries, self.now_ms()).await?;
            commit.index = Some(IndexAddition { run, paths });
        }
        Ok(())
    }
}

impl TenantFolder {
    pub(crate) async fn write_run(&self, entries: Vec<IndexEntry>, now_ms: u64) -> Result<DataFile> {
        self.put_verified(RUNS, ".index", run::encode(entries), now_ms).await
    }

    /// The newest entry of all runs.
    async fn find_entry(&self, index: &DeviceIndex, key: u64) -> Result<Option<IndexEntry>> {
        let found = futures::future::try_join_all(index.runs.iter().map(|run| self.find_in_run(run, key))).await?;
        Ok(found.into_iter().flatten().max_by_key(|entry| entry.time_ms))
    }
}
