//! Connection lifecycle of a simulated device: connect, handle rejection or loss, disconnect, and retry with full
//! jitter.

use super::context::{DriveContext, DriveMode};
use super::device::{InFlightReport, SimDevice, SimDeviceState};
use super::endpoints::Endpoint;
use super::errors::{SimConnectionError, NO_CERTIFICATE, TAKEN_OVER, TAKEN_OVER_TEXT, TLS_FAILED, UNTRUSTED};
use super::framing::MqttFraming;
use super::sending::record_unknown;
use super::socket::DeviceSocket;
use super::tls_session::{TlsHandshakeKind, TlsSession};
use crate::history::{ConnectionEventKind, SimOpOutcome, HANDSHAKE_FULL, HANDSHAKE_RESUMED};
use crate::payloads::SeededRng;
use crate::protocol::{SimMqttCodec, SimMqttVersion, SimServerLimits};
use crate::scenario::DeviceProtocol;

/// How long the server may take to process an abandoned CONNECT, in µs.
const ABANDONED_CONNECT_WINDOW_US: u64 = 120_000_000;
/// A request that is younger than this when its device finishes was cut short by the end of the run, in µs.
const OVERDUE_US: u64 = 2_000_000;

impl SimDevice {
    pub fn connect(&mut self, cx: &mut DriveContext) {
        let is_idle = self.in_flight.is_empty() && (cx.mode == DriveMode::Stop || self.due.is_empty());
        if cx.mode != DriveMode::Run && is_idle && !self.session.is_ending {
            return self.finish(cx);
        }
        let Some((endpoint, turn)) = self.endpoint(cx).map(|(endpoint, turn)| (endpoint.clone(), turn)) else {
            return self.finish(cx);
        };
        if !self.session.is_ending {
            self.connect_started_us.get_or_insert(cx.now_us);
        }
        let tls_session = match self.tls_session(&endpoint, cx) {
            Ok(tls_session) => tls_session,
            Err(error) => return self.on_connection_lost(error, cx),
        };
        let source = cx.sources.of(self.plan.device);
        let framing = if self.plan.protocol.is_ws() {
            MqttFraming::ws(SeededRng::fork(
                u64::from(cx.run),
                &[u64::from(self.plan.device), cx.now_us],
            ))
        } else {
            MqttFraming::Plain
        };
        let version = if self.plan.protocol.is_v5() {
            SimMqttVersion::V5
        } else {
            SimMqttVersion::V311
        };
        self.codec = SimMqttCodec::new(version);
        let authority = cx.endpoints.authority(&endpoint);
        if self.plan.protocol == DeviceProtocol::Http {
            self.http_host = authority.as_str().into();
        }
        match DeviceSocket::connect(
            (cx.dns.current(endpoint.address, turn), &authority),
            source,
            (framing, tls_session),
            &cx.registry,
            self.token,
        ) {
            Ok(wire) => {
                self.socket = Some(wire);
                self.enter(SimDeviceState::Connecting { since_us: cx.now_us }, cx);
            }
            Err(error) => self.on_connection_lost(error, cx),
        }
    }

    /// Selects one of the fleet's endpoints, and returns it with the turn that selects one of its addresses. The device
    /// moves on after each failure.
    fn endpoint<'a>(&self, cx: &'a DriveContext) -> Option<(&'a Endpoint, usize)> {
        let all = cx.endpoints.of(self.plan.protocol);
        let chosen = &self.fleet.spec.endpoints;
        let (at, choices) = match chosen.len() {
            0 => (self.endpoint, all.len().max(1)),
            len => (chosen[self.endpoint % len], len),
        };
        Some((all.get(at % all.len().max(1))?, self.endpoint / choices))
    }

    /// Creates the device's TLS session; `None` for a plaintext endpoint.
    fn tls_session(
        &mut self,
        endpoint: &Endpoint,
        cx: &DriveContext,
    ) -> Result<Option<TlsSession>, SimConnectionError> {
        let (Some(name), Some(trust)) = (&endpoint.tls, &cx.trust) else {
            return Ok(None);
        };
        let config = match &self.tls_config {
            Some((address, config)) if *address == endpoint.address => config.clone(),
            _ => {
                let credentials = self.fleet.credentials.as_ref();
                let identity = credentials.map(|with| with.certificate(&self.plan.id)).transpose();
                let identity = identity.map_err(|_| SimConnectionError::Identity(NO_CERTIFICATE))?;
                trust.device(identity.flatten())?
            }
        };
        self.tls_config = Some((endpoint.address, config.clone()));
        TlsSession::new(config, name).map(Some)
    }

    pub fn on_tcp_connected(&mut self, cx: &mut DriveContext) {
        let SimDeviceState::Connecting { since_us } = self.state else {
            return;
        };
        let Some(wire) = &mut self.socket else { return };
        match wire.finish_connect() {
            Ok(false) => {}
            Err(error) => self.on_connection_lost(error, cx),
            Ok(true) => {
                if self.plan.protocol == DeviceProtocol::Http {
                    self.enter(SimDeviceState::Opening { since_us }, cx);
                    self.write(cx);
                    self.open_if_http(cx);
                    return;
                }
                match self.send_connect(cx) {
                    Ok(()) => {
                        if self.is_rival && !self.session.is_ending {
                            cx.note(self.plan.subject, ConnectionEventKind::RivalAsked, 0);
                        }
                        self.enter(SimDeviceState::Opening { since_us }, cx);
                        self.write(cx);
                    }
                    Err(error) => self.on_connection_lost(error, cx),
                }
            }
        }
    }

    /// HTTP has no CONNECT packet, so an established connection is open immediately.
    pub fn open_if_http(&mut self, cx: &mut DriveContext) {
        let is_opening = matches!(self.state, SimDeviceState::Opening { .. });
        let is_open = self.socket.as_ref().is_some_and(DeviceSocket::is_open);
        if self.plan.protocol == DeviceProtocol::Http && is_opening && is_open {
            self.on_opened(false, SimServerLimits::default(), cx);
        }
    }

    /// Handles a successful CONNACK. The device may send from now on.
    pub fn on_opened(&mut self, session_present: bool, limits: SimServerLimits, cx: &mut DriveContext) {
        let SimDeviceState::Opening { since_us } = self.state else {
            return;
        };
        if self.session.is_ending {
            self.write_disconnect();
            return self.enter_done(cx);
        }
        let handshake_code = match self.socket.as_ref().and_then(DeviceSocket::handshake) {
            None => 0,
            Some(TlsHandshakeKind::Full) => HANDSHAKE_FULL,
            Some(TlsHandshakeKind::Resumed) => HANDSHAKE_RESUMED,
        };
        if !self.is_rival {
            let _ = cx.tally.connect_time.record((cx.now_us - since_us).max(1));
            let started_us = self.connect_started_us.take().unwrap_or(since_us);
            cx.tally.requests.record_connect(cx.now_us - started_us);
            cx.tally.counts.connects += 1;
            cx.tally.counts.tls_full += u64::from(handshake_code == HANDSHAKE_FULL);
            cx.tally.counts.tls_resumed += u64::from(handshake_code == HANDSHAKE_RESUMED);
        }
        let kind = if self.is_rival {
            ConnectionEventKind::RivalConnected
        } else {
            ConnectionEventKind::Connected
        };
        cx.note(self.plan.subject, kind, handshake_code);
        self.enter(SimDeviceState::Live { since_us: cx.now_us }, cx);
        let has_twin = self.fleet.profile.twin.is_some() && !self.is_rival;
        // Reserve slots for one twin report and one twin read beside a full telemetry window.
        let reserved = if has_twin { 2 } else { 0 };
        self.window = usize::from(
            self.fleet
                .spec
                .window
                .min(limits.receive_maximum.saturating_sub(reserved))
                .max(1),
        );
        if self.plan.protocol == DeviceProtocol::Http {
            self.window = 1;
        }
        (self.ready_us, self.written_us, self.ping_us) = (cx.now_us, cx.now_us, None);
        self.backlog = None;
        self.resume_session(session_present, limits, cx);
        self.waiting_us = self.is_awaiting().then_some(cx.now_us);
        self.was_connected = true;
        self.behaviors
            .on_connected(&self.plan.habits, cx.scenario_now_us(), &mut self.rng);
    }

    pub fn check_opening(&mut self, since_us: u64, cx: &mut DriveContext) {
        if cx.now_us >= since_us + cx.plan.loaded.scenario.run.connect_timeout.micros() {
            self.on_connection_lost(SimConnectionError::ConnectTimeout, cx);
        }
    }

    /// Handles a lost connection or a failed connection attempt, and schedules a retry.
    pub fn on_connection_lost(&mut self, error: SimConnectionError, cx: &mut DriveContext) {
        if self.session.is_ending {
            cx.tally.error(format!("failed to remove a session: {error}"));
            return self.enter_done(cx);
        }
        let was_live = self.is_live();
        let is_idle = self.plan.protocol == DeviceProtocol::Http && self.in_flight.is_empty();
        if was_live && is_idle && matches!(error, SimConnectionError::Closed | SimConnectionError::Reset) {
            return self.close_idle(cx);
        }
        self.close_socket(cx);
        let is_tls = !was_live && matches!(error.code(), UNTRUSTED | TLS_FAILED);
        if is_tls || error.is_final() {
            // The device's certificate may have been renewed in the meantime.
            self.tls_config = None;
        }
        // A rival (a client with a duplicate ID) is not counted as part of the fleet.
        if !self.is_rival {
            let (kind, count, stage) = if was_live {
                (ConnectionEventKind::Lost, &mut cx.tally.counts.lost, "lost")
            } else {
                (
                    ConnectionEventKind::ConnectFailed,
                    &mut cx.tally.counts.connects_failed,
                    "connect",
                )
            };
            *count += 1;
            cx.tally.counts.tls_failed += u64::from(is_tls);
            match error {
                SimConnectionError::Disconnected(TAKEN_OVER) if self.is_external_takeover(cx) => {
                    cx.tally.error(TAKEN_OVER_TEXT.to_owned());
                }
                _ => cx.tally.error(format!("{stage}: {error}")),
            }
            cx.note(self.plan.subject, kind, error.code());
        }
        if matches!(
            error,
            SimConnectionError::AckTimeout | SimConnectionError::ConnectTimeout
        ) {
            self.abandoned_us = Some(cx.now_us);
        }
        self.endpoint = self.endpoint.wrapping_add(1);
        let wait = self.backoff(&error, cx);
        self.enter(
            SimDeviceState::BackingOff {
                until_us: cx.now_us + wait,
            },
            cx,
        );
        self.start_backlog(cx);
    }

    /// Whether an external client took over the session, rather than a scenario rival or one of the device's own
    /// connections.
    fn is_external_takeover(&self, cx: &DriveContext) -> bool {
        let is_own = self
            .abandoned_us
            .is_some_and(|at| cx.now_us < at + ABANDONED_CONNECT_WINDOW_US);
        !self.plan.habits.has_rival && !is_own
    }

    /// Handles the server closing an idle HTTP connection. The next message opens a new one.
    fn close_idle(&mut self, cx: &mut DriveContext) {
        self.close_socket(cx);
        let next_us = self.due.peek().map_or(u64::MAX, |(at, ..)| cx.clock.real_us(at));
        self.enter(SimDeviceState::Idle { until_us: next_us }, cx);
    }

    /// Exponential backoff with full jitter, so that a fleet does not reconnect all at once. A rejection that real
    /// devices treat as permanent uses the maximum limit.
    fn backoff(&mut self, error: &SimConnectionError, cx: &DriveContext) -> u64 {
        let run = &cx.plan.loaded.scenario.run;
        let max_us = run.backoff_max.micros();
        self.failures = self.failures.saturating_add(1);
        let limit_us = if error.is_final() {
            max_us
        } else {
            run.backoff
                .micros()
                .saturating_mul(1 << (self.failures - 1).min(20))
                .min(max_us)
        };
        (limit_us as f64 * self.rng.unit()) as u64
    }

    /// Disconnects deliberately until scenario time `until_us`.
    pub fn go_offline(&mut self, until_us: u64, graceful: bool, cx: &mut DriveContext) {
        self.connect_started_us = None;
        if graceful {
            self.write_disconnect();
        } else {
            self.abandoned_us = Some(cx.now_us);
        }
        if self.socket.is_some() && !self.is_rival {
            cx.tally.counts.left += 1;
            cx.note(self.plan.subject, ConnectionEventKind::Left, 0);
        }
        self.close_socket(cx);
        if until_us != u64::MAX {
            let resume_us = cx.clock.real_us(until_us);
            self.offline_periods.start(cx.now_us, resume_us);
            // An offline device cannot receive acknowledgements, so shift the intended times of in-flight operations by
            // the outage.
            let offline_us = resume_us.saturating_sub(cx.now_us);
            self.shift_intended_times(|intended_us| intended_us + offline_us);
        }
        self.enter(SimDeviceState::Offline { until_us }, cx);
        self.start_backlog(cx);
    }

    /// Adjusts the intended send times of in-flight operations.
    fn shift_intended_times(&mut self, shift: impl Fn(u64) -> u64) {
        for flight in self.in_flight.iter_mut() {
            flight.intended_us = shift(flight.intended_us);
        }
        if let Some(report) = &mut self.twin.flight {
            report.intended_us = shift(report.intended_us);
        }
    }

    pub fn resume_from_offline(&mut self, cx: &mut DriveContext) {
        self.run_offline_behaviors(cx);
        if matches!(self.state, SimDeviceState::Offline { until_us } if cx.mode != DriveMode::Run || cx.scenario_now_us() >= until_us)
        {
            // The device reconnects early when the run ends.
            let remaining_us = self.offline_periods.end(cx.now_us);
            self.shift_intended_times(|intended_us| intended_us.saturating_sub(remaining_us));
            self.connect(cx);
        }
    }

    /// Sends DISCONNECT and finishes the device.
    pub fn disconnect_and_finish(&mut self, cx: &mut DriveContext) {
        // Otherwise the last calls of a run would time out through no fault of the server.
        self.respond_to_calls(u64::MAX, cx);
        self.write_disconnect();
        self.finish(cx);
    }

    fn write_disconnect(&mut self) {
        let Some(wire) = &mut self.socket else { return };
        if self.plan.protocol != DeviceProtocol::Http {
            let mut out = bytes::BytesMut::new();
            if self.codec.disconnect(&mut out).is_ok() {
                wire.out.extend_from_slice(&out);
            }
        }
        // Best effort: a failure to write DISCONNECT is ignored.
        let _ = wire.write();
    }

    /// Finishes the device. Unanswered operations are recorded as unknown, and due but unsent ones as dropped.
    pub fn finish(&mut self, cx: &mut DriveContext) {
        if self.state == SimDeviceState::Done {
            return;
        }
        if self.session.is_ending {
            if cx.mode == DriveMode::Abort {
                cx.tally.error("failed to remove a session: run.drain ended".into());
                self.enter_done(cx);
            }
            return;
        }
        // A device that was able to send when it was stopped was not waiting for the server.
        let could_send = match self.state {
            SimDeviceState::Live { .. } => self.has_capacity() && cx.now_us >= self.pause_until_us,
            SimDeviceState::Offline { .. } | SimDeviceState::Idle { .. } | SimDeviceState::Waiting => true,
            _ => false,
        };
        self.abandon_requests(could_send, cx);
        self.close_socket(cx);
        self.abandon_publishes(cx);
        self.drop_unsent(!could_send, cx);
        if !self.schedule_session_removal(cx) {
            self.enter_done(cx);
        }
    }

    fn enter_done(&mut self, cx: &mut DriveContext) {
        self.close_socket(cx);
        self.enter(SimDeviceState::Done, cx);
        self.wake_us = u64::MAX;
    }

    /// Records the in-flight publishes as unknown.
    pub fn abandon_publishes(&mut self, cx: &mut DriveContext) {
        for flight in self.in_flight.drain() {
            cx.states.outstanding = cx.states.outstanding.saturating_sub(1);
            record_unknown(&flight, &self.subjects, cx);
        }
    }

    /// Records the connect and the twin operations for which a finishing device is still waiting.
    fn abandon_requests(&mut self, could_send: bool, cx: &mut DriveContext) {
        let now_us = cx.now_us;
        let is_overdue = |since_us: &u64| now_us >= since_us + OVERDUE_US;
        let is_backing_off = matches!(self.state, SimDeviceState::BackingOff { .. });
        if !self.is_rival
            && self
                .connect_started_us
                .is_some_and(|at| is_backing_off || is_overdue(&at))
        {
            cx.tally.requests.record_abandoned_connect();
        }
        if self.twin.read_sent_us.filter(is_overdue).is_some() {
            self.fail_twin_read(SimOpOutcome::Unknown, cx);
        }
        self.finish_report(cx);
        if let Some(intended_us) = self.unsent_report_us(cx).filter(|at| !could_send && is_overdue(at)) {
            cx.tally.counts.reports += 1;
            self.twin.flight = Some(InFlightReport {
                k: self.twin.reports + 1,
                intended_us,
                sent_us: now_us,
                acked_us: None,
            });
            self.complete_report(SimOpOutcome::Dropped, 0, cx);
        }
    }

    fn close_socket(&mut self, cx: &mut DriveContext) {
        if let Some(wire) = self.socket.take() {
            wire.close(&cx.registry);
        }
        (self.waiting_us, self.ping_us, self.twin.read_sent_us) = (None, None, None);
        self.pending_subscriptions = 0;
    }
}
