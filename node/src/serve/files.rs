//! Divides the open file limit: the log, the store and peer connections come first, and client connections get the
//! rest. This prevents clients from exhausting the descriptors that the node needs for its own files.

use nix::sys::resource::{getrlimit, Resource};
use node_config::NodeConfig;

use super::ServeError;

/// Minimum open file limit for a node.
const FILES_MIN: u64 = 192;
/// Maximum number of descriptors reserved for segments, peers and event loops.
const RESERVED_MAX: u64 = 464;
/// Descriptors that every node opens before the first connection.
const RESERVED_MIN: u64 = 96;

/// Connection limits that fit within the open file limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DescriptorBudget {
    pub mqtt: usize,
    pub http: usize,
    /// Descriptors reserved for the node itself.
    pub reserved: u64,
}

impl DescriptorBudget {
    /// Divides `files` descriptors, given the configured limits.
    pub fn new(files: u64, tables: u32, mqtt: usize, http: usize) -> Self {
        let reserved = RESERVED_MAX.min(RESERVED_MIN + files / 8) + u64::from(tables);
        let available = usize::try_from(files.saturating_sub(reserved)).unwrap_or(usize::MAX);
        let http = http.min((available / 8).max(8));
        Self {
            mqtt: mqtt.min(available.saturating_sub(http)).max(1),
            http,
            reserved,
        }
    }
}

/// The open file limit of this process.
pub fn allowed() -> u64 {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| soft)
}

/// Effective connection limits for the configuration that the node started with.
pub fn budget(config: &NodeConfig) -> DescriptorBudget {
    budget_beside(config.storage.open_files_max, config)
}

/// Effective connection limits while the store may open `tables` files, a number that a reload does not change.
pub fn budget_beside(tables: u32, config: &NodeConfig) -> DescriptorBudget {
    let limits = &config.limits;
    DescriptorBudget::new(allowed(), tables, limits.connections_max, limits.http_connections_max)
}

pub fn check(config: &NodeConfig) -> Result<(), ServeError> {
    let needed = FILES_MIN.max(2 * u64::from(config.storage.open_files_max));
    let files = allowed();
    if files >= needed {
        return Ok(());
    }
    let message = format!(
        "this process may open {files} files, but a node needs at least {needed} ({FILES_MIN}, or twice \
         storage.open_files_max); raise `ulimit -n`"
    );
    Err(ServeError::TooFewFiles(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_never_use_reserved_descriptors() {
        let configured = (18_000, 1_024);
        let plenty = DescriptorBudget::new(20_000, 512, configured.0, configured.1);
        assert_eq!((plenty.mqtt, plenty.http), configured);
        for files in [FILES_MIN, 256, 1_024, 4_096, 19_000, 20_000, u64::MAX] {
            let budget = DescriptorBudget::new(files, (files / 8).min(65_536) as u32, configured.0, configured.1);
            let all = (budget.mqtt + budget.http) as u64 + budget.reserved;
            assert!(
                all <= files && budget.mqtt >= 32 && budget.http >= 8,
                "{files}: {budget:?}"
            );
        }
        let small = DescriptorBudget::new(20_000, 512, 7, 8);
        assert_eq!((small.mqtt, small.http), (7, 8));
    }
}
