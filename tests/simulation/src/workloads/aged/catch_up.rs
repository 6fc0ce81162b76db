//! Checks that a node catches up while devices write, and that it is not ready before.

use std::rc::Rc;

use actors::id::NodeId;
use cluster::Cluster;

use crate::coverage;
use crate::machine::time::{now_ms, sleep_ms};
use crate::world::{Phase, Violation, World};

const POLL_MS: u64 = 500;
/// Time for a node to learn that its peers are healthy again. Until then it may be ready as the last resort.
const GRACE_MS: u64 = 3_000;

pub async fn await_in_sync(world: &World) -> Result<(), Violation> {
    let mut in_sync = Vec::new();
    let is_complete = async || {
        sleep_ms(POLL_MS).await;
        let Ok(status) = world.call(1, async |node: Cluster| Ok(node.status().await)).await else {
            return false;
        };
        in_sync = status
            .shards
            .into_iter()
            .map(|shard| shard.progress.unwrap_or_default().in_sync)
            .collect();
        in_sync.iter().all(|nodes| *nodes == world.node_ids())
    };
    if world.wait_until(is_complete).await {
        Ok(())
    } else {
        Err(Violation::new(
            "catch_up_finishes",
            format!("the in-sync replicas of the shards are still {in_sync:?}"),
        ))
    }
}

/// While its peers are healthy, a restarted node is not ready until it has applied what they applied in its absence.
pub async fn check_readiness(world: Rc<World>, node: NodeId) {
    let (mut missed, mut since_ms) = (Vec::new(), now_ms());
    let is_ready = async |id| {
        world
            .call(id, async |it: Cluster| {
                Ok(it.unready().is_empty() && it.health().may_lead())
            })
            .await
            .unwrap_or(false)
    };
    let peers = [node % 3 + 1, (node + 1) % 3 + 1];
    let has_process = || world.nodes.borrow()[&node].is_some();
    // A node may become ready just before the audit starts.
    while world.phase.get() < Phase::Audit || !missed.is_empty() {
        sleep_ms(POLL_MS).await;
        if !has_process() {
            missed = applied(&world, peers[0])
                .await
                .filter(|_| !has_process())
                .unwrap_or(missed);
        }
        if missed.is_empty() {
            continue;
        }
        let reports_ready = world
            .call(node, async |it: Cluster| Ok(it.unready().is_empty()))
            .await
            .unwrap_or(false);
        let has_faults = world.effects.borrow().has_any();
        if !reports_ready || has_faults || !is_ready(peers[0]).await || !is_ready(peers[1]).await {
            since_ms = now_ms();
            continue;
        }
        let is_late = now_ms() > since_ms.max(world.last_change_ms.get()) + GRACE_MS;
        let Some(own) = applied(&world, node).await else {
            continue;
        };
        if own.iter().zip(&missed).all(|(own, missed)| own >= missed) {
            coverage::count("checked: ready_node_is_current");
            missed.clear();
        } else if is_late {
            let detail =
                format!("node {node} is ready at the indexes {own:?}, but {missed:?} were applied before its start");
            return world.fail(Violation::new("ready_node_is_current", detail));
        }
    }
}

/// The node's applied index of each shard.
async fn applied(world: &World, node: NodeId) -> Option<Vec<u64>> {
    let status = world
        .call(node, async |node: Cluster| Ok(node.status().await))
        .await
        .ok()?;
    Some(status.shards.iter().map(|shard| shard.applied).collect())
}
