//! Periodically audits a random sample of devices during a run.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::api::runtime;
use super::directory::RunFile;
use crate::audit::{sample, AuditFindings, AuditInput, HttpAuditSource};
use crate::drive::Endpoints;
use crate::payloads::seeded_rng::{salt, SeededRng};
use crate::plan::LoadPlan;

/// A running sampler. Dropping it stops the thread.
pub struct AuditSampler {
    stop: Arc<AtomicBool>,
    found: Arc<Mutex<Vec<AuditFindings>>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl AuditSampler {
    /// Returns `None` if the scenario disables sampling.
    pub fn start(
        plan: &LoadPlan,
        endpoints: &Endpoints,
        history: PathBuf,
        run: &RunFile,
    ) -> std::io::Result<Option<Self>> {
        let audit = plan.loaded.scenario.audit.clone();
        if !audit.enabled || audit.sample_interval.0.is_zero() || endpoints.http.is_empty() {
            return Ok(None);
        }
        let source = HttpAuditSource::new(endpoints, audit.read_deadline.0).map_err(std::io::Error::other)?;
        let (source, runs) = (source.with_run_window(run.begin_unix_us, 0), run.runs.clone());
        let stop = Arc::new(AtomicBool::new(false));
        let found = Arc::new(Mutex::new(Vec::new()));
        let (stopped, shared, plan) = (stop.clone(), found.clone(), plan.clone());
        let thread = std::thread::Builder::new().name("sampler".into()).spawn(move || {
            let Ok(runtime) = runtime() else { return };
            let mut rng = SeededRng::fork(plan.loaded.scenario.seed, &[salt("sampler")]);
            while !wait(audit.sample_interval.0, &stopped) {
                let subjects: Vec<u32> = (0..audit.sample_devices)
                    .map(|_| rng.below(u64::from(plan.roster.subjects())) as u32)
                    .collect();
                let input = AuditInput {
                    plan: &plan,
                    history: &history,
                    runs: &runs,
                    sending_ended_us: 0,
                    restored: &[],
                    scratch: history.join("scratch"),
                    read: &AtomicU64::new(0),
                };
                // A failed read is ignored; the next sample tries again.
                if let Ok(findings) = runtime.block_on(sample(&input, &source, &subjects)) {
                    if let Ok(mut shared) = shared.lock() {
                        shared.push(findings);
                    }
                }
            }
        })?;
        Ok(Some(Self {
            stop,
            found,
            thread: Some(thread),
        }))
    }

    /// Returns the findings since the last call.
    pub fn take(&self) -> Vec<AuditFindings> {
        self.found
            .lock()
            .map(|mut found| std::mem::take(&mut *found))
            .unwrap_or_default()
    }
}

impl Drop for AuditSampler {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Sleeps for `duration`. Returns `true` if a stop was requested.
fn wait(duration: Duration, stop: &AtomicBool) -> bool {
    let mut remaining = duration;
    while !remaining.is_zero() && !stop.load(Ordering::Relaxed) {
        let step = remaining.min(Duration::from_millis(100));
        std::thread::sleep(step);
        remaining -= step;
    }
    stop.load(Ordering::Relaxed)
}
