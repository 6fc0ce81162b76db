//! Fetches the replica reports of other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use actors::level::Level;

use crate::api::ShardGroupStatus;
use crate::catalog::Catalog;
use crate::raft::leader_liveness::allowance;
use crate::requests::node::{GetNodeReport, GetProgressReport, NodeProgressReport, NodeReport};
use crate::requests::RpcClient;

const TIMEOUT: Duration = Duration::from_millis(800);

/// How long to wait for a report from `node`.
fn timeout(rpc: &RpcClient, node: NodeId) -> Duration {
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

/// The progress reports of the nodes that support them and respond.
pub async fn fetch_progress(rpc: &RpcClient, catalog: &Catalog) -> BTreeMap<NodeId, NodeProgressReport> {
    let nodes = catalog
        .present()
        .filter(|(_, record)| Level::split_version(&record.version).1 >= Level::PROGRESS_REPORTS);
    let nodes: Vec<NodeId> = nodes.map(|(node, _)| node).collect();
    let fetch = |node| async move { Some((node, rpc.node(node, GetProgressReport, timeout(rpc, node)).await.ok()?)) };
    futures::future::join_all(nodes.into_iter().map(fetch))
        .await
        .into_iter()
        .flatten()
        .collect()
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
