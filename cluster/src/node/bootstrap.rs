//! Cluster bootstrap: the initial members verify that their ids are unused, then write the first memberships and
//! placement. Nodes that join later do not run this.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use actors::level::Level;
use tokio::sync::watch;

use super::replicas::ReplicaManager;
use crate::catalog::{placement, Catalog, CatalogCommand, NodeRecord, NodeStage};
use crate::config::ClusterMember;
use crate::raft::group::RaftGroup;
use crate::requests::catalog::ChangeCatalog;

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
    /// Waits until a majority of the other members accept this node. An empty directory may replace a lost one, and any
    /// peer that knows this id with another directory rejects the connection.
    pub(super) async fn wait_until_id_is_free(&self) {
        let config = &self.env.config;
        let majority = config.members.len() / 2 + 1;
        let needed = majority.min(config.members.len().saturating_sub(1));
        let mut waited = 0u32;
        let alone = config.members.len() == 1;
        let listened = tokio::time::Instant::now() + INITIAL_LISTEN_TIME;
        loop {
            let connected = config
                .members
                .iter()
                .filter(|m| m.id != config.node_id && self.peers.is_connected(m.id))
                .count();
            if self.peer_rejection().is_some() {
                self.damage_handler.quarantine("directory", self.reused_id_message());
                return std::future::pending().await;
            }
            if connected >= needed && (!alone || tokio::time::Instant::now() >= listened) {
                return;
            }
            if waited.is_multiple_of(100) && !alone {
                tracing::info!(
                    met = connected,
                    needed,
                    "empty data directory: waiting for peers to confirm that this id is new"
                );
            }
            waited += 1;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    fn reused_id_message(&self) -> String {
        let config = &self.env.config;
        format!(
            "node id {} was used before with another data directory, and {} was empty: it lacks the Raft log of \
             the node",
            config.node_id,
            config.data_dir.display()
        )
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
