//! Requests that a gateway device makes for its children: finds the child that a topic belongs to, and merges each
//! child's outcomes back into the connection's response order.
//!
//! A *marker* is a subscription filter that matches no topic. The gateway device's session stores one for each child
//! that has subscriptions, so that a reconnect can reopen the sessions of those children.

use std::num::NonZeroU16;

use actors::device::{AuthProof, Command, Fence, OpenSession, Qos, Refusal, SessionSubscription};
use actors::id::DeviceId;
use actors::wire::topic::{self, PublishTopic, TopicError};
use node_trace::rejections::RejectedOperation;
use rmqtt_codec::v5::{PublishAckReason, SubscribeAckReason, UnsubscribeAckReason};
use tokio::io::{AsyncRead, AsyncWrite};

use super::children::{ChildOutcome, GatewayChildren};
use super::connection::MqttConnection;
use super::inflight::{CompletionAction, InFlightOutcome};
use super::mailbox::{InFlightResponse, SessionChannel};
use super::publish::{refusal_label, refusal_of};
use super::reasons::{self, DisconnectCause};

/// The child that a request is for; `None` for the connected device itself.
pub(super) type TargetChild = Option<DeviceId>;

/// A SUBACK or UNSUBACK that is assembled from the results of several devices.
#[derive(Debug)]
pub struct CombinedAck {
    pub packet_id: NonZeroU16,
    /// Number of parts still outstanding.
    pub outstanding: usize,
    pub status: CombinedAckStatus,
    /// Children that accepted their filters.
    pub subscribed: Vec<DeviceId>,
}

#[derive(Debug)]
pub enum CombinedAckStatus {
    Subscribe(Vec<SubscribeAckReason>),
    Unsubscribe(Vec<UnsubscribeAckReason>),
}

/// One device's part of a combined acknowledgement.
#[derive(Debug)]
pub struct SubscriptionPart {
    /// The number of the in-flight entry that collects the parts.
    pub entry: u64,
    pub device: TargetChild,
    /// Positions of its filters in the packet, in order.
    pub positions: Vec<usize>,
    pub filters: SubscriptionPartFilters,
}

#[derive(Debug)]
pub enum SubscriptionPartFilters {
    Subscribe(Vec<SessionSubscription>),
    Unsubscribe(Vec<String>),
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    /// Parses a publish topic into the target device and the request.
    pub(super) fn parse_target(&self, name: &str) -> Result<(TargetChild, PublishTopic), TopicError> {
        match self.dialect.parse_publish(&self.key.device, name) {
            Ok(target) => Ok((None, target)),
            Err(TopicError::Foreign) if self.dialect.supports_child_topics() => {
                let child = topic::owner(name).ok_or(TopicError::Foreign)?;
                let target = topic::parse_publish(&child, name)?;
                Ok((Some(child), target))
            }
            Err(error) => Err(error),
        }
    }

    /// The device that a filter belongs to.
    pub(super) fn subscriber(&self, filter: &str) -> Result<TargetChild, TopicError> {
        match self.dialect.check_filter(&self.key.device, filter) {
            Ok(()) => Ok(None),
            Err(TopicError::Wildcard | TopicError::Foreign | TopicError::Unknown) if self.profile.is_some() => Ok(None),
            Err(TopicError::Foreign) if self.dialect.supports_child_topics() => {
                let child = topic::owner(filter).ok_or(TopicError::Foreign)?;
                topic::check_filter(&child, filter)?;
                Ok(Some(child))
            }
            Err(error) => Err(error),
        }
    }

    /// Whether the child limit admits `device`, in addition to `others_new` other new children.
    pub(super) fn has_capacity_for(&self, device: &TargetChild, others_new: usize) -> bool {
        let max = self.shared.limits.children_max;
        device.as_ref().is_none_or(|child| match &self.children {
            Some(children) => children.has_capacity_for(child, others_new),
            None => others_new < max,
        })
    }

    /// Like [`Self::has_capacity_for`], but evicts an idle child if necessary.
    pub(super) fn ensure_capacity_for(&mut self, device: &TargetChild, others_new: usize) -> bool {
        if self.has_capacity_for(device, others_new) {
            return true;
        }
        let evicted = self.children.as_mut().is_some_and(|children| children.evict_idle());
        evicted && self.has_capacity_for(device, others_new)
    }

    /// Queues a command, in order, for the connected device or for a child.
    pub(super) fn enqueue(
        &mut self,
        device: TargetChild,
        after: CompletionAction,
        digest: u64,
        bytes: usize,
        command: impl FnOnce(Fence) -> Command,
    ) {
        let (now, wrap) = (self.now, self.exactly_once(&device, &after));
        let command = |fence| wrap(fence, command(fence));
        let Some(child) = device else {
            return self.inflight.push(after, digest, bytes, now, command);
        };
        let number = self.inflight.push_delegated(after, digest, bytes, now);
        let after = CompletionAction::ForChild { number };
        self.children().push(&child, after, now, command);
    }

    /// Queues a read for a child.
    pub(super) fn read_for(&mut self, child: &DeviceId, after: CompletionAction, digest: u64, command: Command) {
        let now = self.now;
        let number = self.inflight.push_delegated(after, digest, 0, now);
        let after = CompletionAction::ForChild { number };
        self.children().push_read(child, after, command, now);
    }

    /// Queues the command for one part of a combined acknowledgement.
    pub(super) fn enqueue_part(&mut self, part: SubscriptionPart) {
        let now = self.now;
        let command = match &part.filters {
            SubscriptionPartFilters::Subscribe(subscriptions) => {
                let subscriptions = subscriptions.clone();
                Box::new(move |fence| Command::Subscribe { fence, subscriptions }) as Box<dyn FnOnce(Fence) -> Command>
            }
            SubscriptionPartFilters::Unsubscribe(filters) => {
                let filters = filters.clone();
                Box::new(move |fence| Command::Unsubscribe { fence, filters })
            }
        };
        let device = part.device.clone();
        let after = CompletionAction::Part(Box::new(part));
        match device {
            None => self.inflight.push(after, 0, 0, now, command),
            Some(child) => self.children().push(&child, after, now, command),
        }
    }

    pub(super) fn children(&mut self) -> &mut GatewayChildren {
        let follows_renames = self.registers_children();
        self.children.get_or_insert_with(|| {
            let open = OpenSession {
                gateway: self.shared.devices.gateway(),
                clean_start: self.is_fresh,
                expiry_secs: self.expiry_secs,
                keep_alive_secs: self.keep_alive_secs,
                protocol: self.protocol.level(),
                will: None,
                via: Some(self.key.device.clone()),
                proof: AuthProof::Nothing,
                // Each child session gets its own ID.
                connect_id: 0,
                model: None,
            };
            let (mailbox, open) = (&self.session.mailbox, (open, self.profile.is_some()));
            let mut children = Box::new(GatewayChildren::new(&self.shared, mailbox, &self.key, open));
            children.follows_renames = follows_renames;
            children
        })
    }

    /// Reports the children's outcomes to the connection's in-flight queue.
    pub(super) fn settle(&mut self, settled: Vec<ChildOutcome>) {
        for (after, outcome) in settled {
            match after {
                CompletionAction::ForChild { number } => self.inflight.settle(number, outcome),
                CompletionAction::Part(part) => self.part_settled(*part, &outcome),
                _ => {}
            }
        }
    }

    pub(super) fn part_settled(&mut self, part: SubscriptionPart, outcome: &InFlightOutcome) {
        let refusal = refusal_of(outcome);
        if let (Some(refusal), SubscriptionPartFilters::Subscribe(filters)) = (refusal, &part.filters) {
            for rejected in filters {
                self.report_refusal(RejectedOperation::Subscription, refusal, &rejected.filter);
            }
        }
        let current = match &part.device {
            None => Some(&mut self.subscriptions),
            Some(child) => self.children.as_mut().and_then(|c| c.subscriptions_mut(child)),
        };
        let Some(CompletionAction::CombinedAck(combined)) = self.inflight.after_mut(part.entry) else {
            return;
        };
        match (&mut combined.status, part.filters) {
            (CombinedAckStatus::Subscribe(status), SubscriptionPartFilters::Subscribe(granted)) => {
                if let Some(refusal) = refusal {
                    part.positions
                        .iter()
                        .for_each(|at| status[*at] = reasons::suback(refusal));
                } else if let Some(current) = current {
                    for new in granted {
                        current.retain(|old| old.filter != new.filter);
                        current.push(new);
                    }
                    combined.subscribed.extend(part.device.clone());
                    match (&part.device, &mut self.children) {
                        (None, _) => self.messages.subscribed(),
                        (Some(child), Some(children)) => children.messages_subscribed(child),
                        _ => {}
                    }
                }
            }
            (CombinedAckStatus::Unsubscribe(status), SubscriptionPartFilters::Unsubscribe(filters)) => {
                if refusal.is_some() {
                    part.positions
                        .iter()
                        .for_each(|at| status[*at] = UnsubscribeAckReason::NotAuthorized);
                } else if let Some(current) = current {
                    for (index, filter) in filters.iter().enumerate() {
                        let before = current.len();
                        current.retain(|old| old.filter != *filter);
                        // Child markers come last and have no position in the packet.
                        let at = part.positions.get(index).filter(|_| current.len() < before);
                        at.into_iter()
                            .for_each(|at| status[*at] = UnsubscribeAckReason::Success);
                    }
                }
            }
            _ => {}
        }
        combined.outstanding -= 1;
        if combined.outstanding == 0 {
            let subscribed = std::mem::take(&mut combined.subscribed);
            self.on_parts_complete(part.entry, &subscribed);
        }
    }

    /// All parts have arrived. Before the acknowledgement is sent, the gateway device's session stores a marker for
    /// each child that accepted its filters, so that a reconnect reopens exactly those sessions.
    fn on_parts_complete(&mut self, number: u64, subscribed: &[DeviceId]) {
        let done = || InFlightOutcome::Local(PublishAckReason::Success);
        let marks = self.missing_markers(subscribed.iter());
        if !marks.is_empty() {
            let ack = self.inflight.after_mut(number);
            let ack = ack.map(|after| std::mem::replace(after, CompletionAction::Nothing));
            let subscriptions = marks.clone();
            let now = self.now;
            self.inflight
                .push(CompletionAction::StoreMarkers(marks), 0, 0, now, |fence| {
                    Command::Subscribe { fence, subscriptions }
                });
            if let Some(ack) = ack {
                self.inflight.push_local(ack, done(), now);
            }
        }
        self.inflight.settle(number, done());
    }

    pub(super) fn on_markers_stored(&mut self, marks: Vec<SessionSubscription>, outcome: &InFlightOutcome) {
        if refusal_of(outcome).is_none() {
            for mark in marks {
                self.subscriptions.retain(|existing| existing.filter != mark.filter);
                self.subscriptions.push(mark);
            }
        }
    }

    /// Removes the marker of a child that does not belong to this gateway device.
    fn remove_marker(&mut self, child: &DeviceId) {
        let mark = topic::tree(child);
        if self.subscriptions.iter().any(|existing| existing.filter == mark) {
            let filters = vec![mark.clone()];
            self.inflight
                .push(CompletionAction::RemoveMarker(mark), 0, 0, self.now, |fence| {
                    Command::Unsubscribe { fence, filters }
                });
        }
    }

    pub(super) fn send_combined_ack(&mut self, combined: CombinedAck) -> Result<(), DisconnectCause> {
        if self.is_client_disconnected() {
            return Ok(());
        }
        let out = &mut self.socket.output;
        let fits = match combined.status {
            CombinedAckStatus::Subscribe(status) => self.protocol.suback(out, combined.packet_id, status),
            CombinedAckStatus::Unsubscribe(status) => self.protocol.unsuback(out, combined.packet_id, status),
        };
        self.ensure_fits(fits)
    }

    /// # Errors
    /// The connection must close.
    pub(super) fn on_child_response(&mut self, response: InFlightResponse) -> Result<(), DisconnectCause> {
        if let Some(children) = &mut self.children {
            let settled = children.on_response(response, self.now)?;
            let refused = children.take_rejected();
            if std::mem::take(&mut children.has_renamed) {
                self.need_rebirth();
            }
            self.settle(settled);
            for (child, refusal) in refused {
                if let Some(refusal) = &refusal {
                    self.log_rejection("MQTT, for a child", refusal_label(refusal), &topic::tree(&child));
                    self.trace_child_refused(&child, refusal);
                }
                if matches!(
                    refusal,
                    None | Some(Refusal::NotGateway { .. } | Refusal::NotRegistered)
                ) {
                    self.remove_marker(&child);
                }
            }
        }
        Ok(())
    }

    pub(super) fn on_child_leader_changed(&mut self, lane: SessionChannel) {
        if let Some(children) = &mut self.children {
            children.leader_changed(lane, self.now);
        }
    }

    /// After a reconnect that resumed the session, reopens the sessions of children that have subscriptions from an
    /// earlier connection.
    pub(super) fn wake_children(&mut self) {
        let own = &self.key.device;
        let marks = self
            .subscriptions
            .iter()
            .filter_map(|existing| topic::marked_child(own, &existing.filter));
        let on_markers_stored: Vec<DeviceId> = marks.take(self.shared.limits.children_max).collect();
        for child in on_markers_stored {
            self.children().wake(&child);
        }
    }

    /// The markers for these children that the gateway device's session does not have yet.
    pub(super) fn missing_markers<'c>(&self, children: impl Iterator<Item = &'c DeviceId>) -> Vec<SessionSubscription> {
        let mark = |child| SessionSubscription {
            filter: topic::tree(child),
            qos: Qos::AtMostOnce,
            identifier: 0,
        };
        let exists =
            |mark: &SessionSubscription| self.subscriptions.iter().any(|existing| existing.filter == mark.filter);
        children.map(mark).filter(|mark| !exists(mark)).collect()
    }

    /// The child's marker, if it exists and `leaving` contains all of the child's filters.
    pub(super) fn obsolete_marker(&self, child: &DeviceId, leaving: &[(usize, String)]) -> Option<String> {
        let mark = topic::tree(child);
        let existing = self
            .children
            .as_ref()
            .map_or(&[][..], |children| children.subscriptions(child));
        let stays = existing
            .iter()
            .any(|existing| !leaving.iter().any(|(_, filter)| *filter == existing.filter));
        let exists = self.subscriptions.iter().any(|existing| existing.filter == mark);
        (exists && !stays).then_some(mark)
    }

    /// The generation of this device's session on this connection.
    pub(super) fn generation_of(&self, device: &DeviceId) -> Option<u64> {
        if *device == self.key.device {
            return Some(self.session.generation);
        }
        self.children.as_ref()?.generation(device)
    }

    /// The subscriptions that a publish to this topic must match.
    pub(super) fn subscriptions_to(&self, name: &str) -> &[SessionSubscription] {
        let Some(children) = self.children.as_ref().filter(|_| self.profile.is_none()) else {
            return &self.subscriptions;
        };
        match topic::owner(name) {
            Some(owner) if owner != self.key.device => children.subscriptions(&owner),
            _ => &self.subscriptions,
        }
    }

    /// Handles a session that this connection no longer owns.
    ///
    /// # Errors
    /// It is the connected device's own session, so the connection closes.
    pub(super) fn session_lost(&mut self, device: &DeviceId, end: DisconnectCause) -> Result<(), DisconnectCause> {
        if *device == self.key.device {
            return Err(end);
        }
        if let Some(children) = &mut self.children {
            children.lost(device, end == DisconnectCause::TakenOver, self.now);
        }
        Ok(())
    }
}
