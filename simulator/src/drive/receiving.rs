//! Inbound traffic of a simulated device: acknowledgements, twin responses, desired properties, messages and method
//! calls.

use bytestring::ByteString;
use serde_json::{Map, Value};

use super::context::{DriveContext, DriveMode};
use super::device::{SimDevice, SimDeviceState};
use super::errors::SimConnectionError;
use super::in_flight::SimPublishKind;
use super::ingest;
use super::packet::Qos2Packet;
use super::sending::op_of;
use crate::history::{self, HistoryOp, ReceiptPosition, SimOpKind, SimOpOutcome};
use crate::profiles::methods;
use crate::protocol::{SimIncomingPacket, SimPubackOutcome};
use crate::scenario::DeviceProtocol;

/// Pause after a rejected publish, to honor the server's backpressure, in µs.
const REFUSED_PAUSE_US: u64 = 50_000;

impl SimDevice {
    pub fn read(&mut self, cx: &mut DriveContext) {
        let Some(wire) = &mut self.socket else { return };
        let mut scratch = std::mem::take(&mut cx.scratch);
        let read_result = wire.read(&mut scratch);
        cx.scratch = scratch;
        self.open_if_http(cx);
        // Process the data that arrived before the connection closed.
        let processed = self.process_packets(cx);
        if let Err(error) = processed.and(read_result) {
            if self.socket.is_some() {
                self.on_connection_lost(error, cx);
            }
        }
    }

    fn process_packets(&mut self, cx: &mut DriveContext) -> Result<(), SimConnectionError> {
        if self.plan.protocol == DeviceProtocol::Http {
            return self.process_http_responses(cx);
        }
        loop {
            let Some(wire) = &mut self.socket else { return Ok(()) };
            let Some(incoming) = self.codec.read(&mut wire.input)? else {
                wire.shrink_buffers();
                return Ok(());
            };
            self.ping_us = None;
            self.handle_packet(incoming, cx)?;
        }
    }

    fn handle_packet(&mut self, incoming: SimIncomingPacket, cx: &mut DriveContext) -> Result<(), SimConnectionError> {
        match incoming {
            SimIncomingPacket::Acknowledged { packet_id, outcome } => self.on_puback(packet_id.get(), outcome, cx),
            SimIncomingPacket::Connected {
                session_present,
                limits,
            } => {
                if !matches!(self.state, SimDeviceState::Opening { .. }) {
                    return Err(unexpected("CONNACK"));
                }
                self.on_opened(session_present, limits, cx);
            }
            SimIncomingPacket::ConnectRefused { code, is_final, .. } => {
                return Err(SimConnectionError::ConnectRefused { code, is_final })
            }
            SimIncomingPacket::Message {
                topic,
                payload,
                packet_id,
                is_qos2,
                is_retained,
                ..
            } => {
                let is_new = packet_id.map_or(Ok(true), |id| self.acknowledge(id, is_qos2))?;
                if is_new && !self.is_rival {
                    self.count_received(&topic, &payload, is_retained, cx);
                    self.on_message(&topic, &payload, cx);
                }
            }
            SimIncomingPacket::Received(packet_id) => {
                if let Some(wire) = &mut self.socket {
                    let is_known = self.in_flight.release(packet_id.get(), &mut wire.out);
                    cx.tally.counts.acks_foreign += u64::from(!is_known);
                    self.waiting_us = self.is_awaiting().then_some(cx.now_us);
                }
            }
            SimIncomingPacket::Released(packet_id) => {
                self.session.unreleased.remove(&packet_id);
                if let Some(wire) = &mut self.socket {
                    Qos2Packet::Complete.write(packet_id.get(), &mut wire.out);
                }
            }
            SimIncomingPacket::Disconnected { code, .. } => return Err(SimConnectionError::Disconnected(code)),
            SimIncomingPacket::Subscribed { packet_id, code, .. } => self.on_suback(packet_id, code, cx)?,
            SimIncomingPacket::Other => {}
        }
        Ok(())
    }

    fn process_http_responses(&mut self, cx: &mut DriveContext) -> Result<(), SimConnectionError> {
        loop {
            let Some(wire) = &mut self.socket else { return Ok(()) };
            if wire.input.is_empty() {
                return Ok(());
            }
            let Some(response) = ingest::parse_response(&mut wire.input)? else {
                return Ok(());
            };
            let outcome = match response.status {
                200..=299 => SimOpOutcome::Ok,
                // The write may have been committed, so resend the request with the same idempotency key.
                500 | 502 | 504 => return Err(SimConnectionError::Status(response.status)),
                status => SimOpOutcome::Refused(status),
            };
            match self.in_flight.remove_oldest() {
                Some(flight) => self.complete_publish(flight, true, outcome, response.seq, response.position, cx),
                None => cx.tally.counts.acks_foreign += 1,
            }
            if response.closes {
                return Err(SimConnectionError::Closed);
            }
        }
    }

    fn on_puback(&mut self, packet_id: u16, ack: SimPubackOutcome, cx: &mut DriveContext) {
        let Some((flight, oldest)) = self.in_flight.remove(packet_id) else {
            cx.tally.counts.acks_foreign += 1;
            return;
        };
        if let Some(wire) = &mut self.socket {
            self.in_flight
                .send_deferred(self.session.limits.receive_maximum, &mut wire.out);
        }
        let (outcome, seq, position) = match ack {
            SimPubackOutcome::Stored(receipt) => {
                let position = receipt.map(|receipt| ReceiptPosition {
                    shard: receipt.shard.0,
                    term: receipt.term,
                    index: receipt.index,
                });
                (SimOpOutcome::Ok, receipt.map_or(0, |receipt| receipt.seq), position)
            }
            SimPubackOutcome::Refused(code) => (SimOpOutcome::Refused(u16::from(code)), 0, None),
        };
        self.complete_publish(flight, oldest, outcome, seq, position, cx);
    }

    fn complete_publish(
        &mut self,
        flight: super::in_flight::InFlightPublish,
        oldest: bool,
        outcome: SimOpOutcome,
        seq: u64,
        position: Option<ReceiptPosition>,
        cx: &mut DriveContext,
    ) {
        if self.in_flight.len() + 1 >= self.window {
            self.ready_us = cx.now_us;
            // Messages that became due before this response found the window full.
            if self.drops_on_overflow() && cx.mode == DriveMode::Run {
                self.drop_stale(cx);
            }
        }
        cx.states.outstanding = cx.states.outstanding.saturating_sub(1);
        self.failures = 0;
        self.waiting_us = self.is_awaiting().then_some(cx.now_us);
        cx.tally.counts.acks_disordered += u64::from(!oldest);
        if let SimOpOutcome::Refused(code) = outcome {
            cx.tally.error(format!("publish refused: {code:#04x} ({code})"));
            if !self.drops_on_overflow() {
                self.pause_until_us = cx.now_us + REFUSED_PAUSE_US;
                self.ready_us = self.pause_until_us;
            }
        }
        match flight.kind {
            SimPublishKind::Telemetry => {
                match outcome {
                    SimOpOutcome::Ok => {
                        cx.tally.counts.acked += 1;
                        let latency = cx.now_us.saturating_sub(flight.intended_us);
                        cx.tally.latency.saturating_record(latency.max(1));
                    }
                    _ => cx.tally.counts.refused += 1,
                }
                let mut op = op_of(&flight, SimOpKind::Telemetry, &self.subjects, cx.now_us);
                (op.outcome, op.version, op.position, op.acked_out_of_order) = (outcome, seq, position, !oldest);
                cx.record(op);
            }
            SimPublishKind::Repeat => {
                cx.tally.counts.repeats_acked += u64::from(outcome == SimOpOutcome::Ok);
                let mut op = op_of(&flight, SimOpKind::Repeat, &self.subjects, cx.now_us);
                (op.outcome, op.version, op.position, op.acked_out_of_order) = (outcome, seq, position, !oldest);
                cx.record(op);
            }
            SimPublishKind::Report => match outcome {
                SimOpOutcome::Ok => {
                    if let Some(report) = self.twin.flight.as_mut().filter(|report| report.k == flight.n) {
                        report.acked_us = Some(cx.now_us);
                    }
                }
                _ => self.complete_report(outcome, 0, cx),
            },
            SimPublishKind::Get if outcome != SimOpOutcome::Ok => self.fail_twin_read(outcome, cx),
            SimPublishKind::Get => {}
        }
    }

    /// Records the in-flight report with its outcome.
    pub fn complete_report(&mut self, outcome: SimOpOutcome, version: u64, cx: &mut DriveContext) {
        let Some(report) = self.twin.flight.take() else { return };
        let mut op = HistoryOp::new(self.plan.subject, SimOpKind::Report, report.k);
        (op.intended_us, op.sent_us, op.done_us) = (report.intended_us, report.sent_us, cx.now_us);
        (op.outcome, op.version) = (outcome, version);
        let latency = op.latency_us();
        match outcome {
            SimOpOutcome::Ok => {
                cx.tally.counts.reports_acked += 1;
                cx.tally.report_latency.saturating_record(latency.max(1));
            }
            SimOpOutcome::Refused(_) => cx.tally.counts.reports_refused += 1,
            SimOpOutcome::Unknown | SimOpOutcome::Dropped => cx.tally.counts.reports_unknown += 1,
        }
        cx.record_request(op);
    }

    /// Records the pending twin read, if there is one, as refused or unanswered.
    pub fn fail_twin_read(&mut self, outcome: SimOpOutcome, cx: &mut DriveContext) {
        let Some(sent_us) = self.twin.read_sent_us.take() else {
            return;
        };
        let mut op = HistoryOp::new(self.plan.subject, SimOpKind::DeviceRead, self.twin.gets);
        (op.intended_us, op.sent_us, op.done_us, op.outcome) = (sent_us, sent_us, cx.now_us, outcome);
        cx.record_request(op);
    }

    /// Records the in-flight report when the device finishes. An acknowledged report succeeded even if its response is
    /// missing.
    pub fn finish_report(&mut self, cx: &mut DriveContext) {
        let acked = self
            .twin
            .flight
            .as_ref()
            .is_some_and(|report| report.acked_us.is_some());
        let outcome = if acked { SimOpOutcome::Ok } else { SimOpOutcome::Unknown };
        self.complete_report(outcome, 0, cx);
    }

    fn on_message(&mut self, topic: &ByteString, payload: &[u8], cx: &mut DriveContext) {
        if !cx.is_holdfast() {
            return;
        }
        let Some(suffix) = topic
            .strip_prefix("devices/")
            .and_then(|rest| rest.strip_prefix(&*self.plan.id))
        else {
            return;
        };
        if let Some(rid) = suffix.strip_prefix("/twin/res/") {
            return self.on_twin_response(rid, payload, cx);
        }
        if suffix == "/twin/desired" {
            return self.on_desired_patch(payload, cx);
        }
        if let Some((_, rid)) = methods::parse_call(&self.plan.id, topic) {
            return self.on_method_call(rid, payload, cx);
        }
        if let Some(id) = suffix.strip_prefix("/messages/") {
            cx.tally.counts.messages += 1;
            let mut op = HistoryOp::new(self.plan.subject, SimOpKind::Message, cx.tally.counts.messages);
            (op.intended_us, op.sent_us, op.done_us) = (cx.now_us, cx.now_us, cx.now_us);
            op.digest = history::digest(payload);
            // The message ID distinguishes a redelivery from another message with the same payload.
            op.version = u64::from(history::digest(id.as_bytes()));
            cx.record(op);
        }
    }

    fn on_twin_response(&mut self, rid: &str, payload: &[u8], cx: &mut DriveContext) {
        let Ok(response) = serde_json::from_slice::<Map<String, Value>>(payload) else {
            cx.tally.error("twin response is not valid JSON".into());
            return;
        };
        let status = response.get("status").and_then(Value::as_u64).unwrap_or(0);
        if rid.starts_with('g') {
            if status != 200 {
                return self.fail_twin_read(SimOpOutcome::Refused(status as u16), cx);
            }
            let sent_us = self.twin.read_sent_us.take().unwrap_or(cx.now_us);
            return self.on_twin_read(sent_us, &response, cx);
        }
        let expected = self
            .twin
            .flight
            .as_ref()
            .map(|report| format!("{}-{}", cx.run, report.k));
        if expected.as_deref() != Some(rid) {
            return; // response to a report that was already recorded
        }
        let version = response.get("version").and_then(Value::as_u64).unwrap_or(0);
        match status {
            200..=299 => self.complete_report(SimOpOutcome::Ok, version, cx),
            status => self.complete_report(SimOpOutcome::Refused(status as u16), 0, cx),
        }
    }

    fn on_twin_read(&mut self, sent_us: u64, response: &Map<String, Value>, cx: &mut DriveContext) {
        let version = |section: &str| {
            let versions = response.get("versions").and_then(Value::as_object);
            versions
                .and_then(|versions| versions.get(section))
                .and_then(Value::as_u64)
                .unwrap_or(0)
        };
        cx.tally.counts.twin_reads += 1;
        let mut op = HistoryOp::new(self.plan.subject, SimOpKind::DeviceRead, self.twin.gets);
        (op.intended_us, op.sent_us, op.done_us) = (sent_us, sent_us, cx.now_us);
        (op.version, op.other) = (version("desired"), version("reported"));
        cx.record_request(op);
        if let Some(desired) = response.get("desired").and_then(Value::as_object) {
            self.apply_desired(desired, version("desired"), cx);
        }
    }

    fn on_desired_patch(&mut self, payload: &[u8], cx: &mut DriveContext) {
        let Ok(patch) = serde_json::from_slice::<Map<String, Value>>(payload) else {
            cx.tally.error("desired patch is not valid JSON".into());
            return;
        };
        let version = patch.get("$version").and_then(Value::as_u64).unwrap_or(0);
        self.apply_desired(&patch, version, cx);
    }

    /// Handles desired properties received in a patch or a twin read.
    fn apply_desired(&mut self, desired: &Map<String, Value>, version: u64, cx: &mut DriveContext) {
        let Some(twin) = &self.fleet.profile.twin else { return };
        let update = self.twin.obeyed.apply(twin, desired, version, cx.run);
        cx.tally.counts.desired_seen += 1;
        let mut op = HistoryOp::new(self.plan.subject, SimOpKind::DesiredSeen, update.mark.unwrap_or(0));
        (op.intended_us, op.sent_us, op.done_us, op.version) = (cx.now_us, cx.now_us, cx.now_us, version);
        cx.record(op);
        if let Some(secs) = self.twin.obeyed.number("interval_secs") {
            if (0.001..=31_536_000.0).contains(&secs) {
                let cursors = self.subjects.iter_mut().flat_map(|subject| &mut subject.cursors);
                cursors.for_each(|cursor| cursor.set_interval(secs * 1e6));
            }
        }
        if let Some(order) = update.firmware {
            self.on_firmware_request(order, cx);
        }
    }

    fn on_method_call(&mut self, rid: &str, payload: &[u8], cx: &mut DriveContext) {
        let Some(methods) = &self.fleet.profile.methods else {
            return;
        };
        cx.tally.counts.method_calls += 1;
        if let Ok(call) = serde_json::from_slice::<SimMethodPayload>(payload) {
            let mut op = HistoryOp::new(self.plan.subject, SimOpKind::Called, call.k);
            (op.intended_us, op.sent_us, op.done_us) = (cx.now_us, cx.now_us, cx.now_us);
            cx.record(op);
        }
        let response = methods::respond(methods, rid, payload, cx.scenario_now_us(), &mut self.rng);
        // The server limits pending calls; this limit guards against a server that fails to enforce its own.
        if self.behaviors.pending_responses.len() < 64 {
            self.behaviors.pending_responses.extend(response);
        }
    }
}

/// The payload of a method call from the simulator's operator.
#[derive(serde::Deserialize)]
struct SimMethodPayload {
    k: u64,
}

fn unexpected(what: &str) -> SimConnectionError {
    SimConnectionError::Protocol(crate::protocol::SimProtocolError::Decode(format!("unexpected {what}")))
}
