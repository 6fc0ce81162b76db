//! Tenant usage and quota enforcement. Each node meters and throttles traffic at the first hop, and [`QuotaTracker`]
//! collects the other nodes' counts. [`SharedLimit`] divides the limits that all tenants share.
//!
//! This state is neither replicated nor durable. Quotas are stored with the tenants ([`crate::catalog::TenantQuota`]),
//! and usage is counted from zero at each start.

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

/// A tenant's current usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TenantUsage {
    pub devices: u64,
    pub connections: u64,
    /// Averaged over about the last second, in the units of [`billable_messages`].
    pub messages_per_sec: f64,
}

/// The share of a quota from which it is reported as nearly reached.
const QUOTA_WARNING_PERCENT: f64 = 80.0;

impl TenantUsage {
    pub fn quota_warnings(&self, tenant: &crate::catalog::TenantRecord) -> Vec<String> {
        let warning = |kind: QuotaKind| {
            let (used, limit) = (kind.used(self), kind.limit(&tenant.quota)?);
            let (percent, name, kind) = (used * 100.0 / limit as f64, &tenant.name, kind.name());
            (percent >= QUOTA_WARNING_PERCENT)
                .then(|| format!("tenant {name} uses {percent:.0} % of its quota for {kind}: {used:.0} of {limit}"))
        };
        QuotaKind::ALL.into_iter().filter_map(warning).collect()
    }

    fn add(&mut self, other: &Self) {
        self.devices += other.devices;
        self.connections += other.connections;
        self.messages_per_sec += other.messages_per_sec;
    }
}

/// The usage of all tenants on one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeUsage {
    /// Number of shards that the node leads. Their devices are included in the counts.
    pub led: u16,
    pub tenants: BTreeMap<TenantId, TenantUsage>,
}

impl NodeUsage {
    /// A copy without device counts, which another node may be reporting by now.
    fn without_devices(&self) -> Self {
        let mut usage = self.clone();
        usage.led = 0;
        usage.tenants.values_mut().for_each(|used| used.devices = 0);
        usage
    }
}

/// The resource that a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaKind {
    Devices,
    Connections,
    Messages,
}

impl QuotaKind {
    pub const ALL: [Self; 3] = [Self::Devices, Self::Connections, Self::Messages];

    /// The name used in quotas and metrics.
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
