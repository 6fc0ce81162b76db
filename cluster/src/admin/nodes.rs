//! Changes cluster membership and the target placement of replicas.

use std::collections::BTreeSet;

use actors::id::NodeId;
use actors::level::Level;
use actors::ports::CallError;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::{rejected, AdminError, AdminRejection, AdminRejectionKind, AdminRequest, CatalogAdmin, ATTEMPTS_MAX};
use crate::address::NodeAddress;
use crate::catalog::placement::{self, NodeZone};
use crate::catalog::{Catalog, CatalogCommand, NodeRecord, NodeStage};

/// The request of a node to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeJoinRequest {
    pub uuid: u128,
    /// The node id that the node requires, if any.
    pub wanted: Option<NodeId>,
    pub zone: String,
    pub version: String,
    pub mqtt: String,
    pub http: String,
    pub peer: String,
    /// A join token; `None` if an operator authorized the request.
    pub token: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAdmitted {
    pub node: NodeId,
    pub shards: u16,
    /// The id and peer address of every node.
    pub peers: Vec<(NodeId, String)>,
}

impl AdminRequest for NodeJoinRequest {
    type Response = NodeAdmitted;

    async fn decide(self, admin: &CatalogAdmin) -> Result<NodeAdmitted, AdminError> {
        if let Some(text) = &self.token {
            admin.check_token(text)?;
        }
        validate_join_request(&self)?;
        let (version, supported_level) = Level::split_version(&self.version);
        let level = *admin.level.borrow();
        if supported_level < level {
            let reason = format!(
                "the new node runs version {version}, which cannot read this cluster's data (it supports feature \
                 level {supported_level}, the cluster uses {level}): install the version of the other nodes"
            );
            return Err(rejected(AdminRejectionKind::Conflict, reason));
        }
        let (uuid, requested) = (self.uuid, self.wanted);
        let command = CatalogCommand::Admit {
            wanted: self.wanted,
            vacant: admin.vacant(),
            record: NodeRecord {
                uuid,
                boot: 0,
                zone: self.zone,
                version: self.version,
                mqtt: self.mqtt,
                http: self.http,
                peer: self.peer,
                draining: false,
                stage: NodeStage::Joining,
            },
        };
        if !admin.write(command).await? {
            let catalog = admin.current_catalog();
            let next = catalog.next_node;
            let other = requested.filter(|id| catalog.nodes.get(id).is_some_and(|existing| existing.uuid != uuid));
            let is_removed =
                |id: &NodeId| level >= Level::REJOIN && !catalog.nodes_on_host(*id).any(|(_, it)| it.stays());
            if let Some(id) = other.filter(is_removed) {
                let reason = format!("node {id} was removed; `holdfast cluster replace {id}` lets its host return");
                return Err(rejected(AdminRejectionKind::Conflict, reason));
            }
            if let Some(id) = other {
                let reason = format!(
                    "node {id} is registered with a different data directory; this one lacks its Raft log, so it \
                     cannot rejoin under this id: replace the node (`holdfast cluster repair {id} --replace`)"
                );
                return Err(rejected(AdminRejectionKind::Conflict, reason));
            }
            let reason = format!(
                "the node cannot join: its id or one of its addresses belongs to another node, it was removed before, \
                 or the cluster is full; the next free id is {next}"
            );
            return Err(rejected(AdminRejectionKind::Conflict, reason));
        }
        let catalog = admin.current_catalog();
        let node = catalog
            .present()
            .find(|(_, record)| record.uuid == uuid)
            .map(|(id, _)| id);
        let node = node.ok_or(AdminError::Call(CallError::Unknown))?;
        Ok(NodeAdmitted::new(node, &catalog))
    }
}

impl NodeAdmitted {
    pub(super) fn new(node: NodeId, catalog: &Catalog) -> Self {
        Self {
            node,
            shards: u16::try_from(catalog.shards.len()).unwrap_or(u16::MAX),
            peers: catalog
                .present()
                .map(|(id, record)| (id, record.peer.clone()))
                .collect(),
        }
    }
}

impl CatalogAdmin {
    /// Nodes that are down or do not participate. A new node may reuse their addresses.
    fn vacant(&self) -> BTreeSet<NodeId> {
        let catalog = self.current_catalog();
        let nodes = catalog.present().map(|(id, _)| id);
        nodes.filter(|id| !(self.is_connected)(*id)).collect()
    }
}

/// Removes a node. Its replicas are moved, or rebuilt from the other replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveNode {
    pub node: NodeId,
    /// The node is down and will never return.
    pub dead: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRemovalStarted {
    pub node: NodeId,
}

impl AdminRequest for RemoveNode {
    type Response = NodeRemovalStarted;

    async fn decide(self, admin: &CatalogAdmin) -> Result<NodeRemovalStarted, AdminError> {
        let Self { node, dead } = self;
        for _ in 0..ATTEMPTS_MAX {
            let catalog = admin.current_catalog();
            let alive = |id: NodeId| (admin.is_connected)(id);
            if let Some(in_progress) = check_removal(&catalog, node, dead, &alive)? {
                return Ok(in_progress);
            }
            let command = target_placement(
                &catalog,
                catalog.replication_wanted,
                Some((node, dead)),
                admin.clock.now(),
            );
            if admin.write(command).await? {
                return Ok(NodeRemovalStarted { node });
            }
        }
        Err(AdminError::Call(CallError::Overloaded {
            what: "too many concurrent catalog changes".into(),
        }))
    }
}

/// The valid numbers of voters per shard.
pub const REPLICATION_RANGE: std::ops::RangeInclusive<u8> = 1..=7;

/// Moves replicas until they are evenly distributed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalanceReplicas {
    /// The new number of voters per shard.
    pub replication: Option<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalanceStarted {
    pub replicas: u32,
    pub replication: u8,
}

impl AdminRequest for RebalanceReplicas {
    type Response = RebalanceStarted;

    async fn decide(self, admin: &CatalogAdmin) -> Result<RebalanceStarted, AdminError> {
        let replication = self.replication;
        if replication.is_some_and(|requested| !REPLICATION_RANGE.contains(&requested)) {
            return Err(rejected(AdminRejectionKind::Invalid, "replication must be 1 to 7"));
        }
        for _ in 0..ATTEMPTS_MAX {
            let catalog = admin.current_catalog();
            let requested = replication.unwrap_or(catalog.replication_wanted);
            if admin
                .write(target_placement(&catalog, requested, None, admin.clock.now()))
                .await?
            {
                let catalog = admin.current_catalog();
                return Ok(RebalanceStarted {
                    replicas: catalog.replicas_missing(),
                    replication: catalog.replication,
                });
            }
        }
        Err(AdminError::Call(CallError::Overloaded {
            what: "too many concurrent catalog changes".into(),
        }))
    }
}

fn validate_join_request(request: &NodeJoinRequest) -> Result<(), AdminError> {
    let address = |text: &str| text.parse::<NodeAddress>().is_ok_and(|at| at.port() != 0);
    let zone = &request.zone;
    let is_valid_zone =
        (1..=64).contains(&zone.len()) && zone.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if request.uuid == 0 || request.version.len() > 64 || request.wanted == Some(0) {
        return Err(rejected(
            AdminRejectionKind::Invalid,
            "invalid uuid, version or node id",
        ));
    }
    if !is_valid_zone {
        return Err(rejected(
            AdminRejectionKind::Invalid,
            format!("{zone:?} is not a valid zone"),
        ));
    }
    match [&request.mqtt, &request.http, &request.peer]
        .into_iter()
        .find(|text| !address(text))
    {
        Some(text) => Err(rejected(
            AdminRejectionKind::Invalid,
            format!("{text:?} is not a valid address; write HOST:PORT"),
        )),
        None => Ok(()),
    }
}

/// Returns a rejection if too few of the catalog's `voters` are alive to change membership or placement.
pub fn lacks_majority(voters: &[NodeId], alive: &dyn Fn(NodeId) -> bool) -> Option<AdminRejection> {
    let (live, unreachable): (Vec<_>, Vec<_>) = voters.iter().copied().partition(|id| alive(*id));
    if voters.is_empty() || 2 * live.len() > voters.len() {
        return None;
    }
    let unreachable: Vec<String> = unreachable.iter().map(ToString::to_string).collect();
    let reason = format!(
        "the catalog has no majority ({} of {} replicas are up) and accepts no changes; restart some of nodes {} first",
        live.len(),
        voters.len(),
        unreachable.join(", ")
    );
    Some(AdminRejection {
        kind: AdminRejectionKind::Conflict,
        reason,
    })
}

/// Checks that the node can be removed. Returns `Some` if the removal is already in progress.
fn check_removal(
    catalog: &Catalog,
    node: NodeId,
    dead: bool,
    alive: &dyn Fn(NodeId) -> bool,
) -> Result<Option<NodeRemovalStarted>, AdminError> {
    let conflict = |reason: String| Err(rejected(AdminRejectionKind::Conflict, reason));
    match catalog.stage(node) {
        None | Some(NodeStage::Removed) => {
            return Err(rejected(
                AdminRejectionKind::NotFound,
                format!("there is no node {node}"),
            ));
        }
        Some(NodeStage::Lost) => return Ok(Some(NodeRemovalStarted { node })),
        Some(NodeStage::Leaving) if !dead => return Ok(Some(NodeRemovalStarted { node })),
        Some(NodeStage::Joining) => return Ok(None),
        Some(NodeStage::Member | NodeStage::Leaving) => {}
    }
    let remaining = catalog.members().filter(|(id, _)| *id != node).count();
    if remaining < usize::from(catalog.replication) {
        return conflict(format!(
            "{remaining} nodes would be left for {} replicas of each shard; add a node first",
            catalog.replication
        ));
    }
    if dead && alive(node) {
        return conflict(format!(
            "node {node} is up; remove it without --dead, so that it hands over its replicas"
        ));
    }
    if !dead && !alive(node) {
        return conflict(format!(
            "node {node} is down; start it, or remove it with --dead if it is permanently lost"
        ));
    }
    if dead {
        let groups = catalog
            .shards
            .iter()
            .enumerate()
            .map(|(shard, placement)| (format!("shard {shard}"), placement));
        let groups = groups.chain([("the catalog".to_owned(), &catalog.group)]);
        for (name, placement) in groups.filter(|(_, placement)| placement.voters.contains(&node)) {
            let live = placement.voters.iter().filter(|id| **id != node && alive(**id)).count();
            if live <= placement.voters.len() / 2 {
                return conflict(format!(
                    "without node {node}, {name} has no majority ({live} of {} replicas are up); restart the other \
                     nodes first",
                    placement.voters.len()
                ));
            }
        }
    }
    Ok(None)
}

/// Computes the target placement for the current members.
pub(crate) fn target_placement(
    catalog: &Catalog,
    replication_wanted: u8,
    leaving: Option<(NodeId, bool)>,
    at: Timestamp,
) -> CatalogCommand {
    let stays = |id: NodeId| leaving.is_none_or(|(removed, _)| removed != id);
    let sites: Vec<NodeZone<'_>> = catalog
        .members()
        .filter(|(id, _)| stays(*id))
        .map(|(id, record)| (id, record.zone.as_str()))
        .collect();
    let replication = placement::replication(replication_wanted, sites.len());
    let present: Vec<Vec<NodeId>> = catalog
        .shards
        .iter()
        .map(|placement| placement.target.clone())
        .collect();
    let group = placement::targets(
        &sites,
        std::slice::from_ref(&catalog.group.target),
        placement::catalog_voters(&sites),
    );
    CatalogCommand::SetTargets {
        epoch: catalog.epoch,
        at,
        replication,
        replication_wanted,
        shards: placement::targets(&sites, &present, replication),
        group: group.into_iter().next().unwrap_or_default(),
        leaving,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_majority_is_rejected_and_names_down_nodes() {
        let check = |alive: &[NodeId]| lacks_majority(&[1, 2, 3], &|id| alive.contains(&id));
        assert_eq!(check(&[1, 3]), None);
        let denied = check(&[1]).expect("one of three is not a majority");
        assert_eq!(denied.kind, AdminRejectionKind::Conflict);
        assert!(
            denied.reason.contains("1 of 3 replicas") && denied.reason.contains("nodes 2, 3"),
            "{denied}"
        );
        assert!(
            lacks_majority(&[1, 2], &|id| id == 1).is_some(),
            "half is not a majority"
        );
        assert_eq!(lacks_majority(&[], &|_| false), None, "the voters are not known yet");
    }
}
