//! The serialized form of one time window of statistics, as stored on disk and sent between processes.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use node_formats::latency::HistogramPairs;
use serde::{Deserialize, Serialize};

use crate::drive::requests::RequestStats;
use crate::drive::stats::{DeviceStateCounts, LoadCounters, LoadStats};

/// Statistics from `from_us` to `to_us`, in real µs since the start of the run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StatsWindow {
    pub from_us: u64,
    pub to_us: u64,
    /// Sent by workers and never stored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub published: Vec<crate::consumer::PublishedMessage>,
    pub counts: LoadCounters,
    pub states: DeviceStateCounts,
    pub latency: HistogramPairs,
    pub lag: HistogramPairs,
    /// Time that abandoned messages had waited.
    #[serde(default)]
    pub waited: HistogramPairs,
    #[serde(default)]
    pub report_latency: HistogramPairs,
    #[serde(default)]
    pub connect_time: HistogramPairs,
    #[serde(default)]
    pub requests: RequestStats,
    #[serde(default)]
    pub errors: BTreeMap<String, u64>,
}

impl StatsWindow {
    pub fn of(tally: &LoadStats, states: DeviceStateCounts, from_us: u64, to_us: u64) -> Self {
        Self {
            from_us,
            to_us,
            published: tally.published.clone(),
            counts: tally.counts,
            states,
            latency: (&tally.latency).into(),
            lag: (&tally.lag).into(),
            waited: (&tally.waited).into(),
            report_latency: (&tally.report_latency).into(),
            connect_time: (&tally.connect_time).into(),
            requests: tally.requests.clone(),
            errors: tally.errors.clone(),
        }
    }

    /// Adds this window's statistics to `into`.
    pub fn add_to(&self, into: &mut LoadStats) {
        into.published.extend_from_slice(&self.published);
        into.counts.add(&self.counts);
        into.requests.add(&self.requests);
        self.latency.add_to(&mut into.latency);
        self.lag.add_to(&mut into.lag);
        self.waited.add_to(&mut into.waited);
        self.report_latency.add_to(&mut into.report_latency);
        self.connect_time.add_to(&mut into.connect_time);
        for (kind, count) in &self.errors {
            *into.errors.entry(kind.clone()).or_default() += count;
        }
    }

    /// The latencies of the messages that were acknowledged or abandoned in this window, and the ages of those that
    /// still wait at its end, in µs. Acknowledgements alone would hide an outage.
    pub fn due_latency(&self) -> Histogram<u64> {
        let mut ended = self.latency.histogram();
        self.waited.add_to(&mut ended);
        self.states.backlog.telemetry.merged_with(&ended)
    }

    pub fn seconds(&self) -> f64 {
        (self.to_us.saturating_sub(self.from_us)) as f64 / 1e6
    }
}

#[cfg(test)]
mod tests {
    use node_formats::latency::histogram;

    use super::*;
    use crate::payloads::SeededRng;

    #[test]
    fn due_latency_rises_during_an_outage() {
        let mut tally = LoadStats::default();
        tally.latency.record_n(1_000, 50).unwrap();
        let p99 = |states| {
            StatsWindow::of(&tally, states, 0, 1)
                .due_latency()
                .value_at_quantile(0.99)
        };
        let mut states = DeviceStateCounts::default();
        assert_eq!(p99(states), 1_000);
        states.backlog.telemetry.record(8_000_000, 50);
        // Ages are rounded down by at most a fifth.
        assert!(p99(states) >= 6_400_000);
    }

    /// Serialization preserves the percentiles.
    #[test]
    fn histograms_round_trip_as_pairs() {
        let mut rng = SeededRng::new(4);
        let mut full = histogram();
        for _ in 0..20_000 {
            full.saturating_record((rng.exponential() * 5_000.0) as u64 + 1);
        }
        let text = serde_json::to_string(&HistogramPairs::from(&full)).unwrap();
        let decoded = serde_json::from_str::<HistogramPairs>(&text).unwrap().histogram();
        assert_eq!(decoded, full);
    }
}
