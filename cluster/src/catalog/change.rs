//! What may change the catalog, and what each change does. Pure and the same on every replica.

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

/// Nodes a cluster may have at once.
pub const NODES_MAX: usize = 256;
/// Nodes a cluster may ever have had: their records stay.
const NODES_EVER_MAX: usize = 10_000;
/// Node ids go up to here.
pub const NODE_ID_MAX: NodeId = u32::MAX as NodeId;

/// A change of the catalog.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CatalogCommand {
    /// Once, by whoever leads the catalog first; later ones change nothing.
    InitPlacement {
        replication: u8,
        replication_wanted: u8,
        nodes: Vec<(NodeId, NodeRecord)>,
        group: Vec<NodeId>,
        shards: Vec<Vec<NodeId>>,
    },
    /// A node has started. Refused when its id is bound to another uuid, or was never given.
    Register {
        node: NodeId,
        record: NodeRecord,
    },
    SetDraining {
        node: NodeId,
        draining: bool,
    },
    /// A new node asks for an id. Repeated with the same uuid, it gets the same.
    Admit {
        /// The only one it may get; `None`: any.
        wanted: Option<NodeId>,
        record: NodeRecord,
        /// Nodes that do not run, whose addresses it may have: it comes in the place of one.
        vacant: BTreeSet<NodeId>,
    },
    /// Where replicas shall be. Refused unless decided on this very epoch.
    SetTargets {
        epoch: u64,
        at: Timestamp,
        replication: u8,
        replication_wanted: u8,
        shards: Vec<Vec<NodeId>>,
        group: Vec<NodeId>,
        /// Which node shall leave with that, and whether it is dead.
        leaving: Option<(NodeId, bool)>,
    },
    /// What a group's leader said of its committed membership. An older one changes nothing.
    RecordMembership {
        shard: ShardId,
        at: RaftPosition,
        voters: BTreeSet<NodeId>,
        /// Voters and learners.
        members: BTreeSet<NodeId>,
    },
    /// A leaving node holds nothing any more.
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
    /// Refused when there are too many, or when the group's version is not `if_version` (0: there is
    /// none).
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
    /// Of another document of this group; it raises no epoch.
    Access(AccessChange),
    /// Likewise.
    Tenants(TenantChange),
    /// Another change, of which the audit log shall say who asked for it.
    Audited {
        asked: Box<AuditContext>,
        #[serde(deserialize_with = "unnested")]
        command: Box<CatalogCommand>,
    },
    /// For the audit log alone.
    AuditNotes {
        at: Timestamp,
        keep: AuditRetention,
        notes: Vec<AuditEvent>,
    },
    /// New keys are wrapped by this root key from now on. Of a third document of this group.
    UseRoot(RootId),
    /// From now on this level is used; refused while somebody does not speak it. Of a fourth document of this group.
    RaiseLevel(Level),
    /// Of jobs and standing configurations, another document of this group. From
    /// [`Level::JOBS`] on.
    Jobs(Box<JobChange>),
    /// Of a fifth document of this group.
    Images(ImageChange),
    /// Of a sixth, from [`Level::FEEDS`] on.
    Definitions(Box<DefinitionChange>),
    /// Replaces the progress of group rules. From [`Level::GROUP_WINDOWS`] on.
    GroupWindows(super::group_windows::GroupWindows),
    /// From [`Level::ERASURES`] on.
    Erasures(super::ErasureChange),
}

impl Catalog {
    /// `false` when the command was refused. One that changes nothing is not.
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
            // `CatalogApply` gives them to where they belong.
            CatalogCommand::Access(_)
            | CatalogCommand::Tenants(_)
            | CatalogCommand::UseRoot(_)
            | CatalogCommand::Erasures(_)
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
        let version_matches = if_version.is_none_or(|expected| expected == version);
        let has_capacity = known.is_some() || self.has_capacity_for_group(id.0);
        if !version_matches || !has_capacity {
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
            // It lives after all; its replicas go all the same.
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
        // One that was given an id and never came leaves its addresses to the next.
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
        if full || id < self.next_node || id > NODE_ID_MAX {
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

    fn set_targets(&mut self, shards: Vec<Vec<NodeId>>, group: Vec<NodeId>, leaving: Option<(NodeId, bool)>) {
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

    /// How much there is to move from now on; what is under way counts on.
    fn update_rebalance_progress(&mut self, at: Timestamp) {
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
        // In the order of the target, so that the preferred leader stays first.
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
