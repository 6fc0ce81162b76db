//! Predicts whether retention by size deletes telemetry when nodes receive more replicas: those of a removed node, or
//! those of a higher replication factor.

use std::collections::BTreeMap;

use actors::id::{NodeId, ShardId};
use actors::level::Level;
use actors::time::Timestamp;

use crate::admin::target_placement;
use crate::catalog::{CatalogCommand, NodeStage};
use crate::node::reports;
use crate::Cluster;

const MIB: u64 = 1 << 20;
/// The suggested limit leaves one part in this many for the telemetry that has arrived since the last count.
const HEADROOM_DIVISOR: u64 = 16;

/// The effect of a new placement on the retained telemetry, as a message for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RetentionForecast {
    /// The nodes would have too little room for the stored telemetry. For a removal, also if that is not known yet.
    Deletes(String),
    Warning(String),
}

impl Cluster {
    /// `None` without a size limit, or if the removal leaves as much space as before.
    pub async fn forecast_removal(&self, node: NodeId) -> Option<RetentionForecast> {
        if self.catalog().stage(node) != Some(NodeStage::Member) {
            return None;
        }
        self.forecast_placement(None, Some(node)).await
    }

    /// `None` without a size limit, or if the telemetry fits. Without `replication`, the factor still rises to the
    /// configured one once there are enough nodes.
    pub async fn forecast_rebalance(&self, replication: Option<u8>) -> Option<RetentionForecast> {
        self.forecast_placement(replication, None).await
    }

    async fn forecast_placement(&self, replication: Option<u8>, leaving: Option<NodeId>) -> Option<RetentionForecast> {
        let limit = self.policy().retention().limits.telemetry_bytes?;
        if self.level() < Level::SIZE_RETENTION {
            return None;
        }
        let catalog = self.catalog();
        let replication = replication.unwrap_or(catalog.replication_wanted);
        let command = target_placement(&catalog, replication, leaving.map(|node| (node, false)), Timestamp(0));
        let CatalogCommand::SetTargets { shards: after, .. } = command else {
            return None;
        };
        let before: Vec<Vec<NodeId>> = catalog.shards.iter().map(|it| it.target.clone()).collect();
        let mut sizes = BTreeMap::<ShardId, u64>::new();
        let progress = reports::fetch_progress(self.rpc(), &catalog).await;
        for (shard, bytes) in progress.into_values().flat_map(|report| report.telemetry_bytes) {
            // A replica that is being copied has less.
            let size = sizes.entry(shard).or_default();
            *size = bytes.max(*size);
        }
        forecast(limit, &sizes, (before.as_slice(), after.as_slice()))
    }
}

/// The nodes of each shard, by shard number.
type ShardTargets<'a> = &'a [Vec<NodeId>];

fn forecast(
    limit: u64,
    sizes: &BTreeMap<ShardId, u64>,
    (before, after): (ShardTargets<'_>, ShardTargets<'_>),
) -> Option<RetentionForecast> {
    let is_counted = sizes.len() >= after.len();
    let replicas = |targets: ShardTargets<'_>| targets.iter().map(Vec::len).sum::<usize>();
    let has_more_replicas = replicas(after) > replicas(before);
    let (before, after) = (bytes_by_node(before, sizes), bytes_by_node(after, sizes));
    let fullest = |nodes: &BTreeMap<NodeId, u64>| nodes.values().copied().max().unwrap_or(0);
    let (bytes, has_fewer_nodes) = (fullest(&after), after.len() < before.len());
    let usage = format!(
        "the fullest node holds {} MiB of telemetry after the change, and retention.telemetry_bytes is {} MiB",
        bytes.div_ceil(MIB),
        limit / MIB
    );
    // A node also exceeds the limit between two checks.
    if bytes > limit.max(fullest(&before)) {
        let text = format!(
            "{usage}, so the oldest messages are deleted; a limit of {}MiB keeps them",
            (bytes + bytes / HEADROOM_DIVISOR).div_ceil(MIB)
        );
        // The replacement of a node only distributes the shards differently, and must not delay a repair.
        return Some(if has_fewer_nodes || has_more_replicas {
            RetentionForecast::Deletes(text)
        } else {
            RetentionForecast::Warning(text)
        });
    }
    if has_more_replicas && !is_counted {
        return Some(RetentionForecast::Warning(
            "the nodes are still counting their telemetry; if the additional replicas exceed \
             retention.telemetry_bytes, the oldest messages are deleted"
                .to_owned(),
        ));
    }
    has_fewer_nodes.then(|| {
        if is_counted {
            RetentionForecast::Warning(format!("{usage}; fewer nodes retain less history under the same limit"))
        } else {
            RetentionForecast::Deletes(
                "the nodes are still counting their telemetry, so it is unknown whether the remaining ones would \
                 delete some to meet retention.telemetry_bytes; retry in a minute"
                    .to_owned(),
            )
        }
    })
}

fn bytes_by_node(targets: ShardTargets<'_>, sizes: &BTreeMap<ShardId, u64>) -> BTreeMap<NodeId, u64> {
    let mut bytes = BTreeMap::<NodeId, u64>::new();
    for (nodes, shard) in targets.iter().zip(0..=u16::MAX) {
        for node in nodes {
            *bytes.entry(*node).or_default() += sizes.get(&ShardId(shard)).copied().unwrap_or(0);
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_refused_only_if_it_deletes_telemetry() {
        let four: Vec<Vec<NodeId>> = vec![vec![1, 2, 3], vec![2, 3, 4], vec![3, 4, 1], vec![4, 1, 2]];
        let three: Vec<Vec<NodeId>> = vec![vec![1, 2, 3]; 4];
        let replaced: Vec<Vec<NodeId>> = vec![vec![1, 2, 4]; 4];
        let unreplicated: Vec<Vec<NodeId>> = vec![vec![1], vec![2], vec![1], vec![2]];
        // Each counted shard has 16 MiB.
        let check = |limit_mib: u64, counted: u16, before: &[Vec<NodeId>], after: &[Vec<NodeId>]| {
            let sizes: BTreeMap<_, _> = (0..counted).map(|shard| (ShardId(shard), 16 * MIB)).collect();
            format!("{:?}", forecast(limit_mib * MIB, &sizes, (before, after)))
        };
        for (found, kind, part) in [
            (check(48, 4, &four, &three), "Some(Deletes", "a limit of 68MiB"),
            (check(68, 4, &four, &three), "Some(Warning", "holds 64 MiB"),
            (check(48, 0, &four, &three), "Some(Deletes", "still counting"),
            (check(63, 4, &three, &replaced), "None", "None"),
            (check(48, 4, &unreplicated, &three), "Some(Deletes", "a limit of 68MiB"),
            (check(64, 4, &unreplicated, &three), "None", "None"),
            (check(48, 0, &unreplicated, &three), "Some(Warning", "still counting"),
            (check(48, 4, &three, &four), "None", "None"),
        ] {
            assert!(found.starts_with(kind) && found.contains(part), "{found}");
        }
    }
}
