//! The kinds of fault steps, as they are sent to the fault agent.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{HostPacketRules, PacketDirection, PacketEffect, TrafficPeer};
use crate::command::UserCommand;
use crate::corruption::FileCorruption;
use crate::host_agent::config::AgentEndpoint;
use crate::host_agent::protocol::HostLease;
use crate::kubernetes::PodFault;
use crate::proxy::{DeviceFilter, Toxic};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "deed", rename_all = "snake_case")]
pub enum FaultStep {
    Kill {
        node: u64,
    },
    Stop {
        node: u64,
    },
    Pause {
        node: u64,
    },
    CrashLoop {
        node: u64,
        every_ms: u64,
    },
    SlowStart {
        node: u64,
        pause_ms: u64,
    },
    DoubleStart {
        node: u64,
    },
    EmptyDisk {
        node: u64,
    },
    Pod {
        node: u64,
        fault: PodFault,
    },
    /// A lease inside the node, renewed while the fault is active. `restarts`: the fault may make the node exit.
    Lease {
        node: u64,
        lease: String,
        fault: Value,
        restarts: bool,
    },
    /// A lease that is repeatedly created and deleted.
    Flap {
        node: u64,
        lease: String,
        fault: Value,
        every_ms: u64,
    },
    Toxic {
        node: u64,
        name: String,
        toxic: Toxic,
        /// The affected devices; `None` selects all that connect through this node.
        #[serde(default)]
        only: Option<DeviceFilter>,
    },
    /// Kernel-level faults in a node's packets.
    Packets {
        node: u64,
        name: String,
        between: TrafficPeer,
        direction: PacketDirection,
        #[serde(rename = "fate")]
        effect: PacketEffect,
    },
    Damage {
        node: u64,
        part: String,
        how: FileCorruption,
    },
    OldCopy {
        node: u64,
    },
    /// A lease on the `holdfast agent` of a node's host.
    OnAgent {
        agent: Box<AgentEndpoint>,
        lease: Box<HostLease>,
    },
    /// Inside an agent: packet rules on its host.
    HostPackets {
        rules: HostPacketRules,
    },
    /// Inside an agent: fills the file system that contains `path`.
    HostFill {
        path: PathBuf,
        bytes_max: u64,
    },
    /// Inside an agent: injects nothing, but its cleanup starts the node.
    Recover {
        node: u64,
    },
    Fill,
    PowerCut {
        torn_seed: Option<u64>,
    },
    /// Loses all nodes and all their data.
    LoseAll,
    /// Deletes every full backup in the store.
    DeleteFullBackups,
    /// Turns syncs into no-ops, then cuts the node's power.
    #[serde(rename = "sync_lies")]
    IgnoreSyncs {
        node: u64,
    },
    /// Restarts the node with a clock offset.
    ClockAtStart {
        node: u64,
        ms: i64,
    },
    Drain {
        node: u64,
    },
    Shuffle,
    AddNode,
    RemoveReadd {
        node: u64,
    },
    Replace {
        node: u64,
    },
    TwoChanges,
    Scrub,
    /// Restarts the node with another binary. `back`: use the one that the cluster was started with.
    Upgrade {
        node: u64,
        back: bool,
    },
    /// A user-defined fault. It runs only on the controller's machine.
    Command {
        inject: UserCommand,
        heal: UserCommand,
    },
    /// Issues new certificates to all nodes from a new root CA.
    Recertify,
    /// Gives the node a certificate that no other node trusts.
    Foreign {
        node: u64,
    },
    /// Repeatedly flushes the state and purges the log.
    Flush {
        node: u64,
    },
    /// Mounts a small file system for the drill's cluster.
    Mount {
        path: PathBuf,
        bytes: u64,
    },
    /// Registers the drill's own cluster, so that cleanup tears it down.
    Own {
        dir: PathBuf,
    },
    /// Registers the run in `dir`, so that cleanup ends it.
    TestDevices {
        dir: PathBuf,
    },
    /// A fault that the simulated fleet injects, so the agent has nothing to do.
    Elsewhere,
    Impossible {
        why: String,
    },
}

impl FaultStep {
    /// The node that permanently loses data in this step and must recover it from other replicas, if any.
    pub fn data_loss_node(&self) -> Option<u64> {
        match self {
            Self::Damage { node, .. }
            | Self::EmptyDisk { node }
            | Self::OldCopy { node }
            | Self::IgnoreSyncs { node }
            | Self::Replace { node } => Some(*node),
            _ => None,
        }
    }
}
