//! Rejects hand-written schedules that would hang, or that would silently test less than they appear to.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::{Fault, FaultKind, Schedule, FAULT_PHASE_MS};

const HOUR_MS: u64 = 3_600_000;
const YEAR_MS: u64 = 365 * 24 * HOUR_MS;

fn check(field: &str, value: u64, allowed: RangeInclusive<u64>) -> Result<(), String> {
    let (min, max) = allowed.clone().into_inner();
    match allowed.contains(&value) {
        true => Ok(()),
        false if min == max => Err(format!("{field} is {value}, but must be {min}")),
        false => Err(format!("{field} is {value}, but must be between {min} and {max}")),
    }
}

impl Schedule {
    pub fn validate(&self) -> Result<(), String> {
        let (cluster, machines, load) = (&self.cluster, &self.machines, &self.load);
        for (field, value, allowed) in [
            ("cluster.nodes", cluster.nodes, 3..=7),
            ("cluster.shards", cluster.shards.into(), 1..=64),
            ("cluster.replication", cluster.replication.into(), 3..=cluster.nodes),
            ("cluster.flush_interval_ms", cluster.flush_interval_ms, 100..=HOUR_MS),
            (
                "cluster.log_entries_retained",
                cluster.log_entries_retained,
                1..=1_000_000,
            ),
            ("cluster.passivate_after_ms", cluster.passivate_after_ms, 100..=HOUR_MS),
            ("cluster.gateway_grace_ms", cluster.gateway_grace_ms, 1_000..=60_000),
            ("machines.step_ms", machines.step_ms, 1..=20),
            (
                "machines.network_latency_max_ms",
                machines.network_latency_max_ms,
                0..=200,
            ),
            ("machines.disk_latency_max_ms", machines.disk_latency_max_ms, 1..=500),
            (
                "machines.segment_bytes",
                machines.segment_bytes as u64,
                64 << 10..=64 << 20,
            ),
            ("load.devices", load.devices.into(), 2..=200),
            ("load.message_interval_ms", load.message_interval_ms, 10..=HOUR_MS),
            ("load.read_interval_ms", load.read_interval_ms, 10..=HOUR_MS),
            ("load.write_interval_ms", load.write_interval_ms, 10..=HOUR_MS),
            ("load.writers", load.writers as u64, 0..=cluster.nodes),
        ] {
            check(field, value, allowed)?;
        }
        if let Some(edge) = self.edge {
            check("cluster.nodes", cluster.nodes, 4..=4)?;
            check("edge.buffer_bytes", edge.buffer_bytes, 1 << 16..=1 << 30)?;
        }
        if let Some(aged) = self.aged {
            check("cluster.nodes", cluster.nodes, 3..=3)?;
            check("aged.history_bytes", aged.history_bytes, 0..=4_000_000)?;
            check("aged.payload_bytes", aged.payload_bytes as u64, 8..=8_192)?;
            check("aged.retention_ms", aged.retention_ms, 5_000..=HOUR_MS)?;
            check(
                "aged.link_bytes_per_second",
                aged.link_bytes_per_second,
                100_000..=1 << 30,
            )?;
            check("aged.erase_at_ms", aged.erase_at_ms.unwrap_or(0), 0..=FAULT_PHASE_MS)?;
            check("aged.delete_at_ms", aged.delete_at_ms.unwrap_or(0), 0..=FAULT_PHASE_MS)?;
        }
        if self.stamps.is_some() {
            check("cluster.nodes", cluster.nodes, 7..=7)?;
        }
        for (at, fault) in self.faults.iter().enumerate() {
            self.validate_fault(fault)
                .map_err(|error| format!("faults[{at}]: {error}"))?;
        }
        let joins = |fault: &&Fault| matches!(fault.kind, FaultKind::AddNode | FaultKind::ReplaceNode { .. });
        let joins = self.faults.iter().filter(joins).count() as u64;
        check("the number of add-node and replace-node faults", joins, 0..=1)
    }

    fn validate_fault(&self, fault: &Fault) -> Result<(), String> {
        let nodes = self.cluster.nodes;
        check("at_ms", fault.at_ms, 0..=FAULT_PHASE_MS - 100)?;
        check("duration_ms", fault.duration_ms, 0..=HOUR_MS)?;
        let last_shard = u64::from(self.cluster.shards) - 1;
        check("shard", fault.shard.map_or(0, u64::from), 0..=last_shard)?;
        for rank in &fault.nodes {
            check("a rank in nodes", *rank as u64, 0..=nodes - 1)?;
        }
        if BTreeSet::from_iter(&fault.nodes).len() < fault.nodes.len() {
            return Err("nodes lists a rank twice".into());
        }
        let is_on_edge = self.edge.is_some() && fault.nodes == [3] && fault.shard.is_none();
        if fault.kind == FaultKind::DamagedDisk && !is_on_edge {
            return Err("damaged-disk is available only on an edge".into());
        }
        let fills_edge = is_on_edge && fault.kind == FaultKind::FullDisk;
        if !fills_edge && !fault.kind.applies_to(self.stamps.is_some()) {
            return Err(format!(
                "{} is not available {} stamps",
                fault.kind.name(),
                if self.stamps.is_some() { "with" } else { "without" }
            ));
        }
        if self.edge.is_some() && !fault.kind.applies_to(true) {
            return Err(format!("{} is not available with an edge", fault.kind.name()));
        }
        if self.aged.is_some() && !fault.kind.applies_to(true) {
            return Err(format!("{} is not available in an aged cluster", fault.kind.name()));
        }
        let counts = match fault.kind {
            FaultKind::AddNode | FaultKind::CreateJob | FaultKind::CreateRule | FaultKind::RevokeToken => 0..=0,
            FaultKind::ReplaceNode { .. } | FaultKind::Switchover | FaultKind::Failover | FaultKind::Drain => 1..=1,
            FaultKind::Partition | FaultKind::EmptyDisk { .. } => 1..=nodes - 1,
            FaultKind::BreakLinks(_) => 2..=nodes,
            _ => 1..=nodes,
        };
        let field = format!("the number of nodes of {}", fault.kind.name());
        check(&field, fault.nodes.len() as u64, counts)?;
        match fault.kind {
            FaultKind::Overload { period_ms } => check("period_ms", period_ms, 1..=FAULT_PHASE_MS),
            FaultKind::Latency { ms } | FaultKind::SlowDisk { ms } => check("ms", ms, 1..=FAULT_PHASE_MS),
            FaultKind::ClockJump { ms } => check("the magnitude of ms", ms.unsigned_abs(), 1..=YEAR_MS),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drawn_schedules_are_valid() {
        for seed in 0..5_000 {
            assert_eq!(Schedule::draw(seed).validate(), Ok(()), "seed {seed}");
        }
    }

    #[test]
    fn error_names_the_field_that_would_have_no_effect() {
        type Change = fn(&mut Schedule);
        let cases: [(Change, &str); 6] = [
            (|schedule| schedule.machines.step_ms = 0, "machines.step_ms is 0"),
            (|schedule| schedule.faults[0].at_ms = 999_999, "faults[0]: at_ms"),
            (|schedule| schedule.faults[0].shard = Some(9), "faults[0]: shard is 9"),
            (|schedule| schedule.faults[0].nodes = vec![9], "a rank in nodes is 9"),
            (|schedule| schedule.faults[0].nodes = vec![1, 1], "twice"),
            (|schedule| schedule.faults[0].nodes.clear(), "nodes of kill is 0"),
        ];
        for (change, expected) in cases {
            let mut schedule = Schedule::draw(1);
            schedule.faults = vec![serde_json::from_str(r#"{"at_ms":0,"nodes":[0],"kind":"kill"}"#).unwrap()];
            change(&mut schedule);
            let error = schedule.validate().unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
