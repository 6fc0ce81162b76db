//! The in-flight commands of a session, in arrival order: assigns ordinals, retries with go-back-N, and releases
//! responses in order.
//!
//! Pure: no socket, clock or task. A command is resent with the same ordinal until it gets a response. The device actor
//! accepts the next ordinal, acknowledges older ones again and rejects later ones, so a resend is safe even if the
//! first outcome is unknown. Reads have no ordinal. They are resent with the commands before them, so that a client
//! reads its own writes.

use std::collections::VecDeque;
use std::num::NonZeroU16;
use std::time::{Duration, Instant};

use actors::device::{Command, Fence, Refusal, RejectedMessage, SessionSubscription};
use actors::ports::{CallError, CallResult};
use rmqtt_codec::types::Publish;
use rmqtt_codec::v5::{PublishAckReason, SubscribeAckReason};

use super::child_requests::{CombinedAck, SubscriptionPart};
use super::reasons::{self, DisconnectCause};
use super::response::ResponseTo;

/// The action to take once an entry has its outcome.
#[derive(Debug)]
pub enum CompletionAction {
    /// In a child's channel: the outcome is reported to this entry of the connection.
    ForChild {
        number: u64,
    },
    /// A SUBACK or UNSUBACK for filters of several devices.
    CombinedAck(Box<CombinedAck>),
    Part(Box<SubscriptionPart>),
    /// Stores markers in the connected device's session, such as for children with subscriptions.
    StoreMarkers(Vec<SessionSubscription>),
    /// Removes a child's marker from the connected device's session.
    RemoveMarker(String),
    /// Resends the desired properties, which changed while the client was offline.
    Desired,
    /// Sends a desired patch with its version through a profile whose template also needs the twin.
    MappedDesired(Box<(String, u64)>),
    /// Sends the reply of a profile's entry that needs no command, with the reason if the request is invalid.
    MappedReply(Box<(crate::profile::ProfileReply, Option<String>)>),
    /// A publish that, if rejected, is recorded before the response is sent.
    Sampled(Box<(CompletionAction, RejectedMessage)>),
    /// The response to a rejected publish, due once its record is committed.
    Recorded(Box<rejections::RecordedRejection>),
    /// A QoS 0 publish.
    Nothing,
    /// Becomes a PUBREC for a QoS 2 publish.
    PubAck {
        packet_id: NonZeroU16,
    },
    PubComp {
        packet_id: NonZeroU16,
    },
    SubAck {
        packet_id: NonZeroU16,
        /// One per filter. Granted ones are revoked if the device actor rejects the command.
        status: Vec<SubscribeAckReason>,
        granted: Vec<SessionSubscription>,
    },
    UnsubAck {
        packet_id: NonZeroU16,
        /// One per filter; `None` if the filter is invalid for this device.
        filters: Vec<Option<String>>,
    },
    TwinRead {
        to: ResponseTo,
        /// Bytes reserved for the response.
        reserved: usize,
        /// Set if the request is acknowledged only with the response.
        packet_id: Option<NonZeroU16>,
    },
    TwinReported {
        to: ResponseTo,
        packet_id: Option<NonZeroU16>,
    },
}

impl CompletionAction {
    /// Acknowledges the publish, unless it has QoS 0.
    pub fn acknowledging(publish: &Publish) -> Self {
        publish
            .packet_id
            .map_or(Self::Nothing, |packet_id| Self::PubAck { packet_id })
    }

    /// The packet ID that the client must not use for a publish until this entry is finished.
    pub fn publish_id(&self) -> Option<NonZeroU16> {
        match self {
            CompletionAction::PubAck { packet_id } | CompletionAction::PubComp { packet_id } => Some(*packet_id),
            CompletionAction::Sampled(sampled) => sampled.0.publish_id(),
            CompletionAction::Recorded(recorded) => recorded.after.publish_id(),
            CompletionAction::TwinReported { packet_id, .. } | CompletionAction::TwinRead { packet_id, .. } => {
                *packet_id
            }
            _ => None,
        }
    }
}

/// The outcome of an entry.
#[derive(Debug)]
pub enum InFlightOutcome {
    /// Decided by the gateway, without calling the device actor.
    Local(PublishAckReason),
    /// A twin request that the gateway rejected, with status and reason.
    LocalTwin(u16, String),
    /// A patch was refused for this reason, and is stored as telemetry.
    StoredInstead(Refusal),
    /// `Ok`, or the rejection of a read.
    Device(CallResult),
}

#[derive(Debug)]
enum InFlightState {
    Waiting,
    /// Submitted at this time; no response yet.
    Submitted(Instant),
    Done(InFlightOutcome),
}

#[derive(Debug)]
struct InFlightEntry {
    /// The wait for capacity before `since`.
    held_ms: u32,
    fallback: Option<Box<fallback::PatchFallback>>,
    /// `None` if the gateway decides the outcome.
    command: Option<Command>,
    /// 0 for reads.
    ordinal: u64,
    state: InFlightState,
    after: CompletionAction,
    /// Distinguishes a retransmitted publish from another one with the same packet ID.
    digest: u64,
    bytes: usize,
    since: Instant,
}

/// A finished entry from the front of the queue.
#[derive(Debug)]
pub struct FinishedCommand {
    pub number: u64,
    pub after: CompletionAction,
    pub outcome: InFlightOutcome,
    pub since: Instant,
    /// The wait for capacity before `since`.
    pub held: Duration,
    /// Bytes to return to the node's budget.
    pub bytes: usize,
}

/// A command to submit now.
#[derive(Debug)]
pub struct DueCommand {
    pub number: u64,
    pub attempt: u32,
    pub command: Command,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryDelayRange {
    pub min: Duration,
    pub max: Duration,
}

/// Commands submitted until `sent_until` may have gone to an unresponsive former leader.
#[derive(Clone, Copy, Debug)]
struct StaleLeaderCheck {
    sent_until: Instant,
    due: Instant,
}

/// How long to wait for a former leader's response; longer than a typical commit.
const FORMER_LEADER_GRACE: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct InFlightQueue {
    generation: u64,
    /// Deallocated while empty, as it is on most connections.
    entries: VecDeque<InFlightEntry>,
    /// Peak length since the queue was last empty, used to size the next allocation.
    depth: usize,
    unacknowledged: usize,
    /// Number of the front entry; numbers are never reused.
    first: u64,
    next_ordinal: u64,
    /// Incremented on each go-back. Responses to earlier attempts are ignored.
    attempt: u32,
    /// Entries before this offset were submitted in this attempt.
    cursor: usize,
    resend_at: Option<Instant>,
    pause: RetryDelayRange,
    next_pause: Duration,
    overloaded: bool,
    /// After a go-back, only one command is sent until it succeeds, so that a full window is not resent needlessly.
    probing: bool,
    /// Only this many entries from the front are submitted. After an overload, it is half of the entries before the
    /// rejected one, or each resend would overflow the same queue again. Each success adds one.
    window: u16,
    stale_check: Option<StaleLeaderCheck>,
    /// Number of the last entry that was ever submitted.
    sent: u64,
}

impl InFlightQueue {
    pub fn new(generation: u64, pause: RetryDelayRange) -> Self {
        Self {
            generation,
            entries: VecDeque::new(),
            depth: 0,
            unacknowledged: 0,
            first: 1,
            next_ordinal: 1,
            attempt: 1,
            cursor: 0,
            resend_at: None,
            pause,
            next_pause: pause.min,
            overloaded: false,
            probing: false,
            window: u16::MAX,
            stale_check: None,
            sent: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Publishes and releases that are not acknowledged yet.
    pub fn unacknowledged(&self) -> usize {
        self.unacknowledged
    }

    /// The digest of the publish that holds this packet id.
    pub fn publish_with(&self, packet_id: NonZeroU16) -> Option<u64> {
        self.entries
            .iter()
            .find(|e| e.after.publish_id() == Some(packet_id))
            .map(|e| e.digest)
    }

    /// Queues a session command with the next ordinal.
    pub fn push(
        &mut self,
        after: CompletionAction,
        digest: u64,
        bytes: usize,
        now: Instant,
        command: impl FnOnce(Fence) -> Command,
    ) {
        let ordinal = self.next_ordinal;
        self.next_ordinal += 1;
        let fence = Fence {
            generation: self.generation,
            ordinal,
        };
        self.append(InFlightEntry {
            held_ms: 0,
            fallback: None,
            command: Some(command(fence)),
            ordinal,
            state: InFlightState::Waiting,
            after,
            digest,
            bytes,
            since: now,
        });
    }

    /// Queues a read, which has no ordinal.
    pub fn push_read(&mut self, after: CompletionAction, command: Command, now: Instant) {
        self.append(InFlightEntry {
            held_ms: 0,
            fallback: None,
            command: Some(command),
            ordinal: 0,
            state: InFlightState::Waiting,
            after,
            digest: 0,
            bytes: 0,
            since: now,
        });
    }

    /// Queues a finished entry that only waits for its turn.
    pub fn push_local(&mut self, after: CompletionAction, outcome: InFlightOutcome, now: Instant) {
        self.append(InFlightEntry {
            held_ms: 0,
            fallback: None,
            command: None,
            ordinal: 0,
            state: InFlightState::Done(outcome),
            after,
            digest: 0,
            bytes: 0,
            since: now,
        });
    }

    /// The entry of a child's message has no command.
    pub fn telemetry_count(&self) -> usize {
        self.entries
            .iter()
            .filter(|entry| {
                matches!(
                    (entry.command.as_ref().map(Command::without_audit), &entry.after),
                    (Some(Command::RecordTelemetry { .. }), _) | (None, CompletionAction::Sampled(_))
                )
            })
            .count()
    }

    /// The admitted QoS 0 publishes that have no outcome yet.
    pub fn unconfirmed_qos0(&self) -> usize {
        use CompletionAction::{Nothing, Recorded, Sampled, TwinReported};
        let is_pending = |entry: &&InFlightEntry| !matches!(entry.state, InFlightState::Done(_));
        let is_qos0 = |entry: &&InFlightEntry| {
            let is_publish = matches!(entry.after, Nothing | Sampled(_) | Recorded(_) | TwinReported { .. });
            is_publish && entry.bytes > 0 && entry.after.publish_id().is_none()
        };
        self.entries.iter().filter(is_pending).filter(is_qos0).count()
    }

    /// Records how long the newest entry waited for capacity.
    pub fn set_held(&mut self, held: Duration) {
        if let Some(entry) = self.entries.back_mut() {
            entry.held_ms = u32::try_from(held.as_millis()).unwrap_or(u32::MAX);
        }
    }

    fn append(&mut self, entry: InFlightEntry) {
        self.unacknowledged += usize::from(entry.after.publish_id().is_some());
        if self.entries.is_empty() {
            self.entries.reserve_exact(std::mem::take(&mut self.depth).max(1));
        }
        self.entries.push_back(entry);
        self.depth = self.depth.max(self.entries.len());
    }

    /// The next command to submit, if any may be submitted now.
    pub fn due(&mut self, now: Instant) -> Option<DueCommand> {
        self.resend_stale(now);
        if self.resend_at.is_some_and(|at| now < at) {
            return None;
        }
        self.resend_at = None;
        if self.probing
            && self
                .entries
                .iter()
                .any(|e| matches!(e.state, InFlightState::Submitted(_)))
        {
            return None;
        }
        while self.cursor < self.entries.len().min(usize::from(self.window)) {
            let (entry, number) = (&mut self.entries[self.cursor], self.first + self.cursor as u64);
            self.cursor += 1;
            if !matches!(entry.state, InFlightState::Waiting) {
                continue;
            }
            let Some(command) = entry.command.clone() else {
                continue;
            };
            entry.state = InFlightState::Submitted(now);
            self.sent = self.sent.max(number);
            return Some(DueCommand {
                number,
                attempt: self.attempt,
                command,
            });
        }
        None
    }

    /// Handles the response to one attempt.
    ///
    /// # Errors
    /// The connection must close.
    pub fn on_response(
        &mut self,
        number: u64,
        attempt: u32,
        result: CallResult,
        now: Instant,
    ) -> Result<(), DisconnectCause> {
        let Some(offset) = number.checked_sub(self.first).and_then(|o| usize::try_from(o).ok()) else {
            return Ok(());
        };
        if attempt != self.attempt || offset >= self.entries.len() {
            return Ok(());
        }
        let error = match result {
            Ok(_) => {
                self.probing = false;
                self.window = self.window.saturating_add(1);
                self.entries[offset].state = InFlightState::Done(InFlightOutcome::Device(result));
                self.start_fallback(offset);
                return Ok(());
            }
            Err(error) => error,
        };
        let ordinal = self.entries[offset].ordinal;
        match &error {
            CallError::Refused(Refusal::OrdinalGap { expected, .. }) if ordinal != 0 => {
                let from = self.entries.iter().position(|e| e.ordinal == *expected);
                // The device actor expects an ordinal that it already acknowledged, or one that was not sent yet.
                let from = from
                    .filter(|from| *from <= offset)
                    .ok_or(DisconnectCause::Broken("ordinal_lost"))?;
                self.go_back(from, &error, now);
                Ok(())
            }
            CallError::Refused(refusal) => {
                if let Some(end) = reasons::ends_session(refusal) {
                    return Err(end);
                }
                if ordinal != 0 {
                    // The ordinal was not consumed, so all later ones would be gaps.
                    return Err(DisconnectCause::Broken("refused_without_ordinal"));
                }
                self.probing = false;
                self.entries[offset].state = InFlightState::Done(InFlightOutcome::Device(Err(error)));
                Ok(())
            }
            CallError::NotLeader { .. } | CallError::Overloaded { .. } | CallError::Unknown => {
                self.go_back(offset, &error, now);
                Ok(())
            }
        }
    }

    /// Handles a leader change: waiting commands are sent immediately. Commands that the former leader has not answered
    /// are resent shortly, because it may be paused rather than dead.
    pub fn leader_changed(&mut self, now: Instant) {
        self.resend_at = None;
        self.stale_check = Some(StaleLeaderCheck {
            sent_until: now,
            due: now + FORMER_LEADER_GRACE,
        });
    }

    fn resend_stale(&mut self, now: Instant) {
        let Some(stale_check) = self.stale_check.filter(|s| s.due <= now) else {
            return;
        };
        self.stale_check = None;
        let stuck = |e: &InFlightEntry| matches!(e.state, InFlightState::Submitted(at) if at <= stale_check.sent_until);
        if let Some(from) = self.entries.iter().position(stuck) {
            self.go_back(from, &CallError::Unknown, now);
            self.resend_at = None;
        }
    }

    fn go_back(&mut self, from: usize, error: &CallError, now: Instant) {
        super::metrics::resend(reasons::retry_label(error));
        self.overloaded = matches!(error, CallError::Overloaded { .. });
        if self.overloaded {
            self.window = u16::try_from(from / 2).unwrap_or(u16::MAX).max(1);
        }
        self.attempt = self.attempt.wrapping_add(1);
        self.probing = true;
        for (offset, entry) in self.entries.iter_mut().enumerate() {
            if offset == from || matches!(entry.state, InFlightState::Submitted(_)) {
                entry.state = InFlightState::Waiting;
            }
        }
        let waiting = self
            .entries
            .iter()
            .position(|e| matches!(e.state, InFlightState::Waiting));
        self.cursor = waiting.unwrap_or(self.entries.len());
        // A read that overtook a lost write did not see it and must be repeated.
        let later = self.entries.iter_mut().skip(self.cursor);
        for read in later.filter(|e| e.ordinal == 0 && e.command.is_some()) {
            read.state = InFlightState::Waiting;
        }
        self.resend_at = Some(now + self.next_pause);
        self.next_pause = (self.next_pause * 2).min(self.pause.max);
    }

    pub fn has_finished(&self) -> bool {
        self.entries
            .front()
            .is_some_and(|e| matches!(e.state, InFlightState::Done(_)))
    }

    /// Removes the front entry if it is finished.
    pub fn pop_finished(&mut self) -> Option<FinishedCommand> {
        self.record_front_rejection();
        if !self.has_finished() {
            return None;
        }
        let entry = self.entries.pop_front()?;
        if self.entries.is_empty() {
            self.entries = VecDeque::new();
        }
        self.unacknowledged -= usize::from(entry.after.publish_id().is_some());
        self.first += 1;
        self.cursor = self.cursor.saturating_sub(1);
        if entry.command.is_some() {
            self.next_pause = self.pause.min;
        }
        let InFlightState::Done(outcome) = entry.state else {
            return None;
        };
        Some(FinishedCommand {
            number: self.first - 1,
            after: entry.after,
            outcome: match entry.fallback {
                Some(fallback) => fallback.conclude(outcome),
                None => outcome,
            },
            since: entry.since,
            held: Duration::from_millis(entry.held_ms.into()),
            bytes: entry.bytes,
        })
    }

    /// The time of the next resend.
    pub fn resend_at(&self) -> Option<Instant> {
        let stale_at = self.stale_check.map(|s| s.due);
        [self.resend_at, stale_at].into_iter().flatten().min()
    }

    /// When the oldest entry was queued.
    pub fn oldest(&self) -> Option<Instant> {
        self.entries.front().map(|e| e.since)
    }

    /// The close reason when the oldest entry times out.
    pub fn timeout_reason(&self) -> DisconnectCause {
        DisconnectCause::Unanswered {
            overloaded: self.overloaded,
        }
    }
}

mod delegated;
mod fallback;
pub mod rejections;
#[cfg(test)]
mod tests;
