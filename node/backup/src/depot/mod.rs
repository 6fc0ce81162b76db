//! The place where backups lie: objects by name, in a directory or a bucket.
//!
//! An object is there whole or not at all. Knows nothing of what is in them.

mod checksum;
mod error;
mod fault;
mod http;
mod open;
mod signing;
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
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectMeta, ObjectStore, ObjectStoreExt as _, PutPayload};
use serde::de::DeserializeOwned;
use serde::Serialize;

pub use error::DepotError;
pub use upload::Upload;

use crate::settings::DepotSettings;

/// Bytes of one piece that is read; two are in memory at a time.
const PIECE_BYTES: u64 = 4 << 20;
/// Bytes of a document that is read whole.
const DOCUMENT_BYTES_MAX: u64 = 16 << 20;
/// Objects that are deleted at the same time.
const DELETES_MAX: usize = 8;

/// Cheap to clone.
#[derive(Clone)]
pub struct Depot {
    store: Arc<dyn ObjectStore>,
    place: Arc<str>,
    directory: Option<Arc<std::path::Path>>,
}

impl fmt::Debug for Depot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Depot").field(&self.place).finish()
    }
}

/// An object as it is listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    pub name: String,
    pub bytes: u64,
    /// By the store's clock.
    pub written: Timestamp,
}

impl Depot {
    /// Like [`Self::open`], for writers: a missing directory is created.
    ///
    /// # Errors
    /// `Settings` says what is wrong with them.
    pub fn create(settings: &DepotSettings) -> Result<Self, DepotError> {
        open::create_directory(settings)?;
        Self::open(settings)
    }

    /// Opens an existing directory, or prepares to ask a bucket.
    ///
    /// # Errors
    /// `Settings` says what is wrong with them.
    pub fn open(settings: &DepotSettings) -> Result<Self, DepotError> {
        let opened = open::open(settings)?;
        Ok(Self {
            store: opened.store,
            place: settings.place.trim().into(),
            directory: opened.directory.map(Arc::from),
        })
    }

    /// Any other store, as for tests.
    pub fn of(store: Arc<dyn ObjectStore>, place: &str) -> Self {
        Self {
            store,
            place: place.into(),
            directory: None,
        }
    }

    /// As it was configured: without secrets.
    pub fn place(&self) -> &str {
        &self.place
    }

    /// Whether reading a little costs little.
    pub(crate) fn is_directory(&self) -> bool {
        self.directory.is_some()
    }

    /// Deletes what uploads left in a directory that ended with their process. Of a bucket the store's own rules do it.
    pub(crate) async fn forget_unfinished(&self) {
        let Some(directory) = self.directory.clone() else {
            return;
        };
        let deleted = tokio::task::spawn_blocking(move || unfinished::delete(&directory));
        if let Ok(Err(error)) = deleted.await {
            tracing::warn!(%error, "unfinished uploads were not deleted");
        }
    }

    /// Writes an object, in place of one of the same name.
    ///
    /// # Errors
    /// Nothing of it is there, or a former one still is.
    pub async fn put(&self, name: &str, parts: Vec<Bytes>) -> Result<(), DepotError> {
        let payload: PutPayload = parts.into_iter().collect();
        let put = self.store.put(&Path::from(name), payload).await;
        put.map(|_| ()).map_err(|error| DepotError::of(name, error))
    }

    /// Begins a large object. It is there once [`Upload::finish`] has returned.
    pub fn upload(&self, name: &str) -> Upload {
        Upload::new(self.store.clone(), name)
    }

    /// A document of at most 16 MiB; `None`: it is not there.
    ///
    /// # Errors
    /// See [`DepotError`].
    pub async fn get(&self, name: &str) -> Result<Option<Bytes>, DepotError> {
        let found = match self.store.get(&Path::from(name)).await {
            Ok(found) => found,
            Err(error) => {
                return match DepotError::of(name, error) {
                    DepotError::Missing(_) => Ok(None),
                    error => Err(error),
                }
            }
        };
        if found.meta.size > DOCUMENT_BYTES_MAX {
            let what = format!("{} bytes are too many for this document", found.meta.size);
            return Err(DepotError::damaged(name, 0, what));
        }
        let bytes = found.bytes().await;
        bytes.map(Some).map_err(|error| DepotError::of(name, error))
    }

    /// # Errors
    /// As [`Self::get`]; `Damaged`: it holds something else.
    pub async fn get_json<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, DepotError> {
        let Some(bytes) = self.get(name).await? else {
            return Ok(None);
        };
        let read = serde_json::from_slice(&bytes);
        read.map(Some).map_err(|error| DepotError::damaged(name, 0, error))
    }

    /// Like [`Self::get_json`], but a damaged document counts as missing.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn get_json_if_valid<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, DepotError> {
        match self.get_json(name).await {
            Err(DepotError::Damaged { .. }) => Ok(None),
            result => result,
        }
    }

    /// # Errors
    /// As [`Self::put`].
    pub async fn put_json<T: Serialize>(&self, name: &str, value: &T) -> Result<(), DepotError> {
        let text = serde_json::to_vec(value).map_err(|error| DepotError::Failed(error.to_string()))?;
        self.put(name, vec![text.into()]).await
    }

    /// What lies in a folder and the folders in it, in the order of the names.
    ///
    /// # Errors
    /// See [`DepotError`].
    pub async fn list(&self, folder: &str) -> Result<Vec<Listed>, DepotError> {
        self.list_after(folder, None).await
    }

    /// … behind the name `after`.
    ///
    /// # Errors
    /// See [`DepotError`].
    pub async fn list_after(&self, folder: &str, after: Option<&str>) -> Result<Vec<Listed>, DepotError> {
        let folder_path = Path::from(folder);
        let found = match after {
            Some(after) => self.store.list_with_offset(Some(&folder_path), &Path::from(after)),
            None => self.store.list(Some(&folder_path)),
        };
        let found: Result<Vec<ObjectMeta>, _> = found.try_collect().await;
        let found = match found.map_err(|error| DepotError::of(folder, error)) {
            Ok(found) => found,
            // A directory whose files went while it was read.
            Err(DepotError::Missing(_)) => Vec::new(),
            Err(error) => return Err(error),
        };
        let mut listed: Vec<Listed> = found.into_iter().map(listed).collect();
        listed.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(listed)
    }

    /// The names of the folders right below one; `""` for the depot itself.
    ///
    /// # Errors
    /// See [`DepotError`].
    pub async fn folders(&self, folder: &str) -> Result<Vec<String>, DepotError> {
        let path = (!folder.is_empty()).then(|| Path::from(folder));
        let found = self.store.list_with_delimiter(path.as_ref()).await;
        let found = found.map_err(|error| DepotError::of(folder, error))?;
        let names = found.common_prefixes.iter().filter_map(|path| path.filename());
        Ok(names.map(str::to_owned).collect())
    }

    /// What is not there is no error.
    ///
    /// # Errors
    /// The first failure. An object that the store refuses to delete, such as a locked one, does not stop the others.
    pub async fn delete(&self, names: &[String]) -> Result<(), DepotError> {
        let deletes = stream::iter(names).map(|name| async move {
            match self.store.delete(&Path::from(name.as_str())).await {
                Ok(()) => Ok(()),
                Err(error) => match DepotError::of(name, error) {
                    DepotError::Missing(_) => Ok(()),
                    error => Err(error),
                },
            }
        });
        let mut deletes = deletes.buffer_unordered(DELETES_MAX);
        let mut outcome = Ok(());
        while let Some(result) = deletes.next().await {
            if matches!(result, Err(DepotError::Unreachable(_) | DepotError::Credentials(_))) {
                return result;
            }
            outcome = outcome.and(result);
        }
        outcome
    }

    /// The last `bytes` of an object, or all of it, and its size.
    ///
    /// # Errors
    /// See [`DepotError`].
    pub async fn tail(&self, name: &str, bytes: u64) -> Result<(Bytes, u64), DepotError> {
        let failed = |error| DepotError::of(name, error);
        let options = GetOptions {
            range: Some(GetRange::Suffix(bytes)),
            ..GetOptions::default()
        };
        let found = self.store.get_opts(&Path::from(name), options).await.map_err(failed)?;
        let size = found.meta.size;
        Ok((found.bytes().await.map_err(failed)?, size))
    }

    /// Parts of an object.
    ///
    /// # Errors
    /// See [`DepotError`].
    pub async fn ranges(&self, name: &str, ranges: &[Range<u64>]) -> Result<Vec<Bytes>, DepotError> {
        let read = self.store.get_ranges(&Path::from(name), ranges).await;
        read.map_err(|error| DepotError::of(name, error))
    }

    /// An object from its beginning, piece by piece; `Changed` when it is written anew meanwhile.
    ///
    /// # Errors
    /// See [`DepotError`].
    pub async fn read(&self, name: &str) -> Result<Reading, DepotError> {
        let path = Path::from(name);
        let meta = self.store.head(&path).await;
        let meta = meta.map_err(|error| DepotError::of(name, error))?;
        let (store, name) = (self.store.clone(), name.to_owned());
        let size = meta.size;
        let pieces = (0..size.div_ceil(PIECE_BYTES)).map(move |piece| {
            let range = piece * PIECE_BYTES..((piece + 1) * PIECE_BYTES).min(size);
            let (store, path, name) = (store.clone(), path.clone(), name.clone());
            let options = GetOptions {
                if_match: meta.e_tag.clone(),
                range: Some(GetRange::Bounded(range)),
                ..GetOptions::default()
            };
            async move {
                let failed = |error| DepotError::of(&name, error);
                let found = store.get_opts(&path, options).await.map_err(failed)?;
                found.bytes().await.map_err(failed)
            }
        });
        Ok(Reading {
            bytes: size,
            pieces: stream::iter(pieces).buffered(2).boxed(),
        })
    }
}

/// An object that is being read.
pub struct Reading {
    pub bytes: u64,
    pub pieces: BoxStream<'static, Result<Bytes, DepotError>>,
}

fn listed(meta: ObjectMeta) -> Listed {
    let written = u64::try_from(meta.last_modified.timestamp_millis()).unwrap_or(0);
    Listed {
        name: meta.location.to_string(),
        bytes: meta.size,
        written: Timestamp(written),
    }
}
