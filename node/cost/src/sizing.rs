//! The number of nodes that carry a workload with one of them down, and the resources that they are expected to use.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::machine::{measures, MachineProfile};
use crate::prices::HostingPrices;
use crate::units::{DAY_SECS, GB, MONTH_SECS};
use crate::workload::FleetWorkload;

pub const REPLICAS: f64 = 3.0;
/// The share of a node's CPU, memory and disk that is planned for.
const UTILIZATION_MAX: f64 = 0.7;
/// The upper limits in `docs/operate/sizing.md`.
const BUFFER_BYTES_MAX: f64 = 1.3 * GB;
const TLS_CONNECTION_BYTES: f64 = 21e3;
const CONNECTION_BYTES: f64 = 12e3;
const ACTIVE_DEVICE_BYTES: f64 = 1.5e3;
/// In the benchmark's cluster of three nodes.
pub const CONNECTED_DEVICE_BYTES_PER_NODE: f64 = (CONNECTION_BYTES + ACTIVE_DEVICE_BYTES) / REPLICAS;
/// The defaults of `limits.passivate_after` and `feed.retention`.
const ACTIVE_SECS: f64 = 300.0;
const FEED_SECS: f64 = DAY_SECS;
/// Estimates: a device's own rows; the Raft log and spools; the payload size that doubles a message's CPU time.
const DEVICE_DISK_BYTES: f64 = 500.0;
const FIXED_DISK_BYTES: f64 = 4.0 * GB;
pub const BYTES_PER_MESSAGE_COST: f64 = 4096.0;
/// Expired data that waits for a trim or a compaction, as a share of the retained data. Measured on an aged cluster.
const EXPIRED_SHARE: f64 = 0.25;
/// A node runs one compaction, and another for each 64 GiB of disk. Each writes up to 1 GiB before it deletes its input.
const COMPACTION_BYTES: f64 = (1u64 << 30) as f64;
const COMPACTION_DISK_SHARE: f64 = 1.0 / 64.0;
/// Memory of an aged node beyond the block cache that a short benchmark does not reach.
const AGED_MEMORY_BYTES: f64 = 30e6;
/// A device that sends this much per second or per message shares its stored payloads with the feed.
const SHARED_PACK_BYTES_MIN: f64 = 4096.0;
/// The benchmark's padded payload after compression.
const BENCH_PAYLOAD_BYTES: f64 = 16.0;

pub struct SizingModel<'a> {
    pub machine: &'a MachineProfile,
    pub node: &'a HostingPrices,
    pub connections_per_node: f64,
}

#[derive(Clone, Debug, Serialize)]
pub struct ClusterSize {
    pub nodes: u64,
    /// The resource with the highest demand.
    pub limit: &'static str,
    /// The running nodes that each resource needs.
    pub demand: BTreeMap<&'static str, f64>,
    /// To provision, including headroom.
    pub disk_bytes_per_node: u64,
    /// Expected values at the average load. Unless named per node, they are sums over all nodes.
    pub data_bytes: u64,
    /// While one node compacts, and so stores some of its data twice.
    pub peak_data_bytes: u64,
    /// Until the first data expires.
    pub data_growth_bytes_per_sec: f64,
    pub cpu_cores: f64,
    pub memory_bytes_per_node: u64,
    /// The part of `memory_bytes_per_node` that a new node does not use yet. It is mostly the block cache.
    pub cache_bytes_per_node: u64,
}

impl SizingModel<'_> {
    pub fn size(&self, load: &FleetWorkload, retained_messages: f64) -> ClusterSize {
        let Self { machine, node, .. } = self;
        let row = |measured: f64| (measured - BENCH_PAYLOAD_BYTES).max(0.0) + load.payload_bytes * load.compression;
        let feed_bytes_per_sec = load.writes_per_sec() * row(machine.feed_row_bytes);
        // Disks are still sized for two copies, which a replica has after a move or a restore.
        let pack_bytes = load.payload_bytes * (load.messages_per_sec / load.devices).max(1.0);
        let feed_growth = if pack_bytes >= SHARED_PACK_BYTES_MIN {
            load.writes_per_sec() * machine.feed_row_bytes
        } else {
            feed_bytes_per_sec
        };
        let data_bytes = REPLICAS
            * ((retained_messages * row(machine.telemetry_row_bytes) + feed_bytes_per_sec * FEED_SECS)
                * (1.0 + EXPIRED_SHARE)
                + load.devices * DEVICE_DISK_BYTES);
        let extra_bytes = (load.payload_bytes - f64::from(measures::PAYLOAD_BYTES)).max(0.0);
        let rate = load.writes_per_sec() + load.messages_per_sec * extra_bytes / BYTES_PER_MESSAGE_COST;
        let active_bytes = load.devices.min(load.writes_per_sec() * ACTIVE_SECS) * ACTIVE_DEVICE_BYTES;

        let block_cache_bytes = block_cache_bytes(node.node_memory_gb * GB);
        let disks = data_bytes / (UTILIZATION_MAX * node.node_disk_gb * GB - FIXED_DISK_BYTES);
        let demand = BTreeMap::from([
            ("connections", load.connections.round() / self.connections_per_node),
            (
                "cpu",
                rate * load.peak_factor * machine.cpu_secs_per_message() / (UTILIZATION_MAX * node.node_cores),
            ),
            (
                "memory",
                (load.connections * TLS_CONNECTION_BYTES + active_bytes)
                    / (UTILIZATION_MAX * node.node_memory_gb * GB - BUFFER_BYTES_MAX - block_cache_bytes).max(0.1 * GB),
            ),
            // Of three nodes, none takes over the replicas of another.
            (
                "disk",
                if disks <= REPLICAS {
                    disks * (REPLICAS - 1.0) / REPLICAS
                } else {
                    disks
                },
            ),
        ]);
        let (&limit, highest) = demand
            .iter()
            .max_by(|a, b| a.1.total_cmp(b.1))
            .expect("there are four resources");
        let nodes = (highest.ceil() + 1.0).max(REPLICAS);

        let expected = machine.at_rate(rate * REPLICAS / nodes);
        let measured_bytes = f64::from(measures::DEVICES) * CONNECTED_DEVICE_BYTES_PER_NODE;
        let data_growth_bytes_per_sec =
            REPLICAS * (load.messages_per_sec * row(machine.telemetry_row_bytes) + feed_growth);
        // Expiry reads what was written, so the cache fills even without queries.
        let cache_bytes = AGED_MEMORY_BYTES + block_cache_bytes.min(data_growth_bytes_per_sec * MONTH_SECS / nodes);
        let disk_bytes = (data_bytes / (nodes - 1.0).max(REPLICAS) + FIXED_DISK_BYTES) / UTILIZATION_MAX;
        let compaction_bytes = (data_bytes / nodes).min(COMPACTION_BYTES.max(disk_bytes * COMPACTION_DISK_SHARE));
        ClusterSize {
            nodes: nodes as u64,
            limit,
            demand,
            disk_bytes_per_node: disk_bytes as u64,
            data_bytes: data_bytes as u64,
            peak_data_bytes: (data_bytes + compaction_bytes) as u64,
            data_growth_bytes_per_sec,
            cpu_cores: expected.cpu_cores * nodes / REPLICAS,
            memory_bytes_per_node: (expected.memory_bytes_per_node - measured_bytes
                + (load.connections * CONNECTION_BYTES + active_bytes) / nodes
                + cache_bytes) as u64,
            cache_bytes_per_node: cache_bytes as u64,
        }
    }
}

/// The default of `storage.block_cache_bytes` on a machine with this much memory.
fn block_cache_bytes(memory_bytes: f64) -> f64 {
    let limit = (0.75 * memory_bytes).min((4u64 << 30) as f64).max(memory_bytes / 2.0);
    limit / 8.0
}
