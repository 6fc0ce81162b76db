//! A single heartbeat between two nodes, covering all groups that the sender leads and the receiver replicates
//! (`docs/internals/adr/0066`). The request lists each group and its term; the response says for each whether the
//! receiver follows that leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use actors::id::{NodeId, ShardId};
use actors::wire::codec;
use bytes::Bytes;
use tokio::time::Instant;

use super::group::RaftGroup;
use super::leader_liveness::{allowance, FollowerAck, LeaderTerm};
use super::quiescence::LeaderClaim;
use super::rpc::KIND_HEARTBEAT;
use crate::transport::{SendError, TrafficClass, Transport};

type NodeHeartbeatRequest = Vec<(ShardId, u64)>;
type NodeHeartbeatResponse = Vec<Option<FollowerAck>>;
type LeaderClaims = Vec<Arc<(RaftGroup, LeaderClaim)>>;

/// Quiesces eligible groups and sends heartbeats for those that this node leads. `runs` reports whether a shard's
/// thread is responsive.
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
        // A missing response needs no handling: the last contact simply ages.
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

/// Builds the response to a heartbeat from `leader`, or `None` if it is malformed. `replica` looks up running local
/// replicas.
pub fn answer<'a>(leader: NodeId, body: &[u8], replica: impl Fn(ShardId) -> Option<&'a RaftGroup>) -> Option<Bytes> {
    let request: NodeHeartbeatRequest = codec::decode(body).ok()?;
    let follows = |(shard, term)| replica(shard)?.on_leader_claim(LeaderTerm { leader, term });
    let responses: NodeHeartbeatResponse = request.into_iter().map(follows).collect();
    Some(Bytes::from(codec::encode(&responses)))
}
