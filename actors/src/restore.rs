//! The state of a cluster that was restored from a backup: whether it is paused, and which time was an outage.
//!
//! Timers of rules and jobs use it so that they do not count the outage against devices (`docs/internals/adr/0069`).

use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// Time after a resume in which no job expires, because nodes apply the resume and the extended deadlines in separate
/// steps.
const RESUME_MARGIN_MS: u64 = 10_000;

/// The last restore. The default is a cluster that was never restored. Stored as JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreState {
    /// The restore point.
    #[serde(rename = "restored_to_ms")]
    pub restored_to: Option<Timestamp>,
    /// When the restored cluster first had a leader.
    #[serde(rename = "started_at_ms")]
    pub started_at: Option<Timestamp>,
    #[serde(rename = "resumed_at_ms")]
    pub resumed_at: Option<Timestamp>,
    /// The backup's number of shards, if the restore has increased it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub split_from: Option<u16>,
}

impl RestoreState {
    /// The state in which a restore leaves a cluster.
    pub fn paused(restored_to: Timestamp) -> Self {
        Self {
            restored_to: Some(restored_to),
            ..Self::default()
        }
    }

    /// Whether jobs, routes, notifications and the actions of rules wait for a resume.
    pub fn is_paused(&self) -> bool {
        self.restored_to.is_some() && self.resumed_at.is_none()
    }

    /// The end of the outage. Rule timers that started earlier count from here.
    pub fn outage_end(&self, now: Timestamp) -> Timestamp {
        self.restored_to
            .map_or(Timestamp(0), |_| self.started_at.unwrap_or(now))
    }

    /// The end of the pause. Job and notification timeouts that started earlier count from here.
    pub fn pause_end(&self, now: Timestamp) -> Timestamp {
        self.restored_to
            .map_or(Timestamp(0), |_| self.resumed_at.unwrap_or(now))
    }

    /// Whether a window lacks messages because it overlaps the outage.
    pub fn overlaps_outage(&self, (from, to): (Timestamp, Timestamp), now: Timestamp) -> bool {
        self.restored_to.is_some_and(|point| point < to) && from < self.outage_end(now)
    }

    /// Whether job deadlines are currently suspended.
    pub fn suspends_deadlines(&self, now: Timestamp) -> bool {
        self.restored_to.is_some() && now < self.pause_end(now).plus_millis(RESUME_MARGIN_MS)
    }

    /// The time against which the age of feed records is measured. It is frozen from the restore point until the
    /// resume, so that routes keep their backlog. One retention period after the resume it is `now` again.
    pub fn retention_time(&self, now: Timestamp, retention_ms: u64) -> Timestamp {
        let running_ms = now.0.saturating_sub(self.pause_end(now).0);
        match self.restored_to {
            Some(point) if running_ms < retention_ms => point.plus_millis(running_ms).min(now),
            _ => now,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_that_was_never_restored_changes_no_timer() {
        let (state, now) = (RestoreState::default(), Timestamp(5));
        assert!(!state.is_paused() && !state.suspends_deadlines(now));
        assert!(!state.overlaps_outage((Timestamp(0), now), now));
        assert_eq!(
            (state.outage_end(now), state.pause_end(now)),
            (Timestamp(0), Timestamp(0))
        );
        assert_eq!(state.retention_time(now, 1_000), now);
    }

    #[test]
    fn feed_records_do_not_age_until_the_resume() {
        let mut state = RestoreState::paused(Timestamp(1_000));
        assert_eq!(state.retention_time(Timestamp(90_000), 500), Timestamp(1_000));
        state.resumed_at = Some(Timestamp(90_000));
        assert_eq!(state.retention_time(Timestamp(90_100), 500), Timestamp(1_100));
        assert_eq!(state.retention_time(Timestamp(90_500), 500), Timestamp(90_500));
    }
}
