//! Node-level requests: status reports and operator actions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use actors::ports::CallError;
use serde::{Deserialize, Serialize};

use super::{NodeRequest, RequestService};
use crate::api::{ListenerAddresses, ScrubReport, ShardGroupStatus, ShardProgress};
use crate::metrics_history::{HistoryTier, MetricsSample, ResourceSample};
use crate::quota::NodeUsage;
use crate::raft::group::RaftGroup;
use crate::shard::size_limit::SizeCutoff;
use crate::transport::Transport;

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

/// Returns the node's own status.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetNodeReport;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeReport {
    pub node: NodeId,
    pub shards: Vec<ShardGroupStatus>,
    pub catalog: Option<ShardGroupStatus>,
    pub condition: NodeCondition,
    /// Description of corruption that has been repaired.
    pub aftermath: Option<String>,
    pub scrub: ScrubReport,
}

/// The state of a node's storage, as reported by that node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeCondition {
    #[default]
    Intact,
    /// Some replicas have lost their state and are being rebuilt.
    Rebuilding,
    /// The node is quarantined for this reason.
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

/// Returns the status of a local replica.
pub fn status_of(group: &RaftGroup) -> ShardGroupStatus {
    let role = group.role();
    ShardGroupStatus {
        id: group.shard,
        // A leader without a quorum is not reported as leader.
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
        progress: None,
    }
}

/// Returns the progress of the groups that the node leads. See [`actors::level::Level::PROGRESS_REPORTS`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetProgressReport;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeProgressReport {
    pub groups: BTreeMap<ShardId, ShardProgress>,
    pub majority_round_trip: Option<Duration>,
    /// The telemetry payload of each replica that retention by size has counted.
    pub telemetry_bytes: BTreeMap<ShardId, u64>,
}

impl NodeRequest for GetProgressReport {
    type Response = NodeProgressReport;

    async fn handle(self, service: &RequestService) -> Result<NodeProgressReport, CallError> {
        let groups = service.groups().into_iter();
        let handles = service.router.handles();
        let counted = handles.iter().filter_map(|handle| {
            let bytes = handle.group.shared.published().telemetry_sizes.payload_bytes()?;
            Some((handle.group.shard, bytes))
        });
        Ok(NodeProgressReport {
            telemetry_bytes: counted.collect(),
            groups: groups
                .filter_map(|group| Some((group.shard, group.progress()?)))
                .collect(),
            majority_round_trip: service.router.transport().and_then(majority_round_trip),
        })
    }
}

/// The time in which this node reaches a majority of the cluster. `None` if it cannot, or has no peers.
pub fn majority_round_trip(transport: &Transport) -> Option<Duration> {
    let peers = transport.peers();
    let connected = peers.iter().filter(|peer| transport.boot_of(**peer).is_some());
    let mut times: Vec<Duration> = connected.map(|peer| transport.round_trip(*peer)).collect();
    times.sort_unstable();
    times.get(peers.len().checked_sub(1)? / 2).copied()
}

/// Starts a scrub of all stored data and returns immediately. Progress appears in the node's [`GetNodeReport`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StartScrub;

impl NodeRequest for StartScrub {
    type Response = ScrubReport;

    async fn handle(self, service: &RequestService) -> Result<ScrubReport, CallError> {
        Ok(service.scrubbing.start())
    }
}

/// Requests a flush of the applied state, which allows the log to be purged up to that point. Returns immediately.
/// Nodes also flush periodically.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StartFlush;

impl NodeRequest for StartFlush {
    type Response = ();

    async fn handle(self, service: &RequestService) -> Result<(), CallError> {
        service.flush_requested.notify_one();
        Ok(())
    }
}

/// Returns the addresses of the node's client listeners.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetListenerAddresses;

impl NodeRequest for GetListenerAddresses {
    type Response = ListenerAddresses;

    async fn handle(self, service: &RequestService) -> Result<ListenerAddresses, CallError> {
        Ok(service.listeners.get().cloned().unwrap_or_default())
    }
}

/// Returns the node's metrics for the last hour.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetMetricsHistory;

impl NodeRequest for GetMetricsHistory {
    type Response = Vec<MetricsSample>;

    async fn handle(self, service: &RequestService) -> Result<Vec<MetricsSample>, CallError> {
        let samples = service
            .metrics_history
            .tier(HistoryTier::Detail)
            .after(service.router.node, None);
        Ok(samples.iter().map(|sample| sample.load).collect())
    }
}

/// Returns this node's own samples. Requires [`actors::level::Level::DASHBOARDS`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetResourceSamples {
    pub tier: HistoryTier,
    pub after: Option<actors::time::Timestamp>,
}

impl NodeRequest for GetResourceSamples {
    type Response = Vec<ResourceSample>;

    async fn handle(self, service: &RequestService) -> Result<Vec<ResourceSample>, CallError> {
        Ok(service
            .metrics_history
            .tier(self.tier)
            .after(service.router.node, self.after))
    }
}

/// Asks the node to trim these shards whenever it leads them. Sent from [`actors::level::Level::SIZE_RETENTION`] on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AdvanceSizeCutoff {
    pub shards: Vec<ShardId>,
    pub cutoff: SizeCutoff,
}

impl NodeRequest for AdvanceSizeCutoff {
    type Response = ();

    async fn handle(self, service: &RequestService) -> Result<(), CallError> {
        for handle in self.shards.iter().filter_map(|shard| service.router.handle(*shard)) {
            handle.group.shared.published().size_cutoff.advance(self.cutoff);
        }
        Ok(())
    }
}

/// Returns the node's resource usage per tenant.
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
