//! Encodes a queued message as an NCMD or DCMD payload, with the type and alias that the birth declares.

use chrono::DateTime;
use prost::encoding::{encode_key, encode_varint, WireType};
use serde_json::Value as Json;

use super::datatype::{ElementType, MetricType, BOOLEAN, INT32};
use super::{BirthTable, SparkplugPayload};
use crate::time::Timestamp;

/// The metric that asks a node to publish its births again.
pub const REBIRTH_METRIC: &str = "Node Control/Rebirth";
/// Many nodes obey these metrics without declaring them.
const CONTROL_PREFIXES: [&str; 2] = ["Node Control/", "Device Control/"];

impl BirthTable {
    /// The payload that writes `value` to the metric `name`. Without a name, `value` must be such a payload already.
    pub fn encode_command(&self, name: Option<&str>, value: &[u8], at: Timestamp) -> Result<Vec<u8>, String> {
        let Some(name) = name else {
            return match SparkplugPayload::parse(value) {
                Ok(payload) if !payload.metrics.is_empty() => Ok(value.to_vec()),
                _ => Err("a Sparkplug B command needs the name of a metric (--name, or the property hf-name)".into()),
            };
        };
        let (alias, datatype) = match self.named(name) {
            // The specification forbids an alias for it.
            _ if name == REBIRTH_METRIC => (None, BOOLEAN),
            Some(metric) if !metric.is_member && MetricType::of(metric.datatype) != MetricType::Other => {
                (metric.alias, metric.datatype)
            }
            Some(_) => {
                return Err(format!(
                    "the metric {name:?} is a data set or part of a template; send a whole Sparkplug B payload without a name"
                ))
            }
            None if CONTROL_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) => (None, BOOLEAN),
            None => return Err(format!("the device's latest birth has no metric {name:?}")),
        };
        let mut metric = Vec::new();
        put_bytes(1, name.as_bytes(), &mut metric);
        if let Some(alias) = alias {
            put_varint(2, alias, &mut metric);
        }
        put_varint(3, at.0, &mut metric);
        let metric_type = MetricType::of(datatype);
        // Eclipse Tahu for JavaScript needs an extended sign, which pysparkplug rejects. Both read an Int32.
        if let Some(number) = negative_short(metric_type, value).filter(|_| self.extends_sign != Some(false)) {
            let datatype = if self.extends_sign.is_some() { datatype } else { INT32 };
            put_varint(4, datatype.into(), &mut metric);
            put_varint(10, u64::from(number as u32), &mut metric);
        } else {
            put_varint(4, datatype.into(), &mut metric);
            put_value(metric_type, value, &mut metric)
                .ok_or_else(|| format!("the metric {name:?} takes {}", expected(metric_type)))?;
        }
        let mut payload = Vec::new();
        put_varint(1, at.0, &mut payload);
        put_bytes(2, &metric, &mut payload);
        Ok(payload)
    }
}

fn json_of(value: &[u8]) -> Option<Json> {
    match serde_json::from_slice(value) {
        Ok(json) => Some(json),
        Err(_) => str::from_utf8(value).ok().map(Json::from),
    }
}

/// The value, if it is a valid `Int8` or `Int16` below 0.
fn negative_short(metric_type: MetricType, value: &[u8]) -> Option<i32> {
    let MetricType::Scalar(element @ ElementType::Signed(size @ 1..=2)) = metric_type else {
        return None;
    };
    let (bits, unused) = (bits_of(element, &json_of(value)?)?, 32 - 8 * size);
    let number = ((bits << unused) as i32) >> unused;
    (number < 0).then_some(number)
}

/// `None` if the value does not have the type.
fn put_value(metric_type: MetricType, value: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let json = || json_of(value);
    match metric_type {
        MetricType::Bytes | MetricType::Other => put_bytes(16, value, out),
        MetricType::Scalar(ElementType::Text) => {
            put_bytes(15, json()?.as_str().map_or(value, str::as_bytes), out);
        }
        _ if json()?.is_null() => put_varint(7, 1, out),
        MetricType::Array(element) => put_bytes(16, &pack(element, json()?.as_array()?)?, out),
        MetricType::Scalar(element) => {
            let bits = bits_of(element, &json()?)?;
            match element {
                ElementType::Float => put_fixed(12, WireType::ThirtyTwoBit, &bits.to_le_bytes()[..4], out),
                ElementType::Double => put_fixed(13, WireType::SixtyFourBit, &bits.to_le_bytes(), out),
                ElementType::Boolean => put_varint(14, bits, out),
                // Eclipse Tahu for JavaScript reads only the long field. Other libraries keep the last field.
                ElementType::Unsigned(4) => {
                    put_varint(11, bits, out);
                    put_varint(10, bits, out);
                }
                _ if element.size() == 8 => put_varint(11, bits, out),
                _ => put_varint(10, bits, out),
            }
        }
    }
    Some(())
}

fn pack(element: ElementType, values: &[Json]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    if element == ElementType::Boolean {
        bytes.extend(u32::try_from(values.len()).ok()?.to_le_bytes());
        bytes.resize(4 + values.len().div_ceil(8), 0);
    }
    for (at, value) in values.iter().enumerate() {
        match element {
            ElementType::Boolean => bytes[4 + at / 8] |= (bits_of(element, value)? as u8) << (7 - at % 8),
            ElementType::Text => {
                let text = value.as_str().filter(|text| !text.contains('\0'))?;
                bytes.extend(text.bytes().chain([0]));
            }
            _ => bytes.extend(&bits_of(element, value)?.to_le_bytes()[..element.size()]),
        }
    }
    Some(bytes)
}

/// A negative integer has only the bits of its own size.
fn bits_of(element: ElementType, value: &Json) -> Option<u64> {
    let text = value
        .as_str()
        .map_or_else(|| value.to_string(), |text| text.trim().to_owned());
    match element {
        ElementType::Signed(size) | ElementType::Unsigned(size) => {
            let number: i128 = text.strip_suffix(".0").unwrap_or(&text).parse().ok()?;
            let bits = number as u64 & (u64::MAX >> (64 - 8 * size));
            integer_range(element).contains(&number).then_some(bits)
        }
        ElementType::Float => Some(text.parse::<f32>().ok().filter(|it| it.is_finite())?.to_bits().into()),
        ElementType::Double => Some(text.parse::<f64>().ok().filter(|it| it.is_finite())?.to_bits()),
        ElementType::Boolean => match text.to_ascii_lowercase().as_str() {
            "true" | "on" | "1" => Some(1),
            "false" | "off" | "0" => Some(0),
            _ => None,
        },
        ElementType::Time => {
            let written = DateTime::parse_from_rfc3339(&text).map(|at| at.timestamp_millis() as u64);
            written.ok().or_else(|| text.parse().ok())
        }
        ElementType::Text => None,
    }
}

fn integer_range(element: ElementType) -> std::ops::RangeInclusive<i128> {
    let count = 1_i128 << (8 * element.size());
    match element {
        ElementType::Signed(_) => -count / 2..=count / 2 - 1,
        _ => 0..=count - 1,
    }
}

fn expected(metric_type: MetricType) -> String {
    match metric_type {
        MetricType::Array(element) => format!("a JSON array, each value {}", expected(MetricType::Scalar(element))),
        MetricType::Scalar(element @ (ElementType::Signed(_) | ElementType::Unsigned(_))) => {
            let range = integer_range(element);
            format!("an integer from {} to {}", range.start(), range.end())
        }
        MetricType::Scalar(ElementType::Float | ElementType::Double) => "a number".into(),
        MetricType::Scalar(ElementType::Boolean) => "true or false".into(),
        MetricType::Scalar(ElementType::Time) => "an RFC 3339 time, or milliseconds since 1970".into(),
        MetricType::Scalar(ElementType::Text) => "text in UTF-8".into(),
        MetricType::Bytes | MetricType::Other => "bytes".into(),
    }
}

pub(super) fn put_varint(field: u32, value: u64, out: &mut Vec<u8>) {
    encode_key(field, WireType::Varint, out);
    encode_varint(value, out);
}

pub(super) fn put_bytes(field: u32, bytes: &[u8], out: &mut Vec<u8>) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(bytes.len() as u64, out);
    out.extend(bytes);
}

fn put_fixed(field: u32, wire_type: WireType, bytes: &[u8], out: &mut Vec<u8>) {
    encode_key(field, wire_type, out);
    out.extend(bytes);
}
