//! Parses the catalog's rules and lookup tables into the rule set that the policy installer publishes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use actors::id::TenantId;
use actors::rules::{LookupTable, Rule, RuleSet};

use crate::catalog::{Definition, DefinitionKey, DefinitionKind, Definitions};
use crate::slo::{BurnLevel, Objective};

const LARGE_TABLE_BYTES: usize = 64 << 10;

pub(super) type ParsedDefinitions<T> = BTreeMap<DefinitionKey, (u64, Option<Arc<T>>)>;

/// Cache of parsed definitions, so that each revision is parsed once.
#[derive(Clone, Default)]
pub struct DefinitionCache {
    rules: ParsedDefinitions<Rule>,
    tables: ParsedDefinitions<LookupTable>,
    slo_alarms: ParsedDefinitions<Vec<Arc<Rule>>>,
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
        self.read_tables(all);
        self.schemas.read(all);
    }

    fn read_tables(&mut self, all: &Definitions) {
        refresh(&mut self.tables, all, DefinitionKind::Table, |_, definition, _| {
            LookupTable::parse(&definition.text).map(Some)
        });
    }

    /// Builds the rule set. Skips definitions that cannot be parsed, which another version may have written.
    pub fn read(&mut self, all: &Definitions) -> RuleSet {
        refresh(
            &mut self.rules,
            all,
            DefinitionKind::Rule,
            |name, definition, previous| {
                let rule = Rule::compile(name, definition.revision, &definition.text)?;
                Ok(rule.map(|rule| match previous {
                    Some(previous) => rule.replacing(previous, definition.changed),
                    None => rule,
                }))
            },
        );
        self.read_tables(all);
        refresh(&mut self.slo_alarms, all, DefinitionKind::Slo, |name, definition, _| {
            let objective = Objective::from_stored(&definition.text).ok_or("the SLO is invalid")?;
            let rules = BurnLevel::ALL.map(|level| {
                Rule::compile(
                    &level.rule_name(name),
                    definition.revision,
                    &objective.alarm_rule(level),
                )
            });
            rules.into_iter().map(|rule| Ok(rule?.map(Arc::new))).collect()
        });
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

pub(super) fn refresh<T>(
    read: &mut ParsedDefinitions<T>,
    all: &Definitions,
    kind: DefinitionKind,
    parse: impl Fn(&str, &Definition, Option<&T>) -> Result<Option<T>, String>,
) {
    let known: BTreeSet<&DefinitionKey> = all.all(kind).map(|(at, _)| at).collect();
    read.retain(|at, _| known.contains(at));
    for (at, definition) in all.all(kind) {
        if read
            .get(at)
            .is_some_and(|(revision, _)| *revision == definition.revision)
        {
            continue;
        }
        let previous = read.get(at).and_then(|(_, previous)| previous.as_deref());
        let parsed = parse(&at.2, definition, previous).unwrap_or_else(|reason| {
            tracing::warn!(
                kind = kind.name(),
                name = at.2,
                reason,
                "failed to parse a definition; skipping it"
            );
            None
        });
        read.insert(at.clone(), (definition.revision, parsed.map(Arc::new)));
    }
}
