//! Decides whether a message belongs to an erasure, in the same way for every storage tier.

use std::cell::OnceCell;

use actors::device::{Event, TelemetryMessage};
use actors::event_time::{TimeError, TimeSource};
use actors::expr::{lookup, Expr, ExprDialect, ExprSubject, ExprValue, FieldPath, NotLoaded};
use actors::feed::DecodedFeedRecord;
use actors::time::Timestamp;

use crate::api::{ErasureSelection, ErasureSubject};

/// How far a device's clock may be ahead, as in the archive.
const EARLY_MS_MAX: u64 = 300_000;

pub struct ErasureMatcher {
    pub subject: ErasureSubject,
    condition: Option<Expr>,
    time_rules: Vec<(Option<Expr>, Option<TimeSource>)>,
}

impl ErasureMatcher {
    /// # Errors
    /// Fails if a condition or time source cannot be parsed.
    pub fn new(subject: ErasureSubject) -> Result<Self, String> {
        let parse = |text: &Option<String>| {
            let parsed = text
                .as_ref()
                .map(|text| Expr::parse_from_peer(text, ExprDialect::Event));
            parsed.transpose().map_err(|error| error.to_string())
        };
        let selection = subject.messages.clone().unwrap_or_default();
        let rules = selection.time_rules.iter();
        let rules = rules.map(|(condition, source)| Ok((parse(condition)?, TimeSource::parse(source)?)));
        Ok(Self {
            subject,
            condition: parse(&selection.condition)?,
            time_rules: rules.collect::<Result<_, String>>()?,
        })
    }

    pub fn is_whole_device(&self) -> bool {
        self.subject.messages.is_none()
    }

    /// Whether a message of the subject's device is selected. `archived_time` is its event time in the archive, which
    /// may stem from an earlier retention policy.
    pub fn matches(&self, stored_at: Timestamp, message: &TelemetryMessage, archived_time: Option<Timestamp>) -> bool {
        if stored_at > self.subject.until {
            return false;
        }
        let Some(selection) = &self.subject.messages else {
            return true;
        };
        let fields = MessageFields {
            device: self.subject.device.device.as_str(),
            message,
            body: OnceCell::new(),
        };
        let is_in_range = |time| Some(time) >= selection.from && selection.to.is_none_or(|to| time < to);
        (archived_time.is_some_and(is_in_range) || is_in_range(self.event_time(selection, stored_at, &fields)))
            && fields.satisfy(&self.condition)
    }

    /// The deletion event stays in the change feed, so that consumers delete their copies.
    pub(crate) fn matches_record(&self, record: &DecodedFeedRecord) -> bool {
        *record.device() == self.subject.device.device
            && match record {
                DecodedFeedRecord::Telemetry(sent) => self.matches(sent.at, &sent.telemetry, None),
                DecodedFeedRecord::Change(change) => self.matches_event(change.at, &change.event),
            }
    }

    /// Whether an event of the subject's device is selected.
    pub(crate) fn matches_event(&self, at: Timestamp, event: &Event) -> bool {
        match event {
            Event::TelemetryRecorded(recorded) => self.matches(at, &recorded.telemetry, None),
            Event::DeviceDeleted => false,
            _ => self.is_whole_device() && at <= self.subject.until,
        }
    }

    fn event_time(&self, selection: &ErasureSelection, stored_at: Timestamp, fields: &MessageFields<'_>) -> Timestamp {
        let read = |source: &TimeSource| source.read(fields.message, |name| fields.get(name));
        let rule = self.time_rules.iter().find(|(condition, _)| fields.satisfy(condition));
        let time = match rule.and_then(|(_, source)| source.as_ref()).map_or(Ok(None), read) {
            Err(TimeError::Missing) => read(&TimeSource::Device),
            time => time,
        };
        let accepted = stored_at.minus_millis(selection.lateness_ms_max)..=stored_at.plus_millis(EARLY_MS_MAX);
        time.ok()
            .flatten()
            .filter(|time| accepted.contains(time))
            .unwrap_or(stored_at)
    }
}

struct MessageFields<'a> {
    device: &'a str,
    message: &'a TelemetryMessage,
    body: OnceCell<serde_json::Value>,
}

impl MessageFields<'_> {
    fn satisfy(&self, condition: &Option<Expr>) -> bool {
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
            ("properties", [key]) => {
                let property = message.properties.iter().find(|(name, _)| name == key);
                property.map(|(_, value)| value.as_str())
            }
            ("body", steps) => {
                let json = message.body.strip_prefix("\u{feff}".as_bytes());
                let parse = || serde_json::from_slice(json.unwrap_or(&message.body)).unwrap_or_default();
                return ExprValue::of_json(lookup(self.body.get_or_init(parse), steps));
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
