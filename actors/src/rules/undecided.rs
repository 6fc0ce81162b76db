//! Notices a rule that is always wrong: one whose `raise` has never been true or false, because a name is misspelt, or it
//! compares text with a number. Known to one node, since it has read the rule; no decision depends on it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

#[derive(Debug, Default)]
pub struct UndecidedCounter {
    has_decided: AtomicBool,
    undecided: AtomicU64,
}

impl UndecidedCounter {
    /// Once the rule has decided something, threads only read here.
    pub(super) fn record(&self, is_decided: bool) {
        match (self.has_decided.load(Ordering::Relaxed), is_decided) {
            (true, _) => {}
            (false, true) => self.has_decided.store(true, Ordering::Relaxed),
            (false, false) => {
                self.undecided.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// How often nothing could be said; `None`: at least once something could.
    pub fn undecided(&self) -> Option<u64> {
        (!self.has_decided.load(Ordering::Relaxed)).then(|| self.undecided.load(Ordering::Relaxed))
    }
}
