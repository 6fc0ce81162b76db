//! Handles twin requests over MQTT: reads and reported-property updates. Responses are sent only if the client has
//! subscribed to them.

use std::num::NonZeroU16;

use actors::device::{
    check_section_write, Command, CommandResponse, SectionWrite, TwinMatch, TwinSection, WriteOrigin,
};
use actors::ports::CallReply;
use cluster::quota::billable_messages;
use node_auth::identity::dialect::TwinOutcome;
use rmqtt_codec::types::Publish;
use rmqtt_codec::v5::PublishAckReason;
use tokio::io::{AsyncRead, AsyncWrite};

use super::child_requests::TargetChild;
use super::connection::MqttConnection;
use super::inflight::{CompletionAction, InFlightOutcome};
use super::proto::ClientPacket;
use super::publish::{digest, refusal_of};
use super::reasons::{self, DisconnectCause};
use super::rejection::sample;
use super::response::{correlated, ResponseTo};

/// Status returned when there is no buffer capacity for the response.
pub(super) const TOO_MANY_REQUESTS: u16 = 429;
/// Size of a response in addition to its documents.
const OVERHEAD_BYTES: usize = 1024;

/// Result of reserving buffer space for a response.
enum ResponseReservation {
    /// This many bytes were reserved.
    Reserved(usize),
    /// The client must first read its earlier responses.
    Unread,
    /// The node's buffers are full.
    NoCapacity,
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    /// Handles a twin read. The request is acknowledged in order and the response follows; nothing is written.
    pub(super) fn on_twin_get(&mut self, publish: Box<Publish>, device: TargetChild, rid: Option<String>) {
        match self.response_to(&publish, &device, rid) {
            Ok(to) => _ = self.read_twin(publish, device, to),
            Err((reason, detail)) => self.refuse(&publish, reason, detail),
        }
    }

    /// Returns `false` if the publish is held.
    pub(super) fn read_twin(&mut self, publish: Box<Publish>, device: TargetChild, to: ResponseTo) -> bool {
        let reserved = match self.reserve_twin_response() {
            ResponseReservation::Reserved(bytes) => bytes,
            ResponseReservation::NoCapacity if !self.may_wait() => {
                let packet_id = publish.packet_id;
                let detail = "the node's response buffers are full; retry later".to_owned();
                let after = CompletionAction::TwinRead {
                    to,
                    reserved: 0,
                    packet_id,
                };
                self.trace_refused(&publish, "too_many_requests", &detail);
                let refused = InFlightOutcome::LocalTwin(TOO_MANY_REQUESTS, detail);
                self.inflight.push_local(after, refused, self.now);
                return true;
            }
            // Apply backpressure to a client that sends requests faster than it reads responses.
            ResponseReservation::NoCapacity | ResponseReservation::Unread => {
                self.hold(ClientPacket::Publish(publish));
                return false;
            }
        };
        let meter = self.slot.meter();
        let messages = billable_messages(publish.payload.len());
        meter.take(messages, self.now);
        // Other commands are counted when their in-flight bytes are released.
        meter.count(messages);
        if let Some(child) = device {
            // Only the child's actor can check that the gateway may act for it.
            let packet_id = publish.packet_id;
            let after = CompletionAction::TwinRead {
                to,
                reserved,
                packet_id,
            };
            self.read_for(&child, after, digest(&publish), Command::ReadTwin);
            return true;
        }
        self.acknowledge_in_order(&publish);
        let after = CompletionAction::TwinRead {
            to,
            reserved,
            packet_id: None,
        };
        self.inflight.push_read(after, Command::ReadTwin, self.now);
        true
    }

    /// Reserves space for the largest possible response before the read is submitted.
    fn reserve_twin_response(&mut self) -> ResponseReservation {
        let policy = self.shared.policy.get();
        let bytes = 2 * policy.section_bytes_max + policy.tags_bytes_max + OVERHEAD_BYTES;
        // Messages that wait for the client's PUBACK have their own bounded queue. Blocking on them here would prevent
        // that PUBACK from being read.
        let queued = if self.downlinks.is_waiting() {
            self.downlinks.queued_bytes()
        } else {
            0
        };
        let outstanding = self.session.reserved() + self.socket.output.len() + queued;
        if outstanding > 0 && outstanding + bytes > self.shared.limits.response_bytes_max {
            return ResponseReservation::Unread;
        }
        if self.session.reserve_response(bytes) {
            ResponseReservation::Reserved(bytes)
        } else {
            ResponseReservation::NoCapacity
        }
    }

    fn may_wait(&self) -> bool {
        let wait = self.shared.limits.admission_wait;
        self.input.blocked_since().is_none_or(|since| self.now < since + wait)
    }

    /// Handles a reported-properties patch. An invalid patch gets an error status and, in MQTT 5, a failure reason in
    /// the PUBACK.
    pub(super) fn on_twin_reported(
        &mut self,
        publish: Box<Publish>,
        device: TargetChild,
        (rid, if_version): (Option<String>, Option<u64>),
    ) {
        let packet_id = publish.packet_id;
        let to = match self.response_to(&publish, &device, rid) {
            Ok(to) => to,
            Err((reason, detail)) => return self.refuse(&publish, reason, detail),
        };
        let write = match self.patch(&publish) {
            Ok(write) => write,
            Err((status, detail)) => {
                self.trace_refused(&publish, "twin_patch_invalid", &detail);
                let message = sample(&publish).with_reason("twin_patch_invalid", &detail);
                let after = self.recording(CompletionAction::TwinReported { to, packet_id }, message);
                let refused = InFlightOutcome::LocalTwin(status, detail);
                return self.inflight.push_local(after, refused, self.now);
            }
        };
        let condition = if_version.map(|version| TwinMatch::Section(TwinSection::Reported, version));
        self.write_reported(publish, device, to, (write, condition));
    }

    /// Queues a valid patch. Returns `false` if the publish is held.
    pub(super) fn write_reported(
        &mut self,
        publish: Box<Publish>,
        device: TargetChild,
        to: ResponseTo,
        (write, condition): (SectionWrite, Option<TwinMatch>),
    ) -> bool {
        let (packet_id, digest) = (publish.packet_id, digest(&publish));
        // The client expects a response even at QoS 0.
        let Some((publish, bytes)) = self.admit(publish, false) else {
            return false;
        };
        let delivery = packet_id.map(|packet_id| actors::device::PublishDelivery {
            packet_id: packet_id.get(),
            dup: publish.dup,
            digest,
        });
        let after = self.recording_if_rejected(CompletionAction::TwinReported { to, packet_id }, &publish);
        self.enqueue(device, after, digest, bytes, |fence| Command::UpdateTwin {
            origin: WriteOrigin::Session { fence, delivery },
            writes: vec![write],
            condition,
        });
        true
    }

    fn response_to(
        &self,
        publish: &Publish,
        device: &TargetChild,
        rid: Option<String>,
    ) -> Result<ResponseTo, (PublishAckReason, &'static str)> {
        let device = device.as_ref().unwrap_or(&self.key.device);
        let by_rid = rid.map(|rid| self.dialect.response_target(device, rid));
        ResponseTo::of(device, by_rid, publish)
    }

    fn patch(&self, publish: &Publish) -> Result<SectionWrite, (u16, String)> {
        let text = std::str::from_utf8(&publish.payload).map_err(|_| (400, "the patch is not UTF-8".to_owned()))?;
        let write = SectionWrite::merge(TwinSection::Reported, text.to_owned());
        check_section_write(&write, &self.shared.policy.get())
            .map_err(|refusal| (reasons::twin_status(&refusal), refusal.to_string()))?;
        Ok(write)
    }

    /// # Errors
    /// Fails if the PUBACK exceeds the client's maximum packet size.
    pub(super) fn complete_twin_get(
        &mut self,
        to: ResponseTo,
        packet_id: Option<NonZeroU16>,
        outcome: InFlightOutcome,
    ) -> Result<(), DisconnectCause> {
        if let Some(packet_id) = packet_id {
            let accepted = InFlightOutcome::Local(PublishAckReason::Success);
            let refused = refusal_of(&outcome).is_some() || matches!(outcome, InFlightOutcome::LocalTwin(..));
            self.acknowledge(packet_id, if refused { &outcome } else { &accepted })?;
        }
        let result = match (&outcome, refusal_of(&outcome)) {
            (_, Some(refusal)) => TwinOutcome::Refused(reasons::twin_status(refusal), self.dialect.rejection(refusal)),
            (InFlightOutcome::LocalTwin(status, detail), _) => TwinOutcome::Refused(*status, detail.clone()),
            (
                InFlightOutcome::Device(Ok(CallReply {
                    answer: CommandResponse::Twin(view),
                    ..
                })),
                _,
            ) => {
                // The twin may belong to a child device.
                if view.id == self.key.device {
                    let version = view.sections[TwinSection::Desired as usize].version;
                    self.desired.read(version);
                    self.report_seen(version);
                }
                TwinOutcome::Twin(view)
            }
            _ => TwinOutcome::Refused(500, "internal error: the twin read returned no twin".to_owned()),
        };
        self.respond(to, &result, None);
        Ok(())
    }

    /// # Errors
    /// Fails if the PUBACK exceeds the client's maximum packet size.
    pub(super) fn complete_twin_reported(
        &mut self,
        to: ResponseTo,
        packet_id: Option<NonZeroU16>,
        outcome: InFlightOutcome,
    ) -> Result<(), DisconnectCause> {
        let result = match (&outcome, refusal_of(&outcome)) {
            (_, Some(refusal)) => TwinOutcome::Refused(reasons::twin_status(refusal), self.dialect.rejection(refusal)),
            (InFlightOutcome::LocalTwin(status, detail), _) => TwinOutcome::Refused(*status, detail.clone()),
            (InFlightOutcome::StoredInstead(refusal), _) => {
                self.count_fallback("patch");
                TwinOutcome::Refused(reasons::twin_status(refusal), self.dialect.rejection(refusal))
            }
            (InFlightOutcome::Device(Ok(reply)), _) => TwinOutcome::Reported(match &reply.answer {
                CommandResponse::TwinUpdated { versions, .. } => Some(versions[TwinSection::Reported as usize]),
                // A duplicate of an update that was already applied.
                _ => None,
            }),
            _ => TwinOutcome::Refused(500, "internal error: the twin update returned no result".to_owned()),
        };
        if let Some(packet_id) = packet_id {
            self.acknowledge(packet_id, &outcome)?;
        }
        let twin_version = match &outcome {
            InFlightOutcome::Device(Ok(CallReply {
                answer: CommandResponse::TwinUpdated { twin_version, .. },
                ..
            })) => Some(*twin_version),
            _ => None,
        };
        self.respond(to, &result, twin_version);
        Ok(())
    }

    /// `twin_version` is that after an update.
    fn respond(&mut self, to: ResponseTo, result: &TwinOutcome<'_>, twin_version: Option<u64>) {
        let (to, properties) = match to {
            ResponseTo::Dialect { to, correlation } => (to, correlation.map(correlated)),
            ResponseTo::Profile(to) => return self.send_twin_reply(&to, result, twin_version),
        };
        let (topic, body) = self.dialect.twin_response(to, result);
        let desired = match result {
            TwinOutcome::Twin(view) if view.id == self.key.device => {
                Some(view.sections[TwinSection::Desired as usize].version)
            }
            _ => None,
        };
        self.publish_to_device(topic, body.into_bytes(), properties, desired);
    }
}
