//! Describes the settings, their history and their health issues for the API.

use std::collections::BTreeMap;

use actors::id::{NodeId, TenantId};
use cluster::audit::CLUSTER;
use cluster::catalog::UnreadableDefinition;
use node_api::health::HealthIssue;
use node_api::settings::{
    NodeSettingView, SettingList, SettingScope, SettingSource, SettingsHistory, SharedSettingView,
};
use node_config::keys::{self, DisagreementRule, KeyDeclaration, KeyScope};
use node_config::shared::{SettingValues, ValueType};

use crate::documents::NodeFileRecord;
use crate::SettingsSnapshot;

impl SettingsSnapshot {
    /// The caller adds the name of the tenant.
    pub fn list(&self, owner: TenantId) -> Result<SettingList, UnreadableDefinition> {
        let document = self.document(owner)?;
        let values = self.values_with(owner, &document.values);
        let (resolved, of_cluster) = (self.resolve(&values), self.cluster_values());
        let longer = self.longer_on_stamps(owner, &self.resolve(&of_cluster));
        let view = |key: &KeyDeclaration| {
            let is_set = of_cluster.set.contains_key(key.name);
            let source = if owner != CLUSTER && document.values.contains_key(key.name) {
                SettingSource::Tenant
            } else if is_set {
                SettingSource::Cluster
            } else if self.files.values().any(|file| file.values.contains_key(key.name)) || self.is_inherited(key) {
                SettingSource::Files
            } else {
                SettingSource::Default
            };
            let node = |(id, file): (&NodeId, &NodeFileRecord)| NodeSettingView {
                node: *id,
                file_value: file.values.get(key.name).cloned(),
                differs: has_say(key, file, is_set) && key.value_in(&file.values) != key.value_in(&resolved),
                needs_restart: file.needs_restart.iter().any(|name| name == key.name),
            };
            let is_extended = source != SettingSource::Tenant && longer.contains_key(key.name);
            let stamp = self.stamp_limit(Some(owner), key.name).filter(|_| is_extended);
            SharedSettingView {
                key: key.name.to_owned(),
                scope: if key.scope == KeyScope::Tenant {
                    SettingScope::Tenant
                } else {
                    SettingScope::Cluster
                },
                value: key.value_in(&resolved),
                default: key.default_value(),
                source,
                stamp: stamp.map(|(_, name)| name.to_owned()),
                reloadable: key.is_reloadable(),
                nodes: self.files.iter().filter(|_| owner == CLUSTER).map(node).collect(),
            }
        };
        let keys = keys::SHARED
            .iter()
            .filter(|key| owner == CLUSTER || key.scope == KeyScope::Tenant);
        Ok(SettingList {
            tenant: None,
            version: document.version,
            items: keys.map(view).collect(),
        })
    }

    pub fn history(&self, owner: TenantId, key: Option<&str>) -> Result<SettingsHistory, UnreadableDefinition> {
        let mut items = self.document(owner)?.history;
        items.retain_mut(|revision| {
            revision
                .changes
                .retain(|change| key.is_none_or(|key| change.key == key));
            !revision.changes.is_empty()
        });
        Ok(SettingsHistory { items })
    }

    /// A node that `is_publishing` its file is not reported as missing.
    pub fn health_issues(&self, is_publishing: impl Fn(NodeId) -> bool) -> Vec<HealthIssue> {
        let mut issues = self.conflicts();
        let absent: Vec<NodeId> = self.unknown.iter().copied().filter(|id| !is_publishing(*id)).collect();
        if !absent.is_empty() {
            let what = format!(
                "no data expires, because the retention settings of {} are unknown",
                nodes(&absent)
            );
            issues.push(issue(what, "start, restart or remove each of these nodes"));
        }
        for (keys, ids) in self.group(|file| Some(file.needs_restart.join(", ")).filter(|it| !it.is_empty())) {
            let what = format!("the change of {keys} needs a restart of {}", nodes(&ids));
            issues.push(issue(what, "restart one node at a time"));
        }
        issues
    }

    pub(crate) fn conflicts(&self) -> Vec<HealthIssue> {
        let values = self.cluster_values();
        let resolved = self.resolve(&values);
        let compared = keys::all().filter(|key| key.rule != DisagreementRule::Ignored);
        let mut issues: Vec<_> = compared
            .filter_map(|key| match values.set.get(key.name) {
                Some(value) => self.overridden_files(key, value),
                None => self.disagreement(key, &resolved),
            })
            .collect();
        issues.extend(self.inheritance().map(|it| {
            HealthIssue {
                serious: keys::SHARED
                    .iter()
                    .any(|key| self.is_inherited(key) && denies_everyone(key, &resolved)),
                ..it
            }
        }));
        issues.extend(self.stamp_issues(None));
        let invalid = self.group(|file| file.problems.first().cloned()).into_iter();
        let invalid = invalid.map(|((key, reason), ids)| format!("{key} is invalid on {}: {reason}", nodes(&ids)));
        let unreadable = self.document(CLUSTER).err().map(|error| error.to_string());
        issues.extend(invalid.chain(unreadable).map(|what| HealthIssue {
            serious: true,
            ..issue(
                what,
                "correct it with `holdfast settings set KEY VALUE`; no data expires while a retention key is invalid",
            )
        }));
        issues
    }

    fn is_inherited(&self, key: &KeyDeclaration) -> bool {
        self.inherited.values().any(|values| values.contains_key(key.name))
    }

    fn inheritance(&self) -> Option<HealthIssue> {
        let names: Vec<_> = keys::SHARED
            .iter()
            .filter(|key| self.is_inherited(key))
            .map(|key| key.name)
            .collect();
        let ids: Vec<NodeId> = self.inherited.keys().copied().collect();
        (!names.is_empty()).then(|| {
            issue(
                format!("the former file of {} still decides {}", nodes(&ids), names.join(", ")),
                "check each key with `holdfast settings get KEY`, and keep or change it with `holdfast settings set KEY VALUE`",
            )
        })
    }

    fn overridden_files(&self, key: &KeyDeclaration, value: &str) -> Option<HealthIssue> {
        let differing = self
            .files
            .iter()
            .filter(|(_, file)| file.values.get(key.name).is_some_and(|own| own != value));
        let (ids, name) = (differing.map(|(id, _)| *id).collect::<Vec<_>>(), key.name);
        (!ids.is_empty()).then(|| {
            issue(
                format!(
                    "{name} is set for the cluster; the file or variable of {} differs and is ignored",
                    nodes(&ids)
                ),
                &format!("remove the key there and run `holdfast cluster reload`; see `holdfast settings get {name}`"),
            )
        })
    }

    fn disagreement(&self, key: &KeyDeclaration, resolved: &SettingValues) -> Option<HealthIssue> {
        let groups = self.group(|file| has_say(key, file, false).then(|| key.value_in(&file.values)));
        if groups.len() < 2 {
            return None;
        }
        // Reading the status needs fewer permissions than reading the roles.
        let shows_values = key.scope != KeyScope::Node && key.value_type != ValueType::Roles;
        let parts = groups.iter().enumerate().map(|(index, (value, ids))| {
            let value = match value {
                None => "not set",
                Some(value) if shows_values => value,
                Some(_) if index == 0 => "one value",
                Some(_) => "another value",
            };
            format!("{value} on {}", nodes(ids))
        });
        let outcome = match key.rule {
            DisagreementRule::Longest => format!("the longest retention applies ({})", key.value_in(resolved)?),
            DisagreementRule::Narrowest if denies_everyone(key, resolved) => {
                "the narrowest access applies, so every sign-in is refused".to_owned()
            }
            DisagreementRule::Narrowest => "the narrowest access applies".to_owned(),
            DisagreementRule::Own | DisagreementRule::Ignored => "each node uses its own".to_owned(),
        };
        let (name, parts) = (key.name, parts.collect::<Vec<_>>().join("; "));
        let action = if key.is_reloadable() {
            "run `holdfast cluster reload`"
        } else {
            "restart those nodes"
        };
        let mut advice = format!("make the files equal and {action}");
        if key.scope != KeyScope::Node {
            advice += &format!(", or run `holdfast settings set {name} VALUE`");
        }
        Some(HealthIssue {
            serious: denies_everyone(key, resolved),
            ..issue(format!("{name} differs between nodes: {parts}; {outcome}"), &advice)
        })
    }

    fn group<T: Ord>(&self, by: impl Fn(&NodeFileRecord) -> Option<T>) -> BTreeMap<T, Vec<NodeId>> {
        let mut groups = BTreeMap::<T, Vec<NodeId>>::new();
        for (id, value) in self.files.iter().filter_map(|(id, file)| Some((*id, by(file)?))) {
            groups.entry(value).or_default().push(id);
        }
        groups
    }
}

/// A file that omits a key asks for the default, unless the key is set for the cluster.
fn has_say(key: &KeyDeclaration, file: &NodeFileRecord, is_set: bool) -> bool {
    if is_set {
        file.values.contains_key(key.name)
    } else {
        key.concerns(&file.values)
    }
}

fn denies_everyone(key: &KeyDeclaration, resolved: &SettingValues) -> bool {
    key.value_type == ValueType::Roles && resolved.get(key.name).is_some_and(|roles| roles == "[]")
}

fn nodes(ids: &[NodeId]) -> String {
    ids.iter().map(|id| format!("node {id}")).collect::<Vec<_>>().join(", ")
}

pub(crate) fn issue(what: String, advice: &str) -> HealthIssue {
    HealthIssue {
        what,
        advice: advice.to_owned(),
        ..HealthIssue::default()
    }
}
