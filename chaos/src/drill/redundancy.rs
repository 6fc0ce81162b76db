//! Whether a fault may cost a node what it has stored. Whoever damages the only copy has lost it, and
//! the product has no part in that.

use super::view::{ObservedCluster, ObservedShard};
use crate::fault_step::FaultStep;

/// Replicas of each shard that have to be whole elsewhere.
const OTHERS_MIN: usize = 2;

/// Why these deeds must not be done as the cluster is now, if so.
pub fn rejection_reason(steps: &[FaultStep], view: &ObservedCluster) -> Option<String> {
    let mut data_loss_nodes = steps.iter().filter_map(FaultStep::data_loss_node);
    let node = data_loss_nodes.next()?;
    if data_loss_nodes.next().is_some() {
        return Some("it costs a node what it has stored, so it is for one node at a time".into());
    }
    let is_up = |id: &&u64| {
        **id != node
            && view
                .nodes
                .iter()
                .any(|candidate| candidate.id == **id && candidate.state == "up")
    };
    let others = |shard: &ObservedShard| shard.voters.iter().filter(is_up).count();
    let mut shards = view.shards.iter().chain(&view.catalog);
    let at_risk = shards.find(|shard| shard.fault.is_some() || others(shard) < OTHERS_MIN)?;
    let reason = match &at_risk.fault {
        Some(fault) => fault.clone(),
        None => format!("one of its shards has {} such replicas", others(at_risk)),
    };
    Some(format!(
        "node {node} may have the only copy; it takes two other nodes that are up and whole, and {reason}"
    ))
}
