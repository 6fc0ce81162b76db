//! Reads one shard's consecutive log entries after a full backup, from log objects that contain many shards.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use cluster::services::backup::PlainLogEntry;
use futures::StreamExt as _;
use node_objectstore::{BlobStore, BlobStoreError, BlobStoreSettings};
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _, AsyncWriteExt as _};
use tokio::sync::OnceCell;

use super::ShardRestorePlan;
use crate::format::log::{self, LogEntrySpan, LogObjectFooter};

/// Maximum attempts to download an object that is rewritten concurrently.
const DOWNLOAD_ATTEMPTS_MAX: usize = 5;

/// Local cache of log objects. Each contains many shards, so objects from a bucket are downloaded once instead of once
/// per shard. The caller must delete the directory.
#[derive(Clone)]
pub struct LogObjectCache {
    store: BlobStore,
    /// `None` disables caching.
    dir: Option<PathBuf>,
    copies: Arc<Mutex<BTreeMap<String, CachedLogObject>>>,
}

type CachedLogObject = Arc<OnceCell<(PathBuf, Arc<LogObjectFooter>)>>;

impl LogObjectCache {
    pub fn new(store: BlobStore, dir: PathBuf) -> Self {
        // `BlobStore::open` reads the copies, and needs an absolute path.
        let dir = (!store.is_directory()).then(|| std::path::absolute(&dir).unwrap_or(dir));
        Self {
            dir,
            ..Self::direct(store)
        }
    }

    /// Reads directly from the store, which is cheaper for a single shard with a short log.
    pub fn direct(store: BlobStore) -> Self {
        Self {
            store,
            dir: None,
            copies: Arc::default(),
        }
    }

    async fn contents(&self, object: &str) -> Result<Arc<LogObjectFooter>, BlobStoreError> {
        let Some(dir) = &self.dir else {
            return Ok(Arc::new(log::contents(&self.store, object).await?));
        };
        Ok(self.copied(dir, object).await?.1)
    }

    async fn ranges(&self, object: &str, ranges: &[Range<u64>]) -> Result<Vec<Bytes>, BlobStoreError> {
        let Some(dir) = &self.dir else {
            return self.store.ranges(object, ranges).await;
        };
        let (path, _) = self.copied(dir, object).await?;
        read_ranges(&path, ranges).await.map_err(local_io_error)
    }

    async fn copied(&self, dir: &Path, object: &str) -> Result<(PathBuf, Arc<LogObjectFooter>), BlobStoreError> {
        let cell = {
            let mut copies = self.copies.lock().expect("cache lock is not poisoned");
            copies.entry(object.to_owned()).or_default().clone()
        };
        let found = cell.get_or_try_init(|| self.copy(dir, object)).await?;
        Ok(found.clone())
    }

    async fn copy(&self, dir: &Path, object: &str) -> Result<(PathBuf, Arc<LogObjectFooter>), BlobStoreError> {
        let path = dir.join(object.rsplit('/').next().unwrap_or(object));
        for attempt in 1.. {
            match self.copy_once(object, &path).await {
                Err(BlobStoreError::Changed(_)) if attempt < DOWNLOAD_ATTEMPTS_MAX => {}
                outcome => {
                    outcome?;
                    break;
                }
            }
        }
        let copy = BlobStore::open(&BlobStoreSettings {
            location: dir.display().to_string(),
            ..Default::default()
        })?;
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
        let contents = log::contents(&copy, &name.unwrap_or_default()).await?;
        Ok((path, Arc::new(contents)))
    }

    async fn copy_once(&self, object: &str, path: &PathBuf) -> Result<(), BlobStoreError> {
        let mut reader = self.store.read(object).await?;
        let mut file = tokio::fs::File::create(path).await.map_err(local_io_error)?;
        while let Some(chunk) = reader.chunks.next().await {
            file.write_all(&chunk?).await.map_err(local_io_error)?;
        }
        file.flush().await.map_err(local_io_error)
    }
}

async fn read_ranges(path: &PathBuf, ranges: &[Range<u64>]) -> std::io::Result<Vec<Bytes>> {
    let mut file = tokio::fs::File::open(path).await?;
    let mut found = Vec::with_capacity(ranges.len());
    for range in ranges {
        file.seek(std::io::SeekFrom::Start(range.start)).await?;
        let length = usize::try_from(range.end - range.start).map_err(std::io::Error::other)?;
        let mut bytes = vec![0; length];
        file.read_exact(&mut bytes).await?;
        found.push(bytes.into());
    }
    Ok(found)
}

fn local_io_error(error: std::io::Error) -> BlobStoreError {
    BlobStoreError::Failed(format!("failed to access the local copy: {error}"))
}

/// Reads the entries of a plan in order and without gaps. Holds one frame in memory.
pub struct BackupLogReplay {
    cache: LogObjectCache,
    plan: ShardRestorePlan,
    /// Index of the last returned entry.
    last: u64,
    next_log: usize,
    spans: std::vec::IntoIter<LogEntrySpan>,
}

impl BackupLogReplay {
    pub fn new(cache: LogObjectCache, plan: ShardRestorePlan) -> Self {
        Self {
            last: plan.base.name.position.index,
            cache,
            plan,
            next_log: 0,
            spans: Vec::new().into_iter(),
        }
    }

    /// Returns the next entries, or an empty batch at the end.
    ///
    /// # Errors
    /// `Damaged` if an object is corrupt or the log ends too early.
    pub async fn next(&mut self) -> Result<Vec<PlainLogEntry>, BlobStoreError> {
        while self.last < self.plan.until {
            let Some(span) = self.spans.next() else {
                self.open_next().await?;
                continue;
            };
            let needed = span.last > self.last && span.first <= self.plan.until;
            if span.shard != self.plan.shard || !needed {
                continue;
            }
            if span.first > self.last + 1 {
                // Another node was the leader in between: read its object next, then this one again.
                self.spans = Vec::new().into_iter();
                continue;
            }
            let object = &self.plan.logs[self.next_log - 1];
            let read = self.cache.ranges(object, &[span.range()]).await?;
            let frame = read.into_iter().next().unwrap_or_default();
            let entries = log::decode_span(&span, &frame, self.cache.store.root_keys());
            let mut entries = entries.map_err(|corruption| corruption.in_object(object, span.offset))?;
            entries.retain(|entry| entry.index > self.last && entry.index <= self.plan.until);
            if let Some(last) = entries.last() {
                self.last = last.index;
                return Ok(entries);
            }
        }
        Ok(Vec::new())
    }

    async fn open_next(&mut self) -> Result<(), BlobStoreError> {
        let Some(object) = self.plan.logs.get(self.next_log) else {
            let object = self.plan.logs.last().unwrap_or(&self.plan.base.object);
            let reason = format!(
                "the following entries {} to {} are missing",
                self.last + 1,
                self.plan.until
            );
            return Err(BlobStoreError::damaged(object, 0, reason));
        };
        let contents = self.cache.contents(object).await?;
        let shard = self.plan.shard;
        let mut spans: Vec<LogEntrySpan> = contents
            .spans
            .iter()
            .filter(|span| span.shard == shard)
            .copied()
            .collect();
        spans.sort_by_key(|span| (span.first, span.last));
        self.spans = spans.into_iter();
        self.next_log += 1;
        Ok(())
    }
}
