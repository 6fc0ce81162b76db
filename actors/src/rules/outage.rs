//! Times in which the cluster could not receive a device's messages, so that its silence proves nothing
//! (`docs/adr/0080`).

use super::RECONNECT_GRACE_MS;
use crate::time::Timestamp;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outage {
    /// 0: there was none.
    pub end: Timestamp,
    pub duration_ms: u64,
}

impl Outage {
    const NONE: Self = Self {
        end: Timestamp(0),
        duration_ms: 0,
    };

    /// How long after the end no silence alarm is raised: as long as the outage lasted, and long enough to reconnect,
    /// but no longer than the rule itself waits.
    pub fn grace_ms(&self, silent_ms: u64) -> u64 {
        self.duration_ms.max(RECONNECT_GRACE_MS).min(silent_ms)
    }
}

/// What the leader of a shard knows of recent outages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecentOutages {
    /// The change of leader by which it began to serve.
    pub takeover: Outage,
    /// A time in which it knew no leader of the shard.
    pub leaderless: Outage,
    /// The time before its process started.
    pub downtime: Outage,
}

impl RecentOutages {
    pub const NONE: Self = Self {
        takeover: Outage::NONE,
        leaderless: Outage::NONE,
        downtime: Outage::NONE,
    };

    /// The end of the last outage that overlaps a window.
    pub fn overlapping(&self, (from, to): (Timestamp, Timestamp)) -> Option<Timestamp> {
        let overlaps = |outage: &Outage| outage.duration_ms > 0 && outage.end.minus_millis(outage.duration_ms) < to;
        self.after(from).filter(overlaps).map(|outage| outage.end).max()
    }

    /// Those that ended after `heard_at`.
    pub fn after(&self, last_active: Timestamp) -> impl Iterator<Item = Outage> {
        let all = [self.takeover, self.leaderless, self.downtime];
        all.into_iter().filter(move |outage| outage.end > last_active)
    }
}
