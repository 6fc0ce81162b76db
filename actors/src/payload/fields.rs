//! Evaluates conditions and event times on a stored message. The archive and erasure must agree on both.

use std::cell::OnceCell;
use std::ops::RangeInclusive;

use super::{component_of, lookup_in_component, parse_json, PayloadItem};
use crate::device::TelemetryMessage;
use crate::event_time::{TimeError, TimeSource};
use crate::expr::{lookup, Expr, ExprSubject, ExprValue, FieldPath, NotLoaded, COMPONENT};
use crate::time::Timestamp;

/// How far a device's clock may be ahead.
const EARLY_MS_MAX: u64 = 300_000;

/// The event times that the archive uses for a message that was stored at `stored_at`.
pub fn accepted_event_times(stored_at: Timestamp, lateness_ms_max: u64) -> RangeInclusive<Timestamp> {
    stored_at.minus_millis(lateness_ms_max)..=stored_at.plus_millis(EARLY_MS_MAX)
}

/// Parses the payload only if an expression refers to it.
pub struct MessageFields<'a> {
    device: &'a str,
    message: &'a TelemetryMessage,
    item: Option<PayloadItem<'a>>,
    body: OnceCell<serde_json::Value>,
}

impl<'a> MessageFields<'a> {
    /// Without a decoded `item`, the payload is read as JSON.
    pub fn new(device: &'a str, message: &'a TelemetryMessage, item: Option<PayloadItem<'a>>) -> Self {
        let body = OnceCell::new();
        Self {
            device,
            message,
            item,
            body,
        }
    }

    /// Whether `predicate` holds for the message, or for one of its readings.
    pub fn any(
        device: &str,
        (message, stored_at): (&TelemetryMessage, Timestamp),
        decoders: &super::DecoderSet,
        predicate: impl Fn(&MessageFields<'_>) -> bool,
    ) -> bool {
        match decoders.format_of(device, message) {
            format if format.is_json() => predicate(&MessageFields::new(device, message, None)),
            format => {
                let payload = format.decode(message, stored_at).unwrap_or_default();
                let mut items = payload.items();
                items.any(|item| predicate(&MessageFields::new(device, message, Some(item))))
            }
        }
    }

    /// The time that was sent in a SenML record or through the protocol.
    pub fn device_time(&self) -> Result<Option<Timestamp>, TimeError> {
        self.time_from(&TimeSource::Device)
    }

    /// See [`TimeSource::read`].
    pub fn time_from(&self, source: &TimeSource) -> Result<Option<Timestamp>, TimeError> {
        match (source, self.item.and_then(PayloadItem::time)) {
            (TimeSource::Device, Some(at)) => Ok(Some(at)),
            _ => source.read(self.message, |name| self.get(name)),
        }
    }

    /// The message's own time from `source`, or from the protocol if that field is missing. `None` if it has none.
    ///
    /// # Errors
    /// Fails if the time is invalid, or too far from `stored_at`.
    pub fn event_time(
        &self,
        source: Option<&TimeSource>,
        stored_at: Timestamp,
        lateness_ms_max: u64,
    ) -> Result<Option<Timestamp>, TimeError> {
        let time = match source.map_or(Ok(None), |source| self.time_from(source)) {
            Err(TimeError::Missing) => self.device_time()?,
            time => time?,
        };
        let accepted = accepted_event_times(stored_at, lateness_ms_max);
        if time.is_none_or(|time| accepted.contains(&time)) {
            Ok(time)
        } else {
            Err(TimeError::Implausible)
        }
    }

    pub fn satisfy(&self, condition: &Option<Expr>) -> bool {
        condition
            .as_ref()
            .is_none_or(|condition| condition.matches(self) == Ok(true))
    }

    fn get(&self, name: &FieldPath) -> ExprValue<'_> {
        let message = self.message;
        let Some((first, rest)) = name.steps.split_first() else {
            return ExprValue::Null;
        };
        ExprValue::of_text(match (first.as_str(), rest) {
            ("device", []) => Some(self.device),
            ("stream", []) => Some(&message.stream),
            ("content_type", []) => message.content_type.as_deref(),
            ("message_id", []) => message.message_id.as_deref(),
            (COMPONENT, []) => self
                .item
                .map_or_else(|| component_of(message), |item| item.component(message)),
            ("properties", [key]) => {
                let property = message.properties.iter().find(|(name, _)| name == key);
                property.map(|(_, value)| value.as_str())
            }
            ("body", steps) => {
                let parse = || parse_json(&message.body).unwrap_or_default();
                return ExprValue::of_json(lookup_in_component(component_of(message), steps, |steps| {
                    match self.item {
                        Some(item) => item.get(steps),
                        None => lookup(self.body.get_or_init(parse), steps),
                    }
                }));
            }
            _ => None,
        })
    }
}

impl ExprSubject for MessageFields<'_> {
    fn value(&self, name: &FieldPath) -> Result<ExprValue<'_>, NotLoaded> {
        Ok(self.get(name))
    }
}
