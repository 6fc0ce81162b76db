//! Runs a leader's scans for expired telemetry on a worker, so that devices do not wait for their disk reads.

use std::io;
use std::sync::Arc;

use actors::device::Command;
use actors::id::DeviceKey;
use futures::FutureExt as _;
use tokio::task::JoinHandle;

use super::expiry::TelemetryExpiry;
use crate::background::BackgroundWorker;
use crate::keys::DueRow;
use crate::raft::machine::GroupShared;

type ScanResult = io::Result<Vec<(DeviceKey, Command)>>;

/// Runs one scan at a time. Dropping it discards the result.
pub struct TrimScanner {
    worker: Arc<BackgroundWorker>,
    shared: Arc<GroupShared>,
    running: Option<JoinHandle<io::Result<ScanResult>>>,
}

impl TrimScanner {
    pub fn new(worker: Arc<BackgroundWorker>, shared: Arc<GroupShared>) -> Self {
        Self {
            worker,
            shared,
            running: None,
        }
    }

    /// Does nothing while a scan is running. The devices then remain due.
    pub fn start(&mut self, expiry: TelemetryExpiry, due: Vec<DueRow>) {
        if self.is_running() || due.is_empty() {
            return;
        }
        let (worker, shared) = (self.worker.clone(), self.shared.clone());
        let scan = async move { worker.call_queued(move || expiry.trims(&shared, due)).await };
        self.running = Some(tokio::task::spawn_local(scan));
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Returns the commands of a scan that has finished.
    pub fn take(&mut self) -> ScanResult {
        let Some(finished) = self.running.as_mut().and_then(|scan| scan.now_or_never()) else {
            return Ok(Vec::new());
        };
        self.running = None;
        // Its rows may have been missing.
        if self.shared.is_stopped() {
            return Ok(Vec::new());
        }
        // The worker logs a job that was rejected or panicked, and the next sweep repeats it.
        finished?.unwrap_or_else(|_| Ok(Vec::new()))
    }
}

impl Drop for TrimScanner {
    fn drop(&mut self) {
        self.running.iter().for_each(JoinHandle::abort);
    }
}
