//! The rules of all tenants, as known to the deciding node. They are passed to decisions, never to `apply`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use super::telemetry_input::{InputOrigin, TelemetryInput};
use super::{DeviceRuleState, LookupTable, Rule, RuleState};
use crate::device::Event;
use crate::expr::TwinProjection;
use crate::id::DeviceKey;
use crate::id::TenantId;
use crate::payload::TenantSchemas;
use crate::restore::RestoreState;
use crate::time::Timestamp;

/// Lookup tables by name, each with its key field and columns.
pub type Tables = BTreeMap<String, Arc<LookupTable>>;

#[derive(Clone, Debug, Default)]
pub struct RuleSet {
    /// Distinguishes rule sets; equality compares only this.
    pub version: u64,
    /// Version of the definitions that this set was built from.
    pub definitions_version: u64,
    /// The node's catalog is not confirmed, so it may lack the newest rules.
    pub is_behind: bool,
    /// Disabled tenants. Their rules are not evaluated, and their alarms do not change.
    pub disabled: BTreeSet<TenantId>,
    tenants: BTreeMap<TenantId, Arc<TenantRules>>,
    tenant_names: BTreeMap<TenantId, String>,
    restore: RestoreState,
}

/// The rules of one tenant, sorted by name.
#[derive(Debug, Default)]
pub struct TenantRules {
    pub version: u64,
    pub all: Vec<Arc<Rule>>,
    /// The rules that hold the alarms of SLOs. No device evaluates them.
    pub slo_alarms: Vec<Arc<Rule>>,
    /// Whether the tenant has nothing but `slo_alarms`.
    pub(crate) has_only_slos: bool,
    pub tables: Tables,
    pub schemas: TenantSchemas,
    /// The label of metrics. Without it, nothing is counted.
    pub(super) tenant_name: Option<String>,
    /// When the tenant was last updated, which may have re-enabled it.
    pub tenant_changed: Timestamp,
    pub restore: RestoreState,
    /// The twin members that the rules read.
    pub(super) members: TwinProjection,
    /// The members of a message body that the rules read; `None` means the entire body.
    pub(super) body: Option<Vec<String>>,
    /// The paths below `body` that the rules read.
    pub(super) field_paths: BTreeSet<Vec<String>>,
}

impl RuleSet {
    /// Builds a rule set without tables. Callers omit rules that they cannot parse, which another version wrote.
    pub fn new(version: u64, rules: impl IntoIterator<Item = (TenantId, Arc<Rule>)>) -> Self {
        Self::with_tables(version, rules, BTreeMap::new())
    }

    pub fn with_tables(
        version: u64,
        rules: impl IntoIterator<Item = (TenantId, Arc<Rule>)>,
        mut tables: BTreeMap<TenantId, Tables>,
    ) -> Self {
        let mut by_tenant: BTreeMap<TenantId, Vec<Arc<Rule>>> = BTreeMap::new();
        for (tenant, rule) in rules {
            by_tenant.entry(tenant).or_default().push(rule);
        }
        let tenants = by_tenant.into_iter().map(|(tenant, all)| {
            let tables = tables.remove(&tenant).unwrap_or_default();
            (tenant, Arc::new(TenantRules::new(version, all, tables)))
        });
        Self {
            version,
            definitions_version: 0,
            is_behind: false,
            disabled: BTreeSet::new(),
            tenants: tenants.collect(),
            tenant_names: BTreeMap::new(),
            restore: RestoreState::default(),
        }
    }

    /// Adds models and decoders to a rule set that is not shared yet.
    #[must_use]
    pub fn with_schemas(mut self, schemas: BTreeMap<TenantId, TenantSchemas>) -> Self {
        for (tenant, schemas) in schemas {
            let rules = self
                .tenants
                .entry(tenant)
                .or_insert_with(|| Arc::new(TenantRules::new(self.version, Vec::new(), Tables::new())));
            Arc::get_mut(rules).expect("the rule set is not shared yet").schemas = schemas;
        }
        self
    }

    /// Adds the alarm rules of SLOs to a rule set that is not shared yet. Call it after [`Self::with_schemas`].
    #[must_use]
    pub fn with_slo_alarms(mut self, alarms: impl Iterator<Item = (TenantId, Arc<Rule>)>) -> Self {
        for (tenant, rule) in alarms {
            let empty = || {
                Arc::new(TenantRules {
                    has_only_slos: true,
                    ..TenantRules::new(self.version, Vec::new(), Tables::new())
                })
            };
            let rules = self.tenants.entry(tenant).or_insert_with(empty);
            Arc::get_mut(rules)
                .expect("the rule set is not shared yet")
                .slo_alarms
                .push(rule);
        }
        self
    }

    pub fn schemas(&self, tenant: TenantId) -> &TenantSchemas {
        self.for_tenant(tenant)
            .map_or(TenantSchemas::none(), |rules| &rules.schemas)
    }

    /// Sets the tenant's label in metrics, in a rule set that is not shared yet.
    pub fn set_tenant_name(&mut self, tenant: TenantId, name: &str) {
        self.tenant_names.insert(tenant, name.to_owned());
        if let Some(rules) = self.tenants.get_mut(&tenant).and_then(Arc::get_mut) {
            rules.tenant_name = Some(name.to_owned());
        }
    }

    /// Counts the undecodable messages of a tenant without definitions. For other tenants, the evaluator does.
    pub fn count_undecodable(&self, key: &DeviceKey, events: &[Event], at: Timestamp) {
        for event in events {
            match event {
                Event::TelemetryRecorded(recorded)
                    if recorded.telemetry.content_type.is_some()
                        || crate::payload::is_through_profile(&recorded.telemetry) =>
                {
                    let origin = InputOrigin {
                        device: &key.device,
                        model: None,
                        at,
                    };
                    TelemetryInput::new(recorded, TenantRules::none(), origin)
                        .count_problems(|| self.tenant_names.get(&key.tenant).map_or("", String::as_str));
                }
                _ => {}
            }
        }
    }

    /// Sets the restore state of a rule set that was just built and is not shared yet.
    #[must_use]
    pub fn with_restore(mut self, restore: RestoreState) -> Self {
        self.restore = restore;
        for rules in self.tenants.values_mut() {
            Arc::get_mut(rules).expect("the rule set is not shared yet").restore = restore;
        }
        self
    }

    pub fn restore(&self) -> RestoreState {
        self.restore
    }

    pub fn for_tenant(&self, tenant: TenantId) -> Option<&Arc<TenantRules>> {
        self.tenants.get(&tenant)
    }

    /// Whether a device has state for a rule that may be missing or different only because this rule set is out of date.
    pub fn may_be_missing_rule(&self, tenant: TenantId, tracks: Option<&DeviceRuleState>) -> bool {
        let is_unknown = |track: &RuleState| {
            self.for_tenant(tenant)
                .and_then(|rules| rules.get(&track.rule))
                .is_none_or(|rule| {
                    track
                        .detectors
                        .as_ref()
                        .is_some_and(|known| Some(known.settings) != rule.detection)
                })
        };
        self.is_behind && tracks.is_some_and(|tracks| tracks.all.iter().any(is_unknown))
    }

    pub fn tenants(&self) -> impl Iterator<Item = (TenantId, &Arc<TenantRules>)> {
        self.tenants.iter().map(|(tenant, rules)| (*tenant, rules))
    }

    /// Sets [`TenantRules::tenant_changed`] in a rule set that is not shared yet.
    pub fn set_tenant_changed(&mut self, tenant: TenantId, at: Timestamp) {
        if let Some(rules) = self.tenants.get_mut(&tenant).and_then(Arc::get_mut) {
            rules.tenant_changed = at;
        }
    }

    pub fn enabled_tenants(&self) -> impl Iterator<Item = (TenantId, &Arc<TenantRules>)> {
        self.tenants().filter(|(tenant, _)| !self.disabled.contains(tenant))
    }
}

impl PartialEq for RuleSet {
    fn eq(&self, other: &Self) -> bool {
        self.version == other.version
    }
}

impl Eq for RuleSet {}

impl TenantRules {
    /// The rules of a tenant that has none.
    pub fn none() -> &'static Self {
        static NONE: LazyLock<TenantRules> = LazyLock::new(|| TenantRules::new(0, Vec::new(), Tables::new()));
        &NONE
    }

    pub fn new(version: u64, all: Vec<Arc<Rule>>, tables: Tables) -> Self {
        let mut names: Vec<_> = all.iter().flat_map(|rule| rule.names()).collect();
        // Table rows are looked up by twin values, so those members must be read too.
        names.extend(tables.values().filter_map(|table| table.key.clone()));
        let body = Rule::body_members(&names);
        Self {
            version,
            tenant_changed: Timestamp(0),
            schemas: TenantSchemas::default(),
            tenant_name: None,
            slo_alarms: Vec::new(),
            has_only_slos: false,
            members: TwinProjection::from_names(None, &names),
            field_paths: all.iter().flat_map(|rule| rule.field_paths.clone()).collect(),
            all,
            tables,
            restore: RestoreState::default(),
            body,
        }
    }

    pub fn get(&self, name: &str) -> Option<&Arc<Rule>> {
        self.alarm_sources().find(|rule| rule.name == name)
    }

    /// The rules and the alarm rules of SLOs.
    pub fn alarm_sources(&self) -> impl Iterator<Item = &Arc<Rule>> {
        self.all.iter().chain(&self.slo_alarms)
    }
}
