//! Object store client: named objects in a directory or an S3 bucket.
//!
//! Writes are atomic: an object is either complete or absent. This crate does not interpret object contents.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // file and network I/O use the real clock

mod checksum;
mod credentials;
mod error;
mod fault;
mod http;
mod marker;
mod open;
mod probe;
mod purge;
mod settings;
mod signing;
mod stored;
#[cfg(test)]
mod tests;
mod unfinished;
mod upload;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use actors::time::Timestamp;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use node_auth::keys::Keyring;
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectMeta, ObjectStore, ObjectStoreExt as _, PutPayload};
use serde::de::DeserializeOwned;
use serde::Serialize;

pub use error::BlobStoreError;
pub use fault::StoreFaultInjector;
pub use marker::StoreDirectory;
pub use probe::{BlobStoreProbe, StoreProbeReport};
pub use settings::{BlobStoreSettings, RedactedString, S3Settings};
pub use stored::BlobVersion;
pub use upload::{BlobUpload, PART_BYTES};

/// Size of a read chunk. Two chunks are in memory at a time.
const CHUNK_BYTES: u64 = 4 << 20;
/// Maximum size of an object that is read into memory at once.
const DOCUMENT_BYTES_MAX: u64 = 16 << 20;
/// Maximum concurrent deletes.
const DELETES_MAX: usize = 8;

/// A handle to an object store. Cheap to clone.
#[derive(Clone)]
pub struct BlobStore {
    store: Arc<dyn ObjectStore>,
    location: Arc<str>,
    directory: Option<Arc<std::path::Path>>,
    root_keys: Option<Arc<Keyring>>,
}

impl fmt::Debug for BlobStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("BlobStore").field(&self.location).finish()
    }
}

/// Metadata of a listed object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlobMetadata {
    pub name: String,
    pub bytes: u64,
    /// Modification time according to the store's clock.
    pub modified: Timestamp,
}

impl BlobStore {
    /// Like [`Self::open`], but creates a missing directory. For writers.
    pub fn create(settings: &BlobStoreSettings) -> Result<Self, BlobStoreError> {
        open::create_directory(settings)?;
        Self::open(settings)
    }

    /// Opens an existing directory, or creates a bucket client without sending a request.
    pub fn open(settings: &BlobStoreSettings) -> Result<Self, BlobStoreError> {
        let opened = open::open(settings)?;
        Ok(Self {
            store: opened.store,
            location: settings.location.trim().into(),
            directory: opened.directory.map(Arc::from),
            root_keys: None,
        })
    }

    /// Wraps an arbitrary object store, for example in tests.
    pub fn from_store(store: Arc<dyn ObjectStore>, location: &str) -> Self {
        Self {
            store,
            location: location.into(),
            directory: None,
            root_keys: None,
        }
    }

    /// Attaches the keys with which readers decrypt the store's objects.
    #[must_use]
    pub fn with_root_keys(self, root_keys: Option<Arc<Keyring>>) -> Self {
        Self { root_keys, ..self }
    }

    pub fn root_keys(&self) -> Option<&Arc<Keyring>> {
        self.root_keys.as_ref()
    }

    /// The name under which an object is stored: characters that some stores mishandle are percent-encoded.
    pub fn stored_name(name: &str) -> String {
        Path::from(name).to_string()
    }

    /// The configured location. It contains no secrets.
    pub fn location(&self) -> &str {
        &self.location
    }

    /// Whether the store is a directory, where small reads are cheap.
    pub fn is_directory(&self) -> bool {
        self.directory.is_some()
    }

    /// Deletes the temporary files of interrupted uploads in a directory. Buckets rely on their lifecycle rules
    /// instead. Only uploads of objects whose names end with one of `suffixes` are deleted, because the directory may
    /// contain unrelated files.
    pub async fn delete_incomplete_uploads(&self, suffixes: &'static [&'static str]) {
        let Some(directory) = self.directory.clone() else {
            return;
        };
        let deleted = tokio::task::spawn_blocking(move || unfinished::delete(&directory, suffixes));
        if let Ok(Err(error)) = deleted.await {
            tracing::warn!(%error, "failed to delete incomplete uploads");
        }
    }

    /// Writes an object, replacing any object of the same name.
    ///
    /// # Errors
    /// On failure, no partial object is visible and any previous version remains.
    pub async fn put(&self, name: &str, parts: Vec<Bytes>) -> Result<(), BlobStoreError> {
        let payload: PutPayload = parts.into_iter().collect();
        let put = self.store.put(&Path::from(name), payload).await;
        put.map(|_| ()).map_err(|error| BlobStoreError::classify(name, error))
    }

    /// Starts uploading a large object. It becomes visible when [`BlobUpload::finish`] returns.
    pub fn upload(&self, name: &str) -> BlobUpload {
        BlobUpload::new(self.store.clone(), name, Path::from(name))
    }

    /// Reads an object of at most 16 MiB. `None` if it does not exist.
    pub async fn get(&self, name: &str) -> Result<Option<Bytes>, BlobStoreError> {
        let found = match self.store.get(&Path::from(name)).await {
            Ok(found) => found,
            Err(error) => {
                return match BlobStoreError::classify(name, error) {
                    BlobStoreError::Missing(_) => Ok(None),
                    error => Err(error),
                }
            }
        };
        if found.meta.size > DOCUMENT_BYTES_MAX {
            let reason = format!("the document is too large ({} bytes)", found.meta.size);
            return Err(BlobStoreError::damaged(name, 0, reason));
        }
        let bytes = found.bytes().await;
        bytes.map(Some).map_err(|error| BlobStoreError::classify(name, error))
    }

    /// # Errors
    /// Like [`Self::get`]; also `Damaged` if the content cannot be parsed.
    pub async fn get_json<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, BlobStoreError> {
        let Some(bytes) = self.get(name).await? else {
            return Ok(None);
        };
        let read = serde_json::from_slice(&bytes);
        read.map(Some).map_err(|error| BlobStoreError::damaged(name, 0, error))
    }

    /// Like [`Self::get_json`], but treats a corrupt document as missing.
    pub async fn get_json_if_valid<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, BlobStoreError> {
        match self.get_json(name).await {
            Err(BlobStoreError::Damaged { .. }) => Ok(None),
            result => result,
        }
    }

    pub async fn put_json<T: Serialize>(&self, name: &str, value: &T) -> Result<(), BlobStoreError> {
        let text = serde_json::to_vec(value).map_err(|error| BlobStoreError::Failed(error.to_string()))?;
        self.put(name, vec![text.into()]).await
    }

    /// Lists a folder recursively, sorted by name.
    pub async fn list(&self, folder: &str) -> Result<Vec<BlobMetadata>, BlobStoreError> {
        self.list_after(folder, None).await
    }

    /// Like [`Self::list`], but only returns names that sort after `after`.
    pub async fn list_after(&self, folder: &str, after: Option<&str>) -> Result<Vec<BlobMetadata>, BlobStoreError> {
        let folder_path = Path::from(folder);
        let found = match after {
            Some(after) => self.store.list_with_offset(Some(&folder_path), &Path::from(after)),
            None => self.store.list(Some(&folder_path)),
        };
        let found: Result<Vec<ObjectMeta>, _> = found.try_collect().await;
        let found = match found.map_err(|error| BlobStoreError::classify(folder, error)) {
            Ok(found) => found,
            // The directory was removed during the listing.
            Err(BlobStoreError::Missing(_)) => Vec::new(),
            Err(error) => return Err(error),
        };
        let mut listed: Vec<BlobMetadata> = found.into_iter().map(listed).collect();
        listed.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(listed)
    }

    /// Lists the direct subfolders of `folder`; `""` is the root, whose markers are omitted.
    pub async fn folders(&self, folder: &str) -> Result<Vec<String>, BlobStoreError> {
        let path = (!folder.is_empty()).then(|| Path::from(folder));
        let found = self.store.list_with_delimiter(path.as_ref()).await;
        let found = found.map_err(|error| BlobStoreError::classify(folder, error))?;
        let names = found.common_prefixes.iter().filter_map(|path| path.filename());
        let names = names.filter(|name| !folder.is_empty() || !name.starts_with(marker::MARKER_PREFIX));
        Ok(names.map(str::to_owned).collect())
    }

    /// Deletes objects, ignoring missing ones.
    ///
    /// # Errors
    /// The first failure. An object that cannot be deleted, such as a locked one, does not stop the others.
    pub async fn delete(&self, names: &[String]) -> Result<(), BlobStoreError> {
        self.delete_paths(names.iter().map(|name| Path::from(name.as_str())).collect())
            .await
    }

    async fn delete_paths(&self, paths: Vec<Path>) -> Result<(), BlobStoreError> {
        let deletes = stream::iter(paths).map(|path| async move {
            match self.store.delete(&path).await {
                Ok(()) => Ok(()),
                Err(error) => match BlobStoreError::classify(path.as_ref(), error) {
                    BlobStoreError::Missing(_) => Ok(()),
                    error => Err(error),
                },
            }
        });
        let mut deletes = deletes.buffer_unordered(DELETES_MAX);
        let mut outcome = Ok(());
        while let Some(result) = deletes.next().await {
            if matches!(
                result,
                Err(BlobStoreError::Unreachable(_) | BlobStoreError::Credentials(_))
            ) {
                return result;
            }
            outcome = outcome.and(result);
        }
        outcome
    }

    /// Reads up to the last `bytes` of an object, and returns them with its size.
    pub async fn tail(&self, name: &str, bytes: u64) -> Result<(Bytes, u64), BlobStoreError> {
        let failed = |error| BlobStoreError::classify(name, error);
        let options = GetOptions {
            range: Some(GetRange::Suffix(bytes)),
            ..GetOptions::default()
        };
        let found = self.store.get_opts(&Path::from(name), options).await.map_err(failed)?;
        let size = found.meta.size;
        Ok((found.bytes().await.map_err(failed)?, size))
    }

    /// Reads byte ranges of an object.
    pub async fn ranges(&self, name: &str, ranges: &[Range<u64>]) -> Result<Vec<Bytes>, BlobStoreError> {
        let read = self.store.get_ranges(&Path::from(name), ranges).await;
        read.map_err(|error| BlobStoreError::classify(name, error))
    }

    /// Streams an object in chunks. The stream fails with `Changed` if the object is overwritten meanwhile.
    pub async fn read(&self, name: &str) -> Result<BlobReader, BlobStoreError> {
        let path = Path::from(name);
        let meta = self.store.head(&path).await;
        let meta = meta.map_err(|error| BlobStoreError::classify(name, error))?;
        let (store, name) = (self.store.clone(), name.to_owned());
        let size = meta.size;
        let chunks = (0..size.div_ceil(CHUNK_BYTES)).map(move |chunk| {
            let range = chunk * CHUNK_BYTES..((chunk + 1) * CHUNK_BYTES).min(size);
            let (store, path, name) = (store.clone(), path.clone(), name.clone());
            let options = GetOptions {
                if_match: meta.e_tag.clone(),
                range: Some(GetRange::Bounded(range)),
                ..GetOptions::default()
            };
            async move {
                let failed = |error| BlobStoreError::classify(&name, error);
                let found = store.get_opts(&path, options).await.map_err(failed)?;
                found.bytes().await.map_err(failed)
            }
        });
        Ok(BlobReader {
            bytes: size,
            chunks: stream::iter(chunks).buffered(2).boxed(),
        })
    }
}

/// The size and chunk stream of an object.
pub struct BlobReader {
    pub bytes: u64,
    pub chunks: BoxStream<'static, Result<Bytes, BlobStoreError>>,
}

fn listed(meta: ObjectMeta) -> BlobMetadata {
    let modified = u64::try_from(meta.last_modified.timestamp_millis()).unwrap_or(0);
    BlobMetadata {
        name: meta.location.to_string(),
        bytes: meta.size,
        modified: Timestamp(modified),
    }
}
