//! Selects the rules and table rows that an edge needs for its devices, so that it learns nothing about other sites.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::context::{EvalContext, EvalSubject};
use super::{RuleEvalCache, TenantRules};
use crate::device::DeviceState;
use crate::expr::{ExprSubject, ExprValue, FieldPath, NameRoot, NotLoaded};
use crate::id::DeviceId;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EdgeRuleScope {
    pub rules: BTreeSet<String>,
    /// The keys that the devices look up in each table, as JSON. `None` if they can change while the edge is offline.
    pub tables: BTreeMap<String, Option<BTreeSet<String>>>,
}

impl EdgeRuleScope {
    /// Adds the rules that apply to the device, or may apply after a change that happens on the edge.
    pub fn add_device(&mut self, id: &DeviceId, state: &DeviceState, rules: &TenantRules) {
        let mut cache = RuleEvalCache::default();
        for rule in rules.all.iter().filter(|rule| rule.runs_at_edge) {
            let Some(device) = cache.get_or_refresh(id, state, rules) else {
                return;
            };
            let context = UpstreamFields(EvalContext {
                subject: EvalSubject::Device(device),
                input: None,
                sums: &[],
                tables: &rules.tables,
            });
            if rule
                .device_filter
                .as_ref()
                .is_some_and(|filter| filter.matches(&context) == Ok(false))
            {
                continue;
            }
            self.rules.insert(rule.name.clone());
            for name in rule.table_names() {
                let key = rules
                    .tables
                    .get(&name)
                    .and_then(|table| context.value(table.key.as_ref()?).ok());
                self.add_keys(name, key.map(|key| BTreeSet::from([key.to_json()])));
            }
        }
    }

    pub fn merge(&mut self, other: Self) {
        self.rules.extend(other.rules);
        other
            .tables
            .into_iter()
            .for_each(|(name, keys)| self.add_keys(name, keys));
    }

    fn add_keys(&mut self, table: String, keys: Option<BTreeSet<String>>) {
        match (self.tables.entry(table).or_insert_with(|| Some(BTreeSet::new())), keys) {
            (Some(known), Some(keys)) => known.extend(keys),
            (known, _) => *known = None,
        }
    }
}

/// Only the fields of a device that operators set.
struct UpstreamFields<'a>(EvalContext<'a>);

impl ExprSubject for UpstreamFields<'_> {
    fn value(&self, name: &FieldPath) -> Result<ExprValue<'_>, NotLoaded> {
        match name.root {
            NameRoot::Id | NameRoot::Gateway | NameRoot::Tags => self.0.value(name),
            NameRoot::Event if name.steps == ["device"] => self.0.value(name),
            root => Err(NotLoaded(root)),
        }
    }
}
