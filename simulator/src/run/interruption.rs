//! Records what a resumed run has not tested, so that an interruption cannot hide an outage or most of the load.

use node_formats::numbers::{format_duration, grouped};
use serde::{Deserialize, Serialize};

use super::directory::{RunDir, RunFile};
use crate::consumer::results;
use crate::scenario::LoadScenario;
use crate::target::stored_run::TestDevicesState;

/// An operation that has waited for this long indicates a stall, in µs.
const STALL_US: u64 = 2_000_000;

/// Totals of all interruptions of a run.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct RunInterruptions {
    /// Planned time in which the generator did not run.
    pub skipped_us: u64,
    /// Operations and deliveries that were still awaited, and whose outcome was never recorded.
    pub unchecked: u64,
    /// The age of the oldest of them.
    pub longest_wait_us: u64,
    /// Time whose messages were not audited, because the run's lease expired and the cluster removed its devices.
    #[serde(default)]
    pub unaudited_us: u64,
}

impl RunInterruptions {
    /// The totals if `run` is resumed `now_us` after its start.
    pub fn on_resume(run: &RunFile, dir: &RunDir, scenario: &LoadScenario, now_us: u64) -> Self {
        let mut total = run.interruptions.unwrap_or_default();
        let devices = TestDevicesState::read(dir).ok().flatten();
        total.unaudited_us = devices.map_or(0, |state| state.unaudited_us);
        let last = dir.windows().unwrap_or_default().pop().unwrap_or_default();
        total.skipped_us += now_us
            .min(run.planned_us)
            .saturating_sub(run.sending_ended_us.unwrap_or(last.to_us));
        // A run that was stopped, rather than killed, has recorded every outcome.
        if run.ended_us.is_none() {
            let backlog = last.states.backlog;
            let operations = [backlog.telemetry, backlog.connects, backlog.twins, backlog.methods]
                .map(|ages| (ages.count(), ages.oldest_us()));
            let deliveries = results::read(dir, scenario)
                .into_iter()
                .map(|it| (it.counts.pending, (it.oldest_pending_ms * 1e3) as u64));
            for (count, wait_us) in deliveries.chain(operations) {
                total.unchecked += count;
                total.longest_wait_us = total.longest_wait_us.max(wait_us);
            }
        }
        total
    }

    pub fn prevents_pass(&self, planned_us: u64) -> bool {
        self.skipped_us + self.unaudited_us > planned_us / 2 || self.longest_wait_us >= STALL_US
    }

    pub fn describe(&self, planned_us: u64) -> String {
        let [skipped, planned, wait] = [self.skipped_us, planned_us, self.longest_wait_us].map(format_duration);
        let mut text = format!("interruptions skipped {skipped} of the planned {planned}");
        if self.unchecked > 0 {
            let count = grouped(self.unchecked);
            text += &format!(", and {count} operations that had waited for up to {wait} were not checked");
        }
        if self.unaudited_us > 0 {
            let time = format_duration(self.unaudited_us);
            text += &format!("; {time} before them were not audited, because the devices were already deleted");
        }
        text
    }
}
