//! What happens to devices, as those see it who watch.

use std::collections::BTreeSet;

use actors::device::Event;
use actors::id::{DeviceKey, NodeId, ShardId, TenantId};
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Devices and prefixes that are told apart; beyond, everything is sent to the watching node.
const PATTERNS_MAX: usize = 256;

/// Whose events somebody watches, so that no others are sent between nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchFilter {
    /// Every device of every tenant.
    everything: bool,
    devices: BTreeSet<DeviceKey>,
    /// Beginnings of device ids.
    prefixes: BTreeSet<(TenantId, String)>,
}

impl WatchFilter {
    pub fn add_device(&mut self, key: DeviceKey) {
        self.devices.insert(key);
        self.enforce_limit();
    }

    pub fn add_prefix(&mut self, tenant: TenantId, prefix: String) {
        self.prefixes.insert((tenant, prefix));
        self.enforce_limit();
    }

    fn enforce_limit(&mut self) {
        if self.devices.len() + self.prefixes.len() > PATTERNS_MAX {
            *self = Self {
                everything: true,
                ..Self::default()
            };
        }
    }

    pub fn matches(&self, key: &DeviceKey) -> bool {
        let id = key.device.as_str();
        self.everything
            || self.devices.contains(key)
            || self
                .prefixes
                .iter()
                .any(|(tenant, prefix)| *tenant == key.tenant && id.starts_with(prefix.as_str()))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveQuery {
    pub shard: ShardId,
    /// Only what comes after this index; `None`: only what comes from now on.
    pub after: Option<u64>,
    /// Nothing beyond this index.
    pub through: u64,
    /// How long to wait for something new, at most [`WAIT_MAX`].
    pub wait_ms: u64,
    pub interest: WatchFilter,
}

/// A stretch of one shard's log, as far as it is applied.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LivePage {
    /// Everything up to this index was looked at; ask for what comes after it.
    pub through: u64,
    /// Of the entry the page begins after; `None` where that is not known any more.
    pub term_before: Option<u64>,
    /// Entries are missing before the first one here: the log does not reach back that far.
    pub gap: bool,
    /// Entries that hold something of interest, or the first of their term.
    pub entries: Vec<LiveEntry>,
    /// Who leads, in which term, as the replica knows it.
    pub leader: Option<(u64, NodeId)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LiveEntry {
    pub index: u64,
    pub term: u64,
    pub items: Vec<LiveItem>,
}

/// What one command did to one device.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LiveItem {
    /// Within its entry, from 0.
    pub position: u32,
    pub key: DeviceKey,
    /// The device's version before the first event; each raises it by 1.
    pub prev_version: u64,
    pub at: Timestamp,
    pub events: Vec<Event>,
}
