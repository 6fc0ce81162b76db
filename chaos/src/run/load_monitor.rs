//! Shares the load's progress and metrics with other threads, and carries their request to stop it.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use simulator::drive::fleet_faults::{FleetFaultControl, FleetFaultState};
use simulator::run::{RunControl, RunObserver, RunProgress};

use super::due::{DueMessages, UNBOUNDED};

/// Snapshots retained: five minutes at four per second.
const SNAPSHOTS_MAX: usize = 1_200;

#[derive(Clone, Copy, Debug, Default)]
pub struct LoadSnapshot {
    pub at_us: u64,
    pub acked: u64,
    pub interval_us: u64,
    /// p99 latency of the messages acknowledged in this interval, from their intended send time.
    pub p99_us: u64,
    /// Like `p99_us`, including failed and waiting messages; `None` if no message was due.
    pub due_p99_us: Option<u64>,
    pub connected: u32,
}

impl LoadSnapshot {
    /// Acknowledgements per second.
    pub fn rate<'a>(snapshots: impl IntoIterator<Item = &'a Self>) -> f64 {
        let (acked, elapsed) = snapshots.into_iter().fold((0, 0), |(acked, elapsed), snapshot| {
            (acked + snapshot.acked, elapsed + snapshot.interval_us)
        });
        acked as f64 / (elapsed.max(1) as f64 / 1e6)
    }
}

/// Live statistics of the current phase.
#[derive(Clone, Default)]
pub struct PhaseLoad {
    from_us: u64,
    pub due: DueMessages,
    pub oldest_waiting_us: u64,
    connected_sum: u64,
    snapshot_count: u64,
}

impl PhaseLoad {
    /// The mean number of connected devices; `None` before the first snapshot.
    pub fn connected_mean(&self) -> Option<f64> {
        (self.snapshot_count > 0).then(|| self.connected_sum as f64 / self.snapshot_count as f64)
    }
}

struct LoadMonitorState {
    /// An instant and the corresponding run time.
    anchor: Option<(Instant, u64)>,
    snapshots: VecDeque<LoadSnapshot>,
    acked: u64,
    connected: u32,
    devices: u32,
    failure: Option<String>,
    control: RunControl,
    phase: PhaseLoad,
    fleet_faults: FleetFaultControl,
}

#[derive(Clone)]
pub struct LoadMonitor(Arc<Mutex<LoadMonitorState>>);

impl LoadMonitor {
    /// `workload_fleets` is the number of fleets that are not faults.
    pub fn new(workload_fleets: usize) -> Self {
        Self(Arc::new(Mutex::new(LoadMonitorState {
            anchor: None,
            snapshots: VecDeque::new(),
            acked: 0,
            connected: 0,
            devices: 0,
            failure: None,
            control: RunControl::Continue,
            phase: PhaseLoad::default(),
            fleet_faults: FleetFaultControl::held(workload_fleets),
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
        let (phase, waiting) = (&mut state.phase, &view.states.backlog.telemetry);
        phase
            .due
            .add_live(view.recent, waiting, view.elapsed_us.saturating_sub(phase.from_us));
        phase.oldest_waiting_us = waiting.oldest_us();
        phase.connected_sum += u64::from(view.states.connected);
        phase.snapshot_count += 1;
        let mut due = DueMessages::default();
        due.add_live(view.recent, waiting, u64::MAX);
        state.snapshots.push_back(LoadSnapshot {
            at_us: view.elapsed_us,
            acked: view.recent.counts.acked,
            interval_us: view.recent_us,
            p99_us: view.recent.latency.value_at_quantile(0.99),
            due_p99_us: due.p99_us(),
            connected: view.states.connected,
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
