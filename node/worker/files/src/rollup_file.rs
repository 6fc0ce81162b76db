//! Writes and merges rollup files.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, Float64Array, Int64Array, RecordBatch, StringArray, StringBuilder, TimestampMicrosecondArray,
};
use worker_protocol::file::DataFile;

use crate::columns::{rollup_schema, timestamps};
use crate::merge::{MergedRows, SortedColumns};
use crate::node::NodeConnection;
use crate::reader::{column, DeviceBounds, FileReader};
use crate::writer::{FileWriter, BATCH_ROWS};
use crate::TaskResult;

/// Combines the partial rows of each device, field and bucket.
pub fn merge(node: NodeConnection<'_>, inputs: &[DataFile]) -> TaskResult<()> {
    let files = FileReader::open_all(node, inputs)?;
    let mut rows = MergedRows::<RollupColumns>::new(&files, DeviceBounds::default())?;
    let mut writer = RollupWriter::new(node);
    while let Some((columns, row)) = rows.current() {
        let (device, field, bucket) = columns.key(row);
        let (device, field, mut aggregate) = (device.to_owned(), field.to_owned(), columns.aggregate(row));
        let key = (device.as_str(), field.as_str(), bucket);
        rows.advance()?;
        while let Some((columns, row)) = rows.current().filter(|(columns, row)| columns.key(*row) == key) {
            aggregate.combine(&columns.aggregate(row));
            rows.advance()?;
        }
        writer.push(&device, &field, aggregate)?;
    }
    writer.finish()
}

/// The values of one field of one device in one bucket. Times are in milliseconds.
#[derive(Clone, Copy)]
pub struct BucketAggregate {
    pub bucket: i64,
    count: i64,
    sum: f64,
    min: f64,
    max: f64,
    first: f64,
    last: f64,
    first_time: i64,
    last_time: i64,
}

impl BucketAggregate {
    pub fn of_value(value: f64, time: i64, every_ms: u64) -> Self {
        let bucket = time - time.rem_euclid(every_ms.cast_signed());
        Self {
            bucket,
            count: 1,
            sum: value,
            min: value,
            max: value,
            first: value,
            last: value,
            first_time: time,
            last_time: time,
        }
    }

    /// At equal times, `other` counts as later.
    pub fn combine(&mut self, other: &Self) {
        self.count += other.count;
        self.sum += other.sum;
        self.min = self.min.min(other.min);
        self.max = self.max.max(other.max);
        if other.first_time < self.first_time {
            (self.first, self.first_time) = (other.first, other.first_time);
        }
        if other.last_time >= self.last_time {
            (self.last, self.last_time) = (other.last, other.last_time);
        }
    }
}

pub struct RollupWriter<'a> {
    file: FileWriter<'a>,
    devices: StringBuilder,
    fields: StringBuilder,
    aggregates: Vec<BucketAggregate>,
}

impl<'a> RollupWriter<'a> {
    pub fn new(node: NodeConnection<'a>) -> Self {
        Self {
            file: FileWriter::new(node, 0),
            devices: StringBuilder::new(),
            fields: StringBuilder::new(),
            aggregates: Vec::new(),
        }
    }

    /// Rows must be sorted by device, field and bucket.
    pub fn push(&mut self, device: &str, field: &str, aggregate: BucketAggregate) -> TaskResult<()> {
        if self.aggregates.len() == BATCH_ROWS {
            self.write_batch()?;
        }
        self.devices.append_value(device);
        self.fields.append_value(field);
        self.aggregates.push(aggregate);
        Ok(())
    }

    pub fn finish(mut self) -> TaskResult<()> {
        self.write_batch()?;
        self.file.finish()
    }

    fn write_batch(&mut self) -> TaskResult<()> {
        let rows = std::mem::take(&mut self.aggregates);
        let times = |value: fn(&BucketAggregate) -> i64| timestamps(rows.iter().map(value).map(Some));
        let numbers =
            |value: fn(&BucketAggregate) -> f64| Arc::new(Float64Array::from_iter_values(rows.iter().map(value)));
        let columns: Vec<ArrayRef> = vec![
            Arc::new(self.devices.finish()),
            Arc::new(self.fields.finish()),
            times(|row| row.bucket),
            Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.count))),
            numbers(|row| row.sum),
            numbers(|row| row.min),
            numbers(|row| row.max),
            numbers(|row| row.first),
            numbers(|row| row.last),
            times(|row| row.first_time),
            times(|row| row.last_time),
        ];
        self.file.write(&RecordBatch::try_new(rollup_schema(), columns)?)
    }
}

struct RollupColumns {
    device: StringArray,
    field: StringArray,
    bucket: TimestampMicrosecondArray,
    count: Int64Array,
    sum: Float64Array,
    min: Float64Array,
    max: Float64Array,
    first: Float64Array,
    last: Float64Array,
    first_time: TimestampMicrosecondArray,
    last_time: TimestampMicrosecondArray,
}

impl RollupColumns {
    fn key(&self, row: usize) -> (&str, &str, i64) {
        (self.device.value(row), self.field.value(row), self.bucket.value(row))
    }

    fn aggregate(&self, row: usize) -> BucketAggregate {
        BucketAggregate {
            bucket: self.bucket.value(row) / 1000,
            count: self.count.value(row),
            sum: self.sum.value(row),
            min: self.min.value(row),
            max: self.max.value(row),
            first: self.first.value(row),
            last: self.last.value(row),
            first_time: self.first_time.value(row) / 1000,
            last_time: self.last_time.value(row) / 1000,
        }
    }
}

impl SortedColumns for RollupColumns {
    fn from_batch(batch: &RecordBatch) -> TaskResult<Self> {
        Ok(Self {
            device: column(batch, "device")?,
            field: column(batch, "field")?,
            bucket: column(batch, "bucket")?,
            count: column(batch, "count")?,
            sum: column(batch, "sum")?,
            min: column(batch, "min")?,
            max: column(batch, "max")?,
            first: column(batch, "first")?,
            last: column(batch, "last")?,
            first_time: column(batch, "first_time")?,
            last_time: column(batch, "last_time")?,
        })
    }

    fn precedes(&self, row: usize, other: &Self, other_row: usize) -> bool {
        self.key(row) < other.key(other_row)
    }
}
