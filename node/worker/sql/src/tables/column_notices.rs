//! Warns when a statement names a column, or a field of a rollup, that lacks values which the user expects in it.

use std::collections::BTreeSet;

use worker_protocol::field_path::format_path;
use worker_protocol::schema::{FieldColumn, FieldType, TableSchema};
use worker_protocol::unstored::UnstoredScope;

use super::TelemetryTable;
use crate::statement::ParsedStatement;

impl TelemetryTable {
    /// Whether the statement reads a column whose field may have numbers in messages that were not inspected yet.
    pub fn may_miss_numbers(&self, statement: &ParsedStatement) -> bool {
        referenced(&self.columns, statement).any(|column| column.field.kind != FieldType::Number && !column.converts)
    }

    pub fn column_notices(&self, statement: &ParsedStatement) -> Vec<String> {
        let (schema, mut notices) = (&*self.columns, Vec::new());
        if self.snapshot.undecoded_rows > 0 {
            notices.push(format!(
                "{} archived rows have not been decoded with the current decoders yet; unless an upgrade is \
                 unfinished, `holdfast archive compact` does that now",
                self.snapshot.undecoded_rows
            ));
        }
        if statement.tables.contains("telemetry") {
            let columns = Vec::from_iter(referenced(schema, statement));
            notices.extend(columns.iter().filter_map(|column| other_type(schema, column, &columns)));
        }
        if statement.tables.iter().any(|name| name.starts_with("telemetry_")) {
            if self.snapshot.has_mixed_rollups {
                let notice =
                    "some rollups have the format of an earlier release, which mixes streams and omits fields \
                              without a column; compaction rebuilds them once the upgrade is finished";
                notices.push(notice.to_owned());
            }
            let text = statement.ast.to_string();
            let named = schema
                .columns
                .iter()
                .filter(|it| text.contains(&format!("'{}'", it.name)));
            notices.extend(named.filter_map(|column| {
                let field = schema.rollup_name(&column.field.path);
                let is_other = field != column.name && !text.contains(&format!("'{field}'"));
                is_other.then(|| {
                    format!(
                        "the rollups have the numbers of {} under the field '{field}'",
                        column.name
                    )
                })
            }));
            if statement.column_references().contains("field") {
                notices.extend(omitted_from_rollups(schema, &text));
            }
        }
        notices
    }
}

/// One notice for each field that has values other than numbers, and whose name is a string literal in `query`.
fn omitted_from_rollups(schema: &TableSchema, query: &str) -> Vec<String> {
    let is_named = |name: &str| query.contains(&format!("'{name}'"));
    let columns = || schema.columns.iter().filter(|column| column.field.is_json());
    let stored = columns().filter(|column| column.rollup_field().is_none());
    let unstored = schema.unstored.iter();
    let unstored = unstored.filter(|it| matches!(it.scope, UnstoredScope::Exact(FieldType::Boolean | FieldType::Text)));
    let paths: BTreeSet<&Vec<String>> = stored
        .map(|column| &column.field.path)
        .chain(unstored.map(|entry| &entry.path))
        .collect();
    let mut notices = Vec::new();
    for path in paths {
        let field = schema.rollup_name(path);
        if is_named(&field) || columns().any(|column| column.field.path == *path && is_named(&column.name)) {
            notices.push(format!(
                "the rollups have only the JSON numbers of the field '{field}'; its booleans and text, including \
                 numbers in quotes, are only in the table telemetry, until they expire"
            ));
        }
    }
    notices
}

fn referenced<'a>(schema: &'a TableSchema, statement: &ParsedStatement) -> impl Iterator<Item = &'a FieldColumn> {
    let names = statement.column_references();
    let columns = schema.columns.iter().filter(|column| column.field.is_json());
    columns.filter(move |column| names.iter().any(|name| *name == column.name))
}

/// Only the column that has the plain name misleads, because the others have their type in their names.
fn other_type(schema: &TableSchema, column: &FieldColumn, referenced: &[&FieldColumn]) -> Option<String> {
    let (name, path, kind) = (&column.name, &column.field.path, column.field.kind);
    let is_sibling = |other: &FieldColumn| other.field.path == *path && other.field.kind != kind;
    if column.converts || name.ends_with(&format!("_{}", kind.name())) || referenced.iter().any(|it| is_sibling(it)) {
        return None;
    }
    let stored = schema.columns.iter().filter(|other| is_sibling(other));
    let stored = stored.map(|other| (other.field.kind, other.name.clone()));
    let unstored = schema.unstored.iter().filter_map(|entry| match entry.scope {
        UnstoredScope::Exact(other) if entry.path == *path && other != kind => {
            Some((other, format!("json_get(payload, '{}')", format_path(path))))
        }
        _ => None,
    });
    let (other, place) = stored.chain(unstored).min()?;
    Some(format!(
        "{name} is NULL where its field has the type {}; those values are in {place}. To convert them, run `holdfast \
         archive column retype {name} {}`",
        other.name(),
        other.min(kind).name()
    ))
}

#[cfg(test)]
mod tests {
    use worker_protocol::schema::FieldKey;

    use super::*;

    #[test]
    fn a_named_field_with_values_other_than_numbers_has_a_notice() {
        let fields = [
            ("plain", FieldType::Number),
            ("retyped", FieldType::Number),
            ("mixed", FieldType::Number),
            ("mixed", FieldType::Text),
            ("door.open", FieldType::Boolean),
        ];
        let mut schema = TableSchema::default();
        schema.extend(&fields.map(|(path, kind)| FieldKey {
            path: path.split('.').map(str::to_owned).collect(),
            kind,
        }));
        for column in &mut schema.columns {
            column.converts = column.name == "retyped";
        }
        for (field, expected) in [
            ("plain", 0),
            ("retyped", 1),
            ("mixed", 1),
            ("door_open", 1),
            ("$.door.open", 1),
        ] {
            let query = format!("SELECT sum FROM telemetry_1h WHERE field = '{field}'");
            assert_eq!(omitted_from_rollups(&schema, &query).len(), expected, "{field}");
        }
    }
}
