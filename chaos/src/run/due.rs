//! Availability and latency of the messages that were due in an interval, whether or not they were sent or answered.
//! Counting only acknowledged messages would hide an outage.

use hdrhistogram::Histogram;
use node_formats::latency::histogram;
use node_formats::numbers::millis;
use simulator::drive::backlog::BacklogAges;
use simulator::drive::stats::LoadStats;
use simulator::history::{HistoryOp, SimOpOutcome};

use crate::check::SERVED_US;

/// The latency of a message that was refused, dropped or never answered.
pub const UNBOUNDED: u64 = u64::MAX;

#[derive(Clone)]
pub struct DueMessages {
    /// Latencies of the acknowledged messages, in µs.
    acked: Histogram<u64>,
    /// Refused, dropped or never answered.
    failed: u64,
    waiting: BacklogAges,
}

impl Default for DueMessages {
    fn default() -> Self {
        Self {
            acked: histogram(),
            failed: 0,
            waiting: BacklogAges::default(),
        }
    }
}

impl DueMessages {
    /// Adds a telemetry message from the history.
    pub fn add_op(&mut self, op: &HistoryOp) {
        match op.outcome {
            SimOpOutcome::Ok => self.acked.saturating_record(op.latency_us().max(1)),
            // QoS 0, or dropped during a planned offline period: the device did not wait for the cluster.
            SimOpOutcome::Unknown | SimOpOutcome::Dropped if op.unconfirmed || op.latency_us() == 0 => {}
            _ => self.failed += 1,
        }
    }

    /// Adds live statistics, `elapsed_us` into the interval. Messages that took longer were due before the interval.
    pub fn add_live(&mut self, recent: &LoadStats, waiting: &BacklogAges, elapsed_us: u64) {
        for step in recent
            .latency
            .iter_recorded()
            .filter(|step| step.value_iterated_to() <= elapsed_us)
        {
            self.acked
                .saturating_record_n(step.value_iterated_to(), step.count_at_value());
        }
        self.failed += recent.counts.refused + recent.waited.len();
        self.waiting = *waiting;
    }

    /// The fraction that was acknowledged in time; `None` without data.
    pub fn availability(&self) -> Option<f64> {
        let (served, due) = self.served_of_due();
        (due > 0).then(|| served as f64 / due as f64)
    }

    /// The numerator and the denominator of [`Self::availability`].
    pub fn served_of_due(&self) -> (u64, u64) {
        let due = self.acked.len() + self.failed + self.waiting.older_than(SERVED_US);
        (self.acked.count_between(0, SERVED_US), due)
    }

    /// The longest wait in µs, like [`Self::p99_us`].
    pub fn max_us(&self) -> Option<u64> {
        let latency = self.waiting.merged_with(&self.acked);
        (self.failed > 0)
            .then_some(UNBOUNDED)
            .or((!latency.is_empty()).then(|| latency.max()))
    }

    /// The p99 latency in µs, in which a waiting message counts with its age; `None` without data.
    pub fn p99_us(&self) -> Option<u64> {
        let latency = self.waiting.merged_with(&self.acked);
        let (due, mut rank) = (latency.len() + self.failed, 0);
        let at_rank = latency.iter_recorded().find(|step| {
            rank += step.count_at_value();
            rank * 100 >= due * 99
        });
        (due > 0).then(|| at_rank.map_or(UNBOUNDED, |step| step.value_iterated_to()))
    }
}

pub fn describe_max(us: u64) -> String {
    match us {
        UNBOUNDED => "longest wait unbounded (a message was never acknowledged)".into(),
        us => format!("longest wait {}", millis(us as f64 / 1e3)),
    }
}

pub fn describe_p99(us: u64) -> String {
    match us {
        UNBOUNDED => "latency p99 unbounded (over 1 % of the messages failed)".into(),
        us => format!("latency p99 {}", millis(us as f64 / 1e3)),
    }
}

#[cfg(test)]
mod tests {
    use simulator::history::SimOpKind;

    use super::*;

    /// Each row has the outcome and latency of a message that follows one fast acknowledgement.
    #[test]
    fn failed_messages_count() {
        for (outcome, done_us, expected) in [
            (SimOpOutcome::Ok, 900, (1.0, 900)),
            (SimOpOutcome::Refused(0x97), 1, (0.5, UNBOUNDED)),
            (SimOpOutcome::Unknown, 900, (0.5, UNBOUNDED)),
            (SimOpOutcome::Dropped, 900, (0.5, UNBOUNDED)),
            (SimOpOutcome::Dropped, 0, (1.0, 1)),
        ] {
            let (mut due, fast) = (DueMessages::default(), HistoryOp::new(0, SimOpKind::Telemetry, 1));
            assert_eq!((due.availability(), due.p99_us()), (None, None));
            due.add_op(&fast);
            due.add_op(&HistoryOp {
                outcome,
                done_us,
                ..fast
            });
            assert_eq!(due.availability().zip(due.p99_us()), Some(expected), "{outcome:?}");
        }
    }

    #[test]
    fn waiting_messages_count_with_their_age() {
        let (mut due, mut waiting) = (DueMessages::default(), BacklogAges::default());
        waiting.record(5_000_000, 10);
        due.add_live(&LoadStats::default(), &waiting, u64::MAX);
        assert_eq!(due.availability(), Some(0.0));
        assert!(due.p99_us() >= Some(5_000_000));
    }
}
