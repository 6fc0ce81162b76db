//! Detects a rule whose `raise` condition always evaluates to NULL, for example because of a misspelt name or a
//! comparison of text with a number. The counters are local to a node and start when it loads the rule. No decision
//! depends on them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

#[derive(Debug, Default)]
pub struct UndecidedCounter {
    has_decided: AtomicBool,
    undecided: AtomicU64,
}

impl UndecidedCounter {
    /// Records an evaluation. After the first definite result, threads only read the shared state.
    pub(super) fn record(&self, is_decided: bool) {
        match (self.has_decided.load(Ordering::Relaxed), is_decided) {
            (true, _) => {}
            (false, true) => self.has_decided.store(true, Ordering::Relaxed),
            (false, false) => {
                self.undecided.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// The number of NULL results, or `None` if any evaluation was true or false.
    pub fn undecided(&self) -> Option<u64> {
        (!self.has_decided.load(Ordering::Relaxed)).then(|| self.undecided.load(Ordering::Relaxed))
    }
}
