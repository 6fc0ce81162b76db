//! Key layout of the state store. Keys sort bytewise in the order of the items they identify.
//!
//! ```text
//! 'S' | shard u16 | generation u32 | kind u8 | …        integers big-endian
//!      'd'  tenant u32 | device id                            device core row
//!      'w'  tenant u32 | device id | 0 | section u8           twin section
//!      't'  tenant u32 | device id | 0 | seq u64              telemetry pack, up to this seq
//!      'q'  tenant u32 | device id                            message queue head
//!      'm'  tenant u32 | device id | 0 | number u64           message content
//!      'f'  tenant u32 | device id | 0 | seq u64              message feedback
//!      'u'  kind u8 | due_ms u64 | tenant u32 | device id     due index entry
//!      'a'  tenant u32 | lane u8 | seq u64                    audit record
//!      'h'  tenant u32 | lane u8                              head of an audit chain
//!      'x'  name                                              group-level record (the catalog)
//!      'k'  tenant u32 | device id                            job and configuration state
//!      'j'  tenant u32 | job u64 | device id                  job execution, active or finished
//!      'p'  tenant u32 | job u64 | position u32 | device id   queued job execution
//!      'n'  tenant u32 | topic u8                             end offset of a feed
//!      'l'  tenant u32 | topic u8 | number u64                feed records below this number
//!      'i'  tenant u32 | topic u8 | number u64                summary of that row
//!      'r'  tenant u32 | device id                            rule state
//!      'z'  tenant u32 | device id                            most recent rejected messages
//!      'c'  tenant u32 | device id                            edge-related state of a device
//!      'b'  queue u8 | number u64                             records in the buffer of an edge
//!      'o'  tenant u32 | device id | 0 | rule                 open alarm
//!      'e'  tenant u32 | device id | 0 | rule | 0 | number u64  cleared alarm
//!      'y'  tenant u32 | offset u64                           record of a replication log
//!      'g'  node u64 | boot u64 | tenant u32 | device id      gateway index entry
//!      '~'  …                                                 internal rows of shared packs
//! 'M' | shard u16                                        shard metadata
//! ```
//!
//! A device ID never contains a zero byte, so a zero terminates it and the ranges of different devices never overlap.
//! This module does not interpret values.

use actors::device::JobId;
use actors::feed::{FeedId, FeedTopic};
use actors::id::{DeviceId, DeviceKey, GatewayId, ShardId, TenantId};
use actors::time::Timestamp;

mod shared_packs;
mod tenant;

pub use crate::raft::key_space::KeySpace;
pub use crate::storage::keys::{all_generations, meta, KeyRange, GENERATION_PREFIX_LEN};
use crate::storage::keys::{prefixed, SHARD};
pub use shared_packs::{end_of_internal_rows, SharedPackId, TelemetrySpace};
pub use tenant::{device_of, is_audit, parse_execution_job, parse_index_tenant};

pub const DEVICE: u8 = b'd';
const TWIN: u8 = b'w';
const TELEMETRY: u8 = b't';
const QUEUE: u8 = b'q';
const MESSAGE: u8 = b'm';
const FEEDBACK: u8 = b'f';
const DUE: u8 = b'u';
const GATEWAY: u8 = b'g';
pub const EXTRA: u8 = b'x';
const AUDIT: u8 = b'a';
const AUDIT_HEAD: u8 = b'h';
const JOB_STATE: u8 = b'k';
const JOB_EXECUTION: u8 = b'j';
const QUEUED_EXECUTION: u8 = b'p';
const FEED_HEAD: u8 = b'n';
const FEED_RECORDS: u8 = b'l';
const FEED_SUMMARY: u8 = b'i';
const RULES: u8 = b'r';
const REJECTIONS: u8 = b'z';
const EDGE_STATE: u8 = b'c';
const OUTBOX: u8 = b'b';
const ALARM: u8 = b'o';
const CLEARED_ALARM: u8 = b'e';
const REPLICATION_LOG: u8 = b'y';

/// `'S' | shard | generation | kind`
const PREFIX_LEN: usize = GENERATION_PREFIX_LEN + 1;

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
    pub fn device(self, device: &DeviceKey) -> Vec<u8> {
        self.of_device(DEVICE, device)
    }

    pub fn twin(self, device: &DeviceKey, section: u8) -> Vec<u8> {
        let mut key = self.of_device(TWIN, device);
        key.extend_from_slice(&[0, section]);
        key
    }

    pub fn telemetry(self, device: &DeviceKey, seq: u64) -> Vec<u8> {
        self.numbered(TELEMETRY, device, seq)
    }

    pub fn message_queue(self, device: &DeviceKey) -> Vec<u8> {
        self.of_device(QUEUE, device)
    }

    pub fn message(self, device: &DeviceKey, row: u64) -> Vec<u8> {
        self.numbered(MESSAGE, device, row)
    }

    pub fn feedback(self, device: &DeviceKey, seq: u64) -> Vec<u8> {
        self.numbered(FEEDBACK, device, seq)
    }

    pub fn due(self, due: &DueRow) -> Vec<u8> {
        let mut key = self.prefix(DUE);
        key.push(due.kind as u8);
        key.extend_from_slice(&due.at.0.to_be_bytes());
        push_device(&mut key, &due.device);
        key
    }

    /// Key of a device's job and configuration state.
    pub fn job_state(self, device: &DeviceKey) -> Vec<u8> {
        self.of_device(JOB_STATE, device)
    }

    pub fn job_execution(self, job: JobId, device: &DeviceKey) -> Vec<u8> {
        let mut key = self.of_job(JOB_EXECUTION, device.tenant, job);
        key.extend_from_slice(device.device.as_str().as_bytes());
        key
    }

    /// The executions of a job in device order, starting after `after` if given.
    pub fn job_executions(self, tenant: TenantId, job: JobId, after: Option<&DeviceId>) -> KeyRange {
        let mut range = prefixed(self.of_job(JOB_EXECUTION, tenant, job));
        if let Some(after) = after {
            range.from.extend_from_slice(after.as_str().as_bytes());
            range.from.push(0);
        }
        range
    }

    /// The most recent rejected messages of a device.
    pub fn rejections(self, device: &DeviceKey) -> Vec<u8> {
        self.of_device(REJECTIONS, device)
    }

    pub fn edge_state(self, device: &DeviceKey) -> Vec<u8> {
        self.of_device(EDGE_STATE, device)
    }

    pub fn outbox_row(self, queue: actors::edge::EdgeQueue, first: u64) -> Vec<u8> {
        [&self.prefix(OUTBOX)[..], &[queue as u8], &first.to_be_bytes()].concat()
    }

    /// Key of a device's rule state.
    pub fn rules(self, device: &DeviceKey) -> Vec<u8> {
        self.of_device(RULES, device)
    }

    /// The rule state of all devices.
    pub fn all_rules(self) -> KeyRange {
        prefixed(self.prefix(RULES))
    }

    /// The rule state of one tenant's devices.
    pub fn rules_of(self, tenant: TenantId) -> KeyRange {
        let mut prefix = self.prefix(RULES);
        prefix.extend_from_slice(&tenant.0.to_be_bytes());
        prefixed(prefix)
    }

    /// The open alarm of a rule.
    pub fn alarm(self, device: &DeviceKey, rule: &str) -> Vec<u8> {
        self.of_rule(ALARM, device, rule)
    }

    /// Key of a cleared alarm.
    pub fn cleared_alarm(self, device: &DeviceKey, rule: &str, number: u64) -> Vec<u8> {
        let mut key = self.of_rule(CLEARED_ALARM, device, rule);
        key.push(0);
        key.extend_from_slice(&number.to_be_bytes());
        key
    }

    /// The open or cleared alarms of one device.
    pub fn alarms_of_device(self, device: &DeviceKey, ended: bool) -> KeyRange {
        prefixed(self.of_rule(if ended { CLEARED_ALARM } else { ALARM }, device, ""))
    }

    /// The open or cleared alarms of a tenant in device order, starting after `after` if given.
    pub fn alarms_of(self, tenant: TenantId, after: Option<&DeviceId>, ended: bool) -> KeyRange {
        let mut prefix = self.prefix(if ended { CLEARED_ALARM } else { ALARM });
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
        let mut key = self.of_job(QUEUED_EXECUTION, device.tenant, job);
        key.extend_from_slice(&position.to_be_bytes());
        key.extend_from_slice(device.device.as_str().as_bytes());
        key
    }

    /// The queued executions below a rollout position, lowest first.
    pub fn queued_executions_below(self, tenant: TenantId, job: JobId, position: u64) -> KeyRange {
        let mut range = prefixed(self.of_job(QUEUED_EXECUTION, tenant, job));
        if let Ok(position) = u32::try_from(position) {
            range.to = [&range.from[..], &position.to_be_bytes()].concat();
        }
        range
    }

    /// Key of a feed's end offset.
    pub fn feed_head(self, feed: FeedId) -> Vec<u8> {
        self.of_feed(FEED_HEAD, feed)
    }

    pub fn feed_heads(self) -> KeyRange {
        prefixed(self.prefix(FEED_HEAD))
    }

    /// Key of the row of feed records that ends just before `end`.
    pub fn feed_records(self, feed: FeedId, end: u64) -> Vec<u8> {
        self.of_feed_at(FEED_RECORDS, feed, end)
    }

    /// Key of the summary of the row that ends just before `end`.
    pub fn feed_summary(self, feed: FeedId, end: u64) -> Vec<u8> {
        self.of_feed_at(FEED_SUMMARY, feed, end)
    }

    /// The rows that contain record `from` and later ones.
    pub fn feed_records_from(self, feed: FeedId, from: u64) -> KeyRange {
        KeyRange {
            from: self.feed_records(feed, from.saturating_add(1)),
            to: prefixed(self.of_feed(FEED_RECORDS, feed)).to,
        }
    }

    /// The summaries of all rows of a feed.
    pub fn feed_summaries(self, feed: FeedId) -> KeyRange {
        KeyRange {
            from: self.feed_summary(feed, 1),
            to: prefixed(self.of_feed(FEED_SUMMARY, feed)).to,
        }
    }

    /// Key of the oldest retained record number. It uses number 0, at which no row of records ends.
    pub fn feed_oldest(self, feed: FeedId) -> Vec<u8> {
        self.feed_summary(feed, 0)
    }

    /// The records and summaries of all rows that lie entirely below `before`.
    pub fn feed_below(self, feed: FeedId, before: u64) -> [KeyRange; 2] {
        [FEED_RECORDS, FEED_SUMMARY].map(|kind| KeyRange {
            from: self.of_feed_at(kind, feed, 1),
            to: self.of_feed_at(kind, feed, before.saturating_add(1)),
        })
    }

    /// Group-level records whose names start with `prefix`.
    pub fn extras(self, prefix: &[u8]) -> KeyRange {
        prefixed(self.extra(prefix))
    }

    /// Key of a group-level record.
    pub fn extra(self, name: &[u8]) -> Vec<u8> {
        let mut key = self.prefix(EXTRA);
        key.extend_from_slice(name);
        key
    }

    /// Key of an audit record. `lane` distinguishes the chains of one tenant.
    pub fn audit(self, tenant: TenantId, lane: u8, seq: u64) -> Vec<u8> {
        let mut key = self.prefix(AUDIT);
        key.extend_from_slice(&tenant.0.to_be_bytes());
        key.push(lane);
        key.extend_from_slice(&seq.to_be_bytes());
        key
    }

    /// Records of one chain from `from` (inclusive) to `to` (exclusive).
    pub fn audit_range(self, tenant: TenantId, lane: u8, (from, to): (u64, u64)) -> KeyRange {
        KeyRange {
            from: self.audit(tenant, lane, from),
            to: self.audit(tenant, lane, to),
        }
    }

    pub fn audit_head(self, tenant: TenantId, lane: u8) -> Vec<u8> {
        let mut key = self.prefix(AUDIT_HEAD);
        key.extend_from_slice(&tenant.0.to_be_bytes());
        key.push(lane);
        key
    }

    /// The heads of every chain of the group.
    pub fn audit_heads(self) -> KeyRange {
        prefixed(self.prefix(AUDIT_HEAD))
    }

    pub fn gateway(self, gateway: GatewayId, device: &DeviceKey) -> Vec<u8> {
        let mut key = self.of_gateway(gateway);
        push_device(&mut key, device);
        key
    }

    /// The core rows of all devices, ordered by tenant and ID.
    pub fn devices(self) -> KeyRange {
        prefixed(self.prefix(DEVICE))
    }

    /// The core rows of a tenant's devices whose IDs start with `id_prefix`, in ID order, starting after `after` if
    /// given. Empty (`from >= to`) if `after` is beyond the prefix.
    pub fn devices_of(self, tenant: TenantId, after: Option<&DeviceId>, id_prefix: &str) -> KeyRange {
        let mut tenants = self.prefix(DEVICE);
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
        let mut prefix = self.of_device(TWIN, device);
        prefix.push(0);
        prefixed(prefix)
    }

    /// The twins of the devices from `first` to `last` inclusive, both given in the form of [`core_of`].
    pub fn twins_between(self, first: &[u8], last: &[u8]) -> KeyRange {
        let at = |device: &[u8], end: u8| [&self.prefix(TWIN), device, &[end]].concat();
        KeyRange {
            from: at(first, 0),
            to: at(last, 1),
        }
    }

    pub fn telemetry_of(self, device: &DeviceKey) -> KeyRange {
        let mut prefix = self.of_device(TELEMETRY, device);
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
        let mut prefix = self.of_device(MESSAGE, device);
        prefix.push(0);
        prefixed(prefix)
    }

    pub fn feedback_of(self, device: &DeviceKey) -> KeyRange {
        let mut prefix = self.of_device(FEEDBACK, device);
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
        let mut from = self.prefix(DUE);
        from.push(kind as u8);
        let to = match now.0.checked_add(1) {
            Some(end) => [&from[..], &end.to_be_bytes()].concat(),
            None => prefixed(from.clone()).to,
        };
        KeyRange { from, to }
    }

    /// All due entries of one kind, earliest first.
    pub fn due_of(self, kind: DueKind) -> KeyRange {
        let mut prefix = self.prefix(DUE);
        prefix.push(kind as u8);
        prefixed(prefix)
    }

    /// The entire due index.
    pub fn due_all(self) -> KeyRange {
        prefixed(self.prefix(DUE))
    }

    /// The devices connected to this boot of a gateway.
    pub fn gateway_of(self, gateway: GatewayId) -> KeyRange {
        prefixed(self.of_gateway(gateway))
    }

    /// The entire gateway index.
    pub fn gateways(self) -> KeyRange {
        prefixed(self.prefix(GATEWAY))
    }

    fn prefix(self, kind: u8) -> Vec<u8> {
        let mut key = self.before_kind();
        key.push(kind);
        key
    }

    fn of_device(self, kind: u8, device: &DeviceKey) -> Vec<u8> {
        let mut key = self.prefix(kind);
        push_device(&mut key, device);
        key
    }

    fn numbered(self, kind: u8, device: &DeviceKey, number: u64) -> Vec<u8> {
        let mut key = self.of_device(kind, device);
        key.push(0);
        key.extend_from_slice(&number.to_be_bytes());
        key
    }

    fn of_rule(self, kind: u8, device: &DeviceKey, rule: &str) -> Vec<u8> {
        let mut key = self.of_device(kind, device);
        key.push(0);
        key.extend_from_slice(rule.as_bytes());
        key
    }

    fn of_job(self, kind: u8, tenant: TenantId, job: JobId) -> Vec<u8> {
        let mut key = self.prefix(kind);
        key.extend_from_slice(&tenant.0.to_be_bytes());
        key.extend_from_slice(&job.0.to_be_bytes());
        key
    }

    fn of_feed(self, kind: u8, FeedId { tenant, topic }: FeedId) -> Vec<u8> {
        let mut key = self.prefix(kind);
        key.extend_from_slice(&tenant.0.to_be_bytes());
        key.push(topic as u8);
        key
    }

    fn of_feed_at(self, kind: u8, feed: FeedId, number: u64) -> Vec<u8> {
        let mut key = self.of_feed(kind, feed);
        key.extend_from_slice(&number.to_be_bytes());
        key
    }

    fn of_gateway(self, gateway: GatewayId) -> Vec<u8> {
        let mut key = self.prefix(GATEWAY);
        key.extend_from_slice(&gateway.node.to_be_bytes());
        key.extend_from_slice(&gateway.boot.to_be_bytes());
        key
    }
}

/// Rewrites a key for another generation or shard, as needed to install a snapshot. Returns `None` if it is not the key
/// of a shard row.
pub fn rebase(key: &[u8], to: KeySpace) -> Option<Vec<u8>> {
    let rest = (key.len() >= PREFIX_LEN && key[0] == SHARD).then(|| &key[PREFIX_LEN - 1..])?;
    let mut out = to.before_kind();
    out.extend_from_slice(rest);
    Some(out)
}

/// Returns the order-preserving part of a core row's key that identifies the device. `None` for any other kind of key.
pub fn core_of(key: &[u8]) -> Option<&[u8]> {
    after_kind(key, DEVICE)
}

/// Returns the device (in the form of [`core_of`]) and section of a twin row. `None` for any other kind of key.
pub fn parse_twin(key: &[u8]) -> Option<(&[u8], u8)> {
    match after_kind(key, TWIN)? {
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
    let (kind, rest) = after_kind(key, DUE)?.split_first()?;
    let (at, rest) = take_u64(rest)?;
    Some(DueRow {
        at: Timestamp(at),
        kind: DueKind::from_byte(*kind)?,
        device: take_device(rest)?,
    })
}

/// Returns the device of a job execution row. `None` for any other kind of key.
pub fn parse_job_execution(key: &[u8]) -> Option<DeviceKey> {
    of_job_device(after_kind(key, JOB_EXECUTION)?, 0)
}

/// Returns the device of a rule state row. `None` for any other kind of key.
pub fn parse_rules(key: &[u8]) -> Option<DeviceKey> {
    take_device(after_kind(key, RULES)?)
}

/// Returns the device and rule of an open or cleared alarm. `None` for any other kind of key.
pub fn parse_alarm(key: &[u8]) -> Option<(DeviceKey, String)> {
    let rest = after_kind(key, ALARM).or_else(|| after_kind(key, CLEARED_ALARM))?;
    // Only the numeric parts can contain a zero byte.
    let tenant = rest.get(..4)?;
    let mut parts = rest.get(4..)?.splitn(3, |byte| *byte == 0);
    let device = take_device(&[tenant, parts.next()?].concat())?;
    let rule = std::str::from_utf8(parts.next()?).ok()?;
    Some((device, rule.to_owned()))
}

/// Returns the rollout position and device of a queued execution. `None` for any other kind of key.
pub fn parse_queued_execution(key: &[u8]) -> Option<(u32, DeviceKey)> {
    let rest = after_kind(key, QUEUED_EXECUTION)?;
    let position = rest.get(12..16)?.try_into().ok()?;
    Some((u32::from_be_bytes(position), of_job_device(rest, 4)?))
}

fn of_job_device(rest: &[u8], between: usize) -> Option<DeviceKey> {
    let (tenant, _) = rest.split_first_chunk()?;
    let device = std::str::from_utf8(rest.get(12 + between..)?).ok()?;
    Some(DeviceKey::new(
        TenantId(u32::from_be_bytes(*tenant)),
        DeviceId::parse_stored(device).ok()?,
    ))
}

/// Returns the name of a group-level record without `prefix`. `None` for any other kind of key.
pub fn after_extra<'a>(key: &'a [u8], prefix: &[u8]) -> Option<&'a [u8]> {
    after_kind(key, EXTRA)?.strip_prefix(prefix)
}

/// Parses a gateway index key. `None` for any other kind of key.
pub fn parse_gateway(key: &[u8]) -> Option<(GatewayId, DeviceKey)> {
    let (node, rest) = take_u64(after_kind(key, GATEWAY)?)?;
    let (boot, rest) = take_u64(rest)?;
    Some((GatewayId { node, boot }, take_device(rest)?))
}

/// Returns the device of a telemetry row. `None` for any other kind of key.
pub fn parse_telemetry_device(key: &[u8]) -> Option<DeviceKey> {
    let rest = after_kind(key, TELEMETRY)?;
    take_device(rest.get(..rest.len().checked_sub(9)?)?)
}

/// Returns the tenant and lane of an audit chain head. `None` for any other kind of key.
pub fn parse_audit_head(key: &[u8]) -> Option<(TenantId, u8)> {
    let (tenant, lane) = after_kind(key, AUDIT_HEAD)?.split_first_chunk()?;
    let [lane] = lane else { return None };
    Some((TenantId(u32::from_be_bytes(*tenant)), *lane))
}

/// Returns the feed of an end offset key. `None` for any other kind of key.
pub fn parse_feed_head(key: &[u8]) -> Option<FeedId> {
    let (tenant, topic) = after_kind(key, FEED_HEAD)?.split_first_chunk()?;
    let [topic] = topic else { return None };
    Some(FeedId {
        tenant: TenantId(u32::from_be_bytes(*tenant)),
        topic: FeedTopic::from_number(*topic)?,
    })
}

/// Returns the exclusive end of a row of feed records. `None` for any other kind of key.
pub fn parse_feed_records(key: &[u8]) -> Option<u64> {
    trailing_number(after_kind(key, FEED_RECORDS)?)
}

/// Returns the exclusive end of the row that a summary describes. `None` for any other kind of key.
pub fn parse_feed_summary(key: &[u8]) -> Option<u64> {
    trailing_number(after_kind(key, FEED_SUMMARY)?)
}

/// Whether the row is replica-local: its boundaries and retention may differ between replicas.
pub fn is_replica_local(key: &[u8]) -> bool {
    matches!(key.get(PREFIX_LEN - 1), Some(&(FEED_RECORDS | FEED_SUMMARY)))
}

/// Returns the seq of a telemetry row. `None` for any other kind of key.
pub fn parse_telemetry_seq(key: &[u8]) -> Option<u64> {
    trailing_number(after_kind(key, TELEMETRY)?)
}

/// Returns the seq of a feedback row. `None` for any other kind of key.
pub fn parse_feedback_seq(key: &[u8]) -> Option<u64> {
    trailing_number(after_kind(key, FEEDBACK)?)
}

fn trailing_number(rest: &[u8]) -> Option<u64> {
    let (_, number) = rest.split_at_checked(rest.len().checked_sub(8)?)?;
    Some(take_u64(number)?.0)
}

fn after_kind(key: &[u8], kind: u8) -> Option<&[u8]> {
    let (prefix, rest) = key.split_at_checked(PREFIX_LEN)?;
    (prefix[0] == SHARD && prefix[PREFIX_LEN - 1] == kind).then_some(rest)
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
