//! Loads a trace from a table in two passes: the first detects formats and counts, and the second stores the rows.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use node_formats::csv::{excerpt, words, CsvColumnSpec, CsvTable, CsvTableError, CsvTableRow};
use serde::de::IgnoredAny;
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;

use super::times::{TimeFormatDetector, TraceTimeFormat, TraceTimeParser, TraceTimeUnit};
use super::{ReplayTrace, TraceMessage, TracePreviewRow, TraceSummary, ROWS_MAX, TRACE_BYTES_MAX};
use crate::scenario::limits::{DEVICES_MAX, PAYLOAD_BYTES_MAX};

/// Maximum length of a device name, in bytes.
const NAME_BYTES_MAX: usize = 1_024;
/// Number of messages in the preview.
const PREVIEW_ROWS: usize = 3;

const COLUMNS: [CsvColumnSpec; 3] = [
    CsvColumnSpec {
        name: "device",
        aliases: &[
            "deviceid",
            "devicename",
            "client",
            "clientid",
            "sensor",
            "sensorid",
            "thing",
            "thingname",
            "machine",
        ],
    },
    CsvColumnSpec {
        name: "time",
        aliases: &[
            "timestamp",
            "ts",
            "datetime",
            "dateandtime",
            "eventtime",
            "epoch",
            "epochtime",
            "unixtime",
            "unix",
            "elapsed",
            "timestampms",
            "epochms",
            "unixms",
        ],
    },
    CsvColumnSpec {
        name: "payload",
        aliases: &[
            "message",
            "msg",
            "value",
            "data",
            "body",
            "telemetry",
            "reading",
            "json",
        ],
    },
];

/// `time_format` is the scenario's hint for the timestamps.
pub fn read(path: &Path, time_format: Option<TraceTimeFormat>) -> Result<ReplayTrace, CsvTableError> {
    let table = CsvTable::open(path, &COLUMNS)?;
    let [device, time, payload] = table.columns[..] else {
        return Err(CsvTableError::new("is empty"));
    };
    let date = table.names.iter().position(|name| words(name).concat() == "date");
    let columns = TraceColumns {
        table,
        device,
        time,
        payload,
        date,
    };
    let first = TraceFirstPass::pass(&columns, time_format)?;
    TraceSecondPass::pass(&columns, first)
}

/// The table and the indexes of its columns.
struct TraceColumns {
    table: CsvTable,
    device: usize,
    time: usize,
    payload: usize,
    /// A separate date column, used if the time column has only the time of day.
    date: Option<usize>,
}

/// The relevant cells of one row.
struct TraceRowCells<'a> {
    device: &'a str,
    time: Cow<'a, str>,
    payload: Cow<'a, str>,
    has_decimal_comma: bool,
}

impl TraceColumns {
    fn message<'a>(&self, row: &'a CsvTableRow) -> Result<TraceRowCells<'a>, CsvTableError> {
        let reject = |reason: String| CsvTableError::at(row.line, reason);
        self.table.check_width(row)?;
        let cell = |at: usize, name: &str| {
            let missing = || reject(format!("has {} cells and no {name}", row.width()));
            row.cell(at).ok_or_else(missing)
        };
        let device = cell(self.device, "device")?.trim();
        let device = device.strip_prefix('\u{feff}').unwrap_or(device);
        if device.is_empty() {
            return Err(reject("the device cell is empty; fill it in or delete the row".into()));
        }
        if device.len() > NAME_BYTES_MAX {
            let reason = format!(
                "the device name has {} bytes, but the maximum is {NAME_BYTES_MAX}",
                device.len()
            );
            return Err(reject(reason));
        }
        let time = cell(self.time, "time")?.trim();
        let date = self
            .date
            .and_then(|at| row.cell(at))
            .filter(|_| time.contains(':') && time.len() <= 15);
        let payload = cell(self.payload, "payload")?;
        if payload.len() > PAYLOAD_BYTES_MAX as usize {
            let reason = format!(
                "the payload has {} bytes, but the maximum is {PAYLOAD_BYTES_MAX}",
                payload.len()
            );
            return Err(reject(reason));
        }
        for text in [device, time, payload] {
            // Reject curly quotes around a cell, or in JSON that has no straight quotes.
            let is_curly = |c: char| matches!(c, '“' | '”' | '„');
            let is_json = text.starts_with(['{', '[']) && !text.contains('"');
            if text.starts_with(is_curly) || is_json && text.contains(is_curly) {
                return Err(reject(format!(
                    "{:?} contains curly quotes; use straight quotes",
                    excerpt(text)
                )));
            }
        }
        let has_decimal_comma = self.table.separator != ',' && !row.is_quoted(self.payload) && is_comma_number(payload);
        Ok(TraceRowCells {
            device,
            time: match date {
                Some(date) if !date.is_empty() => format!("{date} {time}").into(),
                _ => time.into(),
            },
            payload: if has_decimal_comma {
                payload.replace(',', ".").into()
            } else {
                payload.into()
            },
            has_decimal_comma,
        })
    }
}

/// Whether `text` is a number with a decimal comma, such as `-21,5`.
fn is_comma_number(text: &str) -> bool {
    let digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let parts = text.strip_prefix('-').unwrap_or(text).split_once(',');
    parts.is_some_and(|(whole, fraction)| digits(whole) && digits(fraction))
}

/// The results of the first pass.
struct TraceFirstPass {
    clock: TraceTimeParser,
    /// Series index by device name; `counts` has the number of rows in each series.
    names: BTreeMap<String, usize>,
    counts: Vec<u32>,
    rows: usize,
    bytes: usize,
}

impl TraceFirstPass {
    fn pass(columns: &TraceColumns, time_format: Option<TraceTimeFormat>) -> Result<Self, CsvTableError> {
        let table = &columns.table;
        // The column name may include a unit, as in `time_ms` or `Time [s]`.
        let name = words(&table.names[columns.time]);
        let unit = name.last().and_then(|time_format| {
            TraceTimeUnit::parse(time_format).or(time_format.ends_with("ms").then_some(TraceTimeUnit::Millis))
        });
        let mut survey = TimeFormatDetector::new(table.separator, unit, time_format);
        let (mut names, mut counts) = (BTreeMap::<String, usize>::new(), Vec::new());
        let (mut rows, mut bytes) = (0, 0);
        let (mut reader, mut row) = (table.rows()?, CsvTableRow::default());
        while reader.next(&mut row)? {
            let message = columns.message(&row)?;
            survey.row(row.line, &message.time)?;
            (rows, bytes) = (rows + 1, bytes + message.payload.len());
            let series_index = match names.get(message.device) {
                Some(series_index) => *series_index,
                None => {
                    names.insert(message.device.to_owned(), counts.len());
                    counts.push(0u32);
                    counts.len() - 1
                }
            };
            counts[series_index] += 1;
            for (count, limit, what) in [
                (rows, ROWS_MAX, "rows"),
                (bytes, TRACE_BYTES_MAX, "payload bytes"),
                (counts.len(), DEVICES_MAX as usize, "devices"),
            ] {
                if count > limit {
                    let reason = format!("exceeds the limit of {limit} {what}; split it into smaller files");
                    return Err(CsvTableError::new(reason));
                }
            }
        }
        Ok(Self {
            clock: survey.finish(counts.len())?,
            names,
            counts,
            rows,
            bytes,
        })
    }
}

/// Counts one kind of anomaly and keeps the first example.
#[derive(Default)]
struct TraceAnomalyCount {
    count: usize,
    line: u64,
    example: String,
}

impl TraceAnomalyCount {
    fn add(&mut self, line: u64, example: &str) {
        if self.count == 0 {
            (self.line, self.example) = (line, excerpt(example));
        }
        self.count += 1;
    }

    fn note(&self, text: impl Fn(&Self) -> String) -> Option<String> {
        (self.count > 0).then(|| text(self))
    }
}

/// The state of the second pass, which stores the rows.
#[derive(Default)]
struct TraceSecondPass {
    payloads: Vec<u8>,
    /// Per series: the time, payload offset and payload length of each message.
    series: Vec<Vec<(i64, u32, u32)>>,
    preview: Vec<TracePreviewRow>,
    unsorted: TraceAnomalyCount,
    repeated: TraceAnomalyCount,
    commas: TraceAnomalyCount,
    invalid_json: TraceAnomalyCount,
}

impl TraceSecondPass {
    fn pass(columns: &TraceColumns, first: TraceFirstPass) -> Result<ReplayTrace, CsvTableError> {
        let mut this = Self {
            payloads: Vec::with_capacity(first.bytes),
            series: first
                .counts
                .iter()
                .map(|count| Vec::with_capacity(*count as usize))
                .collect(),
            ..Self::default()
        };
        let (mut reader, mut row) = (columns.table.rows()?, CsvTableRow::default());
        while reader.next(&mut row)? {
            let message = columns.message(&row)?;
            let changed = || CsvTableError::at(row.line, "was modified while it was being read; try again");
            let at = first.clock.micros(&message.time).ok_or_else(|| {
                let reason = format!("{:?} is not a valid time, or is out of range", excerpt(&message.time));
                CsvTableError::at(row.line, reason)
            })?;
            let series_index = *first.names.get(message.device).ok_or_else(changed)?;
            if this.payloads.len() + message.payload.len() > first.bytes {
                return Err(changed());
            }
            this.row(row.line, series_index, at, &message, first.clock.is_time_of_day())?;
        }
        let lowest = this.series.iter().flatten().map(|row| row.0).min();
        let highest = this.series.iter().flatten().map(|row| row.0).max();
        let (Some(lowest), Some(highest)) = (lowest, highest) else {
            return Err(CsvTableError::new("is empty"));
        };
        let since = |at: i64| at.abs_diff(lowest);
        let length_us = since(highest);
        let summary = this.summary(&columns.table, &first, lowest, length_us);
        let series = this.series.into_iter().map(|mut series_index| {
            if !series_index.is_sorted_by_key(|row| row.0) {
                series_index.sort_by_key(|row| row.0);
            }
            let to_message = |(at, start, length)| TraceMessage {
                at_us: since(at),
                start,
                length,
            };
            series_index.into_iter().map(to_message).collect()
        });
        Ok(ReplayTrace {
            series: series.collect(),
            payloads: Arc::new(this.payloads),
            length_us,
            summary: Arc::new(summary),
        })
    }

    fn row(
        &mut self,
        line: u64,
        series_index: usize,
        at: i64,
        message: &TraceRowCells<'_>,
        is_of_day: bool,
    ) -> Result<(), CsvTableError> {
        let payload = message.payload.as_bytes();
        if let Some((before, start, length)) = self.series[series_index].last().copied() {
            if before > at && is_of_day {
                let reason = format!(
                    "{:?} goes back in time for device {:?}; traces that cross midnight need dates",
                    message.time, message.device
                );
                return Err(CsvTableError::at(line, reason));
            }
            if before > at {
                self.unsorted.add(line, message.device);
            }
            let (start, end) = (start as usize, start as usize + length as usize);
            if before == at && self.payloads[start..end] == *payload {
                self.repeated.add(line, message.device);
            }
        }
        if message.has_decimal_comma {
            self.commas.add(line, &message.payload);
        }
        if message.payload.starts_with(['{', '[']) && serde_json::from_slice::<IgnoredAny>(payload).is_err() {
            self.invalid_json.add(line, &message.payload);
        }
        let offset = u32::try_from(self.payloads.len()).unwrap_or(u32::MAX);
        self.series[series_index].push((at, offset, payload.len() as u32));
        self.payloads.extend_from_slice(payload);
        let is_early = self.preview.len() < PREVIEW_ROWS || self.preview.last().is_some_and(|last| at < last.at_us);
        if is_early {
            let position = self.preview.partition_point(|preview| preview.at_us <= at);
            let preview = TracePreviewRow {
                when: String::new(),
                device: excerpt(message.device),
                payload: excerpt(&message.payload),
                at_us: at,
            };
            self.preview.insert(position, preview);
            self.preview.truncate(PREVIEW_ROWS);
        }
        Ok(())
    }

    fn summary(&mut self, table: &CsvTable, first: &TraceFirstPass, lowest: i64, length_us: u64) -> TraceSummary {
        let when = |at: i64| {
            if first.clock.is_dated() {
                date(at, first.clock.zone().is_some())
            } else {
                format!("+{:.3} s", (at - lowest) as f64 / 1e6)
            }
        };
        let mut preview = std::mem::take(&mut self.preview);
        preview
            .iter_mut()
            .for_each(|preview| preview.when = when(preview.at_us));
        let is_instant = length_us == 0 && first.rows > 1;
        let notes = [
            is_instant.then(|| "all rows have the same time and are sent simultaneously".to_owned()),
            self.unsorted.note(|found| {
                format!(
                    "{} rows (first on line {}) are out of order for their device; they are replayed in time order",
                    found.count, found.line
                )
            }),
            self.repeated.note(|found| {
                format!(
                    "{} rows (first on line {}) repeat the previous row of their device; they are sent again",
                    found.count, found.line
                )
            }),
            self.commas.note(|found| {
                format!(
                    "{} payloads are numbers with a decimal comma and are sent with a \
                 decimal point, such as {} on line {}; quoted payloads are sent unchanged",
                    found.count, found.example, found.line
                )
            }),
            self.invalid_json.note(|found| {
                format!(
                    "{} payloads start like JSON but are invalid, first on line {}: {}",
                    found.count, found.line, found.example
                )
            }),
        ];
        let seconds = length_us as f64 / 1e6;
        TraceSummary {
            rows: first.rows,
            devices: first.counts.len(),
            seconds,
            rate: first.rows as f64 / seconds.max(1.0),
            time: first.clock.unit(),
            zone: first.clock.zone(),
            encoding: table.encoding(),
            separator: table.separator,
            first: preview,
            notes: notes.into_iter().flatten().collect(),
        }
    }
}

/// Formats a time as RFC 3339, omitting the zone if the trace has none.
fn date(at_us: i64, has_zone: bool) -> String {
    let timestamp = OffsetDateTime::from_unix_timestamp_nanos(i128::from(at_us) * 1_000).ok();
    let text = timestamp
        .and_then(|timestamp| timestamp.format(&Rfc3339).ok())
        .unwrap_or_default();
    if has_zone {
        text
    } else {
        text.trim_end_matches('Z').to_owned()
    }
}
