//! Audits the workload of a drill, in a way that a signal can cancel.

use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use simulator::drive::ingest::escape;
use simulator::report::conclude::{conclude, AuditMode};
use simulator::report::SimulatorReport;
use simulator::run::directory::RunDir;
use simulator::run::jobs::{SimJobRecord, FILE};

use super::runner::DrillRunner;
use crate::signals::Signals;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the report, and the reason if the audit is missing from it.
pub(super) fn run(runner: &DrillRunner<'_>, run_dir: &Path) -> (Option<SimulatorReport>, String) {
    let signals = runner.reporter.signals();
    let received = || signals.as_ref().map_or(0, Signals::received);
    // An earlier signal has ended the faults, and the audit still checks what happened until then.
    let before = received();
    if runner.has_ended_early() {
        stop_jobs(runner, run_dir);
    }
    let audit = |dir: &Path, mode| match conclude(dir, mode, &AtomicU64::new(0)) {
        Ok((report, problem)) => (
            Some(report),
            problem.map_or_else(String::new, |error| error.to_string()),
        ),
        Err(error) => (None, error.to_string()),
    };
    let dir = run_dir.to_owned();
    let thread = std::thread::spawn(move || audit(&dir, AuditMode::Now));
    while !thread.is_finished() {
        if received() > before {
            return (audit(run_dir, AuditMode::Cancelled).0, "it was interrupted".into());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    thread.join().unwrap_or_else(|_| (None, "its thread panicked".into()))
}

/// The audit waits for jobs, which cannot finish after their devices have disconnected.
fn stop_jobs(runner: &DrillRunner<'_>, run_dir: &Path) {
    let jobs: Vec<SimJobRecord> = RunDir(run_dir.to_owned()).read_json(FILE).unwrap_or_default();
    let nodes = runner.environment.site.current_nodes();
    for job in jobs {
        let path = format!("/api/v1/jobs/{}/stop", escape(&job.id));
        if let Ok(http) = runner.http.for_tenant(job.tenant.as_deref()) {
            // If no node stops the job, it has ended already, or the audit reports why it cannot be read.
            let _ = nodes.iter().find(|node| http.post(&node.http, &path).is_ok());
        }
    }
}
