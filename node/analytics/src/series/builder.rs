//! Builds the series of one device from its stored messages, and explains a series that is empty or incomplete.

use std::collections::BTreeSet;

use actors::event_time::TimeError;
use actors::payload::sparkplug::is_sparkplug;
use actors::payload::{
    component_of, is_field_path, lookup_in_component, telemetry_field, MessageFields, PayloadError, PayloadItem,
    TOPIC_PROPERTY,
};
use actors::time::Timestamp;
use cluster::api::TelemetryRow;
use node_api::series::{SeriesPoint, SeriesView};
use node_base::rfc3339;
use serde_json::Value;

use super::aggregator::{Point, SeriesAggregator};
use super::SeriesQuery;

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
    /// From the latest SenML record.
    unit: Option<String>,
    has_mixed_units: bool,
    /// Up to two components that have the value.
    components: Vec<String>,
    /// Up to two streams of a profile in which it is a number.
    streams: Vec<String>,
}

pub(super) struct SeriesBuilder<'a> {
    query: &'a SeriesQuery,
    /// In the order of the query's values.
    values: Vec<ValueSeries>,
    messages: u64,
    /// Names of the numeric fields in the sampled messages.
    suggestions: BTreeSet<String>,
    time_error: Option<TimeError>,
    device: &'a str,
    undecodable: u64,
    decode_error: Option<PayloadError>,
}

impl<'a> SeriesBuilder<'a> {
    pub fn new(query: &'a SeriesQuery, device: &'a str) -> Self {
        let values = query.values.iter().map(|_| ValueSeries {
            series: SeriesAggregator::new(query.plan, query.range.read_to),
            present: 0,
            not_numbers: 0,
            unreadable_times: 0,
            unit: None,
            has_mixed_units: false,
            components: Vec::new(),
            streams: Vec::new(),
        });
        Self {
            query,
            values: values.collect(),
            messages: 0,
            suggestions: BTreeSet::new(),
            time_error: None,
            device,
            undecodable: 0,
            decode_error: None,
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
            let format = query.decoders.format_of_stored(self.device, &row.telemetry, row.will);
            match format.decode(&row.telemetry, row.enqueued_at) {
                Ok(payload) => {
                    let is_pack = !payload.readings.is_empty();
                    self.add_item(row, PayloadItem::Body(&payload.body), |path| {
                        !(is_pack && is_field_path(path))
                    });
                    for reading in &payload.readings {
                        self.add_item(row, PayloadItem::Reading(reading, &payload.body), is_field_path);
                    }
                }
                Err(_) if format.is_json() => {}
                Err(error) => (self.undecodable, self.decode_error) = (self.undecodable + 1, Some(error)),
            }
        }
    }

    fn add_item(&mut self, row: &TelemetryRow, item: PayloadItem<'_>, includes: impl Fn(&[String]) -> bool) {
        let query = self.query;
        let component = item.component(&row.telemetry).unwrap_or_default();
        if query.component.as_ref().is_some_and(|selected| selected != component) {
            return;
        }
        if self.messages <= SAMPLED_MESSAGES_MAX {
            collect_numbers("body", item.body(), &mut self.suggestions);
        }
        let time = self.time_of(row, item);
        let paths = query.values.iter().map(|name| &name.steps[1..]);
        for (value, path) in self.values.iter_mut().zip(paths).filter(|(_, path)| includes(path)) {
            if let (PayloadItem::Reading(reading, _), [name]) = (item, path) {
                let unit = reading.get(name).and_then(|(_, unit)| unit);
                value.has_mixed_units |= unit.zip(value.unit.as_ref()).is_some_and(|(new, old)| new != old);
                value.unit = unit.cloned().or(value.unit.take());
            }
            let number = match lookup_in_component(component_of(&row.telemetry), path, |path| item.get(path)) {
                None | Some(Value::Null) => continue,
                Some(Value::Number(number)) => number.as_f64(),
                // Booleans are plotted as 0 and 1.
                Some(Value::Bool(is)) => Some(f64::from(u8::from(*is))),
                Some(_) => None,
            };
            value.present += 1;
            // An alias belongs to one component, regardless of the reading that has it.
            let is_field = path.first().is_some_and(|name| item.body().get(name).is_some());
            if is_field && value.components.len() < 2 && value.components.iter().all(|known| known != component) {
                value.components.push(component.to_owned());
            }
            let stream = &row.telemetry.stream;
            if number.is_some() && value.streams.len() < 2 && !value.streams.contains(stream) && is_own_series(row) {
                value.streams.push(stream.clone());
            }
            match (time, number) {
                (Err(error), _) => {
                    value.unreadable_times += 1;
                    self.time_error = Some(error);
                }
                (Ok(at), Some(number)) => value.series.add(at, number),
                (Ok(at), None) => value.not_numbers += u64::from((query.range.from..query.range.read_to).contains(&at)),
            }
        }
    }

    fn time_of(&self, row: &TelemetryRow, item: PayloadItem<'_>) -> Result<Timestamp, TimeError> {
        let event_time = match &self.query.time {
            Some(source) => MessageFields::new(self.device, &row.telemetry, Some(item)).time_from(source)?,
            None => item.time().filter(|_| self.query.is_time_implicit),
        };
        Ok(event_time.unwrap_or(row.enqueued_at))
    }

    pub fn finish(mut self, model: Option<&dtdl::DeviceModel>) -> Vec<SeriesView> {
        let field = |steps: &[String]| telemetry_field(model?, &steps[1..]);
        let query = self.query;
        let values = std::mem::take(&mut self.values).into_iter().zip(&query.values);
        let views = values.map(|(value, name)| SeriesView {
            device: self.device.to_owned(),
            unit: value.unit.clone().or_else(|| field(&name.steps)?.unit_symbol.clone()),
            display_name: field(&name.steps).and_then(|field| field.display_name.clone()),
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
        if let [first, second] = &value.streams[..] {
            return Some(format!(
                "{name} mixes the values of several streams, such as {first:?} and {second:?}; select one with stream"
            ));
        }
        if let Some(error) = &self.decode_error {
            return Some(format!("{} messages could not be decoded: {error}", self.undecodable));
        }
        if let [first, second] = &value.components[..] {
            return Some(format!(
                "{name} mixes the values of several components, such as {first:?} and {second:?}; select one with component"
            ));
        }
        if value.has_mixed_units {
            return Some(format!("{name} has values in different units, which are not converted"));
        }
        if value.present == 0 {
            let known: Vec<&str> = self.suggestions.iter().map(String::as_str).collect();
            return Some(if known.is_empty() {
                format!("no message has {name}")
            } else {
                format!("no message has {name}; messages have {}", known.join(", "))
            });
        }
        let (source, error) = self.query.time.as_ref().zip(self.time_error)?;
        let count = value.unreadable_times;
        (count > 0).then(|| format!("{count} messages with {name} were skipped: {}", source.describe(error)))
    }
}

/// A profile gives each sensor a stream. The streams of Sparkplug B are types of messages instead.
fn is_own_series(row: &TelemetryRow) -> bool {
    let has_topic = row.telemetry.properties.iter().any(|(name, _)| name == TOPIC_PROPERTY);
    has_topic && !is_sparkplug(&row.telemetry)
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

fn series_point(point: &Point) -> SeriesPoint {
    SeriesPoint {
        at: rfc3339::text(point.at),
        count: point.count(),
        avg: point.of.avg,
        min: point.of.min,
        max: point.of.max,
        first: point.of.first,
        last: point.of.last,
    }
}
