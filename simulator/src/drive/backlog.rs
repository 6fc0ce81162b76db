//! The backlog: operations that are due but not yet answered, by age.
//!
//! A latency is known only when a response arrives, so a stalled server produces none. The age of a waiting operation
//! is a lower bound of its latency. Event loops sample their devices periodically, which costs nothing per message.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::context::DriveContext;
use super::device::{SimDevice, SimDeviceState};
use super::in_flight::SimPublishKind;

/// Ages are counted in units of 1,024 µs, in four buckets per doubling, up to two hours.
const UNIT_SHIFT: u32 = 10;
const BUCKETS: usize = 88;
/// Number of age groups into which the unsent messages of a stream are divided.
const UNSENT_GROUPS: u64 = 8;

/// The waiting operations of a thread, a worker or the entire fleet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backlog {
    /// Telemetry in flight, or unsent for lack of a connection or of window capacity. Planned offline periods are
    /// excluded.
    pub telemetry: BacklogAges,
    pub connects: BacklogAges,
    pub twins: BacklogAges,
    pub methods: BacklogAges,
}

impl Backlog {
    pub fn add(&mut self, other: &Self) {
        self.telemetry.add(&other.telemetry);
        self.connects.add(&other.connects);
        self.twins.add(&other.twins);
        self.methods.add(&other.methods);
    }
}

/// The ages of waiting operations. The oldest is exact; the others are rounded down by at most a fifth or 1 ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(u64, u64)>", into = "Vec<(u64, u64)>")]
pub struct BacklogAges {
    counts: [u32; BUCKETS],
    oldest_us: u64,
}

impl Default for BacklogAges {
    fn default() -> Self {
        Self {
            counts: [0; BUCKETS],
            oldest_us: 0,
        }
    }
}

impl BacklogAges {
    pub fn record(&mut self, age_us: u64, count: u64) {
        if count > 0 {
            let total = &mut self.counts[bucket(age_us)];
            *total = total.saturating_add(u32::try_from(count).unwrap_or(u32::MAX));
            self.oldest_us = self.oldest_us.max(age_us);
        }
    }

    pub fn add(&mut self, other: &Self) {
        other.ages().for_each(|(age_us, count)| self.record(age_us, count));
    }

    pub fn count(&self) -> u64 {
        self.counts.iter().copied().map(u64::from).sum()
    }

    /// Age of the oldest operation, in µs; 0 if none is waiting.
    pub fn oldest_us(&self) -> u64 {
        self.oldest_us
    }

    /// Number of operations that are known to have waited for longer than `limit_us`.
    pub fn older_than(&self, limit_us: u64) -> u64 {
        let older = self.ages().filter(|(age_us, _)| *age_us > limit_us);
        older.map(|(_, count)| count).sum()
    }

    /// Returns the latencies of everything that was due: `answered`, and the waiting operations with their ages.
    pub fn merged_with(&self, answered: &Histogram<u64>) -> Histogram<u64> {
        let mut due = answered.clone();
        for (age_us, count) in self.ages() {
            due.saturating_record_n(age_us.max(1), count);
        }
        due
    }

    /// Pairs of age in µs and count, youngest first.
    fn ages(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let last = bucket(self.oldest_us);
        let others = (0..=last).map(move |at| {
            let count = u64::from(self.counts[at]).saturating_sub(u64::from(at == last));
            (lower_bound_us(at), count)
        });
        let oldest = (self.oldest_us, u64::from(self.counts[last] > 0));
        others.chain([oldest]).filter(|(_, count)| *count > 0)
    }
}

impl From<Vec<(u64, u64)>> for BacklogAges {
    fn from(pairs: Vec<(u64, u64)>) -> Self {
        let mut ages = Self::default();
        pairs.into_iter().for_each(|(age_us, count)| ages.record(age_us, count));
        ages
    }
}

impl From<BacklogAges> for Vec<(u64, u64)> {
    fn from(ages: BacklogAges) -> Self {
        ages.ages().collect()
    }
}

fn bucket(age_us: u64) -> usize {
    let units = age_us >> UNIT_SHIFT;
    let shift = (units | 4).ilog2() - 2;
    (shift as usize * 4 + (units >> shift) as usize).min(BUCKETS - 1)
}

fn lower_bound_us(bucket: usize) -> u64 {
    let shift = (bucket / 4).saturating_sub(1);
    ((bucket - shift * 4) as u64) << shift << UNIT_SHIFT
}

impl SimDevice {
    /// Adds the operations for which this device is waiting.
    pub fn sample_backlog(&self, backlog: &mut Backlog, cx: &DriveContext) {
        use SimDeviceState::{Done, Offline, Waiting};
        if self.is_rival || self.session.is_ending || matches!(self.state, Waiting | Offline { .. } | Done) {
            return;
        }
        let age_us = |since_us: u64| cx.now_us.saturating_sub(since_us);
        for flight in self.in_flight.iter() {
            if flight.kind == SimPublishKind::Telemetry {
                backlog.telemetry.record(age_us(flight.intended_us), 1);
            }
        }
        if let Some(since_us) = self.connect_started_us {
            backlog.connects.record(age_us(since_us), 1);
        }
        let report_us = self.twin.flight.as_ref().map(|report| report.intended_us);
        for since_us in [report_us, self.unsent_report_us(cx), self.twin.read_sent_us]
            .into_iter()
            .flatten()
        {
            backlog.twins.record(age_us(since_us), 1);
        }
        let now = cx.scenario_now_us();
        if !cx.is_closed_loop() && self.due.peek().is_some_and(|(at_us, ..)| at_us <= now) {
            self.sample_unsent(&mut backlog.telemetry, cx);
        }
    }

    /// The intended time of a periodic twin report that is due but not sent, in real µs.
    pub fn unsent_report_us(&self, cx: &DriveContext) -> Option<u64> {
        let due = self.twin.report_due_us;
        let is_due = due < cx.scenario_now_us().min(cx.plan.curve.end_us());
        is_due.then(|| self.offline_periods.intended_us(cx.clock.real_us(due)))
    }

    /// Unsent messages do not exist yet, so their number is computed from each stream's interval.
    fn sample_unsent(&self, ages: &mut BacklogAges, cx: &DriveContext) {
        let until = cx.scenario_now_us().min(cx.plan.curve.end_us());
        let cursors = self.subjects.iter().flat_map(|subject| &subject.cursors);
        for cursor in cursors.filter(|cursor| cursor.at_us <= until) {
            let stream = &self.fleet.streams[usize::from(cursor.stream)];
            let due_by = |at_us| cursor.count_due_by(at_us, stream, &cx.plan.curve, self.plan.at);
            let groups = due_by(until).min(UNSENT_GROUPS);
            let mut counted = 0;
            for group in 0..=groups {
                let at_us = cursor.at_us + (until - cursor.at_us) * group / groups;
                let intended_us = self.offline_periods.intended_us(cx.clock.real_us(at_us));
                let due = due_by(at_us).max(counted);
                ages.record(cx.now_us.saturating_sub(intended_us), due - counted);
                counted = due;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payloads::SeededRng;

    /// An overstated age would abort a run that is within its thresholds.
    #[test]
    fn ages_are_close_lower_bounds() {
        let mut rng = SeededRng::new(1);
        for _ in 0..10_000 {
            let age_us = rng.below(3_600_000_000) >> rng.below(32);
            let bound_us = lower_bound_us(bucket(age_us));
            assert!(bound_us <= age_us && age_us <= bound_us * 5 / 4 + 1_024, "{age_us}");
        }
    }

    #[test]
    fn backlogs_of_workers_add_up() {
        let mut total = BacklogAges::default();
        for pairs in [vec![], vec![(0, 2), (3_000_000, 5)], vec![(u64::MAX, 1), (700_000, 4)]] {
            let sent = BacklogAges::from(pairs);
            let received = serde_json::from_str(&serde_json::to_string(&sent).unwrap()).unwrap();
            assert_eq!(sent, received);
            total.add(&received);
        }
        assert_eq!(
            (total.count(), total.older_than(1_000_000), total.oldest_us()),
            (12, 6, u64::MAX)
        );
    }
}
