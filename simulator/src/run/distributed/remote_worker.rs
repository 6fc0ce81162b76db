//! The controller's side of a distributed run: one thread per agent, which prepares, starts and polls its share.

use std::path::PathBuf;
use std::sync::mpsc::{channel, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::transfer::HistoryReceiver;
use super::{
    encoding, share, AnchoredClock, ClockEstimate, LoadAgent, LoadAgentSession, LoadAgentSummary, ShareProgress,
    ShareStart,
};
use crate::drive::fleet_faults::FleetFaultState;
use crate::drive::stats::{DeviceStateCounts, GeneratorSnapshot, LoadStats};
use crate::drive::{DriveMode, Endpoints};
use crate::history::clock_error;
use crate::plan::LoadPlan;
use crate::run::window::StatsWindow;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Windows are merged at this count, which is reached only while the run loop is blocked.
const WINDOWS_MAX: usize = 64;
/// Interval for measuring the drift of the agent's clock.
const CLOCK_INTERVAL: Duration = Duration::from_secs(5);
/// Round trips per clock estimate. The shortest one is used.
const CLOCK_SAMPLES: usize = 5;
/// Time after which the statistics of a silent agent count as empty, so that rates fall instead of time standing still.
const SILENCE_US_MAX: u64 = 1_000_000;

enum RemoteWorkerCommand {
    Start(ShareStart, PathBuf),
    Mode(DriveMode),
}

#[derive(Default)]
struct RemoteWorkerState {
    /// Received since the run loop's last update. Merging them here would scan every histogram a second time.
    windows: Vec<StatsWindow>,
    snapshot: GeneratorSnapshot,
    summary: LoadAgentSummary,
}

/// The run loop's handle to an agent. Dropping it stops the agent's load.
pub struct RemoteWorker {
    commands: Sender<RemoteWorkerCommand>,
    state: Arc<Mutex<RemoteWorkerState>>,
    thread: JoinHandle<()>,
}

impl RemoteWorker {
    /// Sends each agent its share and waits until all are ready.
    ///
    /// # Errors
    /// Returns one line for each agent that cannot run its share. No load has started.
    pub fn prepare_all(
        agents: &[Arc<dyn LoadAgent>],
        plan: &LoadPlan,
        endpoints: &Endpoints,
    ) -> Result<Vec<Self>, String> {
        let (errors, results) = channel();
        let spawn = |(index, agent): (u16, &Arc<dyn LoadAgent>)| {
            let (commands, inbox) = channel();
            let summary = LoadAgentSummary {
                name: agent.name().to_owned(),
                machine: agent.machine(),
                devices: share::devices(plan, index).count() as u32,
                ..Default::default()
            };
            let state = Arc::new(Mutex::new(RemoteWorkerState {
                summary,
                ..Default::default()
            }));
            let poller = SharePoller {
                plan: plan.clone(),
                index,
                inbox,
                state: state.clone(),
            };
            let (agent, endpoints, errors) = (agent.clone(), endpoints.clone(), errors.clone());
            let thread = std::thread::spawn(move || {
                match share::encode(&poller.plan, &endpoints, index).and_then(|share| agent.prepare(&share)) {
                    Err(error) => drop(errors.send(error)),
                    Ok(session) => {
                        drop(errors);
                        poller.run(session);
                    }
                }
            });
            Self {
                commands,
                state,
                thread,
            }
        };
        let workers = (0..).zip(agents).map(spawn).collect();
        drop(errors);
        let errors: Vec<String> = results.iter().collect();
        if errors.is_empty() {
            Ok(workers)
        } else {
            Err(errors.join("\n"))
        }
    }

    pub fn start(&self, start: ShareStart, history: PathBuf) {
        let _ = self.commands.send(RemoteWorkerCommand::Start(start, history));
    }

    pub fn set_mode(&self, mode: DriveMode) {
        let _ = self.commands.send(RemoteWorkerCommand::Mode(mode));
    }

    /// Moves the statistics received since the last call into `into`.
    pub fn take(&self, into: &mut LoadStats, now_us: u64) -> GeneratorSnapshot {
        let mut state = lock(&self.state);
        state.windows.drain(..).for_each(|window| window.add_to(into));
        GeneratorSnapshot {
            until_us: state
                .snapshot
                .until_us
                .clamp(now_us.saturating_sub(SILENCE_US_MAX), now_us),
            ..state.snapshot.clone()
        }
    }

    pub fn summary(&self) -> LoadAgentSummary {
        lock(&self.state).summary.clone()
    }

    /// Ends the session, and waits so that the history no longer changes.
    pub fn finish(self) -> LoadAgentSummary {
        drop(self.commands);
        let has_panicked = self.thread.join().is_err();
        let mut summary = lock(&self.state).summary.clone();
        summary.lost |= has_panicked;
        summary
    }
}

fn lock(state: &Mutex<RemoteWorkerState>) -> MutexGuard<'_, RemoteWorkerState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

struct SharePoller {
    plan: LoadPlan,
    index: u16,
    inbox: Receiver<RemoteWorkerCommand>,
    state: Arc<Mutex<RemoteWorkerState>>,
}

impl SharePoller {
    fn run(&self, mut session: Box<dyn LoadAgentSession>) {
        let result = self.drive(&mut *session);
        let mut state = lock(&self.state);
        state.snapshot.is_finished = true;
        if let Err(reason) = result {
            state.summary.lost = true;
            state.snapshot.states = DeviceStateCounts::default();
            state.snapshot.failure = Some(format!(
                "{reason}; the share of {} ({} of {} devices) is missing after {:.1} s",
                state.summary.name,
                state.summary.devices,
                self.plan.roster.devices(),
                state.snapshot.until_us as f64 / 1e6
            ));
        }
    }

    fn next_command(&self, wait: Duration) -> Result<Option<RemoteWorkerCommand>, String> {
        match self.inbox.recv_timeout(wait) {
            Err(RecvTimeoutError::Disconnected) => Err("the run ended".into()),
            command => Ok(command.ok()),
        }
    }

    fn drive(&self, session: &mut dyn LoadAgentSession) -> Result<(), String> {
        // The measurements also keep the session open while the controller registers devices.
        let (mut start, dir, clock, initial) = loop {
            let clock = AnchoredClock::start();
            let estimate = estimate(session, &clock)?;
            if let Some(RemoteWorkerCommand::Start(start, dir)) = self.next_command(Duration::from_secs(1))? {
                break (start, dir, clock, estimate);
            }
        };
        let (part, scenario) = (start.part(self.index), &self.plan.loaded.scenario);
        let unwritable = |error| format!("failed to write the history: {error}");
        let record_clock = |current: ClockEstimate| {
            let summary = &mut lock(&self.state).summary;
            summary.clock_offset_us = initial.offset_us;
            summary.clock_error_us = summary.clock_error_us.max(current.error_of(initial.offset_us));
            clock_error::write(&dir, &part, summary.clock_error_us).map_err(unwritable)
        };
        record_clock(initial)?;
        start.begin_unix_us = start.begin_unix_us.saturating_add_signed(initial.offset_us);
        session.start(start)?;
        let bytes_max = scenario
            .history
            .bytes_max
            .map(|bytes| bytes / u64::from(scenario.run.workers));
        let mut history = HistoryReceiver::new(dir.clone(), part.clone(), bytes_max);
        let mut fleet_faults = FleetFaultState::Held;
        let (mut measured_at, mut reported_at) = (Instant::now(), Instant::now());
        loop {
            let current = self
                .plan
                .fleet_faults
                .as_ref()
                .map_or(fleet_faults, |control| control.state());
            if std::mem::replace(&mut fleet_faults, current) != current {
                session.set_fleet_faults(current)?;
            }
            let (mut progress, bytes) = session.progress()?;
            bytes
                .get(progress.history_bytes..)
                .and_then(|encoded| encoding::decode(encoded, &mut progress.window))
                .ok_or("an agent sent invalid statistics")?;
            history.write(&progress.history, &bytes).map_err(unwritable)?;
            self.publish(&mut progress, reported_at.elapsed());
            reported_at = Instant::now();
            if progress.is_finished {
                return history.sync().map_err(unwritable);
            }
            if measured_at.elapsed() >= CLOCK_INTERVAL {
                record_clock(estimate(session, &clock)?)?;
                measured_at = Instant::now();
            }
            let wait = if progress.has_backlog {
                Duration::ZERO
            } else {
                POLL_INTERVAL
            };
            if let Some(RemoteWorkerCommand::Mode(mode)) = self.next_command(wait)? {
                session.set_mode(mode)?;
            }
        }
    }

    fn publish(&self, progress: &mut ShareProgress, silence: Duration) {
        let mut state = lock(&self.state);
        if state.windows.len() >= WINDOWS_MAX {
            let mut merged = LoadStats::default();
            state.windows.drain(..).for_each(|window| window.add_to(&mut merged));
            state
                .windows
                .push(StatsWindow::of(&merged, progress.window.states, 0, 0));
        }
        state.summary.cpu_us = progress.cpu_us;
        state.summary.longest_silence_us = state.summary.longest_silence_us.max(silence.as_micros() as u64);
        state.snapshot = GeneratorSnapshot {
            until_us: progress.window.to_us,
            states: progress.window.states,
            records: progress.records,
            failure: progress
                .failure
                .as_ref()
                .map(|reason| format!("agent {}: {reason}", state.summary.name)),
            is_finished: false,
        };
        state.windows.push(std::mem::take(&mut progress.window));
    }
}

fn estimate(session: &mut dyn LoadAgentSession, clock: &AnchoredClock) -> Result<ClockEstimate, String> {
    let first = session.read_clock(clock)?;
    (1..CLOCK_SAMPLES).try_fold(first, |best, _| Ok(best.most_precise(session.read_clock(clock)?)))
}
