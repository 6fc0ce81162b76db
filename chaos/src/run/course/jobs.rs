//! Keeps the fleet running until the devices that must finish a job have a result. The audit judges those results.

use std::time::{Duration, Instant};

use simulator::run::directory::RunDir;
use simulator::run::jobs::{JobNote, FILE};

use super::{Cause, Course};

impl Course<'_> {
    pub(super) fn await_required_devices(&mut self, began: Instant, bound: Duration) -> Result<(), Cause> {
        let run = RunDir(self.options.out.join("run"));
        loop {
            let notes: Vec<JobNote> = run.read_json(FILE).unwrap_or_default();
            if !notes.iter().any(JobNote::is_awaited) || began.elapsed() >= bound {
                return Ok(());
            }
            self.tick()?;
        }
    }
}
