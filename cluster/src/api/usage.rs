//! Metered usage (`docs/internals/adr/0104`). The order of fields and variants is part of the storage format.

use std::collections::{BTreeMap, BTreeSet};

use actors::id::{DeviceId, ShardId, TenantId};
use actors::time::Timestamp;
use actors::usage::{DeviceActivity, DAY_MS};
use serde::{Deserialize, Serialize};

pub const USAGE_RETENTION_MS: u64 = 400 * DAY_MS;

/// Values are signed, because after resharding a shard may end a connection that its ancestor counted. Only the sum of
/// all shards is meaningful.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageCounts {
    pub messages: i64,
    pub bytes: i64,
    /// Started blocks of 4 KiB and of 5 KiB, at least one per message.
    pub units_4k: i64,
    pub units_5k: i64,
    pub twin_updates: i64,
    pub messages_to_devices: i64,
    pub method_calls: i64,
    pub connects: i64,
    pub connected_ms: i64,
    /// The size at the end of the period, as is `archive_bytes`.
    pub stored_bytes: i64,
    pub archive_bytes: i64,
}

impl UsageCounts {
    fn combine(&self, other: &Self, with: fn(i64, i64) -> i64) -> Self {
        Self {
            messages: with(self.messages, other.messages),
            bytes: with(self.bytes, other.bytes),
            units_4k: with(self.units_4k, other.units_4k),
            units_5k: with(self.units_5k, other.units_5k),
            twin_updates: with(self.twin_updates, other.twin_updates),
            messages_to_devices: with(self.messages_to_devices, other.messages_to_devices),
            method_calls: with(self.method_calls, other.method_calls),
            connects: with(self.connects, other.connects),
            connected_ms: with(self.connected_ms, other.connected_ms),
            stored_bytes: with(self.stored_bytes, other.stored_bytes),
            archive_bytes: with(self.archive_bytes, other.archive_bytes),
        }
    }

    /// Adds the same period of another shard or tenant.
    pub fn add(&mut self, other: &Self) {
        *self = self.combine(other, i64::saturating_add);
    }

    /// The inverse of [`Self::add`].
    pub(crate) fn minus(&self, other: &Self) -> Self {
        self.combine(other, i64::wrapping_sub)
    }

    /// The usage between two running totals.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            stored_bytes: self.stored_bytes,
            archive_bytes: self.archive_bytes,
            ..self.minus(earlier)
        }
    }

    #[must_use]
    pub fn non_negative(&self) -> Self {
        self.combine(&Self::default(), i64::max)
    }

    pub fn connected_minutes(&self) -> f64 {
        (self.connected_ms as f64 / 60.0).round() / 1000.0
    }
}

/// Usage that no device event records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UsageEvent {
    /// The shard is running, so its idle connections count.
    Heartbeat,
    /// A retry has the same id.
    MethodCall {
        id: u64,
    },
    ArchiveSize {
        bytes: i64,
    },
    /// The usage in one page of the other stamp's log that reapplying the page does not count. A retry has the same id.
    /// Requires [`actors::level::Level::TWIN_FORKS`].
    Recovered {
        id: u64,
        counts: UsageCounts,
    },
}

/// What became of the usage that the other stamp had not replicated before a forced failover, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FailoverUsage {
    /// It was counted at the time of the recovery, except connected time.
    Recovered,
    Pending,
    Lost,
}

/// A step of a recovery that changes only the rows of [`actors::level::Level::DEVICE_COUNTS`]. It can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UsageRecovery {
    /// These devices were active on the other stamp.
    Active(Vec<DeviceId>),
    /// Only the first outcome of a failover counts.
    End(FailoverUsage),
}

/// The usage and the devices of one period (`docs/internals/adr/0152`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeriodUsage {
    pub counts: UsageCounts,
    /// Distinct devices, including deleted ones.
    pub active_devices: i64,
    /// At the end of the period.
    pub registered_devices: i64,
    pub lacks_active_devices: bool,
    pub lacks_registered_devices: bool,
    /// An end of the period was moved to the start of its UTC hour, because that time was metered only by the hour.
    pub is_rounded: bool,
    /// Not zero in the sum of all shards if resharding had copied only some of them at the end of the period.
    pub split_balance: i64,
    /// Set if the period overlaps the replication lag of a forced failover.
    pub failover: Option<FailoverUsage>,
}

impl PeriodUsage {
    /// Adds the same period of another shard.
    pub fn add(&mut self, other: &Self) {
        self.counts.add(&other.counts);
        self.active_devices += other.active_devices;
        self.registered_devices += other.registered_devices;
        self.lacks_active_devices |= other.lacks_active_devices;
        self.lacks_registered_devices |= other.lacks_registered_devices;
        self.is_rounded |= other.is_rounded;
        self.split_balance = self.split_balance.wrapping_add(other.split_balance);
        self.failover = self.failover.max(other.failover);
    }

    /// Whether a failover may have left usage on the other stamp.
    pub fn lacks_unreplicated(&self) -> bool {
        self.failover > Some(FailoverUsage::Recovered)
    }

    /// `None` if the exact number is unknown, as for [`Self::registered`].
    pub fn active(&self) -> Option<i64> {
        (!self.lacks_active_devices && self.split_balance == 0).then_some(self.active_devices.max(0))
    }

    pub fn registered(&self) -> Option<i64> {
        (!self.lacks_registered_devices && self.split_balance == 0).then_some(self.registered_devices)
    }

    /// Whether there is neither usage nor a known device.
    pub fn is_empty(&self) -> bool {
        self.counts == UsageCounts::default() && self.active().max(self.registered()).unwrap_or(0) == 0
    }
}

/// The usage of some tenants in consecutive periods.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct UsageReport<Period = PeriodUsage> {
    /// By tenant and index of the period. Periods without usage are omitted.
    pub periods: BTreeMap<(TenantId, u32), Period>,
    /// The end of the upgrade that enabled metering, if devices existed before it.
    pub counted_since: Option<Timestamp>,
    pub missing_shards: BTreeSet<ShardId>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeviceUsageRow {
    pub id: DeviceId,
    /// The value of the grouping field, as JSON.
    pub group: String,
    pub created_at: Timestamp,
    pub sending_since: Timestamp,
    pub last_telemetry_at: Option<Timestamp>,
    pub activity: DeviceActivity,
}
