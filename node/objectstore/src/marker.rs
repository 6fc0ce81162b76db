//! The empty folder that distinguishes a store in a directory from its mount point, and from another directory at the
//! same path. A bucket has no marker, because a missing bucket fails every request.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;
use std::{fs, io};

use crate::{open, BlobStoreSettings};

pub(crate) const MARKER_PREFIX: &str = "_holdfast-";

/// The directory of a store. Its methods do not return while the file system hangs.
#[derive(Clone, Debug)]
pub struct StoreDirectory {
    path: PathBuf,
    /// The marker that was last found, and where.
    last_found: Arc<Mutex<Option<(String, DirectoryIdentity)>>>,
}

/// Changes when a directory is replaced, mounted or unmounted, but not when it is emptied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct DirectoryIdentity {
    device: u64,
    inode: u64,
    created: Option<SystemTime>,
}

impl DirectoryIdentity {
    fn read(directory: &Path) -> Option<Self> {
        let metadata = fs::metadata(directory).ok()?;
        Some(Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            created: metadata.created().ok(),
        })
    }
}

impl StoreDirectory {
    /// `None` for a bucket.
    pub fn of(settings: &BlobStoreSettings) -> Option<Self> {
        open::directory_path(settings).map(|path| Self {
            path: path.components().collect(),
            last_found: Arc::default(),
        })
    }

    /// The path, which is the same with and without `file://` or a trailing slash in the settings.
    pub fn name(&self) -> String {
        self.path.display().to_string()
    }

    /// Restores a marker that was deleted from the directory in which it was last found, as by a cleanup of empty
    /// folders.
    ///
    /// # Errors
    /// `NotFound` if the directory does not have this marker.
    pub async fn check_marker(&self, id: &str) -> io::Result<()> {
        let (this, expected) = (self.clone(), id.to_owned());
        self.with_marker(id, move |marker| this.check(marker, expected)).await
    }

    fn check(&self, marker: &Path, id: String) -> io::Result<()> {
        let last_found = || self.last_found.lock().unwrap_or_else(PoisonError::into_inner);
        let before = DirectoryIdentity::read(&self.path);
        let result = fs::metadata(marker);
        // The store may have been mounted or unmounted in between.
        let identity = DirectoryIdentity::read(&self.path).filter(|it| Some(*it) == before);
        let current = identity.map(|it| (id, it));
        match result {
            Ok(_) => {
                *last_found() = current;
                Ok(())
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Err(_) if current.is_some() && *last_found() == current => create(marker),
            Err(error) => Err(io::Error::new(
                error.kind(),
                "the store's marker is missing; mount the store, or create this folder if the store was emptied or \
                 replaced on purpose",
            )),
        }
    }

    pub async fn create_marker(&self, id: &str) -> io::Result<()> {
        self.with_marker(id, create).await
    }

    pub async fn remove_marker(&self, id: &str) -> io::Result<()> {
        self.with_marker(id, |marker| fs::remove_dir(marker)).await
    }

    async fn with_marker(
        &self,
        id: &str,
        run: impl FnOnce(&Path) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let marker = self.path.join(format!("{MARKER_PREFIX}{id}"));
        let describe =
            |marker: &Path, error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", marker.display()));
        tokio::task::spawn_blocking(move || run(&marker).map_err(|error| describe(&marker, error))).await?
    }
}

fn create(marker: &Path) -> io::Result<()> {
    match fs::create_dir(marker) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => fs::File::open(marker.parent().unwrap_or(marker))?.sync_all(),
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
    }

    #[tokio::test]
    async fn a_marker_returns_to_an_emptied_directory_but_not_to_another_one() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("store");
        let settings = BlobStoreSettings {
            location: path.display().to_string(),
            ..BlobStoreSettings::default()
        };
        let open = || StoreDirectory::of(&settings).unwrap();
        let directory = open();
        fs::create_dir(&path).unwrap();
        directory.create_marker("a").await.unwrap();
        directory.check_marker("a").await.unwrap();
        directory.remove_marker("a").await.unwrap();
        assert!(open().check_marker("a").await.is_err());
        directory.check_marker("a").await.unwrap();
        open().check_marker("a").await.unwrap();

        fs::rename(&path, root.path().join("volume")).unwrap();
        fs::create_dir(&path).unwrap();
        assert!(directory.check_marker("a").await.is_err());
        assert_eq!(fs::read_dir(&path).unwrap().count(), 0);
    }
}
