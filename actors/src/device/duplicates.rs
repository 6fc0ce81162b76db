//! Describes the messages that were not stored because of their message ID. The device's state has only the IDs, so the
//! journal compares their content with the stored messages.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Command, CommandResponse, Event, TelemetryMessage};

/// Maximum number of messages per command that are compared, because each comparison reads a row.
const COMPARED_MAX: usize = 64;

/// A message that was acknowledged as a repetition of the one with the number `seq`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Duplicate {
    pub seq: u64,
    content_digest: u64,
}

impl Duplicate {
    /// The duplicates among the messages of a command, given its events and its response.
    pub fn in_command(command: &Command, events: &[Event], response: &CommandResponse) -> Vec<Self> {
        match (command, response) {
            (Command::RecordTelemetry { telemetry, .. }, CommandResponse::Telemetry { seq, repeated: true }) => {
                Vec::from_iter(Self::new(telemetry, *seq))
            }
            // The digest of a repeated batch has been checked.
            (Command::RecordBatch { key: Some(_), .. }, _) if events.is_empty() => Vec::new(),
            (Command::RecordBatch { telemetry, .. }, CommandResponse::Batch(results)) => {
                let repeated = telemetry.iter().zip(results).filter(|(_, (_, repeated))| *repeated);
                let duplicates = repeated.filter_map(|(message, (seq, _))| Self::new(message, *seq));
                duplicates.take(COMPARED_MAX).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Whether it has the same stream and body.
    pub fn has_content_of(&self, stored: &TelemetryMessage) -> bool {
        self.content_digest == content_digest(stored)
    }

    fn new(message: &TelemetryMessage, seq: u64) -> Option<Self> {
        (message.message_id.is_some() && seq > 0).then(|| Self {
            seq,
            content_digest: content_digest(message),
        })
    }
}

fn content_digest(message: &TelemetryMessage) -> u64 {
    xxh3_64_with_seed(&message.body, xxh3_64(message.stream.as_bytes()))
}
