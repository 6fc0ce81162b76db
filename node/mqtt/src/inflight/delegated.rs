//! Extensions for gateway devices: entries that run in a child's channel but are acknowledged in the connection's
//! order, and channels that move to a new session.

use std::time::Instant;

use actors::device::{Command, ExactlyOnceStep, Fence, WriteOrigin};

use super::{CompletionAction, InFlightEntry, InFlightOutcome, InFlightQueue, InFlightState};

impl InFlightQueue {
    /// Queues an entry whose command runs in a child's channel. Returns its number for [`Self::settle`].
    pub fn push_delegated(&mut self, after: CompletionAction, digest: u64, bytes: usize, now: Instant) -> u64 {
        let number = self.next_number();
        self.append(InFlightEntry {
            held_ms: 0,
            fallback: None,
            command: None,
            ordinal: 0,
            state: InFlightState::Waiting,
            after,
            digest,
            bytes,
            since: now,
        });
        number
    }

    /// The number of the entry that is pushed next.
    pub fn next_number(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    /// Sets the outcome of an entry that ran in a child's channel.
    pub fn settle(&mut self, number: u64, outcome: InFlightOutcome) {
        if let Some(entry) = self.entry_mut(number) {
            entry.state = InFlightState::Done(outcome);
        }
    }

    /// The completion action of a pending entry.
    pub fn after_mut(&mut self, number: u64) -> Option<&mut CompletionAction> {
        self.entry_mut(number).map(|entry| &mut entry.after)
    }

    fn entry_mut(&mut self, number: u64) -> Option<&mut InFlightEntry> {
        let at = usize::try_from(number.checked_sub(self.first)?).ok()?;
        self.entries.get_mut(at)
    }

    /// Continues in a new session: unfinished commands get new ordinals. Those that were already sent may have been
    /// stored, so they are marked as duplicates.
    pub fn renew(&mut self, generation: u64) {
        self.generation = generation;
        self.next_ordinal = 1;
        self.attempt = self.attempt.wrapping_add(1);
        self.cursor = 0;
        self.resend_at = None;
        self.stale_check = None;
        self.next_pause = self.pause.min;
        for (at, entry) in self.entries.iter_mut().enumerate() {
            if matches!(entry.state, InFlightState::Done(_)) {
                // Never resent, and its ordinal belongs to the old session.
                (entry.command, entry.ordinal) = (None, 0);
                continue;
            }
            entry.state = InFlightState::Waiting;
            if entry.ordinal == 0 {
                continue;
            }
            entry.ordinal = self.next_ordinal;
            self.next_ordinal += 1;
            let fence = Fence {
                generation,
                ordinal: entry.ordinal,
            };
            let was_sent = self.first + at as u64 <= self.sent;
            if let Some(command) = &mut entry.command {
                set_fence(fence, was_sent, command);
            }
        }
    }

    /// Removes all pending entries without running them and returns their actions in order.
    pub fn abandon(&mut self) -> Vec<CompletionAction> {
        self.unacknowledged = 0;
        self.first = self.next_number();
        self.cursor = 0;
        self.entries.drain(..).map(|entry| entry.after).collect()
    }
}

fn set_fence(new: Fence, was_sent: bool, command: &mut Command) {
    match command {
        Command::Subscribe { fence, .. } | Command::Unsubscribe { fence, .. } => *fence = new,
        Command::RecordTelemetry { origin, .. } | Command::UpdateTwin { origin, .. } => {
            if let WriteOrigin::Session { fence, delivery } = origin {
                *fence = new;
                if let Some(delivery) = delivery {
                    delivery.dup |= was_sent;
                }
            }
        }
        Command::ExactlyOnce(request) => {
            request.fence = new;
            if let ExactlyOnceStep::Publish {
                may_be_stored, command, ..
            } = &mut request.step
            {
                *may_be_stored |= was_sent;
                set_fence(new, was_sent, command);
            }
        }
        _ => {}
    }
}
