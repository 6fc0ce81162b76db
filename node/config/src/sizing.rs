//! Derives the defaults that depend on the machine: the memory and connection limits, and RocksDB's cache, threads and
//! open files. `docs/operate/sizing.md` lists the formulas.

use node_base::machine_resources::MachineResources;

use crate::reader::ConfigReader;
use crate::NodeConfig;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const MEMORY_BYTES_MIN: u64 = 256 * MIB;
const MEMORY_BYTES_MAX: u64 = 1 << 44;
const CACHE_BYTES_MAX: u64 = 1 << 40;
const CONNECTIONS_MAX: u64 = 1_000_000;

/// A low open file limit does not reduce the default below this, so that the node reports the lack of descriptors.
const BASE_CONNECTIONS: u64 = 18_000;
const BASE_TABLE_FILES: u64 = 512;
/// Descriptors for [`BASE_TABLE_FILES`], the log, peers and HTTP.
const BASE_OTHER_FILES: u64 = 2_000;
/// About twice what a TLS connection and its device use.
const MEMORY_BYTES_PER_CONNECTION: u64 = 48 << 10;
/// Each open table file keeps its metadata and top-level index in memory.
const MEMORY_BYTES_PER_TABLE_FILE: u64 = 256 << 10;

/// The values of the keys: `Option<u64>` as configured, and `u64` once the unset ones are derived.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeSizing<T> {
    pub memory_bytes: T,
    pub connections: T,
    pub cache_bytes: T,
    pub compaction_threads: T,
    pub table_files: T,
}

impl NodeSizing<Option<u64>> {
    pub fn read(reader: &mut ConfigReader<'_>) -> Self {
        Self {
            cache_bytes: reader.optional_integer("storage", "block_cache_bytes", MIB..=CACHE_BYTES_MAX),
            compaction_threads: reader.optional_integer("storage", "compaction_threads", 1..=64),
            table_files: reader.optional_integer("storage", "open_files_max", 20..=1_000_000),
            memory_bytes: reader.optional_integer("limits", "memory_bytes_max", MEMORY_BYTES_MIN..=MEMORY_BYTES_MAX),
            connections: reader.optional_integer("limits", "connections_max", 1..=CONNECTIONS_MAX),
        }
    }

    /// Fills in the unset values for one of `nodes` nodes that share `machine`.
    pub fn derive(self, machine: MachineResources, nodes: u64) -> NodeSizing<u64> {
        let memory_bytes = self
            .memory_bytes
            .unwrap_or_else(|| memory_limit(machine.memory_bytes, nodes));
        // A configured limit may exceed the machine's memory.
        let usable_bytes = memory_bytes.min(machine.memory_bytes).max(MEMORY_BYTES_MIN);
        // Connections get half of the spare descriptors and tables a quarter. The rest is for other protocols.
        let promised_files = self.connections.unwrap_or(0).max(BASE_CONNECTIONS) + BASE_OTHER_FILES;
        let spare_files = machine.open_files.saturating_sub(promised_files);
        let connections = (BASE_CONNECTIONS + spare_files / 2).min(usable_bytes / MEMORY_BYTES_PER_CONNECTION);
        let table_files = (BASE_TABLE_FILES.min(machine.open_files / 8) + spare_files / 4)
            .min(usable_bytes / MEMORY_BYTES_PER_TABLE_FILE);
        let cpus = machine.cpus as u64 / nodes;
        NodeSizing {
            memory_bytes,
            connections: self.connections.unwrap_or(connections.min(CONNECTIONS_MAX)),
            cache_bytes: self.cache_bytes.unwrap_or((usable_bytes / 8).min(CACHE_BYTES_MAX)),
            compaction_threads: self.compaction_threads.unwrap_or((cpus / 2).clamp(1, 8)),
            table_files: self.table_files.unwrap_or(table_files.clamp(20, 65_536)),
        }
    }
}

/// Shows the derived values as the defaults of their keys.
pub fn show_defaults(config: &mut NodeConfig) {
    for setting in &mut config.settings {
        let value = match setting.key.as_str() {
            "limits.connections_max" => config.limits.connections_max.to_string(),
            "limits.memory_bytes_max" => config.limits.memory_bytes_max.to_string(),
            "storage.block_cache_bytes" => config.storage.block_cache_bytes.to_string(),
            "storage.compaction_threads" => config.storage.compaction_threads.to_string(),
            "storage.open_files_max" => config.storage.open_files_max.to_string(),
            _ => continue,
        };
        setting.value.get_or_insert(value);
    }
}

/// Leaves room for worker processes, socket buffers and the page cache.
fn memory_limit(machine_bytes: u64, nodes: u64) -> u64 {
    // Many local nodes overcommit the machine, because a smaller share would throttle them under a light load.
    let share = (machine_bytes / nodes).max(machine_bytes.min(2 * GIB));
    let bytes = (share / 4 * 3).min(4 * GIB).max(share / 2);
    (bytes / MIB * MIB).clamp(MEMORY_BYTES_MIN, MEMORY_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unset_values_follow_the_machine() {
        let unset = NodeSizing::<Option<u64>>::default();
        let memory = |bytes| NodeSizing {
            memory_bytes: Some(bytes),
            ..unset
        };
        let connections = NodeSizing {
            connections: Some(63_000),
            ..unset
        };
        let all = NodeSizing {
            memory_bytes: Some(GIB),
            connections: Some(7),
            cache_bytes: Some(MIB),
            compaction_threads: Some(9),
            table_files: Some(99),
        };
        // CPUs, MiB, descriptors and nodes give the memory limit in MiB, connections, cache in MiB, threads and files.
        for (configured, (cpus, mib, open_files, nodes), expected) in [
            (unset, (1, 128, 192, 1), [256, 5_461, 32, 1, 24]),
            (unset, (1, 512, 1_024, 1), [384, 8_192, 48, 1, 128]),
            (unset, (2, 6_144, 20_000, 1), [4_096, 18_000, 512, 1, 512]),
            (unset, (8, 32_768, 65_536, 1), [16_384, 40_768, 2_048, 4, 11_896]),
            (
                unset,
                (64, 262_144, u64::MAX, 1),
                [131_072, 1_000_000, 16_384, 8, 65_536],
            ),
            (unset, (12, 12_288, 20_000, 3), [3_072, 18_000, 384, 2, 512]),
            (unset, (12, 12_288, 20_000, 30), [1_536, 18_000, 192, 1, 512]),
            (memory(GIB), (8, 32_768, 65_536, 1), [1_024, 21_845, 128, 4, 4_096]),
            (memory(64 * GIB), (2, 1_024, 65_536, 1), [65_536, 21_845, 128, 1, 4_096]),
            (connections, (8, 32_768, 65_536, 1), [16_384, 63_000, 2_048, 4, 646]),
            (all, (8, 32_768, 65_536, 1), [1_024, 7, 1, 9, 99]),
        ] {
            let machine = MachineResources {
                cpus,
                memory_bytes: mib * MIB,
                open_files,
            };
            let sizing = configured.derive(machine, nodes);
            let found = [
                sizing.memory_bytes / MIB,
                sizing.connections,
                sizing.cache_bytes / MIB,
                sizing.compaction_threads,
                sizing.table_files,
            ];
            assert_eq!(found, expected, "{configured:?} on {machine:?} with {nodes} nodes");
        }
    }
}
