//! Moves replicas to the nodes that the catalog assigns. Runs on the catalog leader and needs no durable state: each
//! round starts from the reports of the group leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use actors::shell::supervisor::{StopSignal, TaskError};
use tokio::sync::watch;

use super::peers::PeerRegistry;
use crate::catalog::moves::{self, IncomingTransfers, RebalanceAction, RebalanceContext};
use crate::catalog::{write_catalog, Catalog, CatalogCommand, NodeStage, Placement};
use crate::raft::group::{seeded, RaftGroup};
use crate::raft::membership::{GroupMembership, MembershipStep};
use crate::requests::protocol::RequestRejection;
use crate::requests::replicas::{ApplyMembershipStep, ListMemberships};
use crate::requests::RpcClient;

/// Intervals between rounds with and without pending moves.
const BUSY_TICK: Duration = Duration::from_millis(100);
const IDLE_TICK: Duration = Duration::from_millis(500);
/// Timeout for a node's membership report.
const REPORT_DEADLINE: Duration = Duration::from_millis(800);
/// Timeout for committing a step, after which the group is re-evaluated.
const STEP_DEADLINE: Duration = Duration::from_secs(10);
/// How long a removed node stays a learner so that it learns of its removal.
const REMOVAL_GRACE_MS: u64 = 2_000;

pub struct Rebalancer {
    catalog: watch::Receiver<Arc<Catalog>>,
    peers: Arc<PeerRegistry>,
    rpc: Arc<RpcClient>,
    /// Groups with a step in flight.
    busy: Arc<Mutex<BTreeSet<ShardId>>>,
    /// When each removed node was first seen as removed.
    removed_since: Mutex<BTreeMap<NodeId, u64>>,
    seeds: std::sync::atomic::AtomicU64,
}

impl Rebalancer {
    pub fn new(catalog: watch::Receiver<Arc<Catalog>>, peers: Arc<PeerRegistry>, rpc: Arc<RpcClient>) -> Self {
        Self {
            catalog,
            seeds: std::sync::atomic::AtomicU64::new(peers.me.boot ^ 0x6d6f_7665),
            peers,
            rpc,
            busy: Arc::default(),
            removed_since: Mutex::default(),
        }
    }

    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let mut watched = self.catalog.clone();
        loop {
            // The catalog is not open during early startup or in quarantine.
            let group = self.rpc.service.catalog.get().filter(|group| group.role().leading);
            let busy = match group {
                Some(group) => self.round(group).await,
                None => false,
            };
            let pause = if busy { BUSY_TICK } else { IDLE_TICK };
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                changed = watched.changed() => changed?,
                () = crate::aligned_tick::sleep(pause) => {}
            }
        }
    }

    /// Runs one round and returns whether work may remain.
    async fn round(&self, group: &RaftGroup) -> bool {
        let catalog = self.catalog.borrow().clone();
        if catalog.shards.is_empty() {
            return false;
        }
        let own = group.membership();
        let followed = own.as_ref().is_some_and(|own| self.is_complete(&catalog, own));
        let departing = catalog
            .present()
            .any(|(_, record)| matches!(record.stage, NodeStage::Leaving | NodeStage::Lost));
        if followed && !departing && catalog.is_settled() {
            return false;
        }
        // Confirm leadership, so that a deposed leader does not act on stale state.
        if group.read_index().await.is_err() {
            return true;
        }
        let memberships = self.collect_memberships(own).await;
        self.record_memberships(group, &catalog, &memberships).await;
        let catalog = self.catalog.borrow().clone();
        self.take_steps(&catalog, &memberships);
        self.finish_removals(group, &catalog).await;
        true
    }

    fn is_complete(&self, catalog: &Catalog, own: &GroupMembership) -> bool {
        let members = members_of(own);
        own.committed && own.voters.len() == 1 && members == self.catalog_members(catalog)
    }

    /// The nodes that must replicate the catalog: all that may be running, and removed ones until they learn of their
    /// removal.
    fn catalog_members(&self, catalog: &Catalog) -> BTreeSet<NodeId> {
        let own = self.rpc.service.catalog.get().and_then(RaftGroup::membership);
        let members = own.as_ref().map(members_of).unwrap_or_default();
        let needs_catalog = |(id, stage): (NodeId, NodeStage)| match stage {
            NodeStage::Joining | NodeStage::Member | NodeStage::Leaving => true,
            NodeStage::Lost => false,
            // Never re-add a removed node that has already left the group.
            NodeStage::Removed => members.contains(&id) && self.is_in_removal_grace(id),
        };
        let stages = catalog.nodes.iter().map(|(id, record)| (*id, record.stage));
        stages.filter(|known| needs_catalog(*known)).map(|(id, _)| id).collect()
    }

    fn is_in_removal_grace(&self, node: NodeId) -> bool {
        let now = self.peers.clock.monotonic_ms();
        let mut removed_since = self.removed_since.lock().expect("lock is not poisoned");
        let since = *removed_since.entry(node).or_insert(now);
        now.saturating_sub(since) < REMOVAL_GRACE_MS && self.peers.is_connected(node)
    }

    /// Collects group memberships from the leaders. The higher term wins.
    async fn collect_memberships(&self, own: Option<GroupMembership>) -> BTreeMap<ShardId, GroupMembership> {
        let nodes: Vec<NodeId> = self.catalog.borrow().present().map(|(id, _)| id).collect();
        let requests = nodes
            .into_iter()
            .filter(|id| self.peers.is_connected(*id))
            .map(|id| self.rpc.node(id, ListMemberships, REPORT_DEADLINE));
        let mut memberships: BTreeMap<ShardId, GroupMembership> = own.into_iter().map(|own| (own.shard, own)).collect();
        for response in futures::future::join_all(requests).await {
            let Ok(groups) = response else { continue };
            for group in groups.into_iter().filter(|group| group.shard != ShardId::CATALOG) {
                let newer = memberships
                    .get(&group.shard)
                    .is_none_or(|known| known.term < group.term);
                if newer {
                    memberships.insert(group.shard, group);
                }
            }
        }
        memberships
    }

    /// Records current memberships in the catalog, so that nodes open and delete replicas accordingly.
    async fn record_memberships(
        &self,
        own: &RaftGroup,
        catalog: &Catalog,
        memberships: &BTreeMap<ShardId, GroupMembership>,
    ) {
        for group in memberships.values() {
            let ([voters], true) = (&group.voters[..], group.committed) else {
                continue;
            };
            let members = members_of(group);
            let Some(placement) = catalog.placement(group.shard) else {
                continue;
            };
            if is_recorded(placement, voters, &members) || group.at < placement.noted {
                continue;
            }
            let command = CatalogCommand::RecordMembership {
                shard: group.shard,
                at: group.at,
                voters: voters.clone(),
                members,
            };
            if let Err(error) = write_catalog(own, &command).await {
                tracing::debug!(shard = %group.shard, ?error, "failed to record the membership; will retry");
                return;
            }
        }
    }

    fn take_steps(&self, catalog: &Catalog, memberships: &BTreeMap<ShardId, GroupMembership>) {
        let mut transfers = active_transfers(catalog, memberships);
        let catalog_members = self.catalog_members(catalog);
        let empty = BTreeSet::new();
        for group in memberships.values() {
            let Some(placement) = catalog.placement(group.shard) else {
                continue;
            };
            if self.is_busy(group.shard) {
                continue;
            }
            let is_catalog = group.shard == ShardId::CATALOG;
            let next = moves::next(
                group,
                &RebalanceContext {
                    target: &placement.target,
                    required_members: if is_catalog { &catalog_members } else { &empty },
                    alive: &|id| self.peers.is_connected(id),
                    may_receive: &|id| is_catalog || transfers.can_start(id),
                },
            );
            if let RebalanceAction::Step(step) = next {
                if let (MembershipStep::AddLearner(id), false) = (&step, is_catalog) {
                    transfers.start(*id);
                }
                self.take_step(group, step);
            }
        }
    }

    fn is_busy(&self, shard: ShardId) -> bool {
        self.busy.lock().expect("lock is not poisoned").contains(&shard)
    }

    fn take_step(&self, group: &GroupMembership, step: MembershipStep) {
        let (shard, leader) = (group.shard, group.leader);
        tracing::info!(%shard, ?step, "moving");
        self.busy.lock().expect("lock is not poisoned").insert(shard);
        let (rpc, busy) = (self.rpc.clone(), self.busy.clone());
        let request = ApplyMembershipStep {
            shard,
            from: group.at,
            step: step.clone(),
        };
        let seed = self.seeds.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        tokio::spawn(seeded(seed, async move {
            match rpc.node(leader, request, STEP_DEADLINE).await {
                Ok(Ok(())) => {}
                Ok(Err(RequestRejection(reason))) => {
                    tracing::info!(%shard, ?step, reason, "membership change rejected; will retry")
                }
                Err(error) => tracing::info!(%shard, ?step, %error, "membership change failed; will retry"),
            }
            busy.lock().expect("lock is not poisoned").remove(&shard);
        }));
    }

    /// Marks departing nodes without replicas as removed.
    async fn finish_removals(&self, group: &RaftGroup, catalog: &Catalog) {
        for (node, record) in catalog.present() {
            if !matches!(record.stage, NodeStage::Leaving | NodeStage::Lost) || catalog.is_needed(node) {
                continue;
            }
            match write_catalog(group, &CatalogCommand::MarkRemoved { node }).await {
                Ok(true) => tracing::info!(node, "node has left the cluster"),
                Ok(false) => {}
                Err(error) => tracing::debug!(node, ?error, "failed to mark the node as removed; will retry"),
            }
        }
    }
}

fn members_of(group: &GroupMembership) -> BTreeSet<NodeId> {
    group.voters.iter().flatten().chain(&group.learners).copied().collect()
}

fn is_recorded(placement: &Placement, voters: &BTreeSet<NodeId>, members: &BTreeSet<NodeId>) -> bool {
    let mut holders = members.clone();
    holders.extend(&placement.target);
    placement.voters.iter().copied().collect::<BTreeSet<_>>() == *voters && placement.holders == holders
}

fn active_transfers(catalog: &Catalog, memberships: &BTreeMap<ShardId, GroupMembership>) -> IncomingTransfers {
    let mut transfers = IncomingTransfers::default();
    for group in memberships.values().filter(|group| group.shard != ShardId::CATALOG) {
        if let Some(placement) = catalog.placement(group.shard) {
            transfers.count(group, &placement.target);
        }
    }
    transfers
}
