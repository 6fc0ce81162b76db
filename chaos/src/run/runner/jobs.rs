//! Keeps the fleet running until the devices that must finish a job have a result. The audit checks those results.

use std::time::{Duration, Instant};

use simulator::run::directory::RunDir;
use simulator::run::jobs::{SimJobRecord, FILE};

use super::{DrillRunner, VerdictCause};

impl DrillRunner<'_> {
    pub(super) fn await_required_devices(&mut self, began: Instant, bound: Duration) -> Result<(), VerdictCause> {
        let run = RunDir(self.options.out.join("run"));
        loop {
            let notes: Vec<SimJobRecord> = run.read_json(FILE).unwrap_or_default();
            if !notes.iter().any(SimJobRecord::is_awaited) || began.elapsed() >= bound {
                return Ok(());
            }
            self.tick()?;
        }
    }
}
