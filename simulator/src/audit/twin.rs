//! Twin checker: treats a twin section as a versioned register and checks rules that need only sorting.
//!
//! (A) Each version belongs to one write. (B) No read returns a version before its write started. (C) After any
//! operation returned version v, a later read returns at least v and a later write more than v. (D) The final section
//! is at least at the latest acknowledged version and contains that write's marker.

use super::findings::{AuditFindings, AuditInvariant, AuditViolation};
use super::ledger::TwinOp;
use crate::history::{SimOpKind, SimOpOutcome};

/// Allowed clock skew between two processes on one machine, in µs.
const CLOCK_SKEW_US: u64 = 2_000;

/// A twin section as read at the end of the run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct FinalSection {
    pub version: u64,
    /// `sim.run` and `sim.k` of the section, if it has them.
    pub mark: Option<(u32, u64)>,
}

pub fn is_write(kind: SimOpKind) -> bool {
    matches!(kind, SimOpKind::Report | SimOpKind::DesiredWrite)
}

/// Checks one section of one device. `last` is `None` if the final state was not read.
pub fn check(device: &str, section: &str, ops: &[TwinOp], last: Option<FinalSection>, findings: &mut AuditFindings) {
    findings.twin_operations += ops.len() as u64;
    let mut answered: Vec<&TwinOp> = ops
        .iter()
        .filter(|op| op.outcome == SimOpOutcome::Ok && op.version != 0)
        .collect();
    answered.sort_by_key(|op| op.begin_us);
    let checker = TwinSectionChecker { device, section };
    checker.check_unique_versions(&answered, findings);
    checker.check_no_future_reads(ops, &answered, findings);
    checker.check_monotonic(&answered, findings);
    if let Some(last) = last {
        checker.check_final_state(ops, &answered, last, findings);
    }
}

struct TwinSectionChecker<'a> {
    device: &'a str,
    section: &'a str,
}

impl TwinSectionChecker<'_> {
    fn record_violation(&self, fact: AuditInvariant, op: &TwinOp, description: String, findings: &mut AuditFindings) {
        findings.record_violation(AuditViolation {
            fact,
            device: self.device.to_owned(),
            n: op.n,
            seq: op.version,
            at_us: op.end_us,
            receipt: None,
            what: format!("{}: {description}", self.section),
        });
    }

    fn check_unique_versions(&self, answered: &[&TwinOp], findings: &mut AuditFindings) {
        let mut writes: Vec<&&TwinOp> = answered.iter().filter(|op| is_write(op.kind)).collect();
        writes.sort_by_key(|op| op.version);
        for pair in writes.windows(2) {
            if pair[0].version == pair[1].version {
                let description = format!(
                    "writes {} and {} both got version {}",
                    pair[0].n, pair[1].n, pair[1].version
                );
                self.record_violation(AuditInvariant::TwinVersionsGrow, pair[1], description, findings);
            }
        }
    }

    fn check_no_future_reads(&self, ops: &[TwinOp], answered: &[&TwinOp], findings: &mut AuditFindings) {
        let mut writes: Vec<&TwinOp> = ops
            .iter()
            .filter(|op| is_write(op.kind) && op.outcome == SimOpOutcome::Ok && op.version != 0)
            .collect();
        writes.sort_by_key(|op| op.version);
        for read in answered.iter().filter(|op| !is_write(op.kind)) {
            let Ok(at) = writes.binary_search_by_key(&read.version, |op| op.version) else {
                continue; // written by another client, or by an unanswered write
            };
            if read.end_us + CLOCK_SKEW_US < writes[at].begin_us {
                let description = format!("a read returned version {} before its write started", read.version);
                self.record_violation(AuditInvariant::TwinReadsFresh, read, description, findings);
            }
        }
    }

    fn check_monotonic(&self, answered: &[&TwinOp], findings: &mut AuditFindings) {
        let mut by_end: Vec<&&TwinOp> = answered.iter().collect();
        by_end.sort_by_key(|op| op.end_us);
        let (mut ended, mut highest) = (0, 0);
        for op in answered {
            while ended < by_end.len() && by_end[ended].end_us + CLOCK_SKEW_US < op.begin_us {
                highest = highest.max(by_end[ended].version);
                ended += 1;
            }
            if is_write(op.kind) && op.version <= highest {
                let description = format!(
                    "write {} got version {} although version {highest} already existed",
                    op.n, op.version
                );
                self.record_violation(AuditInvariant::TwinVersionsGrow, op, description, findings);
            } else if op.version < highest {
                let description = format!(
                    "stale read: returned version {} although version {highest} already existed",
                    op.version
                );
                self.record_violation(AuditInvariant::TwinReadsFresh, op, description, findings);
            }
        }
    }

    fn check_final_state(
        &self,
        ops: &[TwinOp],
        answered: &[&TwinOp],
        last: FinalSection,
        findings: &mut AuditFindings,
    ) {
        let writes = answered.iter().filter(|op| is_write(op.kind));
        let Some(newest) = answered.iter().max_by_key(|op| op.version) else {
            return;
        };
        if last.version < newest.version {
            let description = format!(
                "version {} was observed, but the final version is {}",
                newest.version, last.version
            );
            self.record_violation(AuditInvariant::TwinWritesSurvive, newest, description, findings);
            return;
        }
        let Some(newest) = writes
            .max_by_key(|op| op.version)
            .filter(|op| op.version == last.version)
        else {
            return; // overwritten by another client, or by an unanswered write
        };
        if last.mark != Some((newest.run, newest.n)) {
            let unanswered = ops
                .iter()
                .any(|op| is_write(op.kind) && last.mark == Some((op.run, op.n)));
            let content = last
                .mark
                .map_or("no write of this run".to_owned(), |(_, k)| format!("write {k}"));
            let suffix = if unanswered {
                ", which is another write of this run"
            } else {
                ""
            };
            let description = format!(
                "version {} belongs to write {}, but contains {content}{suffix}",
                newest.version, newest.n
            );
            self.record_violation(AuditInvariant::TwinWritesSurvive, newest, description, findings);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(kind: SimOpKind, n: u64, version: u64, begin: u64, end: u64) -> TwinOp {
        TwinOp {
            kind,
            n,
            run: 1,
            begin_us: begin * 10_000,
            end_us: end * 10_000,
            outcome: SimOpOutcome::Ok,
            version,
        }
    }

    fn violations(ops: &[TwinOp], last: Option<FinalSection>) -> Vec<AuditInvariant> {
        let mut findings = AuditFindings::default();
        check("d", "desired", ops, last, &mut findings);
        findings.violations.iter().map(|violation| violation.fact).collect()
    }

    #[test]
    fn detects_exactly_the_injected_violations() {
        use SimOpKind::{DesiredWrite as W, OperatorRead as R};
        let end = |version, k| {
            Some(FinalSection {
                version,
                mark: Some((1, k)),
            })
        };
        type Row<'a> = (&'a str, Vec<TwinOp>, Option<FinalSection>, &'a [AuditInvariant]);
        let rows: [Row<'_>; 8] = [
            (
                "sound",
                vec![
                    op(W, 1, 1, 0, 1),
                    op(R, 1, 1, 2, 3),
                    op(W, 2, 2, 4, 5),
                    op(R, 2, 2, 6, 7),
                ],
                end(2, 2),
                &[],
            ),
            (
                "concurrent operations",
                vec![
                    op(W, 1, 1, 0, 1),
                    op(W, 2, 2, 2, 9),
                    op(R, 1, 1, 3, 8),
                    op(R, 2, 2, 3, 4),
                ],
                end(2, 2),
                &[],
            ),
            (
                "stale",
                vec![op(W, 1, 1, 0, 1), op(W, 2, 2, 2, 3), op(R, 1, 1, 4, 5)],
                end(2, 2),
                &[AuditInvariant::TwinReadsFresh],
            ),
            (
                "non-monotonic reads",
                vec![op(R, 1, 5, 0, 1), op(R, 2, 4, 2, 3)],
                None,
                &[AuditInvariant::TwinReadsFresh],
            ),
            (
                "read before its write",
                vec![op(R, 1, 1, 0, 1), op(W, 1, 1, 5, 6)],
                end(1, 1),
                &[AuditInvariant::TwinReadsFresh, AuditInvariant::TwinVersionsGrow],
            ),
            (
                "duplicate version",
                vec![op(W, 1, 1, 0, 3), op(W, 2, 1, 0, 3)],
                None,
                &[AuditInvariant::TwinVersionsGrow],
            ),
            (
                "lost write",
                vec![op(W, 1, 1, 0, 1), op(W, 2, 2, 2, 3)],
                end(1, 1),
                &[AuditInvariant::TwinWritesSurvive],
            ),
            (
                "wrong content",
                vec![op(W, 1, 1, 0, 1), op(W, 2, 2, 2, 3)],
                end(2, 1),
                &[AuditInvariant::TwinWritesSurvive],
            ),
        ];
        for (name, ops, last, facts) in rows {
            let mut facts = facts.to_vec();
            let mut actual = violations(&ops, last);
            facts.sort();
            actual.sort();
            assert_eq!(actual, facts, "{name}");
        }
    }

    /// An unanswered write may or may not have been applied.
    #[test]
    fn unknown_writes_are_not_violations() {
        let mut lost = op(SimOpKind::DesiredWrite, 2, 0, 2, 3);
        lost.outcome = SimOpOutcome::Unknown;
        let ops = [op(SimOpKind::DesiredWrite, 1, 1, 0, 1), lost];
        assert_eq!(
            violations(
                &ops,
                Some(FinalSection {
                    version: 2,
                    mark: Some((1, 2))
                })
            ),
            []
        );
        assert_eq!(
            violations(
                &ops,
                Some(FinalSection {
                    version: 1,
                    mark: Some((1, 1))
                })
            ),
            []
        );
    }
}
