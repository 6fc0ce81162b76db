//! Compares the catalog's erasures with the erasure records in the store (`docs/internals/adr/0076`). Part of the
//! inventory.
//!
//! Every node rewrites missing records. The catalog's leader also removes expired erasures from the catalog, and adds
//! the records that it lacks, such as those of earlier versions.

use std::collections::BTreeSet;
use std::time::Instant;

use actors::id::ShardId;
use cluster::catalog::{ErasedDevice, ErasureChange};
use futures::{stream, StreamExt as _, TryStreamExt as _};
use metrics::counter;
use node_base::observe::metrics::names;
use node_objectstore::BlobStoreError;

use super::shared::BackupWriterShared;
use crate::erasure::{self, Erasure};
use crate::layout::BackupHistory;
use crate::retention;

/// Records that one check rewrites, adds or expires.
const BATCH_MAX: usize = 1_000;
const CONCURRENCY: usize = 8;
/// The pause after a comparison, as a multiple of its duration: the list may be long.
const PAUSE_FACTOR: u32 = 10;

#[derive(Default)]
pub struct ErasureChecker {
    paused_until: Option<Instant>,
    /// Records that were read and cannot be added to the catalog.
    invalid: BTreeSet<String>,
}

impl ErasureChecker {
    pub async fn check(&mut self, shared: &BackupWriterShared, history: &BackupHistory) -> Result<(), BlobStoreError> {
        let started = Instant::now();
        if self.paused_until.is_some_and(|until| started < until) {
            return Ok(());
        }
        // Before the listing: an erasure is written to the store first.
        let Some(expected) = catalog_erasures(shared).await else {
            return Ok(());
        };
        let listed = shared.store.list(&history.erasure_folder()).await?;
        let mut unknown: BTreeSet<String> = listed.into_iter().map(|listed| listed.name).collect();
        let mut missing = expected;
        missing.retain(|(device, at)| !unknown.remove(&erasure::object_name(history, device, *at)));
        let pause = started.elapsed() * PAUSE_FACTOR;

        let mut expired: Vec<ErasedDevice> = Vec::new();
        if !missing.is_empty() {
            // If the age of the backups is unknown, no erasure has expired.
            let cutoff = retention::erasure_cutoff(&shared.store, history)
                .await
                .unwrap_or_default();
            (expired, missing) = missing.into_iter().partition(|(_, at)| *at < cutoff);
            expired.truncate(BATCH_MAX);
            rewrite(shared, history, &missing[..missing.len().min(BATCH_MAX)]).await?;
        }
        if shared.groups.led_shards().contains(&ShardId::CATALOG) {
            let added = self.read_records(shared, history, unknown).await?;
            let change = ErasureChange { added, expired };
            if change != ErasureChange::default() {
                if let Err(error) = shared.groups.change_erasures(change).await {
                    tracing::warn!(%error, "failed to update the catalog's erasures; the next check retries");
                }
            }
        }
        if missing.len() > BATCH_MAX {
            shared.lock().check_requested = true
        } else {
            self.paused_until = Some(Instant::now() + pause)
        }
        Ok(())
    }

    async fn read_records(
        &mut self,
        shared: &BackupWriterShared,
        history: &BackupHistory,
        objects: BTreeSet<String>,
    ) -> Result<Vec<ErasedDevice>, BlobStoreError> {
        self.invalid.retain(|object| objects.contains(object));
        let unread: Vec<&String> = objects
            .iter()
            .filter(|object| !self.invalid.contains(*object))
            .collect();
        let mut erasures = Vec::new();
        for object in unread.into_iter().take(BATCH_MAX) {
            match shared.store.get_json_if_valid::<Erasure>(object).await? {
                Some(record) if erasure::object_name(history, &record.device, record.at) == *object => {
                    erasures.push((record.device, record.at));
                }
                _ => {
                    self.invalid.insert(object.clone());
                }
            }
        }
        Ok(erasures)
    }
}

async fn catalog_erasures(shared: &BackupWriterShared) -> Option<Vec<ErasedDevice>> {
    let groups = shared.groups.clone();
    let read = tokio::task::spawn_blocking(move || groups.erasures()).await.ok()?;
    read.inspect_err(|error| tracing::warn!(%error, "failed to read the catalog's erasures"))
        .ok()?
}

async fn rewrite(
    shared: &BackupWriterShared,
    history: &BackupHistory,
    missing: &[ErasedDevice],
) -> Result<(), BlobStoreError> {
    if missing.is_empty() {
        return Ok(());
    }
    counter!(names::BACKUP_REPAIRS).increment(1);
    tracing::warn!(
        records = missing.len(),
        place = shared.store.location(),
        "erasure records are missing from the backup store; rewriting them"
    );
    let writes = stream::iter(missing.iter().cloned()).map(|(device, at)| async move {
        let lineage = shared.lineage();
        erasure::erase(&shared.store, history, &Erasure { device, at, lineage }).await
    });
    writes.buffer_unordered(CONCURRENCY).try_collect::<Vec<()>>().await?;
    Ok(())
}
