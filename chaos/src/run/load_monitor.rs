//! Shares the load's progress and metrics with other threads, and carries their request to stop it.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use simulator::drive::fleet_faults::{FleetFaultControl, FleetFaultState};
use simulator::run::{RunControl, RunObserver, RunProgress};
use simulator::scenario::LoopMode;

use super::due::{DueMessages, UNBOUNDED};
use super::workload::FleetExpectations;

/// Snapshots retained: five minutes at four per second.
const SNAPSHOTS_MAX: usize = 1_200;
/// The connected share of a fleet that sleeps is averaged over two seconds.
const SHARE_SNAPSHOTS: usize = 8;
/// Fewer planned messages than this need not be spread evenly over time.
const PLANNED_MIN: f64 = 20.0;

#[derive(Clone, Copy, Debug, Default)]
pub struct LoadSnapshot {
    pub at_us: u64,
    pub acked: u64,
    /// Messages that were refused, or dropped while they waited for the cluster.
    pub failed: u64,
    /// Messages that are due and not yet answered.
    pub waiting: u64,
    /// Messages that the plan has due for certain, which a stalled generator would not report.
    pub planned: f64,
    pub interval_us: u64,
    /// p99 latency of the messages acknowledged in this interval, from their intended send time.
    pub p99_us: u64,
    /// Like `p99_us`, including failed and waiting messages; `None` if no message was due.
    pub due_p99_us: Option<u64>,
    pub connected: u32,
    /// The devices that should be connected: all except those that sleep, have not joined or have left.
    pub expected: u32,
}

impl LoadSnapshot {
    /// Whether the cluster served less than `fraction` both of the steady rate and of what was due. The second
    /// condition excuses a fleet that has less to send than in the steady phase.
    pub fn is_starved(window: &[Self], steady_rate: f64, fraction: f64) -> bool {
        let served: f64 = window.iter().map(|snapshot| snapshot.acked as f64).sum();
        let failed: f64 = window.iter().map(|snapshot| snapshot.failed as f64).sum();
        let due = served + failed + window.last().map_or(f64::INFINITY, |last| last.waiting as f64);
        let planned: f64 = window.iter().map(|snapshot| snapshot.planned).sum();
        let due = if planned >= PLANNED_MIN { due.max(planned) } else { due };
        (steady_rate <= 0.0 || Self::rate(window) < steady_rate * fraction) && served < due * fraction
    }

    /// The fraction of the expected devices that are connected; 1 if none is expected.
    pub fn connected_share<'a>(snapshots: impl IntoIterator<Item = &'a Self>) -> f64 {
        let sums = snapshots.into_iter().fold((0, 0), |(connected, expected), snapshot| {
            (
                connected + u64::from(snapshot.connected),
                expected + u64::from(snapshot.expected),
            )
        });
        share(sums)
    }

    /// Acknowledgements per second.
    pub fn rate<'a>(snapshots: impl IntoIterator<Item = &'a Self>) -> f64 {
        let (acked, elapsed) = snapshots.into_iter().fold((0, 0), |(acked, elapsed), snapshot| {
            (acked + snapshot.acked, elapsed + snapshot.interval_us)
        });
        acked as f64 / (elapsed.max(1) as f64 / 1e6)
    }
}

fn share((connected, expected): (u64, u64)) -> f64 {
    match expected {
        0 => 1.0,
        expected => (connected as f64 / expected as f64).min(1.0),
    }
}

/// Live statistics of the current phase.
#[derive(Clone, Default)]
pub struct PhaseLoad {
    from_us: u64,
    pub due: DueMessages,
    pub oldest_waiting_us: u64,
    connected_sum: u64,
    expected_sum: u64,
}

impl PhaseLoad {
    /// The mean fraction of the expected devices that were connected.
    pub fn connected_share(&self) -> f64 {
        share((self.connected_sum, self.expected_sum))
    }
}

struct LoadMonitorState {
    /// An instant and the corresponding run time.
    anchor: Option<(Instant, u64)>,
    snapshots: VecDeque<LoadSnapshot>,
    acked: u64,
    connected: u32,
    devices: u32,
    /// The devices that load faults add. They need not be connected.
    fault_devices: u32,
    constant_rate: f64,
    failure: Option<String>,
    control: RunControl,
    phase: PhaseLoad,
    fleet_faults: FleetFaultControl,
}

#[derive(Clone)]
pub struct LoadMonitor(Arc<Mutex<LoadMonitorState>>);

impl LoadMonitor {
    pub fn new(fleet: &FleetExpectations) -> Self {
        Self(Arc::new(Mutex::new(LoadMonitorState {
            anchor: None,
            snapshots: VecDeque::new(),
            acked: 0,
            connected: 0,
            devices: 0,
            fault_devices: fleet.fault_devices,
            constant_rate: fleet.constant_rate,
            failure: None,
            control: RunControl::Continue,
            phase: PhaseLoad::default(),
            fleet_faults: FleetFaultControl::held(fleet.workload_fleets),
        })))
    }

    fn lock(&self) -> MutexGuard<'_, LoadMonitorState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Real microseconds since the start of the run; `None` before it starts.
    pub fn now_us(&self) -> Option<u64> {
        let (instant, us) = self.lock().anchor?;
        Some(us + instant.elapsed().as_micros() as u64)
    }

    pub fn control(&self, control: RunControl) {
        let mut state = self.lock();
        state.control = state.control.max(control);
    }

    /// Why the load is incomplete, such as a lost agent.
    pub fn failure(&self) -> Option<String> {
        self.lock().failure.clone()
    }

    /// Total acknowledged messages, currently connected devices, and total devices.
    pub fn counts(&self) -> (u64, u32, u32) {
        let state = self.lock();
        (state.acked, state.connected, state.devices)
    }

    pub fn latest(&self) -> LoadSnapshot {
        self.lock().snapshots.back().copied().unwrap_or_default()
    }

    /// The fraction of the expected devices that are connected now.
    pub fn connected_share(&self) -> f64 {
        let (latest, state) = (self.latest(), self.lock());
        let now = LoadSnapshot::connected_share([&latest]);
        if latest.expected + state.fault_devices >= state.devices {
            return now;
        }
        // While devices wake up, some are always about to connect, which distorts a single sample.
        let recent = state.snapshots.iter().rev().take(SHARE_SNAPSHOTS);
        now.max(LoadSnapshot::connected_share(recent))
    }

    /// Acknowledgements per second since `from_us`.
    pub fn rate_since(&self, from_us: u64) -> f64 {
        let state = self.lock();
        let recent = state.snapshots.iter().filter(|snapshot| snapshot.at_us > from_us);
        LoadSnapshot::rate(recent)
    }

    pub fn snapshots_since(&self, from_us: u64) -> Vec<LoadSnapshot> {
        let state = self.lock();
        state
            .snapshots
            .iter()
            .filter(|snapshot| snapshot.at_us > from_us)
            .copied()
            .collect()
    }

    pub fn start_phase(&self, from_us: u64) {
        self.lock().phase = PhaseLoad {
            from_us,
            ..Default::default()
        };
    }

    pub fn phase_load(&self) -> PhaseLoad {
        self.lock().phase.clone()
    }

    pub fn set_fleet_faults(&self, state: FleetFaultState) {
        self.lock().fleet_faults.set(state);
    }

    /// The highest p99 latency since `from_us`; 0 if nothing was acknowledged.
    pub fn p99_since(&self, from_us: u64) -> u64 {
        let state = self.lock();
        let recent = state.snapshots.iter().filter(|snapshot| snapshot.at_us > from_us);
        // Only waiting messages show a stalled shard. Refusals, which a workload may expect, lower the rate instead.
        let p99s = recent.flat_map(|snapshot| [Some(snapshot.p99_us), snapshot.due_p99_us]);
        p99s.flatten().filter(|p99_us| *p99_us != UNBOUNDED).max().unwrap_or(0)
    }

    pub fn watcher(&self, on_progress: Option<LoadProgressCallback>) -> LoadMonitorWatcher {
        LoadMonitorWatcher(self.clone(), on_progress)
    }
}

/// Receives the progress of the load several times per second.
pub type LoadProgressCallback = Arc<dyn Fn(&RunProgress<'_>) + Send + Sync>;

/// A simulator watcher that updates the monitor and prints nothing.
pub struct LoadMonitorWatcher(LoadMonitor, Option<LoadProgressCallback>);

impl RunObserver for LoadMonitorWatcher {
    fn prepared(&mut self, _: &str) {}

    fn update(&mut self, view: &RunProgress<'_>) {
        if let Some(on_progress) = &self.1 {
            on_progress(view);
        }
        let mut state = self.0.lock();
        if view.elapsed_us > 0 {
            state.anchor = Some((Instant::now(), view.elapsed_us));
        }
        state.failure = view.incomplete.map(str::to_owned);
        state.acked = view.total.counts.acked;
        (state.connected, state.devices) = (view.states.connected, view.devices);
        let awake = view.states.connected + view.states.connecting + view.states.backing_off;
        let expected = awake.min(view.devices.saturating_sub(state.fault_devices));
        let (phase, waiting) = (&mut state.phase, &view.states.backlog.telemetry);
        phase
            .due
            .add_live(view.recent, waiting, view.elapsed_us.saturating_sub(phase.from_us));
        phase.oldest_waiting_us = waiting.oldest_us();
        phase.connected_sum += u64::from(view.states.connected);
        phase.expected_sum += u64::from(expected);
        let mut due = DueMessages::default();
        due.add_live(view.recent, waiting, u64::MAX);
        // In a closed loop, every device that is awake always has more to send.
        let is_insatiable = view.loop_mode == LoopMode::Closed && view.total.counts.acked > 0 && expected > 0;
        let planned = state.constant_rate * view.recent_us as f64 / 1e6;
        state.snapshots.push_back(LoadSnapshot {
            planned,
            at_us: view.elapsed_us,
            acked: view.recent.counts.acked,
            failed: view.recent.counts.refused + view.recent.waited.len(),
            waiting: if is_insatiable { u64::MAX } else { waiting.count() },
            interval_us: view.recent_us,
            p99_us: view.recent.latency.value_at_quantile(0.99),
            due_p99_us: due.p99_us(),
            connected: view.states.connected,
            expected,
        });
        if state.snapshots.len() > SNAPSHOTS_MAX {
            state.snapshots.pop_front();
        }
    }

    fn fleet_faults(&self) -> Option<FleetFaultControl> {
        Some(self.0.lock().fleet_faults.clone())
    }

    fn note(&mut self, _: &str) {}

    fn control(&self) -> RunControl {
        self.0.lock().control
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row has the steady rate, and the messages that were acknowledged, failed or waiting in one second.
    #[test]
    fn a_fleet_is_starved_only_if_due_messages_are_not_served() {
        for (steady_rate, (acked, failed, waiting), expected) in [
            (100.0, (100, 0, 2), false),
            (100.0, (10, 0, 90), true),
            (100.0, (10, 90, 0), true),
            (100.0, (300, 0, 5_000), false), // a backlog drains
            (100.0, (0, 0, 0), false),       // the fleet sleeps
            (0.0, (0, 0, 0), false),
            (0.0, (0, 0, 3), true),
        ] {
            let window = [LoadSnapshot {
                acked,
                failed,
                waiting,
                interval_us: 1_000_000,
                ..Default::default()
            }];
            assert_eq!(
                LoadSnapshot::is_starved(&window, steady_rate, 0.7),
                expected,
                "{window:?}"
            );
        }
    }
}
