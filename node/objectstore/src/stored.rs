//! Operations for copying objects between stores. They take [stored names](BlobStore::stored_name), as listings return
//! them, and need a bounded amount of memory.

use std::path::Path as FilePath;
use std::time::UNIX_EPOCH;
use std::{fs, io};

use actors::time::Timestamp;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStoreExt as _};
use serde::{Deserialize, Serialize};

use crate::purge::ignore_missing;
use crate::{BlobMetadata, BlobStore, BlobStoreError, BlobUpload};

/// Changes whenever an object is written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobVersion {
    pub bytes: u64,
    /// According to the store's clock.
    pub modified: Timestamp,
    pub etag: Option<String>,
}

impl BlobStore {
    /// `None` if the object does not exist.
    pub async fn version_stored(&self, name: &str) -> Result<Option<BlobVersion>, BlobStoreError> {
        let meta = self.store.head(&parse(name)?).await;
        match meta.map_err(|error| BlobStoreError::classify(name, error)) {
            Err(BlobStoreError::Missing(_)) => Ok(None),
            Err(error) => Err(error),
            Ok(meta) => {
                let etag = meta.e_tag.clone();
                let BlobMetadata { bytes, modified, .. } = crate::listed(meta);
                Ok(Some(BlobVersion { bytes, modified, etag }))
            }
        }
    }

    /// Reads up to `bytes_max` from `offset` on. `None` if the object no longer has this version.
    pub async fn read_stored(
        &self,
        name: &str,
        version: &BlobVersion,
        (offset, bytes_max): (u64, u64),
    ) -> Result<Option<Bytes>, BlobStoreError> {
        if offset >= version.bytes {
            return Ok(Some(Bytes::new()));
        }
        let end = offset.saturating_add(bytes_max).min(version.bytes);
        let options = GetOptions {
            if_match: version.etag.clone(),
            range: Some(GetRange::Bounded(offset..end)),
            ..GetOptions::default()
        };
        let path = parse(name)?;
        let read = async { self.store.get_opts(&path, options).await?.bytes().await };
        match read.await.map_err(|error| BlobStoreError::classify(name, error)) {
            Err(BlobStoreError::Missing(_) | BlobStoreError::Changed(_)) => Ok(None),
            read => read.map(Some),
        }
    }

    /// Like [`Self::upload`].
    pub fn upload_stored(&self, name: &str) -> Result<BlobUpload, BlobStoreError> {
        Ok(BlobUpload::new(self.store.clone(), name, parse(name)?))
    }

    /// Ignores a missing object.
    pub async fn delete_one_stored(&self, name: &str) -> Result<(), BlobStoreError> {
        self.delete_paths(vec![parse(name)?]).await
    }

    pub async fn has_objects(&self, folder: &str) -> Result<bool, BlobStoreError> {
        let first = self.store.list(Some(&parse(folder)?)).try_next().await;
        match first.map_err(|error| BlobStoreError::classify(folder, error)) {
            Err(BlobStoreError::Missing(_)) => Ok(false),
            first => Ok(first?.is_some()),
        }
    }

    /// The first `limit` objects below `folder` whose names sort after `after`, in order. `after` and the returned names
    /// are relative to the folder. Fails if the store itself is missing.
    pub async fn list_page(
        &self,
        folder: &str,
        after: &str,
        limit: usize,
    ) -> Result<Vec<BlobMetadata>, BlobStoreError> {
        let prefix = parse(folder)?;
        if let Some(root) = self.directory.clone() {
            let (folder, after) = (root.join(prefix.as_ref()), after.to_owned());
            let list = move || {
                let mut found = Vec::new();
                ignore_missing(walk((&folder, ""), (&after, limit), &mut found))?;
                fs::read_dir(&root).map(|_| found)
            };
            return self.blocking(list).await;
        }
        let listed = match after {
            "" => self.store.list(Some(&prefix)),
            _ => self
                .store
                .list_with_offset(Some(&prefix), &parse(&format!("{folder}/{after}"))?),
        };
        // Some tools create an object with the name of the folder.
        let listed = listed.try_filter(move |it| std::future::ready(it.location != prefix));
        let listed: Result<Vec<_>, _> = listed.take(limit).map_ok(crate::listed).try_collect().await;
        let mut listed = listed.map_err(|error| BlobStoreError::classify(folder, error))?;
        for object in &mut listed {
            object.name = object.name.get(folder.len() + 1..).unwrap_or_default().to_owned();
        }
        Ok(listed)
    }
}

/// Rejects a name that could leave its folder.
fn parse(name: &str) -> Result<Path, BlobStoreError> {
    Path::parse(name).map_err(|error| BlobStoreError::Failed(error.to_string()))
}

/// Visits the files in the order of a bucket's listing, and skips the folders that end before `after`.
fn walk(
    (folder, prefix): (&FilePath, &str),
    (after, limit): (&str, usize),
    found: &mut Vec<BlobMetadata>,
) -> io::Result<()> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder.join(prefix))? {
        let entry = entry?;
        // Temporary files contain `#`, which no stored name does.
        let name = entry.file_name().into_string().ok();
        if let Some(name) = name.filter(|name| !name.contains(|c: char| c == '#' || c.is_control())) {
            let separator = if entry.file_type()?.is_dir() { "/" } else { "" };
            names.push(format!("{prefix}{name}{separator}"));
        }
    }
    names.retain(|name| name.as_str() > after || name.ends_with('/') && after.starts_with(name.as_str()));
    names.sort_unstable();
    for name in names {
        if found.len() >= limit {
            break;
        }
        ignore_missing(if name.ends_with('/') {
            walk((folder, &name), (after, limit), found)
        } else {
            describe(folder, name).map(|object| found.push(object))
        })?;
    }
    Ok(())
}

fn describe(folder: &FilePath, name: String) -> io::Result<BlobMetadata> {
    let metadata = fs::metadata(folder.join(&name))?;
    let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok(BlobMetadata {
        name,
        bytes: metadata.len(),
        modified: Timestamp(modified.as_millis() as u64),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::BlobStoreSettings;

    #[tokio::test]
    async fn pages_of_a_directory_and_of_a_bucket_have_the_same_order() {
        let root = tempfile::tempdir().unwrap();
        let directory = BlobStore::open(&BlobStoreSettings {
            location: root.path().display().to_string(),
            ..BlobStoreSettings::default()
        });
        let bucket = BlobStore::from_store(Arc::new(object_store::memory::InMemory::new()), "memory");
        for store in [directory.unwrap(), bucket] {
            for name in ["t/a/b", "t/a-1/c", "t/a0", "t/a/é/d", "t-2/other"] {
                store.put(name, vec![Bytes::from_static(b"abc")]).await.unwrap();
            }
            let mut names = vec![String::new()];
            while let Some(next) = store.list_page("t", &names[names.len() - 1], 1).await.unwrap().pop() {
                names.push(next.name);
            }
            assert_eq!(names[1..], ["a-1/c", "a/%C3%A9/d", "a/b", "a0"]);

            let name = "t/a/%C3%A9/d";
            let version = store.version_stored(name).await.unwrap().unwrap();
            assert_eq!(store.read_stored(name, &version, (1, 9)).await.unwrap().unwrap(), "bc");
            store.put("t/a/é/d", vec![Bytes::from_static(b"abcd")]).await.unwrap();
            assert_eq!(store.read_stored(name, &version, (1, 9)).await.unwrap(), None);
            assert!(store.version_stored("t/../t-2/other").await.is_err());
        }
    }
}
