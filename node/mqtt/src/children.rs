//! The children of a gateway device. Each child has its own channel and its own session.
//!
//! A channel is opened by the gateway device's first request for the child. It has its own generation and ordinals, so
//! ordering, deduplication and retries work as on a direct connection. A channel only reports outcomes; the connection
//! decides what the client is sent, and in which order.

use std::collections::{BTreeSet, HashMap};
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Instant;

use actors::device::{CloseCause, Command, Fence, OpenSession, Refusal, SessionSubscription};
use actors::id::{DeviceId, DeviceKey};
use rand::Rng;

use super::cadence::SendCadence;
use super::inflight::{CompletionAction, InFlightOutcome, InFlightQueue};
use super::mailbox::{ConnectionMailbox, InFlightResponse, SessionChannel};
use super::messages::{MessageDeliveryState, SETTLEMENT};
use super::metrics;
use super::reasons::DisconnectCause;
use super::session::SessionGuard;
use super::shared::GatewayContext;

mod messages;
mod session;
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
    /// A child has opened a session under its qualified ID, and the connection has not reacted yet.
    pub has_renamed: bool,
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
            has_renamed: false,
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
                let had_other_id = child.former_id.is_some();
                if let Err(refusal) = child.opened(response.result, now) {
                    return Ok(self.on_open_refused(channel, refusal));
                }
                self.has_renamed |= had_other_id && child.former_id.is_none();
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
