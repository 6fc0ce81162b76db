//! Measures the progress of a group on its leader: which voters are in sync, and how long commits take.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::Mutex;
use std::time::Duration;

use actors::id::NodeId;
use tokio::time::Instant;

use super::group::RaftGroup;
use super::leader_liveness::allowance;
use super::quorum::ANSWERED_WITHIN;
use super::types::ShardProgress;

/// A voter is in sync while it has stored everything that was committed this long ago, plus the round-trip allowance.
const IN_SYNC_WITHIN: Duration = Duration::from_secs(4);
/// How long a connected voter may be out of sync, as after an election, before it counts as lagging.
const LAGGING_AFTER: Duration = Duration::from_secs(3);
/// How long a commit latency is reported without further commits.
const LATENCY_TTL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct ProgressMeter {
    /// The latest commit latency in milliseconds, or 0 once it has been sampled.
    latency_ms: AtomicU32,
    samples: Mutex<ProgressSamples>,
}

#[derive(Default)]
struct ProgressSamples {
    term: u64,
    voters: BTreeMap<NodeId, VoterSync>,
    latency: Option<(u32, Instant)>,
}

/// The history of one voter since it connected.
struct VoterSync {
    /// A commit index that the voter has yet to reach, and when it was current.
    target: (u64, Instant),
    /// The voter has everything that was committed at this time.
    caught_up_to: Option<Instant>,
    connected_at: Instant,
}

impl VoterSync {
    fn new(committed: u64, now: Instant) -> Self {
        Self {
            target: (committed, now),
            caught_up_to: None,
            connected_at: now,
        }
    }

    /// Returns for how long the voter has been out of sync, if it is.
    fn observe(&mut self, matched: Option<u64>, committed: u64, within: Duration, now: Instant) -> Option<Duration> {
        if matched >= Some(self.target.0) {
            self.caught_up_to = Some(if matched >= Some(committed) { now } else { self.target.1 });
            self.target = (committed, now);
        }
        now.checked_duration_since(self.caught_up_to.map_or(self.connected_at, |at| at + within))
    }
}

impl ProgressMeter {
    pub fn record_commit(&self, latency: Duration) {
        self.latency_ms
            .store(u32::try_from(latency.as_millis()).unwrap_or(u32::MAX).max(1), Relaxed);
    }
}

impl RaftGroup {
    /// Samples the group's progress, which must happen about once a second. `None` unless this replica leads.
    pub fn progress(&self) -> Option<ShardProgress> {
        let role = Some(self.role()).filter(|role| role.leading)?;
        let mut samples = self.progress.samples.lock().expect("lock is not poisoned");
        if samples.term != role.term {
            *samples = ProgressSamples {
                term: role.term,
                ..ProgressSamples::default()
            };
        }
        let (now, latest) = (Instant::now(), self.progress.latency_ms.swap(0, Relaxed));
        samples.latency.take_if(|(_, at)| now > *at + LATENCY_TTL);
        if latest > 0 {
            samples.latency = Some((
                samples.latency.map_or(latest, |(earlier, _)| earlier.midpoint(latest)),
                now,
            ));
        }
        let mut progress = ShardProgress {
            commit_latency_ms: samples.latency.map(|(ms, _)| ms),
            snapshots: self.snapshots_in_progress(),
            ..ShardProgress::default()
        };
        // A new leader has no commit index yet.
        let committed = self.committed_index().max(self.applied_index());
        for voter in self.voters() {
            if voter == self.node {
                progress.in_sync.push(voter);
            } else if self.transport.boot_of(voter).is_none() {
                samples.voters.remove(&voter);
            } else {
                let responds = self.has_contact_with(voter, ANSWERED_WITHIN);
                let matched = self.acked_by(voter).filter(|_| responds).map(|(_, at)| at.index);
                let within = IN_SYNC_WITHIN + allowance(self.transport.round_trip(voter));
                let sync = samples.voters.entry(voter).or_insert(VoterSync::new(committed, now));
                match sync.observe(matched, committed, within, now) {
                    None if responds => progress.in_sync.push(voter),
                    Some(time) if time >= LAGGING_AFTER => progress.lagging.push(voter),
                    _ => {}
                }
            }
        }
        Some(progress)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The leader commits 100 entries per second. Returns the seconds at which the voter is in sync.
    fn in_sync_at(matched: impl Fn(u64) -> u64) -> Vec<u64> {
        let start = Instant::now();
        let mut sync = VoterSync::new(1_000, start);
        let is_in_sync = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            sync.observe(Some(matched(*second)), 1_000 + 100 * second, IN_SYNC_WITHIN, now)
                .is_none()
        };
        (0..8).filter(is_in_sync).collect()
    }

    #[test]
    fn lag_is_measured_in_time() {
        assert_eq!(
            in_sync_at(|second| 950 + 100 * second),
            [1, 2, 3, 4, 5, 6, 7],
            "slightly behind"
        );
        assert_eq!(in_sync_at(|_| 1_000), [0, 1, 2, 3], "stalled");
        assert!(
            in_sync_at(|second| 500 + 100 * second).is_empty(),
            "five seconds behind"
        );
        assert_eq!(in_sync_at(|second| 250 * second), [6, 7], "catching up");
    }
}
