//! What the edge knows about earlier errors of its clock. Upstream needs them to decide whether an erasure selects a
//! record of an earlier process, because the clock may have been corrected since.

use std::path::Path;

use actors::time::{ClockSteps, Timestamp};
use actors::wire::codec;
use cluster::CLOCK_OFFSET_MAX_MS;
use serde::{Deserialize, Serialize};

use super::EdgeUplink;
use crate::lock;
use crate::protocol::ClockError;

/// The leading dot keeps it from counting as data of a node.
const FILE: &str = ".edge-clock";
/// Of each list; the oldest are forgotten.
const ENTRIES_MAX: usize = 8;
const TOLERANCE_MS: i64 = CLOCK_OFFSET_MAX_MS.cast_signed();

/// An offset is what must be added to the clock, in milliseconds. It is negative if the clock is ahead.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClockHistory {
    /// Each change of the offset that a contact has shown, with the time upstream. Oldest first.
    measured: Vec<(Timestamp, i64)>,
    /// The readings at which the clock stood still for a restart, because the machine's clock was earlier. Each has the
    /// offset that was last measured by then.
    pauses: Vec<(Timestamp, i64)>,
}

impl ClockHistory {
    /// Empty if the file is missing or damaged.
    pub fn load(data_dir: Option<&Path>) -> Self {
        let bytes = data_dir.and_then(|dir| std::fs::read(dir.join(FILE)).ok());
        bytes.and_then(|bytes| codec::open(&bytes).ok()).unwrap_or_default()
    }

    fn last_offset_ms(&self) -> i64 {
        self.measured.last().map_or(0, |entry| entry.1)
    }

    fn measure(&mut self, upstream: Timestamp, offset_ms: i64) {
        if offset_ms.abs_diff(self.last_offset_ms()) > CLOCK_OFFSET_MAX_MS {
            push_bounded(&mut self.measured, (upstream, offset_ms));
        }
    }

    fn pause(&mut self, reading: Timestamp) {
        let entry = (reading, self.last_offset_ms());
        push_bounded(&mut self.pauses, entry);
    }

    /// `offset_ms` is the current offset.
    fn errors(&self, mut offset_ms: i64, steps: &ClockSteps) -> Vec<ClockError> {
        // Going back through the steps gives the periods in which the clock was ahead.
        let (mut periods, mut to) = (Vec::new(), Timestamp(u64::MAX));
        for step in steps.recorded().iter().rev() {
            periods.push((step.to, to, offset_ms));
            offset_ms = offset_ms.min(0) + step.to.0.cast_signed() - step.from.0.cast_signed();
            to = step.from;
        }
        periods.push((Timestamp(0), to, offset_ms));
        periods.retain(|period| period.2 < -TOLERANCE_MS);

        let mut errors = Vec::new();
        for (from, to, offset_ms) in periods {
            let error = |to, offset_ms| ClockError { from, to, offset_ms };
            errors.push(error(to, Some(offset_ms)));
            // Before a pause it was further ahead by the unknown downtime, unless a contact had shown by how much.
            let pauses = self.pauses.iter().filter(|pause| (from..=to).contains(&pause.0));
            let unmeasured = pauses.filter(|pause| offset_ms < pause.1 - TOLERANCE_MS);
            errors.extend(unmeasured.map(|pause| pause.0).max().map(|to| error(to, None)));
        }
        for (index, (_, offset_ms)) in self.measured.iter().enumerate() {
            if offset_ms.unsigned_abs() > CLOCK_OFFSET_MAX_MS {
                let until = self.measured.get(index + 1).map_or(u64::MAX, |next| next.0 .0);
                errors.push(ClockError {
                    from: Timestamp(0),
                    to: Timestamp(until.saturating_add_signed(-offset_ms)),
                    offset_ms: Some(*offset_ms),
                });
            }
        }
        errors
    }
}

impl EdgeUplink {
    /// What must be added to the edge's clock now, as far as the edge knows.
    pub(super) fn clock_offset_ms(&self) -> i64 {
        self.best_time().0.cast_signed() - self.cluster.clock().now().0.cast_signed()
    }

    pub(super) fn clock_errors(&self) -> Vec<ClockError> {
        let (offset_ms, steps) = (self.clock_offset_ms(), self.cluster.clock().steps());
        lock(&self.clock_history).errors(offset_ms, &steps)
    }

    /// Call it once, before the first contact.
    pub(super) async fn record_clock_start(&self) {
        let downtime = self.cluster.clock().downtime();
        if let Some((stopped, _)) = downtime.filter(|(stopped, started)| started <= stopped) {
            self.change_clock_history(|history| history.pause(stopped)).await;
        }
    }

    /// Call it after each contact.
    pub(super) async fn record_clock_offset(&self) {
        let (upstream, offset_ms) = (self.best_time(), self.clock_offset_ms());
        self.change_clock_history(|history| history.measure(upstream, offset_ms))
            .await;
    }

    async fn change_clock_history(&self, change: impl FnOnce(&mut ClockHistory)) {
        let changed = {
            let mut history = lock(&self.clock_history);
            let old = history.clone();
            change(&mut history);
            (*history != old).then(|| codec::seal(&*history))
        };
        if let Some((dir, bytes)) = self.settings.host.data_dir.as_ref().zip(changed) {
            if let Err(error) = super::site_trust::replace_file(dir, FILE, bytes).await {
                tracing::warn!(%error, "failed to record the error of the edge's clock");
            }
        }
    }
}

fn push_bounded(list: &mut Vec<(Timestamp, i64)>, entry: (Timestamp, i64)) {
    list.push(entry);
    list.drain(..list.len().saturating_sub(ENTRIES_MAX));
}

#[cfg(test)]
mod tests {
    use actors::time::ClockStep;

    use super::*;

    const DAY_MS: i64 = 86_400_000;

    fn day(number: i64) -> Timestamp {
        Timestamp((number * DAY_MS).cast_unsigned())
    }

    /// A record of an earlier process has the reading 103. The last contact was on day 100, and today is day 110.
    #[test]
    fn an_error_is_known_after_the_clock_was_corrected() {
        for (case, measured, pause, step, offset, expected) in [
            ("always right", 0, None, None, 0, &[][..]),
            ("right, and off for days", 0, None, Some((105, 109)), 0, &[]),
            ("no battery", 0, Some(104), None, 2, &[]),
            ("ahead, then off for longer", -2, None, None, 0, &[Some(-2)]),
            ("set back", 0, None, Some((104, 102)), 0, &[Some(-2)]),
            ("set back long ago", 0, None, Some((54, 52)), 0, &[]),
            (
                "set back while off",
                0,
                Some(104),
                Some((104, 103)),
                0,
                &[Some(-1), None],
            ),
            (
                "about to be set back",
                0,
                Some(104),
                None,
                -1,
                &[Some(-1), None, Some(-1)],
            ),
            (
                "measured, set back while off",
                -2,
                Some(104),
                Some((104, 103)),
                0,
                &[Some(-1), Some(-2)],
            ),
        ] {
            let (mut history, mut steps) = (ClockHistory::default(), ClockSteps::default());
            history.measure(day(100), measured * DAY_MS);
            if let Some(reading) = pause {
                history.pause(day(reading));
            }
            if let Some((from, to)) = step {
                steps.push(ClockStep {
                    from: day(from),
                    to: day(to),
                });
            }
            history.measure(day(110), offset * DAY_MS);
            let errors = history.errors(offset * DAY_MS, &steps);
            let applying = errors.iter().filter(|it| (it.from..=it.to).contains(&day(103)));
            let days = applying.map(|it| it.offset_ms.map(|ms| ms / DAY_MS));
            let ahead = Vec::from_iter(days.filter(|days| *days < Some(0)));
            assert_eq!(ahead, expected, "{case}");
        }
    }
}
