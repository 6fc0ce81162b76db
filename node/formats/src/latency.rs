//! Latency histograms, and their form in the files of a load test.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

/// Upper limit of the latency histograms: one hour, in µs. Longer latencies are recorded as this value.
const LATENCY_MAX_US: u64 = 3_600_000_000;

/// Creates an empty histogram of µs values with three significant digits.
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_MAX_US, 3).expect("the bounds are constants in range")
}

/// A histogram of µs as (value, count) pairs. The conversion is lossless.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct HistogramPairs(pub Vec<(u64, u64)>);

impl From<&Histogram<u64>> for HistogramPairs {
    fn from(histogram: &Histogram<u64>) -> Self {
        let pairs = histogram.iter_recorded();
        Self(
            pairs
                .map(|step| (step.value_iterated_to(), step.count_at_value()))
                .collect(),
        )
    }
}

impl HistogramPairs {
    pub fn add_to(&self, into: &mut Histogram<u64>) {
        for (value, count) in &self.0 {
            let _ = into.record_n(*value, *count);
        }
    }

    pub fn histogram(&self) -> Histogram<u64> {
        let mut full = histogram();
        self.add_to(&mut full);
        full
    }
}
