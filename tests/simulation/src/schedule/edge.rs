//! Schedules with a cluster of three nodes and an edge.

use actors::id::NodeId;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::Rng as _;
use serde::{Deserialize, Serialize};

use super::{Fault, FaultKind, LinkDirection, Schedule, FAULT_PHASE_MS};
use crate::seeds::Seeds;

pub const EDGE_NODE: NodeId = 4;
/// A restore renumbers only the devices in the state store, so they must be flushed before the backup.
const RESTORED_FLUSH_INTERVAL_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EdgeLayout {
    pub buffer_bytes: u64,
    /// Whether upstream is restored. The buffer must then have room for all confirmed records.
    #[serde(default)]
    pub is_restored: bool,
}

impl Schedule {
    pub fn draw_edge(seed: u64) -> Self {
        let (mut schedule, rng) = (Self::draw_new(seed), &mut Seeds(seed).rng("edge"));
        (
            schedule.cluster.nodes,
            schedule.cluster.replication,
            schedule.machines.step_ms,
        ) = (EDGE_NODE, 3, 5);
        schedule.load.message_interval_ms = rng.random_range(20..=150);
        let is_restored = rng.random_bool(0.3);
        if is_restored {
            schedule.cluster.flush_interval_ms = RESTORED_FLUSH_INTERVAL_MS;
        }
        schedule.edge = Some(EdgeLayout {
            buffer_bytes: 1 << if is_restored { 21 } else { rng.random_range(16..=19) },
            is_restored,
        });
        schedule.faults = (0..rng.random_range(3..=8)).map(|_| draw_fault(rng)).collect();
        // Changes upstream must meet a backlog.
        schedule.faults.push(Fault {
            kind: FaultKind::Partition,
            nodes: vec![3],
            ..draw_fault(rng)
        });
        schedule.faults.sort_by_key(|fault| fault.at_ms);
        schedule
    }
}

fn draw_fault(rng: &mut SmallRng) -> Fault {
    let (edge, node) = (vec![3], vec![rng.random_range(0..3)]);
    let choices = [
        (FaultKind::Partition, edge.clone()),
        (FaultKind::PowerCut, edge.clone()),
        (FaultKind::Kill, edge.clone()),
        (FaultKind::Pause, edge.clone()),
        (FaultKind::ResetConnections, edge.clone()),
        (FaultKind::Latency { ms: 300 }, edge.clone()),
        (FaultKind::FullDisk, edge.clone()),
        (FaultKind::DamagedDisk, edge.clone()),
        (FaultKind::SlowDisk { ms: 300 }, edge),
        (FaultKind::BreakLinks(LinkDirection::Outgoing), vec![node[0], 3]),
        (FaultKind::PowerCut, vec![0, 1, 2]),
        (FaultKind::Partition, node.clone()),
        (FaultKind::Kill, node.clone()),
        (FaultKind::Pause, node),
    ];
    let (kind, nodes) = choices.choose(rng).expect("not empty").clone();
    Fault {
        at_ms: rng.random_range(0..FAULT_PHASE_MS - 1_000),
        duration_ms: rng.random_range(200..10_000),
        shard: None,
        after_election: false,
        nodes,
        kind,
    }
}
