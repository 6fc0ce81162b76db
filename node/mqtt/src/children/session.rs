//! The session of one child: opens it, submits its commands, and closes it with the channel.

use std::sync::Arc;
use std::time::Instant;

use actors::device::{
    CloseCause, Command, CommandResponse, OpenSession, ProfileSessionCommand, Refusal, SessionSubscription,
};
use actors::id::DeviceKey;
use actors::ports::{CallError, CallReply, CallResult, ReplyTo};

use super::{ChildOutcome, ChildSessionState, GatewayChild, ANNOUNCEMENT, OPENING, PRESENCE_CHECK};
use crate::cadence::SendCadence;
use crate::inflight::{CompletionAction, InFlightOutcome, InFlightQueue, RetryDelayRange};
use crate::mailbox::{ConnectionMailbox, InFlightResponse, SessionChannel};
use crate::messages::MessageDeliveryState;
use crate::reasons::{self, DisconnectCause};
use crate::session::SessionGuard;
use crate::shared::GatewayContext;
use crate::{closer, metrics};

impl GatewayChild {
    pub(super) fn new(
        shared: &Arc<GatewayContext>,
        mailbox: &Arc<ConnectionMailbox>,
        key: DeviceKey,
        is_translated: bool,
    ) -> Self {
        let pause = RetryDelayRange {
            min: shared.limits.retry_min,
            max: shared.limits.retry_max,
        };
        Self {
            shared: shared.clone(),
            mailbox: mailbox.clone(),
            key,
            former_id: None,
            session: ChildSessionState::Idle,
            inflight: InFlightQueue::new(0, pause),
            subscriptions: Vec::new(),
            is_translated,
            is_leaving: false,
            messages: MessageDeliveryState::default(),
            announce_at: None,
            check_at: None,
            was_open: false,
            needs_session: false,
            end: CloseCause::Abrupt,
            last_used: 0,
        }
    }

    /// Whether the child has no pending work and no subscriptions.
    pub(super) fn is_idle(&self) -> bool {
        let is_needed = self.needs_session || self.is_opening() || !self.messages.is_idle();
        self.inflight.is_empty() && self.subscriptions.is_empty() && !is_needed
    }

    pub(super) fn is_subscribed(&self) -> bool {
        self.is_translated || !self.subscriptions.is_empty()
    }

    pub(super) fn is_opening(&self) -> bool {
        matches!(self.session, ChildSessionState::Opening { .. })
    }

    pub(super) fn start_opening(&mut self) {
        self.needs_session = false;
        self.check_at = None;
        self.session = ChildSessionState::Opening {
            requested: false,
            retry_at: None,
            pause: self.shared.limits.retry_min,
            connect_id: rand::random(),
            is_heard: false,
        };
    }

    pub(super) fn submit_due(
        &mut self,
        channel: SessionChannel,
        open: &OpenSession,
        cadence: &SendCadence,
        now: Instant,
    ) {
        match &mut self.session {
            ChildSessionState::Idle => {
                if self.check_at.is_some_and(|at| at <= now) {
                    self.check_at = None;
                    self.submit(channel, PRESENCE_CHECK, 0, Command::ReadDevice);
                }
            }
            ChildSessionState::Opening {
                requested,
                retry_at,
                connect_id,
                is_heard,
                ..
            } => {
                if *requested || retry_at.is_some_and(|at| now < at) {
                    return;
                }
                *requested = true;
                self.shared.registry.opening(&self.key, &self.mailbox, channel);
                let mut open = open.clone();
                open.clean_start &= !self.was_open;
                open.connect_id = *connect_id;
                *is_heard = !self.inflight.is_empty();
                let is_heard = *is_heard;
                let command = if self.is_translated {
                    ProfileSessionCommand::OpenChild { open, is_heard }.into()
                } else {
                    Command::OpenSession(Box::new(open))
                };
                self.submit(channel, OPENING, 0, command);
            }
            ChildSessionState::Open(guard) => {
                let generation = guard.generation;
                while let Some(due) = self.inflight.due(now) {
                    let reply = self
                        .reply_to(channel, due.number, due.attempt)
                        .deferrable(cadence.may_defer(&due.command));
                    self.submit_traced(due.command, reply);
                }
                if self.announce_at.is_some_and(|at| at <= now) {
                    self.announce_at = None;
                    let gateway = self.shared.devices.gateway();
                    let command = Command::AnnounceSession { generation, gateway };
                    self.submit(channel, ANNOUNCEMENT, 0, command);
                }
            }
        }
    }

    pub(super) fn submit(&self, channel: SessionChannel, number: u64, attempt: u32, command: Command) {
        let reply = self.reply_to(channel, number, attempt);
        self.submit_traced(command, reply);
    }

    fn submit_traced(&self, command: Command, mut reply: ReplyTo) {
        if let Some(tracer) = node_trace::DeviceTracer::of(&self.key) {
            reply = tracer.time(&command).finish_before(reply);
        }
        self.shared.devices.submit(self.key.clone(), command, reply);
    }

    fn reply_to(&self, channel: SessionChannel, number: u64, attempt: u32) -> ReplyTo {
        let mailbox = self.mailbox.clone();
        ReplyTo::new(move |result| {
            mailbox.respond(InFlightResponse {
                channel,
                number,
                attempt,
                result,
            });
        })
    }

    pub(super) fn opened(&mut self, result: CallResult, now: Instant) -> Result<(), Refusal> {
        let ChildSessionState::Opening {
            requested,
            retry_at,
            pause,
            is_heard,
            ..
        } = &mut self.session
        else {
            return Ok(());
        };
        let error = match result {
            Ok(CallReply {
                answer:
                    CommandResponse::SessionOpened {
                        generation,
                        session_present,
                        subscriptions,
                        messages,
                        ..
                    },
                ..
            }) => {
                self.activate(generation, session_present, subscriptions, now);
                self.messages = MessageDeliveryState::new(messages);
                return Ok(());
            }
            Ok(CallReply {
                answer: CommandResponse::Refused(refusal),
                ..
            }) => CallError::Refused(refusal),
            Ok(_) => CallError::Unknown,
            Err(error) => error,
        };
        self.shared.registry.remove(&self.key, &self.mailbox);
        match error {
            // The child is absent or connected directly. A request that has arrived meanwhile opens its session.
            CallError::Refused(Refusal::StaleSession { live, .. }) if !*is_heard => {
                self.session = ChildSessionState::Idle;
                self.is_leaving = live.is_none() && self.inflight.is_empty();
                self.check_at = live.map(|_| now + self.shared.limits.child_check_interval);
                Ok(())
            }
            CallError::Refused(refusal) => {
                self.session = ChildSessionState::Idle;
                Err(refusal)
            }
            // Safe even if this attempt committed: the next one finds its session.
            _ => {
                *requested = false;
                *retry_at = Some(now + *pause);
                *pause = (*pause * 2).min(self.shared.limits.retry_max);
                Ok(())
            }
        }
    }

    fn activate(&mut self, generation: u64, present: bool, stored: Vec<SessionSubscription>, now: Instant) {
        self.shared.registry.opened(&self.key, &self.mailbox, generation);
        let guard = SessionGuard::new(&self.shared, &self.key, generation, self.mailbox.clone()).into_child();
        self.session = ChildSessionState::Open(guard);
        self.inflight.renew(generation);
        if present && !self.was_open {
            self.subscriptions = stored;
        } else if !present && !self.subscriptions.is_empty() {
            // The session was replaced meanwhile. The client is unaware of that, so its subscriptions are restored.
            let subscriptions = self.subscriptions.clone();
            self.inflight
                .push(CompletionAction::Nothing, 0, 0, now, |fence| Command::Subscribe {
                    fence,
                    subscriptions,
                });
        }
        (self.was_open, self.former_id) = (true, None);
    }

    pub(super) fn announced(&mut self, result: CallResult, now: Instant) -> Result<(), DisconnectCause> {
        match result {
            Ok(reply) => {
                if let CommandResponse::SessionLive { messages, .. } = reply.answer {
                    self.messages.on_queue_length(messages);
                }
                Ok(())
            }
            Err(CallError::Refused(refusal)) => reasons::ends_session(&refusal).map_or(Ok(()), Err),
            Err(_) => {
                self.announce_at = Some(now + crate::connection::ANNOUNCE_RETRY);
                Ok(())
            }
        }
    }

    /// Abandons the session. After a takeover, the device actor has already closed it.
    pub(super) fn abandon_session(&mut self, taken_over: bool, now: Instant) {
        self.announce_at = None;
        self.check_at = (taken_over && self.is_subscribed()).then(|| now + self.shared.limits.child_check_interval);
        if let ChildSessionState::Open(guard) = std::mem::replace(&mut self.session, ChildSessionState::Idle) {
            self.flush_settlements(guard.generation);
            guard.end((!taken_over).then_some(CloseCause::Abrupt));
        }
    }

    /// Commits the acknowledgements received in the closing session. Other messages are redelivered in the next one.
    fn flush_settlements(&mut self, generation: u64) {
        if let Some(command) = std::mem::take(&mut self.messages).unsettled(generation) {
            closer::submit_in_background(&self.shared, self.key.clone(), command);
        }
    }

    /// Handles a check of the connection that took over the session. Once that is gone, this gateway device reopens the
    /// session, so that its subscriptions for the child receive messages again.
    pub(super) fn on_presence_checked(&mut self, result: CallResult, now: Instant) {
        if !matches!(self.session, ChildSessionState::Idle) {
            return;
        }
        match result {
            Ok(CallReply {
                answer: CommandResponse::Device(view),
                ..
            }) if !view.connection.as_ref().is_some_and(|c| c.connected) => self.needs_session = true,
            Err(CallError::Refused(_)) => {}
            _ => self.check_at = Some(now + self.shared.limits.child_check_interval),
        }
    }

    pub(super) fn finished(&mut self) -> Vec<ChildOutcome> {
        let mut settled = Vec::new();
        while let Some(finished) = self.inflight.pop_finished() {
            if matches!(finished.after, CompletionAction::Nothing) {
                // The subscriptions were restored.
                self.messages.mark_available();
            }
            settled.push((finished.after, finished.outcome));
        }
        settled
    }

    pub(super) fn reject_all(&mut self, refusal: &Refusal) -> Vec<ChildOutcome> {
        metrics::child_rejected();
        let rejected = || InFlightOutcome::Device(Err(CallError::Refused(refusal.clone())));
        let waiting = self.inflight.abandon();
        waiting.into_iter().map(|after| (after, rejected())).collect()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let retry_at = match &self.session {
            ChildSessionState::Opening {
                requested: false,
                retry_at,
                ..
            } => *retry_at,
            _ => None,
        };
        let resend_at = match &self.session {
            ChildSessionState::Open(_) => self.inflight.resend_at(),
            _ => None,
        };
        [retry_at, resend_at, self.announce_at, self.check_at]
            .into_iter()
            .flatten()
            .min()
    }
}

impl Drop for GatewayChild {
    fn drop(&mut self) {
        metrics::child_channel_closed();
        match std::mem::replace(&mut self.session, ChildSessionState::Idle) {
            ChildSessionState::Idle => {}
            // The pending open may still commit, which would leave a session without a connection.
            ChildSessionState::Opening { connect_id, .. } => {
                self.shared.registry.remove(&self.key, &self.mailbox);
                closer::close_orphan(&self.shared, self.key.clone(), connect_id);
            }
            ChildSessionState::Open(guard) => {
                self.flush_settlements(guard.generation);
                guard.end(Some(self.end));
            }
        }
    }
}
