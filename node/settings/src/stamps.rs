//! Applies the longer retention of the stamps with which tenants are or were replicated, and reports differences.

use std::collections::BTreeMap;

use actors::id::TenantId;
use actors::level::Level;
use cluster::audit::CLUSTER;
use cluster::catalog::{DefinitionChange, Definitions, StoredDefinition, Tenants};
use node_api::health::HealthIssue;
use node_config::keys::{self, KeyDeclaration, KeyScope};
use node_config::shared::SettingValues;
use node_regions::StampRetention;

use crate::view::issue;
use crate::{SettingsPlan, SettingsSnapshot};

pub(crate) const AUDIT_AGE: &str = "retention.audit_age";
pub(crate) const AUDIT_RECORDS: &str = "retention.audit_records";
/// Tenants that one message names.
const NAMES_MAX: usize = 3;

/// The retention of one tenant on one other stamp.
pub(crate) struct StampRecord {
    pub stored: StoredDefinition<StampRetention>,
    pub retention: StampRetention,
    pub tenant_name: String,
    /// Whether the tenant is still replicated with that stamp.
    pub is_current: bool,
}

impl StampRecord {
    pub fn read_all(definitions: &Definitions, tenants: &Tenants) -> Vec<Self> {
        let record = |stored: StoredDefinition<StampRetention>| {
            Some(Self {
                retention: stored
                    .read()
                    .unwrap_or_else(|_| StampRetention::unknown(&stored.name, true)),
                tenant_name: tenants.get(stored.tenant)?.name.clone(),
                is_current: StampRetention::current_name(tenants.stamps(), stored.tenant).as_ref()
                    == Some(&stored.name),
                stored,
            })
        };
        definitions.list_all().filter_map(record).collect()
    }
}

impl SettingsSnapshot {
    /// What an operator should know before the tenant moves to its other stamp.
    pub fn stamp_warnings(&self, tenant: TenantId) -> Vec<String> {
        if self.level < Level::SETTINGS {
            let text = "below feature level 3, the active stamp applies its own retention; check that both are equal";
            return vec![text.to_owned()];
        }
        let issues = self.stamp_issues(Some(tenant)).into_iter();
        issues.map(|it| format!("{}; {}", it.what, it.advice)).collect()
    }

    /// Names the stamps that keep a shorter value from taking effect.
    pub fn plan_warnings(&self, plan: &SettingsPlan) -> Vec<String> {
        let mut tenants = BTreeMap::<_, Vec<&str>>::new();
        for (name, new) in plan.shortened().filter(|_| plan.owner == CLUSTER) {
            for record in &self.stamps {
                let stays =
                    |key: &KeyDeclaration| key.scope == KeyScope::Tenant || record.is_current && is_extended(key);
                let mut limits = self.limits_in(record);
                let longer = limits.find(|(key, limit)| key.name == name && stays(key) && *limit > new);
                if let Some((key, limit)) = longer {
                    let entry = (name, key.value_type.show(limit), &record.retention.stamp);
                    tenants.entry(entry).or_default().push(&record.tenant_name);
                }
            }
        }
        let warnings = tenants.into_iter().map(|((key, value, stamp), tenants)| {
            format!(
                "{key} stays {value} for {} while the value of stamp {stamp} applies",
                names(&tenants)
            )
        });
        warnings.collect()
    }

    /// The longest value of `key` on other stamps, with the name of that stamp. Ignores the tenant's own value.
    pub(crate) fn stamp_limit(&self, tenant: Option<TenantId>, key: &str) -> Option<(u64, &str)> {
        self.records_of(tenant)
            .filter_map(|it| Some((*it.retention.limits.get(key)?, it.retention.stamp.as_str())))
            .max()
    }

    /// The keys of a tenant for which another stamp has a longer value than `of_cluster`.
    pub(crate) fn longer_on_stamps(&self, tenant: TenantId, of_cluster: &SettingValues) -> SettingValues {
        let longer = |key: &KeyDeclaration| {
            let (limit, _) = self.stamp_limit(Some(tenant), key.name)?;
            (limit > magnitude(key, of_cluster)).then(|| (key.name.to_owned(), key.value_type.show(limit)))
        };
        let of_tenants = keys::SHARED.iter().filter(|key| key.scope == KeyScope::Tenant);
        of_tenants.filter_map(longer).collect()
    }

    /// Adds the longer values of former stamps that end when their key is set for the cluster.
    pub(crate) fn extend_by_former_stamps(&self, of_cluster: &mut SettingValues) {
        let former = self.stamps.iter().filter(|it| !it.is_current);
        for (key, limit) in former.flat_map(|record| self.limits_in(record)) {
            if key.scope == KeyScope::Cluster && limit > magnitude(key, of_cluster) {
                of_cluster.insert(key.name.to_owned(), key.value_type.show(limit));
            }
        }
    }

    /// Removes the records of former stamps whose values are all reached or overridden.
    pub(crate) fn stamp_cleanup(&self) -> Vec<DefinitionChange> {
        let of_cluster = self.resolve(&self.cluster_values());
        let is_needed = |record: &StampRecord| {
            let current = self.records_of(Some(record.stored.tenant)).find(|it| it.is_current);
            let current = current.map(|it| &it.retention).filter(|it| it.is_known);
            self.limits_in(record).any(|(key, limit)| {
                let kept = current.and_then(|it| it.limits.get(key.name).copied());
                limit > magnitude(key, &of_cluster).max(kept.unwrap_or(0))
            })
        };
        let obsolete = self.stamps.iter().filter(|it| !it.is_current && !is_needed(it));
        obsolete
            .map(|it| DefinitionChange::remove(it.stored.key(), Some(it.stored.record.revision), self.level))
            .collect()
    }

    pub(crate) fn stamp_issues(&self, tenant: Option<TenantId>) -> Vec<HealthIssue> {
        let of_cluster = self.resolve(&self.cluster_values());
        let mut tenants = BTreeMap::<_, Vec<&str>>::new();
        for record in self.records_of(tenant) {
            for text in self.differences(record, &of_cluster) {
                tenants.entry(text).or_default().push(&record.tenant_name);
            }
        }
        let issues = tenants.into_iter();
        issues
            .map(|((what, advice), tenants)| issue(format!("{}: {what}", names(&tenants)), &advice))
            .collect()
    }

    /// Each with its advice.
    fn differences(&self, record: &StampRecord, of_cluster: &SettingValues) -> Vec<(String, String)> {
        let stamp = &record.retention.stamp;
        if record.is_current && !record.retention.is_known {
            let outcome = if record.retention.limits.is_empty() {
                "that stamp may delete older data after a switchover or failover"
            } else if self.limits_in(record).next().is_none() {
                return Vec::new();
            } else {
                "no telemetry expires here except by the tenant's own settings or by size"
            };
            return vec![(
                format!("the retention of stamp {stamp} is unknown, so {outcome}"),
                "compare the retention settings of both stamps; run `holdfast backup resume` on that stamp if it is \
                 paused after a restore, or else finish its upgrade"
                    .to_owned(),
            )];
        }
        let describe = |(key, limit): (&KeyDeclaration, u64)| {
            let (name, own) = (key.name, magnitude(key, of_cluster));
            let [here, there] = [own, limit].map(|it| key.value_type.show(it));
            if !record.is_current {
                let option = if key.scope == KeyScope::Tenant {
                    " --tenant NAME"
                } else {
                    ""
                };
                return (limit > own).then(|| {
                    (
                        format!("the former stamp {stamp} still decides {name} ({there})"),
                        format!("keep or change it with `holdfast settings set {name} VALUE{option}`"),
                    )
                });
            }
            let outcome = if is_extended(key) {
                "the longest retention applies"
            } else {
                "each stamp uses its own, so a switchover or failover can delete data"
            };
            (limit != own).then(|| {
                (
                    format!("{name} differs between stamps: {here} here; {there} on stamp {stamp}; {outcome}"),
                    format!("run `holdfast settings set {name} VALUE` on both stamps"),
                )
            })
        };
        self.limits_in(record).filter_map(describe).collect()
    }

    /// Omits the keys that the tenant has set. A former stamp counts only for keys that it extends, until they are set.
    fn limits_in<'a>(&self, record: &'a StampRecord) -> impl Iterator<Item = (&'static KeyDeclaration, u64)> + 'a {
        let set = |owner| self.document(owner).map(|it| it.values).unwrap_or_default();
        let of_tenant = set(record.stored.tenant);
        let of_cluster = (!record.is_current).then(|| set(CLUSTER));
        let limits = record.retention.limits.iter();
        let limits = limits.filter_map(|(name, limit)| Some((keys::find(name)?, *limit)));
        limits.filter(move |(key, _)| match &of_cluster {
            Some(of_cluster) if key.scope == KeyScope::Cluster => {
                is_extended(key) && !of_cluster.contains_key(key.name)
            }
            _ => !of_tenant.contains_key(key.name),
        })
    }

    /// `None` selects all tenants.
    fn records_of(&self, tenant: Option<TenantId>) -> impl Iterator<Item = &StampRecord> {
        let all = self.stamps.iter();
        all.filter(move |it| tenant.is_none_or(|id| id == it.stored.tenant))
    }
}

/// Whether the longer value of another stamp applies. The other keys bound the disk space of this cluster.
fn is_extended(key: &KeyDeclaration) -> bool {
    key.scope == KeyScope::Tenant || [AUDIT_AGE, AUDIT_RECORDS].contains(&key.name)
}

fn magnitude(key: &KeyDeclaration, values: &SettingValues) -> u64 {
    let value = values.get(key.name).and_then(|it| key.value_type.magnitude(it));
    value.unwrap_or(u64::MAX)
}

fn names(tenants: &[&str]) -> String {
    match tenants {
        [only] => format!("tenant {only}"),
        _ if tenants.len() <= NAMES_MAX => format!("tenants {}", tenants.join(", ")),
        _ => format!(
            "tenants {} and {} more",
            tenants[..NAMES_MAX].join(", "),
            tenants.len() - NAMES_MAX
        ),
    }
}
