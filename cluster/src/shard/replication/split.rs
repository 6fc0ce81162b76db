//! Divides a shard's data between the shards of a cluster that has a multiple of its shards.
//!
//! Devices and consumer groups follow their hash. Each new shard gets the whole feed, with an empty record in place of
//! each record of another shard's device, so offsets stay valid and a group continues in every new partition at its
//! offset in the old one. Audit chains, usage, SLO counts and the counts of erased job executions stay in the shard
//! with their number.

use std::collections::BTreeMap;
use std::io;

use actors::device::jobs::ExecutionCounts;
use actors::device::JobId;
use actors::feed;
use actors::id::{DeviceId, DeviceKey, ShardId, ShardMap, TenantId};
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use crate::api::{manifest_shard, DeadLetterChange, FeedCursor, FeedGroup, FeedGroupKey, FeedPartition};
use crate::feed::{dead_letters, ShardCommand};
use crate::keys::{self, KeySpace};
use crate::shard::job_executions::JobExecutionRow;
use crate::shard::metering;
use crate::state_kinds::{InReshard, RowKind};
use crate::storage::StateView;

/// One shard of the larger cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardSplit {
    pub source_shards: u16,
    pub target_shards: u16,
    pub target: ShardId,
}

impl ShardSplit {
    /// `None` if the clusters have the same number of shards.
    pub fn between(source: ShardMap, targets: ShardMap, target: ShardId) -> Option<Self> {
        (source != targets).then_some(Self {
            source_shards: source.count(),
            target_shards: targets.count(),
            target,
        })
    }

    pub fn has_device(self, key: &DeviceKey) -> bool {
        ShardMap::new(self.target_shards).shard_of(key) == self.target
    }

    /// For a key that ends with the hash that places a device.
    pub fn has_device_hash(self, key: &[u8]) -> bool {
        let hash = key.last_chunk().map(|hash| u64::from_be_bytes(*hash));
        hash.is_none_or(|hash| ShardMap::new(self.target_shards).shard_of_hash(hash) == self.target)
    }

    pub fn has_audit_chain(self) -> bool {
        ShardMap::new(self.source_shards).contains(self.target)
    }

    /// The value in the target shard of a row of `view`; `None` if it does not belong there or is counted there again.
    pub fn row(
        self,
        (view, space): (&dyn StateView, KeySpace),
        key: &[u8],
        value: &[u8],
    ) -> io::Result<Option<Vec<u8>>> {
        let tenant_if = |kind| keys::after_kind(key, kind).and_then(|_| keys::tenant_of(key));
        if let Some(tenant) = tenant_if(RowKind::UsageQuarter) {
            return metering::split_quarter((view, space), self, (tenant, value)).map(Some);
        } else if let Some(tenant) = tenant_if(RowKind::UsageHead) {
            return metering::split_totals((view, space), self, (tenant, value));
        }
        let Some(job) = keys::after_kind(key, RowKind::ExecutionCounts) else {
            return Ok(self.row_by_itself(key, value));
        };
        let invalid = |_| io::Error::new(io::ErrorKind::InvalidData, "failed to decode the counts of a job");
        let (tenant, job): (TenantId, JobId) = codec::decode(job).map_err(invalid)?;
        // What no execution accounts for belongs to erased devices.
        let mut erased: ExecutionCounts = codec::decode(value).map_err(invalid)?;
        let (mut own, range) = (ExecutionCounts::default(), space.job_executions(tenant, job, None));
        view.scan(&range.from, &range.to, &mut |key, value| {
            let reason = codec::decode::<JobExecutionRow>(value).ok().map(|row| row.share.reason);
            erased.count(reason, None);
            if keys::device_of(key).is_none_or(|device| self.has_device(&device)) {
                own.count(None, reason);
            }
            true
        })?;
        if self.has_audit_chain() {
            own.add(&erased);
        }
        Ok((own.total() > 0).then(|| codec::encode(&own)))
    }

    /// A row whose owner cannot be determined belongs to every shard.
    fn row_by_itself(self, key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        let Some(kind) = keys::kind_of(key) else {
            return Some(value.to_vec());
        };
        let tenant = keys::tenant_of(key);
        let has_device = |device: DeviceId| tenant.is_none_or(|it| self.has_device(&DeviceKey::new(it, device)));
        let has_group = || {
            let group = keys::after_kind(key, kind).and_then(|name| codec::decode::<FeedGroupKey>(name).ok());
            group.is_none_or(|group| self.has_group(&group))
        };
        let belongs = match kind.lifecycle().reshard {
            InReshard::ByDevice => keys::device_of(key).is_none_or(|device| self.has_device(&device)),
            InReshard::ByDeviceHash => self.has_device_hash(key),
            InReshard::ByDeadLetter => dead_letters::device_of_row(key, value).is_none_or(has_device),
            InReshard::ByGroup => has_group(),
            InReshard::SpreadOffsets => {
                let mut offsets: FeedGroup = codec::decode(value).ok()?;
                self.spread(&mut offsets.cursors);
                return has_group().then(|| codec::encode(&offsets));
            }
            InReshard::MaskRecords => {
                let mut records = Vec::new();
                for record in feed::split(value) {
                    let is_own = codec::decode_prefix(record).is_ok_and(|(device, _)| has_device(device));
                    feed::append(&mut records, |out| {
                        out.extend_from_slice(if is_own { record } else { &[] })
                    });
                }
                return Some(records);
            }
            InReshard::SameShard => self.has_audit_chain(),
            InReshard::ManifestShard => manifest_shard(tenant?, ShardMap::new(self.target_shards)) == self.target,
            InReshard::Recounted | InReshard::ByExecution => false,
            InReshard::EveryShard | InReshard::Undivided => true,
        };
        belongs.then(|| value.to_vec())
    }

    /// The change in the target shard; `None` if it does not belong there.
    pub fn command(self, mut change: ShardCommand) -> Option<ShardCommand> {
        let belongs = match &mut change {
            ShardCommand::Advance { group, cursors, .. } | ShardCommand::Commit { group, cursors, .. } => {
                self.spread(cursors);
                self.has_group(group)
            }
            ShardCommand::CommitSession { group, commit, .. } => {
                self.spread(&mut commit.cursors);
                self.has_group(group)
            }
            ShardCommand::CommitIfUnchanged { group, commit, .. } => {
                self.spread(&mut commit.cursors);
                self.spread(&mut commit.expected);
                self.has_group(group)
            }
            ShardCommand::DeadLetters { route, change } => match change {
                DeadLetterChange::Add { letter, .. } => {
                    self.has_device(&DeviceKey::new(route.0, letter.header.device.clone()))
                }
                DeadLetterChange::Replay(_)
                | DeadLetterChange::ReplayFailed { .. }
                | DeadLetterChange::Purge(_)
                | DeadLetterChange::RouteRemoved { .. } => true,
            },
            ShardCommand::Usage { event, .. } => *event == crate::api::UsageEvent::Heartbeat || self.has_audit_chain(),
            ShardCommand::Slo { .. } => self.has_audit_chain(),
            ShardCommand::Conflicts { tenant, changes } => {
                changes.retain(|(key, _)| self.has_device(&DeviceKey::new(*tenant, key.device.clone())));
                true
            }
            // It has no effect in a shard without the group.
            ShardCommand::DeleteGroup { .. } => true,
            // These are never replicated.
            ShardCommand::EnableFeeds
            | ShardCommand::EnableMetering(_)
            | ShardCommand::EnableDeviceCounts(_)
            | ShardCommand::RecoverUsage(..)
            | ShardCommand::ExpireSessions { .. }
            | ShardCommand::Archive(_)
            | ShardCommand::Outbox(_) => true,
        };
        belongs.then_some(change)
    }

    fn has_group(self, group: &FeedGroupKey) -> bool {
        group.shard(ShardMap::new(self.target_shards)) == self.target
    }

    fn spread(self, cursors: &mut BTreeMap<FeedPartition, FeedCursor>) {
        let (source, targets) = (ShardMap::new(self.source_shards), ShardMap::new(self.target_shards));
        for ((topic, shard), cursor) in std::mem::take(cursors) {
            cursors.extend(
                targets
                    .descendants_of(shard, source)
                    .map(|shard| ((topic, shard), cursor.clone())),
            );
        }
    }
}
