//! Reports shard leaders that peers can reach but this node cannot, even through a relay (`docs/internals/adr/0071`).
//!
//! The node cannot detect this alone: an unreachable leader may be down for all nodes, and a new leader cannot announce
//! itself. It therefore queries its peers, but only while a member is unreachable.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use actors::id::NodeId;
use actors::level::Level;
use actors::shell::supervisor::{StopSignal, TaskError};
use futures::future::join_all;
use tokio::sync::watch;

use super::peers::PeerRegistry;
use crate::catalog::Catalog;
use crate::fitness::UnhealthyReason;
use crate::requests::node::ReachableLeaders;
use crate::requests::RpcClient;

const INTERVAL: Duration = Duration::from_secs(1);
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// Consecutive rounds before the node reports it: longer than a failover or the search for a relay.
const ROUNDS_MIN: u32 = 5;

pub struct ReachabilityMonitor {
    pub peers: Arc<PeerRegistry>,
    pub rpc: Arc<RpcClient>,
    pub catalog: watch::Receiver<Arc<Catalog>>,
}

impl ReachabilityMonitor {
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let mut rounds = 0_u32;
        loop {
            let round = async {
                crate::aligned_tick::sleep(INTERVAL).await;
                self.unreachable_leaders().await
            };
            let leaders = tokio::select! {
                () = stop.stopped() => return Ok(()),
                leaders = round => leaders,
            };
            rounds = if leaders.is_empty() {
                0
            } else {
                rounds.saturating_add(1)
            };
            let detail = (rounds >= ROUNDS_MIN).then(|| {
                let nodes: Vec<String> = leaders.iter().map(ToString::to_string).collect();
                format!("no direct or relayed connection to node {}", nodes.join(", "))
            });
            self.peers.health.report(UnhealthyReason::ShardUnreachable, detail);
        }
    }

    async fn unreachable_leaders(&self) -> BTreeSet<NodeId> {
        let peers = &self.peers;
        let catalog = self.catalog.borrow().clone();
        let is_unreachable = |node: &NodeId| !peers.is_connected(*node) && !peers.is_gone(*node);
        let has_silent_member = catalog.members().any(|(node, _)| is_unreachable(&node));
        if !has_silent_member || peers.router.level.get() < Level::REACHABLE_LEADERS {
            return BTreeSet::new();
        }
        let query = |peer| self.rpc.node(peer, ReachableLeaders, PEER_TIMEOUT);
        let answers = join_all(peers.connected().into_iter().map(query)).await;
        answers.into_iter().flatten().flatten().filter(is_unreachable).collect()
    }
}
