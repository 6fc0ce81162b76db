//! Parses the catalog's rules and lookup tables into the rule set that the policy installer publishes.

use std::collections::BTreeMap;
use std::sync::Arc;

use actors::edge::EdgeOptions;
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::rules::{LookupTable, Rule, RuleSet};

use crate::catalog::{DefinitionKey, DefinitionKind, DefinitionType, Definitions, StoredDefinition};
use crate::slo::{BurnLevel, Objective};

const LARGE_TABLE_BYTES: usize = 64 << 10;

pub(super) type ParsedDefinitions<T> = BTreeMap<DefinitionKey, (u64, Option<Arc<T>>)>;

/// Cache of parsed definitions, so that each revision is parsed once.
#[derive(Clone, Default)]
pub struct DefinitionCache {
    rules: ParsedDefinitions<Rule>,
    tables: ParsedDefinitions<LookupTable>,
    slo_alarms: ParsedDefinitions<Vec<Arc<Rule>>>,
    edges: ParsedDefinitions<EdgeOptions>,
    schemas: super::schema_cache::SchemaCache,
}

impl DefinitionCache {
    /// Whether [`Self::read`] would block its thread for more than a few milliseconds.
    pub fn is_slow_to_read(&self, all: &Definitions) -> bool {
        let mut tables = all.all(DefinitionKind::Table);
        self.schemas.lacks_decoder(all)
            || tables.any(|(at, table)| {
                let known = self.tables.get(at).map(|(revision, _)| *revision);
                table.text.len() > LARGE_TABLE_BYTES && known != Some(table.revision)
            })
    }

    /// Does the slow part of [`Self::read`].
    pub fn prepare(&mut self, all: &Definitions) {
        refresh(&mut self.tables, all);
        self.schemas.read(all);
    }

    /// An edge with unreadable options keeps its devices, and gets the default options, which permit the least.
    pub fn edges(&mut self, all: &Definitions) -> impl Iterator<Item = (DeviceKey, EdgeOptions)> + '_ {
        refresh(&mut self.edges, all);
        self.edges.iter().filter_map(|((tenant, _, name), (_, options))| {
            let edge = DeviceKey::new(*tenant, DeviceId::parse(name).ok()?);
            Some((edge, options.as_deref().copied().unwrap_or_default()))
        })
    }

    /// Builds the rule set. Skips definitions that cannot be parsed, which another version may have written.
    pub fn read(&mut self, all: &Definitions) -> RuleSet {
        refresh_with(
            &mut self.rules,
            all,
            |stored: &StoredDefinition<Option<Rule>>, previous| {
                let rule = stored.read_or_skip()??;
                Some(match previous {
                    Some(previous) => rule.replacing(previous, stored.record.changed),
                    None => rule,
                })
            },
        );
        refresh(&mut self.tables, all);
        refresh_with(&mut self.slo_alarms, all, |stored, _| alarm_rules(stored));
        let slo_alarms = self
            .slo_alarms
            .iter()
            .flat_map(|(at, (_, rules))| rules.as_deref().into_iter().flatten().map(|rule| (at.0, rule.clone())));
        let schemas = self.schemas.read(all);
        // `all.version` is unsuitable here, because it also changes with unrelated definitions.
        let revisions = self.rules.values().map(|known| known.0);
        let revisions = revisions.chain(self.tables.values().map(|known| known.0));
        let revisions = revisions
            .chain(all.restore_revision())
            .chain(self.slo_alarms.values().map(|known| known.0))
            .chain(self.schemas.model_revisions());
        let version = revisions.fold(self.rules.len() as u64, |all, one| {
            xxhash_rust::xxh3::xxh3_64_with_seed(&one.to_be_bytes(), all)
        });
        let rules = self
            .rules
            .iter()
            .filter_map(|(at, (_, rule))| Some((at.0, rule.clone()?)));
        let mut tables: BTreeMap<TenantId, BTreeMap<String, Arc<LookupTable>>> = BTreeMap::new();
        for (at, (_, table)) in &self.tables {
            let of_tenant = tables.entry(at.0).or_default();
            of_tenant.extend(table.clone().map(|table| (at.2.clone(), table)));
        }
        let mut rule_set = RuleSet::with_tables(version, rules, tables)
            .with_schemas(schemas)
            .with_slo_alarms(slo_alarms)
            .with_restore(all.restore());
        rule_set.definitions_version = all.version;
        rule_set
    }
}

fn alarm_rules(stored: &StoredDefinition<Objective>) -> Option<Vec<Arc<Rule>>> {
    let objective = stored.read_or_skip()?;
    let compile = |level: BurnLevel| {
        let name = level.rule_name(&stored.name);
        let rule = Rule::compile(&name, stored.record.revision, &objective.alarm_rule(level));
        rule.inspect_err(|reason| stored.unreadable(reason).log())
            .ok()?
            .map(Arc::new)
    };
    BurnLevel::ALL.into_iter().map(compile).collect()
}

/// Parses the definitions that have changed, and drops the deleted ones.
pub(super) fn refresh<T: DefinitionType>(cache: &mut ParsedDefinitions<T>, all: &Definitions) {
    refresh_with::<T, T>(cache, all, |stored, _| stored.read_or_skip());
}

/// `build` also receives the value of the previous revision.
fn refresh_with<T: DefinitionType, V>(
    cache: &mut ParsedDefinitions<V>,
    all: &Definitions,
    build: impl Fn(&StoredDefinition<T>, Option<&V>) -> Option<V>,
) {
    cache.retain(|at, _| all.get(at).is_some());
    for (at, record) in all.all(T::KIND) {
        let known = cache.get(at);
        if known.is_none_or(|(revision, _)| *revision != record.revision) {
            let previous = known.and_then(|(_, previous)| previous.as_deref());
            let value = build(&StoredDefinition::new(at.0, &at.2, record.clone()), previous);
            cache.insert(at.clone(), (record.revision, value.map(Arc::new)));
        }
    }
}
