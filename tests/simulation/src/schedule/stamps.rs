//! Schedules with two stamps and a witness.

use std::ops::RangeInclusive;

use actors::id::NodeId;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::Rng as _;
use serde::{Deserialize, Serialize};

use super::{Fault, FaultKind, LinkDirection, Rank, Schedule, FAULT_PHASE_MS};
use crate::seeds::Seeds;

/// The name and nodes of each stamp.
pub const STAMP_NODES: [(&str, RangeInclusive<NodeId>); 3] = [("eu", 1..=3), ("us", 4..=6), ("witness", 7..=7)];

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StampLayout {
    /// Whether the tenant uses the third stamp.
    pub has_witness: bool,
    /// Whether operators change tags and rules on both stamps.
    #[serde(default)]
    pub has_operators: bool,
}

impl FaultKind {
    pub(super) fn applies_to(&self, has_stamps: bool) -> bool {
        match self {
            Self::Switchover | Self::Failover | Self::FullDisk => has_stamps,
            Self::Drain | Self::AddNode | Self::ReplaceNode { .. } | Self::EmptyDisk { .. } => !has_stamps,
            kind => !has_stamps || !kind.is_catalog_change(),
        }
    }
}

impl Schedule {
    pub fn draw_stamps(seed: u64) -> Self {
        let (mut schedule, rng) = (Self::draw_new(seed), &mut Seeds(seed).rng("stamps"));
        (
            schedule.cluster.nodes,
            schedule.cluster.replication,
            schedule.machines.step_ms,
        ) = (7, 3, 5);
        schedule.load.message_interval_ms = rng.random_range(50..=300);
        schedule.stamps = Some(StampLayout {
            has_witness: rng.random_bool(0.5),
            has_operators: true,
        });
        schedule.faults = (0..rng.random_range(2..=5)).flat_map(|_| draw_incident(rng)).collect();
        if rng.random_bool(0.4) {
            schedule.faults.truncate(rng.random_range(0..3));
            schedule.faults.extend(draw_failovers(rng));
        }
        schedule.faults.sort_by_key(|fault| fault.at_ms);
        schedule
    }
}

/// The stamps fail in turn, and each time the other takes over. A stamp may fail while its predecessor is still being
/// recovered or copied.
fn draw_failovers(rng: &mut SmallRng) -> Vec<Fault> {
    let (mut faults, mut at_ms, mut first) = (Vec::new(), rng.random_range(0..2_000), 0);
    while at_ms < FAULT_PHASE_MS - 4_000 {
        let kinds = [FaultKind::Partition, FaultKind::PowerCut, FaultKind::Pause];
        let (kind, outage_ms) = (kinds.choose(rng).expect("not empty"), rng.random_range(1_500..4_000));
        faults.push(fault(at_ms, outage_ms, (kind.clone(), (first..first + 3).collect())));
        first = 3 - first;
        faults.push(fault(at_ms + 300, outage_ms, (FaultKind::Failover, vec![first])));
        at_ms += outage_ms + rng.random_range(200..4_000);
    }
    faults
}

fn fault(at_ms: u64, duration_ms: u64, (kind, nodes): (FaultKind, Vec<Rank>)) -> Fault {
    Fault {
        at_ms,
        duration_ms,
        shard: None,
        after_election: false,
        nodes,
        kind,
    }
}

/// A fault, often with the operator's command that it prompts or disturbs.
fn draw_incident(rng: &mut SmallRng) -> Vec<Fault> {
    let (at_ms, first) = (rng.random_range(0..FAULT_PHASE_MS - 4_000), rng.random_range(0..2) * 3);
    let (stamp, other): (Vec<Rank>, Rank) = ((first..first + 3).collect(), 3 - first + rng.random_range(0..3));
    let node = vec![first + rng.random_range(0..3)];
    let choices = [
        (FaultKind::Partition, stamp.clone()),
        (FaultKind::Partition, stamp.clone()),
        (FaultKind::Partition, [&stamp[..], &[6]].concat()),
        (FaultKind::Partition, node.clone()),
        (
            FaultKind::BreakLinks(LinkDirection::Outgoing),
            [&[other], &stamp[..]].concat(),
        ),
        (FaultKind::PowerCut, stamp.clone()),
        (FaultKind::Pause, stamp.clone()),
        (FaultKind::Kill, node.clone()),
        (FaultKind::Kill, vec![6]),
        (FaultKind::Pause, node),
        (FaultKind::Latency { ms: 75 }, stamp.clone()),
        (FaultKind::SlowDisk { ms: 300 }, stamp.clone()),
        (FaultKind::HungDisk, stamp.clone()),
        (FaultKind::FullDisk, stamp.clone()),
        (FaultKind::ResetConnections, stamp),
    ];
    let mut faults = vec![fault(
        at_ms,
        rng.random_range(500..15_000),
        choices.choose(rng).expect("not empty").clone(),
    )];
    let (command, command_ms) = match rng.random_range(0..5) {
        0 | 1 => (FaultKind::Switchover, at_ms.saturating_sub(rng.random_range(0..300))),
        2 => (FaultKind::Switchover, at_ms + rng.random_range(0..3_000)),
        3 => (FaultKind::Failover, at_ms + rng.random_range(0..3_000)),
        _ => return faults,
    };
    faults.push(fault(command_ms, 2_000, (command, vec![other])));
    faults
}
