//! Reports an edge that has started with an empty disk. Its new status would show no trace of the backlog that it lost.

use actors::time::Timestamp;

use crate::protocol::{EdgeReport, EmptyDiskStart};

const PROBLEM: &str = "the edge started with an empty disk";
const REPORTED_MS: u64 = 3_600_000;

/// Adds the problem to `report`, or removes it. `stored` is the previous report. Returns whether `report` has changed.
pub(super) fn flag_empty_disk(stored: &EdgeReport, report: &mut EdgeReport, now: Timestamp) -> bool {
    let before = (report.empty_disk, report.problems.clone());
    let is_emptied = stored.uploaded > 0 && report.uploaded == 0 && report.devices == 0;
    let new = is_emptied.then(|| EmptyDiskStart {
        at: now,
        backlog: stored.backlog().records + stored.parked.records,
    });
    report.empty_disk = new
        .or(stored.empty_disk)
        .filter(|it| now < it.at.plus_millis(REPORTED_MS));
    report.problems.retain(|problem| !problem.starts_with(PROBLEM));
    report
        .problems
        .extend(report.empty_disk.map(|EmptyDiskStart { at, backlog }| {
            format!(
                "{PROBLEM} at {at}, so what it had not uploaded is lost; its last status listed {backlog} such records"
            )
        }));
    (report.empty_disk, &report.problems) != (before.0, &before.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_disk_is_a_problem_for_an_hour_and_a_restart_is_none() {
        let mut used = EdgeReport {
            uploaded: 6,
            devices: 1,
            ..EdgeReport::default()
        };
        used.queues[1].records = 54;
        assert!(!flag_empty_disk(&used, &mut used.clone(), Timestamp(0)));

        let mut stored = used;
        for (uploaded, now, expected) in [(0, 0, 1), (0, 1, 1), (9, REPORTED_MS - 1, 1), (9, REPORTED_MS, 0)] {
            let mut report = EdgeReport {
                uploaded,
                ..EdgeReport::default()
            };
            flag_empty_disk(&stored, &mut report, Timestamp(now));
            assert_eq!(report.problems.len(), expected, "at {now}");
            assert!(report.problems.iter().all(|it| it.contains("listed 54 ")));
            stored = report;
        }
    }
}
