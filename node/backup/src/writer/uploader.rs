//! Uploads pending data in order: erasure records, spooled log objects, then in-memory log objects.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use node_objectstore::BlobStoreError;
use tokio::time::{sleep, timeout};

use super::shared::{BackupWriterShared, PendingBackupUpload};
use crate::layout::{BackupHistory, LogObjectName};
use crate::progress_file::NodeBackupProgress;

/// Maximum retry delay while the store is failing.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);

pub async fn run(shared: &BackupWriterShared) {
    let pause = shared.settings.interval.min(RETRY_DELAY_MAX);
    loop {
        // Also wake on a timer, because nothing signals the end of an outage.
        let _ = timeout(pause, shared.wake_uploader.notified()).await;
        if !upload_all(shared).await {
            shared.spill();
            sleep(pause).await;
        }
    }
}

/// Uploads everything pending. Returns `false` if an upload failed.
pub async fn upload_all(shared: &BackupWriterShared) -> bool {
    let Some(history) = shared.history() else { return true };
    let uploader = BackupUploader { shared, history };
    match uploader.upload_all().await {
        Ok(()) => true,
        Err(error) => {
            shared.record_failure(&error);
            false
        }
    }
}

struct BackupUploader<'a> {
    shared: &'a BackupWriterShared,
    history: BackupHistory,
}

impl BackupUploader<'_> {
    async fn upload_all(&self) -> Result<(), BlobStoreError> {
        loop {
            let erasure = self.shared.lock().spool.erasure();
            if let Some((name, document)) = erasure {
                self.erasure(&name, document).await?;
                continue;
            }
            let file = self.shared.lock().spool.oldest();
            if let Some(name) = file {
                self.file(&name).await?;
                continue;
            }
            let pending_upload = self.shared.lock().pending.pop_front();
            let Some(pending_upload) = pending_upload else {
                return Ok(());
            };
            if let Err(error) = self.upload_pending(&pending_upload).await {
                let mut inner = self.shared.lock();
                let name = pending_upload.log.as_ref().map(|log| log.name);
                // A newer version may have been queued meanwhile.
                let is_replaced =
                    |next: &PendingBackupUpload| name.is_none() || next.log.as_ref().map(|log| log.name) == name;
                if !inner.pending.front().is_some_and(is_replaced) {
                    inner.pending.push_front(pending_upload);
                }
                return Err(error);
            }
        }
    }

    async fn erasure(&self, name: &str, document: io::Result<Bytes>) -> Result<(), BlobStoreError> {
        match document {
            Ok(document) => {
                let object = format!("{}/{name}", self.history.erasure_folder());
                self.shared.store.put(&object, vec![document]).await?;
            }
            Err(error) => tracing::error!(%error, name, "failed to read a spooled erasure record"),
        }
        self.log_removal_error(self.shared.lock().spool.remove_erasure(name));
        Ok(())
    }

    async fn file(&self, name: &LogObjectName) -> Result<(), BlobStoreError> {
        let bytes = self.shared.lock().spool.read(name);
        match bytes {
            Ok(bytes) => self.log(name, vec![bytes]).await?,
            Err(error) => tracing::error!(%error, name = name.file(), "failed to read a spooled log object"),
        }
        let progress = {
            let mut inner = self.shared.lock();
            self.log_removal_error(inner.spool.remove(name));
            inner.spooled_progress.remove(name)
        };
        match progress {
            Some(reached) => self.publish_progress(&reached).await,
            None => Ok(()),
        }
    }

    async fn upload_pending(&self, pending_upload: &PendingBackupUpload) -> Result<(), BlobStoreError> {
        if let Some(log) = &pending_upload.log {
            self.log(&log.name, log.parts.clone()).await?;
        }
        self.publish_progress(&pending_upload.reached).await
    }

    async fn log(&self, name: &LogObjectName, parts: Vec<Bytes>) -> Result<(), BlobStoreError> {
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        self.shared.store.put(&self.history.log(name), parts).await?;
        self.shared.record_upload("log", bytes);
        Ok(())
    }

    /// Publishes a progress file. Call it only after all objects that it refers to are uploaded.
    async fn publish_progress(&self, reached: &NodeBackupProgress) -> Result<(), BlobStoreError> {
        let object = self.history.progress_file(reached.node);
        self.shared.store.put_json(&object, reached).await?;
        self.shared.record_upload("reached", 0);
        self.shared.lock().mark_published(reached);
        Ok(())
    }

    fn log_removal_error(&self, outcome: io::Result<()>) {
        if let Err(error) = outcome {
            tracing::warn!(%error, "failed to delete an uploaded spool file; it is uploaded again after a restart");
        }
    }
}
