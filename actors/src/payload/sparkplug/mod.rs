//! Sparkplug B payloads (`docs/internals/adr/0158`).
//!
//! A data message names its metrics by aliases that an earlier birth declared. The declarations that it needs are stored
//! beside it in [`METRICS_PROPERTY`], so that it can be decoded on read like any other payload.

mod birth;
mod command;
mod datatype;
#[cfg(test)]
mod tests;
mod wire;

use serde_json::map::Entry;
use serde_json::{Map, Value as Json};

pub use birth::BirthTable;
pub use command::REBIRTH_METRIC;
pub use wire::SparkplugPayload;

use super::{check_expansion, DecodedPayload, PayloadError, SenmlReading, ValueBudget};
use crate::device::TelemetryMessage;
use crate::time::Timestamp;
use crate::wire::topic::PROPERTY_COUNT_MAX;
use wire::{invalid, WireMetric, WireValue};

pub const CONTENT_TYPE: &str = "application/x-sparkplug-b";
/// A JSON array of `[name, data type, alias]`. The property repeats if the list is long.
pub const METRICS_PROPERTY: &str = "hf-metrics";
/// The property of a queued message that names its metric, or fills `{name}` in the topic of another profile.
pub const NAME_PROPERTY: &str = "hf-name";
/// The total size of [`METRICS_PROPERTY`] in a message, which does not count against the limit for other properties.
const METRICS_BYTES_MAX: usize = 1 << 20;
/// A payload of this size cannot exceed the limit for values, even as an array of booleans.
const SMALL_PAYLOAD_BYTES: usize = super::VALUES_MAX / 10;
/// The stream of a node's death that belongs to another birth than the latest. Other streams are the message types.
pub const STALE_DEATH_STREAM: &str = "NDEATH-stale";

pub fn is_sparkplug(message: &TelemetryMessage) -> bool {
    message.content_type.as_deref() == Some(CONTENT_TYPE)
}

/// The properties that count against the usual limits. `None` if all do, or if the list of metrics is too large.
pub(crate) fn ordinary_properties(message: &TelemetryMessage) -> Option<Vec<(String, String)>> {
    let is_list = |(name, list): &&(String, String)| name == METRICS_PROPERTY && list.len() <= usize::from(u16::MAX);
    let (lists, others): (Vec<_>, Vec<_>) = message.properties.iter().partition(is_list);
    let fits = lists.len() <= PROPERTY_COUNT_MAX && metrics_bytes(message) <= METRICS_BYTES_MAX;
    (fits && is_sparkplug(message)).then(|| others.into_iter().cloned().collect())
}

/// The size of the properties that only the first row of the message has in the archive.
pub(super) fn metrics_bytes(message: &TelemetryMessage) -> usize {
    if !is_sparkplug(message) {
        return 0;
    }
    let lists = message.properties.iter().filter(|(name, _)| name == METRICS_PROPERTY);
    lists.map(|(name, list)| name.len() + list.len()).sum()
}

/// `None` if an array may exceed the limit for values.
pub(super) fn is_undecodable(message: &TelemetryMessage) -> Option<bool> {
    // Only a payload that has been parsed gets this property.
    if message.body.len() <= SMALL_PAYLOAD_BYTES && metrics_bytes(message) > 0 {
        return Some(false);
    }
    let may_expand = |metric: &WireMetric<'_>| matches!(metric.value, WireValue::Bytes(_) | WireValue::Template(_));
    match SparkplugPayload::parse(&message.body) {
        Ok(payload) => (!payload.metrics.iter().any(may_expand)).then_some(false),
        Err(_) => Some(true),
    }
}

/// The body has the newest value of each metric. The metrics of each timestamp form one reading.
pub(super) fn decode(message: &TelemetryMessage) -> Result<DecodedPayload, PayloadError> {
    let (payload, table) = (
        SparkplugPayload::parse(&message.body)?,
        BirthTable::beside(&message.properties),
    );
    let mut metrics = Vec::from_iter(payload.metrics.iter().map(|it| (it.time.or(payload.time), it)));
    metrics.sort_by_key(|(time, metric)| (time.map_or(u64::MAX, |time| time.0), !metric.is_historical));
    let (mut readings, mut budget) = (Vec::<SenmlReading>::new(), ValueBudget::default());
    let mut unknown = None;
    for (time, metric) in metrics {
        if matches!(metric.value, WireValue::TemplateDefinition) {
            continue;
        }
        let Some((name, value)) = named_value(metric, "", &table, &mut budget)? else {
            unknown = metric.alias.or(unknown);
            continue;
        };
        // A repeated name starts another reading, so no value is lost.
        let open = readings
            .last_mut()
            .filter(|last| last.time == time && last.is_historical == metric.is_historical);
        match open
            .and_then(|last| last.body.as_object_mut())
            .map(|body| body.entry(name))
        {
            Some(Entry::Vacant(entry)) => _ = entry.insert(value),
            _ => {
                let mut reading = SenmlReading::new(time, None, Json::from_iter([(name, value)]), false);
                reading.is_historical = metric.is_historical;
                readings.push(reading);
            }
        }
    }
    if let Some(alias) = unknown.filter(|_| readings.is_empty()) {
        return Err(invalid(format_args!("no birth has declared the alias {alias}")));
    }
    check_expansion(message, readings.len()).map_err(invalid)?;
    let mut bodies = readings.iter().filter_map(|reading| reading.body.as_object()).cloned();
    let mut body = bodies.next().unwrap_or_default();
    body.extend(bodies.flatten());
    let body = Json::Object(body);
    Ok(DecodedPayload { body, readings })
}

/// Passes the current values of a data message to `on_value`, oldest first, as [`decode`] would read them. It builds no
/// objects, and takes the names from `birth` instead of parsing the message's list.
///
/// Returns `None` if only [`decode`] can read the message: it has other values than scalars, or belongs to another birth.
pub(crate) fn visit_scalars(
    message: &TelemetryMessage,
    birth: &BirthTable,
    mut on_value: impl FnMut(Option<Timestamp>, &str, Json),
) -> Option<()> {
    let mut payload = SparkplugPayload::parse(&message.body).ok()?;
    if !payload.metrics.iter().all(|metric| metric.value.is_scalar()) {
        return None;
    }
    check_expansion(message, payload.metrics.len()).ok()?;
    let lists = message.properties.iter().filter(|(name, _)| name == METRICS_PROPERTY);
    if !lists.eq(&birth.annotate(&payload).0) {
        return None;
    }
    let time_of = |metric: &WireMetric<'_>| metric.time.or(payload.time);
    payload.metrics.retain(|metric| !metric.is_historical);
    payload
        .metrics
        .sort_by_key(|metric| time_of(metric).map_or(u64::MAX, |time| time.0));
    for metric in &payload.metrics {
        if let Some((name, value)) = named_value(metric, "", birth, &mut ValueBudget::default()).ok()? {
            on_value(time_of(metric), name, value);
        }
    }
    Some(())
}

/// `None` for an unknown alias.
fn named_value<'a>(
    metric: &WireMetric<'a>,
    prefix: &str,
    table: &'a BirthTable,
    budget: &mut ValueBudget,
) -> Result<Option<(&'a str, Json)>, PayloadError> {
    let Some(known) = table.identify(metric, prefix) else {
        return Ok(None);
    };
    let WireValue::Template(members) = &metric.value else {
        return Ok(Some((
            known.name,
            datatype::to_json(&metric.value, known.datatype, budget)?,
        )));
    };
    let (prefix, mut object) = (format!("{prefix}{}/", known.name), Map::new());
    for member in members {
        object.extend(named_value(member, &prefix, table, budget)?.map(|(name, value)| (name.to_owned(), value)));
    }
    Ok(Some((known.name, Json::Object(object))))
}
