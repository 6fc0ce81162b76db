//! The tables that a statement can see: the tenant's, `pg_catalog` and `information_schema`.

mod comments;
mod describe;
mod engine_schema;
mod evaluator;
pub mod names;
mod static_tables;
mod system;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::catalog::{CatalogProvider, MemoryCatalogProvider, SchemaProvider, TableProvider};
use datafusion::common::Result;
use datafusion::execution::FunctionRegistry;
use datafusion::execution::SessionState;
use worker_protocol::file::rollup_table;
use worker_protocol::sql::RecordTable;

use crate::engine::QueryEngine;
use crate::node::NodeClient;
use crate::statement::ParsedStatement;
use crate::tables::{rollup_view, StateTable, TelemetryTable};
pub use comments::ColumnComment;
pub use describe::describe;
use engine_schema::SystemSchema;
pub use evaluator::try_answer;
use system::SystemCatalog;

/// `telemetry_1h` and `telemetry_1d` exist without a policy.
const DEFAULT_ROLLUPS_MS: [u64; 2] = [3_600_000, 86_400_000];

type TableMap = BTreeMap<String, Arc<dyn TableProvider>>;

/// The tenant's tables that one statement uses.
pub struct TenantTables {
    telemetry: Option<TelemetryTable>,
    state: Vec<StateTable>,
    rollup_notices: Vec<String>,
    alarm_notice: Option<String>,
}

impl TenantTables {
    pub async fn load(engine: &QueryEngine, node: &NodeClient, statement: &ParsedStatement) -> Result<Self> {
        let (mut telemetry, mut rollup_notices) = (None, Vec::new());
        if statement.reads_catalog || statement.reads_telemetry() {
            let table = telemetry.insert(TelemetryTable::load(node, &engine.cache).await?);
            // The name of a field in a rollup is final once the field has been seen.
            let reads_rollup = widths(table).any(|every_ms| statement.tables.contains(&rollup_table(every_ms)));
            if reads_rollup || table.may_miss_numbers(statement) {
                table.discover_columns().await?;
            }
            for every_ms in widths(table).collect::<BTreeSet<_>>() {
                let name = rollup_table(every_ms);
                if statement.tables.contains(&name) {
                    rollup_notices.extend(table.incomplete_policies(every_ms).await?.iter().map(|policy| {
                        format!(
                            "{name} lacks expired messages of the retention policy {policy} that another rollup has"
                        )
                    }));
                }
            }
        }
        let state = RecordTable::ALL
            .into_iter()
            .filter(|table| statement.uses(table.name()));
        let mut state: Vec<_> = state.map(|table| StateTable::new(node, table)).collect();
        // Otherwise, `tags_site` in a subquery on devices could resolve to a telemetry column of the same name.
        if statement
            .column_references()
            .iter()
            .any(|name| StateTable::is_twin_column(name))
        {
            for table in &mut state {
                table.discover_columns().await?;
            }
        }
        let reads_alarms = statement.tables.contains(RecordTable::Alarms.name()) && !statement.is_describe;
        let alarms = state
            .iter_mut()
            .find(|table| reads_alarms && table.kind == RecordTable::Alarms);
        let alarm_notice = match alarms {
            Some(table) => table.alarm_history_notice().await?,
            None => None,
        };
        Ok(Self {
            telemetry,
            state,
            rollup_notices,
            alarm_notice,
        })
    }

    /// Searches one more table for JSON fields. Returns false if none is left.
    pub async fn discover_columns(&mut self) -> Result<bool> {
        for table in &mut self.state {
            if table.discover_columns().await? {
                return Ok(true);
            }
        }
        match &mut self.telemetry {
            Some(table) => table.discover_columns().await,
            None => Ok(false),
        }
    }

    /// Empty unless the statement can show comments.
    pub async fn comments(&self, statement: &ParsedStatement) -> Result<Vec<ColumnComment>> {
        match &self.telemetry {
            Some(table) if statement.reads_catalog || statement.is_describe => table.comments().await,
            _ => Ok(Vec::new()),
        }
    }

    pub fn providers(&self, statement: &ParsedStatement) -> Result<TableMap> {
        let mut tables = TableMap::new();
        for table in &self.state {
            tables.insert(table.kind.name().into(), Arc::new(table.clone()));
        }
        if let Some(telemetry) = &self.telemetry {
            tables.insert("telemetry".into(), Arc::new(telemetry.clone()));
            for every_ms in widths(telemetry).filter(|every_ms| statement.uses(&rollup_table(*every_ms))) {
                tables.insert(rollup_table(every_ms), rollup_view(telemetry, every_ms)?);
            }
        }
        Ok(tables)
    }

    pub fn notices(&self, statement: &ParsedStatement) -> Vec<String> {
        let of_columns = self.state.iter().flat_map(|table| table.column_notices(statement));
        let of_state = of_columns.chain(self.alarm_notice.clone());
        let Some(telemetry) = self.telemetry.as_ref().filter(|_| statement.reads_telemetry()) else {
            return of_state.collect();
        };
        let mut notices = telemetry.column_notices(statement);
        if !telemetry.snapshot.has_archive {
            let notice = "archive.url is not set, so the result covers only the telemetry that the shards retain";
            notices.insert(0, notice.into());
        }
        notices.extend_from_slice(&self.rollup_notices);
        notices.extend(of_state);
        notices
    }
}

fn widths(table: &TelemetryTable) -> impl Iterator<Item = u64> + '_ {
    table.snapshot.rollups.iter().copied().chain(DEFAULT_ROLLUPS_MS)
}

/// Replaces the session's catalog. It has the system tables only if `system_settings` is given.
pub async fn register(
    state: &mut SessionState,
    database: &str,
    tables: TableMap,
    system_settings: Option<&[(String, String)]>,
    comments: &[ColumnComment],
) -> Result<()> {
    let catalog = MemoryCatalogProvider::new();
    if let Some(settings) = system_settings {
        let system = SystemCatalog::new(database, &tables, settings, comments);
        for name in ["information_schema", "pg_catalog"] {
            catalog.register_schema(name, Arc::new(SystemSchema::new(name, system.clone())))?;
        }
        state.register_udf(Arc::new(comments::col_description(comments.to_vec())))?;
    }
    catalog.register_schema("public", Arc::new(SortedSchema(tables)))?;
    state
        .catalog_list()
        .register_catalog(database.into(), Arc::new(catalog));
    Ok(())
}

#[derive(Debug)]
struct SortedSchema(TableMap);

#[async_trait]
impl SchemaProvider for SortedSchema {
    fn table_names(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    async fn table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        Ok(self.0.get(name).cloned())
    }

    fn table_exist(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }
}
