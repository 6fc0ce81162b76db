//! Questions about a node as a whole, and what an operator asks it to do.

use std::collections::BTreeSet;

use actors::id::{NodeId, ShardId};
use actors::ports::CallError;
use serde::{Deserialize, Serialize};

use super::{NodeRequest, RequestService};
use crate::api::{ListenerAddresses, ScrubReport, ShardGroupStatus};
use crate::metrics_history::MetricsSample;
use crate::quota::NodeUsage;
use crate::raft::group::RaftGroup;

/// The shard leaders that this node is connected to. Sent from [`actors::level::Level::REACHABLE_LEADERS`] on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReachableLeaders;

impl NodeRequest for ReachableLeaders {
    type Response = BTreeSet<NodeId>;

    async fn handle(self, service: &RequestService) -> Result<BTreeSet<NodeId>, CallError> {
        let transport = service.router.transport();
        let is_connected = |leader: &NodeId| transport.is_some_and(|transport| transport.boot_of(*leader).is_some());
        Ok(service.router.shard_leaders().filter(is_connected).collect())
    }
}

/// What this node knows of itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetNodeReport;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeReport {
    pub node: NodeId,
    pub shards: Vec<ShardGroupStatus>,
    pub catalog: Option<ShardGroupStatus>,
    pub condition: NodeCondition,
    /// What there is to know of damage that is repaired.
    pub aftermath: Option<String>,
    pub scrub: ScrubReport,
}

/// How a node is, as it sees itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeCondition {
    #[default]
    Intact,
    /// Some of its replicas are without state, and are given it.
    Rebuilding,
    /// It takes no part in anything, for this reason.
    Quarantined(String),
}

impl NodeRequest for GetNodeReport {
    type Response = NodeReport;

    async fn handle(self, service: &RequestService) -> Result<NodeReport, CallError> {
        let (catalog, rebuilding): (Vec<_>, Vec<_>) = service
            .rebuilds
            .status()
            .into_iter()
            .partition(|shard| shard.id == ShardId::CATALOG);
        let handles = service.router.handles();
        let running = handles.iter().map(|handle| status_of(&handle.group));
        Ok(NodeReport {
            node: service.router.node,
            shards: running.chain(rebuilding).collect(),
            catalog: service.catalog.get().map(status_of).or(catalog.into_iter().next()),
            condition: condition(service),
            aftermath: service.repair_summary.clone(),
            scrub: service.scrubbing.report(),
        })
    }
}

fn condition(service: &RequestService) -> NodeCondition {
    match &service.quarantine {
        Some(reason) => NodeCondition::Quarantined(reason.clone()),
        None if !service.rebuilds.is_empty() => NodeCondition::Rebuilding,
        None => NodeCondition::Intact,
    }
}

/// One replica as it sees itself.
pub fn status_of(group: &RaftGroup) -> ShardGroupStatus {
    let role = group.role();
    ShardGroupStatus {
        id: group.shard,
        // A leader without a majority leads nobody.
        leader: role.leader.filter(|leader| *leader != group.node || group.leads()),
        term: role.term,
        voters: group.voters(),
        learners: group.learners(),
        applied: group.applied_index(),
        committed: group.committed_index(),
        lag: if role.leading {
            group.lag().into_iter().collect()
        } else {
            Vec::new()
        },
        fault: group.failure(),
        target: Vec::new(),
    }
}

/// Read everything stored, now; answered at once. Progress is in the node's [`GetNodeReport`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StartScrub;

impl NodeRequest for StartScrub {
    type Response = ScrubReport;

    async fn handle(self, service: &RequestService) -> Result<ScrubReport, CallError> {
        Ok(service.scrubbing.start())
    }
}

/// Write what is applied to the disk, and let the log go up to there; answered at once. A node does so by itself now
/// and then.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StartFlush;

impl NodeRequest for StartFlush {
    type Response = ();

    async fn handle(self, service: &RequestService) -> Result<(), CallError> {
        service.flush_requested.notify_one();
        Ok(())
    }
}

/// Where this node takes clients in.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetListenerAddresses;

impl NodeRequest for GetListenerAddresses {
    type Response = ListenerAddresses;

    async fn handle(self, service: &RequestService) -> Result<ListenerAddresses, CallError> {
        Ok(service.listeners.get().cloned().unwrap_or_default())
    }
}

/// How this node was in the last hour.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetMetricsHistory;

impl NodeRequest for GetMetricsHistory {
    type Response = Vec<MetricsSample>;

    async fn handle(self, service: &RequestService) -> Result<Vec<MetricsSample>, CallError> {
        Ok(service.metrics_history.samples_of(service.router.node))
    }
}

/// What tenants use of this node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetTenantUsage;

impl NodeRequest for GetTenantUsage {
    type Response = NodeUsage;

    async fn handle(self, service: &RequestService) -> Result<NodeUsage, CallError> {
        let mut usage = NodeUsage::default();
        for (tenant, meter) in service.meters.all() {
            usage.tenants.insert(tenant, meter.used());
        }
        let handles = service.router.handles();
        for led in handles.iter().filter(|handle| handle.group.role().leading) {
            usage.led += 1;
            for (tenant, devices) in led.group.shared.device_counts() {
                usage.tenants.entry(tenant).or_default().devices += devices;
            }
        }
        Ok(usage)
    }
}
