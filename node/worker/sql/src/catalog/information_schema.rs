//! `information_schema` and `DESCRIBE`, with PostgreSQL's type names. DataFusion's own use Arrow's.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::{Result, ScalarValue};
use datafusion::datasource::ViewTable;
use datafusion::logical_expr::{col, lit, Expr, LogicalPlan, LogicalPlanBuilder};

use super::comments::{ColumnComment, TABLE};
use super::TableMap;

pub fn tables(database: &str, public: &TableMap, comments: &[ColumnComment]) -> Result<TableMap> {
    let (mut tables, mut columns) = (Vec::new(), Vec::new());
    for (name, table) in public {
        let prefix = [
            ("table_catalog", lit(database)),
            ("table_schema", lit("public")),
            ("table_name", lit(name)),
        ];
        tables.push([&prefix[..], &[("table_type", lit("BASE TABLE"))]].concat());
        for (field, position) in table.schema().fields().iter().zip(1_i32..) {
            let details = [
                ("ordinal_position", lit(position)),
                ("udt_name", lit(type_names(field).1)),
                ("column_default", lit(ScalarValue::Utf8(None))),
                (
                    "column_comment",
                    comment(field, if name == TABLE { comments } else { &[] }),
                ),
            ];
            columns.push([&prefix[..], &column_row(field), &details].concat());
        }
    }
    let schemata = ["information_schema", "pg_catalog", "public"]
        .map(|name| vec![("catalog_name", lit(database)), ("schema_name", lit(name))]);
    let all = [
        ("schemata", schemata.to_vec()),
        ("tables", tables),
        ("columns", columns),
    ]
    .into_iter();
    all.map(|(name, rows)| Ok((name.into(), Arc::new(ViewTable::new(values(rows)?, None)) as _)))
        .collect()
}

pub fn pg_settings(settings: &[(String, String)]) -> Result<ViewTable> {
    let rows = settings
        .iter()
        .map(|(name, value)| vec![("name", lit(name)), ("setting", lit(value))]);
    Ok(ViewTable::new(values(rows.collect())?, None))
}

pub fn describe(schema: &Schema, comments: &[ColumnComment]) -> Result<LogicalPlan> {
    let rows = schema.fields().iter().map(|field| {
        let comment = (!comments.is_empty()).then(|| ("comment", comment(field, comments)));
        column_row(field).into_iter().chain(comment).collect()
    });
    values(rows.collect())
}

fn comment(field: &Field, comments: &[ColumnComment]) -> Expr {
    let found = comments.iter().find(|comment| comment.column == *field.name());
    lit(ScalarValue::Utf8(found.map(|comment| comment.text.clone())))
}

fn column_row(field: &Field) -> Vec<(&'static str, Expr)> {
    vec![
        ("column_name", lit(field.name())),
        ("data_type", lit(type_names(field).0)),
        ("is_nullable", lit(if field.is_nullable() { "YES" } else { "NO" })),
    ]
}

/// The standard name and the internal one.
fn type_names(field: &Field) -> (&'static str, &'static str) {
    match field.data_type() {
        DataType::Boolean => ("boolean", "bool"),
        DataType::Int32 => ("integer", "int4"),
        DataType::Int64 => ("bigint", "int8"),
        DataType::Float64 => ("double precision", "float8"),
        DataType::Timestamp(..) => ("timestamp with time zone", "timestamptz"),
        DataType::Binary => ("bytea", "bytea"),
        _ => ("text", "text"),
    }
}

fn values(rows: Vec<Vec<(&str, Expr)>>) -> Result<LogicalPlan> {
    let names = rows.iter().take(1).flatten().zip(1..);
    let columns: Vec<_> = names
        .map(|((name, _), number)| col(format!("column{number}")).alias(*name))
        .collect();
    let rows = rows
        .into_iter()
        .map(|row| row.into_iter().map(|(_, value)| value).collect());
    LogicalPlanBuilder::values(rows.collect())?.project(columns)?.build()
}
