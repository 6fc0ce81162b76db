//! A simulated process: a single-threaded runtime that makes progress only while the scheduler gives it a turn.

use std::future::Future;
use std::time::Duration;

use actix_rt::{Arbiter, ArbiterHandle, System, SystemRunner};
use tokio::time::Instant;

use super::time::{self, ClockOffsets};

pub struct SimulatedProcess {
    system: SystemRunner,
    pub arbiter: ArbiterHandle,
    origin: Instant,
    monotonic_offset_ms: u64,
}

impl SimulatedProcess {
    /// Creates a process without tasks. Must be called between turns.
    pub fn new(monotonic_offset_ms: u64) -> Self {
        let offsets = ClockOffsets {
            monotonic_ms: monotonic_offset_ms,
            ..ClockOffsets::default()
        };
        time::with_clocks(offsets, || {
            let system = System::with_tokio_rt(|| {
                let mut builder = tokio::runtime::Builder::new_current_thread();
                let runtime = builder.enable_time().start_paused(true).build();
                runtime.expect("a runtime without I/O needs no resources")
            });
            Self {
                system,
                arbiter: Arbiter::current(),
                origin: Instant::now() - Duration::from_millis(time::now_ms()),
                monotonic_offset_ms,
            }
        })
    }

    /// Cancels all tasks.
    pub fn kill(self) {
        // Some destructors spawn tasks, which requires a current runtime.
        let runtime = self.system.runtime().tokio_runtime().handle().clone();
        let _current = runtime.enter();
        drop(self);
    }

    /// Adds a task, which first runs in the next turn.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        drop(self.system.runtime().spawn(task));
    }

    /// Runs the process from `from_ms` to `to_ms`. If it has missed turns, its clock first jumps to `from_ms`.
    pub fn run_turn(&self, from_ms: u64, to_ms: u64, wall_offset_ms: i64) {
        let offsets = ClockOffsets {
            origin: Some(self.origin),
            monotonic_ms: self.monotonic_offset_ms,
            wall_ms: wall_offset_ms,
        };
        let [from, to] = [from_ms, to_ms].map(|ms| self.origin + Duration::from_millis(ms));
        let turn = async {
            let missed = from.saturating_duration_since(Instant::now());
            if !missed.is_zero() {
                tokio::time::advance(missed).await;
            }
            // The paused clock moves to the next timer whenever all tasks are idle.
            tokio::time::sleep_until(to).await;
        };
        time::with_clocks(offsets, || self.system.block_on(turn));
    }
}
