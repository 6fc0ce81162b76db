//! Writes the SQL of a scan, and reads its rows.

use std::ops::Range;

use actors::time_zone::TimeZone;
use node_api::charts::ChartTime;
use node_api::sql::SqlRequest;
use node_base::rfc3339;
use serde_json::{json, Value};
use worker_protocol::file::rollup_table;

use super::columns::{literal, TelemetryColumns};
use crate::buckets::ChartBuckets;
use crate::query::{ChartQuery, CLOCK_AHEAD_MS};
use crate::scan::{RowKey, Scan, ScanDetail, ScanKeys, ScanPiece, ScanRow, ValueStats};
use crate::time_text;

/// Up to this many devices are also listed in the condition, so that the engine skips the others' files and shards.
const LISTED_DEVICES_MAX: usize = 64;
/// The key, the component, the stream, the bucket and the number of messages.
const FIXED_COLUMNS: usize = 5;

/// The columns of the result for one path.
pub struct PathAggregates {
    position: usize,
    /// Projected from the table.
    inputs: Vec<String>,
    /// Each expression, with what it computes.
    outputs: Vec<(Aggregate, String)>,
    rollup_field: String,
}

#[derive(Clone, Copy)]
enum Aggregate {
    Count,
    NotNumbers,
    Sum,
    Min,
    Max,
    LatestTime,
    Latest,
}

impl PathAggregates {
    /// `None` if no message has the path.
    pub fn new(columns: &TelemetryColumns, scan: Scan<'_>, piece: &ScanPiece, position: usize) -> Option<Self> {
        let path = &scan.paths[position];
        let sql = columns.path_sql(path)?;
        let (value, rollup_field) = (format!("v{position}"), literal(&columns.rollup_field(path)));
        let mut inputs = Vec::new();
        let (only, [count, sum, min, max, time, latest]) = if piece.rollup_ms.is_some() {
            let all = [
                "sum(t.count)",
                "sum(t.sum)",
                "min(t.min)",
                "max(t.max)",
                "max(t.last_time)",
            ];
            let [count, sum, min, max, time] = all.map(str::to_owned);
            let latest = "last(t.last, t.last_time)".to_owned();
            (
                format!("t.field = {rollup_field}"),
                [count, sum, min, max, time, latest],
            )
        } else {
            inputs.push(format!("{} AS {value}", sql.number));
            let [count, sum, min, max] = ["count", "sum", "min", "max"].map(|name| format!("{name}({value})"));
            let latest = format!("last_value({value} ORDER BY t.at, t.seq, t.item)");
            let time = "max(t.at)".to_owned();
            (format!("{value} IS NOT NULL"), [count, sum, min, max, time, latest])
        };
        let filtered = |call: String| format!("{call} FILTER (WHERE {only})");
        let plain = |call: String| {
            if piece.rollup_ms.is_some() {
                filtered(call)
            } else {
                call
            }
        };
        let mut outputs = vec![(Aggregate::Count, format!("CAST({} AS bigint)", plain(count)))];
        if let Some(text) = sql.text.filter(|_| piece.rollup_ms.is_none() && scan.buckets.is_none()) {
            inputs.push(format!("{text} AS x{position}"));
            let texts = format!("count(x{position}) FILTER (WHERE {value} IS NULL)");
            outputs.push((Aggregate::NotNumbers, texts));
        }
        if scan.detail >= ScanDetail::Aggregates {
            outputs.extend([
                (Aggregate::Sum, plain(sum)),
                (Aggregate::Min, plain(min)),
                (Aggregate::Max, plain(max)),
            ]);
        }
        if scan.detail == ScanDetail::Latest {
            outputs.extend([
                (Aggregate::LatestTime, filtered(time)),
                (Aggregate::Latest, filtered(latest)),
            ]);
        }
        Some(Self {
            position,
            inputs,
            outputs,
            rollup_field,
        })
    }

    /// The size of its part of the statement.
    pub fn text_bytes(&self) -> usize {
        let outputs = self.outputs.iter().map(|(_, output)| output);
        let parts = self.inputs.iter().chain(outputs).chain([&self.rollup_field]);
        parts.map(|part| part.len() + 12).sum()
    }
}

pub struct ScanStatement<'a> {
    pub query: &'a ChartQuery,
    pub columns: &'a TelemetryColumns,
    pub scan: Scan<'a>,
    pub piece: &'a ScanPiece,
    pub paths: &'a [PathAggregates],
}

impl ScanStatement<'_> {
    /// Names and other text of users are parameters, so that their length is not limited by that of a statement.
    pub fn request(&self) -> SqlRequest {
        let mut parameters = Vec::new();
        let mut parameter = |text: String| {
            parameters.push(Value::String(text));
            format!("${}", parameters.len())
        };
        let mut conditions = self.range_conditions();
        if let Some(stream) = &self.query.stream {
            conditions.push(format!("coalesce(t.stream, '') = {}", parameter(stream.clone())));
        }
        let (key, devices) = match self.scan.keys {
            ScanKeys::AllDevices => ("t.device", None),
            ScanKeys::Devices(ids) => ("t.device", Some(ids.iter().map(|id| (*id, 0)).collect())),
            ScanKeys::Lines(lines) => ("m.line", Some(lines.clone())),
            ScanKeys::OneLine => ("", None),
        };
        let mut join = String::new();
        if let Some(devices) = devices {
            let is_listed = devices.len() <= LISTED_DEVICES_MAX;
            if is_listed {
                let ids = Vec::from_iter(devices.keys().map(|id| literal(id)));
                conditions.push(format!("t.device IN ({})", ids.join(", ")));
            }
            if !is_listed || key == "m.line" {
                let members = parameter(json!(devices).to_string());
                // The limit tells the engine that this side is small, so that it does not repartition the readings.
                join = format!(
                    "(SELECT key AS id, CAST(value AS int) AS line FROM json_each_text(CAST({members} AS json)) \
                     LIMIT {}) m JOIN ",
                    devices.len()
                );
            }
        }
        let component = match self.piece.rollup_ms {
            Some(_) => self.columns.component_sql().map(|_| "t.component".to_owned()),
            None => self.columns.component_sql(),
        };
        let component = component.and_then(|component| match self.scan.components {
            None => Some(component),
            Some([]) => None,
            Some(names) => {
                let names = Vec::from_iter(names.iter().map(|name| parameter((*name).to_owned())));
                Some(format!(
                    "CASE WHEN {component} IN ({}) THEN {component} END",
                    names.join(", ")
                ))
            }
        });
        let has_streams = self.scan.buckets.is_none() || key == "t.device";
        let keys = [
            (!key.is_empty()).then(|| key.to_owned()),
            component.as_ref().map(|_| "t.part".to_owned()),
            has_streams.then(|| "t.stream".to_owned()),
            self.scan.buckets.map(bucket_start),
        ];
        let groups = (1..).zip(&keys).filter(|(_, key)| key.is_some());
        let groups = Vec::from_iter(groups.map(|(number, _)| number.to_string())).join(", ");
        let has_gaps = key == "t.device" && self.scan.buckets.is_none() && self.piece.rollup_ms.is_none();
        let keys = keys.iter().map(|key| key.as_deref().unwrap_or("0"));
        let keys = keys.chain([if has_gaps { "count(*)" } else { "0" }]);
        let outputs = self.paths.iter().flat_map(|path| &path.outputs);
        let outputs = keys.chain(outputs.map(|(_, output)| output.as_str())).zip(0..);
        let outputs = Vec::from_iter(outputs.map(|(output, number)| format!("{output} AS c{number}"))).join(", ");
        let (table, mut inputs) = self.table();
        inputs.extend(component.map(|component| format!("{component} AS part")));
        let (inputs, conditions) = (inputs.join(", "), conditions.join(" AND "));
        let on = if join.is_empty() { "" } else { " ON t.device = m.id" };
        SqlRequest {
            query: format!(
                "SELECT {outputs} FROM {join}(SELECT {inputs} FROM {table} t WHERE {conditions}) t{on} GROUP BY {groups}"
            ),
            parameters,
            time_zone: None,
        }
    }

    /// `None` for a row without values or gaps.
    pub fn read_row(&self, cells: &[Value]) -> Option<ScanRow> {
        let (keys, mut cells) = (cells.get(..FIXED_COLUMNS)?, cells[FIXED_COLUMNS..].iter());
        let text = |cell: &Value| cell.as_str().unwrap_or_default().to_owned();
        let time = |cell: &Value| Some(rfc3339::parse(cell.as_str()?)?.0 as i64);
        let mut values = Vec::new();
        for path in self.paths {
            let (mut stats, mut latest_time) = (ValueStats::default(), None);
            for ((aggregate, _), cell) in path.outputs.iter().zip(&mut cells).filter(|(_, cell)| !cell.is_null()) {
                // A sum that overflowed is text.
                let (number, count) = (cell.as_f64().unwrap_or(f64::NAN), cell.as_u64().unwrap_or(0));
                match aggregate {
                    Aggregate::Count => stats.count = count,
                    Aggregate::NotNumbers => stats.not_numbers = count,
                    Aggregate::Sum => stats.sum = number,
                    Aggregate::Min => stats.min = number,
                    Aggregate::Max => stats.max = number,
                    Aggregate::LatestTime => latest_time = Some(time(cell).unwrap_or(0)),
                    Aggregate::Latest => stats.latest = latest_time.map(|time| (time, number)),
                }
            }
            if stats.count + stats.not_numbers > 0 {
                values.push((path.position, stats));
            }
        }
        let bucket = self.scan.buckets.zip(time(&keys[3]));
        let key = RowKey {
            device: text(&keys[0]),
            line: keys[0].as_u64().unwrap_or(0) as usize,
            component: text(&keys[1]),
            stream: text(&keys[2]),
            bucket: bucket.map_or(0, |(buckets, time)| buckets.index_of(time)),
        };
        let counts = values.iter().map(|(_, stats)| stats.count + stats.not_numbers);
        let gaps = keys[4].as_u64().unwrap_or(0).saturating_sub(counts.max().unwrap_or(0));
        (!values.is_empty() || gaps > 0).then_some(ScanRow { key, values, gaps })
    }

    fn range_conditions(&self) -> Vec<String> {
        if self.piece.rollup_ms.is_none() {
            return message_conditions(self.query, &self.piece.times);
        }
        let fields = Vec::from_iter(self.paths.iter().map(|path| path.rollup_field.as_str()));
        vec![
            within("t.bucket", &self.piece.times),
            format!("t.field IN ({})", fields.join(", ")),
        ]
    }

    /// The table, and the columns that are read from it.
    fn table(&self) -> (String, Vec<String>) {
        let (table, fixed, time) = match self.piece.rollup_ms {
            Some(width) => {
                // A rollup bucket that spans two buckets counts in that of its first reading.
                let is_aligned = self.scan.buckets.is_none_or(|buckets| buckets.is_aligned_to(width));
                let fixed = "t.field, t.count, t.sum, t.min, t.max, t.last, t.last_time";
                let time = if is_aligned { "bucket" } else { "first_time" };
                (rollup_table(width as u64), fixed, time)
            }
            None if self.query.time == ChartTime::Stored => ("telemetry".to_owned(), "t.seq, t.item", "enqueued_at"),
            None => ("telemetry".to_owned(), "t.seq, t.item", "time"),
        };
        let mut inputs = vec![format!("t.device, t.stream, {fixed}, t.{time} AS at")];
        inputs.extend(self.paths.iter().flat_map(|path| path.inputs.clone()));
        (table, inputs)
    }
}

/// Selects the messages of a time range in `telemetry t`.
pub fn message_conditions(query: &ChartQuery, times: &Range<i64>) -> Vec<String> {
    match query.time {
        ChartTime::Device => vec![within("t.time", times)],
        ChartTime::Stored => {
            let skips_files = format!("t.time < '{}'", time_text(times.end + CLOCK_AHEAD_MS));
            vec![within("t.enqueued_at", times), skips_files]
        }
    }
}

fn within(column: &str, times: &Range<i64>) -> String {
    format!(
        "{column} >= '{}' AND {column} < '{}'",
        time_text(times.start),
        time_text(times.end)
    )
}

fn bucket_start(buckets: &ChartBuckets) -> String {
    match (buckets.is_daily(), buckets.zone) {
        (false, _) => format!("date_bin('{} seconds', t.at)", buckets.step_ms / 1_000),
        (true, zone) => {
            let days = buckets.step_ms / crate::buckets::DAY_MS;
            let zone = (zone != TimeZone::UTC).then(|| format!(", {}", literal(zone.name())));
            format!("time_bucket('{days} days', t.at{})", zone.unwrap_or_default())
        }
    }
}
