//! Rollup tables such as `telemetry_1h`. They merge *partial rows*: those of the rollup files, and one for each numeric
//! value that is not rolled up yet.

use std::borrow::Cow;
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::arrow::array::{ArrayRef, AsArray as _, Int64Array, RecordBatch};
use datafusion::arrow::compute::{filter_record_batch, is_not_null};
use datafusion::arrow::datatypes::{DataType, Field, SchemaRef, TimestampMicrosecondType};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::{Result, ScalarValue};
use datafusion::datasource::{provider_as_source, ViewTable};
use datafusion::functions_aggregate::expr_fn::{first_value, last_value, max, min, sum};
use datafusion::logical_expr::{col, Expr, LogicalPlan, LogicalPlanBuilder, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties as _};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use worker_files::columns::rollup_schema;
use worker_protocol::schema::FieldType;

use super::stream::StreamSource;
use super::{bounds, projection_or_all, query_schema, TelemetryTable};
use crate::functions::UTC;

/// The raw columns that precede the values.
const KEY_COLUMNS: [&str; 3] = ["device", "seq", "time"];

pub fn rollup_view(telemetry: &TelemetryTable, every_ms: u64) -> Result<Arc<dyn TableProvider>> {
    // `seq` orders values with the same time. It is NULL in rollup files, whose values arrived earlier.
    let seq = Arc::new(Field::new("seq", DataType::Int64, true));
    let schema = query_schema(rollup_schema().fields().iter().chain([&seq]));
    let partials = PartialRows {
        telemetry: telemetry.clone(),
        every_ms,
        schema,
    };
    let order = |time: &str| vec![col(time).sort(true, true), col("seq").sort(true, true)];
    let aggregates = [
        sum(col("count")).alias("count"),
        sum(col("sum")).alias("sum"),
        min(col("min")).alias("min"),
        max(col("max")).alias("max"),
        first_value(col("first"), order("first_time")).alias("first"),
        last_value(col("last"), order("last_time")).alias("last"),
        min(col("first_time")).alias("first_time"),
        max(col("last_time")).alias("last_time"),
    ];
    let merged = LogicalPlanBuilder::scan("partial_rows", provider_as_source(Arc::new(partials)), None)?
        .aggregate(["device", "field", "bucket"].map(col), aggregates)?;
    let columns = merged.schema().columns().into_iter().map(Expr::Column);
    let plan = merged
        .project(columns.chain([(col("sum") / col("count")).alias("avg")]))?
        .build()?;
    Ok(Arc::new(RollupTable(ViewTable::new(plan, None))))
}

/// A view that clients list among the tables.
#[derive(Debug)]
struct RollupTable(ViewTable);

#[async_trait]
impl TableProvider for RollupTable {
    fn schema(&self) -> SchemaRef {
        self.0.schema()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn get_logical_plan(&self) -> Option<Cow<'_, LogicalPlan>> {
        self.0.get_logical_plan()
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        self.0.scan(state, projection, filters, limit).await
    }
}

#[derive(Clone, Debug)]
struct PartialRows {
    telemetry: TelemetryTable,
    every_ms: u64,
    schema: SchemaRef,
}

impl PartialRows {
    fn scan_pending(&self, state: &dyn Session, projection: Vec<usize>, filters: &[Expr]) -> Result<StreamSource> {
        let mut bounds = bounds::from_filters(filters, "bucket");
        bounds.time_ms = *bounds.time_ms.start()..=bounds.time_ms.end().saturating_add_unsigned(self.every_ms);
        let (fields, raw_schema) = (bounds::allowed_values(filters, "field"), self.telemetry.schema());
        let numbers = self
            .telemetry
            .columns
            .columns
            .iter()
            .filter(|column| column.field.kind == FieldType::Number);
        let names = numbers
            .map(|column| &*column.name)
            .filter(|name| fields.as_ref().is_none_or(|fields| fields.contains(*name)));
        let columns = KEY_COLUMNS
            .into_iter()
            .chain(names)
            .map(|name| raw_schema.index_of(name))
            .collect::<Result<_, _>>()?;
        let raw = self
            .telemetry
            .scan_raw(state, columns, &bounds::to_filters(&bounds), |file| {
                !file.rolled_up_ms.contains(&self.every_ms)
            })?;
        let schema = Arc::new(self.schema.project(&projection)?);
        let shared = Arc::new((self.clone(), projection));
        Ok(StreamSource {
            name: "telemetry that is not rolled up",
            schema,
            partitions: raw.output_partitioning().partition_count(),
            estimated_rows: self.telemetry.estimated_rows(),
            open: Box::new(move |partition, context| {
                let shared = shared.clone();
                let batches = raw.execute(partition, context)?.map_ok(move |batch| {
                    let shared = shared.clone();
                    stream::iter(KEY_COLUMNS.len()..batch.num_columns()).map(move |column| {
                        let (table, projection) = &*shared;
                        Ok(table.unpivot(&batch, column)?.project(projection)?)
                    })
                });
                Ok(batches.try_flatten().boxed())
            }),
        })
    }

    /// One partial row for each value of a column.
    fn unpivot(&self, raw: &RecordBatch, column: usize) -> Result<RecordBatch> {
        let present = filter_record_batch(&raw.project(&[0, 1, 2, column])?, &is_not_null(raw.column(column))?)?;
        let [device, seq, time, value] = [0, 1, 2, 3].map(|index| present.column(index));
        let (rows, width) = (present.num_rows(), self.every_ms as i64 * 1000);
        let field =
            ScalarValue::Utf8View(Some(raw.schema_ref().field(column).name().clone())).to_array_of_size(rows)?;
        let bucket = time
            .as_primitive::<TimestampMicrosecondType>()
            .unary::<_, TimestampMicrosecondType>(|time| time - time.rem_euclid(width));
        let bucket: ArrayRef = Arc::new(bucket.with_timezone(UTC));
        let count: ArrayRef = Arc::new(Int64Array::from_value(1, rows));
        let columns = [
            device, &field, &bucket, &count, value, value, value, value, value, time, time, seq,
        ];
        Ok(RecordBatch::try_new(
            self.schema.clone(),
            columns.map(Arc::clone).into(),
        )?)
    }
}

#[async_trait]
impl TableProvider for PartialRows {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        _: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let (projection, bounds) = (
            projection_or_all(projection, &self.schema),
            bounds::from_filters(filters, "bucket"),
        );
        let files = self
            .telemetry
            .snapshot
            .files
            .iter()
            .filter(|file| file.every_ms == Some(self.every_ms) && bounds::overlaps(&bounds, file));
        let stored =
            self.telemetry
                .files
                .scan(state, &files.collect::<Vec<_>>(), self.schema(), &projection, filters)?;
        let pending = self.scan_pending(state, projection, filters)?.into_plan();
        UnionExec::try_new(stored.into_iter().chain([pending]).collect())
    }
}
