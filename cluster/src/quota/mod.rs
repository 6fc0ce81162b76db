//! What tenants use and how much they may: each node counts what it lets in and holds it back at the
//! first hop; [`QuotaTracker`] asks the others what they count. [`SharedLimit`] divides the limits that all tenants share.
//!
//! Nothing here is replicated or lasts: quotas are the tenants' ([`crate::catalog::TenantQuota`]), and
//! what is used is counted anew by every run of a node.

mod fair_share;
mod ledger;
mod meter;
mod resource;
mod slot_pool;

use std::collections::BTreeMap;

use actors::id::TenantId;
use serde::{Deserialize, Serialize};

pub use fair_share::{ShareExceeded, SharedLimit, TenantPermit, TenantPool};
pub use ledger::{QuotaTracker, UsageFetcher};
pub use meter::{billable_messages, ConnectionSlot, Meter, Meters};
pub use resource::Resource;
pub use slot_pool::{SlotPool, TenantSlot};

use crate::catalog::TenantQuota;

/// What a tenant uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TenantUsage {
    pub devices: u64,
    pub connections: u64,
    /// Over about the last second, as [`billable_messages`] counts them.
    pub messages_per_sec: f64,
}

impl TenantUsage {
    fn add(&mut self, other: &Self) {
        self.devices += other.devices;
        self.connections += other.connections;
        self.messages_per_sec += other.messages_per_sec;
    }
}

/// What tenants use of one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeUsage {
    /// How many shards it leads; their devices are counted here.
    pub led: u16,
    pub tenants: BTreeMap<TenantId, TenantUsage>,
}

impl NodeUsage {
    /// What it had when it last answered, but for what another node may count by now.
    fn without_devices(&self) -> Self {
        let mut usage = self.clone();
        usage.led = 0;
        usage.tenants.values_mut().for_each(|used| used.devices = 0);
        usage
    }
}

/// What a quota is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaKind {
    Devices,
    Connections,
    Messages,
}

impl QuotaKind {
    pub const ALL: [Self; 3] = [Self::Devices, Self::Connections, Self::Messages];

    /// As it is called in quotas and figures.
    pub fn name(self) -> &'static str {
        match self {
            Self::Devices => "devices",
            Self::Connections => "connections",
            Self::Messages => "messages_per_sec",
        }
    }

    pub fn limit(self, quota: &TenantQuota) -> Option<u64> {
        match self {
            Self::Devices => quota.devices,
            Self::Connections => quota.connections,
            Self::Messages => quota.messages_per_sec,
        }
    }

    fn used(self, used: &TenantUsage) -> f64 {
        match self {
            Self::Devices => used.devices as f64,
            Self::Connections => used.connections as f64,
            Self::Messages => used.messages_per_sec,
        }
    }
}
