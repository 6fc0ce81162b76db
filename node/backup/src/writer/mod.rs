//! Writes a node's part of the backup: the log of the groups it leads, and their bases.
//!
//! One polite thread does everything: it [gathers](gather) new entries, [sends](send) them, writes [bases](bases), and
//! [looks](look) at the progress of all nodes, which [`inventory`] and [`scrubber`] check against the store.
//! What it knows is in [`shared`]. Nothing waits for it.

mod collector;
mod erasure_check;
mod full_backup;
mod inventory;
mod object;
mod poller;
mod problems;
mod progress;
mod scrubber;
mod shared;
mod source;
mod spool;
#[cfg(test)]
mod tests;
mod unrestored;
mod uploader;

use std::io;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use actors::id::DeviceKey;
use actors::time::Timestamp;
use cluster::catalog::ErasureChange;
use tokio::sync::watch;

pub use problems::{BackupHealthProblem, ProblemKind};
pub use shared::{BackupStoreFailure, BackupWriterStatus};
pub use source::{BackupShardSource, NodeBackupSource, ShardRowSnapshot};

use crate::blob_store::BlobStore;
use crate::erasure::Erasure;
use crate::lineage::Lineage;
use crate::settings::BackupWriterSettings;
use shared::BackupWriterShared;

/// As polite as the threads that compact the state.
const NICE: i32 = 10;
/// What the last objects may take at a stop; the rest waits in files.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A node's running backup. Ends with [`Self::stop`].
pub struct BackupWriter {
    shared: Arc<BackupWriterShared>,
    stop: watch::Sender<bool>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl BackupWriter {
    /// # Errors
    /// The directory for what waits cannot be used, or the process may not start another thread.
    pub fn start(
        groups: Arc<dyn BackupShardSource>,
        store: BlobStore,
        settings: BackupWriterSettings,
    ) -> io::Result<Self> {
        let shared = Arc::new(BackupWriterShared::new(groups, store, settings)?);
        let (stop, stopped) = watch::channel(false);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread_shared = shared.clone();
        let thread = std::thread::Builder::new().name("backup".into()).spawn(move || {
            if let Err(error) = rustix::process::nice(NICE) {
                tracing::warn!(%error, "backups run at the priority of everything else");
            }
            runtime.block_on(run(&thread_shared, stopped));
            // A base that is being read ends when nobody takes its rows.
            runtime.shutdown_background();
        })?;
        Ok(Self {
            shared,
            stop,
            thread: Mutex::new(Some(thread)),
        })
    }

    pub fn state(&self) -> BackupWriterStatus {
        self.shared.state()
    }

    /// Remembers that a person wants a device gone from every restore: on this disk at once, and in the depot soon.
    ///
    /// # Errors
    /// It is not remembered.
    pub fn erase(&self, device: DeviceKey, at: Timestamp) -> io::Result<()> {
        self.shared.erase(&self.erasure(device, at))
    }

    /// The record of an erasure in this cluster.
    pub fn erasure(&self, device: DeviceKey, at: Timestamp) -> Erasure {
        let lineage = self.lineage();
        Erasure { device, at, lineage }
    }

    pub fn lineage(&self) -> Lineage {
        self.shared.lineage()
    }

    /// Adds an erasure to the catalog. If that fails, the inventory adds it from the store later.
    pub async fn replicate_erasure(&self, device: DeviceKey, at: Timestamp) {
        let change = ErasureChange {
            added: vec![(device, at)],
            expired: Vec::new(),
        };
        if let Err(error) = self.shared.groups.change_erasures(change).await {
            tracing::warn!(%error, "failed to add an erasure to the catalog; the next inventory check retries");
        }
    }

    /// Writes what is new, and ends. Blocks for some seconds at most.
    pub fn stop(&self) {
        self.stop.send_replace(true);
        let thread = self.thread.lock().expect("no holder of this lock panics").take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the backup's thread panicked");
        }
    }
}

impl Drop for BackupWriter {
    fn drop(&mut self) {
        self.stop();
    }
}

async fn run(shared: &BackupWriterShared, mut stopped: watch::Receiver<bool>) {
    let mut collector = collector::BackupLogCollector::new(shared);
    {
        let work = async {
            tokio::join!(
                collector.run(),
                uploader::run(shared),
                full_backup::run(shared),
                poller::run(shared),
                inventory::run(shared),
                scrubber::run(shared),
                crate::retention::run(shared.groups.as_ref(), &shared.store, &shared.settings),
            );
        };
        tokio::select! {
            () = work => {}
            _ = stopped.wait_for(|stopped| *stopped) => {}
        }
    }
    let last = async {
        collector.flush().await;
        uploader::upload_all(shared).await;
    };
    if tokio::time::timeout(STOP_TIMEOUT, last).await.is_err() {
        tracing::info!("the depot did not take the last objects in time; they wait for the next start");
    }
    shared.spill();
}
