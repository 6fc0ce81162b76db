//! The QoS 2 exchanges of a connection (`docs/internals/adr/0154`): PUBLISH, PUBREC, PUBREL, PUBCOMP.
//!
//! A QoS 2 publish is processed like one with QoS 1, in any dialect. This module wraps the command that stores it, so
//! that the packet ID is committed with it, turns its PUBACK into a PUBREC, and commits the release before PUBCOMP. The
//! session in the device actor is authoritative; the connection only remembers what it has seen itself.

use std::collections::BTreeMap;
use std::num::NonZeroU16;

use actors::device::{Command, CommandResponse, ExactlyOnceCommand, ExactlyOnceStep, Fence};
use actors::id::{DeviceId, DeviceKey, DEVICE_ID_LEN_MAX};
use actors::ports::CallReply;
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::{PublishAckReason, UserProperties};
use tokio::io::{AsyncRead, AsyncWrite};

use super::child_requests::TargetChild;
use super::connection::MqttConnection;
use super::inflight::{CompletionAction, InFlightOutcome};
use super::proto::ClientPacket;
use super::publish::digest;

/// By packet ID, from PUBLISH to PUBCOMP.
#[derive(Debug, Default)]
pub(super) struct Qos2Exchanges(BTreeMap<NonZeroU16, Qos2Exchange>);

#[derive(Debug)]
struct Qos2Exchange {
    digest: u64,
    dup: bool,
    /// PUBREC was sent.
    is_received: bool,
    /// The child whose session holds the packet ID.
    child: TargetChild,
}

impl Qos2Exchanges {
    /// An upper bound of the memory in use.
    pub(super) fn bytes(&self) -> usize {
        self.0.len() * (size_of::<Qos2Exchange>() + DEVICE_ID_LEN_MAX)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    /// Call it for every publish whose packet ID is not in flight. Returns `false` if the publish repeats one that this
    /// connection has confirmed; it is then confirmed again.
    pub(super) fn start_exchange(&mut self, publish: &Publish) -> bool {
        let Some(packet_id) = publish.packet_id else {
            return true;
        };
        if publish.qos != QoS::ExactlyOnce {
            self.qos2.0.remove(&packet_id);
            return true;
        }
        let digest = digest(publish);
        let known = self.qos2.0.get(&packet_id);
        if known.is_some_and(|it| it.is_received && it.digest == digest) {
            let received = InFlightOutcome::Local(PublishAckReason::Success);
            self.inflight
                .push_local(CompletionAction::PubAck { packet_id }, received, self.now);
            return false;
        }
        let exchange = Qos2Exchange {
            digest,
            dup: publish.dup,
            is_received: false,
            child: None,
        };
        self.qos2.0.insert(packet_id, exchange);
        true
    }

    /// Wraps `command` if `after` acknowledges a QoS 2 publish.
    pub(super) fn exactly_once(
        &mut self,
        device: &TargetChild,
        after: &CompletionAction,
    ) -> impl FnOnce(Fence, Command) -> Command + use<S> {
        let exchange = after.publish_id().and_then(|id| Some((id, self.qos2.0.get_mut(&id)?)));
        let publish = exchange.map(|(packet_id, exchange)| {
            exchange.child.clone_from(device);
            // A child's session can outlive that of its gateway device, and with it a packet ID that was never
            // released. Only the DUP flag shows that the publish belongs to the same session.
            (packet_id, exchange.digest, device.is_none() || exchange.dup)
        });
        if let (Some((packet_id, ..)), Some(child)) = (publish, device) {
            // PUBREC follows this entry, so a later connection can find the child for the PUBREL.
            self.push_step(
                packet_id,
                ExactlyOnceStep::Delegate(child.clone()),
                CompletionAction::Nothing,
            );
        }
        move |fence, command| {
            let Some((packet_id, digest, may_be_stored)) = publish else {
                return command;
            };
            let publish = ExactlyOnceStep::Publish {
                digest,
                may_be_stored,
                command: Box::new(command),
            };
            step_command(fence, packet_id, publish)
        }
    }

    /// Writes PUBACK, or PUBREC for a QoS 2 publish. Returns whether it fits the client's maximum packet size.
    pub(super) fn write_acknowledgement(
        &mut self,
        packet_id: NonZeroU16,
        reason: PublishAckReason,
        properties: UserProperties,
    ) -> bool {
        let Some(exchange) = self.qos2.0.get_mut(&packet_id) else {
            return self
                .protocol
                .puback(&mut self.socket.output, packet_id, reason, properties);
        };
        exchange.is_received = true;
        // In MQTT 5, no PUBREL follows a failure.
        if reason as u8 >= 0x80 && self.protocol.is_v5() {
            self.end_exchange(packet_id);
        }
        self.protocol
            .pubrec(&mut self.socket.output, packet_id, reason, properties)
    }

    /// Handles PUBREL. An ID that this connection does not know may be from an earlier one.
    pub(super) fn on_release(&mut self, packet_id: NonZeroU16) {
        // The release must not overtake its publish, which may be on the way to a child.
        if self.inflight.publish_with(packet_id).is_some() {
            return self.hold(ClientPacket::PubRel { packet_id });
        }
        match self.qos2.0.get(&packet_id).map(|it| it.child.clone()) {
            Some(Some(child)) => return self.release_in_child(packet_id, child),
            Some(None) => {}
            // It is a write, for which no publish was charged.
            None => self.charge_or_throttle(0),
        }
        self.push_step(
            packet_id,
            ExactlyOnceStep::Release,
            CompletionAction::PubComp { packet_id },
        );
    }

    /// Sends PUBCOMP, unless a child still has to release the ID.
    pub(super) fn on_released(&mut self, packet_id: NonZeroU16, outcome: InFlightOutcome) {
        if let InFlightOutcome::Device(Ok(CallReply {
            answer: CommandResponse::Delegated(child),
            ..
        })) = outcome
        {
            // Not `is_received`, because the digest of the publish is unknown.
            let exchange = Qos2Exchange {
                digest: 0,
                dup: false,
                is_received: false,
                child: Some(child.clone()),
            };
            self.qos2.0.insert(packet_id, exchange);
            return self.release_in_child(packet_id, child);
        }
        self.end_exchange(packet_id);
        if !self.client_disconnected {
            self.protocol.pubcomp(&mut self.socket.output, packet_id);
        }
    }

    /// Queued like a read of the connected device, so it is retried without a channel for the child.
    fn release_in_child(&mut self, packet_id: NonZeroU16, child: DeviceId) {
        let fence = Fence {
            generation: self.session.generation,
            ordinal: 0,
        };
        let gateway = self.key.device.clone();
        let release = step_command(fence, packet_id, ExactlyOnceStep::ReleaseInChild { gateway, child });
        self.inflight
            .push_read(CompletionAction::PubComp { packet_id }, release, self.now);
    }

    /// The device that executes a command from the connected device's queue.
    pub(super) fn recipient_of(&self, command: &Command) -> DeviceKey {
        if let Command::ExactlyOnce(request) = command {
            if let ExactlyOnceStep::ReleaseInChild { child, .. } = &request.step {
                return DeviceKey::new(self.key.tenant, child.clone());
            }
        }
        self.key.clone()
    }

    /// The client need not wait for the end of a delegation: the next use of the ID replaces one that is left behind.
    fn end_exchange(&mut self, packet_id: NonZeroU16) {
        if self.qos2.0.remove(&packet_id).is_some_and(|it| it.child.is_some()) {
            self.push_step(packet_id, ExactlyOnceStep::EndDelegation, CompletionAction::Nothing);
        }
    }

    /// Queues a step in the session of the connected device.
    fn push_step(&mut self, packet_id: NonZeroU16, step: ExactlyOnceStep, after: CompletionAction) {
        self.inflight
            .push(after, 0, 0, self.now, |fence| step_command(fence, packet_id, step));
    }
}

fn step_command(fence: Fence, packet_id: NonZeroU16, step: ExactlyOnceStep) -> Command {
    let packet_id = packet_id.get();
    ExactlyOnceCommand { fence, packet_id, step }.into()
}
