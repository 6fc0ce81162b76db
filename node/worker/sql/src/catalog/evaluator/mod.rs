//! Evaluates the queries that concern only the system tables and the session (`docs/internals/adr/0126`).
//!
//! Drivers and tools write them with correlated subqueries, object id types and set-returning functions, which the
//! query engine cannot plan. The tables are small, so this evaluator works row by row. It leaves a statement to the
//! engine if it lacks one of its constructs.

mod aggregate;
mod cast;
mod datum;
mod expression;
mod from;
mod functions;
mod operators;
mod query;
mod scope;
mod select;
mod system_functions;

use std::cell::RefCell;
use std::rc::Rc;

use datafusion::common::{DataFusionError, Result};
use datafusion::sql::sqlparser::ast::Statement;
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::parser::Parser;
use pgwire::api::Type;
use worker_protocol::sql::{
    is_binary_format, ResultColumn, ResultDescription, RowEncoding, SqlParameter, SqlQuery, SqlWorkerMessage,
};

pub use self::datum::{Datum, OrderedFloat, Row};
pub use self::scope::Column;
use self::scope::{identifier, unsupported, Frame, Relation, Rows, Scope, StatementContext};
use super::names::parse_type;
use super::system::{definition, SystemCatalog};
use super::{static_tables, TenantTables};
use crate::engine::QueryEngine;
use crate::errors::failure;
use crate::node::NodeClient;
use crate::output::{RowSender, COLUMNS_MAX};
use crate::parameters::{cover_placeholders, is_untyped};
use crate::statement::ParsedStatement;
use crate::wire;

/// Returns false, and has sent nothing, if the statement is one for the query engine.
pub async fn try_answer(engine: &QueryEngine, node: &NodeClient, query: &SqlQuery) -> Result<bool> {
    let Some(statement) = ParsedStatement::parse_for_catalog(&query.text) else {
        return Ok(false);
    };
    let Statement::Query(ast) = &statement.ast else {
        return Ok(false);
    };
    let mut tables = TenantTables::load(engine, node, &statement).await?;
    while statement.needs_all_columns && query.encoding.is_some() && tables.discover_columns().await? {}
    let comments = tables.comments(&statement).await?;
    let catalog = SystemCatalog::new(
        &engine.database,
        &tables.providers(&statement)?,
        &query.settings,
        &comments,
    );
    let mut parameters = query.parameters.clone();
    if query.encoding.is_none() {
        cover_placeholders(&statement.ast, &mut parameters);
    }
    let context = new_context(catalog, parameters);
    let evaluated = Scope::root(&context)
        .query(ast)
        .and_then(|relation| match query.encoding {
            _ if relation.columns.len() > COLUMNS_MAX => Err(unsupported("too many columns")),
            Some(_) => Ok((relation.get(&Frame::default())?, relation.columns)),
            None => Ok((Rows::default(), relation.columns)),
        });
    match evaluated {
        Err(DataFusionError::NotImplemented(_)) => Ok(false),
        Err(error) => Err(error),
        Ok((rows, columns)) => send(node, &context, &columns, &rows, query.encoding.as_ref()).map(|()| true),
    }
}

pub fn read_table(catalog: SystemCatalog, schema: &str, table: &str) -> Result<(Vec<Column>, Rows)> {
    let relation = system_relation(&new_context(catalog, Vec::new()), &[schema.into(), table.into()])?;
    let rows = relation.get(&Frame::default())?;
    Ok((relation.columns, rows))
}

fn new_context(catalog: SystemCatalog, parameters: Vec<SqlParameter>) -> Rc<StatementContext> {
    Rc::new(StatementContext {
        catalog: Rc::new(catalog),
        parameters: RefCell::new(parameters),
        assignments: RefCell::default(),
        relations: RefCell::default(),
    })
}

/// A statement reads each table once, and only if it needs its rows.
fn system_relation(context: &Rc<StatementContext>, name: &[String]) -> Result<Relation> {
    let missing = || failure("42P01", format!("relation \"{}\" does not exist", name.join(".")));
    let (schema, table) = match name {
        [table] => ("pg_catalog", table),
        [schema, table] => (schema.as_str(), table),
        [database, schema, table] if *database == context.catalog.database => (schema.as_str(), table),
        _ => return Err(missing()),
    };
    let key = format!("{schema}.{table}");
    if let Some(known) = context.relations.borrow().get(&key) {
        return Ok(known.clone());
    }
    let relation = match (schema, definition(schema, table)) {
        (_, Some(text)) => defined_relation(context, text)?,
        ("pg_catalog", _) => static_tables::load(table).map(Relation::fixed).ok_or_else(missing)?,
        ("holdfast", _) => context
            .catalog
            .base_table(table)
            .map(Relation::fixed)
            .ok_or_else(missing)?,
        _ => return Err(missing()),
    };
    context.relations.borrow_mut().insert(key, relation.clone());
    Ok(relation)
}

fn defined_relation(context: &Rc<StatementContext>, text: &str) -> Result<Relation> {
    match Parser::parse_sql(&PostgreSqlDialect {}, text)?.pop() {
        Some(Statement::CreateView(view)) => {
            let (relation, cached) = (Scope::root(context).query(&view.query)?, RefCell::new(None::<Rows>));
            Ok(Relation::new(relation.columns.clone(), move |_| {
                let rows = cached.take().map_or_else(|| relation.get(&Frame::default()), Ok)?;
                cached.replace(Some(rows.clone()));
                Ok(rows)
            }))
        }
        Some(Statement::CreateTable(table)) => {
            let columns = table.columns.iter().map(|column| {
                Column::new(
                    identifier(&column.name),
                    parse_type(&column.data_type.to_string()).unwrap_or(Type::TEXT),
                )
            });
            Ok(Relation::fixed((columns.collect(), Vec::new())))
        }
        _ => Err(unsupported(text)),
    }
}

fn send(
    node: &NodeClient,
    context: &StatementContext,
    columns: &[Column],
    rows: &[Row],
    encoding: Option<&RowEncoding>,
) -> Result<()> {
    let type_of = |parameter: &SqlParameter| {
        if is_untyped(parameter) {
            Type::TEXT.oid()
        } else {
            parameter.type_oid
        }
    };
    let describe = |column: &Column| ResultColumn {
        name: column.name.clone(),
        type_oid: column.kind.oid(),
        type_name: column.kind.name().into(),
    };
    node.send(SqlWorkerMessage::Description(ResultDescription {
        parameter_oids: context.parameters.borrow().iter().map(type_of).collect(),
        columns: columns.iter().map(describe).collect(),
        notices: Vec::new(),
        assignments: context.assignments.take(),
    }))?;
    let mut sender = RowSender::new(node);
    for row in rows {
        let values = row.iter().zip(columns);
        let Some(RowEncoding::Postgres(formats)) = encoding else {
            let values: Vec<_> = values
                .map(|(value, it)| value.to_json(&it.kind, &context.catalog).to_string())
                .collect();
            sender.json_row(values.join(",").as_bytes())?;
            continue;
        };
        let mut bytes = Vec::new();
        for (index, (value, column)) in values.enumerate() {
            let encoded = if is_binary_format(formats, index) {
                value.to_binary(&column.kind)
            } else {
                value.to_text(&column.kind, &context.catalog).map(String::into_bytes)
            };
            wire::put_value(&mut bytes, encoded.as_deref());
        }
        sender.data_row(columns.len() as i16, &bytes)?;
    }
    sender.flush()
}
