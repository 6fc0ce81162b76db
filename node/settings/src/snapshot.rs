//! The settings as one node sees them at one moment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actors::id::{NodeId, TenantId};
use actors::level::Level;
use actors::retention::TenantRetention;
use cluster::audit::CLUSTER;
use cluster::catalog::{Catalog, Definitions, NodeStage, UnreadableDefinition};
use cluster::Cluster;
use node_config::control::Control;
use node_config::shared::{file_values, ClusterValues, SettingValues, ValueType};
use node_config::NodeConfig;

use crate::documents::{NodeFileRecord, SettingsDocument};
use crate::stamps::StampRecord;

pub struct SettingsSnapshot {
    pub(crate) node: NodeId,
    pub(crate) config: NodeConfig,
    pub(crate) level: Level,
    pub(crate) definitions: Arc<Definitions>,
    /// The files that count. Always contains this node, with its current file instead of the published one.
    pub(crate) files: BTreeMap<NodeId, NodeFileRecord>,
    /// The values of former nodes that override the current files.
    pub(crate) inherited: BTreeMap<NodeId, SettingValues>,
    /// Members whose file is unknown.
    pub(crate) unknown: Vec<NodeId>,
    /// The names of the records that can be deleted.
    pub(crate) obsolete: Vec<String>,
    pub(crate) stamps: Vec<StampRecord>,
}

impl SettingsSnapshot {
    pub fn read(cluster: &Cluster, control: &Control) -> Self {
        // The reverse of the order in which they are published, so that the node of every record is known.
        let definitions = cluster.definitions().borrow().clone();
        let level = cluster.level();
        let tenants = cluster.tenants().borrow().clone();
        Self {
            stamps: StampRecord::read_all(&definitions, &tenants),
            ..Self::new(
                cluster.gateway().node,
                control.current(),
                level,
                definitions,
                &cluster.catalog(),
            )
        }
    }

    pub(crate) fn new(
        node: NodeId,
        config: NodeConfig,
        level: Level,
        definitions: Arc<Definitions>,
        catalog: &Catalog,
    ) -> Self {
        let uuid = |id: NodeId| catalog.nodes.get(&id).map(|it| format!("{:032x}", it.uuid));
        let (mut files, mut obsolete) = (BTreeMap::new(), Vec::new());
        let mut former = BTreeMap::new();
        for stored in definitions.list::<NodeFileRecord>(CLUSTER) {
            match stored.name.parse().ok().zip(stored.read().ok()) {
                Some((id, record)) if uuid(id).as_ref() == Some(&record.uuid) => drop(files.insert(id, record)),
                Some((id, record)) => {
                    former.insert(id, NodeFileRecord::after_restore(record));
                    if catalog.nodes.get(&id).is_none_or(|it| it.stage == NodeStage::Removed) {
                        obsolete.push(stored.name);
                    }
                }
                None => {}
            }
        }
        let in_stage = |stages: &[NodeStage]| -> Vec<NodeId> {
            let nodes = catalog.nodes.iter().filter(|(_, it)| stages.contains(&it.stage));
            nodes.map(|(id, _)| *id).collect()
        };
        // A removed node counts in full until a node that may be its replacement has published its file.
        if in_stage(&[NodeStage::Joining, NodeStage::Member])
            .iter()
            .all(|id| files.contains_key(id))
        {
            for id in in_stage(&[NodeStage::Removed]) {
                if let Some(record) = files.remove(&id) {
                    former.insert(id, NodeFileRecord::after_removal(record));
                    obsolete.push(id.to_string());
                }
            }
        }
        let own = files.entry(node).or_default();
        (own.uuid, own.values) = (uuid(node).unwrap_or_default(), file_values(&config));
        let mut unknown = in_stage(&[NodeStage::Member, NodeStage::Leaving]);
        unknown.retain(|id| level >= Level::SETTINGS && !files.contains_key(id));
        let mut snapshot = Self {
            node,
            config,
            level,
            definitions,
            files,
            inherited: BTreeMap::new(),
            unknown,
            obsolete,
            stamps: Vec::new(),
        };
        snapshot.inherit(former);
        snapshot
    }

    /// `owner` is a tenant or [`CLUSTER`], here and in all other methods.
    pub(crate) fn document(&self, owner: TenantId) -> Result<SettingsDocument, UnreadableDefinition> {
        let stored = self.definitions.find(owner, SettingsDocument::name(owner));
        stored.map_or_else(|| Ok(SettingsDocument::default()), |stored| stored.read())
    }

    pub(crate) fn cluster_values(&self) -> ClusterValues {
        let peers = self.files.iter().filter(|(id, _)| **id != self.node);
        let no_access = || [("oidc.roles".to_owned(), "[]".to_owned())].into();
        ClusterValues {
            set: self.document(CLUSTER).map_or_else(|_| no_access(), |it| it.values),
            peers: peers.map(|(id, file)| (*id, file.values.clone())).collect(),
            inherited: self.inherited.clone(),
        }
    }

    /// The values for `owner` if its document had the keys `set`.
    pub(crate) fn values_with(&self, owner: TenantId, set: &SettingValues) -> ClusterValues {
        let mut values = self.cluster_values();
        if owner == CLUSTER {
            values.set.clear();
        } else {
            let longer = self.longer_on_stamps(owner, &self.resolve(&values));
            values.set.extend(longer);
        }
        values.set.extend(set.clone());
        values
    }

    pub(crate) fn resolve(&self, values: &ClusterValues) -> SettingValues {
        values.resolve(&self.files[&self.node].values)
    }

    pub(crate) fn suspends_retention(&self) -> bool {
        !self.unknown.is_empty() || self.definitions.restore().is_paused() || self.document(CLUSTER).is_err()
    }

    /// An unreadable limit keeps everything.
    pub(crate) fn tenant_retention(&self) -> BTreeMap<TenantId, TenantRetention> {
        let of_cluster = self.resolve(&self.cluster_values());
        let with_values = self.definitions.list_all::<SettingsDocument>().map(|it| it.tenant);
        let mut tenants: BTreeSet<_> = with_values
            .chain(self.stamps.iter().map(|it| it.stored.tenant))
            .collect();
        tenants.remove(&CLUSTER);
        let entries = tenants.into_iter().map(|tenant| {
            let document = self.document(tenant).inspect_err(UnreadableDefinition::log).ok();
            let longer = self.longer_on_stamps(tenant, &of_cluster);
            let limit = |key: &str, value_type: ValueType| match &document {
                Some(document) => {
                    let value = document.values.get(key).or(longer.get(key))?;
                    Some(value_type.magnitude(value).unwrap_or(u64::MAX))
                }
                None => Some(u64::MAX),
            };
            let retention = TenantRetention {
                telemetry_age: limit("retention.telemetry_age", ValueType::Duration).map(Duration::from_millis),
                telemetry_count: limit("retention.telemetry_count", ValueType::Count),
            };
            (tenant, retention)
        });
        entries.filter(|(_, it)| *it != TenantRetention::default()).collect()
    }
}
