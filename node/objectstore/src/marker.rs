//! The empty folder that distinguishes a store in a directory from its mount point, and from another directory at the
//! same path. A bucket has no marker, because a missing bucket fails every request.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::{open, BlobStoreSettings};

pub(crate) const MARKER_PREFIX: &str = "_holdfast-";

/// The directory of a store. Its methods do not return while the file system hangs.
#[derive(Clone, Debug)]
pub struct StoreDirectory(PathBuf);

impl StoreDirectory {
    /// `None` for a bucket.
    pub fn of(settings: &BlobStoreSettings) -> Option<Self> {
        open::directory_path(settings).map(|path| Self(path.components().collect()))
    }

    /// The path, which is the same with and without `file://` or a trailing slash in the settings.
    pub fn name(&self) -> String {
        self.0.display().to_string()
    }

    /// # Errors
    /// `NotFound` if the directory does not have this marker.
    pub async fn check_marker(&self, id: &str) -> io::Result<()> {
        self.with_marker(id, |marker| match fs::metadata(marker) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(io::Error::new(
                error.kind(),
                "the store's marker is missing; mount the store, or create this folder if the store was emptied or \
                 replaced on purpose",
            )),
            found => found.map(drop),
        })
        .await
    }

    pub async fn create_marker(&self, id: &str) -> io::Result<()> {
        self.with_marker(id, |marker| match fs::create_dir(marker) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => fs::File::open(marker.parent().unwrap_or(marker))?.sync_all(),
        })
        .await
    }

    pub async fn remove_marker(&self, id: &str) -> io::Result<()> {
        self.with_marker(id, |marker| fs::remove_dir(marker)).await
    }

    async fn with_marker(&self, id: &str, run: fn(&Path) -> io::Result<()>) -> io::Result<()> {
        let marker = self.0.join(format!("{MARKER_PREFIX}{id}"));
        let describe =
            |marker: &Path, error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", marker.display()));
        tokio::task::spawn_blocking(move || run(&marker).map_err(|error| describe(&marker, error))).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BlobStore;

    #[tokio::test]
    async fn only_the_marked_directory_has_the_marker_and_listings_omit_it() {
        let root = tempfile::tempdir().unwrap();
        let settings = BlobStoreSettings {
            location: format!("file://{}/", root.path().display()),
            ..BlobStoreSettings::default()
        };
        let directory = StoreDirectory::of(&settings).unwrap();
        assert_eq!(directory.name(), root.path().display().to_string());
        directory.create_marker("a").await.unwrap();
        directory.create_marker("a").await.unwrap();
        directory.check_marker("a").await.unwrap();
        let other = directory.check_marker("b").await.unwrap_err();
        assert_eq!(other.kind(), io::ErrorKind::NotFound);
        let store = BlobStore::open(&settings).unwrap();
        assert!(store.folders("").await.unwrap().is_empty() && store.list("").await.unwrap().is_empty());
        directory.remove_marker("a").await.unwrap();
        assert!(directory.check_marker("a").await.is_err());
    }
}
