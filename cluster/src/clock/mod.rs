//! Cluster time: derived from the clocks of all nodes, and stable when they disagree.
//!
//! All timestamps and expirations use it, so one wrong clock causes no wrong timestamp or early expiry. [`estimator`]
//! computes the time, [`persisted`] preserves it across restarts, and [`reading`] shares readings between nodes
//! (docs/internals/adr/0044).

mod estimator;
mod persisted;
mod reading;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};

use actors::id::NodeId;
use actors::time::{Clock, ClockSteps, Timestamp};

pub use estimator::EARLIEST;
use estimator::{ClockEstimator, ClockReadings};
use persisted::PersistedClock;
pub use reading::{ClockSyncTask, TimeReport};

/// Offset beyond which a node's clock is reported as wrong.
pub const OFFSET_MAX_MS: u64 = 10_000;
/// How long a peer's reading remains valid.
const READING_TTL_MS: u64 = 5_000;
/// Number of recent offset samples. The worst is reported, because a clock may oscillate.
const SAMPLES: usize = 3;

pub struct ClusterClock {
    machine: Arc<dyn Clock>,
    /// Cluster time minus `machine.steady_ms`.
    offset_ms: AtomicI64,
    settled: AtomicBool,
    corrected: AtomicBool,
    steps: RwLock<ClockSteps>,
    estimator: Mutex<ClockEstimator>,
    peer_readings: Mutex<BTreeMap<NodeId, PeerClockReading>>,
    local_samples: Mutex<OffsetSamples>,
    /// The last time persisted by the previous process.
    last_run: Option<Timestamp>,
    /// `steady_ms` at the start of this process.
    started_ms: u64,
}

/// Recent offsets of a clock from cluster time, in milliseconds.
#[derive(Clone, Copy, Default)]
struct OffsetSamples([i64; SAMPLES]);

impl OffsetSamples {
    fn add(&mut self, off_ms: i64) {
        self.0.rotate_left(1);
        self.0[SAMPLES - 1] = off_ms;
    }

    fn worst(&self) -> i64 {
        self.0.iter().copied().max_by_key(|off| off.unsigned_abs()).unwrap_or(0)
    }
}

struct PeerClockReading {
    at_ms: u64,
    /// The peer's wall clock and cluster time, as offsets from this node's `steady_ms`.
    wall_ms: i64,
    time_ms: i64,
    settled: bool,
    steps: ClockSteps,
    samples: OffsetSamples,
}

impl ClusterClock {
    /// Resumes from the clock state persisted in `dir`.
    pub fn new(machine: Arc<dyn Clock>, dir: &Path) -> Self {
        #[cfg(feature = "planted")]
        actors::planted::set_machine_clock(&machine);
        let persisted = persisted::read(dir);
        let estimator = ClockEstimator::new(persisted, &*machine);
        let clock = Self {
            last_run: persisted.map(|persisted| persisted.time),
            started_ms: machine.steady_ms(),
            machine,
            offset_ms: AtomicI64::default(),
            settled: AtomicBool::default(),
            corrected: AtomicBool::default(),
            steps: RwLock::default(),
            estimator: Mutex::new(estimator),
            peer_readings: Mutex::default(),
            local_samples: Mutex::default(),
        };
        clock.publish(&lock(&clock.estimator));
        clock
    }

    fn publish(&self, estimator: &ClockEstimator) {
        *self.steps.write().expect("lock is not poisoned") = estimator.steps;
        self.corrected.store(!estimator.steps.recorded().is_empty(), Relaxed);
        self.offset_ms.store(estimator.offset_ms, Relaxed);
        self.settled.store(estimator.settled, Relaxed);
    }

    /// Updates the estimate from all known readings in a cluster of `nodes` nodes. Returns `true` if the time was
    /// stepped or has just settled, and must be persisted.
    fn update(&self, nodes: usize) -> bool {
        let steady_ms = self.machine.steady_ms();
        let own_ms = offset_between(self.machine.now().0, steady_ms);
        let mut peer_readings = lock(&self.peer_readings);
        peer_readings.retain(|_, peer| steady_ms.saturating_sub(peer.at_ms) < READING_TTL_MS);
        let settled_peers = peer_readings.values().filter(|peer| peer.settled);
        let evidence = ClockReadings {
            steady_ms,
            own_ms,
            others_ms: peer_readings.values().map(|peer| peer.wall_ms).collect(),
            settled_peers: settled_peers.map(|peer| (peer.time_ms, peer.steps)).collect(),
            nodes,
        };
        let mut estimator = lock(&self.estimator);
        let changed = estimator.update(evidence);
        self.publish(&estimator);
        lock(&self.local_samples).add(own_ms - estimator.offset_ms);
        for peer in peer_readings.values_mut() {
            peer.samples.add(peer.wall_ms - estimator.offset_ms);
        }
        changed
    }

    fn record_reading(&self, from: NodeId, reading: TimeReport) {
        let at_ms = self.machine.steady_ms();
        let mut peer_readings = lock(&self.peer_readings);
        let samples = peer_readings.get(&from).map(|peer| peer.samples).unwrap_or_default();
        let peer = PeerClockReading {
            at_ms,
            wall_ms: offset_between(reading.wall.0, at_ms),
            time_ms: offset_between(reading.time.0, at_ms),
            settled: reading.settled,
            steps: reading.steps,
            samples,
        };
        peer_readings.insert(from, peer);
    }

    fn reading(&self) -> TimeReport {
        TimeReport {
            wall: self.machine.now(),
            time: self.now(),
            settled: self.is_settled(),
            steps: self.steps(),
        }
    }

    fn snapshot(&self) -> PersistedClock {
        PersistedClock {
            boot: self.machine.boot(),
            steady_ms: self.machine.steady_ms(),
            time: self.now(),
            steps: self.steps(),
        }
    }

    /// Offset of this machine's clock from cluster time, in milliseconds. Positive means ahead.
    pub fn local_offset_ms(&self) -> i64 {
        lock(&self.local_samples).worst()
    }
}

impl Clock for ClusterClock {
    fn now(&self) -> Timestamp {
        Timestamp(
            self.machine
                .steady_ms()
                .saturating_add_signed(self.offset_ms.load(Relaxed)),
        )
    }

    fn monotonic_ms(&self) -> u64 {
        self.machine.monotonic_ms()
    }

    fn steady_ms(&self) -> u64 {
        self.machine.steady_ms()
    }

    fn boot(&self) -> u128 {
        self.machine.boot()
    }

    fn downtime(&self) -> Option<(Timestamp, Timestamp)> {
        let started = self.started_ms.saturating_add_signed(self.offset_ms.load(Relaxed));
        Some((self.last_run?, Timestamp(started)))
    }

    fn steps(&self) -> ClockSteps {
        if self.corrected.load(Relaxed) {
            *self.steps.read().expect("lock is not poisoned")
        } else {
            ClockSteps::default()
        }
    }

    fn is_settled(&self) -> bool {
        self.settled.load(Relaxed)
    }
}

/// Offset of a wall-clock time from a steady clock reading.
fn offset_between(time_ms: u64, steady_ms: u64) -> i64 {
    i64::try_from(i128::from(time_ms) - i128::from(steady_ms)).unwrap_or(i64::MAX)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("lock is not poisoned")
}
