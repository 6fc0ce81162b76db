//! Outbound traffic of a simulated device: due telemetry, twin reports and pings.

use super::context::{DriveContext, DriveMode};
use super::device::{InFlightReport, SimDevice, SimDeviceState, TWIN_RESPONSE_TIMEOUT_US};
use super::errors::SimConnectionError;
use super::in_flight::{InFlightPublish, SimPublishKind, SimPublishStage};
use super::packet::{self, SimPublishHeader};
use super::subject::{with_setting, OfflineBacklog, SimSubject};
use crate::history::{self, HistoryOp, SimOpKind, SimOpOutcome};
use crate::plan::cursor::StreamSender;
use crate::scenario::{DeviceProtocol, WindowOverflow};

/// The device stops publishing while this many bytes are buffered for its socket.
const PENDING_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of dropped messages recorded at once for one device; more would add no information.
const UNSENT_MAX: u32 = 100_000;

/// Records a publish that was never acknowledged.
pub fn record_unknown(flight: &InFlightPublish, subjects: &[SimSubject], cx: &mut DriveContext) {
    let kind = match flight.kind {
        SimPublishKind::Telemetry => SimOpKind::Telemetry,
        SimPublishKind::Repeat => SimOpKind::Repeat,
        SimPublishKind::Report | SimPublishKind::Get => return, // reports are recorded separately
    };
    if kind == SimOpKind::Telemetry {
        cx.tally.counts.unknown += 1;
    }
    let mut op = op_of(flight, kind, subjects, cx.now_us);
    op.outcome = SimOpOutcome::Unknown;
    cx.record_abandoned(op);
}

pub fn op_of(flight: &InFlightPublish, kind: SimOpKind, subjects: &[SimSubject], now_us: u64) -> HistoryOp {
    let mut op = HistoryOp::new(subjects[usize::from(flight.subject)].number, kind, flight.n);
    op.intended_us = flight.intended_us;
    op.sent_us = flight.sent_us;
    op.done_us = now_us;
    op.sends = flight.sends;
    op.digest = flight.digest;
    op.has_id = flight.has_id;
    op
}

impl SimDevice {
    pub fn has_capacity(&self) -> bool {
        let pending = self.socket.as_ref().map_or(0, |wire| wire.pending());
        self.in_flight.len() < self.window && pending < PENDING_BYTES_MAX
    }

    /// Sends the due messages for which the window has capacity.
    pub fn send_due(&mut self, cx: &mut DriveContext) {
        if cx.now_us < self.pause_until_us {
            return;
        }
        if cx.is_closed_loop() {
            return self.fill_window(cx);
        }
        self.send_until_full(cx);
        if self.drops_on_overflow() && !self.has_capacity() {
            self.drop_stale(cx);
        }
    }

    /// Whether the device drops messages, immediately or after a delay, when its window is full.
    pub fn drops_on_overflow(&self) -> bool {
        self.fleet.spec.overflow == WindowOverflow::Drop
    }

    fn send_until_full(&mut self, cx: &mut DriveContext) {
        while self.has_capacity() {
            let Some((at_us, subject, cursor)) = self.due.peek() else {
                break;
            };
            let due_us = cx.clock.real_us(at_us);
            if due_us > cx.now_us {
                break;
            }
            self.due.pop();
            // Messages that became due during an outage are intended to be sent as soon as it ends.
            let intended_us = self.offline_periods.intended_us(due_us).min(cx.now_us);
            let lag = cx.now_us - intended_us.max(self.ready_us).min(cx.now_us);
            let _ = cx.tally.lag.record(lag.max(1));
            self.send_one(subject, cursor, intended_us, cx);
            self.advance_stream(subject, cursor, true, cx);
        }
    }

    /// Closed-loop mode: keeps the window full while the load curve is above 0. Every output labels this mode, because
    /// it hides the effect of a stalled server on devices that send on a schedule.
    fn fill_window(&mut self, cx: &mut DriveContext) {
        if cx.mode != DriveMode::Run || cx.plan.curve.factor(cx.scenario_now_us()) <= 0.0 {
            return;
        }
        let subject = u16::from(self.plan.children > 0);
        while self.has_capacity()
            && self
                .subjects
                .get(usize::from(subject))
                .is_some_and(|s| !s.cursors.is_empty())
        {
            self.send_one(subject, 0, cx.now_us, cx);
            self.advance_stream(subject, 0, false, cx);
        }
    }

    /// Advances a stream to its next message.
    fn advance_stream(&mut self, subject: u16, cursor: u8, timed: bool, cx: &DriveContext) {
        let SimSubject { id, cursors, .. } = &mut self.subjects[usize::from(subject)];
        let sender = sender(&self.fleet.spec.name, id, self.plan.at, self.plan.habits.clock_skew_ms);
        let stepped = &mut cursors[usize::from(cursor)];
        let stream = stepped.stream;
        with_setting(
            &self.fleet,
            &cx.plan.curve,
            sender,
            &self.twin.obeyed,
            stream,
            |setting| {
                if timed {
                    stepped.advance(setting)
                } else {
                    stepped.advance_untimed(setting)
                }
            },
        );
        if timed {
            self.due.push(stepped.at_us, subject, cursor);
        }
    }

    fn send_one(&mut self, subject: u16, cursor: u8, intended_us: u64, cx: &mut DriveContext) {
        let SimSubject { number, id, n, cursors } = &mut self.subjects[usize::from(subject)];
        *n += 1;
        let sender = sender(&self.fleet.spec.name, id, self.plan.at, self.plan.habits.clock_skew_ms);
        let pending = &cursors[usize::from(cursor)];
        let mut payload = std::mem::take(&mut cx.payload);
        payload.clear();
        let rendered = with_setting(
            &self.fleet,
            &cx.plan.curve,
            sender,
            &self.twin.obeyed,
            pending.stream,
            |setting| {
                let written = pending.try_write(setting, &mut payload);
                written.map(|()| pending.is_duplicated(setting.plan))
            },
        );
        let is_duplicated = match rendered {
            Ok(is_duplicated) => is_duplicated,
            Err(reason) => return self.fail_run(&format!("failed to encode a payload: {reason}"), cx),
        };
        let (number, n, stream) = (*number, *n, pending.stream);
        let digest = history::digest(&payload);
        let expects_ack = self.fleet.qos > 0 || self.plan.protocol == DeviceProtocol::Http;
        let copies = if is_duplicated && expects_ack { 2 } else { 1 };
        for copy in 0..copies {
            let packet_id = if expects_ack { self.in_flight.packet_id() } else { 0 };
            let bytes = self.encode_message(subject, stream, n, packet_id, &payload, cx);
            if !self.check_packet_size(bytes.len(), cx) {
                return;
            }
            let has_id = self.carries_id(stream);
            let wire = self.socket.as_mut().expect("only connected devices send");
            cx.tally.counts.payload_bytes += payload.len() as u64;
            let flight = InFlightPublish {
                packet_id,
                kind: if copy == 0 {
                    SimPublishKind::Telemetry
                } else {
                    SimPublishKind::Repeat
                },
                stage: SimPublishStage::Sent,
                subject,
                n,
                intended_us,
                sent_us: cx.now_us,
                sends: 1,
                digest,
                has_id,
                bytes,
            };
            match copy {
                0 => cx.tally.counts.sent += 1,
                _ => cx.tally.counts.repeats += 1,
            }
            if expects_ack {
                self.in_flight
                    .send(flight, self.session.limits.receive_maximum, &mut wire.out);
                cx.states.outstanding += 1;
            } else {
                wire.out.extend_from_slice(&flight.bytes);
                cx.tally.counts.unconfirmed += 1;
                let mut op = HistoryOp::new(number, SimOpKind::Telemetry, n);
                (op.intended_us, op.sent_us, op.done_us) = (intended_us, cx.now_us, cx.now_us);
                (op.outcome, op.unconfirmed, op.digest, op.has_id) =
                    (SimOpOutcome::Unknown, true, digest, flight.has_id);
                cx.record(op);
            }
        }
        cx.payload = payload;
        self.written_us = cx.now_us;
        if expects_ack {
            self.waiting_us.get_or_insert(cx.now_us);
        }
    }

    /// Sends the next report if it is due and no report is in flight.
    pub fn send_report(&mut self, cx: &mut DriveContext) {
        let due = cx.clock.real_us(self.twin.report_due_us);
        let urgent = self.twin.obeyed.has_reports() || !self.twin.to_report.is_empty();
        let is_free = self.twin.flight.is_none() && !self.in_flight.has(SimPublishKind::Report);
        if !is_free || cx.mode != DriveMode::Run || !(urgent || cx.now_us >= due) || !cx.is_holdfast() {
            return;
        }
        self.twin.reports += 1;
        let k = self.twin.reports;
        let mut patch = self.twin.obeyed.reports();
        if self.fleet.profile.twin.as_ref().is_some_and(|twin| twin.full_state) {
            patch.extend(self.twin.obeyed.full_state());
        }
        // An applied desired property takes precedence over its initial value.
        for (name, value) in std::mem::take(&mut self.twin.to_report) {
            patch.entry(name).or_insert(value);
        }
        patch.insert("sim".into(), serde_json::json!({ "run": cx.run, "k": k }));
        let payload = serde_json::to_vec(&patch).expect("a map of strings and numbers serializes to JSON");
        let topic = format!("devices/{}/twin/reported/{}-{k}", self.plan.id, cx.run);
        self.publish(SimPublishKind::Report, k, topic.as_bytes(), &payload, cx);
        self.twin.flight = Some(InFlightReport {
            k,
            // As with telemetry, a report that became due during an outage is intended to be sent when it ends.
            intended_us: if urgent {
                cx.now_us
            } else {
                self.offline_periods.intended_us(due).min(cx.now_us)
            },
            sent_us: cx.now_us,
            acked_us: None,
        });
        cx.tally.counts.reports += 1;
        if cx.now_us >= due {
            let interval = self.fleet.profile.twin.as_ref().and_then(|twin| twin.report_interval);
            let step = interval.map_or(u64::MAX / 2, |interval| interval.micros());
            self.twin.report_due_us = self.twin.report_due_us.saturating_add(step).max(cx.scenario_now_us());
        }
    }

    /// Sends a twin read request.
    pub fn request_twin(&mut self, cx: &mut DriveContext) {
        self.twin.gets += 1;
        let topic = format!("devices/{}/twin/get/g{}-{}", self.plan.id, cx.run, self.twin.gets);
        self.publish(SimPublishKind::Get, self.twin.gets, topic.as_bytes(), b"", cx);
        self.twin.read_sent_us = Some(cx.now_us);
    }

    /// Sends a QoS 1 publish other than telemetry.
    fn publish(&mut self, kind: SimPublishKind, n: u64, topic: &[u8], payload: &[u8], cx: &mut DriveContext) {
        let packet_id = self.in_flight.packet_id();
        let head = SimPublishHeader {
            v5: self.plan.protocol.is_v5(),
            packet_id: Some(packet_id),
            topic,
            properties: &[],
        };
        let mut bytes = Vec::new();
        packet::publish(&head, payload, &mut bytes);
        let fits = self.check_packet_size(bytes.len(), cx);
        let (true, Some(wire)) = (fits, &mut self.socket) else {
            return;
        };
        let flight = InFlightPublish {
            packet_id,
            kind,
            stage: SimPublishStage::Sent,
            subject: 0,
            n,
            intended_us: cx.now_us,
            sent_us: cx.now_us,
            sends: 1,
            digest: 0,
            has_id: false,
            bytes,
        };
        self.in_flight
            .send(flight, self.session.limits.receive_maximum, &mut wire.out);
        cx.states.outstanding += 1;
        self.written_us = cx.now_us;
        self.waiting_us.get_or_insert(cx.now_us);
    }

    /// Writes buffered output to the socket.
    pub fn write(&mut self, cx: &mut DriveContext) {
        if let Some(wire) = &mut self.socket {
            if let Err(error) = wire.write() {
                self.on_connection_lost(error, cx);
            }
        }
    }

    /// Checks the timeouts of an open connection and sends keep-alive pings.
    pub fn check_liveness(&mut self, cx: &mut DriveContext) {
        let timeout_us = cx.plan.loaded.scenario.run.ack_timeout.micros();
        let late = |since: Option<u64>| since.is_some_and(|since| cx.now_us >= since + timeout_us);
        if late(self.waiting_us) || late(self.ping_us) {
            return self.on_connection_lost(SimConnectionError::AckTimeout, cx);
        }
        if self.plan.protocol != DeviceProtocol::Http && cx.now_us >= self.written_us + self.ping_interval_us() {
            if self.ping_us.is_none() {
                if let Some(wire) = &mut self.socket {
                    wire.out.extend_from_slice(&[0xc0, 0x00]);
                }
                self.ping_us = Some(cx.now_us);
            }
            self.written_us = cx.now_us;
        } else if self.plan.protocol == DeviceProtocol::Http {
            self.written_us = cx.now_us;
        }
        let acked = self.twin.flight.as_ref().and_then(|flight| flight.acked_us);
        if acked.is_some_and(|acked| cx.now_us >= acked + TWIN_RESPONSE_TIMEOUT_US) {
            self.complete_report(SimOpOutcome::Ok, 0, cx);
        }
    }

    /// Starts counting due messages against the device's offline queue.
    pub fn start_backlog(&mut self, cx: &DriveContext) {
        if self.backlog.is_none() && !self.due.is_empty() && !cx.is_closed_loop() {
            self.backlog = Some(Box::new(OfflineBacklog {
                ahead: self.subjects.iter().map(|subject| subject.cursors.clone()).collect(),
                due: self.due.clone(),
                pending: 0,
            }));
        }
    }

    /// Counts the messages that became due while disconnected, and drops the oldest when the offline queue overflows.
    pub fn advance_backlog(&mut self, cx: &mut DriveContext) {
        let now = cx.scenario_now_us();
        let Some(mut backlog) = self.backlog.take() else { return };
        while let Some((at_us, subject, cursor)) = backlog.due.peek() {
            if at_us > now {
                break;
            }
            backlog.due.pop();
            backlog.pending += 1;
            let ahead = &mut backlog.ahead[usize::from(subject)][usize::from(cursor)];
            let id = &self.subjects[usize::from(subject)].id;
            let sender = sender(&self.fleet.spec.name, id, self.plan.at, self.plan.habits.clock_skew_ms);
            let stream = ahead.stream;
            with_setting(
                &self.fleet,
                &cx.plan.curve,
                sender,
                &self.twin.obeyed,
                stream,
                |setting| ahead.advance(setting),
            );
            backlog.due.push(ahead.at_us, subject, cursor);
            if backlog.pending > self.fleet.offline_queue {
                backlog.pending -= 1;
                // During a deliberate outage the device is not waiting for the server.
                self.drop_oldest(!matches!(self.state, SimDeviceState::Offline { .. }), cx);
            }
        }
        self.backlog = Some(backlog);
    }

    /// Drops the oldest due message. If `is_awaited`, it was waiting for the server, and the wait is recorded as a
    /// lower bound of its latency; otherwise it is only counted.
    fn drop_oldest(&mut self, is_awaited: bool, cx: &mut DriveContext) {
        let Some((at_us, subject, cursor)) = self.due.peek() else {
            return;
        };
        self.due.pop();
        let intended_us = if is_awaited {
            self.offline_periods
                .intended_us(cx.clock.real_us(at_us))
                .min(cx.now_us.saturating_sub(1))
        } else {
            cx.now_us
        };
        let dropped = &mut self.subjects[usize::from(subject)];
        dropped.n += 1;
        let mut op = HistoryOp::new(dropped.number, SimOpKind::Telemetry, dropped.n);
        (op.intended_us, op.sent_us, op.done_us) = (intended_us, intended_us, cx.now_us);
        (op.outcome, op.sends, op.has_id) = (SimOpOutcome::Dropped, 0, self.fleet.message_ids);
        cx.tally.counts.dropped += 1;
        cx.record_abandoned(op);
        self.advance_stream(subject, cursor, true, cx);
    }

    /// Drops the messages that are due but unsent at the end of the run.
    pub fn drop_unsent(&mut self, is_awaited: bool, cx: &mut DriveContext) {
        if cx.is_closed_loop() {
            return;
        }
        self.drop_due_by(cx.scenario_now_us(), is_awaited, cx);
    }

    /// Drops the messages that have waited for window capacity longer than `stale_after`.
    pub fn drop_stale(&mut self, cx: &mut DriveContext) {
        let stale_after_us = self.fleet.spec.stale_after.map_or(0, |stale| stale.micros());
        if let Some(by_us) = cx.now_us.checked_sub(stale_after_us) {
            self.drop_due_by(cx.clock.scenario_us(by_us), true, cx);
        }
    }

    fn drop_due_by(&mut self, by_us: u64, is_awaited: bool, cx: &mut DriveContext) {
        for _ in 0..UNSENT_MAX {
            match self.due.peek() {
                Some((at_us, ..)) if at_us <= by_us => self.drop_oldest(is_awaited, cx),
                _ => return,
            }
        }
    }
}

pub fn sender<'a>(fleet: &'a str, id: &'a str, at: u32, clock_skew_ms: i64) -> StreamSender<'a> {
    StreamSender {
        device: id,
        fleet,
        at,
        clock_skew_ms,
    }
}
