//! Selects the rules and table rows that an edge needs for its devices, so that it learns nothing about other sites.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::context::{EvalContext, EvalSubject};
use super::{Rule, RuleAction, RuleEvalCache, TenantRules};
use crate::device::{Command, DeviceState, TwinSection};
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
            let context = UpstreamFields::new(EvalSubject::Device(device), rules);
            if context.excludes(rule) {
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

impl Rule {
    /// Whether the edge of the device receives this rule for it. An edge may report effects only of such rules.
    pub(crate) fn is_sent_to_edge(&self, id: &DeviceId, state: &DeviceState, rules: &TenantRules) -> bool {
        let mut cache = RuleEvalCache::default();
        self.runs_at_edge
            && cache
                .get_or_refresh(id, state, rules)
                .is_some_and(|device| !UpstreamFields::new(EvalSubject::Device(device), rules).excludes(self))
    }

    /// The patches that its actions apply to a section of the twin.
    pub(crate) fn twin_patches(&self, section: TwinSection) -> impl Iterator<Item = &str> {
        let actions = self.then.iter().chain(&self.after).filter(|_| !self.shadow);
        let writes = actions.flat_map(|action| match action {
            RuleAction::Execute(command) => match &**command {
                Command::UpdateTwin { writes, .. } => writes.as_slice(),
                _ => &[],
            },
            RuleAction::Notify(_) => &[],
        });
        writes
            .filter(move |write| write.section == section)
            .map(|write| write.json.as_str())
    }
}

/// Only the fields of a device that cannot change on the edge.
struct UpstreamFields<'a> {
    context: EvalContext<'a>,
    rules: &'a TenantRules,
}

impl<'a> UpstreamFields<'a> {
    fn new(subject: EvalSubject<'a>, rules: &'a TenantRules) -> Self {
        Self {
            context: EvalContext {
                subject,
                input: None,
                sums: &[],
                detectors: &[],
                tables: &rules.tables,
            },
            rules,
        }
    }

    fn excludes(&self, rule: &Rule) -> bool {
        rule.device_filter
            .as_ref()
            .is_some_and(|filter| filter.matches(self) == Ok(false))
    }

    fn is_written_by_rule(&self, tag: &[String]) -> bool {
        let rules = self.rules.all.iter().filter(|rule| rule.runs_at_edge);
        let mut patches = rules
            .flat_map(|rule| rule.twin_patches(TwinSection::Tags))
            .flat_map(serde_json::from_str::<Value>);
        patches.any(|patch| {
            tag.iter()
                .try_fold(&patch, |value, step| {
                    if value.is_object() {
                        value.get(step)
                    } else {
                        Some(value)
                    }
                })
                .is_some()
        })
    }
}

impl ExprSubject for UpstreamFields<'_> {
    fn value(&self, name: &FieldPath) -> Result<ExprValue<'_>, NotLoaded> {
        match name.root {
            NameRoot::Id | NameRoot::Gateway => self.context.value(name),
            NameRoot::Tags if !self.is_written_by_rule(&name.steps) => self.context.value(name),
            NameRoot::Event if name.steps == ["device"] => self.context.value(name),
            root => Err(NotLoaded(root)),
        }
    }
}
