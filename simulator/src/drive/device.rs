//! A simulated device: its state, timers and event dispatch.
//!
//! Connection handling is in `connecting` and `session`, outbound traffic in `sending`, inbound traffic in
//! `receiving`, and profile behavior in `behavior`. No method blocks.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use mio::Token;
use rustls::ClientConfig;

use super::context::{DriveContext, DriveMode, FleetContext};
use super::download::DownloadHandle;
use super::in_flight::InFlightWindow;
use super::offline_periods::OfflinePeriods;
use super::session::SimSession;
use super::socket::DeviceSocket;
use super::subject::{DueMessageQueue, OfflineBacklog, SimSubject};
use crate::payloads::seeded_rng::{salt, SeededRng};
use crate::plan::cursor::{StreamSender, SCENARIO_EPOCH_MS};
use crate::plan::names;
use crate::plan::roster::DevicePlan;
use crate::profiles::desired::AppliedDesiredState;
use crate::profiles::firmware::SimFirmwareUpdater;
use crate::profiles::methods::ScheduledMethodResponse;
use crate::profiles::outage::OutageSchedule;
use crate::protocol::{SimMqttCodec, SimMqttVersion};

/// Connection state of a device. Times are real µs since the start of the run, except in `Offline`, which uses scenario
/// µs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimDeviceState {
    /// The device's start time has not been reached.
    Waiting,
    Connecting {
        since_us: u64,
    },
    /// TCP is established; waiting for the TLS handshake and CONNACK.
    Opening {
        since_us: u64,
    },
    Live {
        since_us: u64,
    },
    BackingOff {
        until_us: u64,
    },
    /// An HTTP device without an open connection and with nothing to send. It counts as connected.
    Idle {
        until_us: u64,
    },
    Offline {
        until_us: u64,
    },
    Done,
}

/// The reported-properties update in flight. A device has at most one.
#[derive(Debug)]
pub struct InFlightReport {
    pub k: u64,
    pub intended_us: u64,
    pub sent_us: u64,
    pub acked_us: Option<u64>,
}

/// A device's twin state. Times are scenario µs unless noted.
#[derive(Default)]
pub struct SimTwinState {
    pub obeyed: AppliedDesiredState,
    pub report_due_us: u64,
    pub reports: u64,
    pub flight: Option<InFlightReport>,
    /// Properties to report in addition to the simulator's marker.
    pub to_report: serde_json::Map<String, serde_json::Value>,
    /// Time of the last twin read request, in real µs.
    pub read_sent_us: Option<u64>,
    pub gets: u64,
}

/// Schedules of a profile's behaviors. Times are scenario µs; `u64::MAX` means never.
pub struct BehaviorSchedules {
    pub outages: Option<OutageSchedule>,
    pub storms: VecDeque<u64>,
    pub updater: Option<SimFirmwareUpdater>,
    /// The firmware download in progress.
    pub fetch: Option<DownloadHandle>,
    pub pending_responses: VecDeque<ScheduledMethodResponse>,
    pub flap_us: u64,
    pub malformed_us: u64,
    pub slow_us: u64,
    /// Time at which the device disconnects permanently.
    pub gone_us: u64,
}

pub struct SimDevice {
    pub token: Token,
    pub plan: DevicePlan,
    pub fleet: Rc<FleetContext>,
    /// Time of the first connection in scenario µs: as planned, or later in a resumed run.
    pub from_us: u64,
    /// Time at which the device leaves with its fleet, in scenario µs.
    pub leaves_us: u64,
    /// A rival uses the ID of another device and sends no messages of its own.
    pub is_rival: bool,
    pub subjects: Vec<SimSubject>,
    pub due: DueMessageQueue,
    pub backlog: Option<Box<OfflineBacklog>>,
    pub state: SimDeviceState,
    pub socket: Option<DeviceSocket>,
    /// The TLS configuration and the server it was last used with. TLS sessions cannot be resumed on another server.
    pub tls_config: Option<(SocketAddr, Arc<ClientConfig>)>,
    /// The `Host` header of the current connection; empty for MQTT.
    pub http_host: Box<str>,
    pub codec: SimMqttCodec,
    pub session: SimSession,
    pub in_flight: InFlightWindow,
    pub window: usize,
    /// Time since which the device has been able to send, in real µs. Send lag is measured from here.
    pub ready_us: u64,
    /// Deliberate offline periods, which postpone the intended send time of queued messages.
    pub offline_periods: OfflinePeriods,
    /// Number of unacknowledged subscriptions.
    pub pending_subscriptions: u8,
    /// Time since which the device has waited for an acknowledgement without progress.
    pub waiting_us: Option<u64>,
    pub written_us: u64,
    pub ping_us: Option<u64>,
    pub failures: u32,
    pub endpoint: usize,
    pub rng: SeededRng,
    pub twin: SimTwinState,
    pub behaviors: BehaviorSchedules,
    pub was_connected: bool,
    /// Time of the first attempt of the connect in progress, in real µs.
    pub connect_started_us: Option<u64>,
    /// Time at which the device last closed a connection without DISCONNECT. A stalled server may process that
    /// connection's CONNECT later and close the newer connection.
    pub abandoned_us: Option<u64>,
    pub pause_until_us: u64,
    /// Next wake-up time, in real µs.
    pub wake_us: u64,
    /// Time of the device's current entry in the event loop's timer heap.
    pub timer_us: u64,
}

impl SimDevice {
    /// `from_us` is the time of the first connection. `steps` limits the work spent skipping earlier messages; see
    /// [`LoadPlan::cursors_from`].
    ///
    /// [`LoadPlan::cursors_from`]: crate::plan::Plan::cursors_from
    pub fn new(
        mut plan: DevicePlan,
        fleet: Rc<FleetContext>,
        token: Token,
        is_rival: bool,
        (from_us, steps): (u64, &mut u64),
        cx: &DriveContext,
    ) -> Self {
        let seed = cx.plan.loaded.scenario.seed;
        let mut rng = SeededRng::fork(seed, &[salt("drive"), u64::from(plan.device), u64::from(is_rival)]);
        let version = if plan.protocol.is_v5() {
            SimMqttVersion::V5
        } else {
            SimMqttVersion::V311
        };
        if fleet.profile.real_time {
            plan.habits.clock_skew_ms += cx.clock.start_unix_ms() - SCENARIO_EPOCH_MS;
        }
        let behaviors = BehaviorSchedules::new(&plan, &fleet, is_rival, from_us, &mut rng, cx);
        let mut device = Self {
            endpoint: (plan.device as usize).wrapping_add(usize::from(is_rival)),
            token,
            leaves_us: fleet.spec.leaves.map_or(u64::MAX, |leaves| leaves.micros()),
            subjects: Vec::new(),
            due: DueMessageQueue::default(),
            backlog: None,
            state: SimDeviceState::Waiting,
            socket: None,
            tls_config: None,
            http_host: Box::default(),
            codec: SimMqttCodec::new(version),
            session: SimSession::new(&plan, &fleet),
            in_flight: InFlightWindow::default(),
            window: 1,
            ready_us: 0,
            offline_periods: OfflinePeriods::default(),
            pending_subscriptions: 0,
            waiting_us: None,
            written_us: 0,
            ping_us: None,
            failures: 0,
            twin: SimTwinState {
                report_due_us: u64::MAX,
                ..Default::default()
            },
            behaviors,
            was_connected: false,
            connect_started_us: None,
            abandoned_us: None,
            pause_until_us: 0,
            wake_us: u64::MAX,
            timer_us: u64::MAX,
            plan,
            fleet,
            from_us,
            is_rival,
            rng,
        };
        if !is_rival {
            device.init_subjects(steps, cx);
            // Other targets have no twins, and a report that stays due would wake the device continuously.
            if cx.is_holdfast() {
                device.init_reports();
            }
        }
        device
    }

    pub(super) fn init_subjects(&mut self, steps: &mut u64, cx: &DriveContext) {
        for child in 0..=self.plan.children {
            let id = match child {
                0 => self.plan.id.clone(),
                child => names::child(&self.plan.id, child),
            };
            let sender = StreamSender {
                device: &id,
                fleet: &self.fleet.spec.name,
                at: self.plan.at,
                clock_skew_ms: self.plan.habits.clock_skew_ms,
            };
            let cursors = if self.from_us > self.plan.connect_us {
                cx.plan.cursors_from(&self.plan, child, sender, self.from_us, steps)
            } else {
                cx.plan.cursors(&self.plan, child, sender)
            };
            for (at, cursor) in cursors.iter().enumerate() {
                self.due.push(cursor.at_us, child as u16, at as u8);
            }
            self.subjects.push(SimSubject {
                number: self.plan.subject + child,
                id: id.into(),
                n: 0,
                cursors,
            });
        }
    }

    fn init_reports(&mut self) {
        if let Some(twin) = &self.fleet.profile.twin {
            self.twin.to_report.extend(twin.reported.clone());
        }
        if let Some(updater) = &self.behaviors.updater {
            self.twin.to_report.extend(updater.initial_report());
        }
        let interval = self.fleet.profile.twin.as_ref().and_then(|twin| twin.report_interval);
        if let Some(interval) = interval {
            let phase = self.rng.unit();
            self.twin.report_due_us = self.from_us + (interval.micros() as f64 * phase) as u64;
        }
    }

    /// Whether the device is waiting for a response from the server.
    pub fn is_awaiting(&self) -> bool {
        !self.in_flight.is_empty() || self.pending_subscriptions > 0
    }

    pub fn is_live(&self) -> bool {
        matches!(self.state, SimDeviceState::Live { .. })
    }

    pub fn enter(&mut self, state: SimDeviceState, cx: &mut DriveContext) {
        // A rival is not counted as part of the fleet; only its completion is tracked.
        if !self.is_rival {
            update_state_gauge(&mut cx.states, self.state, false);
        }
        if !self.is_rival || state == SimDeviceState::Done {
            update_state_gauge(&mut cx.states, state, true);
        }
        self.state = state;
    }

    /// Handles a timer expiry or a change of the run's mode.
    pub fn on_timer(&mut self, cx: &mut DriveContext) {
        self.with_fleet_mode(cx, Self::handle_timer);
    }

    /// Runs `turn`, in stop mode if the device's fleet has reached its leave time.
    fn with_fleet_mode(&mut self, cx: &mut DriveContext, turn: impl FnOnce(&mut Self, &mut DriveContext)) {
        let mode = cx.mode;
        if mode == DriveMode::Run && cx.scenario_now_us() >= self.leaves_us {
            cx.mode = DriveMode::Stop;
        }
        turn(self, cx);
        cx.mode = mode;
    }

    fn handle_timer(&mut self, cx: &mut DriveContext) {
        match self.state {
            SimDeviceState::Done => return,
            _ if cx.mode == DriveMode::Abort => return self.finish(cx),
            SimDeviceState::Waiting if cx.mode != DriveMode::Run => return self.finish(cx),
            SimDeviceState::Waiting if cx.now_us >= cx.clock.real_us(self.from_us) => self.connect(cx),
            SimDeviceState::Connecting { since_us } | SimDeviceState::Opening { since_us } => {
                self.check_opening(since_us, cx)
            }
            SimDeviceState::BackingOff { until_us } | SimDeviceState::Idle { until_us } if cx.now_us >= until_us => {
                self.connect(cx)
            }
            // An offline device sends its queue before the run ends. A permanently offline device has nothing to send.
            SimDeviceState::Offline { until_us: u64::MAX } if cx.mode != DriveMode::Run => return self.finish(cx),
            SimDeviceState::Offline { until_us } if cx.mode != DriveMode::Run || cx.scenario_now_us() >= until_us => {
                self.resume_from_offline(cx);
            }
            SimDeviceState::Live { .. } => self.poll_connected(cx),
            _ => {}
        }
        self.finish_iteration(cx);
    }

    /// Handles a socket readiness event.
    pub fn on_io(&mut self, readable: bool, writable: bool, cx: &mut DriveContext) {
        self.with_fleet_mode(cx, |device, cx| device.handle_io(readable, writable, cx));
    }

    fn handle_io(&mut self, readable: bool, writable: bool, cx: &mut DriveContext) {
        if self.socket.is_none() {
            return;
        }
        if writable {
            if let SimDeviceState::Connecting { .. } = self.state {
                self.on_tcp_connected(cx);
            } else if let Some(socket) = &mut self.socket {
                socket.unblock();
            }
        }
        if readable {
            self.read(cx);
        }
        match self.state {
            SimDeviceState::Live { .. } => self.poll_connected(cx),
            SimDeviceState::Opening { .. } => self.write(cx),
            _ => {}
        }
        self.finish_iteration(cx);
    }

    /// Runs one iteration for a connected device.
    fn poll_connected(&mut self, cx: &mut DriveContext) {
        if self.run_behaviors(cx) {
            self.check_liveness(cx);
        }
        if self.is_live() && cx.mode != DriveMode::Stop {
            self.send_due(cx);
            self.send_report(cx);
        }
        if self.is_live() && self.is_finished(cx) {
            return self.disconnect_and_finish(cx);
        }
        self.write(cx);
    }

    /// Advances the offline queue of a disconnected device, then sets the next wake-up time.
    fn finish_iteration(&mut self, cx: &mut DriveContext) {
        if !self.is_live() && self.state != SimDeviceState::Done && self.state != SimDeviceState::Waiting {
            self.advance_backlog(cx);
            if cx.mode != DriveMode::Run && self.is_finished(cx) {
                self.finish(cx);
            }
        }
        self.set_wake(cx);
    }

    /// Whether the device has nothing left to send or wait for.
    fn is_finished(&self, cx: &DriveContext) -> bool {
        let idle = self.in_flight.is_empty() && self.twin.flight.is_none();
        match cx.mode {
            DriveMode::Run => false,
            DriveMode::Drain => {
                idle && (self.due.is_empty() || cx.is_closed_loop()) && self.listens_until_us(cx).is_none()
            }
            DriveMode::Stop | DriveMode::Abort => idle,
        }
    }

    /// Computes the device's next wake-up time.
    fn set_wake(&mut self, cx: &DriveContext) {
        let real = |scenario_us: u64| cx.clock.real_us(scenario_us);
        let next_due = self.due.peek().map_or(u64::MAX, |(at, ..)| real(at));
        let run = &cx.plan.loaded.scenario.run;
        self.wake_us = match self.state {
            SimDeviceState::Done => u64::MAX,
            SimDeviceState::Waiting => real(self.from_us),
            SimDeviceState::Connecting { since_us } | SimDeviceState::Opening { since_us } => {
                (since_us + run.connect_timeout.micros()).min(self.backlog_wake(cx))
            }
            SimDeviceState::BackingOff { until_us } | SimDeviceState::Idle { until_us } => {
                until_us.min(self.backlog_wake(cx))
            }
            SimDeviceState::Offline { until_us } => real(until_us).min(self.backlog_wake(cx)),
            SimDeviceState::Live { .. } => {
                let mut wake = self.written_us + self.ping_interval_us();
                let mut earliest = |at: u64| wake = wake.min(at);
                if let Some(since) = self.waiting_us {
                    earliest(since + run.ack_timeout.micros());
                }
                if let Some(since) = self.ping_us {
                    earliest(since + run.ack_timeout.micros());
                }
                if self.has_capacity() && matches!(cx.mode, DriveMode::Run | DriveMode::Drain) {
                    // In a closed loop, responses wake the device. Poll only to notice that the load curve rises again.
                    let next = if cx.is_closed_loop() {
                        cx.now_us + 50_000
                    } else {
                        next_due
                    };
                    // A full socket or a pause triggers its own wake-up.
                    earliest(next.max(self.pause_until_us));
                }
                if let Some(acked) = self.twin.flight.as_ref().and_then(|flight| flight.acked_us) {
                    earliest(acked + TWIN_RESPONSE_TIMEOUT_US);
                } else if self.twin.flight.is_none() && cx.mode == DriveMode::Run {
                    earliest(real(self.twin.report_due_us));
                }
                if cx.mode == DriveMode::Run {
                    earliest(real(self.behaviors.next_us()));
                } else if let Some(until_us) = self.listens_until_us(cx) {
                    earliest(until_us);
                }
                wake
            }
        };
        if self.state != SimDeviceState::Done && cx.mode == DriveMode::Run {
            self.wake_us = self.wake_us.min(real(self.leaves_us));
        }
        self.wake_us = self.wake_us.max(cx.now_us + 1);
    }

    fn backlog_wake(&self, cx: &DriveContext) -> u64 {
        let backlog = self.backlog.as_ref().and_then(|backlog| backlog.due.peek());
        backlog.map_or(u64::MAX, |(at, ..)| cx.clock.real_us(at))
    }

    pub fn ping_interval_us(&self) -> u64 {
        // An interval of 0 from the server disables its check, but pings still detect a dead connection.
        let of_server = self.session.limits.keep_alive_secs.filter(|secs| *secs > 0);
        of_server.map_or_else(
            || self.fleet.spec.keep_alive.micros(),
            |secs| u64::from(secs) * 1_000_000,
        ) / 2
    }
}

/// How long an acknowledged report waits for its response before it is recorded without a version.
pub const TWIN_RESPONSE_TIMEOUT_US: u64 = 2_000_000;

fn update_state_gauge(states: &mut super::stats::DeviceStateCounts, state: SimDeviceState, enters: bool) {
    let count = match state {
        SimDeviceState::Waiting => &mut states.waiting,
        SimDeviceState::Connecting { .. } | SimDeviceState::Opening { .. } => &mut states.connecting,
        SimDeviceState::Live { .. } | SimDeviceState::Idle { .. } => &mut states.connected,
        SimDeviceState::BackingOff { .. } => &mut states.backing_off,
        SimDeviceState::Offline { .. } => &mut states.offline,
        SimDeviceState::Done => &mut states.done,
    };
    *count = if enters { *count + 1 } else { count.saturating_sub(1) };
}
