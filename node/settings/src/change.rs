//! Validates a change of settings and prepares the document that replaces the stored one.

use std::collections::BTreeMap;

use actors::id::TenantId;
use actors::level::Level;
use actors::time::Timestamp;
use cluster::audit::CLUSTER;
use cluster::catalog::{DefinitionDraft, DefinitionType as _, InvalidDefinition, UnreadableDefinition};
use cluster::requests::alarms::AwaitRules;
use cluster::requests::settings::AwaitSettings;
use cluster::Cluster;
use node_api::settings::{SettingChangeView, SettingsPatch, SettingsRevisionView};
use node_config::keys::{self, DisagreementRule, KeyDeclaration, KeyScope};
use node_config::shared::{SettingValues, ValueType};

use crate::{SettingsDocument, SettingsSnapshot};

const VALUE_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub enum SettingsRefusal {
    #[error("{0}; nothing was changed")]
    Invalid(String),
    #[error("the settings have changed since they were read, and now have version {0}; nothing was changed")]
    StaleVersion(u64),
    #[error(
        "not every node supports cluster settings yet; complete the upgrade with `holdfast cluster upgrade --finish`, \
         or change node.toml on every node"
    )]
    LevelTooLow,
    #[error(transparent)]
    Unreadable(#[from] UnreadableDefinition),
}

/// A valid change that is not stored yet.
pub struct SettingsPlan {
    pub changes: Vec<SettingChangeView>,
    /// The version before the change.
    pub version: u64,
    /// The revision that the stored definition must still have; 0 if there is none.
    pub revision: u64,
    /// A tenant would keep more than the cluster's retention, on disks that all tenants share.
    pub exceeds_cluster: bool,
    pub(crate) owner: TenantId,
    document: SettingsDocument,
}

impl SettingsSnapshot {
    /// Finds a key that `owner` can set, by a name that a person typed.
    pub fn key(owner: TenantId, name: &str) -> Result<&'static KeyDeclaration, String> {
        let key = keys::find_shared(name)?;
        if owner != CLUSTER && key.scope != KeyScope::Tenant {
            return Err(format!(
                "{} belongs to the cluster, so a tenant cannot have its own value",
                key.name
            ));
        }
        Ok(key)
    }

    pub fn plan(&self, owner: TenantId, patch: &SettingsPatch) -> Result<SettingsPlan, SettingsRefusal> {
        if self.level < Level::SETTINGS {
            return Err(SettingsRefusal::LevelTooLow);
        }
        let mut document = match self.document(owner) {
            Err(_) if patch.prune && patch.confirm => SettingsDocument::default(),
            document => document?,
        };
        if patch.if_version.is_some_and(|version| version != document.version) {
            return Err(SettingsRefusal::StaleVersion(document.version));
        }
        let previous = document.values.clone();
        patch_values(owner, patch, &mut document.values).map_err(SettingsRefusal::Invalid)?;
        let is_changed = |key: &str| previous.get(key) != document.values.get(key);
        let both = [&previous, &document.values].map(|set| self.values_with(owner, set));
        let [known, mut problems] = both.each_ref().map(|values| values.apply_to(&mut self.config.clone()));
        problems.retain(|problem| is_changed(&problem.key) || !known.contains(problem));
        if !problems.is_empty() {
            let reasons: Vec<_> = problems.iter().map(|it| format!("{}: {}", it.key, it.reason)).collect();
            return Err(SettingsRefusal::Invalid(reasons.join("; ")));
        }
        let [mut before, after] = both.map(|values| self.resolve(&values));
        if owner == CLUSTER {
            self.extend_by_former_stamps(&mut before);
        }
        let mut changed = keys::SHARED.iter().filter(|key| is_changed(key.name));
        let changes = changed.clone().map(|key| SettingChangeView {
            key: key.name.to_owned(),
            from: key.value_in(&before),
            to: key.value_in(&after),
            reset: !document.values.contains_key(key.name),
        });
        let of_cluster = self.resolve(&self.cluster_values());
        let exceeds = |key: &KeyDeclaration| {
            let size = |values: &SettingValues| key.value_type.magnitude(values.get(key.name)?);
            size(&after) > size(&of_cluster).max(size(&before))
        };
        let stored = self
            .definitions
            .get(&SettingsDocument::key(owner, SettingsDocument::name(owner)));
        Ok(SettingsPlan {
            changes: changes.collect(),
            version: document.version,
            revision: stored.map_or(0, |it| it.revision),
            exceeds_cluster: owner != CLUSTER && changed.any(exceeds),
            owner,
            document,
        })
    }
}

impl SettingsPlan {
    /// The retention keys that the change lowers, each with the magnitude of its new value.
    pub fn shortened(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.changes.iter().filter_map(|change| {
            let key = keys::find(&change.key).filter(|key| key.rule == DisagreementRule::Longest)?;
            let [from, to] = [&change.from, &change.to].map(|value| key.value_type.magnitude(value.as_ref()?));
            Some((key.name, to.filter(|to| *to < from.unwrap_or(u64::MAX))?))
        })
    }

    pub fn needs_restart(&self) -> Vec<String> {
        let changes = self
            .changes
            .iter()
            .filter(|it| it.from != it.to && !node_config::settings::is_reloadable(&it.key));
        changes.map(|change| change.key.clone()).collect()
    }

    pub fn into_draft(
        mut self,
        by: String,
        now: Timestamp,
    ) -> Result<DefinitionDraft<SettingsDocument>, InvalidDefinition> {
        self.document.version += 1;
        let revision = SettingsRevisionView {
            version: self.document.version,
            at: node_base::rfc3339::text(now),
            by,
            changes: self.changes,
        };
        self.document.history.insert(0, revision);
        Ok(DefinitionDraft::parse(SettingsDocument::name(self.owner), self.document.into_text())?.0)
    }
}

/// Waits until the reachable nodes have applied a revision. The others lose their catalog lease, and then delete
/// nothing and refuse sign-ins.
pub async fn await_nodes(cluster: &Cluster, revision: u64) {
    let catalog = cluster.catalog();
    let nodes = catalog.nodes.keys().filter(|node| cluster.is_node_online(**node));
    let calls = nodes.map(|node| cluster.rpc().node(*node, AwaitSettings(revision), AwaitRules::TIMEOUT));
    futures::future::join_all(calls).await;
}

fn patch_values(owner: TenantId, patch: &SettingsPatch, values: &mut SettingValues) -> Result<(), String> {
    if patch.prune {
        values.clear();
    }
    let mut seen = BTreeMap::new();
    for (name, text) in &patch.values {
        let key = SettingsSnapshot::key(owner, name)?;
        if text.as_ref().is_some_and(|text| text.len() > VALUE_BYTES_MAX) {
            return Err(format!("{name}: the value is longer than {VALUE_BYTES_MAX} bytes"));
        }
        if key.value_type == ValueType::Roles && text.as_ref().is_some_and(|text| !text.trim_start().starts_with('[')) {
            return Err(format!(
                r#"{name} must be a list, such as [{{ group = "sre", role = "operator" }}]"#
            ));
        }
        // The schema explains what is wrong with a value that has no canonical form.
        let value = text
            .as_ref()
            .map(|text| key.value_type.canonical(text).unwrap_or_else(|| text.clone()));
        if seen.insert(key.name, value.clone()).is_some_and(|other| other != value) {
            return Err(format!("{} is given under two names, with different values", key.name));
        }
        match value {
            Some(value) => values.insert(key.name.to_owned(), value),
            None => values.remove(key.name),
        };
    }
    Ok(())
}
