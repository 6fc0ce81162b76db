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

/// Interval between clock updates.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between clock updates until the time has settled.
const STARTUP_UPDATE_INTERVAL: Duration = Duration::from_millis(100);
/// Number of updates between writes of the time to disk.
const UPDATES_PER_WRITE: u32 = 60;

/// The clock reading that a node sends to every peer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct TimeReport {
    /// The sender's wall clock.
    pub wall: Timestamp,
    /// The sender's estimate of cluster time.
    pub time: Timestamp,
    /// Whether that estimate has settled.
    pub settled: bool,
    pub steps: ClockSteps,
}

/// The background task that exchanges readings, updates the clock and persists it.
pub struct ClockSyncTask {
    pub clock: Arc<ClusterClock>,
    pub transport: Transport,
    pub fitness: Arc<NodeHealth>,
    pub dir: PathBuf,
}

impl ClockSyncTask {
    /// # Errors
    /// Never fails; the signature is required of supervised tasks.
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let mut updates: u32 = 0;
        loop {
            self.broadcast();
            let changed = self.clock.update(self.transport.peers().len() + 1);
            if changed || updates.is_multiple_of(UPDATES_PER_WRITE) && self.clock.is_settled() {
                if let Err(error) = self.clock.snapshot().write(&self.dir) {
                    tracing::warn!(%error, "failed to persist the cluster time");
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

    /// Marks the node unhealthy if its clock is off. Cluster time is unaffected, but a node that depends on its peers
    /// for the time should not lead.
    fn check_local_clock(&self) {
        let offset_ms = self.clock.local_offset_ms();
        metrics::gauge!("holdfast_clock_offset_seconds").set(offset_ms as f64 / 1000.0);
        let is_off = offset_ms.unsigned_abs() > OFFSET_MAX_MS;
        #[cfg(feature = "planted")]
        let is_off = is_off && !actors::planted::is(actors::planted::Planted::ExpiryByOwnClock);
        let direction = if offset_ms > 0 { "ahead of" } else { "behind" };
        let secs = offset_ms.unsigned_abs() / 1000;
        let detail = || {
            format!(
                "the system clock is {secs} s {direction} cluster time; correct it and synchronize it with chrony \
                 or NTP"
            )
        };
        self.fitness.report(UnhealthyReason::Clock, is_off.then(detail));
    }

    fn broadcast(&self) {
        let body = Bytes::from(codec::encode(&self.clock.reading()));
        for peer in self.transport.peers() {
            // Disconnected peers receive a later reading.
            let _ = self
                .transport
                .notify(peer, TrafficClass::Device, KIND_TIME, body.clone());
        }
    }
}

impl ClusterClock {
    /// Handles a clock reading from a peer.
    pub fn on_time_report(&self, from: NodeId, body: &[u8]) {
        if let Ok(report) = codec::decode::<TimeReport>(body) {
            self.record_reading(from, report);
        }
    }
}
