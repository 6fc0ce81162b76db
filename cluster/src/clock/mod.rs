//! The time of the cluster: agreed from the clocks of its nodes, and steady when they disagree.
//!
//! Everything that is stamped and everything that ends goes by it, so that one wrong clock stamps
//! nothing wrong and ends nothing. Which time that is, is judged in [`judge`]; [`kept`] carries it over a
//! restart, [`telling`] from node to node (docs/adr/0044).

mod judge;
mod kept;
mod telling;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};

use actors::id::NodeId;
use actors::time::{Clock, Steps, Timestamp};

use judge::{Evidence, Judge};
use kept::Kept;
pub use telling::{Keeping, TimeTold};

/// From here on a node's clock is called wrong.
pub const OFF_MS: u64 = 10_000;
/// What a peer told counts for so long.
const TOLD_COUNTS_MS: u64 = 5_000;
/// Looks at a clock of which the worst one counts: it may jump to and fro.
const LOOKS: usize = 3;

pub struct ClusterClock {
    machine: Arc<dyn Clock>,
    /// What the cluster's time is ahead of `machine.steady_ms`.
    offset_ms: AtomicI64,
    settled: AtomicBool,
    corrected: AtomicBool,
    steps: RwLock<Steps>,
    judge: Mutex<Judge>,
    told: Mutex<BTreeMap<NodeId, Heard>>,
    own: Mutex<Looks>,
    /// The time that the previous process wrote last.
    last_run: Option<Timestamp>,
    /// `steady_ms` at the start of this process.
    started_ms: u64,
}

/// How far a clock was ahead of the cluster's time when it was looked at, lately, in milliseconds.
#[derive(Clone, Copy, Default)]
struct Looks([i64; LOOKS]);

impl Looks {
    fn add(&mut self, off_ms: i64) {
        self.0.rotate_left(1);
        self.0[LOOKS - 1] = off_ms;
    }

    fn worst(&self) -> i64 {
        self.0.iter().copied().max_by_key(|off| off.unsigned_abs()).unwrap_or(0)
    }
}

struct Heard {
    at_ms: u64,
    /// Its clock and its idea of the cluster's time, ahead of this node's `steady_ms`.
    wall_ms: i64,
    time_ms: i64,
    settled: bool,
    steps: Steps,
    looks: Looks,
}

impl ClusterClock {
    /// Goes on from what the node in `dir` knew when it last ran.
    pub fn new(machine: Arc<dyn Clock>, dir: &Path) -> Self {
        let kept = kept::read(dir);
        let judge = Judge::begin(kept, &*machine);
        let clock = Self {
            last_run: kept.map(|kept| kept.time),
            started_ms: machine.steady_ms(),
            machine,
            offset_ms: AtomicI64::default(),
            settled: AtomicBool::default(),
            corrected: AtomicBool::default(),
            steps: RwLock::default(),
            judge: Mutex::new(judge),
            told: Mutex::default(),
            own: Mutex::default(),
        };
        clock.follow(&lock(&clock.judge));
        clock
    }

    fn follow(&self, judge: &Judge) {
        *self.steps.write().expect("no holder of this lock panics") = judge.steps;
        self.corrected.store(!judge.steps.known().is_empty(), Relaxed);
        self.offset_ms.store(judge.offset_ms, Relaxed);
        self.settled.store(judge.settled, Relaxed);
    }

    /// Looks at all clocks that are known, of so many nodes. `true`: the time was put right, or is now
    /// certain, and shall be written down.
    fn look(&self, nodes: usize) -> bool {
        let steady_ms = self.machine.steady_ms();
        let own_ms = apart(self.machine.now().0, steady_ms);
        let mut told = lock(&self.told);
        told.retain(|_, heard| steady_ms.saturating_sub(heard.at_ms) < TOLD_COUNTS_MS);
        let sure = told.values().filter(|heard| heard.settled);
        let evidence = Evidence {
            steady_ms,
            own_ms,
            others_ms: told.values().map(|heard| heard.wall_ms).collect(),
            agreed: sure.map(|heard| (heard.time_ms, heard.steps)).collect(),
            nodes,
        };
        let mut judge = lock(&self.judge);
        let changed = judge.weigh(evidence);
        self.follow(&judge);
        lock(&self.own).add(own_ms - judge.offset_ms);
        for heard in told.values_mut() {
            heard.looks.add(heard.wall_ms - judge.offset_ms);
        }
        changed
    }

    fn heard(&self, from: NodeId, said: TimeTold) {
        let at_ms = self.machine.steady_ms();
        let mut told = lock(&self.told);
        let looks = told.get(&from).map(|heard| heard.looks).unwrap_or_default();
        let heard = Heard {
            at_ms,
            wall_ms: apart(said.wall.0, at_ms),
            time_ms: apart(said.time.0, at_ms),
            settled: said.settled,
            steps: said.steps,
            looks,
        };
        told.insert(from, heard);
    }

    fn telling(&self) -> TimeTold {
        TimeTold {
            wall: self.machine.now(),
            time: self.now(),
            settled: self.is_settled(),
            steps: self.steps(),
        }
    }

    fn keep(&self) -> Kept {
        Kept {
            boot: self.machine.boot(),
            steady_ms: self.machine.steady_ms(),
            time: self.now(),
            steps: self.steps(),
        }
    }

    /// By how many milliseconds this machine's clock is ahead of the cluster's time.
    pub fn own_off_ms(&self) -> i64 {
        lock(&self.own).worst()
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

    fn steps(&self) -> Steps {
        match self.corrected.load(Relaxed) {
            true => *self.steps.read().expect("no holder of this lock panics"),
            false => Steps::default(),
        }
    }

    fn is_settled(&self) -> bool {
        self.settled.load(Relaxed)
    }
}

/// What a time of day is ahead of a steady count.
fn apart(time_ms: u64, steady_ms: u64) -> i64 {
    i64::try_from(i128::from(time_ms) - i128::from(steady_ms)).unwrap_or(i64::MAX)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder of this lock panics")
}
