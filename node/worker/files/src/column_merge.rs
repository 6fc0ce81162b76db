//! Merges raw files by copying their columns, without parsing payloads (`docs/internals/adr/0132`).

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use arrow::array::{
    make_array, ArrayData, ArrayRef, Capacities, Int64Array, MutableArrayData, RecordBatch, StringArray,
    TimestampMicrosecondArray,
};
use arrow::datatypes::{DataType, Field, SchemaRef};
use worker_protocol::schema::TableSchema;

use crate::columns::{field_id, raw_schema};
use crate::merge::{MergedRows, SortedColumns};
use crate::node::NodeConnection;
use crate::reader::{column, FileReader};
use crate::writer::{row_bytes_max, FileWriter, BATCH_BYTES, BATCH_ROWS};
use crate::TaskResult;

/// Of all inputs together. Each needs a decompressor, a dictionary and a page.
const INPUT_COLUMNS_MAX: usize = 2048;

struct InputBatch {
    device: StringArray,
    time: TimestampMicrosecondArray,
    seq: Int64Array,
    row_bytes_max: usize,
    columns_by_id: HashMap<i32, ArrayData>,
}

/// The rows of the next output batch.
#[derive(Default)]
struct RowSelection {
    sources: Vec<Rc<InputBatch>>,
    /// A position in `sources` and some of its rows.
    runs: Vec<(usize, Range<usize>)>,
    rows: usize,
    bytes: usize,
}

pub fn fits_in_memory(files: &[FileReader<'_>]) -> bool {
    files.iter().map(|file| file.field_ids().count()).sum::<usize>() <= INPUT_COLUMNS_MAX
}

/// Columns are matched by field id. Those that `table` no longer has are left out.
pub fn merge(node: NodeConnection<'_>, table: &TableSchema, files: &[FileReader<'_>]) -> TaskResult<()> {
    let schema = Arc::new(raw_schema(table).project(&used_columns(table, files))?);
    let streams = files.iter().map(FileReader::all_columns);
    let mut rows = MergedRows::<Rc<InputBatch>>::of_streams(streams)?;
    let (mut writer, mut selection) = (FileWriter::new(node, 0), RowSelection::default());
    while let Some((input, row)) = rows.current() {
        let taken = selection.push(input, row..row + rows.run_length());
        rows.advance_by(taken)?;
        if selection.rows == BATCH_ROWS || selection.bytes >= BATCH_BYTES || rows.current().is_none() {
            writer.write(&std::mem::take(&mut selection).gather(&schema)?)?;
        }
    }
    writer.finish()
}

/// The positions in [`raw_schema`] of the columns that any of the files has.
fn used_columns(table: &TableSchema, files: &[FileReader<'_>]) -> Vec<usize> {
    let ids: HashSet<i32> = files.iter().flat_map(FileReader::field_ids).collect();
    let schema = raw_schema(table);
    let is_used = |column: &usize| ids.contains(&field_id(schema.field(*column)));
    (0..schema.fields().len()).filter(is_used).collect()
}

impl RowSelection {
    /// Takes as many of the rows as fit, and at least one. Returns their number.
    fn push(&mut self, input: &Rc<InputBatch>, rows: Range<usize>) -> usize {
        let room = (BATCH_BYTES - self.bytes).div_ceil(input.row_bytes_max);
        let taken = rows.len().min(room).min(BATCH_ROWS - self.rows);
        let known = self.sources.iter().position(|source| Rc::ptr_eq(source, input));
        self.runs
            .push((known.unwrap_or(self.sources.len()), rows.start..rows.start + taken));
        self.sources.extend(known.is_none().then(|| input.clone()));
        self.rows += taken;
        self.bytes += taken * input.row_bytes_max;
        taken
    }

    fn gather(self, schema: &SchemaRef) -> TaskResult<RecordBatch> {
        let columns = schema.fields().iter().map(|field| self.gather_column(field));
        Ok(RecordBatch::try_new(
            schema.clone(),
            columns.collect::<TaskResult<_>>()?,
        )?)
    }

    fn gather_column(&self, field: &Field) -> TaskResult<ArrayRef> {
        let (id, empty) = (field_id(field), ArrayData::new_empty(field.data_type()));
        let columns = Vec::from_iter(self.sources.iter().map(|it| it.columns_by_id.get(&id)));
        if columns.iter().flatten().any(|it| it.data_type() != field.data_type()) {
            return Err(format!("column {} has the wrong type", field.name()).into());
        }
        let capacities = match field.data_type() {
            DataType::Utf8 | DataType::Binary => {
                let bytes = |(source, rows): &(usize, Range<usize>)| {
                    let offsets = columns[*source]?.buffer::<i32>(0);
                    Some((offsets[rows.end] - offsets[rows.start]) as usize)
                };
                Capacities::Binary(self.rows, Some(self.runs.iter().filter_map(bytes).sum()))
            }
            _ => Capacities::Array(self.rows),
        };
        let arrays = columns.iter().map(|column| column.unwrap_or(&empty)).collect();
        let mut output = MutableArrayData::with_capacities(arrays, columns.iter().any(Option::is_none), capacities);
        for (source, rows) in &self.runs {
            match columns[*source] {
                Some(_) => output.try_extend(*source, rows.start, rows.end)?,
                None => output.try_extend_nulls(rows.len())?,
            }
        }
        Ok(make_array(output.freeze()))
    }
}

impl InputBatch {
    fn key(&self, row: usize) -> (&str, i64, i64) {
        (self.device.value(row), self.time.value(row), self.seq.value(row))
    }
}

impl SortedColumns for Rc<InputBatch> {
    fn from_batch(batch: &RecordBatch) -> TaskResult<Self> {
        let ids = batch.schema_ref().fields().iter().map(|field| field_id(field));
        Ok(Rc::new(InputBatch {
            device: column(batch, "device")?,
            time: column(batch, "time")?,
            seq: column(batch, "seq")?,
            row_bytes_max: row_bytes_max(batch),
            columns_by_id: ids.zip(batch.columns().iter().map(|column| column.to_data())).collect(),
        }))
    }

    fn precedes(&self, row: usize, other: &Self, other_row: usize) -> bool {
        self.key(row) < other.key(other_row)
    }
}
