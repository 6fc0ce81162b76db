//! Accounts for data loss when the cluster was restored from a backup during the run.
//!
//! Only writes acknowledged after the restore point may be missing. They are counted, together with their age at the
//! time the original cluster failed.

use serde::{Deserialize, Serialize};

use super::findings::{AuditFindings, AuditInvariant, AuditViolation};
use super::ledger::TwinOp;
use super::twin::{is_write, FinalSection};
use crate::history::SimOpOutcome;

/// A restored cluster continues with sequence numbers above this value.
const ERA: u64 = 1 << 40;
/// The first sequence number after a restore is a multiple of this value, plus one.
const STEP: u64 = 1 << 24;
/// Allowed clock skew between the simulator and the nodes, in µs.
const CLOCK_SKEW_US: u64 = 10_000;

/// One restore from a backup. Times are real µs since the start of the run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreEvent {
    /// The restore point. Everything acknowledged up to this time must be present.
    #[serde(rename = "moment_us")]
    pub restore_point_us: u64,
    /// Time at which the original cluster failed.
    pub died_us: u64,
    /// Time at which the restored cluster started. Earlier acknowledgements came from the original cluster.
    pub began_us: u64,
}

/// Acknowledged writes that were lost in a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreLoss {
    pub messages: u64,
    /// Counts only twin sections that were not written again after the restore.
    pub twin_writes: u64,
    /// The longest time between a lost write's acknowledgement and the cluster failure.
    pub oldest_us: u64,
}

impl RestoreLoss {
    pub(super) fn add(&mut self, other: Self) {
        self.messages += other.messages;
        self.twin_writes += other.twin_writes;
        self.oldest_us = self.oldest_us.max(other.oldest_us);
    }
}

impl RestoreEvent {
    /// Age, at the time of the cluster failure, of a write acknowledged at `acked_us`. `None` if the write must not be
    /// lost.
    pub(super) fn age_of_lost(&self, acked_us: u64) -> Option<u64> {
        let may_be_lost = acked_us + CLOCK_SKEW_US > self.restore_point_us && acked_us < self.began_us;
        may_be_lost.then(|| self.died_us.saturating_sub(acked_us))
    }
}

pub(super) fn age_of_lost(restores: &[RestoreEvent], acked_us: u64) -> Option<u64> {
    restores.iter().find_map(|restored| restored.age_of_lost(acked_us))
}

/// One device's sequence numbers across restores. Each restore starts a new era.
#[derive(Debug, Default)]
pub(super) struct SequenceEras {
    /// The stored sequence numbers of each era.
    stored: Vec<std::ops::RangeInclusive<u64>>,
    /// The sequence number before the first one of the current era.
    base: u64,
}

impl SequenceEras {
    /// Starts a new era and returns `true` if `seq` is a valid first sequence number after a restore that ended at
    /// `last`.
    pub fn try_start(&mut self, seq: u64, last: u64, restores: usize) -> bool {
        let is_new_era = self.stored.len() < restores && seq > last.max(ERA) && seq % STEP == 1;
        if is_new_era {
            self.end(last);
            self.base = seq - 1;
        }
        is_new_era
    }

    pub fn end(&mut self, last: u64) {
        self.stored.push(self.base..=last);
    }

    /// Whether a stored message has this sequence number.
    pub fn contains(&self, seq: u64) -> bool {
        self.stored.iter().any(|numbers| numbers.contains(&seq))
    }
}

/// Finds the acknowledged writes of a twin section that a restore has lost. A restore renumbers the versions, so the mark
/// in the final section identifies the newest surviving write. A section that was written again shows no loss.
pub(super) fn check(
    (device, section): (&str, &str),
    ops: &[TwinOp],
    last: Option<FinalSection>,
    restores: &[RestoreEvent],
    findings: &mut AuditFindings,
) {
    let (Some(last), Some(restored_us)) = (last, restores.iter().map(|restored| restored.began_us).max()) else {
        return;
    };
    let acknowledged = || {
        ops.iter()
            .filter(|op| is_write(op.kind) && op.outcome == SimOpOutcome::Ok && op.version != 0)
    };
    let surviving = match acknowledged().find(|write| last.mark == Some((write.run, write.n))) {
        Some(write) => write.version,
        None if last.mark.is_none() => 0,
        // The version of an unanswered write is unknown.
        None => return,
    };
    for write in acknowledged().filter(|write| write.version > surviving && write.end_us < restored_us) {
        match age_of_lost(restores, write.end_us) {
            Some(age_us) => findings.lost.add(RestoreLoss {
                twin_writes: 1,
                oldest_us: age_us,
                ..RestoreLoss::default()
            }),
            None => findings.record_violation(AuditViolation {
                fact: AuditInvariant::TwinWritesSurvive,
                device: device.to_owned(),
                n: write.n,
                seq: write.version,
                at_us: write.end_us,
                receipt: None,
                what: format!(
                    "{section}: version {} was acknowledged before the restore point, but the restored twin has \
                     version {surviving}",
                    write.version
                ),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::SimOpKind;

    const RESTORED: RestoreEvent = RestoreEvent {
        restore_point_us: 5_000_000,
        died_us: 9_000_000,
        began_us: 15_000_000,
    };

    #[test]
    fn only_writes_after_restore_point_may_be_lost() {
        for (acked_us, age_us) in [
            (4_900_000, None),
            (5_000_000, Some(4_000_000)),
            (8_000_000, Some(1_000_000)),
            // In flight when the cluster failed.
            (9_001_000, Some(0)),
            (15_000_000, None),
        ] {
            assert_eq!(age_of_lost(&[RESTORED], acked_us), age_us, "{acked_us}");
        }
        assert_eq!(age_of_lost(&[], 8_000_000), None);
    }

    #[test]
    fn each_restore_starts_one_new_era() {
        let era = ERA + 5 * STEP;
        let mut eras = SequenceEras::default();
        assert!(!eras.try_start(era + 1, 7, 0), "nothing was restored");
        assert!(!eras.try_start(9, 7, 1), "a gap");
        assert!(eras.try_start(era + 1, 7, 1));
        assert!(!eras.try_start(2 * era + 1, era + 3, 1), "there was only one restore");
        eras.end(era + 3);
        for (seq, is_stored) in [(7, true), (8, false), (era + 3, true), (era + 4, false)] {
            assert_eq!(eras.contains(seq), is_stored, "{seq}");
        }
    }

    fn write(version: u64, end_us: u64) -> TwinOp {
        TwinOp {
            kind: SimOpKind::DesiredWrite,
            n: version,
            run: 1,
            begin_us: end_us - 1_000,
            end_us,
            outcome: SimOpOutcome::Ok,
            version,
        }
    }

    /// Each case gives the write in the final section, then how many of writes 1 (at 3 s), 2 (at 4 s) and 3 (at 8 s)
    /// are lost and how many are violations.
    #[test]
    fn final_marker_identifies_lost_writes() {
        const RENUMBERED: u64 = 260_000_000;
        let ops = [write(1, 3_000_000), write(2, 4_000_000), write(3, 8_000_000)];
        let holding = |surviving: u64| FinalSection {
            version: RENUMBERED,
            mark: (surviving > 0).then_some((1, surviving)),
        };
        for (surviving, lost, missed) in [(3, 0, 0), (2, 1, 0), (1, 1, 1), (0, 1, 2)] {
            let mut findings = AuditFindings::default();
            check(
                ("d", "desired"),
                &ops,
                Some(holding(surviving)),
                &[RESTORED],
                &mut findings,
            );
            assert_eq!(findings.lost.twin_writes, lost, "{surviving}");
            assert_eq!(findings.count(AuditInvariant::TwinWritesSurvive), missed, "{surviving}");
        }
        let again = [write(1, 3_000_000), write(RENUMBERED, 20_000_000)];
        let mut findings = AuditFindings::default();
        check(
            ("d", "desired"),
            &again,
            Some(holding(RENUMBERED)),
            &[RESTORED],
            &mut findings,
        );
        assert!(findings.is_clean());
        assert_eq!(findings.lost, RestoreLoss::default());
    }
}
