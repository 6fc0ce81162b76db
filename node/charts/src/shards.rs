//! Answers scans from the messages that the shards retain for named devices, without `holdfast-worker`.

use std::collections::BTreeMap;

use actors::device::DeviceView;
use actors::feed::TelemetryRecord;
use actors::id::DeviceKey;
use cluster::api::{TelemetryQuery, TelemetryRow};
use node_api::charts::{ChartOmission, ChartOmissionKind, ChartTime};
use serde_json::Value;
use worker_protocol::row::MessageRow;
use worker_protocol::schema::PATH_DEPTH_MAX;

use crate::fields::stored_paths;
use crate::members::{renewed, ChartMembers};
use crate::query::{ChartQuery, CLOCK_AHEAD_MS};
use crate::scan::{RowKey, Scan, ScanKeys, ScanRow, StoredPath, ValueStats};
use crate::unread::{UnreadValues, ARRAYS_MAX};
use crate::{omission, time_text, ChartError, ChartService};

const PAGE_ROWS: u32 = 1_000;
/// The oldest messages of a range that are checked for expiry.
const CHECKED_ROWS: u32 = 100;
const MESSAGES_MAX: usize = 2_000_000;
/// Each takes 24 bytes.
const VALUES_MAX: usize = 6_000_000;
/// As many as the archive has columns.
const PATHS_MAX: usize = 1_000;

#[derive(Default)]
pub struct ShardReadings {
    pub paths: Vec<StoredPath>,
    positions: BTreeMap<StoredPath, usize>,
    /// By device, component and stream, in the order of arrival.
    readings: BTreeMap<RowKey, Vec<ShardReading>>,
    values: usize,
    pub omissions: Vec<ChartOmission>,
    pub unread: UnreadValues,
}

struct ShardReading {
    time: i64,
    path: usize,
    /// NaN for a text that is no number.
    value: f64,
}

impl ShardReadings {
    /// `reason` says why the archive is not read.
    pub async fn load(
        service: ChartService<'_>,
        query: &ChartQuery,
        members: &ChartMembers,
        reason: &str,
    ) -> Result<Self, ChartError> {
        let (mut all, mut messages) = (Self::default(), 0);
        let mut is_incomplete = members.views.len() < members.groups.len();
        let mut retained_from = None;
        for view in &members.views {
            let first = all.read_device(service, query, view, &mut messages).await?;
            // Messages before the first one that was read have expired, unless they precede the range.
            if view.first_seq > 1 && first.is_none_or(|(seq, _)| seq <= view.first_seq) {
                let is_silent = view.last_telemetry_at.is_none_or(|last| last < query.range.from);
                is_incomplete |= !is_silent;
                retained_from = retained_from.max(first.map(|(_, time)| time));
            }
        }
        if is_incomplete {
            let before = retained_from.map(|time| format!(" that arrived before {}", time_text(time)));
            let message = format!(
                "Readings{} are no longer retained by the shards, and were not read from the archive: {reason}.",
                before.unwrap_or_default()
            );
            all.omissions.push(omission(ChartOmissionKind::History, None, message));
        }
        Ok(all)
    }

    /// Returns the sequence number and the ingestion time of the first message that it read.
    async fn read_device(
        &mut self,
        service: ChartService<'_>,
        query: &ChartQuery,
        view: &DeviceView,
        messages: &mut usize,
    ) -> Result<Option<(u64, i64)>, ChartError> {
        let (client, mut first) = (service.client, None);
        let device = DeviceKey::new(client.tenant, view.id.clone());
        let mut next = first_page(query, PAGE_ROWS);
        loop {
            let page = renewed(client).telemetry(&device, next.clone()).await?;
            first = first.or(page.rows.first().map(|row| (row.seq, row.enqueued_at.0 as i64)));
            *messages += page.rows.len();
            self.add(
                query,
                &service.archive.message_rows(client.tenant, records(view, page.rows))?,
            );
            if *messages > MESSAGES_MAX || self.values > VALUES_MAX {
                return Err(ChartError::TooLarge);
            }
            let Some(after_seq) = page.next else { return Ok(first) };
            // Once the start is found, the shard need not search for it again.
            (next.after_seq, next.from) = (after_seq, next.from.filter(|_| first.is_none()));
        }
    }

    pub fn add(&mut self, query: &ChartQuery, rows: &[MessageRow]) {
        let (selected, times) = (stored_paths(&query.fields), query.times());
        for row in rows {
            let time = if query.time == ChartTime::Stored {
                row.enqueued_at
            } else {
                row.time
            };
            if !times.contains(&time) || query.stream.as_ref().is_some_and(|stream| *stream != row.stream) {
                continue;
            }
            let json = row.decoded.as_ref().map_or(&row.payload[..], String::as_bytes);
            let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
            let Ok(body) = serde_json::from_slice::<Value>(json) else {
                if !json.is_empty() {
                    self.unread.undecodable.add(&row.device);
                }
                continue;
            };
            let mut readings = Vec::new();
            let mut add = |path: &[String], value: &Value| {
                if value.get(0).is_some() && !path.is_empty() && self.unread.arrays.len() < ARRAYS_MAX {
                    self.unread.arrays.insert(path.to_vec());
                }
                if let Some((value, path)) = number(value).and_then(|value| Some((value, self.position(path)?))) {
                    readings.push(ShardReading { time, path, value });
                }
            };
            if selected.is_empty() {
                visit_leaves(&mut Vec::new(), &body, &mut add);
            } else if query.has_components {
                // A component may also nest the field, and which components exist is not known yet.
                visit_leaves(&mut Vec::new(), &body, &mut |path, value| {
                    if !selected.iter().any(|it| it == path)
                        && path.get(1..).is_some_and(|rest| selected.iter().any(|it| it == rest))
                    {
                        add(path, value);
                    }
                });
            }
            for path in &selected {
                add(path, actors::expr::lookup(&body, path).unwrap_or(&Value::Null));
            }
            if body.is_array() && readings.is_empty() {
                self.unread.lists.add(&row.device);
            }
            // Below feature level 3, only the property names the component.
            let named = row
                .properties
                .iter()
                .find(|(name, _)| name == "$.sub" || name == "dt-subject");
            let component = row.component.as_ref().or(named.map(|(_, component)| component));
            let key = RowKey {
                device: row.device.clone(),
                component: component.cloned().unwrap_or_default(),
                stream: row.stream.clone(),
                ..RowKey::default()
            };
            self.values += readings.len();
            self.readings.entry(key).or_default().append(&mut readings);
        }
    }

    /// The rows distinguish all devices, components and streams.
    pub fn scan(&self, scan: Scan<'_>) -> Vec<ScanRow> {
        let wanted = Vec::from_iter(
            self.paths
                .iter()
                .map(|path| scan.paths.iter().position(|it| it == path)),
        );
        let mut rows = Vec::new();
        for (key, readings) in &self.readings {
            let line = match scan.keys {
                ScanKeys::AllDevices | ScanKeys::OneLine => Some(0),
                ScanKeys::Devices(ids) => ids.contains(&key.device.as_str()).then_some(0),
                ScanKeys::Lines(lines) => lines.get(key.device.as_str()).copied(),
            };
            let Some(line) = line else { continue };
            let mut buckets = BTreeMap::<usize, BTreeMap<usize, ValueStats>>::new();
            for reading in readings {
                let Some(position) = wanted[reading.path] else { continue };
                let bucket = scan.buckets.map_or(0, |buckets| buckets.index_of(reading.time));
                let stats = ValueStats::of(reading.time, Some(reading.value).filter(|value| !value.is_nan()));
                buckets
                    .entry(bucket)
                    .or_default()
                    .entry(position)
                    .or_default()
                    .merge(&stats);
            }
            rows.extend(buckets.into_iter().map(|(bucket, values)| ScanRow {
                key: RowKey {
                    line,
                    bucket,
                    ..key.clone()
                },
                values: values.into_iter().collect(),
                gaps: 0,
            }));
        }
        rows
    }

    fn position(&mut self, path: &[String]) -> Option<usize> {
        if !self.positions.contains_key(path) && self.paths.len() < PATHS_MAX {
            self.positions.insert(path.to_vec(), self.paths.len());
            self.paths.push(path.to_vec());
        }
        self.positions.get(path).copied()
    }
}

/// Whether the shards retain messages of the range that have expired in the archive.
pub async fn outlive_archive(
    service: ChartService<'_>,
    query: &ChartQuery,
    members: &ChartMembers,
) -> Result<bool, ChartError> {
    let client = service.client;
    for view in &members.views {
        let device = DeviceKey::new(client.tenant, view.id.clone());
        let page = renewed(client)
            .telemetry(&device, first_page(query, CHECKED_ROWS))
            .await?;
        if service.archive.has_expired(client.tenant, records(view, page.rows))? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn first_page(query: &ChartQuery, limit: u32) -> TelemetryQuery {
    TelemetryQuery {
        after_seq: 0,
        from: Some(query.range.from.minus_millis(CLOCK_AHEAD_MS as u64)),
        to: None,
        limit,
    }
}

fn records(view: &DeviceView, rows: Vec<TelemetryRow>) -> Vec<TelemetryRecord> {
    let record = |row: TelemetryRow| TelemetryRecord {
        device: view.id.clone(),
        seq: row.seq,
        at: row.enqueued_at,
        term: 0,
        index: 0,
        will: row.will,
        telemetry: row.telemetry,
    };
    rows.into_iter().map(record).collect()
}

/// Booleans are 0 and 1, and a text that is no number is NaN.
fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Number(number) => number.as_f64(),
        Value::Bool(flag) => Some(u8::from(*flag).into()),
        Value::String(text) => Some(
            text.trim()
                .parse()
                .ok()
                .filter(|it: &f64| it.is_finite())
                .unwrap_or(f64::NAN),
        ),
        _ => None,
    }
}

pub fn visit_leaves(path: &mut Vec<String>, value: &Value, visit: &mut dyn FnMut(&[String], &Value)) {
    let Value::Object(members) = value else {
        return visit(path, value);
    };
    if path.len() < PATH_DEPTH_MAX {
        for (key, member) in members {
            path.push(key.clone());
            visit_leaves(path, member, visit);
            path.pop();
        }
    }
}
