//! Fault isolation invariant: during a fault in one node's process, the shards that it did not lead stay available. The
//! gap between their acknowledgements never exceeds the limit.

use super::{DrillEvidence, InvariantResult, InvariantViolation, BUCKET_US, REPORTED_VIOLATIONS_MAX};

pub const NAME: &str = "unaffected_undisturbed";
const DESCRIPTION: &str = "shards that a fault does not affect stay available";

pub fn check_unaffected_undisturbed(evidence: &DrillEvidence) -> InvariantResult {
    let limit = evidence.limits.unaffected_gap_us;
    let (mut checked, mut longest) = (0, 0);
    let mut violations = Vec::new();
    for fault in evidence
        .faults
        .iter()
        // A shorter fault cannot contain a gap that exceeds the limit.
        .filter(|fault| fault.is_contained && fault.to_us.saturating_sub(fault.from_us) > limit)
    {
        for (shard, acks) in &evidence.facts.acks {
            // Gaps are meaningless on a shard with almost no traffic.
            let before = acks.partition_point(|at| *at < fault.from_us);
            let busy = before as f64 / (fault.from_us.max(1) as f64 / 1e6) >= 1.0;
            if fault.shards.contains(shard) || !busy {
                continue;
            }
            checked += 1;
            let end = fault.to_us.min(evidence.limits.sending_ended_us);
            // Devices may sleep, so a gap starts with the first second in which a message had to wait.
            let waited = |from_us: u64, to_us: u64| {
                let mut seconds = from_us / BUCKET_US..to_us.div_ceil(BUCKET_US);
                let first = seconds.find(|second| evidence.facts.unserved_seconds(*shard, *second..second + 1) > 0);
                first.map_or(0, |second| to_us.saturating_sub(from_us.max(second * BUCKET_US)))
            };
            let gap = longest_gap(acks, fault.from_us, end, waited);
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
            "no fault confined to individual nodes lasted longer than the allowed gap of {:.0} s",
            limit as f64 / 1e6
        );
        return InvariantResult::not_checked(NAME, DESCRIPTION, &reason);
    }
    let count = violations.len() as u64;
    violations.truncate(REPORTED_VIOLATIONS_MAX);
    let text = format!(
        "{checked} fault and shard pairs, longest gap {:.2} s, limit {:.0} s",
        longest as f64 / 1e6,
        limit as f64 / 1e6
    );
    InvariantResult::of(NAME, DESCRIPTION, text, count, violations)
}

/// The longest interval within `from..to` that contains none of the sorted `acks`, as measured by `length`.
fn longest_gap(acks: &[u64], from: u64, to: u64, length: impl Fn(u64, u64) -> u64) -> u64 {
    let inside = &acks[acks.partition_point(|at| *at < from)..acks.partition_point(|at| *at <= to)];
    let (mut last, mut longest) = (from, 0);
    for at in inside.iter().copied().chain([to]) {
        longest = longest.max(length(last, at));
        last = at;
    }
    longest
}
