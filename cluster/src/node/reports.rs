//! Fetches the replica reports of other nodes. Every released version answers this request.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::id::{NodeId, ShardId};

use crate::api::ShardGroupStatus;
use crate::raft::leader_liveness::allowance;
use crate::requests::node::{GetNodeReport, NodeReport};
use crate::requests::RpcClient;

const TIMEOUT: Duration = Duration::from_millis(800);

/// How long to wait for a report from `node`.
pub fn timeout(rpc: &RpcClient, node: NodeId) -> Duration {
    TIMEOUT
        + allowance(
            rpc.router
                .transport()
                .map_or(Duration::ZERO, |transport| transport.round_trip(node)),
        )
}

/// The reports of the nodes that respond.
pub async fn fetch(rpc: &RpcClient, nodes: BTreeSet<NodeId>) -> BTreeMap<NodeId, NodeReport> {
    let requests = nodes
        .into_iter()
        .map(|node| rpc.node(node, GetNodeReport, timeout(rpc, node)));
    let reports = futures::future::join_all(requests).await.into_iter().flatten();
    reports.map(|report| (report.node, report)).collect()
}

/// The status of each group according to its leader with the highest term.
pub fn leader_rows(reports: &BTreeMap<NodeId, NodeReport>) -> BTreeMap<ShardId, &ShardGroupStatus> {
    let mut rows = BTreeMap::<_, &ShardGroupStatus>::new();
    for report in reports.values() {
        for row in report.shards.iter().chain(&report.catalog) {
            if row.leader == Some(report.node) && rows.get(&row.id).is_none_or(|known| known.term < row.term) {
                rows.insert(row.id, row);
            }
        }
    }
    rows
}
