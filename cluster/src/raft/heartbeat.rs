//! One heartbeat between two nodes, for all groups that the first leads and the second has a replica of
//! (`docs/adr/0066`). It names each group and its term; the answer says for each whether it is followed.

use std::collections::BTreeMap;
use std::sync::Arc;

use actors::id::{NodeId, ShardId};
use actors::wire::codec;
use bytes::Bytes;
use tokio::time::Instant;

use super::group::RaftGroup;
use super::leader_liveness::{FollowerAck, LeaderTerm};
use super::quiescence::LeaderClaim;
use super::rpc::KIND_HEARTBEAT;
use super::runtime::allowance;
use crate::transport::{SendError, TrafficClass, Transport};

type NodeHeartbeatRequest = Vec<(ShardId, u64)>;
type NodeHeartbeatResponse = Vec<Option<FollowerAck>>;
type LeaderClaims = Vec<Arc<(RaftGroup, LeaderClaim)>>;

/// Lets those of a node's groups rest that may, and vouches for its leaders. `runs` says whether a shard's thread
/// does its work.
pub fn beat<'a>(
    transport: &Transport,
    groups: impl IntoIterator<Item = &'a RaftGroup>,
    runs: impl Fn(ShardId) -> bool,
) {
    let mut by_peer: BTreeMap<NodeId, LeaderClaims> = BTreeMap::new();
    for group in groups {
        let Some(claim) = group.beat(runs(group.shard)) else {
            continue;
        };
        let led = Arc::new((group.clone(), claim));
        for peer in &led.1.followers {
            by_peer.entry(*peer).or_default().push(led.clone());
        }
    }
    for (peer, claims) in by_peer {
        send(transport, peer, claims);
    }
}

fn send(transport: &Transport, peer: NodeId, claims: LeaderClaims) {
    let Some(first) = claims.first() else { return };
    let deadline = first.0.quiescence.timing.election_max + allowance(transport.round_trip(peer));
    let request: NodeHeartbeatRequest = claims.iter().map(|led| (led.0.shard, led.1.term)).collect();
    let sent = Instant::now();
    let done = move |answer: Result<Bytes, SendError>| {
        // Silence needs no note: what was heard before grows old.
        let responses = answer
            .ok()
            .and_then(|body| codec::decode::<NodeHeartbeatResponse>(&body).ok());
        for (led, answer) in claims.iter().zip(responses.into_iter().flatten()) {
            led.0.on_claim_response(&led.1, peer, answer, sent);
        }
    };
    let body = Bytes::from(codec::encode(&request));
    transport.request_with(
        peer,
        TrafficClass::Control,
        KIND_HEARTBEAT,
        body,
        deadline,
        Box::new(done),
    );
}

/// The answer to the heartbeat of `leader`; `None` for bytes that are none. `replica` finds those that run here.
pub fn answer<'a>(leader: NodeId, body: &[u8], replica: impl Fn(ShardId) -> Option<&'a RaftGroup>) -> Option<Bytes> {
    let request: NodeHeartbeatRequest = codec::decode(body).ok()?;
    let follows = |(shard, term)| replica(shard)?.on_leader_claim(LeaderTerm { leader, term });
    let responses: NodeHeartbeatResponse = request.into_iter().map(follows).collect();
    Some(Bytes::from(codec::encode(&responses)))
}
