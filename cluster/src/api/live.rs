//! Types for the live event stream, which watchers read from a shard's log.

use std::collections::BTreeSet;

use actors::device::Event;
use actors::id::{DeviceKey, NodeId, ShardId, TenantId};
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Maximum number of devices and prefixes in a filter. Beyond that, all events are sent to the watching node.
const PATTERNS_MAX: usize = 256;

/// The devices that a node's watchers are interested in, so that other events are not sent between nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchFilter {
    /// Matches every device of every tenant.
    everything: bool,
    devices: BTreeSet<DeviceKey>,
    /// Device id prefixes.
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
    /// Returns only entries after this index; with `None`, only entries from now on.
    pub after: Option<u64>,
    /// The last index to return.
    pub through: u64,
    /// How long to wait for a new entry, at most [`WAIT_MAX`].
    pub wait_ms: u64,
    pub interest: WatchFilter,
}

/// A range of the applied entries of one shard's log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LivePage {
    /// The last index that was scanned. Request the entries after it next.
    pub through: u64,
    /// The term of the entry before this page; `None` if it is no longer known.
    pub term_before: Option<u64>,
    /// Entries are missing before this page because the log no longer contains them.
    pub gap: bool,
    /// Entries that match the filter or are the first of their term.
    pub entries: Vec<LiveEntry>,
    /// The current term and leader, as known to the replica.
    pub leader: Option<(u64, NodeId)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LiveEntry {
    pub index: u64,
    pub term: u64,
    pub items: Vec<LiveItem>,
}

/// The events of one command on one device.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LiveItem {
    /// Index of the command within its entry, from 0.
    pub position: u32,
    pub key: DeviceKey,
    /// The device's version before the first event; each event increments it by 1.
    pub prev_version: u64,
    pub at: Timestamp,
    pub events: Vec<Event>,
}
