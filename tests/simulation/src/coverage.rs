//! Records which paths a run reached: the nodes' counters and log messages, and events of the simulated machines.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use metrics::{Counter, CounterFn, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};

/// Labels that identify an instance instead of a path.
const IGNORED_LABELS: [&str; 4] = ["shard", "peer", "tenant", "rule"];

thread_local! {
    static REACHED: RefCell<BTreeSet<String>> = const { RefCell::new(BTreeSet::new()) };
}

pub fn count(path: &str) {
    REACHED.with_borrow_mut(|reached| {
        if !reached.contains(path) {
            reached.insert(path.to_owned());
        }
    });
}

pub fn reached() -> BTreeSet<String> {
    REACHED.with_borrow(Clone::clone)
}

/// Records every counter that is incremented, and discards all other metrics.
pub struct CoverageRecorder;

struct CoverageCounter(String);

impl CounterFn for CoverageCounter {
    fn increment(&self, value: u64) {
        if value > 0 {
            count(&self.0);
        }
    }

    fn absolute(&self, value: u64) {
        self.increment(value);
    }
}

impl Recorder for CoverageRecorder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        let mut path = key.name().to_owned();
        for label in key.labels().filter(|label| !IGNORED_LABELS.contains(&label.key())) {
            path.extend([" ", label.key(), "=", label.value()]);
        }
        Counter::from_arc(Arc::new(CoverageCounter(path)))
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}
