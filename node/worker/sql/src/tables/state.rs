//! The tables `devices`, `alarms`, `usage` and `job_executions`. Twin properties become columns of `devices`
//! by the same rules as the fields of a message.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::arrow::array::{ArrayRef, BooleanArray, Float64Array, Int64Array, RecordBatch, StringViewArray};
use datafusion::arrow::datatypes::{DataType, Field, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::Result;
use datafusion::logical_expr::{Expr, TableType};
use datafusion::physical_plan::ExecutionPlan;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use worker_files::columns::raw_schema;
use worker_files::json::FieldExtractor;
use worker_files::RowBuffer;
use worker_protocol::row::MessageRow;
use worker_protocol::schema::{FieldKey, TableSchema, COLUMNS_MAX, FIXED_COLUMNS};
use worker_protocol::sql::{RecordTable, RecordType, RecordValue, CLEARED_ALARMS_MAX};

use super::column_notices::twin_column_notices;
use super::stream::StreamSource;
use super::{projection_or_all, query_schema};
use crate::functions::timestamp_type;
use crate::node::NodeClient;
use crate::output::cast_batch;
use crate::statement::ParsedStatement;

/// The last columns of `devices`. At the column limit, earlier ones take precedence.
const TWIN_SECTIONS: [&str; 3] = ["tags", "desired", "reported"];
/// A larger fleet is read twice: for its columns, and for its rows.
const CACHE_BYTES_MAX: usize = 32 << 20;
const ESTIMATED_ROWS: usize = 1000;

/// The number of devices with each property, ordered by twin section.
type FieldCounts = BTreeMap<(Option<usize>, FieldKey), usize>;
type RecordPage = Vec<Vec<RecordValue>>;

#[derive(Clone, Debug)]
pub struct StateTable {
    pub kind: RecordTable,
    node: NodeClient,
    twin_columns: Arc<TableSchema>,
    has_all_columns: bool,
    cached_pages: Option<Arc<Vec<RecordPage>>>,
}

impl StateTable {
    pub fn new(node: &NodeClient, kind: RecordTable) -> Self {
        Self {
            kind,
            node: node.clone(),
            twin_columns: Arc::default(),
            has_all_columns: kind != RecordTable::Devices,
            cached_pages: None,
        }
    }

    pub fn is_twin_column(name: &str) -> bool {
        name.split_once('_')
            .is_some_and(|(section, _)| TWIN_SECTIONS.contains(&section))
    }

    /// Adds the columns of the twins. Returns false if there was nothing to search.
    pub async fn discover_columns(&mut self) -> Result<bool> {
        if self.has_all_columns {
            return Ok(false);
        }
        let (mut counts, mut cached, mut bytes) = (FieldCounts::new(), Vec::new(), 0);
        let mut pages = self.node.records(self.kind);
        while let Some(page) = pages.try_next().await? {
            count_fields(&page, &mut counts);
            bytes += page_bytes(&page);
            if bytes <= CACHE_BYTES_MAX {
                cached.push(page);
            }
        }
        // If a property has several types, the most frequent one gets the name without a suffix.
        let mut fields: Vec<_> = counts
            .into_iter()
            .map(|((_, field), count)| (Reverse(count), field))
            .collect();
        fields.sort();
        let (mut columns, mut paths) = (TableSchema::default(), HashSet::new());
        let (usual, others): (Vec<_>, Vec<_>) = fields
            .into_iter()
            .map(|(_, field)| field)
            .partition(|field| paths.insert(field.path.clone()));
        columns.extend(&usual);
        columns.extend(&others);
        self.cached_pages = (bytes <= CACHE_BYTES_MAX).then(|| Arc::new(cached));
        (self.twin_columns, self.has_all_columns) = (Arc::new(columns), true);
        Ok(true)
    }

    pub fn column_notices(&self, statement: &ParsedStatement) -> Vec<String> {
        twin_column_notices(&self.twin_columns, statement)
    }

    /// For `alarms`: a notice if a device may have lost cleared alarms. Notices precede the rows, so this reads ahead.
    pub async fn alarm_history_notice(&mut self) -> Result<Option<String>> {
        let (mut cached, mut bytes) = (Vec::new(), 0);
        let mut pages = self.node.records(self.kind);
        while let Some(page) = pages.try_next().await? {
            if let Some(device) = device_with_full_history(&page) {
                return Ok(Some(format!(
                    "alarms has only the last {CLEARED_ALARMS_MAX} cleared alarms of each device, over all rules, and \
                     at least one device ({device}) has reached that limit; route the changes feed elsewhere for a \
                     complete history"
                )));
            }
            bytes += page_bytes(&page);
            if bytes <= CACHE_BYTES_MAX {
                cached.push(page);
            }
        }
        self.cached_pages = (bytes <= CACHE_BYTES_MAX).then(|| Arc::new(cached));
        Ok(None)
    }

    fn to_batch(&self, page: &RecordPage, projection: &[usize]) -> Result<RecordBatch> {
        let fixed = self.kind.columns();
        let from_twins: Vec<_> = projection
            .iter()
            .filter_map(|index| Some(index.checked_sub(fixed.len())? + FIXED_COLUMNS.len()))
            .collect();
        let mut twin_arrays = Vec::new().into_iter();
        if !from_twins.is_empty() {
            twin_arrays = twins(&self.twin_columns, &from_twins, page)?.into_parts().1.into_iter();
        }
        let columns = projection.iter().filter_map(|index| match fixed.get(*index) {
            Some((_, kind)) => Some(array(*kind, page.iter().map(|row| &row[*index]))),
            None => twin_arrays.next(),
        });
        cast_batch(
            &Arc::new(self.schema().project(projection)?),
            &columns.collect::<Vec<_>>(),
            page.len(),
        )
    }
}

#[async_trait]
impl TableProvider for StateTable {
    fn schema(&self) -> SchemaRef {
        let field = |(name, kind): &(&str, RecordType)| {
            let kind = match kind {
                RecordType::Text => DataType::Utf8,
                RecordType::Integer => DataType::Int64,
                RecordType::Double => DataType::Float64,
                RecordType::Boolean => DataType::Boolean,
                RecordType::Time => timestamp_type(),
            };
            Arc::new(Field::new(*name, kind, true))
        };
        let fixed: Vec<_> = self.kind.columns().iter().map(field).collect();
        query_schema(
            fixed
                .iter()
                .chain(&raw_schema(&self.twin_columns).fields()[FIXED_COLUMNS.len()..]),
        )
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    async fn scan(
        &self,
        _: &dyn Session,
        projection: Option<&Vec<usize>>,
        _: &[Expr],
        _: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let (table, projection) = (self.clone(), projection_or_all(projection, &self.schema()));
        let source = StreamSource {
            name: self.kind.name(),
            schema: Arc::new(self.schema().project(&projection)?),
            partitions: 1,
            estimated_rows: ESTIMATED_ROWS,
            open: Box::new(move |_, _| {
                let (table, projection) = (table.clone(), projection.clone());
                Ok(match table.cached_pages.clone() {
                    Some(pages) => stream::iter(0..pages.len())
                        .map(move |index| table.to_batch(&pages[index], &projection))
                        .boxed(),
                    None => table
                        .node
                        .records(table.kind)
                        .map(move |page| table.to_batch(&page?, &projection))
                        .boxed(),
                })
            }),
        };
        Ok(source.into_plan())
    }
}

fn page_bytes(page: &RecordPage) -> usize {
    let values = page.iter().flatten();
    values
        .map(|value| size_of::<RecordValue>() + text(value).map_or(0, str::len))
        .sum()
}

/// The cleared alarms of a device are adjacent, and on one page.
fn device_with_full_history(page: &RecordPage) -> Option<&str> {
    let position = |name: &str| RecordTable::Alarms.columns().iter().position(|it| it.0 == name);
    let (device, state) = (position("device")?, position("state")?);
    let cleared = page.iter().filter(|row| text(&row[state]) == Some("cleared"));
    let devices: Vec<&str> = cleared.filter_map(|row| text(&row[device])).collect();
    let full = devices
        .chunk_by(|a, b| a == b)
        .find(|run| run.len() >= CLEARED_ALARMS_MAX)?;
    Some(full[0])
}

fn count_fields(page: &RecordPage, counts: &mut FieldCounts) {
    let section = |field: &FieldKey| TWIN_SECTIONS.iter().position(|name| *name == field.path[0]);
    let mut extractor = FieldExtractor::unlimited(&TableSchema::default());
    page.iter().for_each(|row| extractor.count(&twin_json(row)));
    let mut fields = Vec::from_iter(extractor.counts());
    fields.sort_by_key(|(_, count)| Reverse(*count));
    for (field, count) in fields.into_iter().take(COLUMNS_MAX + 1) {
        *counts.entry((section(&field), field)).or_default() += count as usize;
        if counts.len() > COLUMNS_MAX {
            counts.pop_last();
        }
    }
}

/// Treats each twin as the payload of a message.
fn twins(columns: &TableSchema, projection: &[usize], page: &RecordPage) -> Result<RecordBatch> {
    let mut buffer = RowBuffer::new(columns, projection)?;
    for row in page {
        let message = MessageRow {
            payload: twin_json(row),
            ..MessageRow::default()
        };
        buffer.push(&(&message).into());
    }
    Ok(buffer.finish()?)
}

fn twin_json(row: &[RecordValue]) -> Vec<u8> {
    let sections = TWIN_SECTIONS.iter().zip(&row[row.len() - TWIN_SECTIONS.len()..]);
    let members: Vec<_> = sections
        .map(|(name, json)| format!("\"{name}\":{}", text(json).unwrap_or("{}")))
        .collect();
    format!("{{{}}}", members.join(",")).into_bytes()
}

fn text(value: &RecordValue) -> Option<&str> {
    match value {
        RecordValue::Text(text) => Some(text),
        _ => None,
    }
}

fn array<'a>(kind: RecordType, values: impl Iterator<Item = &'a RecordValue>) -> ArrayRef {
    let integer = |value: &RecordValue| match value {
        RecordValue::Integer(number) => Some(*number),
        _ => None,
    };
    match kind {
        RecordType::Text => Arc::new(values.map(text).collect::<StringViewArray>()),
        RecordType::Integer => Arc::new(values.map(integer).collect::<Int64Array>()),
        RecordType::Double => Arc::new(
            values
                .map(|value| match value {
                    RecordValue::Double(number) => Some(*number),
                    _ => None,
                })
                .collect::<Float64Array>(),
        ),
        RecordType::Time => Arc::new(
            values
                .map(|value| integer(value)?.checked_mul(1000))
                .collect::<Int64Array>(),
        ),
        RecordType::Boolean => Arc::new(
            values
                .map(|value| Some(matches!(value, RecordValue::Boolean(true))))
                .collect::<BooleanArray>(),
        ),
    }
}
