//! Writes a node's part of the backup: the log of the groups it leads, and their bases.
//!
//! One polite thread does everything: it [gathers](gather) new entries, [sends](send) them, writes [bases](bases), and
//! [looks](look) at the progress of all nodes, which [`inventory`] and [`scrubber`] check against the store.
//! What it knows is in [`desk`]. Nothing waits for it.

mod bases;
mod desk;
mod erasure_check;
mod gather;
mod groups;
mod inventory;
mod look;
mod object;
mod problems;
mod progress;
mod scrubber;
mod send;
mod spool;
#[cfg(test)]
mod tests;
mod unrestored;

use std::io;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use actors::id::DeviceKey;
use actors::time::Timestamp;
use cluster::catalog::ErasureChange;
use tokio::sync::watch;

pub use desk::{State, Trouble};
pub use groups::{Groups, Live, Moment};
pub use problems::{BackupProblem, ProblemKind};

use crate::depot::Depot;
use crate::erasure::Erasure;
use crate::lineage::Lineage;
use crate::settings::KeeperSettings;
use desk::Desk;

/// As polite as the threads that compact the state.
const NICE: i32 = 10;
/// What the last objects may take at a stop; the rest waits in files.
const STOP_DEADLINE: Duration = Duration::from_secs(5);

/// A node's running backup. Ends with [`Self::stop`].
pub struct Keeper {
    desk: Arc<Desk>,
    stop: watch::Sender<bool>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Keeper {
    /// # Errors
    /// The directory for what waits cannot be used, or the process may not start another thread.
    pub fn start(groups: Arc<dyn Groups>, depot: Depot, settings: KeeperSettings) -> io::Result<Self> {
        let desk = Arc::new(Desk::new(groups, depot, settings)?);
        let (stop, stopped) = watch::channel(false);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let works = desk.clone();
        let thread = std::thread::Builder::new().name("backup".into()).spawn(move || {
            if let Err(error) = rustix::process::nice(NICE) {
                tracing::warn!(%error, "backups run at the priority of everything else");
            }
            runtime.block_on(run(&works, stopped));
            // A base that is being read ends when nobody takes its rows.
            runtime.shutdown_background();
        })?;
        Ok(Self {
            desk,
            stop,
            thread: Mutex::new(Some(thread)),
        })
    }

    pub fn state(&self) -> State {
        self.desk.state()
    }

    /// Remembers that a person wants a device gone from every restore: on this disk at once, and in the depot soon.
    ///
    /// # Errors
    /// It is not remembered.
    pub fn erase(&self, device: DeviceKey, at: Timestamp) -> io::Result<()> {
        self.desk.erase(&self.erasure(device, at))
    }

    /// The record of an erasure in this cluster.
    pub fn erasure(&self, device: DeviceKey, at: Timestamp) -> Erasure {
        let lineage = self.lineage();
        Erasure { device, at, lineage }
    }

    pub fn lineage(&self) -> Lineage {
        self.desk.lineage()
    }

    /// Adds an erasure to the catalog. If that fails, the inventory adds it from the store later.
    pub async fn replicate_erasure(&self, device: DeviceKey, at: Timestamp) {
        let change = ErasureChange {
            added: vec![(device, at)],
            expired: Vec::new(),
        };
        if let Err(error) = self.desk.groups.change_erasures(change).await {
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

impl Drop for Keeper {
    fn drop(&mut self) {
        self.stop();
    }
}

async fn run(desk: &Desk, mut stopped: watch::Receiver<bool>) {
    let mut gatherer = gather::Gatherer::new(desk);
    {
        let work = async {
            tokio::join!(
                gatherer.run(),
                send::run(desk),
                bases::run(desk),
                look::run(desk),
                inventory::run(desk),
                scrubber::run(desk),
                crate::retention::run(desk.groups.as_ref(), &desk.depot, &desk.settings),
            );
        };
        tokio::select! {
            () = work => {}
            _ = stopped.wait_for(|stopped| *stopped) => {}
        }
    }
    let last = async {
        gatherer.flush().await;
        send::all(desk).await;
    };
    if tokio::time::timeout(STOP_DEADLINE, last).await.is_err() {
        tracing::info!("the depot did not take the last objects in time; they wait for the next start");
    }
    desk.spill();
}
