//! Decides whether a message belongs to an erasure, in the same way for every storage tier.

use std::collections::BTreeMap;

use actors::device::{Event, TelemetryMessage};
use actors::event_time::TimeSource;
use actors::expr::{Expr, ExprDialect, ExprSubject, ExprValue, FieldPath, NotLoaded};
use actors::feed::DecodedFeedRecord;
use actors::payload::{archived_pack, DecoderSet, MessageFields, PayloadDecoder, PayloadItem};
use actors::time::Timestamp;

use crate::api::{ErasureSelection, ErasureTargets};

/// What a verification concludes about a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErasureVerdict {
    Kept,
    Selected,
    /// The condition needs a payload that cannot be decoded.
    Undecidable,
}

pub struct ErasureMatcher {
    pub targets: ErasureTargets,
    /// The devices of `targets`, for lookups by text.
    cutoffs: BTreeMap<String, Timestamp>,
    condition: Option<Expr>,
    decoders: DecoderSet,
    time_rules: Vec<(Option<Expr>, Option<TimeSource>)>,
}

impl ErasureMatcher {
    pub fn new(targets: impl Into<ErasureTargets>) -> Result<Self, String> {
        let targets: ErasureTargets = targets.into();
        let parse = |text: &Option<String>| {
            let parsed = text
                .as_ref()
                .map(|text| Expr::parse_from_peer(text, ExprDialect::Event));
            parsed.transpose().map_err(|error| error.to_string())
        };
        let selection = targets.messages.clone().unwrap_or_default();
        let rules = selection.time_rules.iter();
        let rules = rules.map(|(condition, source)| Ok((parse(condition)?, TimeSource::parse(source)?)));
        let decoders = selection
            .decoders
            .iter()
            .map(|(name, text)| PayloadDecoder::parse(name, text).map(Into::into));
        let cutoffs = targets.devices.iter().map(|(id, until)| (id.to_string(), *until));
        Ok(Self {
            cutoffs: cutoffs.collect(),
            targets,
            decoders: decoders.collect::<Result<_, _>>()?,
            condition: parse(&selection.condition)?,
            time_rules: rules.collect::<Result<_, String>>()?,
        })
    }

    pub fn is_whole_device(&self) -> bool {
        self.targets.messages.is_none()
    }

    /// The time up to which the data of a device or module is erased. `None` if the erasure does not cover it.
    pub fn cutoff(&self, device: &str) -> Option<Timestamp> {
        let owner = device.split_once("/modules/").map(|(owner, _)| owner);
        let of_owner = owner.and_then(|owner| self.cutoffs.get(owner));
        self.cutoffs.get(device).max(of_owner).copied()
    }

    fn covers(&self, device: &str, stored_at: Timestamp) -> bool {
        self.cutoff(device).is_some_and(|until| stored_at <= until)
    }

    /// Whether a message is selected. `archived_time` is its event time in the archive, which may stem from an earlier
    /// retention policy.
    pub fn matches(
        &self,
        device: &str,
        stored_at: Timestamp,
        message: &TelemetryMessage,
        archived_time: Option<Timestamp>,
    ) -> bool {
        self.covers(device, stored_at)
            && (self.is_whole_device()
                || MessageFields::any(device, (message, stored_at), &self.decoders, |fields| {
                    self.matches_fields(stored_at, fields, archived_time)
                }))
    }

    /// Like [`Self::matches`], for an archived row with the values that were decoded when it was written.
    pub fn matches_decoded(
        &self,
        device: &str,
        stored_at: Timestamp,
        message: &TelemetryMessage,
        (time, json): (Timestamp, &str),
    ) -> bool {
        let body = serde_json::from_str(json).unwrap_or_default();
        let fields = MessageFields::new(device, message, Some(PayloadItem::Body(&body)));
        self.covers(device, stored_at) && self.matches_fields(stored_at, &fields, Some(time))
    }

    /// Whether the payload is a pack with a selected reading, even if its decoder has been deleted. `json` has the
    /// values of its archived row, if any.
    pub fn matches_pack(&self, device: &str, stored_at: Timestamp, message: &TelemetryMessage, json: &str) -> bool {
        if !self.covers(device, stored_at) {
            return false;
        }
        let pack = archived_pack(message, stored_at, json).unwrap_or_default();
        let mut readings = pack.items().take(pack.readings.len());
        readings.any(|item| self.matches_fields(stored_at, &MessageFields::new(device, message, Some(item)), None))
    }

    /// Like [`Self::matches`], but distinguishes the messages that the condition cannot read.
    pub fn verdict(
        &self,
        device: &str,
        stored_at: Timestamp,
        message: &TelemetryMessage,
        archived_time: Option<Timestamp>,
    ) -> ErasureVerdict {
        if self.matches(device, stored_at, message, archived_time) {
            return ErasureVerdict::Selected;
        }
        let fields = MessageFields::new(device, message, None);
        let needs_payload = |condition: &Expr| condition.matches(&WithoutPayload(&fields)).is_err();
        if !self.covers(device, stored_at) || message.body.is_empty() || !self.condition.iter().any(needs_payload) {
            return ErasureVerdict::Kept;
        }
        let format = self.decoders.format_of(device, message);
        let is_undecidable = match format.decode(message, stored_at) {
            // Without its decoder, a SenML pack is read as an array.
            Ok(_) => !format.has_readings() && self.matches_pack(device, stored_at, message, ""),
            Err(_) => self.is_in_range(stored_at, &fields, archived_time),
        };
        if is_undecidable {
            ErasureVerdict::Undecidable
        } else {
            ErasureVerdict::Kept
        }
    }

    fn matches_fields(
        &self,
        stored_at: Timestamp,
        fields: &MessageFields<'_>,
        archived_time: Option<Timestamp>,
    ) -> bool {
        self.is_in_range(stored_at, fields, archived_time) && fields.satisfy(&self.condition)
    }

    fn is_in_range(&self, stored_at: Timestamp, fields: &MessageFields<'_>, archived_time: Option<Timestamp>) -> bool {
        let Some(selection) = &self.targets.messages else {
            return true;
        };
        let contains = |time| Some(time) >= selection.from && selection.to.is_none_or(|to| time < to);
        archived_time.is_some_and(contains) || contains(self.event_time(selection, stored_at, fields))
    }

    /// The deletion event stays in the change feed, so that consumers delete their copies.
    pub(crate) fn matches_record(&self, record: &DecodedFeedRecord) -> bool {
        let device = record.device().as_str();
        match record {
            DecodedFeedRecord::Telemetry(sent) => self.matches(device, sent.at, &sent.telemetry, None),
            DecodedFeedRecord::Change(change) => self.matches_event(device, change.at, &change.event),
        }
    }

    pub fn matches_event(&self, device: &str, at: Timestamp, event: &Event) -> bool {
        match event {
            Event::TelemetryRecorded(recorded) => self.matches(device, at, &recorded.telemetry, None),
            Event::DeviceDeleted => false,
            _ => self.is_whole_device() && self.covers(device, at),
        }
    }

    fn event_time(&self, selection: &ErasureSelection, stored_at: Timestamp, fields: &MessageFields<'_>) -> Timestamp {
        let rule = self.time_rules.iter().find(|(condition, _)| fields.satisfy(condition));
        let source = rule.and_then(|(_, source)| source.as_ref());
        let time = fields.event_time(source, stored_at, selection.lateness_ms_max);
        time.ok().flatten().unwrap_or(stored_at)
    }
}

/// Makes the evaluation of a condition fail as soon as it reads the payload.
struct WithoutPayload<'a>(&'a MessageFields<'a>);

impl ExprSubject for WithoutPayload<'_> {
    fn value(&self, name: &FieldPath) -> Result<ExprValue<'_>, NotLoaded> {
        match name.body_path() {
            Some(_) => Err(NotLoaded(name.root)),
            None => self.0.value(name),
        }
    }
}
