//! One heartbeat between two nodes, for all groups that the first leads and the second has a replica of
//! (`docs/adr/0066`). It names each group and its term; the answer says for each whether it is followed.

use std::collections::BTreeMap;
use std::sync::Arc;

use actors::id::{NodeId, ShardId};
use actors::wire::codec;
use bytes::Bytes;
use tokio::time::Instant;

use super::group::Group;
use super::rest::Claim;
use super::rpc::KIND_HEARTBEAT;
use super::runtime::allowance;
use super::vouches::{Follows, Reign};
use crate::transport::{Class, SendError, Transport};

type Asked = Vec<(ShardId, u64)>;
type Answered = Vec<Option<Follows>>;
type Claims = Vec<Arc<(Group, Claim)>>;

/// Lets those of a node's groups rest that may, and vouches for its leaders. `runs` says whether a shard's thread
/// does its work.
pub fn beat<'a>(transport: &Transport, groups: impl IntoIterator<Item = &'a Group>, runs: impl Fn(ShardId) -> bool) {
    let mut by_peer: BTreeMap<NodeId, Claims> = BTreeMap::new();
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

fn send(transport: &Transport, peer: NodeId, claims: Claims) {
    let Some(first) = claims.first() else { return };
    let deadline = first.0.rest.timing.election_max + allowance(transport.round_trip(peer));
    let asked: Asked = claims.iter().map(|led| (led.0.shard, led.1.term)).collect();
    let sent = Instant::now();
    let done = move |answer: Result<Bytes, SendError>| {
        // Silence needs no note: what was heard before grows old.
        let answered = answer.ok().and_then(|body| codec::decode::<Answered>(&body).ok());
        for (led, answer) in claims.iter().zip(answered.into_iter().flatten()) {
            led.0.answered(&led.1, peer, answer, sent);
        }
    };
    let body = Bytes::from(codec::encode(&asked));
    transport.request_with(peer, Class::Control, KIND_HEARTBEAT, body, deadline, Box::new(done));
}

/// The answer to the heartbeat of `leader`; `None` for bytes that are none. `replica` finds those that run here.
pub fn answer<'a>(leader: NodeId, body: &[u8], replica: impl Fn(ShardId) -> Option<&'a Group>) -> Option<Bytes> {
    let asked: Asked = codec::decode(body).ok()?;
    let follows = |(shard, term)| replica(shard)?.vouched(Reign { leader, term });
    let answered: Answered = asked.into_iter().map(follows).collect();
    Some(Bytes::from(codec::encode(&answered)))
}
