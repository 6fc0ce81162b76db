//! Reads a message's event time: when the device took the measurement, as opposed to when the message was stored.
//!
//! The functions are pure. An ambiguous value is an error and is never guessed.

use std::ops::Range;

use chrono::{DateTime, NaiveDateTime};

use crate::device::TelemetryMessage;
use crate::expr::{ExprDialect, ExprNumber, ExprValue, FieldPath, NameRoot};
use crate::time::Timestamp;

/// The MQTT 5 user property with the device's time.
pub const DEVICE_TIME_PROPERTY: &str = "hf-device-time";
/// The property in which Azure's SDKs send the device's time.
pub const AZURE_TIME_PROPERTY: &str = "iothub-creation-time-utc";
/// The name of that property in the property bag of an MQTT topic.
pub const AZURE_BAG_TIME_PROPERTY: &str = "$.ctime";
/// In order of precedence.
const TIME_PROPERTIES: [&str; 3] = [DEVICE_TIME_PROPERTY, AZURE_BAG_TIME_PROPERTY, AZURE_TIME_PROPERTY];

/// September 2001 to 2100. Other numbers in a payload are uptimes, counters or dates such as 20261226093000,
/// and other dates come from a clock that was not set.
pub(crate) const PLAUSIBLE_EPOCH_MS: Range<u64> = 1_000_000_000_000..4_102_444_800_000;

/// The source of a message's event time.
#[derive(Clone, Debug, PartialEq)]
pub enum TimeSource {
    /// The time sent through the protocol: [`TelemetryMessage::device_time`].
    Device,
    /// A field of the body, or a property.
    Field(FieldPath),
}

/// The reason a message's event time cannot be read. The message is appended to the field name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    #[error("is missing")]
    Missing,
    #[error("is neither an RFC 3339 timestamp with a time zone nor a Unix timestamp")]
    Malformed,
    #[error("is not a time between September 2001 and 2100; check the device's clock")]
    Implausible,
}

impl TimeSource {
    /// Parses the `time` option of a rule or a series. `None` means the time at which the message was stored.
    pub fn parse(text: &str) -> Result<Option<Self>, String> {
        match text.trim() {
            "stored" => return Ok(None),
            "device" => return Ok(Some(Self::Device)),
            _ => {}
        }
        let is_field = |name: &FieldPath| {
            name.root == NameRoot::Event
                && match name.steps.as_slice() {
                    [first, _] if first == "properties" => true,
                    [first, _, ..] => first == "body",
                    _ => false,
                }
        };
        match FieldPath::parse_list(text, ExprDialect::Rule).as_deref() {
            Ok([name]) if is_field(name) => Ok(Some(Self::Field(name.clone()))),
            _ => Err(format!(
                "time must be \"stored\", \"device\" or a message field such as \"body.ts\" or \"properties.ts\", not \
                 {text:?}"
            )),
        }
    }

    pub fn field(&self) -> Option<&FieldPath> {
        match self {
            Self::Device => None,
            Self::Field(name) => Some(name),
        }
    }

    /// Returns the event time, or `None` if the protocol carried none. `body` resolves names that start with `body`.
    pub fn read<'a>(
        &self,
        telemetry: &'a TelemetryMessage,
        body: impl FnOnce(&FieldPath) -> ExprValue<'a>,
    ) -> Result<Option<Timestamp>, TimeError> {
        let Self::Field(name) = self else {
            return match telemetry.device_time {
                Some(at) => Ok(Some(at)),
                None => from_properties(&telemetry.properties),
            };
        };
        let value = match name.steps.as_slice() {
            [first, key] if first == "properties" => ExprValue::of_text(property(&telemetry.properties, key)),
            _ => body(name),
        };
        match &value {
            ExprValue::Null => Err(TimeError::Missing),
            ExprValue::Text(text) => parse_field(text.trim()).map(Some),
            // Unlike JSON, `Display` never writes an exponent.
            ExprValue::Number(ExprNumber::Double(number)) => parse_field(&number.to_string()).map(Some),
            ExprValue::Number(_) => parse_field(&value.to_json()).map(Some),
            _ => Err(TimeError::Malformed),
        }
    }

    /// Formats an error of [`Self::read`].
    pub fn describe(&self, error: TimeError) -> String {
        match self {
            Self::Device => format!("the time property of the message {error}"),
            Self::Field(name) => format!("{name} {error}"),
        }
    }
}

/// The device time from a message's properties; `None` if there is no time property.
pub fn from_properties(properties: &[(String, String)]) -> Result<Option<Timestamp>, TimeError> {
    let mut result = Ok(None);
    for name in TIME_PROPERTIES {
        let Some(text) = property(properties, name).map(str::trim) else {
            continue;
        };
        let parsed = match name {
            DEVICE_TIME_PROPERTY => Timestamp::from_number(text).or_else(|| parse_rfc3339(text)),
            _ => parse_azure(text),
        };
        match parsed {
            Some(at) => return Ok(Some(at)),
            None => result = Err(TimeError::Malformed),
        }
    }
    result
}

/// Azure defines its creation time as UTC, so the time zone may be omitted.
pub fn parse_azure(text: &str) -> Option<Timestamp> {
    let text = text.trim();
    Timestamp::from_number(text)
        .or_else(|| parse_rfc3339(text))
        .or_else(|| {
            let at = NaiveDateTime::parse_from_str(&text.replacen(' ', "T", 1), "%Y-%m-%dT%H:%M:%S%.f").ok()?;
            u64::try_from(at.and_utc().timestamp_millis()).ok().map(Timestamp)
        })
}

fn parse_field(text: &str) -> Result<Timestamp, TimeError> {
    match Timestamp::from_number(text).or_else(|| parse_rfc3339(text)) {
        Some(at) if PLAUSIBLE_EPOCH_MS.contains(&at.0) => Ok(at),
        Some(_) => Err(TimeError::Implausible),
        None => Err(TimeError::Malformed),
    }
}

/// Also accepts the offsets `+0100` of `strftime` and `+01` of PostgreSQL.
fn parse_rfc3339(text: &str) -> Option<Timestamp> {
    let with_short_offset = |_| DateTime::parse_from_str(&text.replacen(' ', "T", 1), "%Y-%m-%dT%H:%M:%S%.f%#z");
    let at = DateTime::parse_from_rfc3339(text).or_else(with_short_offset).ok()?;
    u64::try_from(at.timestamp_millis()).ok().map(Timestamp)
}

fn property<'a>(properties: &'a [(String, String)], key: &str) -> Option<&'a str> {
    let found = properties.iter().find(|(name, _)| name == key);
    found.map(|(_, value)| value.as_str())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const AT: Timestamp = Timestamp(1_795_000_000_250);

    #[test]
    fn a_field_is_read_or_rejected_and_never_guessed() {
        let (source, telemetry) = (
            TimeSource::parse("body.ts").unwrap().unwrap(),
            TelemetryMessage::default(),
        );
        for (input, expected) in [
            (json!("2026-11-18T11:06:40.250Z"), Ok(AT)),
            (json!("2026-11-18 12:06:40.25+01:00"), Ok(AT)),
            (json!(1_795_000_000), Ok(Timestamp(1_795_000_000_000))),
            (json!(1_795_000_000.25), Ok(AT)),
            (json!(1_795_000_000_250_u64), Ok(AT)),
            (json!("1795000000250"), Ok(AT)),
            (json!(1_795_000_000_250_000_000_u64), Ok(AT)),
            (json!(1.795e18), Ok(Timestamp(1_795_000_000_000))),
            (json!("2026-11-18T12:06:40.250+0100"), Ok(AT)),
            (json!("2026-11-18 12:06:40.25+01"), Ok(AT)),
            (json!("1970-01-01T00:00:05Z"), Err(TimeError::Implausible)),
            (json!("2000-01-01T00:00:05Z"), Err(TimeError::Implausible)),
            (json!(null), Err(TimeError::Missing)),
            (json!("2026-11-18T11:06:40"), Err(TimeError::Malformed)),
            (json!("11/12/2026 10:00"), Err(TimeError::Malformed)),
            (json!(-5), Err(TimeError::Malformed)),
            (json!(true), Err(TimeError::Malformed)),
            (json!(0), Err(TimeError::Implausible)),
            (json!(86_400_000), Err(TimeError::Implausible)),
            (json!(20_261_118), Err(TimeError::Implausible)),
            (json!(202_611_181_106_u64), Err(TimeError::Implausible)),
            (json!("20261118110640"), Err(TimeError::Implausible)),
        ] {
            let read = source.read(&telemetry, |_| ExprValue::of_json(Some(&input)));
            assert_eq!(read, expected.map(Some), "{input}");
        }
    }

    #[test]
    fn properties_carry_the_device_time() {
        for (name, text, expected) in [
            (AZURE_TIME_PROPERTY, "2026-11-18T11:06:40.2500000Z", Ok(Some(AT))),
            (AZURE_TIME_PROPERTY, "2026-11-18T11:06:40.250", Ok(Some(AT))),
            (AZURE_TIME_PROPERTY, "1795000000250", Ok(Some(AT))),
            (AZURE_TIME_PROPERTY, "yesterday", Err(TimeError::Malformed)),
            (DEVICE_TIME_PROPERTY, "2026-11-18T11:06:40", Err(TimeError::Malformed)),
            ("ts", "1795000000250", Ok(None)),
        ] {
            let properties = [(name.to_owned(), text.to_owned())];
            assert_eq!(from_properties(&properties), expected, "{name} = {text}");
        }
    }

    #[test]
    fn only_fields_of_the_message_are_time_sources() {
        for valid in ["stored", "device", "body.meta.ts", "properties.ts"] {
            assert!(TimeSource::parse(valid).is_ok(), "{valid}");
        }
        for invalid in ["", "ts", "body", "tags.ts", "body.a, body.b", "body.ts * 1000"] {
            assert!(TimeSource::parse(invalid).is_err(), "{invalid}");
        }
    }
}
