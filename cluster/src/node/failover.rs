//! Starts elections immediately when a peer's process is known to have died, without waiting for election timeouts.
//!
//! No reads rely on leader leases, so voters may drop the dead leader's lease. The first live voter starts a pre-vote
//! immediately and the others follow at staggered intervals. A failed pre-vote does not change the term and is retried,
//! because other voters may not have detected the failure yet.

use std::sync::Arc;
use std::time::Duration;

use actors::id::NodeId;
use tokio::time::Instant;

use super::peers::PeerRegistry;
use crate::raft::group::RaftGroup;
use crate::transport::Transport;

/// Delay between the candidacies of a group's voters, plus half a round trip.
const STAGGER: Duration = Duration::from_millis(60);
/// First retry delay, plus a round trip. Doubles on each retry.
const RETRY_FIRST: Duration = Duration::from_millis(10);
/// After this long the election timers take over.
const RETRY_FOR: Duration = Duration::from_millis(1_500);

/// Runs elections for all groups that `dead` led. Runs on the transport's runtime.
pub async fn take_over(peers: &Arc<PeerRegistry>, dead: NodeId) {
    let led: Vec<RaftGroup> = peers
        .groups()
        .into_iter()
        .filter(|g| g.role().leader == Some(dead))
        .collect();
    if led.is_empty() {
        return;
    }
    tracing::info!(dead, groups = led.len(), "leader process died; starting elections");
    let round_trip = peers
        .router
        .transport()
        .map_or(Duration::ZERO, Transport::round_trip_max);
    let elections = led
        .iter()
        .map(|group| elect(group, dead, rank(peers, group, dead), round_trip));
    futures::future::join_all(elections).await;
}

/// Returns once this replica has voted in a later term, or after [`RETRY_FOR`].
pub async fn elect(group: &RaftGroup, dead: NodeId, rank: u32, round_trip: Duration) {
    let (start, before) = (Instant::now(), group.role());
    let turn = (STAGGER + round_trip / 2).saturating_mul(rank);
    let mut pause = RETRY_FIRST;
    while group.role() == before && start.elapsed() < RETRY_FOR {
        // Drop the lease even before this node's turn, because an in-flight append may have renewed it.
        group.abandon_leader(dead, start.elapsed() >= turn).await;
        tokio::time::sleep(pause + round_trip).await;
        pause *= 2;
    }
}

/// This node's rank among the live voters. The order varies by group to spread the new leaders.
fn rank(peers: &PeerRegistry, group: &RaftGroup, dead: NodeId) -> u32 {
    let mut alive: Vec<NodeId> = group
        .voters()
        .into_iter()
        .filter(|id| *id != dead && peers.is_connected(*id))
        .collect();
    alive.sort_unstable();
    if alive.is_empty() {
        return 0;
    }
    // Shards with the same leader are `nodes` apart, so the quotient distinguishes them.
    let turn = usize::from(group.shard.0) / (alive.len() + 1) % alive.len();
    alive.rotate_left(turn);
    let position = alive.iter().position(|id| *id == group.node).unwrap_or(alive.len());
    u32::try_from(position).unwrap_or(u32::MAX)
}
