//! Calls the hosts whose nodes are unreachable. Every member tells an empty host why it waits; the catalog leader also
//! admits it and hands it the replicas of its predecessor. Each round starts from the catalog and the host's report.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::id::{is_same_host, NodeId};
use actors::level::Level;
use actors::shell::supervisor::{StopSignal, TaskError};
use actors::wire::codec;
use futures::stream::{FuturesUnordered, StreamExt};

use super::level_blocker;
use super::protocol::{EmptyHost, HostReport, HostRequest};
use crate::admin::CatalogAdmin;
use crate::catalog::hosts::{HostChange, HostStep};
use crate::catalog::{Catalog, CatalogCommand, NodeStage};
use crate::config::ClusterMember;
use crate::fitness::{NodeHealthIssue, UnhealthyReason};
use crate::node::peers::PeerRegistry;
use crate::transport::Transport;

const CALL_INTERVAL: Duration = Duration::from_millis(500);
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

pub struct HostMonitor {
    pub peers: Arc<PeerRegistry>,
    pub transport: Transport,
}

impl HostMonitor {
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        metrics::counter!("holdfast_host_rejoins_total").increment(0);
        let admin = self.peers.service.admin.get().ok_or("the catalog is not loaded")?;
        let issues = || self.peers.host_issues.lock().expect("lock is not poisoned");
        // A host that does not respond must not delay the others.
        let (mut visits, mut visiting) = (FuturesUnordered::new(), Vec::<NodeId>::new());
        loop {
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                Some((node, issue)) = visits.next() => {
                    visiting.retain(|id| *id != node);
                    match issue {
                        Some(issue) => issues().insert(node, issue),
                        None => issues().remove(&node),
                    };
                    continue;
                }
                () = crate::aligned_tick::sleep(CALL_INTERVAL) => {}
            }
            let unsettled = self.unsettled(&admin.current_catalog());
            issues().retain(|node, _| unsettled.contains(node));
            for node in unsettled {
                if !visiting.contains(&node) {
                    visiting.push(node);
                    visits.push(async move { (node, self.visit(admin, node).await) });
                }
            }
        }
    }

    /// The newest node of each host that does not have exactly one node, which is connected. A host whose node was
    /// removed on purpose has none.
    fn unsettled(&self, catalog: &Catalog) -> Vec<NodeId> {
        let mut hosts: BTreeMap<NodeId, Vec<NodeId>> = BTreeMap::new();
        for (id, _) in catalog.present().filter(|(_, record)| record.stays()) {
            hosts.entry(catalog.host_of(id)).or_default().push(id);
        }
        hosts.retain(|_, nodes| !matches!(nodes[..], [only] if self.peers.is_connected(only)));
        hosts.values().filter_map(|nodes| nodes.last().copied()).collect()
    }

    /// Takes the next step for the host of `node`. Returns its issue if it cannot continue.
    async fn visit(&self, admin: &CatalogAdmin, node: NodeId) -> Option<NodeHealthIssue> {
        // Read first: a change is then rejected if the catalog is newer than the report.
        let catalog = admin.current_catalog();
        match self.call(&catalog, node, HostRequest::Describe).await? {
            HostReport::Running(running) if catalog.host_of(running) != catalog.host_of(node) => None,
            HostReport::Running(running) if catalog.stage(running) == Some(NodeStage::Removed) => {
                let reason = format!(
                    "the host runs the old data directory of node {running}, which node {node} has replaced; start it \
                     with the directory of node {node}, or with an empty one"
                );
                let issue = NodeHealthIssue::new(UnhealthyReason::Removed, &reason);
                self.call(&catalog, node, HostRequest::Replaced { node: running, reason })
                    .await;
                Some(issue)
            }
            HostReport::Running(running) => {
                let change = catalog.plan_takeover(running, admin.clock.now())?;
                if self.peers.is_connected(running) {
                    self.write(admin, &catalog, node, change).await;
                }
                None
            }
            HostReport::Empty(empty) if empty.host.is_none_or(|host| is_same_host(host, node)) => {
                let blocker = self.visit_empty(admin, &catalog, node, empty).await?;
                Some(NodeHealthIssue::new(UnhealthyReason::EmptyDisk, &blocker))
            }
            HostReport::Empty(_) => None,
        }
    }

    /// Returns the reason if the host must wait.
    async fn visit_empty(
        &self,
        admin: &CatalogAdmin,
        catalog: &Catalog,
        node: NodeId,
        empty: EmptyHost,
    ) -> Option<String> {
        let (uuid, host) = (empty.record.uuid, catalog.host_of(node));
        let known = catalog.nodes.get(&node)?.uuid;
        let is_first_start = known == uuid || (known == 0 && node == host);
        if is_first_start && !empty.is_lost {
            return None;
        }
        if known == uuid && node != host {
            self.send_id(catalog, node, uuid).await;
            return None;
        }
        let (level, shards) = (*admin.level.borrow(), u16::try_from(catalog.shards.len()).ok()?);
        let plan = match level_blocker(level, node).or_else(|| mismatch(&empty, level, shards)) {
            Some(reason) => Err(reason),
            None => catalog.plan_admission(node, empty.record, &*admin.is_connected),
        };
        let blocker = plan.as_ref().err().cloned();
        if let (Ok(change), true) = (plan, empty.is_lost) {
            let new = change.node;
            if self.write(admin, catalog, node, change).await {
                metrics::counter!("holdfast_host_rejoins_total").increment(1);
                self.send_id(&admin.current_catalog(), new, uuid).await;
                return None;
            }
        }
        let wait = HostRequest::Wait {
            uuid,
            host,
            shards,
            is_supported: level >= Level::REJOIN,
            blocker: blocker.clone(),
        };
        self.call(catalog, node, wait).await;
        blocker
    }

    async fn send_id(&self, catalog: &Catalog, node: NodeId, uuid: u128) {
        let peers = catalog
            .present()
            .filter_map(|(id, record)| Some((id, record.uuid, record.peer.parse().ok()?)));
        let peers = peers.collect();
        self.call(catalog, node, HostRequest::Admit { uuid, node, peers }).await;
    }

    /// Returns whether this node leads the catalog and has committed the change for the host of `called`.
    async fn write(&self, admin: &CatalogAdmin, catalog: &Catalog, called: NodeId, change: HostChange) -> bool {
        if !admin.group.get().is_some_and(|group| group.leads()) {
            return false;
        }
        let (node, host) = (change.node, catalog.host_of(called));
        let what = match change.step {
            HostStep::Admit(_) => "rejoin with an empty disk",
            HostStep::TakeOver { .. } => "take over the replicas of the host",
        };
        let others = catalog
            .nodes_on_host(node)
            .filter(|(id, record)| *id != node && record.stays());
        let replaces: Vec<NodeId> = others.map(|(id, _)| id).collect();
        let admin = admin.on_behalf_of(AuditOrigin {
            who: format!("node-{host}"),
            from: catalog.nodes[&called].peer.clone(),
            node: self.peers.me.node,
            what: what.into(),
            detail: serde_json::json!({ "node": node, "replaces": replaces }).to_string(),
            ..AuditOrigin::default()
        });
        let written = tokio::time::timeout(WRITE_TIMEOUT, admin.write(CatalogCommand::Host(Box::new(change)))).await;
        let is_committed = matches!(written, Ok(Ok(true)));
        if is_committed {
            tracing::info!(host, node, ?replaces, step = what, "replacing the node of a host");
        }
        is_committed
    }

    async fn call(&self, catalog: &Catalog, node: NodeId, request: HostRequest) -> Option<HostReport> {
        let address = catalog.nodes.get(&node)?.peer.parse().ok()?;
        let response = self.transport.call_host(node, &address, &codec::encode(&request)).await;
        let response = response.inspect_err(|error| tracing::debug!(node, %error, "failed to call the host"));
        codec::decode(&response.ok()?).ok()
    }
}

/// Whether the host of an initial member reports that it has lost an earlier data directory.
pub async fn is_lost(transport: &Transport, member: &ClusterMember) -> bool {
    let request = codec::encode(&HostRequest::Describe);
    let response = transport.call_host(member.id, &member.peer, &request).await;
    let report = response.ok().and_then(|response| codec::decode(&response).ok());
    matches!(report, Some(HostReport::Empty(EmptyHost { is_lost: true, .. })))
}

/// The reason why the host's binary or configuration does not fit the cluster.
fn mismatch(empty: &EmptyHost, level: Level, shards: u16) -> Option<String> {
    let (version, supported) = Level::split_version(&empty.record.version);
    if supported < level {
        return Some(format!(
            "version {version} does not support the cluster's feature level {level}; upgrade the host"
        ));
    }
    (empty.is_lost && empty.shards != shards)
        .then(|| format!("the cluster has {shards} shards; correct cluster.shards and empty the data directory"))
}
