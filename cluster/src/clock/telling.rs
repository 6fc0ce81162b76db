//! Exchanges clock readings between nodes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use actors::id::NodeId;
use actors::shell::supervisor::{StopSignal, TaskError};
use actors::time::{Clock, Steps, Timestamp};
use actors::wire::codec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ClusterClock, OFF_MS};
use crate::fitness::{Fitness, Reason};
use crate::router::protocol::KIND_TIME;
use crate::transport::{Class, Transport};

/// Between two looks at the clocks …
const LOOK: Duration = Duration::from_secs(1);
/// … and while the time is not certain.
const LOOK_AT_START: Duration = Duration::from_millis(100);
/// Looks between two notes of the time on the disk.
const LOOKS_PER_NOTE: u32 = 60;

/// What a node tells every peer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct TimeTold {
    /// Its machine's clock.
    pub wall: Timestamp,
    /// The cluster's time, as it has it.
    pub time: Timestamp,
    /// Whether it is certain of that.
    pub settled: bool,
    pub steps: Steps,
}

/// The part of a node that keeps its time.
pub struct Keeping {
    pub clock: Arc<ClusterClock>,
    pub transport: Transport,
    pub fitness: Arc<Fitness>,
    pub dir: PathBuf,
}

impl Keeping {
    /// # Errors
    /// Never; the signature is that of a part.
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let mut looks: u32 = 0;
        loop {
            self.tell();
            let changed = self.clock.look(self.transport.peers().len() + 1);
            if changed || looks.is_multiple_of(LOOKS_PER_NOTE) && self.clock.is_settled() {
                if let Err(error) = self.clock.keep().write(&self.dir) {
                    tracing::warn!(%error, "the time is not written down");
                }
            }
            looks = looks.wrapping_add(1);
            self.judge_own_clock();
            let pause = if self.clock.is_settled() { LOOK } else { LOOK_AT_START };
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                () = crate::grid::sleep(pause) => {}
            }
        }
    }

    /// A clock that is off misleads nobody; but who goes by others should not decide for them.
    fn judge_own_clock(&self) {
        let off_ms = self.clock.own_off_ms();
        metrics::gauge!("holdfast_clock_offset_seconds").set(off_ms as f64 / 1000.0);
        let is_off = off_ms.unsigned_abs() > OFF_MS;
        let way = if off_ms > 0 { "ahead of" } else { "behind" };
        let secs = off_ms.unsigned_abs() / 1000;
        let detail =
            || format!("it is {secs} s {way} the cluster's time: set it, and keep it right with chrony or NTP");
        self.fitness.note(Reason::Clock, is_off.then(detail));
    }

    fn tell(&self) {
        let body = Bytes::from(codec::encode(&self.clock.telling()));
        for peer in self.transport.peers() {
            // One that is not connected is told when it is.
            let _ = self.transport.notify(peer, Class::Device, KIND_TIME, body.clone());
        }
    }
}

impl ClusterClock {
    /// What a peer has told.
    pub fn told(&self, from: NodeId, body: &[u8]) {
        if let Ok(told) = codec::decode::<TimeTold>(body) {
            self.heard(from, told);
        }
    }
}
