//! Builds the series of one device from its stored messages, and explains a series that is empty or incomplete.

use std::collections::BTreeSet;

use actors::event_time::TimeError;
use actors::expr::{self, lookup};
use actors::time::Timestamp;
use cluster::api::TelemetryRow;
use node_api::series::SeriesView;
use serde_json::Value;

use super::aggregator::SeriesAggregator;
use super::{series_point, SeriesQuery};

/// Number of messages sampled for the field names that a hint suggests.
const SAMPLED_MESSAGES_MAX: u64 = 20;
const SUGGESTIONS_MAX: usize = 12;
const SUGGESTION_BYTES_MAX: usize = 100;

struct ValueSeries {
    series: SeriesAggregator,
    /// Number of messages that contain the value, regardless of its type or timestamp.
    present: u64,
    not_numbers: u64,
    unreadable_times: u64,
}

pub(super) struct SeriesBuilder<'a> {
    query: &'a SeriesQuery,
    /// In the order of the query's values.
    values: Vec<ValueSeries>,
    messages: u64,
    /// Names of the numeric fields in the sampled messages.
    suggestions: BTreeSet<String>,
    time_error: Option<TimeError>,
}

impl<'a> SeriesBuilder<'a> {
    pub fn new(query: &'a SeriesQuery) -> Self {
        let values = query.values.iter().map(|_| ValueSeries {
            series: SeriesAggregator::new(query.plan),
            present: 0,
            not_numbers: 0,
            unreadable_times: 0,
        });
        Self {
            query,
            values: values.collect(),
            messages: 0,
            suggestions: BTreeSet::new(),
            time_error: None,
        }
    }

    pub fn add(&mut self, rows: &[TelemetryRow]) {
        let query = self.query;
        let is_selected = |row: &&TelemetryRow| {
            let stream = query.stream.as_ref();
            row.enqueued_at >= query.stored.0 && stream.is_none_or(|stream| *stream == row.telemetry.stream)
        };
        for row in rows.iter().filter(is_selected) {
            self.messages += 1;
            let Ok(body) = serde_json::from_slice::<Value>(&row.telemetry.body) else {
                continue;
            };
            if self.messages <= SAMPLED_MESSAGES_MAX {
                collect_numbers("body", &body, &mut self.suggestions);
            }
            let time = self.time_of(row, &body);
            for (value, name) in self.values.iter_mut().zip(&query.values) {
                let number = match lookup(&body, &name.steps[1..]) {
                    None | Some(Value::Null) => continue,
                    Some(Value::Number(number)) => number.as_f64(),
                    // Booleans are plotted as 0 and 1.
                    Some(Value::Bool(is)) => Some(f64::from(u8::from(*is))),
                    Some(_) => None,
                };
                value.present += 1;
                match (time, number) {
                    (Err(error), _) => {
                        value.unreadable_times += 1;
                        self.time_error = Some(error);
                    }
                    (Ok(at), Some(number)) => value.series.add(at, number),
                    (Ok(at), None) => value.not_numbers += u64::from((query.plan.from..query.plan.to).contains(&at)),
                }
            }
        }
    }

    fn time_of(&self, row: &TelemetryRow, body: &Value) -> Result<Timestamp, TimeError> {
        let Some(source) = &self.query.time else {
            return Ok(row.enqueued_at);
        };
        let event_time = source.read(&row.telemetry, |name| {
            expr::ExprValue::of_json(lookup(body, &name.steps[1..]))
        })?;
        Ok(event_time.unwrap_or(row.enqueued_at))
    }

    pub fn finish(mut self, device: &str) -> Vec<SeriesView> {
        let query = self.query;
        let values = std::mem::take(&mut self.values).into_iter().zip(&query.values);
        let views = values.map(|(value, name)| SeriesView {
            device: device.to_owned(),
            value: name.to_string(),
            hint: self.hint(&name.to_string(), &value),
            not_numbers: value.not_numbers,
            unreadable_times: query.time.as_ref().map(|_| value.unreadable_times),
            points: value.series.points(query.fill).iter().map(series_point).collect(),
        });
        views.collect()
    }

    fn hint(&self, name: &str, value: &ValueSeries) -> Option<String> {
        if self.messages == 0 {
            let of_stream = if self.query.stream.is_some() {
                " of this stream"
            } else {
                ""
            };
            return Some(format!("no messages{of_stream} were stored in this period"));
        }
        if value.present == 0 {
            let known: Vec<&str> = self.suggestions.iter().map(String::as_str).collect();
            return Some(match known.is_empty() {
                true => format!("no message has {name}"),
                false => format!("no message has {name}; messages have {}", known.join(", ")),
            });
        }
        let (source, error) = self.query.time.as_ref().zip(self.time_error)?;
        let count = value.unreadable_times;
        (count > 0).then(|| format!("{count} messages with {name} were skipped: {}", source.describe(error)))
    }
}

fn collect_numbers(name: &str, value: &Value, found: &mut BTreeSet<String>) {
    if found.len() >= SUGGESTIONS_MAX || name.len() > SUGGESTION_BYTES_MAX {
        return;
    }
    match value {
        Value::Number(_) | Value::Bool(_) => {
            found.insert(name.to_owned());
        }
        Value::Object(members) => {
            for (key, member) in members {
                collect_numbers(&format!("{name}.{key}"), member, found);
            }
        }
        _ => {}
    }
}
