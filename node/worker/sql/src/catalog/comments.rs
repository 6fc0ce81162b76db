//! Column comments of the `telemetry` table, in the places where PostgreSQL's clients look for them.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray, Int32Array, RecordBatch, StringArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Int32Type, Int64Type};
use datafusion::catalog::MemTable;
use datafusion::common::Result;
use datafusion::logical_expr::{create_udf, ColumnarValue, ScalarUDF, Volatility};

/// The object id of `pg_class`.
const CLASS_OID: i32 = 1259;

pub const TABLE: &str = "telemetry";

#[derive(Clone, Debug)]
pub struct ColumnComment {
    pub column: String,
    /// Counted from 1.
    pub position: i32,
    pub text: String,
}

/// Finds the object id of the table in the rows of `pg_class`.
pub fn table_oid(classes: &RecordBatch) -> Option<i32> {
    let column = |name, kind| cast(classes.column_by_name(name)?, &kind).ok();
    let row = column("relname", DataType::Utf8)?
        .as_string::<i32>()
        .iter()
        .position(|name| name == Some(TABLE))?;
    Some(column("oid", DataType::Int32)?.as_primitive::<Int32Type>().value(row))
}

pub fn pg_description(oid: i32, comments: &[ColumnComment]) -> Result<MemTable> {
    let batch = RecordBatch::try_from_iter([
        ("objoid", Arc::new(Int32Array::from_value(oid, comments.len())) as _),
        (
            "classoid",
            Arc::new(Int32Array::from_value(CLASS_OID, comments.len())) as _,
        ),
        (
            "objsubid",
            Arc::new(Int32Array::from_iter_values(comments.iter().map(|it| it.position))) as _,
        ),
        (
            "description",
            Arc::new(StringArray::from_iter_values(comments.iter().map(|it| &it.text))) as _,
        ),
    ])?;
    MemTable::try_new(batch.schema(), vec![vec![batch]])
}

pub fn col_description(oid: i32, comments: Vec<ColumnComment>) -> ScalarUDF {
    let look_up = move |arguments: &[ColumnarValue]| {
        let arguments = ColumnarValue::values_to_arrays(arguments)?;
        let keys = std::iter::zip(
            arguments[0].as_string::<i32>(),
            arguments[1].as_primitive::<Int64Type>(),
        );
        let texts = keys.map(|(table, position)| {
            table.filter(|table| *table == TABLE || table.parse() == Ok(oid))?;
            comments
                .iter()
                .find(|it| Some(i64::from(it.position)) == position)
                .map(|it| &it.text)
        });
        Ok(ColumnarValue::Array(Arc::new(texts.collect::<StringArray>())))
    };
    create_udf(
        "col_description",
        vec![DataType::Utf8, DataType::Int64],
        DataType::Utf8,
        Volatility::Stable,
        Arc::new(look_up),
    )
}
