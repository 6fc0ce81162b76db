//! Key layout of the state store. Keys sort bytewise in the order of the items they identify.
//!
//! ```text
//! 'S' | shard u16 | generation u32 | prefix of a kind | …
//! ```
//!
//! Every key is built from a [`RowKind`], whose declaration gives its prefix and layout.
//! A device ID never contains a zero byte, so a zero terminates it and the ranges of different devices never overlap.
//! This module does not interpret values.

use actors::device::JobId;
use actors::feed::{FeedId, FeedTopic};
use actors::id::{DeviceId, DeviceKey, GatewayId, ShardId, TenantId};
use actors::time::Timestamp;

mod shared_packs;
mod tenant;

pub use crate::raft::key_space::KeySpace;
use crate::state_kinds::{InSnapshot, KeyLayout, RowKind};
pub use crate::storage::keys::{all_generations, meta, KeyRange, GENERATION_PREFIX_LEN};
use crate::storage::keys::{prefixed, SHARD};
pub use shared_packs::{end_of_internal_rows, SharedPackId, TelemetrySpace};
pub use tenant::{device_of, parse_execution_job, parse_index_tenant, tenant_of};

/// The kind of a device's timer. The numbers are part of the stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DueKind {
    SessionExpiry = 1,
    Will = 2,
    /// The time is when the oldest telemetry row was enqueued.
    Telemetry = 3,
    /// A message expires, or a gateway must be reminded of one.
    Messages = 4,
    /// A timer of a job execution.
    JobExecutions = 5,
    /// A timer of a rule.
    Rules = 6,
    /// An alarm notification is pending.
    Notifications = 7,
}

impl DueKind {
    pub const ALL: [DueKind; 7] = [
        DueKind::SessionExpiry,
        DueKind::Will,
        DueKind::Telemetry,
        DueKind::Messages,
        DueKind::JobExecutions,
        DueKind::Rules,
        DueKind::Notifications,
    ];

    fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// An entry of the due index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueRow {
    pub at: Timestamp,
    pub kind: DueKind,
    pub device: DeviceKey,
}

impl KeySpace {
    /// The prefix of a kind, which is the whole key of a [`KeyLayout::Single`] row.
    #[inline]
    pub fn key(self, kind: RowKind) -> Vec<u8> {
        let mut key = self.before_kind();
        key.extend_from_slice(kind.declaration().prefix);
        key
    }

    /// The prefix of a kind, followed by `parts`.
    pub fn key_with(self, kind: RowKind, parts: &[&[u8]]) -> Vec<u8> {
        let mut key = self.key(kind);
        parts.iter().for_each(|part| key.extend_from_slice(part));
        key
    }

    /// All rows of a kind.
    pub fn range(self, kind: RowKind) -> KeyRange {
        let mut range = prefixed(self.key(kind));
        if kind.declaration().layout == KeyLayout::Single {
            // The prefix of another kind may start with this key.
            range.to = self.key_with(kind, &[&[0]]);
        }
        range
    }

    /// The rows whose keys continue with `parts`.
    pub fn range_with(self, kind: RowKind, parts: &[&[u8]]) -> KeyRange {
        prefixed(self.key_with(kind, parts))
    }

    pub fn device(self, device: &DeviceKey) -> Vec<u8> {
        self.of_device(RowKind::Device, device)
    }

    pub fn twin(self, device: &DeviceKey, section: u8) -> Vec<u8> {
        let mut key = self.of_device(RowKind::Twin, device);
        key.extend_from_slice(&[0, section]);
        key
    }

    pub fn telemetry(self, device: &DeviceKey, seq: u64) -> Vec<u8> {
        self.numbered(RowKind::Telemetry, device, seq)
    }

    pub fn message_queue(self, device: &DeviceKey) -> Vec<u8> {
        self.of_device(RowKind::MessageQueue, device)
    }

    pub fn message(self, device: &DeviceKey, row: u64) -> Vec<u8> {
        self.numbered(RowKind::Message, device, row)
    }

    pub fn feedback(self, device: &DeviceKey, seq: u64) -> Vec<u8> {
        self.numbered(RowKind::Feedback, device, seq)
    }

    pub fn due(self, due: &DueRow) -> Vec<u8> {
        let mut key = self.key(RowKind::DueIndex);
        key.push(due.kind as u8);
        key.extend_from_slice(&due.at.0.to_be_bytes());
        push_device(&mut key, &due.device);
        key
    }

    /// Key of a device's job and configuration state.
    pub fn job_state(self, device: &DeviceKey) -> Vec<u8> {
        self.of_device(RowKind::JobState, device)
    }

    pub fn job_execution(self, job: JobId, device: &DeviceKey) -> Vec<u8> {
        let mut key = self.of_job(RowKind::JobExecution, device.tenant, job);
        key.extend_from_slice(device.device.as_str().as_bytes());
        key
    }

    /// The executions of a job in device order, starting after `after` if given.
    pub fn job_executions(self, tenant: TenantId, job: JobId, after: Option<&DeviceId>) -> KeyRange {
        let mut range = prefixed(self.of_job(RowKind::JobExecution, tenant, job));
        if let Some(after) = after {
            range.from.extend_from_slice(after.as_str().as_bytes());
            range.from.push(0);
        }
        range
    }

    /// The most recent rejected messages of a device.
    pub fn rejections(self, device: &DeviceKey) -> Vec<u8> {
        self.of_device(RowKind::Rejections, device)
    }

    pub fn edge_state(self, device: &DeviceKey) -> Vec<u8> {
        self.of_device(RowKind::EdgeState, device)
    }

    pub fn profile_state(self, device: &DeviceKey) -> Vec<u8> {
        self.of_device(RowKind::ProfileState, device)
    }

    pub fn twin_fork(self, device: &DeviceKey) -> Vec<u8> {
        self.of_device(RowKind::TwinFork, device)
    }

    pub fn outbox_row(self, queue: actors::edge::EdgeQueue, first: u64) -> Vec<u8> {
        self.key_with(RowKind::OutboxRecords, &[&[queue as u8], &first.to_be_bytes()])
    }

    /// Key of a device's rule state.
    pub fn rules(self, device: &DeviceKey) -> Vec<u8> {
        self.of_device(RowKind::RuleState, device)
    }

    /// The rule state of all devices.
    pub fn all_rules(self) -> KeyRange {
        self.range(RowKind::RuleState)
    }

    /// The rule state of one tenant's devices.
    pub fn rules_of(self, tenant: TenantId) -> KeyRange {
        self.range_with(RowKind::RuleState, &[&tenant.0.to_be_bytes()])
    }

    pub fn due_index(self) -> KeyRange {
        self.range(RowKind::DueIndex)
    }

    /// The open alarm of a rule.
    pub fn alarm(self, device: &DeviceKey, rule: &str) -> Vec<u8> {
        self.of_rule(RowKind::Alarm, device, rule)
    }

    /// Key of a cleared alarm.
    pub fn cleared_alarm(self, device: &DeviceKey, rule: &str, number: u64) -> Vec<u8> {
        let mut key = self.of_rule(RowKind::ClearedAlarm, device, rule);
        key.push(0);
        key.extend_from_slice(&number.to_be_bytes());
        key
    }

    /// The open or cleared alarms of one device.
    pub fn alarms_of_device(self, device: &DeviceKey, ended: bool) -> KeyRange {
        prefixed(self.of_rule(alarm_kind(ended), device, ""))
    }

    /// The open or cleared alarms of a tenant in device order, starting after `after` if given.
    pub fn alarms_of(self, tenant: TenantId, after: Option<&DeviceId>, ended: bool) -> KeyRange {
        let mut prefix = self.key(alarm_kind(ended));
        prefix.extend_from_slice(&tenant.0.to_be_bytes());
        let mut range = prefixed(prefix);
        if let Some(after) = after {
            range.from.extend_from_slice(after.as_str().as_bytes());
            // Sorts after all keys of that device.
            range.from.push(1);
        }
        range
    }

    /// Key of a queued job execution.
    pub fn queued_execution(self, (job, position): (JobId, u32), device: &DeviceKey) -> Vec<u8> {
        let mut key = self.of_job(RowKind::QueuedExecution, device.tenant, job);
        key.extend_from_slice(&position.to_be_bytes());
        key.extend_from_slice(device.device.as_str().as_bytes());
        key
    }

    /// The queued executions below a rollout position, lowest first.
    pub fn queued_executions_below(self, tenant: TenantId, job: JobId, position: u64) -> KeyRange {
        let mut range = prefixed(self.of_job(RowKind::QueuedExecution, tenant, job));
        if let Ok(position) = u32::try_from(position) {
            range.to = [&range.from[..], &position.to_be_bytes()].concat();
        }
        range
    }

    /// Key of a feed's end offset.
    pub fn feed_head(self, feed: FeedId) -> Vec<u8> {
        self.of_feed(RowKind::FeedHead, feed)
    }

    pub fn feed_heads(self) -> KeyRange {
        self.range(RowKind::FeedHead)
    }

    /// Key of the row of feed records that ends just before `end`.
    pub fn feed_records(self, feed: FeedId, end: u64) -> Vec<u8> {
        self.of_feed_at(RowKind::FeedRecords, feed, end)
    }

    /// Key of the summary of the row that ends just before `end`.
    pub fn feed_summary(self, feed: FeedId, end: u64) -> Vec<u8> {
        self.of_feed_at(RowKind::FeedSummary, feed, end)
    }

    /// The rows that contain record `from` and later ones.
    pub fn feed_records_from(self, feed: FeedId, from: u64) -> KeyRange {
        KeyRange {
            from: self.feed_records(feed, from.saturating_add(1)),
            to: prefixed(self.of_feed(RowKind::FeedRecords, feed)).to,
        }
    }

    /// The summaries of all rows of a feed.
    pub fn feed_summaries(self, feed: FeedId) -> KeyRange {
        KeyRange {
            from: self.feed_summary(feed, 1),
            to: prefixed(self.of_feed(RowKind::FeedSummary, feed)).to,
        }
    }

    /// Key of the oldest retained record number. It uses number 0, at which no row of records ends.
    pub fn feed_oldest(self, feed: FeedId) -> Vec<u8> {
        self.feed_summary(feed, 0)
    }

    /// The records and summaries of all rows that lie entirely below `before`.
    pub fn feed_below(self, feed: FeedId, before: u64) -> [KeyRange; 2] {
        [RowKind::FeedRecords, RowKind::FeedSummary].map(|kind| KeyRange {
            from: self.of_feed_at(kind, feed, 1),
            to: self.of_feed_at(kind, feed, before.saturating_add(1)),
        })
    }

    /// Key of an audit record. `lane` distinguishes the chains of one tenant.
    pub fn audit(self, tenant: TenantId, lane: u8, seq: u64) -> Vec<u8> {
        self.key_with(
            RowKind::AuditRecord,
            &[&tenant.0.to_be_bytes(), &[lane], &seq.to_be_bytes()],
        )
    }

    /// Records of one chain from `from` (inclusive) to `to` (exclusive).
    pub fn audit_range(self, tenant: TenantId, lane: u8, (from, to): (u64, u64)) -> KeyRange {
        KeyRange {
            from: self.audit(tenant, lane, from),
            to: self.audit(tenant, lane, to),
        }
    }

    pub fn audit_head(self, tenant: TenantId, lane: u8) -> Vec<u8> {
        self.key_with(RowKind::AuditHead, &[&tenant.0.to_be_bytes(), &[lane]])
    }

    /// The heads of every chain of the group.
    pub fn audit_heads(self) -> KeyRange {
        self.range(RowKind::AuditHead)
    }

    pub fn gateway(self, gateway: GatewayId, device: &DeviceKey) -> Vec<u8> {
        let mut key = self.of_gateway(gateway);
        push_device(&mut key, device);
        key
    }

    /// The core rows of all devices, ordered by tenant and ID.
    pub fn devices(self) -> KeyRange {
        self.range(RowKind::Device)
    }

    /// The core rows of a tenant's devices whose IDs start with `id_prefix`, in ID order, starting after `after` if
    /// given. Empty (`from >= to`) if `after` is beyond the prefix.
    pub fn devices_of(self, tenant: TenantId, after: Option<&DeviceId>, id_prefix: &str) -> KeyRange {
        let mut tenants = self.key(RowKind::Device);
        tenants.extend_from_slice(&tenant.0.to_be_bytes());
        let mut range = prefixed([&tenants[..], id_prefix.as_bytes()].concat());
        if let Some(after) = after {
            tenants.extend_from_slice(after.as_str().as_bytes());
            tenants.push(0);
            range.from = range.from.max(tenants);
        }
        range
    }

    /// Every section of a device's twin.
    pub fn twin_of(self, device: &DeviceKey) -> KeyRange {
        let mut prefix = self.of_device(RowKind::Twin, device);
        prefix.push(0);
        prefixed(prefix)
    }

    /// The twins of the devices from `first` to `last` inclusive, both given in the form of [`core_of`].
    pub fn twins_between(self, first: &[u8], last: &[u8]) -> KeyRange {
        let at = |device: &[u8], end: u8| [&self.key(RowKind::Twin), device, &[end]].concat();
        KeyRange {
            from: at(first, 0),
            to: at(last, 1),
        }
    }

    pub fn telemetry_of(self, device: &DeviceKey) -> KeyRange {
        let mut prefix = self.of_device(RowKind::Telemetry, device);
        prefix.push(0);
        prefixed(prefix)
    }

    /// Telemetry from `seq` (inclusive) on.
    pub fn telemetry_from(self, device: &DeviceKey, seq: u64) -> KeyRange {
        KeyRange {
            from: self.telemetry(device, seq),
            to: self.telemetry_of(device).to,
        }
    }

    /// Telemetry below `seq`, to delete what was trimmed.
    pub fn telemetry_below(self, device: &DeviceKey, seq: u64) -> KeyRange {
        KeyRange {
            from: self.telemetry_of(device).from,
            to: self.telemetry(device, seq),
        }
    }

    /// The content of every message of a device.
    pub fn messages_of(self, device: &DeviceKey) -> KeyRange {
        let mut prefix = self.of_device(RowKind::Message, device);
        prefix.push(0);
        prefixed(prefix)
    }

    pub fn feedback_of(self, device: &DeviceKey) -> KeyRange {
        let mut prefix = self.of_device(RowKind::Feedback, device);
        prefix.push(0);
        prefixed(prefix)
    }

    /// Feedback from `seq` (inclusive) on.
    pub fn feedback_from(self, device: &DeviceKey, seq: u64) -> KeyRange {
        KeyRange {
            from: self.feedback(device, seq),
            to: self.feedback_of(device).to,
        }
    }

    /// Everything of one kind due at `now` or earlier, earliest first.
    pub fn due_until(self, kind: DueKind, now: Timestamp) -> KeyRange {
        let mut from = self.key(RowKind::DueIndex);
        from.push(kind as u8);
        let to = match now.0.checked_add(1) {
            Some(end) => [&from[..], &end.to_be_bytes()].concat(),
            None => prefixed(from.clone()).to,
        };
        KeyRange { from, to }
    }

    /// All due entries of one kind, earliest first.
    pub fn due_of(self, kind: DueKind) -> KeyRange {
        self.range_with(RowKind::DueIndex, &[&[kind as u8]])
    }

    /// The devices connected to this boot of a gateway.
    pub fn gateway_of(self, gateway: GatewayId) -> KeyRange {
        prefixed(self.of_gateway(gateway))
    }

    /// The entire gateway index.
    pub fn gateways(self) -> KeyRange {
        self.range(RowKind::GatewayIndex)
    }

    fn of_device(self, kind: RowKind, device: &DeviceKey) -> Vec<u8> {
        let mut key = self.key(kind);
        push_device(&mut key, device);
        key
    }

    fn numbered(self, kind: RowKind, device: &DeviceKey, number: u64) -> Vec<u8> {
        let mut key = self.of_device(kind, device);
        key.push(0);
        key.extend_from_slice(&number.to_be_bytes());
        key
    }

    fn of_rule(self, kind: RowKind, device: &DeviceKey, rule: &str) -> Vec<u8> {
        let mut key = self.of_device(kind, device);
        key.push(0);
        key.extend_from_slice(rule.as_bytes());
        key
    }

    fn of_job(self, kind: RowKind, tenant: TenantId, job: JobId) -> Vec<u8> {
        self.key_with(kind, &[&tenant.0.to_be_bytes(), &job.0.to_be_bytes()])
    }

    fn of_feed(self, kind: RowKind, FeedId { tenant, topic }: FeedId) -> Vec<u8> {
        self.key_with(kind, &[&tenant.0.to_be_bytes(), &[topic as u8]])
    }

    fn of_feed_at(self, kind: RowKind, feed: FeedId, number: u64) -> Vec<u8> {
        let mut key = self.of_feed(kind, feed);
        key.extend_from_slice(&number.to_be_bytes());
        key
    }

    fn of_gateway(self, gateway: GatewayId) -> Vec<u8> {
        self.key_with(
            RowKind::GatewayIndex,
            &[&gateway.node.to_be_bytes(), &gateway.boot.to_be_bytes()],
        )
    }
}

/// `None` if the key is not that of a declared row.
pub fn kind_of(key: &[u8]) -> Option<RowKind> {
    RowKind::of_name(name_of(key)?)
}

/// Returns what follows the prefix of `kind`. `None` for any other kind of key.
#[inline]
pub fn after_kind(key: &[u8], kind: RowKind) -> Option<&[u8]> {
    kind.strip_prefix(name_of(key)?)
}

/// Rewrites a key for another generation or shard, as needed to install a snapshot. Returns `None` if it is not the key
/// of a shard row.
pub fn rebase(key: &[u8], to: KeySpace) -> Option<Vec<u8>> {
    let rest = name_of(key)?;
    let mut out = to.before_kind();
    out.extend_from_slice(rest);
    Some(out)
}

/// Returns the order-preserving part of a core row's key that identifies the device. `None` for any other kind of key.
pub fn core_of(key: &[u8]) -> Option<&[u8]> {
    after_kind(key, RowKind::Device)
}

/// Returns the device (in the form of [`core_of`]) and section of a twin row. `None` for any other kind of key.
pub fn parse_twin(key: &[u8]) -> Option<(&[u8], u8)> {
    match after_kind(key, RowKind::Twin)? {
        [device @ .., 0, section] => Some((device, *section)),
        _ => None,
    }
}

/// Returns the device of a core row. `None` for any other kind of key.
pub fn parse_device(key: &[u8]) -> Option<DeviceKey> {
    take_device(core_of(key)?)
}

/// Parses a due index key. `None` for any other kind of key.
pub fn parse_due(key: &[u8]) -> Option<DueRow> {
    let (kind, rest) = after_kind(key, RowKind::DueIndex)?.split_first()?;
    let (at, rest) = take_u64(rest)?;
    Some(DueRow {
        at: Timestamp(at),
        kind: DueKind::from_byte(*kind)?,
        device: take_device(rest)?,
    })
}

/// Returns the device of a job execution row. `None` for any other kind of key.
pub fn parse_job_execution(key: &[u8]) -> Option<DeviceKey> {
    after_kind(key, RowKind::JobExecution).and_then(|_| device_of(key))
}

/// Returns the device of a rule state row. `None` for any other kind of key.
pub fn parse_rules(key: &[u8]) -> Option<DeviceKey> {
    take_device(after_kind(key, RowKind::RuleState)?)
}

/// Returns the device and rule of an open or cleared alarm. `None` for any other kind of key.
pub fn parse_alarm(key: &[u8]) -> Option<(DeviceKey, String)> {
    let rest = after_kind(key, RowKind::Alarm).or_else(|| after_kind(key, RowKind::ClearedAlarm))?;
    // Only the numeric parts can contain a zero byte.
    let tenant = rest.get(..4)?;
    let mut parts = rest.get(4..)?.splitn(3, |byte| *byte == 0);
    let device = take_device(&[tenant, parts.next()?].concat())?;
    let rule = std::str::from_utf8(parts.next()?).ok()?;
    Some((device, rule.to_owned()))
}

/// Returns the rollout position and device of a queued execution. `None` for any other kind of key.
pub fn parse_queued_execution(key: &[u8]) -> Option<(u32, DeviceKey)> {
    let rest = after_kind(key, RowKind::QueuedExecution)?;
    let position = rest.get(12..16)?.try_into().ok()?;
    Some((u32::from_be_bytes(position), device_of(key)?))
}

/// Parses a gateway index key. `None` for any other kind of key.
pub fn parse_gateway(key: &[u8]) -> Option<(GatewayId, DeviceKey)> {
    let (node, rest) = take_u64(after_kind(key, RowKind::GatewayIndex)?)?;
    let (boot, rest) = take_u64(rest)?;
    Some((GatewayId { node, boot }, take_device(rest)?))
}

/// Returns the device of a telemetry row. `None` for any other kind of key.
pub fn parse_telemetry_device(key: &[u8]) -> Option<DeviceKey> {
    let rest = after_kind(key, RowKind::Telemetry)?;
    take_device(rest.get(..rest.len().checked_sub(9)?)?)
}

/// Returns the tenant and lane of an audit chain head. `None` for any other kind of key.
pub fn parse_audit_head(key: &[u8]) -> Option<(TenantId, u8)> {
    let (tenant, lane) = after_kind(key, RowKind::AuditHead)?.split_first_chunk()?;
    let [lane] = lane else { return None };
    Some((TenantId(u32::from_be_bytes(*tenant)), *lane))
}

/// Returns the feed of an end offset key. `None` for any other kind of key.
pub fn parse_feed_head(key: &[u8]) -> Option<FeedId> {
    let (tenant, topic) = after_kind(key, RowKind::FeedHead)?.split_first_chunk()?;
    let [topic] = topic else { return None };
    Some(FeedId {
        tenant: TenantId(u32::from_be_bytes(*tenant)),
        topic: FeedTopic::from_number(*topic)?,
    })
}

/// Returns the exclusive end of a row of feed records. `None` for any other kind of key.
pub fn parse_feed_records(key: &[u8]) -> Option<u64> {
    trailing_number(after_kind(key, RowKind::FeedRecords)?)
}

/// Returns the exclusive end of the row that a summary describes. `None` for any other kind of key.
pub fn parse_feed_summary(key: &[u8]) -> Option<u64> {
    trailing_number(after_kind(key, RowKind::FeedSummary)?)
}

/// Whether the row is replica-local: its boundaries and retention may differ between replicas.
pub fn is_replica_local(key: &[u8]) -> bool {
    kind_of(key).is_some_and(|kind| kind.lifecycle().snapshot == InSnapshot::ReplicaLocal)
}

/// Returns the seq of a telemetry row. `None` for any other kind of key.
pub fn parse_telemetry_seq(key: &[u8]) -> Option<u64> {
    trailing_number(after_kind(key, RowKind::Telemetry)?)
}

/// Returns the seq of a feedback row. `None` for any other kind of key.
pub fn parse_feedback_seq(key: &[u8]) -> Option<u64> {
    trailing_number(after_kind(key, RowKind::Feedback)?)
}

fn trailing_number(rest: &[u8]) -> Option<u64> {
    let (_, number) = rest.split_at_checked(rest.len().checked_sub(8)?)?;
    Some(take_u64(number)?.0)
}

/// The part of a row's key after the shard and generation.
fn name_of(key: &[u8]) -> Option<&[u8]> {
    key.get(GENERATION_PREFIX_LEN..)
        .filter(|name| key[0] == SHARD && !name.is_empty())
}

fn alarm_kind(ended: bool) -> RowKind {
    if ended {
        RowKind::ClearedAlarm
    } else {
        RowKind::Alarm
    }
}

fn take_u64(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (head, rest) = bytes.split_first_chunk()?;
    Some((u64::from_be_bytes(*head), rest))
}

fn take_device(bytes: &[u8]) -> Option<DeviceKey> {
    let (tenant, id) = bytes.split_first_chunk()?;
    let device = DeviceId::parse_stored(std::str::from_utf8(id).ok()?).ok()?;
    Some(DeviceKey::new(TenantId(u32::from_be_bytes(*tenant)), device))
}

fn push_device(key: &mut Vec<u8>, device: &DeviceKey) {
    key.extend_from_slice(&device.tenant.0.to_be_bytes());
    key.extend_from_slice(device.device.as_str().as_bytes());
}

#[cfg(test)]
mod tests;
