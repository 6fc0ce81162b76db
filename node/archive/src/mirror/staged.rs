//! Adds the files that a standby had staged when it took over without the whole history. They are the only copy of
//! their rows if the other stamp does not return.

use std::sync::Arc;

use cluster::catalog::stamps::TenantReplication;
use node_objectstore::BlobStoreError::{Damaged, Missing};
use worker_protocol::file::DataFile;

use super::awaits_deletions;
use super::merge::{HistoryMerge, MergeSource};
use super::plan::merge_groups;
use super::rollups::loses_raw_rows;
use crate::error::{ArchiveError, Result};
use crate::manifest::Manifest;
use crate::tenant::TenantArchive;

impl TenantArchive {
    /// Does nothing while it has to wait for a deletion.
    pub(super) async fn merge_staged(&self, record: &TenantReplication) -> Result<()> {
        let own = self.claim().await?;
        if awaits_deletions([&own, &own], self.now_ms())? {
            return Ok(());
        }
        let mut merge = HistoryMerge::begin(self, record, &own, MergeSource::Staged).await?;
        let (policies, staged) = (self.policies()?, || own.staged.values());
        // A raw file and its rollups were staged independently, so neither implies the other.
        let raw = staged().filter(|file| file.every_ms.is_none()).map(|file| {
            Arc::new(DataFile {
                rolled_up_ms: Vec::new(),
                ..DataFile::clone(file)
            })
        });
        let is_needed = |file: &&Arc<DataFile>| loses_raw_rows(&policies, file, self.now_ms());
        let rollups = staged().filter(|file| file.every_ms.is_some()).filter(is_needed);
        for files in [Vec::from_iter(raw), Vec::from_iter(rollups.cloned())] {
            let (current, mut other) = (self.manifest().await?, Manifest::default());
            other.files.extend(files);
            for group in merge_groups(&current, &other, 0) {
                match merge.merge_group(&current, &group).await {
                    Err(ArchiveError::Store(error @ (Missing(_) | Damaged { .. }))) => {
                        tracing::warn!(tenant = self.name, %error, "failed to add staged files to the archive");
                    }
                    merged => merged?,
                }
            }
        }
        self.publish().await?;
        self.unstage(|_| true).await
    }
}
