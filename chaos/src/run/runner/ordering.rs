//! Decides when a fault must wait for earlier ones, because commands and maintenance can take longer than planned.

use crate::catalogue::Mechanism;
use crate::drill::PlannedFault;
use crate::run::FaultRecord;

/// The next fault of `plan`, unless it must wait. `records` has one entry for each fault that has started.
pub fn next_ready<'a>(plan: &'a [PlannedFault], records: &[FaultRecord]) -> Option<&'a PlannedFault> {
    let next = plan.get(records.len())?;
    // Faults that maintenance has delayed must not all start together.
    let has_maintenance = plan.iter().any(PlannedFault::is_maintenance);
    let blocks = |(earlier, record): (&PlannedFault, &FaultRecord)| {
        let is_overdue = (has_maintenance || earlier.kind == "command") && earlier.at + earlier.length <= next.at;
        record.is_open() && (is_overdue || excludes(earlier, next) || excludes(next, earlier))
    };
    // The fleet starts its faults by itself.
    (next.entry.family == "load" || !plan.iter().zip(records).any(blocks)).then_some(next)
}

/// Maintenance locks the cluster's directory and waits for all nodes, and restarting a node needs that lock.
fn excludes(fault: &PlannedFault, other: &PlannedFault) -> bool {
    let stops_node = matches!(
        other.entry.mechanism,
        Mechanism::Signal | Mechanism::Files | Mechanism::Preload
    );
    fault.is_maintenance() && (stops_node || other.is_maintenance())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn upgrades_never_overlap_with_stopped_nodes() {
        for (kinds, second_at_secs, waits) in [
            (["operator.upgrade", "process.kill"], 1, true),
            (["process.kill", "operator.upgrade"], 1, true),
            (["operator.upgrade", "operator.upgrade"], 1, true),
            (["operator.upgrade", "disk.latency"], 1, false),
            (["operator.upgrade", "disk.latency"], 9, true),
            (["process.kill", "process.kill"], 9, false),
        ] {
            let single = |kind| crate::drill::single(kind, "node:1", Duration::from_secs(5), &toml::Table::new());
            let mut plan = kinds.map(|kind| single(kind).unwrap());
            plan[1].at = Duration::from_secs(second_at_secs);
            let mut records = [FaultRecord::default()];
            assert_eq!(next_ready(&plan, &records).is_none(), waits, "{kinds:?}");
            records[0].healed_by = Some("asked".into());
            assert!(next_ready(&plan, &records).is_some());
        }
    }
}
