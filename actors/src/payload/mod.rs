//! Decodes telemetry payloads for rules, series, routes, the archive, erasure and the API (`docs/internals/adr/0102`).
//!
//! Decoding is pure and happens on read: stored bytes never change. [`DecoderSet::format_of`] selects a message's
//! [`PayloadFormat`], which converts the payload to JSON.

mod assignment;
mod cbor;
mod decoder;
mod fields;
mod influx;
mod model;
mod protobuf;
mod senml;
mod senml_names;
mod senml_readings;
pub mod sparkplug;
#[cfg(test)]
mod tests;
mod text;
mod thingsboard;

use serde_json::Value as Json;

pub use assignment::{standing_model, StandingAssignment};
pub use decoder::{DecoderSet, DecoderSpec, PayloadDecoder};
pub use fields::{accepted_event_times, MessageFields};
pub(crate) use model::COMPONENT_PROPERTIES;
pub use model::{component_of, lookup_in_component, telemetry_field, TenantSchemas};
pub use protobuf::ProtobufSchema;
pub use senml_readings::SenmlReading;

use crate::device::TelemetryMessage;
use crate::level::Level;
use crate::time::Timestamp;

/// The property with the topic of a message that arrived through a profile.
pub const TOPIC_PROPERTY: &str = "hf-topic";
/// Maximum nesting of a CBOR, SenML or Protobuf payload.
pub const DEPTH_MAX: usize = 32;
/// Maximum number of values in such a payload, including arrays and objects.
pub const VALUES_MAX: usize = 10_000;
/// The archive repeats a message's properties for each reading. This limits their total size, relative to the message.
const EXPANSION_MAX: usize = 64;

#[derive(Clone, Copy, Debug)]
pub enum PayloadFormat<'a> {
    /// Also the format of payloads about which nothing is known.
    Json,
    Cbor,
    /// In JSON or CBOR.
    Senml,
    Protobuf(&'a ProtobufSchema),
    /// A single value, such as `21.5` or `ON`.
    Text,
    /// The InfluxDB line protocol.
    Influx,
    /// Selected only by [`sparkplug::CONTENT_TYPE`].
    Sparkplug,
    /// Selected only by the topic.
    ThingsBoard,
}

/// Why a payload could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PayloadError(String);

#[derive(Clone, Debug, Default, PartialEq)]
pub struct DecodedPayload {
    /// For a pack, the records or lines in the order in which they were sent.
    pub body: Json,
    /// Only if [`PayloadFormat::has_readings`]: the values of each time and component, oldest first.
    pub readings: Vec<SenmlReading>,
}

/// The values that a message has for one time: its body, or one reading of a SenML pack.
#[derive(Clone, Copy, Debug)]
pub enum PayloadItem<'a> {
    Body(&'a Json),
    /// With the records of its pack.
    Reading(&'a SenmlReading, &'a Json),
}

impl PayloadFormat<'_> {
    pub fn name(self) -> &'static str {
        match self {
            Self::Json => "json",
            Self::Cbor => "cbor",
            Self::Senml => "senml",
            Self::Protobuf(_) => "protobuf",
            Self::Text => "text",
            Self::Influx => "influx",
            Self::Sparkplug => "sparkplug",
            Self::ThingsBoard => "thingsboard",
        }
    }

    /// The level from which a decoder can name the format.
    pub fn level(self) -> Level {
        match self {
            Self::Json | Self::Cbor | Self::Senml | Self::Protobuf(_) => Level::INSIGHT,
            _ => Level::PROFILES,
        }
    }

    /// Whether a message is a *pack*: it has readings, each with its own time and component.
    pub fn has_readings(self) -> bool {
        matches!(self, Self::Senml | Self::Influx | Self::Sparkplug | Self::ThingsBoard)
    }

    pub fn is_json(self) -> bool {
        matches!(self, Self::Json)
    }

    /// Relative times count from the message's device time, or else from `stored_at`.
    pub fn decode(self, message: &TelemetryMessage, stored_at: Timestamp) -> Result<DecodedPayload, PayloadError> {
        let body = match self {
            Self::Json => parse_json(&message.body)?,
            Self::Cbor => cbor::decode(&message.body)?,
            Self::Senml => return senml::decode(message, stored_at),
            Self::Protobuf(schema) => schema.decode(&message.body)?,
            Self::Text => text::decode(&message.body)?,
            Self::Influx => return influx::decode(message),
            Self::Sparkplug => return sparkplug::decode(message),
            Self::ThingsBoard => return thingsboard::decode(message),
        };
        Ok(DecodedPayload {
            body,
            readings: Vec::new(),
        })
    }

    /// Whether readers show the message's decoded form or its error. That is not so for JSON, unless it counts as
    /// undecodable.
    pub fn has_decoded_view(self, message: &TelemetryMessage) -> bool {
        !self.is_json() || self.is_undecodable(message) == Some(true)
    }

    /// Whether the message counts as undecodable. `None` if only [`Self::decode`] can tell.
    pub(crate) fn is_undecodable(self, message: &TelemetryMessage) -> Option<bool> {
        match self {
            // For a native message, JSON is only a guess.
            Self::Json => Some(is_through_profile(message) && !message.body.is_empty() && !is_json(&message.body)),
            Self::Text => Some(text::read(&message.body).is_err()),
            Self::Sparkplug => sparkplug::is_undecodable(message),
            Self::ThingsBoard => is_json(&message.body).then_some(false),
            _ => None,
        }
    }

    /// Validates the whole payload like [`Self::decode`], but builds only the top-level `members`, and passes each to
    /// `on_value` with its index. `None` if this payload must be decoded in full.
    pub(crate) fn decode_members(
        self,
        bytes: &[u8],
        members: &[String],
        on_value: &mut dyn FnMut(usize, Json),
    ) -> Option<Result<(), PayloadError>> {
        match self {
            Self::Cbor if cbor::is_map(bytes) => Some(cbor::decode_members(bytes, members, on_value)),
            Self::Protobuf(schema) => Some(schema.decode_members(bytes, members, on_value)),
            _ => None,
        }
    }
}

impl DecodedPayload {
    /// The payload as nodes decode it below [`crate::level::Level::STABLE_FIELDS`]: with one reading per time.
    #[must_use]
    pub fn into_legacy(self) -> Self {
        let readings = self.readings.into_iter().filter_map(SenmlReading::into_legacy);
        Self {
            body: self.body,
            readings: readings.collect(),
        }
    }

    /// At least one.
    pub fn items(&self) -> impl Iterator<Item = PayloadItem<'_>> {
        let body = self.readings.is_empty().then_some(PayloadItem::Body(&self.body));
        body.into_iter().chain(
            self.readings
                .iter()
                .map(|reading| PayloadItem::Reading(reading, &self.body)),
        )
    }
}

impl<'a> PayloadItem<'a> {
    pub fn body(self) -> &'a Json {
        match self {
            Self::Body(body) => body,
            Self::Reading(reading, _) => &reading.body,
        }
    }

    pub fn get(self, steps: &[String]) -> Option<&'a Json> {
        match (self, steps) {
            (Self::Reading(_, pack), _) if !is_field_path(steps) => crate::expr::lookup(pack, steps),
            (Self::Reading(_, sent), [first, ..]) if first == thingsboard::VALUES && sent.get(first).is_some() => {
                crate::expr::lookup(sent, steps)
            }
            (Self::Reading(reading, _), [name]) => reading.get(name).map(|(value, _)| value),
            _ => crate::expr::lookup(self.body(), steps),
        }
    }

    /// The sensor or the part of the device that the values describe: a SenML base name, or a component of its model.
    pub fn component(self, message: &'a TelemetryMessage) -> Option<&'a str> {
        match self {
            Self::Body(_) => component_of(message),
            Self::Reading(reading, _) => reading.component.as_deref(),
        }
    }

    /// The values as JSON text, with those aliases of SenML fields that `has_column` accepts.
    pub fn archive_json(self, has_column: impl Fn(&str) -> bool) -> String {
        match self {
            Self::Body(body) => body.to_string(),
            Self::Reading(reading, _) => reading.with_aliases(has_column).0.to_string(),
        }
    }

    /// The time that the payload's format gives the values.
    pub fn time(self) -> Option<Timestamp> {
        match self {
            Self::Body(_) => None,
            Self::Reading(reading, _) => reading.time,
        }
    }
}

/// Whether a path below `body` starts with a field name. Other paths address the records of a SenML pack, not its readings.
pub fn is_field_path(steps: &[String]) -> bool {
    steps
        .first()
        .is_some_and(|first| !first.starts_with('[') && (steps.len() == 1 || first.parse::<u32>().is_err()))
}

/// The pack of which an archived row with the values `decoded_json` is the first reading, whatever the decoders are now.
pub fn archived_pack(message: &TelemetryMessage, stored_at: Timestamp, decoded_json: &str) -> Option<DecodedPayload> {
    // A line may also have been decoded as text.
    let lines = || {
        let is_line = decoded_json.contains(&format!("\"{}\":", influx::MEASUREMENT));
        is_line.then(|| influx::decode(message).ok())?
    };
    let pack = if sparkplug::is_sparkplug(message) {
        sparkplug::decode(message).ok()
    } else if thingsboard::is_thingsboard(message) {
        thingsboard::decode(message).ok()
    } else {
        senml::decode(message, stored_at).ok().or_else(lines)
    };
    pack.filter(|pack| !pack.readings.is_empty())
}

pub(crate) fn is_through_profile(message: &TelemetryMessage) -> bool {
    message.properties.iter().any(|(name, _)| name == TOPIC_PROPERTY)
}

pub(crate) fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

fn parse_json(bytes: &[u8]) -> Result<Json, PayloadError> {
    serde_json::from_slice(without_bom(bytes)).map_err(|error| PayloadError(format!("invalid JSON: {error}")))
}

fn is_json(bytes: &[u8]) -> bool {
    serde_json::from_slice::<serde::de::IgnoredAny>(without_bom(bytes)).is_ok()
}

/// Enforces [`EXPANSION_MAX`].
fn check_expansion(message: &TelemetryMessage, readings: usize) -> Result<(), String> {
    let repeated = message.bytes() - message.body.len() - sparkplug::metrics_bytes(message);
    if readings * repeated > EXPANSION_MAX * message.bytes() {
        return Err("the message's properties are too large for this many readings; send smaller packs".to_owned());
    }
    Ok(())
}

/// Enforces [`DEPTH_MAX`] and [`VALUES_MAX`] while a payload is read.
#[derive(Default)]
struct ValueBudget(usize);

impl ValueBudget {
    /// `depth` is the number of arrays and objects around the values.
    #[inline]
    fn spend(&mut self, values: usize, depth: usize) -> Result<(), PayloadError> {
        self.0 += values;
        if depth > DEPTH_MAX {
            return Err(PayloadError(format!(
                "the payload is nested more than {DEPTH_MAX} levels deep"
            )));
        }
        if self.0 <= VALUES_MAX {
            Ok(())
        } else {
            Err(PayloadError(format!("the payload has more than {VALUES_MAX} values")))
        }
    }
}
