//! Delays the response to a rejected publish until the device actor has committed a record of it.
//!
//! Only the front entry is recorded, so records are in publish order, and a connection that sends only invalid messages
//! has one such write in flight.

use actors::device::{Command, PublishPosition, RejectedMessage, RejectionCommand};
use actors::ports::CallError;

use super::{CompletionAction, InFlightOutcome, InFlightQueue, InFlightState};
use crate::publish::{refusal_label, refusal_of, FOREIGN};

/// A rejected publish whose record is being committed.
#[derive(Debug)]
pub struct RecordedRejection {
    pub after: CompletionAction,
    pub outcome: InFlightOutcome,
    pub topic: String,
}

impl CompletionAction {
    /// Records `message` before the response if it already has a reason, or if the outcome is a rejection.
    pub fn or_rejected(self, message: RejectedMessage) -> Self {
        Self::Sampled(Box::new((self, message)))
    }
}

impl InFlightQueue {
    /// If the front entry is a finished, rejected publish, turns it into the command that records it.
    pub(super) fn record_front_rejection(&mut self) {
        let Some(entry) = self.entries.front_mut() else {
            return;
        };
        if !matches!(
            (&entry.after, &entry.state),
            (CompletionAction::Sampled(_), InFlightState::Done(_))
        ) {
            return;
        }
        let after = std::mem::replace(&mut entry.after, CompletionAction::Nothing);
        let state = std::mem::replace(&mut entry.state, InFlightState::Waiting);
        let (CompletionAction::Sampled(sampled), InFlightState::Done(outcome)) = (after, state) else {
            unreachable!("matched above");
        };
        let (after, message) = *sampled;
        let message = match refusal_of(&outcome) {
            // A gateway publishes for many devices, so the detail names the one in the topic.
            Some(refusal) if refusal_label(refusal) == FOREIGN => {
                let device = message
                    .topic
                    .strip_prefix("devices/")
                    .and_then(|rest| rest.split('/').next());
                let device = device.unwrap_or(message.topic.as_str());
                let detail = format!("cannot publish for {device}: {refusal}; check the device's id and its gateway");
                message.with_reason(FOREIGN, &detail)
            }
            Some(refusal) => message.with_reason(refusal_label(refusal), &refusal.to_string()),
            None => message,
        };
        if message.reason.is_empty() {
            (entry.after, entry.state) = (after, InFlightState::Done(outcome));
            return;
        }
        let topic = message.topic.clone();
        let position = PublishPosition {
            generation: self.generation,
            number: self.first,
        };
        entry.command = Some(Command::Rejections(RejectionCommand::Record(
            position,
            Box::new(message),
        )));
        entry.ordinal = 0;
        entry.after = CompletionAction::Recorded(Box::new(RecordedRejection { after, outcome, topic }));
        self.cursor = 0;
    }
}

/// Whether the device actor rejected the record. The publish must not be acknowledged in that case.
pub fn is_unrecorded(outcome: &InFlightOutcome) -> bool {
    matches!(outcome, InFlightOutcome::Device(Err(CallError::Refused(_))))
}
