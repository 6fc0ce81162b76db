//! Questions about a node as a whole, and what an operator asks it to do.

use std::collections::BTreeSet;

use actors::id::{NodeId, ShardId};
use actors::ports::CallError;
use serde::{Deserialize, Serialize};

use super::{Request, Service};
use crate::api::{Doors, ScrubReport, ShardStatus};
use crate::figures::Figures;
use crate::quota::NodeUse;
use crate::raft::group::Group;

/// The shard leaders that this node is connected to. Sent from [`actors::level::Level::REACHABLE_LEADERS`] on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReachableLeaders;

impl Request for ReachableLeaders {
    type Answer = BTreeSet<NodeId>;

    async fn answer(self, service: &Service) -> Result<BTreeSet<NodeId>, CallError> {
        let transport = service.router.transport();
        let is_connected = |leader: &NodeId| transport.is_some_and(|transport| transport.boot_of(*leader).is_some());
        Ok(service.router.shard_leaders().filter(is_connected).collect())
    }
}

/// What this node knows of itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeReport {
    pub node: NodeId,
    pub shards: Vec<ShardStatus>,
    pub catalog: Option<ShardStatus>,
    pub condition: Condition,
    /// What there is to know of damage that is repaired.
    pub aftermath: Option<String>,
    pub scrub: ScrubReport,
}

/// How a node is, as it sees itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    #[default]
    Whole,
    /// Some of its replicas are without state, and are given it.
    Rebuilding,
    /// It takes no part in anything, for this reason.
    Damaged(String),
}

impl Request for Report {
    type Answer = NodeReport;

    async fn answer(self, service: &Service) -> Result<NodeReport, CallError> {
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
            aftermath: service.aftermath.clone(),
            scrub: service.scrubbing.report(),
        })
    }
}

fn condition(service: &Service) -> Condition {
    match &service.quarantine {
        Some(reason) => Condition::Damaged(reason.clone()),
        None if !service.rebuilds.is_empty() => Condition::Rebuilding,
        None => Condition::Whole,
    }
}

/// One replica as it sees itself.
pub fn status_of(group: &Group) -> ShardStatus {
    let role = group.role();
    ShardStatus {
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

/// Read everything stored, now; answered at once. Progress is in the node's [`Report`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Scrub;

impl Request for Scrub {
    type Answer = ScrubReport;

    async fn answer(self, service: &Service) -> Result<ScrubReport, CallError> {
        Ok(service.scrubbing.begin())
    }
}

/// Write what is applied to the disk, and let the log go up to there; answered at once. A node does so by itself now
/// and then.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Flush;

impl Request for Flush {
    type Answer = ();

    async fn answer(self, service: &Service) -> Result<(), CallError> {
        service.flush_wanted.notify_one();
        Ok(())
    }
}

/// Where this node takes clients in.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TellDoors;

impl Request for TellDoors {
    type Answer = Doors;

    async fn answer(self, service: &Service) -> Result<Doors, CallError> {
        Ok(service.doors.get().cloned().unwrap_or_default())
    }
}

/// How this node was in the last hour.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LookBack;

impl Request for LookBack {
    type Answer = Vec<Figures>;

    async fn answer(self, service: &Service) -> Result<Vec<Figures>, CallError> {
        Ok(service.last_hour.of(service.router.node))
    }
}

/// What tenants use of this node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Used;

impl Request for Used {
    type Answer = NodeUse;

    async fn answer(self, service: &Service) -> Result<NodeUse, CallError> {
        let mut told = NodeUse::default();
        for (tenant, meter) in service.meters.all() {
            told.tenants.insert(tenant, meter.used());
        }
        let handles = service.router.handles();
        for led in handles.iter().filter(|handle| handle.group.role().leading) {
            told.led += 1;
            for (tenant, devices) in led.group.shared.census() {
                told.tenants.entry(tenant).or_default().devices += devices;
            }
        }
        Ok(told)
    }
}
