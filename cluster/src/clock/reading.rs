//! Exchanges clock readings between nodes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use actors::id::NodeId;
use actors::shell::supervisor::{StopSignal, TaskError};
use actors::time::{Clock, ClockSteps, Timestamp};
use actors::wire::codec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ClusterClock, OFFSET_MAX_MS};
use crate::fitness::{NodeHealth, UnhealthyReason};
use crate::router::protocol::KIND_TIME;
use crate::transport::{TrafficClass, Transport};

/// Between two looks at the clocks …
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// … and while the time is not certain.
const STARTUP_UPDATE_INTERVAL: Duration = Duration::from_millis(100);
/// Looks between two notes of the time on the disk.
const UPDATES_PER_WRITE: u32 = 60;

/// What a node tells every peer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct TimeReport {
    /// Its machine's clock.
    pub wall: Timestamp,
    /// The cluster's time, as it has it.
    pub time: Timestamp,
    /// Whether it is certain of that.
    pub settled: bool,
    pub steps: ClockSteps,
}

/// The part of a node that keeps its time.
pub struct ClockSyncTask {
    pub clock: Arc<ClusterClock>,
    pub transport: Transport,
    pub fitness: Arc<NodeHealth>,
    pub dir: PathBuf,
}

impl ClockSyncTask {
    /// # Errors
    /// Never; the signature is that of a part.
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let mut updates: u32 = 0;
        loop {
            self.broadcast();
            let changed = self.clock.update(self.transport.peers().len() + 1);
            if changed || updates.is_multiple_of(UPDATES_PER_WRITE) && self.clock.is_settled() {
                if let Err(error) = self.clock.snapshot().write(&self.dir) {
                    tracing::warn!(%error, "the time is not written down");
                }
            }
            updates = updates.wrapping_add(1);
            self.check_local_clock();
            let pause = if self.clock.is_settled() {
                UPDATE_INTERVAL
            } else {
                STARTUP_UPDATE_INTERVAL
            };
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                () = crate::aligned_tick::sleep(pause) => {}
            }
        }
    }

    /// A clock that is off misleads nobody; but who goes by others should not decide for them.
    fn check_local_clock(&self) {
        let offset_ms = self.clock.local_offset_ms();
        metrics::gauge!("holdfast_clock_offset_seconds").set(offset_ms as f64 / 1000.0);
        let is_off = offset_ms.unsigned_abs() > OFFSET_MAX_MS;
        let direction = if offset_ms > 0 { "ahead of" } else { "behind" };
        let secs = offset_ms.unsigned_abs() / 1000;
        let detail =
            || format!("it is {secs} s {direction} the cluster's time: set it, and keep it right with chrony or NTP");
        self.fitness.report(UnhealthyReason::Clock, is_off.then(detail));
    }

    fn broadcast(&self) {
        let body = Bytes::from(codec::encode(&self.clock.reading()));
        for peer in self.transport.peers() {
            // One that is not connected is told when it is.
            let _ = self
                .transport
                .notify(peer, TrafficClass::Device, KIND_TIME, body.clone());
        }
    }
}

impl ClusterClock {
    /// What a peer has told.
    pub fn on_time_report(&self, from: NodeId, body: &[u8]) {
        if let Ok(report) = codec::decode::<TimeReport>(body) {
            self.record_reading(from, report);
        }
    }
}
