//! Twin requests over topics: read, report, and the responses, which go to who subscribed to them.

use std::num::NonZeroU16;

use actors::device::{check_section_write, Answer, Command, Origin, Section, SectionWrite, TwinMatch, WriteMode};
use actors::ports::Reply;
use cluster::quota::messages_in;
use node_base::identity::dialect::TwinOutcome;
use rmqtt_codec::types::Publish;
use rmqtt_codec::v5::PublishAckReason;
use tokio::io::{AsyncRead, AsyncWrite};

use super::child_requests::For;
use super::connection::Connection;
use super::inflight::{After, Outcome};
use super::proto::Incoming;
use super::publish::{digest, refusal_of};
use super::reasons::{self, End};
use super::rejection::sample;
use super::response::ResponseTo;

/// The status of a request for whose answer there is no room.
pub(super) const TOO_MANY: u16 = 429;
/// What an answer has beside the documents.
const OVERHEAD_BYTES: usize = 1024;

/// Whether an answer may be asked for.
enum AnswerRoom {
    /// So many bytes are set aside for it.
    Promised(usize),
    /// The client has to read what it asked for before.
    Unread,
    /// The node's buffers are full.
    None,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// The request is acknowledged in its turn, the response follows; nothing is written.
    pub(super) fn on_twin_get(&mut self, publish: Box<Publish>, device: For, rid: Option<String>) {
        let to = match self.response_to(&publish, &device, rid) {
            Ok(to) => to,
            Err((reason, why)) => return self.refuse(&publish, reason, why),
        };
        let reserved = match self.room_for_answer() {
            AnswerRoom::Promised(bytes) => bytes,
            AnswerRoom::None if self.may_wait() => return self.hold(Incoming::Publish(publish)),
            AnswerRoom::None => {
                let packet_id = publish.packet_id;
                let why = "this node holds as many answers as it may; ask again later".to_owned();
                let after = After::TwinRead {
                    to,
                    reserved: 0,
                    packet_id,
                };
                let refused = Outcome::LocalTwin(TOO_MANY, why);
                return self.inflight.push_local(after, refused, self.now);
            }
            // Whoever asks more than it reads waits for itself.
            AnswerRoom::Unread => return self.hold(Incoming::Publish(publish)),
        };
        let meter = self.slot.meter();
        let messages = messages_in(publish.payload.len());
        meter.take(messages, self.now);
        // Others are counted when what they hold of the budget is given back.
        meter.count(messages);
        if let Some(child) = device {
            // Whether it may ask at all, only the child can tell.
            let packet_id = publish.packet_id;
            let after = After::TwinRead {
                to,
                reserved,
                packet_id,
            };
            return self.read_for(&child, after, digest(&publish), Command::ReadTwin);
        }
        if let Some(packet_id) = publish.packet_id {
            let after = After::PubAck { packet_id };
            self.inflight
                .push_local(after, Outcome::Local(PublishAckReason::Success), self.now);
        }
        let after = After::TwinRead {
            to,
            reserved,
            packet_id: None,
        };
        self.inflight.push_read(after, Command::ReadTwin, self.now);
    }

    /// Sets room aside for the largest answer there can be, before anybody is asked for it.
    fn room_for_answer(&mut self) -> AnswerRoom {
        let policy = self.shared.policy.get();
        let bytes = 2 * policy.section_bytes_max + policy.tags_bytes_max + OVERHEAD_BYTES;
        // What waits for a PUBACK of the client waits in a queue of its own, with its own bound; to
        // wait for that here would keep the PUBACK from being read.
        let queued = if self.down.is_waiting() {
            self.down.queued_bytes()
        } else {
            0
        };
        let outstanding = self.session.reserved() + self.socket.output.len() + queued;
        if outstanding > 0 && outstanding + bytes > self.shared.limits.answer_bytes_max {
            return AnswerRoom::Unread;
        }
        if self.session.reserve_answer(bytes) {
            AnswerRoom::Promised(bytes)
        } else {
            AnswerRoom::None
        }
    }

    fn may_wait(&self) -> bool {
        let wait = self.shared.limits.admission_wait;
        self.input.tried_since().is_none_or(|since| self.now < since + wait)
    }

    /// A patch that breaks the rules is answered with a status, and in MQTT 5 in its PUBACK.
    pub(super) fn on_twin_reported(
        &mut self,
        publish: Box<Publish>,
        device: For,
        (rid, if_version): (Option<String>, Option<u64>),
    ) {
        let packet_id = publish.packet_id;
        let to = match self.response_to(&publish, &device, rid) {
            Ok(to) => to,
            Err((reason, why)) => return self.refuse(&publish, reason, why),
        };
        let write = match self.patch(&publish) {
            Ok(write) => write,
            Err((status, why)) => {
                let message = sample(&publish).because("twin_patch_invalid", &why);
                let after = self.recording(After::TwinReported { to, packet_id }, message);
                let refused = Outcome::LocalTwin(status, why);
                return self.inflight.push_local(after, refused, self.now);
            }
        };
        let digest = digest(&publish);
        // Its client waits for an answer, also without a PUBACK.
        let Some((publish, bytes)) = self.admit(publish, false) else {
            return;
        };
        let delivery = packet_id.map(|packet_id| actors::device::Delivery {
            packet_id: packet_id.get(),
            dup: publish.dup,
            digest,
        });
        let after = self.recording_if_rejected(After::TwinReported { to, packet_id }, &publish);
        self.carry_out(device, after, digest, bytes, |fence| Command::UpdateTwin {
            origin: Origin::Session { fence, delivery },
            writes: vec![write],
            condition: if_version.map(|version| TwinMatch::Section(Section::Reported, version)),
        });
    }

    fn response_to(
        &self,
        publish: &Publish,
        device: &For,
        rid: Option<String>,
    ) -> Result<ResponseTo, (PublishAckReason, &'static str)> {
        let device = device.as_ref().unwrap_or(&self.key.device);
        let by_rid = rid.map(|rid| self.dialect.answer_to(device, rid));
        ResponseTo::of(device, by_rid, publish)
    }

    fn patch(&self, publish: &Publish) -> Result<SectionWrite, (u16, String)> {
        let text = std::str::from_utf8(&publish.payload).map_err(|_| (400, "the patch is not UTF-8".to_owned()))?;
        let write = SectionWrite {
            section: Section::Reported,
            mode: WriteMode::Merge,
            json: text.to_owned(),
        };
        check_section_write(&write, &self.shared.policy.get())
            .map_err(|refusal| (reasons::twin_status(&refusal), refusal.to_string()))?;
        Ok(write)
    }

    /// # Errors
    /// The client takes no PUBACK of that size.
    pub(super) fn answer_twin_get(
        &mut self,
        to: ResponseTo,
        packet_id: Option<NonZeroU16>,
        outcome: Outcome,
    ) -> Result<(), End> {
        if let Some(packet_id) = packet_id {
            let understood = Outcome::Local(PublishAckReason::Success);
            let refused = refusal_of(&outcome).is_some() || matches!(outcome, Outcome::LocalTwin(..));
            self.acknowledge(packet_id, if refused { &outcome } else { &understood })?;
        }
        let told = match (&outcome, refusal_of(&outcome)) {
            (_, Some(refusal)) => TwinOutcome::Refused(reasons::twin_status(refusal), self.dialect.refusal(refusal)),
            (Outcome::LocalTwin(status, why), _) => TwinOutcome::Refused(*status, why.clone()),
            (
                Outcome::Device(Ok(Reply {
                    answer: Answer::Twin(view),
                    ..
                })),
                _,
            ) => {
                // It may be that of a child.
                if view.id == self.key.device {
                    let version = view.sections[Section::Desired as usize].version;
                    self.desired.read(version);
                    self.tell_seen(version);
                }
                TwinOutcome::Twin(view)
            }
            _ => TwinOutcome::Refused(500, "the device gave no twin".to_owned()),
        };
        self.respond(to, &told);
        Ok(())
    }

    /// # Errors
    /// As above.
    pub(super) fn answer_twin_reported(
        &mut self,
        to: ResponseTo,
        packet_id: Option<NonZeroU16>,
        outcome: Outcome,
    ) -> Result<(), End> {
        let told = match (&outcome, refusal_of(&outcome)) {
            (_, Some(refusal)) => TwinOutcome::Refused(reasons::twin_status(refusal), self.dialect.refusal(refusal)),
            (Outcome::LocalTwin(status, why), _) => TwinOutcome::Refused(*status, why.clone()),
            (Outcome::Device(Ok(reply)), _) => TwinOutcome::Reported(match &reply.answer {
                Answer::TwinUpdated { versions, .. } => Some(versions[Section::Reported as usize]),
                // Acknowledged again: done before.
                _ => None,
            }),
            _ => TwinOutcome::Refused(500, "the device gave no answer".to_owned()),
        };
        if let Some(packet_id) = packet_id {
            self.acknowledge(packet_id, &outcome)?;
        }
        self.respond(to, &told);
        Ok(())
    }

    fn respond(&mut self, to: ResponseTo, told: &TwinOutcome<'_>) {
        let properties = to.properties();
        let (topic, body) = self.dialect.twin_answer(to.to, told);
        let desired = match told {
            TwinOutcome::Twin(view) if view.id == self.key.device => {
                Some(view.sections[Section::Desired as usize].version)
            }
            _ => None,
        };
        self.tell(topic, body.into_bytes(), properties, desired);
    }
}
