//! Keeps the fleet running while its jobs are in progress. Otherwise their executions would fail because the drill ended.

use std::time::{Duration, Instant};

use simulator::run::directory::RunDir;
use simulator::run::jobs::{SimJobRecord, FILE};

use super::{DrillRunner, VerdictCause};

impl DrillRunner<'_> {
    pub(super) fn await_jobs(&mut self, began: Instant, bound: Duration) -> Result<(), VerdictCause> {
        let run = RunDir(self.options.out.join("run"));
        loop {
            let notes: Vec<SimJobRecord> = run.read_json(FILE).unwrap_or_default();
            let is_running = |job: &SimJobRecord| {
                if job.required.is_empty() {
                    job.status
                        .as_ref()
                        .is_some_and(|status| status.state != "stopped" && status.unfinished() > 0)
                } else {
                    job.is_awaited()
                }
            };
            if !notes.iter().any(is_running) || began.elapsed() >= bound {
                return Ok(());
            }
            self.tick()?;
        }
    }
}
