//! Periods in which the cluster could not receive a device's messages, and which must not count as device inactivity
//! (`docs/internals/adr/0080`).

use super::RECONNECT_GRACE_MS;
use crate::time::Timestamp;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outage {
    /// 0 if there was no outage.
    pub end: Timestamp,
    pub duration_ms: u64,
}

impl Outage {
    const NONE: Self = Self {
        end: Timestamp(0),
        duration_ms: 0,
    };

    /// How long after the outage no inactivity alarm is raised: the length of the outage, at least the reconnect grace
    /// period, and at most the rule's own duration.
    pub fn grace_ms(&self, silent_ms: u64) -> u64 {
        self.duration_ms.max(RECONNECT_GRACE_MS).min(silent_ms)
    }
}

/// The recent outages known to the leader of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecentOutages {
    /// The leader change that made this node the leader.
    pub takeover: Outage,
    /// A period in which this node knew no leader of the shard.
    pub leaderless: Outage,
    /// The downtime before this process started.
    pub downtime: Outage,
    /// Set for a device that connects through an edge.
    pub edge: Option<crate::edge::EdgeContact>,
}

impl RecentOutages {
    pub const NONE: Self = Self {
        takeover: Outage::NONE,
        leaderless: Outage::NONE,
        downtime: Outage::NONE,
        edge: None,
    };

    /// The end of the last outage that overlaps a window.
    pub fn overlapping(&self, (from, to): (Timestamp, Timestamp)) -> Option<Timestamp> {
        let overlaps = |outage: &Outage| outage.duration_ms > 0 && outage.end.minus_millis(outage.duration_ms) < to;
        self.after(from).filter(overlaps).map(|outage| outage.end).max()
    }

    /// The outages that ended after `last_active`.
    pub fn after(&self, last_active: Timestamp) -> impl Iterator<Item = Outage> {
        let all = [self.takeover, self.leaderless, self.downtime];
        all.into_iter().filter(move |outage| outage.end > last_active)
    }
}
