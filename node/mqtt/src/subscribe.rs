//! Handles SUBSCRIBE and UNSUBSCRIBE of devices. Filters must be inside the device's own topic tree, and changes are
//! committed before they are acknowledged.
//!
//! Subscription changes are replicated and go through the same admission control as telemetry.

use std::collections::BTreeMap;
use std::num::NonZeroU16;

use actors::device::{Command, Qos, SessionSubscription};
use actors::id::DeviceId;
use actors::wire::topic::TopicError;
use bytestring::ByteString;
use cluster::quota::billable_messages;
use node_trace::rejections::RejectedOperation;
use rmqtt_codec::types::QoS;
use rmqtt_codec::v5::{PublishAckReason, SubscribeAckReason, UnsubscribeAckReason};
use tokio::io::{AsyncRead, AsyncWrite};

use super::child_requests::{CombinedAck, CombinedAckStatus, SubscriptionPart, SubscriptionPartFilters, TargetChild};
use super::connection::MqttConnection;
use super::inflight::{CompletionAction, InFlightOutcome};
use super::proto::{ClientPacket, SubscribePacket};
use super::publish::{refusal_of, FOREIGN};
use super::reasons::{self, DisconnectCause, ProtocolViolation};
use super::session::{CommandAdmission, OVERHEAD_BYTES};
use super::trace::rejections::filter_reason;
use super::waiting::ReadThrottle;

/// The permitted filters by device, each with its index in the packet, and a reason code for every filter.
struct ClassifiedFilters {
    status: Vec<SubscribeAckReason>,
    own: Vec<(usize, SessionSubscription)>,
    of_children: BTreeMap<DeviceId, Vec<(usize, SessionSubscription)>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    /// # Errors
    /// Fails, closing the connection, if there are too many user properties.
    pub(super) fn on_subscribe(&mut self, subscribe: SubscribePacket) -> Result<(), DisconnectCause> {
        if subscribe.properties > self.shared.limits.user_properties_max {
            return Err(self.protocol_violation(ProtocolViolation::TooManyProperties));
        }
        let packet_id = subscribe.packet_id;
        let ClassifiedFilters {
            status,
            own,
            of_children,
        } = self.classify_filters(&subscribe);
        if own.is_empty() && of_children.is_empty() {
            let after = CompletionAction::SubAck {
                packet_id,
                status,
                granted: Vec::new(),
            };
            self.inflight
                .push_local(after, InFlightOutcome::Local(PublishAckReason::Success), self.now);
            return Ok(());
        }
        let Some(bytes) = self.admit_filters(subscribe.filters.iter().map(|(filter, _)| filter)) else {
            self.hold(ClientPacket::Subscribe(subscribe));
            return Ok(());
        };
        if !own.is_empty() && !self.wants_desired() {
            self.desired.subscribing();
        }
        if !of_children.is_empty() {
            let parts = parts_of((own, Vec::new()), of_children, SubscriptionPartFilters::Subscribe);
            self.gather((packet_id, bytes), CombinedAckStatus::Subscribe(status), parts);
            return Ok(());
        }
        let granted: Vec<SessionSubscription> = own.into_iter().map(|(_, subscription)| subscription).collect();
        let subscriptions = granted.clone();
        let after = CompletionAction::SubAck {
            packet_id,
            status,
            granted,
        };
        self.inflight
            .push(after, 0, bytes, self.now, |fence| Command::Subscribe {
                fence,
                subscriptions,
            });
        Ok(())
    }

    fn classify_filters(&mut self, subscribe: &SubscribePacket) -> ClassifiedFilters {
        let mut status = Vec::with_capacity(subscribe.filters.len());
        let mut own = Vec::new();
        let mut of_children: BTreeMap<DeviceId, Vec<(usize, SessionSubscription)>> = BTreeMap::new();
        for (at, (filter, qos)) in subscribe.filters.iter().enumerate() {
            let (code, qos) = grant(*qos);
            let subscription = SessionSubscription {
                filter: filter.to_string(),
                qos,
                identifier: subscribe.identifier,
            };
            status.push(match self.subscriber(filter) {
                Ok(device) if !self.ensure_capacity_for(&device, of_children.len()) => {
                    self.report_rejection(RejectedOperation::Subscription, "too_many_children", filter);
                    SubscribeAckReason::QuotaExceeded
                }
                Ok(Some(child)) => {
                    of_children.entry(child).or_default().push((at, subscription));
                    code
                }
                Ok(None) => {
                    if self.profile.is_none() && filter.split('/').nth(2) == Some("telemetry") {
                        self.report_rejection(RejectedOperation::Subscription, "own_telemetry_filter", filter);
                    }
                    own.push((at, subscription));
                    code
                }
                Err(error) => {
                    self.report_rejection(RejectedOperation::Subscription, filter_reason(error), filter);
                    if matches!(error, TopicError::Foreign | TopicError::Wildcard) {
                        if let Some(tracer) = self.tracer() {
                            tracer.refused("SUBSCRIBE", "a filter is outside the topics of this device");
                        }
                        self.log_rejection("MQTT SUBSCRIBE", FOREIGN, filter);
                    }
                    suback_reason(error)
                }
            });
        }
        ClassifiedFilters {
            status,
            own,
            of_children,
        }
    }

    /// Admits a subscription change and returns the bytes acquired. Without capacity, the packet waits and reading
    /// pauses, in both MQTT versions, because clients rarely retry a rejected subscription. For the same reason the
    /// change is admitted even if the tenant's quota is exhausted; reading then pauses immediately.
    fn admit_filters<'f>(&mut self, filters: impl Iterator<Item = &'f ByteString>) -> Option<usize> {
        let filter_bytes: usize = filters.map(|filter| filter.len()).sum();
        let bytes = filter_bytes + OVERHEAD_BYTES;
        match self.session.admit(bytes) {
            CommandAdmission::Admitted => {}
            CommandAdmission::Queue => {
                self.session.queue();
                return None;
            }
            CommandAdmission::NoCapacity => return None,
        }
        self.charge_or_throttle(filter_bytes);
        Some(bytes)
    }

    /// Counts a packet that is accepted regardless of the tenant's quota. If the quota is used up, reading pauses.
    pub(super) fn charge_or_throttle(&mut self, bytes: usize) {
        let meter = self.slot.meter();
        if meter.wait(self.now).is_none() {
            meter.take(billable_messages(bytes), self.now);
        } else {
            self.quota_pause = Some(ReadThrottle {
                since: self.now,
                rejects_buffered: false,
            });
        }
    }

    pub(super) fn on_unsubscribe(&mut self, packet_id: NonZeroU16, filters: Vec<ByteString>) {
        let mut of_children: BTreeMap<DeviceId, Vec<(usize, String)>> = BTreeMap::new();
        for (at, filter) in filters.iter().enumerate() {
            let device = self.subscriber(filter).ok();
            let device = device.filter(|device| self.has_capacity_for(device, of_children.len()));
            if let Some(Some(child)) = device {
                of_children.entry(child).or_default().push((at, filter.to_string()));
            }
        }
        let is_own = |filter: &ByteString| self.subscriber(filter) == Ok(None);
        let checked: Vec<Option<String>> = filters
            .iter()
            .map(|filter| is_own(filter).then(|| filter.to_string()))
            .collect();
        let own: Vec<String> = checked.iter().flatten().cloned().collect();
        let after = CompletionAction::UnsubAck {
            packet_id,
            filters: checked,
        };
        if own.is_empty() && of_children.is_empty() {
            self.inflight
                .push_local(after, InFlightOutcome::Local(PublishAckReason::Success), self.now);
            return;
        }
        let Some(bytes) = self.admit_filters(filters.iter()) else {
            self.hold(ClientPacket::Unsubscribe { packet_id, filters });
            return;
        };
        if !of_children.is_empty() {
            return self.unsubscribe_with_children((packet_id, bytes), &filters, of_children);
        }
        self.inflight
            .push(after, 0, bytes, self.now, |fence| Command::Unsubscribe {
                fence,
                filters: own,
            });
    }

    fn unsubscribe_with_children(
        &mut self,
        entry: (NonZeroU16, usize),
        filters: &[ByteString],
        of_children: BTreeMap<DeviceId, Vec<(usize, String)>>,
    ) {
        let mut own = Vec::new();
        let mut status = Vec::with_capacity(filters.len());
        for (at, filter) in filters.iter().enumerate() {
            status.push(match self.subscriber(filter) {
                Ok(None) => {
                    own.push((at, filter.to_string()));
                    UnsubscribeAckReason::NoSubscriptionExisted
                }
                Ok(Some(_)) => UnsubscribeAckReason::NoSubscriptionExisted,
                Err(_) => UnsubscribeAckReason::TopicFilterInvalid,
            });
        }
        let leaving = of_children.iter();
        let marks = leaving.filter_map(|(child, filters)| self.obsolete_marker(child, filters));
        let parts = parts_of(
            (own, marks.collect()),
            of_children,
            SubscriptionPartFilters::Unsubscribe,
        );
        self.gather(entry, CombinedAckStatus::Unsubscribe(status), parts);
    }

    /// Submits each device's part of the packet. The connection's own device goes first, because its response must be
    /// processed first. `bytes` is the amount acquired at admission.
    fn gather(
        &mut self,
        (packet_id, bytes): (NonZeroU16, usize),
        status: CombinedAckStatus,
        parts: Vec<SubscriptionPart>,
    ) {
        let outstanding = parts.len();
        let has_own = parts.iter().any(|part| part.device.is_none());
        let entry = self.inflight.next_number() + u64::from(has_own);
        let (own, others): (Vec<SubscriptionPart>, Vec<SubscriptionPart>) =
            parts.into_iter().partition(|part| part.device.is_none());
        for part in own {
            self.enqueue_part(SubscriptionPart { entry, ..part });
        }
        let gather = CompletionAction::CombinedAck(Box::new(CombinedAck {
            packet_id,
            outstanding,
            status,
            subscribed: Vec::new(),
        }));
        self.inflight.push_delegated(gather, 0, bytes, self.now);
        for part in others {
            self.enqueue_part(SubscriptionPart { entry, ..part });
        }
    }

    pub(super) fn send_suback(
        &mut self,
        packet_id: NonZeroU16,
        mut status: Vec<SubscribeAckReason>,
        granted: Vec<SessionSubscription>,
        outcome: &InFlightOutcome,
    ) -> Result<(), DisconnectCause> {
        let is_accepted = refusal_of(outcome).is_none();
        if let Some(refusal) = refusal_of(outcome) {
            for rejected in &granted {
                self.report_refusal(RejectedOperation::Subscription, refusal, &rejected.filter);
            }
            let reason = reasons::suback(refusal);
            status
                .iter_mut()
                .filter(|code| is_granted(**code))
                .for_each(|code| *code = reason);
        } else {
            for new in &granted {
                self.subscriptions.retain(|old| old.filter != new.filter);
                self.subscriptions.push(new.clone());
            }
            self.messages.subscribed();
        }
        let fits = self.is_client_disconnected() || self.protocol.suback(&mut self.socket.output, packet_id, status);
        if is_accepted {
            self.profile_subscribed(&granted);
        }
        self.ensure_fits(fits)
    }

    pub(super) fn send_unsuback(
        &mut self,
        packet_id: NonZeroU16,
        filters: &[Option<String>],
    ) -> Result<(), DisconnectCause> {
        let mut status = Vec::with_capacity(filters.len());
        for filter in filters {
            let before = self.subscriptions.len();
            self.subscriptions.retain(|old| Some(&old.filter) != filter.as_ref());
            status.push(match filter {
                None => UnsubscribeAckReason::TopicFilterInvalid,
                Some(_) if self.subscriptions.len() < before => UnsubscribeAckReason::Success,
                Some(_) => UnsubscribeAckReason::NoSubscriptionExisted,
            });
        }
        let fits = self.is_client_disconnected() || self.protocol.unsuback(&mut self.socket.output, packet_id, status);
        self.ensure_fits(fits)
    }
}

/// Splits the filters into one part per device; the caller numbers the parts. The device's own part includes the child
/// markers, which have no index in the packet.
fn parts_of<T>(
    (own, marks): (Vec<(usize, T)>, Vec<T>),
    of_children: BTreeMap<DeviceId, Vec<(usize, T)>>,
    filters: impl Fn(Vec<T>) -> SubscriptionPartFilters,
) -> Vec<SubscriptionPart> {
    let part = |(device, device_filters): (TargetChild, Vec<(usize, T)>)| {
        let (mut positions, device_filters): (Vec<usize>, Vec<T>) = device_filters.into_iter().unzip();
        positions.retain(|positions| *positions != usize::MAX);
        SubscriptionPart {
            entry: 0,
            device,
            positions,
            filters: filters(device_filters),
        }
    };
    let unindexed = marks.into_iter().map(|mark| (usize::MAX, mark));
    let own: Vec<_> = own.into_iter().chain(unindexed).collect();
    let own = (!own.is_empty()).then_some((None, own));
    let children = of_children
        .into_iter()
        .map(|(child, device_filters)| (Some(child), device_filters));
    own.into_iter().chain(children).map(part).collect()
}

fn grant(requested: QoS) -> (SubscribeAckReason, Qos) {
    match requested {
        QoS::AtMostOnce => (SubscribeAckReason::GrantedQos0, Qos::AtMostOnce),
        QoS::AtLeastOnce | QoS::ExactlyOnce => (SubscribeAckReason::GrantedQos1, Qos::AtLeastOnce),
    }
}

fn is_granted(code: SubscribeAckReason) -> bool {
    matches!(code, SubscribeAckReason::GrantedQos0 | SubscribeAckReason::GrantedQos1)
}

fn suback_reason(error: TopicError) -> SubscribeAckReason {
    match error {
        TopicError::Shared => SubscribeAckReason::SharedSubscriptionNotSupported,
        TopicError::Invalid => SubscribeAckReason::TopicFilterInvalid,
        TopicError::Wildcard | TopicError::Foreign | TopicError::Unknown => SubscribeAckReason::NotAuthorized,
    }
}
