//! Reports MQTT connections to device traces. A connection checks once per turn whether any trace is running, and
//! calls this module only if one is.

pub(crate) mod connect;
pub(crate) mod packets;
pub(crate) mod rejections;

use actors::device::Refusal;
use actors::id::DeviceId;
use actors::wire::topic;
use node_trace::rejections::{report, RejectedOperation};
use node_trace::{DeviceTracer, TraceEventKind};
use rmqtt_codec::types::Publish;

use crate::connection::MqttConnection;
use crate::proto::ClientPacket;
use crate::reasons::DisconnectCause;
use crate::stream::{ClientStream, ClientTransport};

/// Fits into the padding of a socket.
#[derive(Clone, Copy, Default)]
pub struct SocketTraceState {
    /// Some device is being traced, not necessarily this one.
    pub is_active: bool,
    is_websocket: bool,
    is_bridged: bool,
}

impl SocketTraceState {
    pub fn of(stream: &ClientStream) -> Self {
        Self {
            is_active: false,
            is_websocket: matches!(stream, ClientStream::WebSocket(_)),
            is_bridged: matches!(stream, ClientStream::Bare(ClientTransport::Pipe(_))),
        }
    }

    pub fn protocol(self) -> &'static str {
        match (self.is_bridged, self.is_websocket) {
            (true, _) => "amqp",
            (_, true) => "websocket",
            _ => "mqtt",
        }
    }
}

impl<S> MqttConnection<S> {
    #[inline]
    pub(crate) fn tracer(&self) -> Option<DeviceTracer> {
        self.socket
            .trace
            .is_active
            .then(|| self.tracer_of(self.key.device.as_str()))?
    }

    #[cold]
    fn tracer_of(&self, id: &str) -> Option<DeviceTracer> {
        Some(DeviceTracer::of_claim(Some(self.key.tenant), id)?.over(self.socket.trace.protocol(), self.peer))
    }

    /// Records an event for this device, and for the child that `topic` belongs to. `describe` gets the traced id.
    #[cold]
    fn trace_topic(&self, kind: TraceEventKind, topic: &str, describe: &dyn Fn(&str) -> String) {
        let owner = topic::owner(topic).filter(|_| self.profile.is_none());
        self.trace_for(owner.as_ref().unwrap_or(&self.key.device), kind, describe);
    }

    /// Records an event for this device, and for `child` if that is another one.
    #[cold]
    pub(crate) fn trace_for(&self, child: &DeviceId, kind: TraceEventKind, describe: &dyn Fn(&str) -> String) {
        let own = &self.key.device;
        if let Some(tracer) = self.tracer() {
            tracer.record(kind, &describe(own.as_str()));
        }
        if child == own || child.as_str() == own.owner() {
            return;
        }
        if let Some(tracer) = self.tracer_of(child.as_str()) {
            tracer.record(kind, &format!("{} (via {own})", describe(child.as_str())));
        }
    }

    #[cold]
    pub(crate) fn trace_received(&self, packet: &ClientPacket) {
        let topic = match packet {
            ClientPacket::Publish(publish) => &publish.topic,
            ClientPacket::Subscribe(subscribe) => subscribe.filters.first().map_or("", |(filter, _)| filter),
            _ => "",
        };
        self.trace_topic(TraceEventKind::Received, topic, &|id| packets::received(packet, id));
    }

    /// Records the packets in the output buffer from offset `start`.
    #[cold]
    pub(crate) fn trace_sent(&self, start: usize) {
        for (packet, topic) in packets::split(self.socket.output.get(start..).unwrap_or_default()) {
            self.trace_topic(TraceEventKind::Sent, topic, &|id| {
                packets::sent(packet, self.protocol.is_v5(), id)
            });
        }
    }

    /// Records why a publish is refused.
    #[inline]
    pub(crate) fn trace_refused(&self, publish: &Publish, label: &'static str, reason: &str) {
        if !topic::is_bridge_state(&publish.topic) {
            report(|| {
                let rejection = self.describe_rejection(RejectedOperation::Message, label);
                rejection.subject(&publish.topic).detail(reason)
            });
        }
        if self.socket.trace.is_active {
            let describe = |id: &str| {
                format!(
                    "{}: {label}: {}",
                    packets::publish(publish, id),
                    node_trace::redact::reason(&reason)
                )
            };
            self.trace_topic(TraceEventKind::Refused, &publish.topic, &describe);
        }
    }

    /// Records why this device may not use the topics of `child`.
    pub(crate) fn trace_child_refused(&self, child: &DeviceId, refusal: &Refusal) {
        if let Some(tracer) = self.tracer() {
            let shown = node_trace::redact::topic(child.as_str(), self.key.device.as_str());
            tracer.refused(&format!("the topic belongs to another device, {shown}"), refusal);
        }
    }

    /// Records that a publish has reached a limit, unless this is a retry.
    #[inline]
    pub(crate) fn trace_throttled(&self, publish: &Publish, limit: &'static str, is_dropped: bool) {
        if is_dropped {
            self.report_rejection(RejectedOperation::Message, limit, &publish.topic);
        }
        if self.socket.trace.is_active && (is_dropped || self.input.blocked_since().is_none()) {
            let outcome = if is_dropped { "dropped" } else { "delayed" };
            let describe = |id: &str| format!("{}: {outcome}: {limit}", packets::publish(publish, id));
            self.trace_topic(TraceEventKind::Throttled, &publish.topic, &describe);
        }
    }

    /// Records why a publish to the device is not sent.
    #[inline]
    pub(crate) fn trace_unsent(&self, topic: &str, reason: &str) {
        if self.socket.trace.is_active {
            let describe = |id: &str| {
                format!(
                    "PUBLISH {} was not sent: {reason}",
                    node_trace::redact::topic(topic, id)
                )
            };
            self.trace_topic(TraceEventKind::Failed, topic, &describe);
        }
    }
}

pub(crate) fn describe_end(cause: &DisconnectCause) -> String {
    let explanation = match cause {
        DisconnectCause::Goodbye { .. } => "the device sent DISCONNECT",
        DisconnectCause::Lost => "the connection closed without DISCONNECT",
        DisconnectCause::ProtocolViolation(_) => "the device violated the protocol or a limit",
        DisconnectCause::KeepAlive => "nothing arrived within 1.5 times the keep-alive",
        DisconnectCause::SlowReader => "the device does not read what is sent to it",
        DisconnectCause::BuffersFull => "the node's buffers are full",
        DisconnectCause::TakenOver => "another connection uses the same id",
        DisconnectCause::Missed => "a change of the desired properties was not delivered",
        DisconnectCause::ProfileDeleted => "its profile was deleted",
        DisconnectCause::NotAuthorised => "its credentials expired or changed, or it or its tenant was disabled",
        DisconnectCause::Unavailable | DisconnectCause::Unanswered { .. } => "the shard did not respond in time",
        DisconnectCause::Draining | DisconnectCause::ShuttingDown => "the device must use another node",
        DisconnectCause::TenantInactive => "another stamp serves the tenant",
        DisconnectCause::Broken(reason) => reason,
    };
    format!("{}: {explanation}", cause.label())
}
