//! Finds damaged files, and removes those that cannot be recovered.

use node_api::archive::{ArchiveVerification, ArchiveWork, DamagedArchiveFile};
use node_objectstore::BlobStoreError;
use worker_protocol::file::DataFile;

use crate::error::{ArchiveError, Result};
use crate::manifest::FileCommit;
use crate::tenant::TenantArchive;

impl TenantArchive {
    pub(crate) async fn verify(&self) -> Result<ArchiveVerification> {
        // An unreachable store is not an intact one, even if the manifest is empty.
        self.checkpoints().await?;
        let mut result = ArchiveVerification::default();
        for file in self.complete_manifest().await?.files.values() {
            result.files += 1;
            result.bytes += file.bytes;
            if let Some(reason) = self.damage(file).await? {
                let (path, rows) = (file.path.clone(), file.stats.rows);
                result.damaged.push(DamagedArchiveFile { path, rows, reason });
            }
        }
        // A compaction may have deleted files in the meantime.
        let current = self.manifest().await?;
        result.damaged.retain(|file| current.files.contains_key(&file.path));
        Ok(result)
    }

    pub(crate) async fn discard(&self, path: &str) -> Result<ArchiveWork> {
        let manifest = self.claim().await?;
        // Errors name a file with its tenant's folder.
        let relative = path.strip_prefix(&format!("{}/", self.name)).unwrap_or(path);
        let file = manifest.file(path).or_else(|_| manifest.file(relative))?;
        if self.damage(file).await?.is_none() {
            return Err(ArchiveError::Invalid(format!("{path} is not damaged")));
        }
        let mut work = ArchiveWork::default();
        self.commit_work(
            FileCommit::replace(&manifest, vec![file.clone()], Vec::new()),
            &mut work,
        )
        .await?;
        self.publish().await?;
        Ok(work)
    }

    async fn damage(&self, file: &DataFile) -> Result<Option<String>> {
        match self.folder().await?.verify(file).await {
            Ok(()) => Ok(None),
            Err(ArchiveError::Store(error @ (BlobStoreError::Missing(_) | BlobStoreError::Damaged { .. }))) => {
                Ok(Some(error.to_string()))
            }
            Err(error) => Err(error),
        }
    }
}
