//! While a fault concerns one node's process, shards that it did not lead go on: they are never
//! without an acknowledgement for longer than the bound.

use super::{DrillEvidence, InvariantResult, InvariantViolation, REPORTED_VIOLATIONS_MAX};

pub const NAME: &str = "unaffected_undisturbed";
const DESCRIPTION: &str = "shards that a fault does not touch go on";

pub fn check_unaffected_undisturbed(evidence: &DrillEvidence) -> InvariantResult {
    let limit = evidence.limits.unaffected_gap_us;
    let (mut checked, mut longest) = (0, 0);
    let mut violations = Vec::new();
    for fault in evidence
        .faults
        .iter()
        // A shorter one cannot show a silence longer than the bound.
        .filter(|fault| fault.is_contained && fault.to_us.saturating_sub(fault.from_us) > limit)
    {
        for (shard, acks) in &evidence.facts.acks {
            // Where hardly anything is sent, silence says nothing.
            let before = acks.partition_point(|at| *at < fault.from_us);
            let busy = before as f64 / (fault.from_us.max(1) as f64 / 1e6) >= 1.0;
            if fault.shards.contains(shard) || !busy {
                continue;
            }
            checked += 1;
            let end = fault.to_us.min(evidence.limits.sending_ended_us);
            let gap = longest_gap(acks, fault.from_us, end);
            longest = longest.max(gap);
            if gap > limit {
                violations.push(InvariantViolation {
                    what: format!("shard {shard} had no acknowledgement for {:.1} s", gap as f64 / 1e6),
                    at_us: fault.from_us,
                    during: Some(fault.id.clone()),
                    file: "report.html".into(),
                    ..Default::default()
                });
            }
        }
    }
    if checked == 0 {
        let reason = format!(
            "no fault was contained to single nodes for longer than the {:.0} s that are allowed",
            limit as f64 / 1e6
        );
        return InvariantResult::not_checked(NAME, DESCRIPTION, &reason);
    }
    let count = violations.len() as u64;
    violations.truncate(REPORTED_VIOLATIONS_MAX);
    let text = format!(
        "{checked} pairs of fault and shard, the longest silence {:.2} s, allowed are {:.0} s",
        longest as f64 / 1e6,
        limit as f64 / 1e6
    );
    InvariantResult::of(NAME, DESCRIPTION, text, count, violations)
}

/// The longest stretch within `from..to` without any of the sorted `acks`.
fn longest_gap(acks: &[u64], from: u64, to: u64) -> u64 {
    let inside = &acks[acks.partition_point(|at| *at < from)..acks.partition_point(|at| *at <= to)];
    let (mut last, mut longest) = (from, 0);
    for at in inside.iter().copied().chain([to]) {
        longest = longest.max(at.saturating_sub(last));
        last = at;
    }
    longest
}
