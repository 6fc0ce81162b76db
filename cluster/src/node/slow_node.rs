//! Detects that this node reaches a majority much more slowly than another node does, so that it should not lead.
//!
//! The measure is the round-trip time to a majority, which grows with network latency and with CPU starvation. Unlike the
//! commit latency, it is also known for a node that leads nothing, and it does not follow a busy shard to its next leader.

use std::sync::Arc;
use std::time::Duration;

use actors::shell::supervisor::{StopSignal, TaskError};
use tokio::sync::watch;

use super::peers::PeerRegistry;
use super::reports;
use crate::catalog::Catalog;
use crate::fitness::UnhealthyReason;
use crate::requests::node::majority_round_trip;
use crate::requests::RpcClient;

const TICK: Duration = Duration::from_secs(1);
/// Consecutive ticks that must agree before the verdict changes. Longer than a brief overload.
const TICKS_MIN: u32 = 5;
/// Shorter round trips never count as slow.
const SLOW_FROM: Duration = Duration::from_millis(100);
const SLOW_FACTOR: u32 = 4;

/// Whether the difference between two round-trip times matters for the choice of a leader.
pub fn is_much_slower(time: Duration, other: Duration) -> bool {
    time >= SLOW_FROM.max(other * SLOW_FACTOR)
}

pub struct SlowNodeDetector {
    pub peers: Arc<PeerRegistry>,
    pub rpc: Arc<RpcClient>,
    pub catalog: watch::Receiver<Arc<Catalog>>,
}

impl SlowNodeDetector {
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let mut dissenting_ticks = 0;
        loop {
            let was_slow = self.peers.health.has(UnhealthyReason::SlowLinks);
            let round = async {
                crate::aligned_tick::sleep(TICK).await;
                self.compare(was_slow).await
            };
            let found = tokio::select! {
                () = stop.stopped() => return Ok(()),
                found = round => found,
            };
            dissenting_ticks = if found.is_some() == was_slow {
                0
            } else {
                dissenting_ticks + 1
            };
            if dissenting_ticks >= TICKS_MIN {
                dissenting_ticks = 0;
                self.peers.health.report(UnhealthyReason::SlowLinks, found);
            }
        }
    }

    /// Describes the difference if this node is slow.
    async fn compare(&self, was_slow: bool) -> Option<String> {
        let own = majority_round_trip(self.peers.router.transport()?)?;
        // A slow node must fall well below the limit, so that leadership does not move back and forth.
        let weighted = if was_slow { own * 2 } else { own };
        if weighted < SLOW_FROM {
            return None;
        }
        let catalog = self.catalog.borrow().clone();
        let reports = reports::fetch_progress(&self.rpc, &catalog).await.into_iter();
        let (best, node) = reports
            .filter_map(|(node, report)| Some((report.majority_round_trip?, node)))
            .min()?;
        let (own_ms, best_ms) = (own.as_millis(), best.as_millis());
        is_much_slower(weighted, best)
            .then(|| format!("{own_ms} ms, against {best_ms} ms on node {node}; check its network and CPU load"))
    }
}
