//! Operators that drain, add and replace nodes. They retry until the change is complete.

use std::rc::Rc;

use actors::id::NodeId;
use cluster::admin::{NodeJoinRequest, RebalanceReplicas, RemoveNode};
use cluster::catalog::NodeStage;
use cluster::storage::known_peers::KnownPeers;
use cluster::Cluster;
use rand::Rng;

use super::{admin, retry_rejection};
use crate::coverage;
use crate::machine::time::sleep_until_ms;
use crate::node::member;
use crate::schedule::FAULT_PHASE_MS;
use crate::world::{Violation, World, REQUEST_DEADLINE};

/// Time after the faults within which delayed packets arrive.
const LATE_REQUEST_MS: u64 = 1_000;

pub async fn drain(world: Rc<World>, node: NodeId, until_ms: u64) -> Result<(), Violation> {
    let set = |draining| async move |via: Cluster| via.set_draining(None, (node, draining), REQUEST_DEADLINE).await;
    let first_attempt = world
        .call(
            world.random_node(&mut world.seeds.derive(until_ms).rng("drain")),
            set(true),
        )
        .await;
    if first_attempt.is_err() {
        world.retry("drain a node", set(true)).await?;
    }
    sleep_until_ms(until_ms).await;
    world.retry("end a drain", set(false)).await?;
    if first_attempt.is_err() {
        // A request that timed out can still arrive once its link works again.
        sleep_until_ms(world.faults_from_ms.get() + FAULT_PHASE_MS + LATE_REQUEST_MS).await;
        world.retry("end a drain", set(false)).await?;
    }
    Ok(())
}

pub async fn add_node(world: Rc<World>) -> Result<(), Violation> {
    join(&world).await?;
    let rebalance = async |via: Cluster| retry_rejection(admin(&via, RebalanceReplicas { replication: None }).await?);
    world.retry("rebalance", rebalance).await.map(drop)
}

pub async fn replace_node(world: Rc<World>, node: NodeId, is_dead: bool) -> Result<(), Violation> {
    world.leaving.borrow_mut().insert(node);
    join(&world).await?;
    let remove = async move |via: Cluster| match via.catalog().stage(node) {
        Some(NodeStage::Removed) => Ok(()),
        _ => retry_rejection(admin(&via, RemoveNode { node, dead: is_dead }).await?).map(drop),
    };
    world.retry("remove a node", remove).await?;
    await_stage(&world, node, NodeStage::Removed).await?;
    coverage::count("membership: node removed");
    world.nodes.borrow_mut().remove(&node);
    Ok(())
}

/// Admits a new node, has the scheduler start it, and waits until it is a member.
async fn join(world: &World) -> Result<(), Violation> {
    let new = member(world.schedule.cluster.nodes + 1);
    let uuid = world.seeds.rng("new node").random::<u128>() | 1;
    let request = NodeJoinRequest {
        uuid,
        wanted: Some(new.id),
        zone: new.zone,
        version: cluster::own_version(),
        mqtt: new.mqtt.to_string(),
        http: new.http.to_string(),
        peer: new.peer.to_string(),
        token: None,
    };
    let admit = async move |via: Cluster| retry_rejection(admin(&via, request).await?);
    let admitted = world.retry("admit a node", admit).await?;
    let peers = admitted.peers.iter();
    world.admitted.borrow_mut().push(KnownPeers {
        joining_as: Some(uuid),
        admitted: Some((admitted.node, admitted.shards)),
        peers: peers
            .map(|(id, peer)| (*id, peer.parse().expect("a valid address")))
            .collect(),
        sole: false,
    });
    await_stage(world, new.id, NodeStage::Member).await?;
    coverage::count("membership: node joined");
    Ok(())
}

async fn await_stage(world: &World, node: NodeId, stage: NodeStage) -> Result<(), Violation> {
    let current = || world.catalog().and_then(|catalog| catalog.stage(node));
    if world.wait_until(async || current() == Some(stage)).await {
        Ok(())
    } else {
        let detail = format!("node {node} is {:?} instead of {stage:?}", current());
        Err(Violation::new("serves_again", detail))
    }
}
