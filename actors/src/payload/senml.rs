//! Resolves a SenML pack (RFC 8428), in JSON or CBOR, into one reading per time and component.

use serde_json::{Map, Value as Json};

use super::senml_readings::{group, SenmlMeasurement};
use super::{cbor, check_expansion, component_of, parse_json, without_bom, DecodedPayload, PayloadError, ValueBudget};
use crate::device::TelemetryMessage;
use crate::event_time::from_properties;
use crate::time::Timestamp;

/// The labels that CBOR encodes as -6 to 8.
const CBOR_LABELS: [&str; 15] = [
    "bs", "bv", "bu", "bt", "bn", "bver", "n", "u", "v", "vs", "vb", "s", "t", "ut", "vd",
];
/// Smaller times are relative.
const ABSOLUTE_SECONDS_MIN: f64 = (1 << 28) as f64;
/// The end of the year 9999.
const TIME_MS_MAX: f64 = 253_402_300_799_999.0;
/// Version 10 with secondary units (RFC 9100).
const VERSION_WITH_SECONDARY_UNITS: f64 = 26.0;
/// Names and units repeat in every reading, so their length is limited.
const LABEL_BYTES_MAX: usize = 256;

/// The base fields, which apply until a later record replaces them.
#[derive(Default)]
struct SenmlBase<'a> {
    name: &'a str,
    unit: Option<&'a str>,
    seconds: f64,
    value: Option<f64>,
    sum: Option<f64>,
}

pub fn decode(message: &TelemetryMessage, stored_at: Timestamp) -> Result<DecodedPayload, PayloadError> {
    let invalid = |reason: &str| PayloadError(format!("invalid SenML: {reason}"));
    let body = parse(&message.body)?;
    let records = body
        .as_array()
        .ok_or_else(|| invalid("a pack must be an array of records"))?;
    let sent_at = message
        .device_time
        .or_else(|| from_properties(&message.properties).ok().flatten())
        .unwrap_or(stored_at);
    let (mut base, mut measurements) = (SenmlBase::default(), Vec::new());
    for (index, record) in records.iter().enumerate() {
        let resolved = record
            .as_object()
            .ok_or_else(|| "it is not an object".to_owned())
            .and_then(|record| base.resolve(record, sent_at));
        measurements.extend(resolved.map_err(|reason| invalid(&format!("record {}: {reason}", index + 1)))?);
    }
    measurements.sort_by(|a, b| {
        a.time
            .unwrap_or(sent_at)
            .cmp(&b.time.unwrap_or(sent_at))
            .then(a.seconds.total_cmp(&b.seconds))
    });
    let readings = group(measurements, component_of(message));
    check_expansion(message, readings.len()).map_err(|reason| invalid(&reason))?;
    Ok(DecodedPayload { body, readings })
}

/// Returns the JSON representation of the pack.
fn parse(bytes: &[u8]) -> Result<Json, PayloadError> {
    if matches!(without_bom(bytes).trim_ascii_start().first(), Some(b'[' | b'{')) {
        let pack = parse_json(bytes)?;
        return check_limits(&pack, 0, &mut ValueBudget::default()).map(|()| pack);
    }
    let label = |key: &str| CBOR_LABELS.get(usize::try_from(key.parse::<i8>().ok()?.checked_add(6)?).ok()?);
    let mut pack = cbor::decode(bytes)?;
    for record in pack
        .as_array_mut()
        .into_iter()
        .flatten()
        .filter_map(Json::as_object_mut)
    {
        let fields = std::mem::take(record).into_iter();
        *record = fields
            .map(|(key, value)| (label(&key).map_or(key, |label| (*label).to_owned()), value))
            .collect();
        if let Some(Json::String(data)) = record.get_mut("vd") {
            *data = data.trim_end_matches('=').replace('+', "-").replace('/', "_");
        }
    }
    Ok(pack)
}

fn check_limits(value: &Json, depth: usize, budget: &mut ValueBudget) -> Result<(), PayloadError> {
    budget.spend(1, depth)?;
    let members = value.as_object().into_iter().flat_map(Map::values);
    members
        .chain(value.as_array().into_iter().flatten())
        .try_for_each(|value| check_limits(value, depth + 1, budget))
}

impl<'a> SenmlBase<'a> {
    /// `None` for a record that only sets base fields.
    fn resolve(
        &mut self,
        record: &'a Map<String, Json>,
        sent_at: Timestamp,
    ) -> Result<Option<SenmlMeasurement<'a>>, String> {
        check_labels(record)?;
        let text = |label| record.get(label).and_then(Json::as_str);
        let number = |label| record.get(label).and_then(Json::as_f64);
        if let Some(version) =
            number("bver").filter(|version| *version > 10.0 && *version != VERSION_WITH_SECONDARY_UNITS)
        {
            return Err(format!("version {version} is not supported"));
        }
        self.name = text("bn").unwrap_or(self.name);
        self.unit = text("bu").or(self.unit);
        self.seconds = number("bt").unwrap_or(self.seconds);
        (self.value, self.sum) = (number("bv").or(self.value), number("bs").or(self.sum));

        let plus = |value: &Json, base: Option<f64>| {
            value
                .as_f64()
                .zip(base)
                .map_or_else(|| value.clone(), |(value, base)| (base + value).into())
        };
        let mut values = ["v", "vs", "vb", "vd", "vlo"]
            .into_iter()
            .filter_map(|label| record.get(label));
        let mut value = values.next().map(|value| plus(value, self.value));
        let sum = record.get("s").map(|sum| plus(sum, self.sum));
        if values.next().is_some() {
            return Err("it has more than one of v, vs, vb and vd".to_owned());
        }
        if value.is_none() && sum.is_none() {
            if record.keys().all(|label| label.starts_with('b')) {
                return Ok(None);
            }
            value = Some(self.value.ok_or("it has none of v, vs, vb, vd and s")?.into());
        }
        let name = text("n").unwrap_or_default();
        if self.name.is_empty() && name.is_empty() {
            return Err("it has neither n nor bn".to_owned());
        }
        let seconds = self.seconds + number("t").unwrap_or_default();
        let ms = (seconds * 1000.0).round()
            + if seconds < ABSOLUTE_SECONDS_MIN {
                sent_at.0 as f64
            } else {
                0.0
            };
        if !(0.0..=TIME_MS_MAX).contains(&ms) {
            return Err("its time is out of range; bt and t are in seconds".to_owned());
        }
        let time = (seconds != 0.0).then_some(Timestamp(ms as u64));
        Ok(Some(SenmlMeasurement {
            base_name: self.name,
            seconds,
            name,
            unit: text("u").or(self.unit),
            time,
            value,
            sum,
        }))
    }
}

fn check_labels(record: &Map<String, Json>) -> Result<(), String> {
    for (label, value) in record {
        let expected = match label.as_str() {
            "bn" | "bu" | "n" | "u" if value.as_str().is_none_or(|text| text.len() > LABEL_BYTES_MAX) => {
                &format!("text of at most {LABEL_BYTES_MAX} bytes")
            }
            "vs" | "vd" | "vlo" if !value.is_string() => "text",
            "vb" if !value.is_boolean() => "true or false",
            // A failed sensor reports NaN, which must not hide the other records.
            "v" | "s" if value.is_null() => continue,
            "bt" | "bv" | "bs" | "bver" | "v" | "s" | "t" if !value.is_number() => "a number",
            _ if label.ends_with('_') => return Err("it has a mandatory extension, whose label ends with _".to_owned()),
            _ => continue,
        };
        return Err(format!("{label} must be {expected}"));
    }
    Ok(())
}
