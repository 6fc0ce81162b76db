//! The input of one run: the cluster, the load and the faults. A schedule is drawn from a seed or read from JSON.

mod aged;
mod draw;
mod edge;
mod stamps;
mod validate;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use aged::{AgedLayout, TIGHT_DISK_NODE};
pub use edge::{EdgeLayout, EDGE_NODE};
pub use stamps::{StampLayout, STAMP_NODES};

/// Duration of the phase in which faults are injected. Setup precedes it; recovery and the audit follow.
pub const FAULT_PHASE_MS: u64 = 20_000;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Schedule {
    /// Determines every choice that the other fields leave open.
    pub seed: u64,
    pub cluster: ClusterSettings,
    pub machines: MachineSettings,
    pub load: LoadSettings,
    pub faults: Vec<Fault>,
    /// Divides the nodes into linked clusters.
    #[serde(default)]
    pub stamps: Option<StampLayout>,
    /// Makes the last of four nodes an edge of the others.
    #[serde(default)]
    pub edge: Option<EdgeLayout>,
    /// Gives three nodes a history, finite disks and slow links.
    #[serde(default)]
    pub aged: Option<AgedLayout>,
    /// Prefixes of the coverage paths that the run must reach, so that a saved schedule keeps testing its subject.
    #[serde(default)]
    pub reaches: Vec<String>,
}

/// Intervals and limits are often far below their defaults, so that a short run reaches flushes and snapshots.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterSettings {
    pub nodes: u64,
    pub shards: u16,
    pub replication: u8,
    pub flush_interval_ms: u64,
    pub log_entries_retained: u64,
    #[serde(default)]
    pub log_retention_bytes: u64,
    pub passivate_after_ms: u64,
    pub gateway_grace_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MachineSettings {
    /// Simulated time per turn. Packets are delivered between turns.
    pub step_ms: u64,
    pub network_latency_max_ms: u64,
    pub disk_latency_max_ms: u64,
    pub segment_bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoadSettings {
    pub devices: u32,
    /// Mean time between a device's messages.
    pub message_interval_ms: u64,
    /// Mean time between an operator's reads of a twin. Every node has a reader.
    pub read_interval_ms: u64,
    /// Mean time between an operator's writes to a twin.
    pub write_interval_ms: u64,
    /// The number of nodes that have a writer. A pending write would hold back the stale reads of a former leader.
    pub writers: usize,
    /// Optional, because one more rule changes the timing that a saved schedule reproduces.
    #[serde(default)]
    pub anomaly_rule: bool,
    /// Whether that rule has the `routine` detector instead of `range`.
    #[serde(default)]
    pub routine_detector: bool,
    /// Whether every read and write of a twin must succeed, as during planned maintenance.
    #[serde(default)]
    pub no_request_fails: bool,
}

/// Identifies a node when its fault starts: 0 is the leader of the fault's group, and the other nodes follow in the
/// order of their ids, starting after the leader. With `stamps`, `edge` or `aged`, rank 0 is always node 1.
pub type Rank = usize;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fault {
    /// From the start of the fault phase.
    pub at_ms: u64,
    #[serde(default = "fault_phase_ms")]
    pub duration_ms: u64,
    /// The shard whose leader has rank 0. `None` is the catalog.
    pub shard: Option<u16>,
    /// Delays the fault until the next election, whose winner then has rank 0.
    #[serde(default)]
    pub after_election: bool,
    #[serde(default)]
    pub nodes: Vec<Rank>,
    pub kind: FaultKind,
}

fn fault_phase_ms() -> u64 {
    FAULT_PHASE_MS
}

/// What happens to the nodes of a [`Fault`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum FaultKind {
    /// SIGKILL.
    Kill,
    /// Unsynced writes are lost or torn, and peers are not notified.
    PowerCut,
    /// SIGTERM.
    Stop,
    /// SIGSTOP.
    Pause,
    /// The process gets one turn per period.
    Overload {
        period_ms: u64,
    },
    /// Breaks all links between the nodes and the rest of the cluster.
    Partition,
    /// Breaks the links between the first node and each of the others.
    BreakLinks(LinkDirection),
    ResetConnections,
    Latency {
        ms: u64,
    },
    SlowDisk {
        ms: u64,
    },
    HungDisk,
    /// Other files take nearly all free space.
    FullDisk,
    /// A power cut that damages the identity file and a row of an edge's buffer.
    DamagedDisk,
    /// The next sync of the log fails. The node may exit with that error.
    FailSync,
    ClockJump {
        ms: i64,
    },
    Drain,
    /// Adds a node and rebalances the replicas.
    AddNode,
    /// Adds a node and removes the first of the fault's nodes. If `is_dead`, that node is destroyed first.
    ReplaceNode {
        is_dead: bool,
    },
    /// The hosts restart with empty disks. If `returns`, they restart with their old disks when the fault ends.
    EmptyDisk {
        returns: bool,
    },
    /// Starts a job on all devices.
    CreateJob,
    /// Adds a rule that raises a permanent alarm on every device.
    CreateRule,
    RevokeToken,
    /// Asks the node for a switchover to the standby, until the fault ends.
    Switchover,
    /// Asks the node for a failover to its stamp, until the fault ends.
    Failover,
}

/// As seen from the first node of the fault.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LinkDirection {
    Both,
    Outgoing,
    Incoming,
}

impl FaultKind {
    /// Whether this is only a write to the catalog, which must not delay anything else.
    pub fn is_catalog_change(&self) -> bool {
        matches!(self, Self::CreateJob | Self::CreateRule | Self::RevokeToken)
    }

    pub fn name(&self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::PowerCut => "power-cut",
            Self::Stop => "stop",
            Self::Pause => "pause",
            Self::Overload { .. } => "overload",
            Self::Partition => "partition",
            Self::BreakLinks(LinkDirection::Both) => "break-links",
            Self::BreakLinks(_) => "break-links-one-way",
            Self::ResetConnections => "reset-connections",
            Self::Latency { .. } => "latency",
            Self::SlowDisk { .. } => "slow-disk",
            Self::HungDisk => "hung-disk",
            Self::FullDisk => "full-disk",
            Self::DamagedDisk => "damaged-disk",
            Self::FailSync => "fail-sync",
            Self::ClockJump { .. } => "clock-jump",
            Self::Drain => "drain",
            Self::AddNode => "add-node",
            Self::ReplaceNode { .. } => "replace-node",
            Self::EmptyDisk { .. } => "empty-disk",
            Self::CreateJob => "create-job",
            Self::CreateRule => "create-rule",
            Self::RevokeToken => "revoke-token",
            Self::Switchover => "switchover",
            Self::Failover => "failover",
        }
    }
}

/// JSON with one line per fault.
impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fn json(value: &impl Serialize) -> Result<String, fmt::Error> {
            serde_json::to_string(value).map_err(|_| fmt::Error)
        }
        writeln!(f, "{{\n  \"seed\": {},", self.seed)?;
        writeln!(f, "  \"cluster\": {},", json(&self.cluster)?)?;
        writeln!(f, "  \"machines\": {},", json(&self.machines)?)?;
        if !self.reaches.is_empty() {
            writeln!(f, "  \"reaches\": {},", json(&self.reaches)?)?;
        }
        if let Some(aged) = &self.aged {
            writeln!(f, "  \"aged\": {},", json(aged)?)?;
        }
        if let Some(edge) = &self.edge {
            writeln!(f, "  \"edge\": {},", json(edge)?)?;
        }
        if let Some(stamps) = &self.stamps {
            writeln!(f, "  \"stamps\": {},", json(stamps)?)?;
        }
        write!(f, "  \"load\": {},\n  \"faults\": [", json(&self.load)?)?;
        for (at, fault) in self.faults.iter().enumerate() {
            write!(f, "{}\n    {}", if at == 0 { "" } else { "," }, json(fault)?)?;
        }
        write!(f, "\n  ]\n}}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_schedule_parses_to_the_same_schedule() {
        for schedule in (0..200).map(Schedule::draw) {
            assert_eq!(
                serde_json::from_str::<Schedule>(&schedule.to_string()).unwrap(),
                schedule
            );
        }
    }
}
