//! Decides whether a message belongs to an erasure, in the same way for every storage tier.

use actors::device::{Event, TelemetryMessage};
use actors::event_time::TimeSource;
use actors::expr::{Expr, ExprDialect};
use actors::feed::DecodedFeedRecord;
use actors::payload::{DecoderSet, MessageFields, PayloadDecoder, PayloadFormat, PayloadItem};
use actors::time::Timestamp;

use crate::api::{ErasureSelection, ErasureSubject};

pub struct ErasureMatcher {
    pub subject: ErasureSubject,
    condition: Option<Expr>,
    decoders: DecoderSet,
    time_rules: Vec<(Option<Expr>, Option<TimeSource>)>,
}

impl ErasureMatcher {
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
        let decoders = selection
            .decoders
            .iter()
            .map(|(name, text)| PayloadDecoder::parse(name, text).map(Into::into));
        Ok(Self {
            subject,
            decoders: decoders.collect::<Result<_, _>>()?,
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
        if self.is_whole_device() {
            return stored_at <= self.subject.until;
        }
        let device = self.subject.device.device.as_str();
        MessageFields::any(device, (message, stored_at), &self.decoders, |fields| {
            self.matches_fields(stored_at, fields, archived_time)
        })
    }

    /// Like [`Self::matches`], for an archived row with the values that were decoded when it was written.
    pub fn matches_decoded(
        &self,
        stored_at: Timestamp,
        message: &TelemetryMessage,
        (time, json): (Timestamp, &str),
    ) -> bool {
        let body = serde_json::from_str(json).unwrap_or_default();
        let fields = MessageFields::new(
            self.subject.device.device.as_str(),
            message,
            Some(PayloadItem::Body(&body)),
        );
        self.matches_fields(stored_at, &fields, Some(time))
    }

    /// Whether the payload is a SenML pack with a selected reading, even if its decoder has been deleted.
    pub fn matches_pack(&self, stored_at: Timestamp, message: &TelemetryMessage) -> bool {
        let pack = PayloadFormat::Senml.decode(message, stored_at).unwrap_or_default();
        let mut readings = pack.items().take(pack.readings.len());
        readings.any(|item| {
            self.matches_fields(
                stored_at,
                &MessageFields::new(self.subject.device.device.as_str(), message, Some(item)),
                None,
            )
        })
    }

    fn matches_fields(
        &self,
        stored_at: Timestamp,
        fields: &MessageFields<'_>,
        archived_time: Option<Timestamp>,
    ) -> bool {
        if stored_at > self.subject.until {
            return false;
        }
        let Some(selection) = &self.subject.messages else {
            return true;
        };

        let is_in_range = |time| Some(time) >= selection.from && selection.to.is_none_or(|to| time < to);
        (archived_time.is_some_and(is_in_range) || is_in_range(self.event_time(selection, stored_at, fields)))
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
    pub fn matches_event(&self, at: Timestamp, event: &Event) -> bool {
        match event {
            Event::TelemetryRecorded(recorded) => self.matches(at, &recorded.telemetry, None),
            Event::DeviceDeleted => false,
            _ => self.is_whole_device() && at <= self.subject.until,
        }
    }

    fn event_time(&self, selection: &ErasureSelection, stored_at: Timestamp, fields: &MessageFields<'_>) -> Timestamp {
        let rule = self.time_rules.iter().find(|(condition, _)| fields.satisfy(condition));
        let source = rule.and_then(|(_, source)| source.as_ref());
        let time = fields.event_time(source, stored_at, selection.lateness_ms_max);
        time.ok().flatten().unwrap_or(stored_at)
    }
}
