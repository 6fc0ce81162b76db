//! Adjusts a device's state after a restore, so that its counters continue at numbers that no earlier cluster has used.
//!
//! The session is retained, because some clients subscribe only once. The new nodes detect that the node which held the
//! connection is gone, as after any node failure.
//!
//! After the restore point, the original cluster or an earlier restore of the same backup may have used more numbers.
//! Counters therefore continue at a number derived from the time of the first start (`docs/internals/adr/0069`). Twin
//! versions advance more slowly, because some SDKs store them in 32 bits (`docs/internals/adr/0076`).

use super::DeviceState;
use crate::time::Timestamp;

/// No counter reaches this without a restore.
const ERA: u64 = 1 << 40;
/// Numbers reserved per second, more than any device can use.
const NUMBERS_PER_SEC: u64 = 1 << 24;
/// 2025-01-01. With this epoch, numbers stay below 2^53, the exact range of JSON parsers, until 2042.
const EPOCH_SECS: u64 = 1_735_689_600;
/// A restore raises twin versions by at least this.
pub const TWIN_VERSIONS_SKIPPED: u64 = 1 << 20;
/// Twin versions reserved for each second.
const TWIN_VERSIONS_PER_SEC: u64 = 4;
/// Reached in 2039. The rest of the signed 32-bit range is left for writes.
const TWIN_VERSIONS_BY_TIME_MAX: u64 = (1 << 31) - (1 << 28);

/// The next multiple of 2^40.
pub fn next_era(number: u64) -> u64 {
    (number / ERA + 1).saturating_mul(ERA)
}

/// The value at which a counter continues in a restored cluster that first starts at `now`.
pub fn after_restore(number: u64, now: Timestamp) -> u64 {
    let secs = (now.0 / 1000).saturating_sub(EPOCH_SECS);
    match secs.saturating_mul(NUMBERS_PER_SEC).saturating_add(ERA) {
        by_time if by_time > number => by_time,
        // The clock is behind that of an earlier restore.
        _ => next_era(number),
    }
}

/// The value at which a twin version continues in a restored cluster that first starts at `now`. `restores` counts the
/// restores in the cluster's lineage, including this one; it keeps the time-based version ahead of those of a restored
/// ancestor.
pub fn twin_version_after_restore(version: u64, now: Timestamp, restores: u64) -> u64 {
    let secs = (now.0 / 1000).saturating_sub(EPOCH_SECS);
    let by_time = (secs * TWIN_VERSIONS_PER_SEC).saturating_add(restores.saturating_mul(TWIN_VERSIONS_SKIPPED));
    let skipped = version.saturating_add(TWIN_VERSIONS_SKIPPED);
    skipped.max(by_time.min(TWIN_VERSIONS_BY_TIME_MAX))
}

/// A lower bound on how many numbers in `first..=last` were used, allowing for the gap that a restore leaves.
pub(super) fn used_count(first: u64, last: u64) -> u64 {
    if last >= ERA && first / NUMBERS_PER_SEC < last / NUMBERS_PER_SEC {
        last % NUMBERS_PER_SEC
    } else {
        last.saturating_sub(first).saturating_add(1)
    }
}

impl DeviceState {
    /// Converts the state at the restore point into the state of a restored cluster that first starts at `now`.
    /// `restores` is as in [`twin_version_after_restore`].
    pub fn restored(&mut self, now: Timestamp, restores: u64) {
        self.version = after_restore(self.version, now);
        // Restart the session and will timers, because devices could not reconnect while the cluster was down.
        if let Some(session) = self.session.as_deref_mut().filter(|session| !session.connected) {
            let restarted = |end: Timestamp| now.plus_millis(end.0.saturating_sub(session.since.0));
            (session.expires_at, session.will_due) =
                (session.expires_at.map(restarted), session.will_due.map(restarted));
            session.since = now;
        }
        // The client may have released these packet IDs since, and reused them.
        if let Some(session) = self.session.as_deref_mut() {
            session.unreleased = None;
        }
        self.twin
            .skip_versions(|version| twin_version_after_restore(version, now, restores));
        // Advance the seq even without rows, because the first message may have arrived after the restore point.
        let telemetry = &mut self.telemetry;
        let has_rows = telemetry.has_rows();
        telemetry.last_seq = after_restore(telemetry.last_seq, now);
        if !has_rows {
            telemetry.first_seq = telemetry.last_seq.saturating_add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::{TelemetryHead, TwinSection};

    #[test]
    fn counters_continue_at_unused_numbers() {
        let mut state = DeviceState {
            version: 7,
            telemetry: TelemetryHead {
                first_seq: 2,
                last_seq: 5,
                ..TelemetryHead::default()
            },
            ..DeviceState::default()
        };
        state.twin.section_mut(TwinSection::Desired).version = 3;
        state.restored(Timestamp(0), 1);
        assert_eq!(state.version, ERA);
        assert_eq!((state.telemetry.first_seq, state.telemetry.last_seq), (2, ERA));
        let skipped = TWIN_VERSIONS_SKIPPED;
        assert_eq!(state.twin.section_versions(), [skipped, 3 + skipped, skipped]);
        state.restored(Timestamp(0), 1);
        assert_eq!((state.version, state.telemetry.last_seq), (2 * ERA, 2 * ERA));
    }

    #[test]
    fn empty_telemetry_stays_empty_and_skips_seqs() {
        for (first_seq, last_seq) in [(1, 0), (6, 5)] {
            let mut state = DeviceState {
                telemetry: TelemetryHead {
                    first_seq,
                    last_seq,
                    ..TelemetryHead::default()
                },
                ..DeviceState::default()
            };
            state.restored(Timestamp(0), 1);
            assert!(!state.telemetry.has_rows());
            assert_eq!(state.telemetry.last_seq, ERA);
        }
    }

    #[test]
    fn every_restore_continues_above_all_earlier_ones() {
        let at = |secs: u64| Timestamp((1_800_000_000 + secs) * 1000);
        let first = after_restore(7, at(0));
        let of_same_backup = after_restore(7, at(1));
        assert!(of_same_backup > first + 1_000_000);
        assert_eq!(after_restore(first + 5, at(1)), of_same_backup);
        assert!(
            after_restore(of_same_backup, at(0)) > of_same_backup,
            "the clock is behind"
        );
        assert!(of_same_backup < 1 << 53);
        assert_eq!(used_count(first + 1, of_same_backup + 2), 2);
        assert_eq!(used_count(first + 1, first + 9), 9);
    }

    #[test]
    fn a_later_restore_continues_above_the_twin_versions_of_an_earlier_one() {
        let at = |secs: u64| Timestamp((1_800_000_000 + secs) * 1000);
        // The second round restores the backup of a restored cluster.
        let mut version = 7;
        for (restores, start) in [(1, 0), (2, 1_000)] {
            let first = twin_version_after_restore(version, at(start), restores);
            assert!(first >= version + TWIN_VERSIONS_SKIPPED && first < 1 << 31);
            // A minute later, to an earlier restore point.
            let second = twin_version_after_restore(version - 5, at(start + 60), restores);
            assert_eq!(second, first + 60 * TWIN_VERSIONS_PER_SEC);
            version = second + 100;
        }
        let ahead_of_the_clock = version + 5_000_000;
        assert_eq!(
            twin_version_after_restore(ahead_of_the_clock, at(2_000), 3),
            ahead_of_the_clock + TWIN_VERSIONS_SKIPPED
        );
        assert!(twin_version_after_restore(7, Timestamp(u64::MAX), 1) < 1 << 31);
    }

    #[test]
    fn a_gap_between_eras_counts_no_messages() {
        assert_eq!(used_count(3, 5), 3);
        assert_eq!(used_count(3, ERA + 2), 2);
    }
}
