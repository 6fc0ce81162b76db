//! The children of a gateway device. Each child has its own channel and its own session.
//!
//! A channel is opened by the gateway device's first request for the child. It has its own generation and ordinals, so
//! ordering, deduplication and retries work as on a direct connection. A channel only reports outcomes; the connection
//! decides what the client is sent, and in which order.

use std::collections::{BTreeSet, HashMap};
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Instant;

use actors::device::{
    CloseCause, Command, CommandResponse, Fence, OpenSession, ProfileSessionCommand, Refusal, SessionSubscription,
};
use actors::id::{DeviceId, DeviceKey};
use actors::ports::{CallError, CallReply, CallResult, ReplyTo};
use rand::Rng;

use super::cadence::SendCadence;
use super::inflight::{CompletionAction, InFlightOutcome, InFlightQueue, RetryDelayRange};
use super::mailbox::{ConnectionMailbox, InFlightResponse, SessionChannel};
use super::messages::{MessageDeliveryState, SETTLEMENT};
use super::reasons::{self, DisconnectCause};
use super::session::SessionGuard;
use super::shared::GatewayContext;
use super::{closer, metrics};

mod messages;
mod translated;

/// The number that identifies the response to `OpenSession`.
const OPENING: u64 = u64::MAX;
/// The number for a session announcement. Commands count from 1.
const ANNOUNCEMENT: u64 = 0;

/// The number for a check whether a child is connected directly.
const PRESENCE_CHECK: u64 = u64::MAX - 2;

/// Maximum sessions that are reopened concurrently after a reconnect.
const CONCURRENT_REOPENS_MAX: usize = 64;

/// The outcome of an entry in a child's channel.
pub type ChildOutcome = (CompletionAction, InFlightOutcome);

pub struct GatewayChildren {
    shared: Arc<GatewayContext>,
    mailbox: Arc<ConnectionMailbox>,
    gateway: DeviceKey,
    /// The gateway device's connection parameters, which its children inherit.
    open: OpenSession,
    /// A profile translates the topics, so the children share the gateway device's subscriptions.
    is_translated: bool,
    /// The profile registers children, so one that is removed may continue under its qualified ID.
    pub follows_renames: bool,
    channels: HashMap<DeviceId, SessionChannel>,
    children: HashMap<SessionChannel, GatewayChild>,
    /// Channels with pending or scheduled work.
    busy: BTreeSet<SessionChannel>,
    /// Channels with cloud-to-device messages to fetch, send or settle.
    messaging: BTreeSet<SessionChannel>,
    /// The channel that fetched last. The next round starts after it.
    last_fetched: SessionChannel,
    /// The channel of each message that the client has not acknowledged.
    sent: HashMap<NonZeroU16, SessionChannel>,
    /// See [`Self::take_rejected`].
    rejected: Vec<(DeviceId, Option<Refusal>)>,
    last_channel: SessionChannel,
    uses: u64,
}

struct GatewayChild {
    shared: Arc<GatewayContext>,
    mailbox: Arc<ConnectionMailbox>,
    key: DeviceKey,
    /// The ID that the channel had before, until a session shows that the child has the new one.
    former_id: Option<DeviceId>,
    session: ChildSessionState,
    inflight: InFlightQueue,
    subscriptions: Vec<SessionSubscription>,
    /// See [`GatewayChildren::is_translated`].
    is_translated: bool,
    /// The channel is removed once its commands have finished.
    is_leaving: bool,
    /// Its cloud-to-device messages in flight on this connection.
    messages: MessageDeliveryState,
    announce_at: Option<Instant>,
    /// When to check whether the connection that took over the session still holds it.
    check_at: Option<Instant>,
    /// The child has had a session on this connection.
    was_open: bool,
    /// A session must be opened although no request is pending.
    needs_session: bool,
    /// The close cause to record when the connection ends.
    end: CloseCause,
    /// Logical time of the last use, for LRU eviction.
    last_used: u64,
}

enum ChildSessionState {
    /// No session until there is a request.
    Idle,
    Opening {
        requested: bool,
        retry_at: Option<Instant>,
        pause: std::time::Duration,
        /// The same in each attempt.
        connect_id: u64,
        /// The attempt was made for a request of the gateway device, and not only to receive downlinks.
        is_heard: bool,
    },
    Open(SessionGuard),
}

impl GatewayChildren {
    pub fn new(
        shared: &Arc<GatewayContext>,
        mailbox: &Arc<ConnectionMailbox>,
        gateway: &DeviceKey,
        (open, is_translated): (OpenSession, bool),
    ) -> Self {
        Self {
            shared: shared.clone(),
            mailbox: mailbox.clone(),
            gateway: gateway.clone(),
            open,
            is_translated,
            follows_renames: false,
            channels: HashMap::new(),
            children: HashMap::new(),
            busy: BTreeSet::new(),
            messaging: BTreeSet::new(),
            last_fetched: 0,
            sent: HashMap::new(),
            rejected: Vec::new(),
            last_channel: 0,
            uses: 0,
        }
    }

    /// Evicts the least recently used idle child. Returns whether there was one.
    pub fn evict_idle(&mut self) -> bool {
        let idle = self.children.iter().filter(|(_, child)| child.is_idle());
        let oldest = idle
            .min_by_key(|(_, child)| child.last_used)
            .map(|(channel, _)| *channel);
        oldest.inspect(|channel| self.remove(*channel)).is_some()
    }

    /// Sets the close cause of all children when the client disconnects.
    pub fn set_close_cause(&mut self, cause: CloseCause) {
        self.children.values_mut().for_each(|child| child.end = cause);
    }

    /// Whether this child has a channel or may get one.
    pub fn has_capacity_for(&self, device: &DeviceId, others_new: usize) -> bool {
        self.channels.len() + others_new < self.shared.limits.children_max || self.channels.contains_key(device)
    }

    /// Opens the session of a child that has subscriptions from an earlier connection.
    pub fn wake(&mut self, device: &DeviceId) {
        self.channel(device).needs_session = true;
    }

    /// Queues a command in the child's session.
    pub fn push(
        &mut self,
        device: &DeviceId,
        after: CompletionAction,
        now: Instant,
        command: impl FnOnce(Fence) -> Command,
    ) {
        let child = self.channel(device);
        child.inflight.push(after, 0, 0, now, command);
    }

    pub fn push_read(&mut self, device: &DeviceId, after: CompletionAction, command: Command, now: Instant) {
        let child = self.channel(device);
        child.inflight.push_read(after, command, now);
    }

    /// Returns the child, creating its channel if necessary, and marks it busy.
    fn channel(&mut self, device: &DeviceId) -> &mut GatewayChild {
        let channel = *self.channels.entry(device.clone()).or_insert_with(|| {
            self.last_channel += 1;
            self.last_channel
        });
        self.busy.insert(channel);
        self.uses += 1;
        let child = self.children.entry(channel).or_insert_with(|| {
            metrics::child_channel_opened();
            self.mailbox.set_children(self.channels.len());
            GatewayChild::new(
                &self.shared,
                &self.mailbox,
                DeviceKey::new(self.gateway.tenant, device.clone()),
                self.is_translated,
            )
        });
        (child.last_used, child.is_leaving) = (self.uses, false);
        child
    }

    /// The generation of the child's session, if it has one here.
    pub fn generation(&self, device: &DeviceId) -> Option<u64> {
        let child = self.children.get(self.channels.get(device)?)?;
        match &child.session {
            ChildSessionState::Open(guard) => Some(guard.generation),
            _ => None,
        }
    }

    pub fn subscriptions(&self, device: &DeviceId) -> &[SessionSubscription] {
        let child = self.channels.get(device).and_then(|channel| self.children.get(channel));
        child.map_or(&[], |child| &child.subscriptions)
    }

    pub fn subscriptions_mut(&mut self, device: &DeviceId) -> Option<&mut Vec<SessionSubscription>> {
        let child = self.children.get_mut(self.channels.get(device)?)?;
        Some(&mut child.subscriptions)
    }

    /// The child's session was taken over, or the child no longer belongs to this gateway device. Pending requests are
    /// retried in a new session, which may be rejected.
    pub fn lost(&mut self, device: &DeviceId, taken_over: bool, now: Instant) {
        let Some(channel) = self.channels.get(device).copied() else {
            return;
        };
        let Some(child) = self.children.get_mut(&channel) else {
            return;
        };
        let had_session = matches!(child.session, ChildSessionState::Open(_));
        child.abandon_session(taken_over, now);
        self.busy.insert(channel);
        if child.inflight.is_empty() && !taken_over {
            self.rejected.push((device.clone(), None));
            if !(had_session && self.try_qualified_id(channel)) {
                self.remove(channel);
            }
        }
    }

    /// Returns the children that lost their session since the last call, each with the rejection, if any.
    pub fn take_rejected(&mut self) -> Vec<(DeviceId, Option<Refusal>)> {
        std::mem::take(&mut self.rejected)
    }

    fn remove(&mut self, channel: SessionChannel) {
        self.busy.remove(&channel);
        self.messaging.remove(&channel);
        if let Some(child) = self.children.remove(&channel) {
            self.channels.remove(&child.key.device);
            self.mailbox.set_children(self.channels.len());
        }
    }

    /// Handles a leader change in this child's shard.
    pub fn leader_changed(&mut self, channel: SessionChannel, now: Instant) {
        let Some(child) = self.children.get_mut(&channel) else {
            return;
        };
        child.inflight.leader_changed(now);
        if matches!(child.session, ChildSessionState::Open(_)) {
            let spread = self.shared.limits.announce_spread;
            let after = spread.mul_f64(rand::rng().random_range(0.0..1.0));
            child.announce_at.get_or_insert(now + after);
        }
        self.busy.insert(channel);
    }

    /// Submits all commands that are due.
    pub fn submit_due(&mut self, cadence: &SendCadence, now: Instant) {
        let (mut idle, mut left) = (Vec::new(), Vec::new());
        let mut opening = self.busy_children().filter(|child| child.is_opening()).count();
        for channel in &self.busy {
            let Some(child) = self.children.get_mut(channel) else {
                idle.push(*channel);
                continue;
            };
            if child.is_leaving && child.inflight.is_empty() {
                left.push(*channel);
                continue;
            }
            let needs_session = child.needs_session && opening < CONCURRENT_REOPENS_MAX;
            if matches!(child.session, ChildSessionState::Idle) && (needs_session || !child.inflight.is_empty()) {
                child.start_opening();
                opening += 1;
            }
            child.submit_due(*channel, &self.open, cadence, now);
            let is_due = child.announce_at.or(child.check_at).is_some();
            if child.inflight.is_empty() && !is_due && !child.is_opening() && !child.needs_session {
                idle.push(*channel);
            }
        }
        for channel in idle {
            self.busy.remove(&channel);
        }
        left.into_iter().for_each(|channel| self.remove(channel));
    }

    /// The next time that something is due, excluding cloud-to-device messages.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.busy_children().filter_map(GatewayChild::next_deadline).min()
    }

    fn busy_children(&self) -> impl Iterator<Item = &GatewayChild> {
        self.busy.iter().filter_map(|channel| self.children.get(channel))
    }

    /// Handles the response to one attempt. Returns the finished entries in the child's order.
    ///
    /// # Errors
    /// The entire connection must close.
    pub fn on_response(
        &mut self,
        response: InFlightResponse,
        now: Instant,
    ) -> Result<Vec<ChildOutcome>, DisconnectCause> {
        let channel = response.channel;
        let settled = self.apply_response(response, now);
        if self
            .children
            .get(&channel)
            .is_some_and(|child| !child.messages.is_idle())
        {
            self.messaging.insert(channel);
        }
        settled
    }

    fn apply_response(
        &mut self,
        response: InFlightResponse,
        now: Instant,
    ) -> Result<Vec<ChildOutcome>, DisconnectCause> {
        let channel = response.channel;
        let Some(child) = self.children.get_mut(&channel) else {
            return Ok(Vec::new());
        };
        self.busy.insert(channel);
        match response.number {
            OPENING => {
                if let Err(refusal) = child.opened(response.result, now) {
                    return Ok(self.on_open_refused(channel, refusal));
                }
                return Ok(child.finished());
            }
            SETTLEMENT => {
                child.messages.on_settlement_response(&response.result, now);
                return Ok(Vec::new());
            }
            PRESENCE_CHECK => {
                child.on_presence_checked(response.result, now);
                return Ok(Vec::new());
            }
            _ => {}
        }
        if !matches!(child.session, ChildSessionState::Open(_)) {
            return Ok(Vec::new());
        }
        let handled = if response.number == ANNOUNCEMENT {
            child.announced(response.result, now)
        } else {
            child
                .inflight
                .on_response(response.number, response.attempt, response.result, now)
        };
        match handled {
            Ok(()) => Ok(child.finished()),
            // The session was taken over or revoked. Pending requests are retried in a new one.
            Err(end @ (DisconnectCause::TakenOver | DisconnectCause::NotAuthorised)) => {
                let settled = child.finished();
                child.abandon_session(end == DisconnectCause::TakenOver, now);
                Ok(settled)
            }
            Err(end) => Err(end),
        }
    }

    /// Rejects the child's requests, unless they can continue under another ID.
    fn on_open_refused(&mut self, channel: SessionChannel, refusal: Refusal) -> Vec<ChildOutcome> {
        let is_gone = matches!(refusal, Refusal::NotRegistered | Refusal::NotGateway { .. });
        if is_gone && self.try_qualified_id(channel) {
            return Vec::new();
        }
        let mut settled = Vec::new();
        let child = self.children.get_mut(&channel);
        // The gateway device has not asked for a qualified ID that was only tried.
        if let Some(child) = child.filter(|it| it.former_id.is_none() || !it.inflight.is_empty()) {
            settled = child.reject_all(&refusal);
            let id = child.former_id.take().unwrap_or_else(|| child.key.device.clone());
            self.rejected.push((id, Some(refusal)));
        }
        self.remove(channel);
        settled
    }
}

impl GatewayChild {
    fn new(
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
    fn is_idle(&self) -> bool {
        let is_needed = self.needs_session || self.is_opening() || !self.messages.is_idle();
        self.inflight.is_empty() && self.subscriptions.is_empty() && !is_needed
    }

    fn is_subscribed(&self) -> bool {
        self.is_translated || !self.subscriptions.is_empty()
    }

    fn is_opening(&self) -> bool {
        matches!(self.session, ChildSessionState::Opening { .. })
    }

    fn start_opening(&mut self) {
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

    fn submit_due(&mut self, channel: SessionChannel, open: &OpenSession, cadence: &SendCadence, now: Instant) {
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

    fn submit(&self, channel: SessionChannel, number: u64, attempt: u32, command: Command) {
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

    fn opened(&mut self, result: CallResult, now: Instant) -> Result<(), Refusal> {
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

    fn announced(&mut self, result: CallResult, now: Instant) -> Result<(), DisconnectCause> {
        match result {
            Ok(reply) => {
                if let CommandResponse::SessionLive { messages, .. } = reply.answer {
                    self.messages.on_queue_length(messages);
                }
                Ok(())
            }
            Err(CallError::Refused(refusal)) => reasons::ends_session(&refusal).map_or(Ok(()), Err),
            Err(_) => {
                self.announce_at = Some(now + super::connection::ANNOUNCE_RETRY);
                Ok(())
            }
        }
    }

    /// Abandons the session. After a takeover, the device actor has already closed it.
    fn abandon_session(&mut self, taken_over: bool, now: Instant) {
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
    fn on_presence_checked(&mut self, result: CallResult, now: Instant) {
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

    fn finished(&mut self) -> Vec<ChildOutcome> {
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

    fn reject_all(&mut self, refusal: &Refusal) -> Vec<ChildOutcome> {
        metrics::child_rejected();
        let rejected = || InFlightOutcome::Device(Err(CallError::Refused(refusal.clone())));
        let waiting = self.inflight.abandon();
        waiting.into_iter().map(|after| (after, rejected())).collect()
    }

    fn next_deadline(&self) -> Option<Instant> {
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
