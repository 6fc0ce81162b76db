//! A worker: starts, monitors and stops the event loops of one process. A larger run has several workers, each in its
//! own process.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::Arc;
use std::thread::JoinHandle;

use serde::{Deserialize, Serialize};

use super::clock::RunClock;
use super::context::DriveMode;
use super::endpoints::Endpoints;
use super::event_loop::{self, EventLoopSpec};
use super::sources;
use super::stats::{GeneratorSnapshot, LoadStats, SharedLoadStats};
use crate::plan::LoadPlan;

/// Parameters that a worker receives in addition to the scenario.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WorkerSpec {
    /// This worker's index, and the total number of workers.
    pub index: u16,
    pub of: u16,
    /// Run ID used in message IDs.
    pub run: u32,
    /// Start of the run, in µs since the Unix epoch.
    pub begin_unix_us: u64,
    /// Time at which an interrupted run resumes, in real µs; 0 for a new run. Messages due earlier are skipped.
    pub resume_us: u64,
    pub endpoints: Endpoints,
    pub history_dir: PathBuf,
    /// Name prefix of this worker's history parts.
    pub part: String,
}

pub struct FleetWorker {
    mode: Arc<AtomicU8>,
    shared_stats: Vec<Arc<SharedLoadStats>>,
    event_loops: Vec<JoinHandle<io::Result<u64>>>,
}

impl FleetWorker {
    pub fn start(plan: &LoadPlan, spec: &WorkerSpec) -> io::Result<Self> {
        let run = &plan.loaded.scenario.run;
        let threads = u32::from(run.threads);
        let sources = sources::of(&run.source_addresses, plan.roster.devices(), &spec.endpoints);
        let sources = sources.map_err(io::Error::other)?;
        let trust = spec.endpoints.trust().map_err(io::Error::other)?.map(Arc::new);
        let endpoints = Arc::new(spec.endpoints.clone());
        let mode = Arc::new(AtomicU8::new(DriveMode::Run as u8));
        let loop_count = threads * u32::from(spec.of);
        let bytes_max = plan.loaded.scenario.history.bytes_max;
        let mut worker = Self {
            mode: mode.clone(),
            shared_stats: Vec::new(),
            event_loops: Vec::new(),
        };
        for thread in 0..threads {
            let board = Arc::new(SharedLoadStats::default());
            let loop_spec = EventLoopSpec {
                plan: plan.clone(),
                index: u32::from(spec.index) * threads + thread,
                loop_count,
                resume_us: spec.resume_us,
                clock: RunClock::new(spec.begin_unix_us, plan.loaded.scenario.compression),
                endpoints: endpoints.clone(),
                trust: trust.clone(),
                sources: sources.clone(),
                run: spec.run,
                history_dir: spec.history_dir.clone(),
                part: format!("{}-t{thread}", spec.part),
                history_bytes_max: bytes_max.map(|bytes| bytes / u64::from(loop_count)),
                mode: mode.clone(),
                board: board.clone(),
            };
            let builder = std::thread::Builder::new().name(format!("fleet-{thread}"));
            worker.shared_stats.push(board);
            worker
                .event_loops
                .push(builder.spawn(move || event_loop::run(loop_spec))?);
        }
        Ok(worker)
    }

    pub fn set_mode(&self, mode: DriveMode) {
        self.mode.store(mode as u8, Ordering::Relaxed);
    }

    /// Moves the statistics collected since the last call into `into`.
    pub fn take(&self, into: &mut LoadStats) -> GeneratorSnapshot {
        let is_finished = self.event_loops.iter().all(JoinHandle::is_finished);
        let snapshots = self.shared_stats.iter().map(|board| board.take(into));
        GeneratorSnapshot {
            is_finished,
            ..GeneratorSnapshot::merge(snapshots)
        }
    }

    /// Waits for the event loops, which must already have been stopped. Returns the number of records written.
    ///
    /// # Errors
    /// Fails if an event loop failed; its history part then ends early.
    pub fn join(mut self) -> io::Result<u64> {
        let mut records = 0;
        for handle in self.event_loops.drain(..) {
            records += handle
                .join()
                .map_err(|_| io::Error::other("a simulator thread panicked"))??;
        }
        Ok(records)
    }
}

impl Drop for FleetWorker {
    fn drop(&mut self) {
        self.set_mode(DriveMode::Abort);
    }
}
