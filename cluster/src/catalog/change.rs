//! Catalog commands and their effects. Applying a command is pure and deterministic, so all replicas agree.

use std::collections::BTreeSet;

use actors::audit::{unnested, AuditRetention};
use actors::device::RootId;
use actors::id::{NodeId, ShardId, TenantId};
use actors::level::Level;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::enrollment::EnrollmentGroup;
use super::{
    AccessChange, Catalog, DefinitionChange, ImageChange, JobChange, JoinToken, NodeRecord, NodeStage, Placement,
    ReplicaMove, TenantChange,
};
use crate::audit::{AuditContext, AuditEvent};
use crate::raft::machine::RaftPosition;

/// Maximum number of nodes in a cluster.
pub const NODES_MAX: usize = 256;
/// Maximum number of nodes over a cluster's lifetime. Records of removed nodes are retained.
pub(super) const NODES_EVER_MAX: usize = 10_000;
/// Largest valid node id.
pub const NODE_ID_MAX: NodeId = u32::MAX as NodeId;

/// A replicated change to the catalog.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CatalogCommand {
    /// Sets the initial placement. Proposed by the first catalog leader; later ones are no-ops.
    InitPlacement {
        replication: u8,
        replication_wanted: u8,
        nodes: Vec<(NodeId, NodeRecord)>,
        group: Vec<NodeId>,
        shards: Vec<Vec<NodeId>>,
    },
    /// Registers a started node. Rejected if its id is unassigned or bound to another uuid.
    Register {
        node: NodeId,
        record: NodeRecord,
    },
    SetDraining {
        node: NodeId,
        draining: bool,
    },
    /// Assigns an id to a joining node. Idempotent for the same uuid.
    Admit {
        /// The requested id. `None` accepts any.
        wanted: Option<NodeId>,
        record: NodeRecord,
        /// Stopped nodes whose addresses the new node may reuse as their replacement.
        vacant: BTreeSet<NodeId>,
    },
    /// Sets the target placement. Rejected unless `epoch` is the current epoch.
    SetTargets {
        epoch: u64,
        at: Timestamp,
        replication: u8,
        replication_wanted: u8,
        shards: Vec<Vec<NodeId>>,
        group: Vec<NodeId>,
        /// The node that this placement removes, and whether it is dead.
        leaving: Option<(NodeId, bool)>,
    },
    /// Records the committed membership reported by a group's leader. Stale reports are rejected.
    RecordMembership {
        shard: ShardId,
        at: RaftPosition,
        voters: BTreeSet<NodeId>,
        /// Voters and learners.
        members: BTreeSet<NodeId>,
    },
    /// Marks a leaving node as removed once it holds no replicas.
    MarkRemoved {
        node: NodeId,
    },
    AddToken {
        id: String,
        token: JoinToken,
    },
    RevokeToken {
        id: String,
    },
    /// Rejected if the group limit is reached or the group's version differs from `if_version` (0: must not exist).
    PutEnrollment {
        tenant: TenantId,
        id: String,
        group: Box<EnrollmentGroup>,
        if_version: Option<u64>,
    },
    DropEnrollment {
        tenant: TenantId,
        id: String,
    },
    /// Changes tokens or policies. Does not increment the epoch.
    Access(AccessChange),
    /// Changes tenants. Does not increment the epoch.
    Tenants(TenantChange),
    /// Wraps a command with its requester, for the audit log.
    Audited {
        asked: Box<AuditContext>,
        #[serde(deserialize_with = "unnested")]
        command: Box<CatalogCommand>,
    },
    /// Only appends records to the audit log.
    AuditNotes {
        at: Timestamp,
        keep: AuditRetention,
        notes: Vec<AuditEvent>,
    },
    /// Selects the root key that wraps new keys.
    UseRoot(RootId),
    /// Raises the feature level. Rejected while any node does not support it.
    RaiseLevel(Level),
    /// Changes jobs or configurations. Requires [`Level::JOBS`].
    Jobs(Box<JobChange>),
    /// Adds or removes a firmware image.
    Images(ImageChange),
    /// Changes a definition. Requires [`Level::FEEDS`].
    Definitions(Box<DefinitionChange>),
    /// Replaces the progress of group rules. Requires [`Level::GROUP_WINDOWS`].
    GroupWindows(super::group_windows::GroupWindows),
    /// Requires [`Level::ERASURES`].
    Erasures(super::ErasureChange),
    /// Requires [`Level::STAMPS`].
    Stamps(Box<super::stamps::StampChange>),
    /// Requires [`Level::REJOIN`].
    Host(Box<super::hosts::HostChange>),
    /// Requires [`Level::TEST_RUNS`].
    TestRun(Box<super::test_runs::TestRunChange>),
}

impl Catalog {
    /// Returns `false` if the command was rejected. A no-op counts as accepted.
    pub(super) fn apply(&mut self, command: CatalogCommand) -> bool {
        let before = self.clone();
        let accepted = self.change(command);
        if accepted && *self != before {
            if self.is_settled() {
                self.moving = None;
            }
            self.epoch += 1;
        }
        accepted
    }

    fn change(&mut self, command: CatalogCommand) -> bool {
        match command {
            CatalogCommand::InitPlacement {
                replication,
                replication_wanted,
                nodes,
                group,
                shards,
            } => {
                if self.shards.is_empty() {
                    self.replication = replication;
                    self.replication_wanted = replication_wanted;
                    self.shards = shards.into_iter().map(Placement::initial).collect();
                    self.group = Placement::initial(group);
                    self.next_node = nodes.iter().map(|(id, _)| id + 1).max().unwrap_or(1);
                    self.nodes = nodes.into_iter().collect();
                }
                true
            }
            CatalogCommand::Register { node, record } => self.register(node, record),
            CatalogCommand::SetDraining { node, draining } => match self.nodes.get_mut(&node) {
                Some(record) if record.stage == NodeStage::Member => {
                    record.draining = draining;
                    true
                }
                _ => false,
            },
            CatalogCommand::Admit { wanted, record, vacant } => self.admit(wanted, record, &vacant),
            CatalogCommand::Host(change) => self.change_host(*change),
            CatalogCommand::SetTargets {
                epoch,
                at,
                replication,
                replication_wanted,
                shards,
                group,
                leaving,
            } => {
                if epoch != self.epoch || shards.len() != self.shards.len() {
                    return false;
                }
                (self.replication, self.replication_wanted) = (replication, replication_wanted);
                self.set_targets(shards, group, leaving);
                self.update_rebalance_progress(at);
                true
            }
            CatalogCommand::RecordMembership {
                shard,
                at,
                voters,
                members,
            } => self.record_membership(shard, at, &voters, members),
            CatalogCommand::MarkRemoved { node } => {
                let leaving = matches!(self.stage(node), Some(NodeStage::Leaving | NodeStage::Lost));
                let free = leaving && !self.is_needed(node);
                if let Some(record) = self.nodes.get_mut(&node).filter(|_| free) {
                    record.stage = NodeStage::Removed;
                    record.draining = false;
                }
                free
            }
            CatalogCommand::AddToken { id, token } => {
                self.tokens.retain(|_, known| known.expires > token.created);
                let has_capacity = self.tokens.len() < super::token::TOKENS_MAX;
                if has_capacity {
                    self.tokens.insert(id, token);
                }
                has_capacity
            }
            CatalogCommand::RevokeToken { id } => self.tokens.remove(&id).is_some(),
            CatalogCommand::PutEnrollment {
                tenant,
                id,
                group,
                if_version,
            } => self.put_enrollment((tenant, id), *group, if_version),
            CatalogCommand::DropEnrollment { tenant, id } => self.enrollments.remove(&(tenant, id)).is_some(),
            // `CatalogApply` dispatches these to their own state.
            CatalogCommand::Access(_)
            | CatalogCommand::Tenants(_)
            | CatalogCommand::UseRoot(_)
            | CatalogCommand::Erasures(_)
            | CatalogCommand::Stamps(_)
            | CatalogCommand::TestRun(_)
            | CatalogCommand::GroupWindows(_)
            | CatalogCommand::Audited { .. }
            | CatalogCommand::AuditNotes { .. }
            | CatalogCommand::Jobs(_)
            | CatalogCommand::RaiseLevel(_)
            | CatalogCommand::Images(_)
            | CatalogCommand::Definitions(_) => false,
        }
    }

    fn put_enrollment(&mut self, id: (TenantId, String), mut group: EnrollmentGroup, if_version: Option<u64>) -> bool {
        let known = self.enrollments.get(&id);
        let version = known.map_or(0, |known| known.version);
        if if_version.is_some_and(|expected| expected != version) {
            return false;
        }
        group.created = known.map_or(group.created, |known| known.created);
        group.version = self.epoch + 1;
        self.enrollments.insert(id, group);
        true
    }

    fn register(&mut self, node: NodeId, record: NodeRecord) -> bool {
        let Some(known) = self.nodes.get_mut(&node) else {
            return false;
        };
        if (known.uuid != 0 && known.uuid != record.uuid) || known.stage == NodeStage::Removed {
            return false;
        }
        let stage = match known.stage {
            NodeStage::Joining => NodeStage::Member,
            // The node was declared dead but is alive. Its removal continues.
            NodeStage::Lost => NodeStage::Leaving,
            stage => stage,
        };
        // A restart does not end a drain.
        let draining = known.draining;
        *known = NodeRecord {
            draining,
            stage,
            ..record
        };
        true
    }

    fn admit(&mut self, requested_id: Option<NodeId>, record: NodeRecord, vacant: &BTreeSet<NodeId>) -> bool {
        let known = self.nodes.iter().find(|(_, known)| known.uuid == record.uuid);
        if let Some((id, known)) = known {
            return requested_id.is_none_or(|requested_id| requested_id == *id) && known.stage != NodeStage::Removed;
        }
        // The addresses of a node that was admitted but never registered can be reused.
        let taken =
            |known: &NodeRecord| known.peer == record.peer || known.mqtt == record.mqtt || known.http == record.http;
        let conflicts = self.present().filter(|(_, known)| taken(known));
        let (conflicts, others): (Vec<_>, Vec<_>) = conflicts
            .map(|(id, known)| (id, known.stage))
            .partition(|(_, stage)| *stage == NodeStage::Joining);
        if others.iter().any(|(id, _)| !vacant.contains(id)) {
            return false;
        }
        let id = requested_id.unwrap_or(self.next_node);
        let full = self.present().count() >= NODES_MAX + conflicts.len() || self.nodes.len() >= NODES_EVER_MAX;
        if full || id < self.next_node || id > NODE_ID_MAX || self.nodes.contains_key(&id) {
            return false;
        }
        for (conflict, _) in conflicts {
            self.nodes
                .entry(conflict)
                .and_modify(|record| record.stage = NodeStage::Removed);
        }
        self.next_node = id + 1;
        let record = NodeRecord {
            boot: 0,
            draining: false,
            stage: NodeStage::Joining,
            ..record
        };
        self.nodes.insert(id, record);
        true
    }

    pub(super) fn set_targets(
        &mut self,
        shards: Vec<Vec<NodeId>>,
        group: Vec<NodeId>,
        leaving: Option<(NodeId, bool)>,
    ) {
        let placements = self.shards.iter_mut().zip(shards);
        for (placement, target) in placements {
            placement.holders.extend(&target);
            placement.target = target;
        }
        self.group.target = group;
        if let Some((node, dead)) = leaving {
            if let Some(record) = self.nodes.get_mut(&node) {
                record.stage = if dead { NodeStage::Lost } else { NodeStage::Leaving };
                record.draining = true;
            }
        }
    }

    /// Updates the number of replicas to move, preserving the progress of a running rebalance.
    pub(super) fn update_rebalance_progress(&mut self, at: Timestamp) {
        let missing = self.replicas_missing();
        let moving = self.moving.unwrap_or(ReplicaMove { since: at, replicas: 0 });
        self.moving = Some(ReplicaMove {
            since: if moving.replicas == 0 { at } else { moving.since },
            replicas: moving.replicas.max(missing),
        });
    }

    fn record_membership(
        &mut self,
        shard: ShardId,
        at: RaftPosition,
        voters: &BTreeSet<NodeId>,
        members: BTreeSet<NodeId>,
    ) -> bool {
        let placement = if shard == ShardId::CATALOG {
            &mut self.group
        } else {
            match self.shards.get_mut(usize::from(shard.0)) {
                Some(placement) => placement,
                None => return false,
            }
        };
        if at < placement.noted {
            return false;
        }
        placement.noted = at;
        // Keep the target's order so that the preferred leader stays first.
        let mut ordered: Vec<NodeId> = placement
            .target
            .iter()
            .copied()
            .filter(|id| voters.contains(id))
            .collect();
        ordered.extend(voters.iter().filter(|id| !placement.target.contains(id)));
        placement.voters = ordered;
        placement.holders = members;
        placement.holders.extend(&placement.target);
        true
    }
}

#[cfg(test)]
#[path = "change_tests.rs"]
mod tests;
