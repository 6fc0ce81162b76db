//! The interface through which a node obtains threads, sockets and disks. Production uses [`SystemEnv`]; the simulation
//! passes its own implementation and runs the same code on it (`docs/internals/adr/0086`).

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::{Arbiter, ArbiterHandle};

pub use crate::background::{BackgroundJob, BackgroundWorker, WorkerPriority};
use crate::storage::reserve::{DiskSpace, FileSystemSpace};
use crate::storage::rocks::{RocksState, StateOptions};
use crate::storage::segments::{LogDirectory, LogFailureHandler, LogOptions, SegmentDirectory, SegmentLog};
use crate::storage::{StateStore, StorageOpenError};
use crate::transport::tls::{PeerTls, TlsConnector};
use crate::transport::{PeerConnector, TcpConnector};

/// A periodic check. Returns whether it should be called again.
pub type WatchdogCheck = Box<dyn Fn() -> bool + Send>;

/// The event loops that run a node's shards and connections.
pub struct EventLoops {
    /// At least one.
    pub handles: Vec<ArbiterHandle>,
    /// The arbiters that the node stops when it shuts down.
    pub owned: Vec<Arbiter>,
}

/// The resources of the machine that a node runs on.
pub trait NodeEnv: Send + Sync + 'static {
    /// Starts up to `count` event loops.
    fn start_event_loops(&self, count: usize) -> EventLoops;

    /// Starts a worker for blocking jobs.
    fn start_worker(&self, name: &str, priority: WorkerPriority) -> io::Result<BackgroundWorker>;

    /// Calls `check` every `interval`, also while the event loops are blocked.
    fn start_watchdog(&self, interval: Duration, check: WatchdogCheck) -> io::Result<()>;

    /// The source of connections to peers.
    fn connector(&self, tls: Option<Arc<PeerTls>>) -> Arc<dyn PeerConnector>;

    /// Opens the Raft log and starts its writer.
    fn open_log(
        &self,
        dir: &Path,
        options: LogOptions,
        fatal: LogFailureHandler,
    ) -> Result<SegmentLog, StorageOpenError>;

    /// The files of the Raft log, for a repair while it is closed.
    fn log_directory(&self, dir: &Path, disk_bytes: u64) -> io::Result<Box<dyn SegmentDirectory>>;

    /// Opens the state store.
    fn open_state(&self, dir: &Path, options: StateOptions) -> Result<Arc<dyn StateStore>, StorageOpenError>;

    /// The source of the data directory's size and free space.
    fn disk_space(&self) -> Arc<dyn DiskSpace>;
}

/// Operating system threads, TCP, log files and RocksDB.
pub struct SystemEnv;

impl NodeEnv for SystemEnv {
    fn start_event_loops(&self, count: usize) -> EventLoops {
        let owned: Vec<Arbiter> = (0..count).map(|_| Arbiter::new()).collect();
        let handles = owned.iter().map(Arbiter::handle).collect();
        EventLoops { handles, owned }
    }

    fn start_worker(&self, name: &str, priority: WorkerPriority) -> io::Result<BackgroundWorker> {
        let worker = BackgroundWorker::start(name)?;
        if priority == WorkerPriority::Low {
            worker.lower_priority();
        }
        Ok(worker)
    }

    fn start_watchdog(&self, interval: Duration, check: WatchdogCheck) -> io::Result<()> {
        let thread = std::thread::Builder::new().name("holdfast-watchdog".to_owned());
        let run = move || {
            while check() {
                std::thread::park_timeout(interval);
            }
        };
        thread.spawn(run).map(drop)
    }

    fn connector(&self, tls: Option<Arc<PeerTls>>) -> Arc<dyn PeerConnector> {
        match tls {
            Some(tls) => Arc::new(TlsConnector::new(TcpConnector::default(), tls)),
            None => Arc::new(TcpConnector::default()),
        }
    }

    fn open_log(
        &self,
        dir: &Path,
        options: LogOptions,
        fatal: LogFailureHandler,
    ) -> Result<SegmentLog, StorageOpenError> {
        SegmentLog::open(dir, options, fatal)
    }

    fn log_directory(&self, dir: &Path, disk_bytes: u64) -> io::Result<Box<dyn SegmentDirectory>> {
        std::fs::create_dir_all(dir)?;
        Ok(Box::new(LogDirectory::new(dir, disk_bytes)))
    }

    fn open_state(&self, dir: &Path, options: StateOptions) -> Result<Arc<dyn StateStore>, StorageOpenError> {
        Ok(Arc::new(RocksState::open(dir, options)?))
    }

    fn disk_space(&self) -> Arc<dyn DiskSpace> {
        Arc::new(FileSystemSpace)
    }
}
