//! What a stamp reports about itself for the check of a standby. The types are exchanged and nothing is stored, so any
//! node that knows them answers, whatever the feature level.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actors::device::RootId;
use actors::id::{NodeId, TenantId};
use actors::level::Level;
use cluster::catalog::access::ApiToken;
use cluster::catalog::DefinitionKind;
use cluster::fitness::UnhealthyReason;
use serde::{Deserialize, Serialize};

use super::CheckSeverity;
use crate::device_roots::{add_roots_of, DeviceRoots, TenantsByRoot};
use crate::protocol::NodeCall;
use crate::recorded_roots::{configured_roots, RecordedRoots};
use crate::report::LinkReport;
use crate::rpc::decode;
use crate::{lock, StampService};

const NODE_DEADLINE: Duration = Duration::from_secs(1);

pub type ConfigurationLookup = Arc<dyn Fn() -> NodeConfiguration + Send + Sync>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeConfiguration {
    /// The keys that tenants depend on.
    pub values: BTreeMap<String, ConfiguredValue>,
    /// The DNS names in the certificate for clients, in lowercase.
    pub certificate_names: Vec<String>,
    /// The root CA of that certificate, in production mode.
    pub certificate_issuer: Option<String>,
    /// What is configured but does not work, each with its consequence.
    pub faults: BTreeSet<(CheckSeverity, String)>,
    /// The CAs in `tls.device_roots_file`, each in base64.
    pub device_roots: BTreeSet<String>,
    /// By destination, a hash of who receives its data.
    pub recipients: BTreeMap<String, u64>,
}

impl NodeConfiguration {
    pub fn recipient_hash(recipient: &str) -> u64 {
        xxhash_rust::xxh3::xxh3_64(recipient.as_bytes())
    }
}

/// A standby needs at least the amount and the items of the active stamp.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ConfiguredValue {
    pub shown: String,
    pub amount: u64,
    pub items: BTreeSet<String>,
    /// Of a standby that has less.
    pub severity: CheckSeverity,
    /// Whether a standby at [`Level::SETTINGS`] applies this value if it is the longer one.
    pub moves: bool,
    pub is_for_default_tenant: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StampLevels {
    pub active: Level,
    /// By all nodes.
    pub supported: Level,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeFacts {
    pub configuration: NodeConfiguration,
    pub root_keys: Vec<RootId>,
    /// Those that the node offers to each shared tenant.
    pub destinations: BTreeMap<TenantId, Vec<String>>,
    /// Those that it offers to several tenants that began as `default`.
    pub common_destinations: BTreeSet<String>,
    pub is_disk_low: bool,
    pub is_ready: bool,
    pub health_issues: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StampFacts {
    pub levels: StampLevels,
    /// Empty if the stamp runs a version that reports nothing.
    pub nodes: BTreeMap<NodeId, NodeFacts>,
    pub offline: Vec<NodeId>,
    /// Connected, but without an answer.
    pub silent: Vec<NodeId>,
    /// The distinct sets of voters of the shards.
    pub voters: BTreeSet<Vec<NodeId>>,
    pub unavailable_shards: u16,
    /// It was restored, and its background work has not been resumed.
    pub is_paused: bool,
    /// Those that the definitions of each shared tenant name.
    pub used_destinations: BTreeMap<TenantId, Vec<String>>,
    /// Whether each linked stamp answers.
    pub links: BTreeMap<String, bool>,
    /// The tenant of clients that name none.
    pub implicit_tenant: TenantId,
    /// The device CAs that it has recorded of the asking stamp, for the shared tenants.
    pub peer_roots: TenantsByRoot,
    /// The same of the stamps that served those tenants earlier.
    pub former_roots: TenantsByRoot,
    /// The shared tenants that it knows the asking stamp to have served.
    pub recorded_tenants: BTreeSet<TenantId>,
    /// See [`RecordedRoots::foreign`].
    pub foreign_roots: BTreeSet<String>,
    /// See [`RecordedRoots::of_renamed_fleets`].
    pub renamed_fleet_roots: BTreeSet<String>,
    /// The valid cluster-wide tokens that are neither sign-ins nor administrators'.
    pub application_tokens: u64,
    /// The names of edges that several tenants have which began as `default`.
    pub common_edges: BTreeSet<String>,
}

impl StampFacts {
    /// The first version with stamps is the only one that does not know the request.
    pub fn of_earlier_version() -> Self {
        Self {
            levels: StampLevels {
                active: Level::STAMPS,
                supported: Level::STAMPS,
            },
            nodes: BTreeMap::new(),
            offline: Vec::new(),
            silent: Vec::new(),
            voters: BTreeSet::new(),
            unavailable_shards: 0,
            is_paused: false,
            used_destinations: BTreeMap::new(),
            links: BTreeMap::new(),
            implicit_tenant: TenantId::DEFAULT,
            peer_roots: TenantsByRoot::new(),
            former_roots: TenantsByRoot::new(),
            recorded_tenants: BTreeSet::new(),
            foreign_roots: BTreeSet::new(),
            renamed_fleet_roots: BTreeSet::new(),
            application_tokens: 0,
            common_edges: BTreeSet::new(),
        }
    }

    /// The device CAs that `nodes` of this stamp trust for the tenant, except those of the asking stamp.
    pub fn device_roots<'a>(&self, tenant: TenantId, nodes: impl IntoIterator<Item = &'a NodeFacts>) -> DeviceRoots {
        let configured = nodes.into_iter().flat_map(|it| &it.configuration.device_roots);
        let mut roots = configured_roots(tenant, self.implicit_tenant, &self.foreign_roots, configured);
        add_roots_of(tenant, &self.former_roots, &mut roots);
        roots
    }

    /// The CAs that this stamp has configured or recorded for a renamed fleet.
    pub fn roots_of_renamed_fleets(&self) -> BTreeSet<String> {
        let renamed = self.nodes.values().filter(|_| self.implicit_tenant.is_renamed());
        let configured = renamed.flat_map(|it| &it.configuration.device_roots);
        configured.chain(&self.renamed_fleet_roots).cloned().collect()
    }
}

impl StampService {
    pub(crate) fn node_facts(&self, peer: &str) -> NodeFacts {
        let stamps = self.stamps();
        let offered = |tenant| (tenant, (self.settings.destinations)(&self.tenant_name(tenant)));
        // The check has its own findings for these.
        let omitted = [
            UnhealthyReason::Replication,
            UnhealthyReason::DiskLow,
            UnhealthyReason::DiskFull,
        ];
        let mut issues = self.cluster.health().current();
        issues.retain(|issue| omitted.iter().all(|reason| reason.name() != issue.reason));
        let tenants = self.cluster.tenants().borrow().clone();
        let fleets = tenants.all().filter(|it| it.id.original() == TenantId::DEFAULT);
        NodeFacts {
            common_destinations: repeated(fleets.flat_map(|it| (self.settings.destinations)(&it.name))),
            configuration: (self.settings.configuration)(),
            root_keys: self.settings.root_keys.ids(),
            destinations: stamps.shared_with(peer).map(|(id, _)| offered(id)).collect(),
            is_disk_low: self.cluster.is_disk_low(),
            is_ready: self.cluster.unready().is_empty(),
            health_issues: issues.into_iter().map(|issue| issue.says).collect(),
        }
    }

    /// Takes at most a second.
    pub(crate) async fn stamp_facts(&self, peer: &str) -> StampFacts {
        let (catalog, own) = (self.cluster.catalog(), self.cluster.gateway().node);
        let others = catalog.members().map(|(node, _)| node).filter(|node| *node != own);
        let (online, offline): (Vec<_>, Vec<_>) = others.partition(|node| self.cluster.is_node_online(*node));
        let call = &NodeCall::Facts(peer.to_owned());
        let answers = online.into_iter().map(|node| async move {
            let response = self.send_to_node(node, call, NODE_DEADLINE).await;
            (node, response.and_then(|bytes| decode::<NodeFacts>(&bytes)))
        });
        let (answers, survey) = futures::join!(futures::future::join_all(answers), self.survey());
        let (mut nodes, mut silent) = (BTreeMap::from([(own, self.node_facts(peer))]), Vec::new());
        for (node, answer) in answers {
            match answer {
                Ok(facts) => drop(nodes.insert(node, facts)),
                Err(_) => silent.push(node),
            }
        }
        let (stamps, snapshot) = (self.stamps(), self.cluster.catalog_snapshot());
        let used = |tenant| Some((tenant, self.offer(&snapshot, tenant).ok()?.destinations));
        let is_up = |name| lock(&self.report).links.get(name).is_some_and(LinkReport::is_up);
        let [peer_roots, former_roots] = self.recorded_roots(peer);
        let recorded = stamps
            .shared_with(peer)
            .map(|(id, _)| id)
            .filter(|id| self.stored_record(*id).is_some());
        let (definitions, implicit_tenant) = (self.definitions(), snapshot.tenants.implicit());
        let edges = definitions.all(DefinitionKind::Edge).map(|(key, _)| key);
        let edges = edges.filter(|(tenant, ..)| tenant.original() == TenantId::DEFAULT);
        let (access, now) = (self.cluster.access().borrow().clone(), self.cluster.clock().now());
        let is_application = |token: &ApiToken| {
            token.tenant.is_none()
                && token.subject().is_none()
                && token.expires > now
                && !matches!(&*token.role, "owner" | "operator")
        };
        let recorded_roots = RecordedRoots::read(&definitions);
        StampFacts {
            implicit_tenant,
            recorded_tenants: recorded.collect(),
            foreign_roots: recorded_roots.foreign(implicit_tenant),
            renamed_fleet_roots: recorded_roots.of_renamed_fleets,
            application_tokens: access.tokens.iter().filter(|(_, token)| is_application(token)).count() as u64,
            common_edges: repeated(edges.map(|(.., name)| name.clone())),
            peer_roots,
            former_roots,
            levels: StampLevels {
                active: self.cluster.level(),
                supported: catalog.common_level(),
            },
            nodes,
            offline,
            silent,
            voters: catalog.shards.iter().map(|it| it.voters.clone()).collect(),
            unavailable_shards: survey.of(TenantId::DEFAULT).iter().filter(|it| it.is_none()).count() as u16,
            is_paused: definitions.restore().is_paused(),
            used_destinations: stamps.shared_with(peer).filter_map(|(id, _)| used(id)).collect(),
            links: stamps.peers.keys().map(|name| (name.clone(), is_up(name))).collect(),
        }
    }
}

fn repeated(names: impl Iterator<Item = String>) -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    names.filter(|name| !seen.insert(name.clone())).collect()
}
