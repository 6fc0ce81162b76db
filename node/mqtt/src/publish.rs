//! Handles PUBLISH from a device: classification, admission and acknowledgement.
//!
//! Everything that can be rejected without the device's state is rejected before an ordinal is assigned. A command with
//! an ordinal is executed, or the connection closes without a PUBACK.

use std::fmt::Write as _;

use actors::device::{check_telemetry, Command, PublishDelivery, Refusal, TelemetryMessage, WriteOrigin};
use actors::event_time::{self, AZURE_BAG_TIME_PROPERTY};
use actors::ports::{CallReply, CallResult};
use actors::wire::receipt::Receipt;
use actors::wire::topic::{PublishTopic, TopicError};
use bytestring::ByteString;
use cluster::quota::{billable_messages, QuotaKind};
use node_trace::rejections::RejectedOperation;
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::{PublishAckReason, UserProperties};
use tokio::io::{AsyncRead, AsyncWrite};

use super::child_requests::TargetChild;
use super::connection::MqttConnection;
use super::inflight::rejections::is_unrecorded;
use super::inflight::{CompletionAction, InFlightOutcome};
use super::metrics;
use super::proto::ClientPacket;
use super::reasons::{self, DisconnectCause, ProtocolViolation};
use super::rejection::sample;
use super::session::{CommandAdmission, OVERHEAD_BYTES};
use super::twin::TOO_MANY_REQUESTS;
use super::waiting::ReadThrottle;

/// User property of a PUBACK: the receipt as text.
const RECEIPT: ByteString = ByteString::from_static("holdfast-receipt");
/// User properties that carry the message ID: Holdfast's and Azure's.
const MESSAGE_ID: [&str; 2] = ["message-id", "$.mid"];

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    pub(super) fn on_publish(&mut self, publish: Box<Publish>) -> Result<(), DisconnectCause> {
        if publish.qos == QoS::ExactlyOnce && !self.accepts_qos2() {
            self.reject_qos2(&publish);
            return Ok(());
        }
        match self.check_publish(&publish)? {
            PublishNovelty::First => {}
            PublishNovelty::Retransmission => return Ok(()),
            PublishNovelty::IdInUse => {
                self.hold(ClientPacket::Publish(publish));
                return Ok(());
            }
        }
        if !self.start_exchange(&publish) {
            return Ok(());
        }
        let properties = publish.properties.as_ref().map_or(0, |p| p.user_properties.len());
        if properties > self.shared.limits.user_properties_max {
            self.refuse(&publish, PublishAckReason::PayloadFormatInvalid, "too_many_properties");
            return Ok(());
        }
        if self.profile.is_some() {
            self.on_mapped_publish(publish);
            return Ok(());
        }
        let (device, target) = match self.parse_target(&publish.topic) {
            Ok((device, _)) if !self.ensure_capacity_for(&device, 0) => {
                self.refuse(&publish, PublishAckReason::QuotaExceeded, "too_many_children");
                return Ok(());
            }
            Ok(addressed) => addressed,
            Err(error) => {
                let (reason, label) = match error {
                    TopicError::Foreign => (PublishAckReason::NotAuthorized, FOREIGN),
                    TopicError::Invalid if publish.topic.contains("/telemetry/") => {
                        (PublishAckReason::TopicNameInvalid, "stream_name")
                    }
                    _ => (PublishAckReason::TopicNameInvalid, "unknown_topic"),
                };
                self.refuse(&publish, reason, label);
                return Ok(());
            }
        };
        // A method response bypasses the quota, because its call was already admitted.
        let is_response = matches!(target, PublishTopic::MethodResponse { .. });
        if !is_response && self.slot.meter().wait(self.now).is_some() {
            let is_request = !matches!(
                target,
                PublishTopic::Telemetry { .. } | PublishTopic::AzureTelemetry { .. }
            );
            self.on_quota_exceeded(publish, is_request);
            return Ok(());
        }
        let Some(publish) = self.withhold(publish, &device, &target) else {
            return Ok(());
        };
        match target {
            PublishTopic::TwinGet { rid } => self.on_twin_get(publish, device, rid),
            PublishTopic::TwinReported { rid, if_version } => self.on_twin_reported(publish, device, (rid, if_version)),
            PublishTopic::ArtifactGet { id, rid } => self.on_chunk_request(&publish, device, (id, rid)),
            PublishTopic::MethodResponse { rid, status } => {
                let device = device.unwrap_or_else(|| self.key.device.clone());
                self.on_method_response(&publish, &device, (&rid, status));
            }
            target => self.on_telemetry(publish, device, target),
        }
        Ok(())
    }

    /// # Errors
    /// The publish violates the protocol, which closes the connection.
    fn check_publish(&self, publish: &Publish) -> Result<PublishNovelty, DisconnectCause> {
        if publish.topic.is_empty() || publish.topic.contains(['+', '#', '\0']) {
            return Err(self.protocol_violation_on(ProtocolViolation::TopicName, &publish.topic));
        }
        let Some(packet_id) = publish.packet_id else {
            // DUP is invalid without a packet ID [MQTT-3.3.1-2].
            return if publish.dup {
                Err(self.protocol_violation(ProtocolViolation::Malformed))
            } else {
                Ok(PublishNovelty::First)
            };
        };
        Ok(match self.inflight.publish_with(packet_id) {
            // One PUBACK acknowledges both.
            Some(in_flight) if publish.dup && in_flight == digest(publish) => PublishNovelty::Retransmission,
            Some(_) => PublishNovelty::IdInUse,
            None => PublishNovelty::First,
        })
    }

    /// Whether the publish is a method response, which is never queued.
    pub(super) fn is_method_response(&self, publish: &Publish) -> bool {
        let is_free = |packet_id| self.inflight.publish_with(packet_id).is_none();
        let is_response = match &self.profile {
            Some(profile) => profile.is_method_response(publish),
            None => matches!(
                self.parse_target(&publish.topic),
                Ok((_, PublishTopic::MethodResponse { .. }))
            ),
        };
        is_response && publish.packet_id.is_none_or(is_free)
    }

    fn on_telemetry(&mut self, publish: Box<Publish>, device: TargetChild, target: PublishTopic) {
        let properties = publish.properties.as_ref();
        let (content_type, user) = match properties {
            Some(p) => (p.content_type.as_ref(), p.user_properties.as_slice()),
            None => (None, &[] as &[_]),
        };
        let Some(telemetry) = telemetry(target, content_type, user, &publish.payload) else {
            return self.refuse(&publish, PublishAckReason::TopicNameInvalid, "unknown_topic");
        };
        if !self.accepts_stream(&telemetry.stream) {
            return self.refuse(&publish, PublishAckReason::TopicNameInvalid, "nested_stream");
        }
        self.store_telemetry(publish, device, telemetry, true);
    }

    /// Queues the command that stores the publish as `telemetry`. Returns `false` if the publish is held, dropped or
    /// rejected instead. `may_be_lost` allows dropping it under overload if it has QoS 0.
    pub(super) fn store_telemetry(
        &mut self,
        publish: Box<Publish>,
        device: TargetChild,
        telemetry: TelemetryMessage,
        may_be_lost: bool,
    ) -> bool {
        if let Err(refusal) = check_telemetry(&telemetry) {
            let label = "telemetry_invalid";
            let message = sample(&publish).with_reason(label, &refusal.to_string());
            self.reject(&publish, (reasons::puback(&refusal), label), message);
            return false;
        }
        if let Some(label) = self.shared.devices.refuses_telemetry() {
            self.defer(publish, label);
            return false;
        }
        // The names of Sparkplug B metrics can be much larger than the payload.
        let size = self
            .profile
            .as_ref()
            .map_or(publish.payload.len(), |_| telemetry.bytes());
        let Some((publish, bytes)) = self.admit_sized(publish, size, may_be_lost) else {
            return false;
        };
        let digest = digest(&publish);
        let delivery = publish.packet_id.map(|packet_id| PublishDelivery {
            packet_id: packet_id.get(),
            dup: publish.dup,
            digest,
        });
        let after = CompletionAction::acknowledging(&publish);
        // After the checks above, only a child can still reject telemetry without ending the connection.
        let after = match device {
            Some(_) => self.recording_if_rejected(after, &publish),
            None => after,
        };
        self.track_backlog(&device);
        self.enqueue(device, after, digest, bytes, |fence| Command::RecordTelemetry {
            origin: WriteOrigin::Session { fence, delivery },
            telemetry,
        });
        if let Some(held) = self.input.held_for(self.now) {
            self.inflight.set_held(held);
        }
        true
    }

    /// Acknowledges a publish that stores nothing, after the earlier ones.
    pub(super) fn acknowledge_in_order(&mut self, publish: &Publish) {
        if let Some(packet_id) = publish.packet_id {
            let after = CompletionAction::PubAck { packet_id };
            self.inflight
                .push_local(after, InFlightOutcome::Local(PublishAckReason::Success), self.now);
        }
    }

    /// Returns the publish and its reserved bytes if there is capacity. Otherwise it is queued, with all later packets
    /// behind it. With QoS 0 and `may_be_lost`, it is dropped instead if the in-flight bytes are exhausted, or if it
    /// has already waited for `admission_wait`.
    pub(super) fn admit(&mut self, publish: Box<Publish>, may_be_lost: bool) -> Option<(Box<Publish>, usize)> {
        let size = publish.payload.len();
        self.admit_sized(publish, size, may_be_lost)
    }

    /// Like [`Self::admit`], for a publish whose command holds `size` bytes.
    fn admit_sized(&mut self, publish: Box<Publish>, size: usize, may_be_lost: bool) -> Option<(Box<Publish>, usize)> {
        let payload = publish.payload.len();
        let bytes = size + OVERHEAD_BYTES;
        let at_most_once = publish.packet_id.is_none();
        let may_be_lost = may_be_lost && at_most_once;
        let admission = self.session.admit(bytes);
        if admission == CommandAdmission::Admitted {
            self.slot.meter().take(billable_messages(payload), self.now);
            metrics::publish(publish.qos as usize, payload);
            return Some((publish, bytes));
        }
        // A burst fills the concurrency limiter of an idle shard too, so only a long wait indicates overload.
        let is_overdue = self.input.held_for(self.now).unwrap_or_default() >= self.shared.limits.admission_wait;
        let is_dropped = may_be_lost && (admission == CommandAdmission::NoCapacity || is_overdue);
        self.trace_throttled(&publish, "overload", is_dropped);
        if is_dropped {
            metrics::publish_dropped("overload");
            self.count_failed(1);
            return None;
        }
        if admission == CommandAdmission::Queue {
            self.session.queue();
        }
        self.hold(ClientPacket::Publish(publish));
        None
    }

    /// Handles a publish over the tenant's quota. QoS 0 telemetry that is already buffered is dropped in one batch and
    /// reading pauses, so any volume is cheap to discard.
    pub(super) fn on_quota_exceeded(&mut self, publish: Box<Publish>, is_request: bool) {
        self.input.is_over_quota = true;
        if self.input.blocked_since().is_none() {
            self.slot.meter().refused(QuotaKind::Messages);
        }
        let is_held = publish.packet_id.is_some() || is_request;
        self.trace_throttled(&publish, "tenant_quota", !is_held);
        if is_held {
            return self.hold(ClientPacket::Publish(publish));
        }
        self.quota_pause = Some(ReadThrottle {
            since: self.now,
            rejects_buffered: true,
        });
        metrics::publish_dropped("tenant_quota");
    }

    /// The node currently accepts no telemetry. A rejection would lose the message, even in MQTT 5, because clients do
    /// not resend rejected publishes.
    fn defer(&mut self, publish: Box<Publish>, label: &'static str) {
        self.trace_throttled(&publish, label, publish.packet_id.is_none());
        if publish.packet_id.is_none() {
            self.count_failed(1);
        }
        match publish.packet_id {
            Some(_) => self.hold(ClientPacket::Publish(publish)),
            None => metrics::publish_dropped(label),
        }
    }

    /// Sends the client the outcome of the front entry.
    pub(super) fn send_outcome(
        &mut self,
        after: CompletionAction,
        outcome: InFlightOutcome,
    ) -> Result<(), DisconnectCause> {
        match after {
            CompletionAction::Nothing => {
                if let Some(refusal) = refusal_of(&outcome) {
                    metrics::publish_dropped(refusal_label(refusal));
                }
                Ok(())
            }
            CompletionAction::Desired => {
                self.caught_up(outcome);
                Ok(())
            }
            CompletionAction::MappedDesired(change) => {
                self.send_mapped_change((&change.0, change.1), &outcome);
                Ok(())
            }
            CompletionAction::MappedReply(reply) => {
                self.send_local_reply(&reply.0, reply.1.as_deref());
                Ok(())
            }
            CompletionAction::CombinedAck(combined) => self.send_combined_ack(*combined),
            CompletionAction::Part(part) => {
                self.part_settled(*part, &outcome);
                Ok(())
            }
            CompletionAction::StoreMarkers(marks) => {
                self.on_markers_stored(marks, &outcome);
                Ok(())
            }
            CompletionAction::RemoveMarker(mark) => {
                self.subscriptions.retain(|existing| existing.filter != mark);
                Ok(())
            }
            CompletionAction::Sampled(sampled) => self.send_outcome(sampled.0, outcome),
            CompletionAction::Recorded(_) if is_unrecorded(&outcome) => {
                Err(DisconnectCause::Broken("rejection_not_recorded"))
            }
            CompletionAction::Recorded(recorded) => {
                if let Some(refusal) = refusal_of(&recorded.outcome) {
                    self.report_refusal(RejectedOperation::Message, refusal, &recorded.topic);
                }
                self.send_outcome(recorded.after, recorded.outcome)
            }
            // Occurs only in children's channels.
            CompletionAction::ForChild { .. } => Ok(()),
            CompletionAction::PubAck { packet_id } => self.acknowledge(packet_id, &outcome),
            CompletionAction::PubComp { packet_id } => {
                self.on_released(packet_id, outcome);
                Ok(())
            }
            CompletionAction::SubAck {
                packet_id,
                status,
                granted,
            } => self.send_suback(packet_id, status, granted, &outcome),
            CompletionAction::UnsubAck { packet_id, filters } => self.send_unsuback(packet_id, &filters),
            CompletionAction::TwinRead {
                to,
                reserved,
                packet_id,
            } => {
                self.session.release_response(reserved);
                if let Some(refusal) = refusal_of(&outcome) {
                    self.report_refusal(RejectedOperation::Message, refusal, "");
                }
                self.complete_twin_get(to, packet_id, outcome)
            }
            CompletionAction::TwinReported { to, packet_id } => self.complete_twin_reported(to, packet_id, outcome),
        }
    }

    pub(super) fn acknowledge(
        &mut self,
        packet_id: std::num::NonZeroU16,
        outcome: &InFlightOutcome,
    ) -> Result<(), DisconnectCause> {
        let (reason, label) = match outcome {
            InFlightOutcome::Local(reason) => (*reason, None),
            InFlightOutcome::LocalTwin(TOO_MANY_REQUESTS, _) => (PublishAckReason::QuotaExceeded, None),
            InFlightOutcome::LocalTwin(..) => (PublishAckReason::PayloadFormatInvalid, None),
            InFlightOutcome::StoredInstead(_) => (PublishAckReason::Success, Some(metrics::SUCCESS)),
            InFlightOutcome::Device(_) => match refusal_of(outcome) {
                Some(refusal) => (reasons::puback(refusal), Some(refusal_label(refusal))),
                None => (PublishAckReason::Success, Some(metrics::SUCCESS)),
            },
        };
        if let Some(label) = label {
            metrics::puback(label);
            metrics::ingested(outcome_label(outcome));
        }
        let receipt = receipt_of(outcome).filter(|_| self.wants_receipts);
        let properties = receipt.map(receipt_property).unwrap_or_default();
        let fits = self.client_disconnected || self.write_acknowledgement(packet_id, reason, properties);
        self.ensure_fits(fits)
    }
}

/// The `outcome` label of `holdfast_ingest_messages_total`.
fn outcome_label(outcome: &InFlightOutcome) -> Option<&'static str> {
    match outcome {
        InFlightOutcome::Device(Ok(CallReply {
            answer: actors::device::CommandResponse::Telemetry { repeated, .. },
            ..
        })) => Some(if *repeated { "repeated" } else { metrics::ACKNOWLEDGED }),
        outcome if refusal_of(outcome).is_some() => Some("refused"),
        _ => None,
    }
}

/// The metric label for a topic of a device that the client may not act for.
pub(super) const FOREIGN: &str = "foreign_topic";

pub(super) fn refusal_label(refusal: &Refusal) -> &'static str {
    match refusal {
        Refusal::NotGateway { .. } | Refusal::NotRegistered => FOREIGN,
        Refusal::Disabled => "disabled",
        _ => "refused",
    }
}

/// The classification of a publish by its packet ID.
enum PublishNovelty {
    First,
    /// A retransmission of a publish in flight.
    Retransmission,
    /// A different publish with the same packet ID is still in flight.
    IdInUse,
}

/// The message in a publish, without what its topic says.
pub(super) fn message_in(publish: &Publish) -> TelemetryMessage {
    match &publish.properties {
        Some(it) => message_of(it.content_type.as_ref(), &it.user_properties, &publish.payload),
        None => message_of(None, &[], &publish.payload),
    }
}

/// Like [`message_in`], for the parts of a publish or a will.
pub(super) fn message_of(
    content_type: Option<&ByteString>,
    user: &[(ByteString, ByteString)],
    payload: &[u8],
) -> TelemetryMessage {
    let target = PublishTopic::Telemetry { stream: String::new() };
    telemetry(target, content_type, user, payload).expect("the target is telemetry")
}

/// Converts a publish to telemetry. Returns `None` if the topic is not a telemetry topic.
pub(super) fn telemetry(
    target: PublishTopic,
    content_type: Option<&ByteString>,
    user: &[(ByteString, ByteString)],
    payload: &[u8],
) -> Option<TelemetryMessage> {
    let mut telemetry = TelemetryMessage {
        content_type: content_type.map(ToString::to_string),
        properties: user
            .iter()
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect(),
        message_id: MESSAGE_ID.iter().find_map(|name| find(user, name)).map(str::to_owned),
        body: payload.to_vec(),
        ..TelemetryMessage::default()
    };
    match target {
        PublishTopic::Telemetry { stream } => telemetry.stream = stream,
        PublishTopic::AzureTelemetry { properties: bag } => {
            telemetry.message_id = telemetry.message_id.or(bag.message_id);
            telemetry.content_type = telemetry.content_type.or(bag.content_type);
            if let Some(text) = bag.created_at {
                let of_user = event_time::from_properties(&telemetry.properties).ok().flatten();
                telemetry.device_time = of_user.or_else(|| event_time::parse_azure(&text));
                // An unparsable time is retained as a property, and rules count it.
                if telemetry.device_time.is_none() {
                    telemetry.properties.push((AZURE_BAG_TIME_PROPERTY.to_owned(), text));
                }
            }
            telemetry.properties.extend(bag.properties);
            telemetry
                .properties
                .extend(bag.content_encoding.map(|encoding| ("$.ce".to_owned(), encoding)));
        }
        PublishTopic::TwinGet { .. }
        | PublishTopic::TwinReported { .. }
        | PublishTopic::ArtifactGet { .. }
        | PublishTopic::MethodResponse { .. } => return None,
    }
    if telemetry.device_time.is_none() && !telemetry.properties.is_empty() {
        telemetry.device_time = event_time::from_properties(&telemetry.properties).ok().flatten();
    }
    telemetry.message_id = telemetry.message_id.filter(|id| !id.is_empty());
    Some(telemetry)
}

fn find<'u>(user: &'u [(ByteString, ByteString)], target: &str) -> Option<&'u str> {
    user.iter()
        .find(|(name, _)| *name == *target)
        .map(|(_, value)| &**value)
}

/// Hashes topic, properties and payload, to distinguish a retransmission from a different message.
pub(super) fn digest(publish: &Publish) -> u64 {
    let mut hasher = xxhash_rust::xxh3::Xxh3::new();
    let mut field = |bytes: &[u8]| {
        hasher.update(&(bytes.len() as u64).to_le_bytes());
        hasher.update(bytes);
    };
    field(publish.topic.as_bytes());
    field(&publish.payload);
    if publish.qos == QoS::ExactlyOnce {
        field(&[2]);
    }
    if let Some(properties) = &publish.properties {
        field(properties.content_type.as_deref().unwrap_or("").as_bytes());
        for (name, value) in &properties.user_properties {
            field(name.as_bytes());
            field(value.as_bytes());
        }
    }
    hasher.digest()
}

/// The rejection in an outcome, whether or not it consumed an ordinal.
pub(super) fn refusal_of(outcome: &InFlightOutcome) -> Option<&actors::device::Refusal> {
    match outcome {
        InFlightOutcome::Device(Ok(CallReply {
            answer: actors::device::CommandResponse::Refused(refusal),
            ..
        }))
        | InFlightOutcome::Device(Err(actors::ports::CallError::Refused(refusal))) => Some(refusal),
        _ => None,
    }
}

fn receipt_of(outcome: &InFlightOutcome) -> Option<Receipt> {
    match outcome {
        InFlightOutcome::Device(CallResult::Ok(CallReply { receipt, .. })) => *receipt,
        _ => None,
    }
}

fn receipt_property(receipt: Receipt) -> UserProperties {
    // Preallocated for a typical receipt; `to_string` would reallocate twice.
    let mut text = String::with_capacity(32);
    write!(text, "{receipt}").expect("writing to memory cannot fail");
    vec![(RECEIPT, ByteString::from(text))]
}
