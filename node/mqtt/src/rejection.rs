//! Handles permanently rejected publishes: explains the reason and records the message in the device's state.

use actors::device::RejectedMessage;
use actors::level::Level;
use actors::wire::topic;
use rmqtt_codec::types::Publish;
use rmqtt_codec::v5::PublishAckReason;
use tokio::io::{AsyncRead, AsyncWrite};

use super::connection::MqttConnection;
use super::inflight::{CompletionAction, InFlightOutcome};
use super::metrics;
use super::publish::FOREIGN;
use super::reasons::ProtocolViolation;

/// With this many entries in flight, a rejected QoS 0 publish is counted but not recorded, so that it displaces no
/// valid one.
const QOS0_RECORDS_IN_FLIGHT_MAX: usize = 32;
const NEEDS_LEVEL: &str = "needs feature level 3; upgrade all nodes, and run `holdfast cluster upgrade --finish`";

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    /// Rejects a publish permanently. MQTT 3.1.1 gets a normal PUBACK: it has no negative one, and an unacknowledged
    /// client would resend the publish indefinitely, blocking all later ones.
    pub(super) fn refuse(&mut self, publish: &Publish, reason: PublishAckReason, label: &'static str) {
        let message = sample(publish).with_reason(label, &self.explain(label));
        self.reject(publish, (reason, label), message);
    }

    /// Like [`Self::refuse`], with a record prepared by the caller.
    pub(super) fn reject(
        &mut self,
        publish: &Publish,
        (reason, label): (PublishAckReason, &'static str),
        message: RejectedMessage,
    ) {
        self.trace_refused(publish, label, &message.detail);
        let after = match publish.packet_id {
            Some(packet_id) => {
                metrics::puback(label);
                CompletionAction::PubAck { packet_id }
            }
            None => {
                metrics::publish_dropped(label);
                CompletionAction::Nothing
            }
        };
        // Bridges publish their state by default. This is not device data, so it is not recorded.
        let after = if topic::is_bridge_state(&publish.topic) {
            after
        } else {
            self.log_rejection("MQTT PUBLISH", label, &publish.topic);
            self.recording(after, message)
        };
        if !matches!(after, CompletionAction::Nothing) {
            self.inflight
                .push_local(after, InFlightOutcome::Local(reason), self.now);
        }
    }

    /// Below [`Level::EXACTLY_ONCE`]: closes the connection, but only after the record of the publish is committed and
    /// all earlier packets are answered. Later packets are not processed.
    pub(super) fn reject_qos2(&mut self, publish: &Publish) {
        let violation = ProtocolViolation::Qos2;
        self.ending = Some(self.protocol_violation_on(violation, &publish.topic));
        self.discard_input();
        let message = RejectedMessage::new(&publish.topic, &publish.payload, false)
            .with_reason(violation.label(), &format!("QoS 2 {NEEDS_LEVEL}"));
        let after = self.recording(CompletionAction::Nothing, message);
        let outcome = InFlightOutcome::Local(PublishAckReason::UnspecifiedError);
        self.inflight.push_local(after, outcome, self.now);
    }

    /// Records a message that this node has rejected before `after` is answered. The record is a write, so it counts
    /// towards the tenant's message rate.
    pub(super) fn recording(&mut self, after: CompletionAction, message: RejectedMessage) -> CompletionAction {
        let is_crowded = message.qos == 0 && self.inflight.len() >= QOS0_RECORDS_IN_FLIGHT_MAX;
        if is_crowded || !self.records_rejections() {
            return after;
        }
        self.charge_or_throttle(message.payload_start.len());
        after.or_rejected(message)
    }

    /// Records the publish before `after` is answered if its device rejects it.
    pub(super) fn recording_if_rejected(&self, after: CompletionAction, publish: &Publish) -> CompletionAction {
        if self.records_rejections() {
            after.or_rejected(sample(publish))
        } else {
            after
        }
    }

    pub(super) fn accepts_qos2(&self) -> bool {
        self.shared.devices.level() >= Level::EXACTLY_ONCE
    }

    /// A leader of the previous version would refuse the stream without a record.
    pub(super) fn accepts_stream(&self, stream: &str) -> bool {
        stream.is_empty() || self.shared.devices.level() >= Level::NESTED_STREAMS || topic::is_flat_stream(stream)
    }

    fn records_rejections(&self) -> bool {
        self.shared.devices.level() >= Level::REJECTIONS
    }

    pub(super) fn explain(&self, label: &str) -> String {
        let limits = &self.shared.limits;
        match label {
            "unknown_topic" => {
                "devices cannot publish to this topic; publish telemetry to devices/<id>/telemetry".into()
            }
            "unmatched_topic" => "no entry of the device's profile matches the topic; add an entry, or set \
                 unmatched = \"store\""
                .into(),
            FOREIGN => "the topic belongs to another device; publish under devices/<id>/ with this device's id".into(),
            "no_response_topic" => "the request has no request id and no response topic; append an id to the \
                 topic, as in devices/<id>/twin/get/1, or set the MQTT 5 Response Topic"
                .into(),
            "response_topic" | "foreign_response_topic" => "the Response Topic is not a valid topic of this device; \
                 use one under devices/<id>/ with this device's id"
                .into(),
            "stream_name" => format!(
                "a stream name must have 1 to {} bytes, without control characters",
                topic::STREAM_LEN_MAX
            ),
            "nested_stream" => format!("this stream name {NEEDS_LEVEL}"),
            "packet_too_large" => format!("a packet may have at most {} bytes", limits.packet_bytes_max),
            "too_many_properties" => format!("at most {} user properties are allowed", limits.user_properties_max),
            "too_many_children" => format!(
                "a gateway may act for at most {} devices at a time",
                limits.children_max
            ),
            other => other.replace('_', " "),
        }
    }
}

pub(super) fn sample(publish: &Publish) -> RejectedMessage {
    RejectedMessage {
        qos: publish.qos as u8,
        ..RejectedMessage::new(&publish.topic, &publish.payload, false)
    }
}
