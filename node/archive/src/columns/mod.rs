//! The columns of JSON fields: adds them for new fields, lets an operator change them, and brings older files up to
//! date (`docs/internals/adr/0127`).

mod edit;
mod files;
mod rebuild;
mod report;
#[cfg(test)]
mod tests;

use actors::id::TenantId;
use actors::level::Level;
use cluster::api::ManifestRecords;
use node_api::archive_columns::ChangedColumns;
use worker_protocol::admission::FieldReport;
use worker_protocol::schema::TableSchema;
use worker_protocol::unstored::UnstoredField;

use crate::error::{ArchiveError, Result};
use crate::manifest::{record, Manifest, HEADER, SCHEMA};
use crate::tenant::TenantArchive;
use crate::Archive;
pub use edit::ColumnEdit;
pub(crate) use files::{carry_values, published_schema, total_values};
pub(crate) use rebuild::{is_mixed_rollup, mark_rollups_current};

impl Archive {
    /// Queries see the change at once. Maintenance then rewrites the files that lack a new column.
    pub async fn edit_columns(&self, tenant: TenantId, edit: ColumnEdit) -> Result<ChangedColumns> {
        self.tenant(tenant)?.edit_columns(&edit).await
    }
}

impl TenantArchive {
    pub(crate) fn has_stable_fields(&self) -> bool {
        self.cluster().level() >= Level::STABLE_FIELDS
    }

    /// Commits what a task found in new messages, and returns the current schema.
    pub(crate) async fn add_fields(&self, report: &FieldReport) -> Result<TableSchema> {
        let manifest = self.update(|current| {
            let mut schema = current.schema.clone();
            if self.has_stable_fields() {
                schema.apply(report);
            } else {
                schema.extend(&Vec::from_iter(report.fields.iter().map(|(field, _)| field.clone())));
                schema.has_overflowed |= report.unstored.iter().any(UnstoredField::is_refused);
            }
            let is_changed = schema != current.schema;
            Ok(is_changed.then(|| record(SCHEMA, "", &schema)).into_iter().collect())
        });
        Ok(manifest.await?.schema.clone())
    }

    async fn edit_columns(&self, edit: &ColumnEdit) -> Result<ChangedColumns> {
        if !self.has_stable_fields() {
            let reason = "changing columns needs a finished upgrade; run `holdfast cluster upgrade --finish`";
            return Err(ArchiveError::Invalid(reason.into()));
        }
        // An adoption would replace the schema of a paused archive.
        if self.context.settings.store.is_some() {
            self.claim().await?;
        }
        let mut changed = Vec::new();
        let manifest = self.update(|current| {
            let mut schema = current.schema.clone();
            changed = edit.apply(&mut schema)?;
            Ok(schema_records(current, &schema))
        });
        let manifest = manifest.await?;
        Ok(ChangedColumns {
            columns: report::describe(&manifest, changed.iter()),
        })
    }
}

/// Raises the data version, so that the change gets a checkpoint and new Iceberg metadata.
fn schema_records(current: &Manifest, schema: &TableSchema) -> ManifestRecords {
    let mut records = ManifestRecords::new();
    if *schema != current.schema {
        records.extend([record(SCHEMA, "", schema)]);
        records.extend(current.header.clone().map(|mut header| {
            header.data_version += 1;
            record(HEADER, "", &header)
        }));
    }
    records
}
