//! One simulator thread: an event loop over the sockets and timers of its devices.
//!
//! There is no task per device. A device is a struct that is polled when its socket is ready or its timer fires, and it
//! writes once per poll. This allows 60,000 acknowledged messages per second on one core and keeps 20,000 idle
//! connections cheap.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::Arc;
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

use super::backlog::Backlog;
use super::clock::RunClock;
use super::context::{DriveContext, DriveMode, FleetContext};
use super::device::{SimDevice, SimDeviceState};
use super::endpoints::Endpoints;
use super::fleet_faults::FleetFaultGate;
use super::sources::SourceAddresses;
use super::stats::{DeviceStateCounts, LoadStats, SharedLoadStats};
use super::tls::TlsClientFactory;
use crate::history::{HistorySegmentHeader, HistoryWriter};
use crate::plan::roster::golden_ratio_fraction;
use crate::plan::LoadPlan;

const READ_BUFFER_BYTES: usize = 256 * 1024;
/// Interval for publishing counters and flushing the history, in µs.
const TICK_US: u64 = 200_000;
/// Sampling the backlog visits every device. The interval grows with their number, up to a limit, so that its cost stays
/// negligible. In µs.
const SAMPLE_US_PER_DEVICE: u64 = 200;
const SAMPLE_US_MAX: u64 = 1_000_000;
/// Maximum sleep, and therefore the interval for checking the mode, in µs.
const SLEEP_MAX_US: u64 = 50_000;
/// Maximum number of timers handled before sockets are polled again.
const TIMERS_PER_TURN: usize = 1_024;
/// Maximum number of messages that a resumed run skips per thread; a few seconds of work.
const STEPS_MAX: u64 = 20_000_000;
const TIMER: Token = Token(usize::MAX - 1);

/// Reconnect time of a device in a resumed run, in scenario µs. Devices reconnect at the connect rate.
fn reconnect_us(plan: &LoadPlan, number: u32, resume_us: u64) -> u64 {
    let scenario = &plan.loaded.scenario;
    let ramp_us = f64::from(plan.roster.devices()) / scenario.run.connect_rate * 1e6 * scenario.compression;
    resume_us + (golden_ratio_fraction(number) * ramp_us) as u64
}

/// Configuration of one event loop.
pub struct EventLoopSpec {
    pub plan: LoadPlan,
    /// This loop's index among the event loops of all workers, and their total number.
    pub index: u32,
    pub loop_count: u32,
    pub clock: RunClock,
    pub resume_us: u64,
    pub endpoints: Arc<Endpoints>,
    pub trust: Option<Arc<TlsClientFactory>>,
    pub sources: SourceAddresses,
    pub run: u32,
    pub history_dir: PathBuf,
    pub part: String,
    pub history_bytes_max: Option<u64>,
    pub mode: Arc<AtomicU8>,
    pub board: Arc<SharedLoadStats>,
}

/// Runs until every device is done. Returns the number of records written.
///
/// # Errors
/// Fails if the event loop or the history cannot be set up or written. Records written earlier are kept.
pub fn run(spec: EventLoopSpec) -> io::Result<u64> {
    let board = spec.board.clone();
    let result = DeviceEventLoop::new(spec).and_then(DeviceEventLoop::run);
    if let Err(error) = &result {
        board.fail(&error.to_string());
    }
    result
}

struct DeviceEventLoop {
    poll: Poll,
    timer: TimerFd,
    armed_us: u64,
    devices: Vec<SimDevice>,
    fleet_faults: Option<FleetFaultGate>,
    timers: BinaryHeap<Reverse<(u64, u32)>>,
    cx: DriveContext,
    mode: Arc<AtomicU8>,
    board: Arc<SharedLoadStats>,
    next_tick_us: u64,
    next_sample_us: u64,
    /// Time of the last tick, and the time spent sleeping since then, in µs.
    ticked_us: u64,
    idle_us: u64,
}

impl DeviceEventLoop {
    fn new(spec: EventLoopSpec) -> io::Result<Self> {
        let poll = Poll::new()?;
        let timer = TimerFd::new(
            ClockId::CLOCK_MONOTONIC,
            TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC,
        )?;
        let fd = timer.as_fd().as_raw_fd();
        poll.registry()
            .register(&mut SourceFd(&fd), TIMER, Interest::READABLE)?;
        let scenario = &spec.plan.loaded.scenario;
        let header = HistorySegmentHeader::new(spec.run, &spec.part, &scenario.name, scenario.seed);
        let history = HistoryWriter::create(&spec.history_dir, header, spec.history_bytes_max)?;
        let cx = DriveContext {
            clock: spec.clock,
            now_us: 0,
            mode: DriveMode::Run,
            dns: super::dns::DnsRefresher::start(&spec.endpoints)?,
            endpoints: spec.endpoints,
            trust: spec.trust,
            fetcher: None,
            sources: spec.sources,
            run: spec.run,
            registry: poll.registry().try_clone()?,
            history,
            tally: LoadStats::default(),
            states: DeviceStateCounts::default(),
            scratch: vec![0; READ_BUFFER_BYTES],
            payload: Vec::new(),
            text: Vec::new(),
            topic: Vec::new(),
            failure: None,
            plan: spec.plan,
        };
        let mut event_loop = Self {
            poll,
            timer,
            armed_us: u64::MAX,
            devices: Vec::new(),
            fleet_faults: None,
            timers: BinaryHeap::new(),
            cx,
            mode: spec.mode,
            board: spec.board,
            next_tick_us: 0,
            next_sample_us: 0,
            ticked_us: spec.clock.now_us(),
            idle_us: 0,
        };
        event_loop.populate(spec.index, spec.loop_count, spec.resume_us);
        let control = event_loop.cx.plan.fleet_faults.clone();
        event_loop.fleet_faults = control.map(|control| FleetFaultGate::hold(control, &mut event_loop.devices));
        Ok(event_loop)
    }

    fn populate(&mut self, index: u32, loop_count: u32, resume_us: u64) {
        let plan = self.cx.plan.clone();
        let fleets: Vec<_> = (0..plan.loaded.scenario.fleet.len())
            .map(|at| FleetContext::new(&plan, at, &self.cx.endpoints))
            .collect();
        let mut steps = STEPS_MAX;
        for number in (index..plan.roster.devices()).step_by(loop_count as usize) {
            let device = plan.device(number);
            let from_us = match resume_us {
                0 => device.connect_us,
                at_us => reconnect_us(&plan, number, self.cx.clock.scenario_us(at_us)).max(device.connect_us),
            };
            let fleet = fleets[device.fleet].clone();
            if device.habits.has_rival {
                let mut rival = device.clone();
                rival.children = 0;
                rival.habits = Default::default();
                let (token, late_us) = (Token(self.devices.len()), from_us + 2_000_000);
                let fleet = fleet.clone();
                self.add(SimDevice::new(
                    rival,
                    fleet,
                    token,
                    true,
                    (late_us, &mut steps),
                    &self.cx,
                ));
            }
            let token = Token(self.devices.len());
            self.add(SimDevice::new(
                device,
                fleet,
                token,
                false,
                (from_us, &mut steps),
                &self.cx,
            ));
        }
    }

    fn add(&mut self, mut device: SimDevice) {
        device.wake_us = self.cx.clock.real_us(device.from_us);
        device.timer_us = device.wake_us;
        self.timers.push(Reverse((device.wake_us, self.devices.len() as u32)));
        self.cx.states.waiting += u32::from(!device.is_rival);
        self.devices.push(device);
    }

    fn run(mut self) -> io::Result<u64> {
        let mut events = Events::with_capacity(1_024);
        while !self.is_finished() {
            self.cx.now_us = self.cx.clock.now_us();
            self.apply_mode_change();
            let more = self.fire_timers();
            if self.cx.now_us >= self.next_tick_us {
                self.tick();
            }
            self.wait(&mut events, more)?;
            self.cx.now_us = self.cx.clock.now_us();
            for event in &events {
                if event.token() == TIMER {
                    continue;
                }
                let at = event.token().0;
                let readable = event.is_readable() || event.is_read_closed() || event.is_error();
                let writable = event.is_writable() || event.is_write_closed() || event.is_error();
                self.devices[at].on_io(readable, writable, &mut self.cx);
                self.set_timer(at as u32);
            }
        }
        self.tick();
        let records = self.cx.history.records();
        let Self { cx, .. } = self;
        cx.history.close()?;
        Ok(records)
    }

    fn is_finished(&self) -> bool {
        self.cx.mode != DriveMode::Run && self.cx.states.done as usize == self.devices.len()
    }

    /// Notifies every device immediately when the mode or the state of the fleet faults changes.
    fn apply_mode_change(&mut self) {
        let mode = DriveMode::from_u8(self.mode.load(Ordering::Relaxed));
        let gate = self.fleet_faults.as_mut();
        let is_rescheduled = gate.is_some_and(|gate| gate.apply(&mut self.devices, STEPS_MAX, &self.cx));
        if mode == self.cx.mode && !is_rescheduled {
            return;
        }
        self.cx.mode = mode;
        for at in 0..self.devices.len() {
            self.devices[at].on_timer(&mut self.cx);
            self.set_timer(at as u32);
        }
    }

    /// Polls the devices whose timers have expired. Returns `true` if more may be due.
    fn fire_timers(&mut self) -> bool {
        for _ in 0..TIMERS_PER_TURN {
            match self.timers.peek() {
                Some(Reverse((at_us, _))) if *at_us <= self.cx.now_us => {}
                _ => return false,
            }
            let Some(Reverse((at_us, number))) = self.timers.pop() else {
                return false;
            };
            let device = &mut self.devices[number as usize];
            // A rescheduled timer is in the heap twice; ignore the stale entry.
            if device.timer_us == at_us {
                device.timer_us = u64::MAX;
                if device.wake_us <= self.cx.now_us {
                    device.on_timer(&mut self.cx);
                }
                self.set_timer(number);
            }
        }
        true
    }

    /// Adds a heap entry only if the wake-up time moved earlier. A later time is picked up when the existing entry
    /// fires; adding one on every change would fill the heap with stale entries.
    fn set_timer(&mut self, number: u32) {
        let device = &mut self.devices[number as usize];
        if device.state != SimDeviceState::Done && device.wake_us < device.timer_us {
            device.timer_us = device.wake_us;
            self.timers.push(Reverse((device.wake_us, number)));
        }
    }

    fn wait(&mut self, events: &mut Events, more: bool) -> io::Result<()> {
        let next = self.timers.peek().map_or(u64::MAX, |Reverse((at_us, _))| *at_us);
        let now = self.cx.clock.now_us();
        let timeout = if more || next <= now {
            Duration::ZERO
        } else {
            // epoll has millisecond resolution; the timerfd is precise.
            if next != self.armed_us && next - now < SLEEP_MAX_US {
                let in_us = Duration::from_micros(next - now);
                self.timer.set(
                    Expiration::OneShot(TimeSpec::from_duration(in_us)),
                    TimerSetTimeFlags::empty(),
                )?;
                self.armed_us = next;
            }
            Duration::from_micros(SLEEP_MAX_US)
        };
        let polled = self.poll.poll(events, Some(timeout));
        self.idle_us += self.cx.clock.now_us() - now;
        match polled {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                events.clear();
                Ok(())
            }
            other => other,
        }
    }

    fn sample_backlog(&mut self) {
        self.next_sample_us = self.cx.now_us + (self.devices.len() as u64 * SAMPLE_US_PER_DEVICE).min(SAMPLE_US_MAX);
        let mut backlog = Backlog::default();
        for device in &self.devices {
            device.sample_backlog(&mut backlog, &self.cx);
        }
        self.cx.states.backlog = backlog;
    }

    fn tick(&mut self) {
        if self.cx.now_us >= self.next_sample_us || self.is_finished() {
            self.sample_backlog();
        }
        self.next_tick_us = self.cx.now_us + TICK_US;
        self.cx.history.flush();
        if let Some(failure) = self.cx.history.failure() {
            self.board.fail(&format!("failed to write the history: {failure}"));
        }
        if let Some(failure) = &self.cx.failure {
            self.board.fail(failure);
        }
        let busy_us = (self.cx.now_us - self.ticked_us).saturating_sub(std::mem::take(&mut self.idle_us));
        self.cx.tally.counts.busy_us += busy_us;
        self.ticked_us = self.cx.now_us;
        let records = self.cx.history.records();
        self.board
            .publish(&mut self.cx.tally, self.cx.now_us, self.cx.states, records);
    }
}
