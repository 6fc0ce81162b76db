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
            notices.extend(other_spellings(schema, &columns));
            notices.extend(inexact_literal(statement, &columns));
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
                let is_named = |column: &&FieldColumn| text.contains(&format!("'{}'", column.name));
                let named = Vec::from_iter(schema.columns.iter().filter(is_named));
                notices.extend(other_spellings(schema, &named));
                notices.extend(omitted_from_rollups(schema, &text));
            }
        }
        notices
    }
}

/// The notices about the columns of `devices` that come from twin properties.
pub(super) fn twin_column_notices(schema: &TableSchema, statement: &ParsedStatement) -> Vec<String> {
    let columns = Vec::from_iter(referenced(schema, statement));
    let other_types = columns.iter().filter_map(|column| {
        let (other, place) = place_of_other_type(schema, column, &columns)?;
        let (name, other) = (&column.name, other.name());
        Some(format!(
            "{name} is NULL where its property has the type {other}; those values are in {place}"
        ))
    });
    let notices = other_types.chain(other_spellings(schema, &columns));
    notices.chain(inexact_literal(statement, &columns)).collect()
}

/// One notice for each column with a plain name that a field with another spelling would also have got.
fn other_spellings(schema: &TableSchema, referenced: &[&FieldColumn]) -> Vec<String> {
    let plain = referenced.iter().filter(|it| it.field.has_plain_name(&it.name));
    let notices = plain.filter_map(|column| {
        let is_namesake = |other: &&FieldColumn| other.field.is_json() && other.field.is_namesake_of(&column.field);
        let mut others = schema.columns.iter().filter(is_namesake);
        let other = others.find(|other| referenced.iter().all(|it| it.field.path != other.field.path))?;
        Some(format!(
            "{} has only the values of {}; those of {} are in {}",
            column.name,
            format_path(&column.field.path),
            format_path(&other.field.path),
            other.name
        ))
    });
    notices.collect()
}

/// A statement with such an integer probably compares identifiers, whose neighbours have the same double.
fn inexact_literal(statement: &ParsedStatement, referenced: &[&FieldColumn]) -> Option<String> {
    let column = referenced.iter().find(|it| it.field.kind == FieldType::Number)?;
    let text = statement.ast.to_string();
    let outside_strings = text.split('\'').step_by(2);
    let mut words = outside_strings.flat_map(|part| part.split(|c: char| !c.is_alphanumeric() && c != '.'));
    let integer = words.find(|word| word.parse::<u128>().is_ok_and(|number| number > 1 << 53))?;
    Some(format!(
        "columns such as {} are doubles, which cannot tell {integer} from neighbouring integers; send such values as \
         text, or retype the column of a message field to text",
        column.name
    ))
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

fn other_type(schema: &TableSchema, column: &FieldColumn, referenced: &[&FieldColumn]) -> Option<String> {
    let (other, place) = place_of_other_type(schema, column, referenced)?;
    let name = &column.name;
    Some(format!(
        "{name} is NULL where its field has the type {}; those values are in {place}. To convert them, run `holdfast \
         archive column retype {name} {}`",
        other.name(),
        other.min(column.field.kind).name()
    ))
}

/// Only the column that has the plain name misleads, because the others have their type in their names.
fn place_of_other_type(
    schema: &TableSchema,
    column: &FieldColumn,
    referenced: &[&FieldColumn],
) -> Option<(FieldType, String)> {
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
    stored.chain(unstored).min()
}

#[cfg(test)]
mod tests {
    use worker_protocol::schema::FieldKey;

    use super::*;

    #[test]
    fn a_column_that_lacks_values_of_another_type_or_spelling_has_a_notice() {
        let fields = [
            ("tags.zip", FieldType::Number),
            ("tags.zip", FieldType::Text),
            ("tags.site", FieldType::Text),
            ("tags.Site", FieldType::Text),
            ("tags.iccid", FieldType::Number),
        ];
        let mut schema = TableSchema::default();
        schema.extend(&fields.map(|(path, kind)| FieldKey {
            path: path.split('.').map(str::to_owned).collect(),
            kind,
        }));
        for (selected, expected) in [
            ("tags_zip", Some("those values are in tags_zip_text")),
            ("tags_zip, tags_zip_text", None),
            ("tags_site", Some("are in tags_site_2")),
            ("coalesce(tags_site, tags_site_2)", None),
            ("tags_site_2", None),
            ("tags_iccid, id = 'it''s-89445001234567891'", None),
            ("tags_iccid = 89445001234567891", Some("cannot tell 89445001234567891")),
            ("tags_iccid IN (9007199254740992, 0.89445001234567891)", None),
        ] {
            let statement = ParsedStatement::parse(&format!("SELECT {selected} FROM devices")).unwrap();
            let notices = twin_column_notices(&schema, &statement);
            assert_eq!(
                notices.len(),
                usize::from(expected.is_some()),
                "{selected}: {notices:?}"
            );
            assert!(expected.is_none_or(|text| notices[0].contains(text)), "{notices:?}");
        }
    }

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
