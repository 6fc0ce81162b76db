//! The times at which the other stamp may have had usage that it did not replicate before a forced failover.

use serde::{Deserialize, Serialize};

use crate::api::FailoverUsage;

/// More failovers are merged.
const FAILOVERS_MAX: usize = 16;

/// The order of fields is part of the storage format.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct UnreplicatedTime {
    /// Inclusive quarter-hours.
    from: u32,
    to: u32,
    usage: FailoverUsage,
}

/// Oldest first.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct FailoverHistory(Vec<UnreplicatedTime>);

impl FailoverHistory {
    pub fn add(&mut self, from: u32, to: u32) {
        let usage = FailoverUsage::Pending;
        self.0.push(UnreplicatedTime { from, to, usage });
        if self.0.len() > FAILOVERS_MAX {
            let (first, second) = (self.0.remove(0), &mut self.0[0]);
            (second.from, second.to) = (first.from.min(second.from), first.to.max(second.to));
            second.usage = first.usage.max(second.usage);
        }
    }

    /// Ends the pending recoveries.
    pub fn settle(&mut self, outcome: FailoverUsage) {
        let pending = self.0.iter_mut().filter(|it| it.usage == FailoverUsage::Pending);
        pending.for_each(|it| it.usage = outcome);
    }

    /// The worst outcome from the quarter-hour `from` until before `to`.
    pub fn within(&self, from: u32, to: u32) -> Option<FailoverUsage> {
        let overlapping = self.0.iter().filter(|it| it.from < to && from <= it.to);
        overlapping.map(|it| it.usage).max()
    }
}
