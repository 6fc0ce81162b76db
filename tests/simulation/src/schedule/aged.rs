//! Schedules in which size has a cost: three nodes with a history, finite disks and slow links.

use actors::id::NodeId;
use rand::rngs::SmallRng;
use rand::Rng as _;
use serde::{Deserialize, Serialize};

use super::draw::one_of;
use super::{Fault, FaultKind, Schedule, FAULT_PHASE_MS};
use crate::seeds::Seeds;

pub const TIGHT_DISK_NODE: NodeId = 3;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AgedLayout {
    /// Written before the faults, while the links are still fast.
    pub history_bytes: u64,
    pub payload_bytes: usize,
    /// Of telemetry and of the feeds.
    pub retention_ms: u64,
    pub link_bytes_per_second: u64,
    /// Whether the state fills 80 % of its room on the disk of [`TIGHT_DISK_NODE`].
    pub has_tight_disk: bool,
    /// When the messages of device 0 are erased, from the start of the fault phase.
    pub erase_at_ms: Option<u64>,
    /// When device 1 is deleted.
    pub delete_at_ms: Option<u64>,
}

impl Schedule {
    pub(super) fn draw_aged(seed: u64) -> Self {
        let (mut schedule, rng) = (Self::draw_new(seed), &mut Seeds(seed).rng("aged"));
        let (cluster, machines) = (&mut schedule.cluster, &mut schedule.machines);
        (cluster.nodes, cluster.replication, cluster.shards) = (3, 3, one_of(rng, [1, 1, 2]));
        (cluster.flush_interval_ms, cluster.log_entries_retained) = (1_000, one_of(rng, [1, 20]));
        (machines.step_ms, machines.segment_bytes) = (5, 64 << 10);
        (
            schedule.load.devices,
            schedule.load.message_interval_ms,
            schedule.load.writers,
        ) = (4, 150, 0);
        schedule.aged = Some(AgedLayout {
            history_bytes: rng.random_range(1_000_000..3_000_000),
            payload_bytes: one_of(rng, [100, 1_100]),
            retention_ms: one_of(rng, [8_000, 15_000, 3_600_000, 3_600_000]),
            link_bytes_per_second: one_of(rng, [300_000, 500_000, 2_000_000]),
            has_tight_disk: rng.random_bool(0.5),
            erase_at_ms: rng.random_bool(0.4).then(|| rng.random_range(0..FAULT_PHASE_MS)),
            delete_at_ms: rng.random_bool(0.4).then(|| rng.random_range(0..FAULT_PHASE_MS)),
        });
        let absence = Fault {
            at_ms: rng.random_range(0..1_000),
            duration_ms: rng.random_range(5_000..10_000),
            shard: None,
            after_election: false,
            nodes: vec![one_of(rng, [0, 1, 2, 2])],
            kind: one_of(
                rng,
                [
                    FaultKind::Kill,
                    FaultKind::Stop,
                    FaultKind::PowerCut,
                    FaultKind::Partition,
                ],
            ),
        };
        schedule.faults = (0..rng.random_range(0..=3))
            .map(|_| draw_disturbance(rng))
            .chain([absence])
            .collect();
        schedule.faults.sort_by_key(|fault| fault.at_ms);
        schedule
    }
}

/// A short fault while the absent node catches up.
fn draw_disturbance(rng: &mut SmallRng) -> Fault {
    use FaultKind::{HungDisk, Kill, Partition, Pause, PowerCut, ResetConnections};
    Fault {
        at_ms: rng.random_range(6_000..FAULT_PHASE_MS - 500),
        duration_ms: rng.random_range(100..3_000),
        shard: None,
        after_election: false,
        nodes: vec![rng.random_range(0..3)],
        kind: one_of(rng, [HungDisk, Kill, Partition, Pause, PowerCut, ResetConnections]),
    }
}
