//! Measures what the faults of a drill cost: their duration, the devices' latency and the nodes' disk writes.

use std::collections::BTreeMap;

use super::due::{describe_max, describe_p99, DueMessages};
use super::runner::DrillRunner;
use crate::check::{InvariantResult, InvariantViolation};
use crate::target_cluster::TargetCluster;

/// Adds up the disk writes of each local node across its restarts.
#[derive(Default)]
pub struct DiskWriteMeter {
    /// The first and the latest reading, by node and process id.
    readings: BTreeMap<(u64, u32), (u64, u64)>,
}

impl DiskWriteMeter {
    pub fn start(site: &TargetCluster) -> Self {
        let mut meter = Self::default();
        meter.sample(site);
        meter.readings.values_mut().for_each(|(first, latest)| *first = *latest);
        meter
    }

    pub fn sample(&mut self, site: &TargetCluster) {
        for node in site.current_nodes() {
            let Ok(process) = site.process(node.id) else { continue };
            if let Some(bytes) = process.written_bytes() {
                self.readings.entry((node.id, process.pid)).or_default().1 = bytes;
            }
        }
    }

    /// Empty for a remote cluster, and on a file system in memory.
    fn bytes_by_node(&self) -> BTreeMap<u64, u64> {
        let mut totals = BTreeMap::new();
        for ((node, _), (first, latest)) in self.readings.iter().filter(|(_, (first, latest))| latest > first) {
            *totals.entry(*node).or_default() += latest - first;
        }
        totals
    }

    pub fn check(&self, mb_max: u64) -> InvariantResult {
        let (name, description) = ("writes_bounded", "no node writes more to its disk than the limit");
        let totals = self.bytes_by_node();
        let Some(most) = totals.iter().max_by_key(|(_, bytes)| **bytes) else {
            return InvariantResult::not_checked(name, description, "the nodes' disk writes are not visible from here");
        };
        let beyond = totals.iter().filter(|(_, bytes)| bytes.div_ceil(1_000_000) > mb_max);
        let violation = |total| InvariantViolation {
            what: describe_writes(total),
            file: "report.html".into(),
            ..Default::default()
        };
        let violations: Vec<InvariantViolation> = beyond.map(violation).collect();
        let evidence = format!("{}, limit {mb_max} MB", describe_writes(most));
        InvariantResult::of(name, description, evidence, violations.len() as u64, violations)
    }
}

/// One line for the result of the drill. `due` are the messages of its fault phase.
pub(super) fn summary(runner: &DrillRunner<'_>, due: &DueMessages) -> Option<String> {
    let phase = runner.phases.iter().find(|phase| phase.name == "faults")?;
    let mut parts = vec![
        format!(
            "the fault phase took {} s",
            phase.to_us.saturating_sub(phase.from_us) / 1_000_000
        ),
        describe_max(due.max_us()?),
        describe_p99(due.p99_us()?),
        format!(
            "{} before it",
            describe_p99(runner.steady_phase.as_ref()?.due.p99_us()?)
        ),
    ];
    parts.extend(runner.writes.as_ref()?.bytes_by_node().iter().map(describe_writes));
    Some(parts.join("; "))
}

fn describe_writes((node, bytes): (&u64, &u64)) -> String {
    format!("node {node} wrote {} MB", bytes.div_ceil(1_000_000))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::InvariantStatus::{No, NotJudged, Yes};

    #[test]
    fn writes_count_from_the_start_and_across_restarts() {
        let readings = [
            ((1, 70), (5_000_000, 7_000_000)),
            ((1, 90), (0, 3_000_000)),
            ((2, 71), (0, 1)),
        ]
        .into();
        let meter = DiskWriteMeter { readings };
        assert_eq!([4, 5].map(|limit| meter.check(limit).holds), [No, Yes]);
        assert_eq!(DiskWriteMeter::default().check(5).holds, NotJudged);
    }
}
