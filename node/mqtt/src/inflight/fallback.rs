//! Stores the patch of a device with a profile as telemetry if the twin would exceed its size limit.
//!
//! The entry of the patch becomes the command that stores the message, so the publish is acknowledged after that.

use actors::device::{Command, CommandResponse, Refusal, TelemetryMessage, WriteOrigin};
use actors::ports::CallReply;
use node_profiles::problem_property;

use super::{InFlightOutcome, InFlightQueue, InFlightState};
use crate::publish::refusal_of;

#[derive(Debug)]
pub(super) enum PatchFallback {
    Prepared(TelemetryMessage),
    /// The entry stores the message, because the patch was refused.
    Started(Refusal),
}

impl PatchFallback {
    /// The outcome of the publish, given that of the entry's last command.
    pub(super) fn conclude(self, outcome: InFlightOutcome) -> InFlightOutcome {
        match self {
            Self::Started(refusal) if refusal_of(&outcome).is_none() => InFlightOutcome::StoredInstead(refusal),
            _ => outcome,
        }
    }
}

impl InFlightQueue {
    /// Gives the newest entry, which is a patch, the message to store in its place.
    pub fn set_fallback(&mut self, message: TelemetryMessage) {
        if let Some(entry) = self.entries.back_mut() {
            entry.fallback = Some(Box::new(PatchFallback::Prepared(message)));
        }
    }

    /// Call it when the entry has its outcome.
    pub(super) fn start_fallback(&mut self, offset: usize) {
        let entry = &mut self.entries[offset];
        let (Some(fallback), InFlightState::Done(outcome)) = (entry.fallback.as_deref_mut(), &entry.state) else {
            return;
        };
        let InFlightOutcome::Device(Ok(CallReply {
            answer: CommandResponse::Refused(refusal @ Refusal::SectionTooLarge { .. }),
            ..
        })) = outcome
        else {
            return;
        };
        let started = PatchFallback::Started(refusal.clone());
        let PatchFallback::Prepared(mut telemetry) = std::mem::replace(fallback, started) else {
            return;
        };
        telemetry.properties.push(problem_property(&refusal.to_string()));
        // The command has no ordinal, so only the ID makes a resend safe.
        let id = format!("hf-{}-{}", self.generation, self.first + offset as u64);
        telemetry.message_id.get_or_insert(id);
        entry.command = Some(Command::RecordTelemetry {
            origin: WriteOrigin::Operator,
            telemetry,
        });
        (entry.ordinal, entry.state) = (0, InFlightState::Waiting);
        self.cursor = self.cursor.min(offset);
    }
}
