//! Cluster bootstrap: the initial members verify that their ids are unused, then write the first memberships and
//! placement. Nodes that join later do not run this.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use actors::level::Level;
use tokio::sync::watch;

use super::rejoin::{self, DirectoryStanding};
use super::replicas::ReplicaManager;
use crate::catalog::{placement, Catalog, CatalogCommand, NodeRecord, NodeStage};
use crate::config::ClusterMember;
use crate::fitness::UnhealthyReason;
use crate::raft::group::RaftGroup;
use crate::requests::catalog::ChangeCatalog;
use crate::transport::HandshakeRejection;

/// How long the other voters wait for the designated voter to write the first membership.
const INITIALISE_AFTER: Duration = Duration::from_millis(1_500);

/// How long a node without known peers listens before it creates or resumes a single-node cluster. Peers that it no
/// longer knows about dial it at least once a second.
pub(super) const INITIAL_LISTEN_TIME: Duration = Duration::from_millis(1_300);

/// The initial catalog voters. Every initial member computes the same set.
pub fn first_catalog_voters(members: &[ClusterMember]) -> Vec<NodeId> {
    let count = placement::catalog_voters(&placement::sites_of(members));
    let voters = placement::initial(members, 1, count);
    voters.into_iter().next().unwrap_or_default()
}

impl ReplicaManager {
    /// Waits until the other initial members accept this node, if its directory has no Raft state. Never returns if the
    /// directory replaces a lost one: the process then restarts under a new id.
    pub(super) async fn wait_until_id_is_free(&self) {
        let Some(host) = self.peers.host.get() else { return };
        let (config, started) = (&self.env.config, tokio::time::Instant::now());
        let alone = config.members.len() == 1;
        let refused = |reason| self.transport.counters().refused_by_authenticated_peer_for(reason) > 0;
        let mut logged = None;
        while !host.is_confirmed() {
            let has_grown = alone && self.peers.unknown_peer().is_some_and(|peer| peer.epoch > 0);
            if has_grown || refused(HandshakeRejection::Ledger) {
                host.mark_lost();
            } else if let Some(reason) = self.peer_rejection().filter(|_| refused(HandshakeRejection::OlderCopy)) {
                self.damage_handler.quarantine("directory", reason);
                return std::future::pending().await;
            }
            let has_listened = started.elapsed() >= INITIAL_LISTEN_TIME;
            let reason = match (host.standing(), self.awaited_members()) {
                (DirectoryStanding::Unconfirmed, None)
                    if has_listened || !(alone || config.bootstrap.listens_first) =>
                {
                    if config.bootstrap.listens_first && self.has_lost_member().await {
                        host.mark_lost();
                    }
                    host.confirm();
                    continue;
                }
                (DirectoryStanding::Unconfirmed, Some(_)) if refused(HandshakeRejection::UnknownNode) => Some(format!(
                    "node {0} is no member of the cluster; if it was removed, `holdfast cluster replace {0}` lets this \
                     host return",
                    config.node_id
                )),
                (DirectoryStanding::Unconfirmed, awaited) => awaited,
                _ => Some(host.waiting_reason()),
            };
            if has_listened && reason != logged {
                if let (Some(_), Some(reason)) = (&logged, &reason) {
                    tracing::warn!(reason, "the data directory is empty; still waiting");
                }
                self.peers.health.report(UnhealthyReason::EmptyDisk, reason.clone());
                logged = reason;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        self.peers.health.report(UnhealthyReason::EmptyDisk, None);
    }

    /// Whether another initial member knows that the cluster has existed, although it has no data either.
    async fn has_lost_member(&self) -> bool {
        let config = &self.env.config;
        let others = config.members.iter().filter(|member| member.id != config.node_id);
        let connected = others.filter(|member| self.peers.is_connected(member.id));
        let reports = connected.map(|member| rejoin::is_lost(&self.transport, member));
        futures::future::join_all(reports).await.contains(&true)
    }

    /// Describes the members that have yet to accept this node. Any one of them may be the survivor of a cluster.
    fn awaited_members(&self) -> Option<String> {
        let config = &self.env.config;
        let absent = config
            .members
            .iter()
            .filter(|member| !self.peers.is_connected(member.id));
        let absent: Vec<String> = absent.map(|member| member.id.to_string()).collect();
        let has_majority_of_others = config.members.len() - absent.len() > config.members.len() / 2 + 1;
        let advice = match (has_majority_of_others, config.bootstrap.is_requested) {
            _ if absent.is_empty() => return None,
            (true, true) => return None,
            (true, false) => "; cluster.bootstrap_file starts a new cluster without them",
            (false, _) => "",
        };
        Some(format!(
            "waiting for nodes {}: a new cluster needs all initial members, and a host that has lost its disk needs a \
             majority with data{advice}",
            absent.join(", ")
        ))
    }

    /// Writes the first membership. Voters other than `chosen` only do so after a timeout.
    pub(super) async fn initialise(&self, group: &RaftGroup, voters: &BTreeSet<NodeId>, chosen: Option<NodeId>) {
        if group.is_initialized().await {
            return;
        }
        if chosen != Some(self.peers.me.node) {
            let deadline = tokio::time::Instant::now() + INITIALISE_AFTER;
            while tokio::time::Instant::now() < deadline {
                if group.is_initialized().await {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        group.initialize(voters).await;
    }

    /// Ensures that the catalog has the initial nodes and shard placement.
    pub(super) async fn write_initial_placement(&self, watched: &watch::Receiver<Arc<Catalog>>) {
        let config = &self.env.config;
        let mut pause = Duration::from_millis(20);
        while watched.borrow().shards.is_empty() {
            let command = CatalogCommand::InitPlacement {
                replication: config.replication,
                replication_wanted: placement::wanted(config.replication, config.members.len()),
                nodes: config
                    .members
                    .iter()
                    .map(|member| (member.id, initial_record(member)))
                    .collect(),
                group: first_catalog_voters(&config.members),
                shards: placement::initial(&config.members, config.shards, config.replication),
            };
            if let Err(error) = self
                .rpc
                .leader(ShardId::CATALOG, ChangeCatalog(command), Duration::from_secs(2))
                .await
            {
                tracing::debug!(%error, "failed to write the initial placement; retrying");
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(Duration::from_millis(500));
        }
        let catalog = watched.borrow().clone();
        if is_new(&catalog) {
            // A new cluster has no older version to roll back to.
            let raise = ChangeCatalog(CatalogCommand::RaiseLevel(Level::MAX_SUPPORTED));
            let raised = self.rpc.leader(ShardId::CATALOG, raise, Duration::from_secs(2));
            if let Err(error) = raised.await {
                tracing::debug!(%error, "failed to raise the feature level");
            }
        }
    }
}

/// Whether the catalog has only seen its initial placement and the first start of each initial member, none on an older
/// version.
fn is_new(catalog: &Catalog) -> bool {
    catalog.epoch <= 1 + catalog.nodes.len() as u64 && catalog.levels().all(|(_, level)| level >= Level::MAX_SUPPORTED)
}

/// The record of an initial member that has not registered yet.
pub fn initial_record(member: &ClusterMember) -> NodeRecord {
    NodeRecord {
        uuid: 0,
        boot: 0,
        zone: member.zone.clone(),
        version: String::new(),
        mqtt: member.mqtt.to_string(),
        http: member.http.to_string(),
        peer: member.peer.to_string(),
        draining: false,
        stage: NodeStage::Member,
    }
}
