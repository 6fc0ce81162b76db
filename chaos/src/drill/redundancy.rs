//! Safety check for faults that destroy a node's data. Destroying the only copy would lose data through no fault of the
//! product, so such faults require intact replicas on other nodes.

use super::view::{ObservedCluster, ObservedShard};
use crate::fault_step::FaultStep;

/// Number of intact replicas that each shard must have on other nodes.
const OTHERS_MIN: usize = 2;

/// Returns the reason, if any, why these steps are unsafe in the current cluster state.
pub fn rejection_reason(steps: &[FaultStep], view: &ObservedCluster) -> Option<String> {
    let mut data_loss_nodes = steps.iter().filter_map(FaultStep::data_loss_node);
    let node = data_loss_nodes.next()?;
    if data_loss_nodes.next().is_some() {
        return Some("this fault destroys a node's data, so it can target only one node at a time".into());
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
        "node {node} may hold the only copy; this fault requires intact replicas on two other running nodes, but \
         {reason}"
    ))
}
