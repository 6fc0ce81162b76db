//! Predicts the impact of a fault from the current leaders and voters, for later comparison with the measured impact.

use serde::{Deserialize, Serialize};

use super::disruption::Disruption;
use super::view::ObservedCluster;

/// The predicted or measured impact of a fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FaultImpact {
    /// Number of shards that temporarily lose their leader.
    pub shards_leaderless: u32,
    /// Number of devices that lose their connection.
    pub devices_reconnect: u32,
    /// Whether every shard keeps a quorum.
    pub majority_survives: bool,
}

impl FaultImpact {
    /// The worse value of each field.
    pub fn worst(self, other: Self) -> Self {
        Self {
            shards_leaderless: self.shards_leaderless.max(other.shards_leaderless),
            devices_reconnect: self.devices_reconnect.max(other.devices_reconnect),
            majority_survives: self.majority_survives && other.majority_survives,
        }
    }
}

/// The impact of `fault` while the faults in `active` continue. `connections` returns the number of devices connected
/// to a node.
pub fn predict(
    fault: &Disruption,
    active: &Disruption,
    view: &ObservedCluster,
    connections: &dyn Fn(u64) -> u32,
) -> FaultImpact {
    let members = view.ids();
    let mut former_leaders = fault.certain.excluded_nodes(&members);
    former_leaders.extend(&fault.drained);
    let mut loss = fault.certain.with_nodes(view.offline_nodes());
    loss.add(&active.certain);
    FaultImpact {
        shards_leaderless: former_leaders
            .iter()
            .map(|node| view.led_shard_count(*node) as u32)
            .sum(),
        devices_reconnect: fault.disconnected.iter().map(|node| connections(*node)).sum(),
        majority_survives: view
            .groups()
            .all(|(_, shard)| loss.leaves_majority(&shard.voters, &members)),
    }
}
