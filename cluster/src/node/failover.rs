//! Starts elections at once when the process of a peer has certainly died, without waiting for timers.
//!
//! Nothing here reads by lease, so each voter may let go of the dead leader's. The first of the
//! voters that are alive starts a pre-vote at once, the others after it, one stagger each. A pre-vote that fails changes
//! no term, and is repeated: the other voters may not have seen the death yet.

use std::sync::Arc;
use std::time::Duration;

use actors::id::NodeId;
use tokio::time::Instant;

use super::peers::PeerRegistry;
use crate::raft::group::RaftGroup;
use crate::transport::Transport;

/// Between the candidacies of two voters of one group, besides half a round trip.
const STAGGER: Duration = Duration::from_millis(60);
/// Before the first repetition, besides a round trip; doubles each time.
const RETRY_FIRST: Duration = Duration::from_millis(10);
/// After this long the election timers take over.
const RETRY_FOR: Duration = Duration::from_millis(1_500);

/// Runs on the transport's runtime; returns when every group it concerns has been seen to.
pub async fn take_over(peers: &Arc<PeerRegistry>, dead: NodeId) {
    let led: Vec<RaftGroup> = peers
        .groups()
        .into_iter()
        .filter(|g| g.role().leader == Some(dead))
        .collect();
    if led.is_empty() {
        return;
    }
    tracing::info!(
        dead,
        groups = led.len(),
        "leader's process has died, electing successors"
    );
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
        // Also before its turn: an append that was still on its way renews the lease.
        group.abandon_leader(dead, start.elapsed() >= turn).await;
        tokio::time::sleep(pause + round_trip).await;
        pause *= 2;
    }
}

/// This node's place among the voters that are alive, in an order that differs from group to
/// group, so that successors spread.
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
    // Shards of one leader are `nodes` apart, so the quotient tells them apart.
    let turn = usize::from(group.shard.0) / (alive.len() + 1) % alive.len();
    alive.rotate_left(turn);
    let position = alive.iter().position(|id| *id == group.node).unwrap_or(alive.len());
    u32::try_from(position).unwrap_or(u32::MAX)
}
