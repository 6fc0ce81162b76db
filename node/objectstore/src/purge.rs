//! Lists and deletes everything in a folder, including the temporary files that a directory store hides.

use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use std::{fs, io};

use actors::time::Timestamp;
use futures::TryStreamExt as _;

use crate::{BlobMetadata, BlobStore, BlobStoreError};

impl BlobStore {
    /// Unlike [`Self::list`], this fails if the store itself is missing. The names are [stored names](Self::stored_name).
    pub async fn list_stored(&self, folder: &str) -> Result<Vec<BlobMetadata>, BlobStoreError> {
        let Some(root) = self.directory.clone() else {
            let listed: Result<_, _> = self
                .store
                .list(Some(&folder.into()))
                .map_ok(crate::listed)
                .try_collect()
                .await;
            return listed.map_err(|error| BlobStoreError::classify(folder, error));
        };
        let folder = PathBuf::from(Self::stored_name(folder));
        self.blocking(move || {
            let mut found = Vec::new();
            ignore_missing(walk(&root, &folder, &mut found))?;
            fs::read_dir(&root).map(|_| found)
        })
        .await
    }

    /// Deletes results of [`Self::list_stored`], ignoring missing ones.
    pub async fn delete_stored(&self, objects: Vec<BlobMetadata>) -> Result<(), BlobStoreError> {
        let Some(root) = self.directory.clone() else {
            let paths = Result::from_iter(objects.iter().map(|it| object_store::path::Path::parse(&it.name)));
            return self
                .delete_paths(paths.map_err(|error| BlobStoreError::Failed(error.to_string()))?)
                .await;
        };
        self.blocking(move || {
            objects
                .iter()
                .try_for_each(|it| ignore_missing(remove(&root, &it.name)))
        })
        .await
    }

    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        run: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, BlobStoreError> {
        let result = tokio::task::spawn_blocking(run)
            .await
            .unwrap_or_else(|error| Err(error.into()));
        result.map_err(|error| BlobStoreError::Failed(format!("{}: {error}", self.location)))
    }
}

fn walk(root: &Path, name: &Path, found: &mut Vec<BlobMetadata>) -> io::Result<()> {
    let path = root.join(name);
    let metadata = fs::symlink_metadata(&path)?;
    if metadata.is_dir() {
        return fs::read_dir(path)?
            .try_for_each(|entry| ignore_missing(walk(root, &name.join(entry?.file_name()), found)));
    }
    let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
    found.push(BlobMetadata {
        name: name.to_string_lossy().into_owned(),
        bytes: metadata.len(),
        modified: Timestamp(modified.as_millis() as u64),
    });
    Ok(())
}

/// Durably removes the file, and the folders that it leaves empty.
fn remove(root: &Path, name: &str) -> io::Result<()> {
    let path = root.join(name);
    fs::remove_file(&path)?;
    let kept = path
        .ancestors()
        .skip(1)
        .find(|folder| *folder == root || fs::remove_dir(folder).is_err());
    fs::File::open(kept.unwrap_or(root))?.sync_all()
}

pub(crate) fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
