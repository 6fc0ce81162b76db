//! Converts stored messages to their JSON representation in the HTTP API and live events.

use std::collections::BTreeMap;

use actors::device::TelemetryMessage;
use actors::payload::{DecoderSet, PayloadFormat, SenmlReading};
use actors::time::Timestamp;
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use cluster::api::TelemetryRow;
use node_api::telemetry::{DecodedView, PropertyValues, ReadingView, TelemetryItem};
use node_base::rfc3339;
use serde_json::value::{to_raw_value, RawValue};
use serde_json::Value;

/// Payloads that nest deeper are shown as base64.
const BODY_DEPTH_MAX: usize = 64;

pub fn telemetry_item(decoders: &DecoderSet, device: &str, row: TelemetryRow) -> TelemetryItem {
    let telemetry = row.telemetry;
    let format = decoders.format_of_stored(device, &telemetry, row.will);
    let format = format.has_decoded_view(&telemetry).then_some(format);
    let view = format
        .map(|format| decoded_view(format, &telemetry, row.enqueued_at))
        .unwrap_or_default();
    let body = json_body(telemetry.content_type.as_deref(), &telemetry.body);
    let body_base64 = body.is_none().then(|| STANDARD.encode(&telemetry.body));
    TelemetryItem {
        seq: row.seq,
        enqueued_at: rfc3339::text(row.enqueued_at),
        stream: telemetry.stream,
        properties: properties_object(telemetry.properties),
        content_type: telemetry.content_type,
        body,
        body_base64,
        format: format.map(|_| view.format),
        decoded: view.decoded.and_then(|json| to_raw_value(&json).ok()),
        readings: Some(view.readings)
            .filter(|all| !all.is_empty())
            .and_then(|all| to_raw_value(&all).ok()),
        decode_error: view.decode_error,
        receipt: row.receipt.to_string(),
        device_time: telemetry.device_time.map(rfc3339::text),
        message_id: telemetry.message_id,
        will: row.will,
    }
}

pub fn decoded_view(format: PayloadFormat<'_>, message: &TelemetryMessage, stored_at: Timestamp) -> DecodedView {
    let view = DecodedView {
        format: format.name().to_owned(),
        ..DecodedView::default()
    };
    let reading = |reading: SenmlReading| {
        let (body, units) = reading.with_aliases(|_| true);
        ReadingView {
            time: rfc3339::text(reading.time.or(message.device_time).unwrap_or(stored_at)),
            component: reading.component,
            body,
            units,
        }
    };
    match format.decode(message, stored_at) {
        Ok(payload) => DecodedView {
            decoded: Some(payload.body),
            readings: payload.readings.into_iter().map(reading).collect(),
            ..view
        },
        Err(error) => DecodedView {
            decode_error: Some(error.to_string()),
            ..view
        },
    }
}

/// Returns the payload as JSON if it is JSON that common parsers accept. Huge numbers and deep nesting are excluded, so
/// that one device cannot make a whole page unparsable.
pub fn json_body(content_type: Option<&str>, body: &[u8]) -> Option<Box<RawValue>> {
    if !content_type.is_none_or(is_json_type) {
        return None;
    }
    let value: Value = serde_json::from_slice(body).ok()?;
    if depth(&value) > BODY_DEPTH_MAX {
        return None;
    }
    serde_json::from_slice(body).ok()
}

/// Nesting depth; 0 for a scalar. The parser limits the recursion.
fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(members) => 1 + members.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

pub fn properties_object(properties: Vec<(String, String)>) -> BTreeMap<String, PropertyValues> {
    let mut object = BTreeMap::new();
    for (name, value) in properties {
        let entry = match object.remove(&name) {
            None => PropertyValues::One(value),
            Some(PropertyValues::One(first)) => PropertyValues::Many(vec![first, value]),
            Some(PropertyValues::Many(mut values)) => {
                values.push(value);
                PropertyValues::Many(values)
            }
        };
        object.insert(name, entry);
    }
    object
}

/// Whether a content type denotes JSON.
fn is_json_type(content_type: &str) -> bool {
    let essence = content_type
        .split(';')
        .next()
        .unwrap_or_default()
        .trim()
        .to_ascii_lowercase();
    essence == "application/json" || essence.ends_with("+json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_detected_by_content_type_or_parsing() {
        let json = |content_type, body: &str| json_body(content_type, body.as_bytes()).map(|v| v.get().to_owned());
        assert_eq!(json(None, r#"{"t":1.50}"#).as_deref(), Some(r#"{"t":1.50}"#));
        assert_eq!(json(Some("application/json; charset=utf-8"), "1").as_deref(), Some("1"));
        assert_eq!(json(Some("application/senml+json"), "[]").as_deref(), Some("[]"));
        assert_eq!(json(Some("text/plain"), "1"), None);
        assert_eq!(json(Some("application/json"), "{"), None);
        let nested = |levels| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
        assert!(json(None, &nested(64)).is_some() && json(None, &nested(65)).is_none());
        assert_eq!(json(None, &nested(100_000)), None);
        assert_eq!(json(None, &"1".repeat(1000)), None, "number out of range");
        assert_eq!(json(None, r#""\ud800""#), None, "invalid Unicode escape");
        assert_eq!(json(None, ""), None);
    }

    #[test]
    fn repeated_property_retains_all_values() {
        let pair = |a: &str, b: &str| (a.to_owned(), b.to_owned());
        let object = properties_object(vec![pair("a", "1"), pair("b", "2"), pair("a", "3"), pair("a", "4")]);
        let json = serde_json::to_string(&object).unwrap();
        assert_eq!(json, r#"{"a":["1","3","4"],"b":"2"}"#);
    }
}
