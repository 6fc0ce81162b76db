//! Gives the tenant `default` of a restored state another name and id (`docs/internals/adr/0140`). Every row stays in
//! its shard.

use std::collections::BTreeMap;
use std::io;

use actors::device::VersionFloor;
use actors::id::{ShardId, TenantId};
use actors::wire::codec;
use serde::de::DeserializeOwned;
use serde::Serialize;

use super::state_restore::GENERATION;
use super::{RestoredGroup, StateRestore};
use crate::api::ErasureRecord;
use crate::catalog::group_windows::GroupWindows;
use crate::catalog::rename::DefaultRename;
use crate::catalog::{ApiToken, ImageRegistry};
use crate::keys::{self, KeySpace};
use crate::raft::log::log_id;
use crate::raft::machine::{GroupMeta, GroupShared};
use crate::state_kinds::{KeyLayout, RowKind};
use crate::storage::{StateBatch, StateOp};

const BATCH_BYTES: usize = 4 << 20;

impl StateRestore {
    /// Takes all finished groups. Deterministic.
    ///
    /// # Errors
    /// `InvalidInput` has the reason why the tenant cannot be renamed. After any other error, the state is unusable.
    pub fn rename_default(&self, groups: &mut [RestoredGroup], name: &str) -> io::Result<()> {
        let background = || self.background.clone();
        let catalog = GroupShared::open(ShardId::CATALOG, self.store.clone(), background(), background())?;
        let rename = DefaultRename::plan(&catalog, name)?;
        for group in groups {
            self.rewrite_group(group.shard, &rename)?;
            if group.shard == ShardId::CATALOG {
                self.finish_catalog(group, &rename)?;
            }
            self.compact(group.shard)?;
        }
        Ok(())
    }

    fn rewrite_group(&self, shard: ShardId, rename: &DefaultRename) -> io::Result<()> {
        let (mut ops, mut bytes) = (Vec::new(), 0);
        let mut rewrite = |key: &[u8], value: &[u8]| -> io::Result<()> {
            let kind = keys::kind_of(key).ok_or_else(|| io::Error::other("the backup has a row of an unknown kind"))?;
            let (new_key, new_value) = (new_key(kind, key, rename.id), new_value(kind, (key, value), rename)?);
            if new_key.is_some() {
                ops.push(StateOp::Delete { key: key.to_vec() });
            } else if new_value.is_none() {
                return Ok(());
            }
            bytes += key.len() + value.len();
            ops.push(StateOp::Put {
                key: new_key.unwrap_or_else(|| key.to_vec()),
                value: new_value.unwrap_or_else(|| value.to_vec()),
            });
            if bytes < BATCH_BYTES {
                return Ok(());
            }
            bytes = 0;
            let ops = std::mem::take(&mut ops);
            self.store.write(StateBatch { ops })
        };
        let (all, mut result) = (space(shard).all(), Ok(()));
        self.store.view().scan(&all.from, &all.to, &mut |key, value| {
            result = rewrite(key, value);
            result.is_ok()
        })?;
        result?;
        self.store.write(StateBatch { ops })
    }

    /// Also skips a number of log indexes that depends on the name. The uuids of restored nodes are derived from the
    /// positions, so machines that were restored with different names, or without one, reject each other.
    fn finish_catalog(&self, group: &mut RestoredGroup, rename: &DefaultRename) -> io::Result<()> {
        let key = keys::meta(group.shard);
        let mut meta: GroupMeta = decode(&self.store.get(&key)?.ok_or(io::ErrorKind::NotFound)?)?;
        group.position.index += 1 + u64::from(rename.id.0 - TenantId::RENAMED.start);
        meta.applied = Some(log_id(group.position.term, group.position.index));
        let space = space(group.shard);
        let rows = [
            (key, codec::encode(&meta)),
            (space.key(RowKind::Tenants), codec::encode(&rename.tenants)),
            (space.key(RowKind::ImplicitTenant), codec::encode(&Some(rename.id))),
        ];
        let ops = rows.map(|(key, value)| StateOp::Put { key, value }).into();
        self.store.write(StateBatch { ops })
    }
}

fn space(shard: ShardId) -> KeySpace {
    KeySpace {
        shard,
        generation: GENERATION,
    }
}

/// `None` if the key does not name `default`.
fn new_key(kind: RowKind, key: &[u8], id: TenantId) -> Option<Vec<u8>> {
    keys::tenant_of(key).filter(|tenant| *tenant == TenantId::DEFAULT)?;
    let (head, rest) = key.split_at(key.len() - keys::after_kind(key, kind)?.len());
    let start = match kind.declaration().layout {
        KeyLayout::Tenant | KeyLayout::Device(_) => 0,
        KeyLayout::Index(skipped) => skipped,
        KeyLayout::Encoded => return Some([head, &with_leading_id(rest, id)?].concat()),
        KeyLayout::Single | KeyLayout::Other => return None,
    };
    Some([head, &rest[..start], &id.0.to_be_bytes(), &rest[start + 4..]].concat())
}

/// `None` if the encoded value does not start with the id of `default`.
fn with_leading_id(encoded: &[u8], id: TenantId) -> Option<Vec<u8>> {
    let (tenant, used) = codec::decode_prefix::<TenantId>(encoded).ok()?;
    (tenant == TenantId::DEFAULT).then(|| [&codec::encode(&id), &encoded[used..]].concat())
}

/// `None` keeps the value. The match is exhaustive, so that a new kind of row needs a decision.
fn new_value(kind: RowKind, (key, value): (&[u8], &[u8]), rename: &DefaultRename) -> io::Result<Option<Vec<u8>>> {
    use RowKind::*;
    let by_tenant_and = |(tenant, name)| (rename.map(tenant), name);
    match kind {
        DeviceCounts => edit(value, |it: &mut BTreeMap<_, u64>| map_keys(it, |id| rename.map(id))),
        VersionFloors => edit(value, |it: &mut BTreeMap<_, VersionFloor>| {
            map_keys(it, |id| rename.map(id))
        }),
        UsageHead | DeadLetterSummary | DeadLetterHeader => Ok(with_leading_id(value, rename.id)),
        Catalog => edit(value, |it| rename.rewrite_catalog(it)),
        Access => edit(value, |it| rename.rewrite_access(it)),
        ApiToken => edit(value, |it: &mut self::ApiToken| {
            it.tenant = it.tenant.map(|id| rename.map(id))
        }),
        Images => edit(value, |it: &mut ImageRegistry| {
            map_keys(&mut it.by_id, |(tenant, image)| (rename.map(tenant), image));
        }),
        GroupWindows => edit(value, |it: &mut self::GroupWindows| map_keys(it, by_tenant_and)),
        Erasure | UnfinishedErasure => edit(value, |it: &mut ErasureRecord| {
            it.subject.device.tenant = rename.map(it.subject.device.tenant);
        }),
        Definition => rename.rewrite_definition(keys::after_kind(key, kind).unwrap_or_default(), value),
        // `finish_catalog` writes these, which the backup may not have.
        ImplicitTenant | Tenants => Ok(None),
        // A restore has deleted or reset these, or they have no entry for a tenant that is not replicated.
        ReplicationLog | StagedEdits | Renumbering | CatalogFence | ErasedDevice | FailoverBaseline
        | DivergenceBaseline | Stamps => Ok(None),
        // These values name no tenant.
        Device | Twin | TwinFork | DeviceConflict | Telemetry | MessageQueue | Message | Feedback | Rejections
        | EdgeState | RuleState | Alarm | ClearedAlarm | JobState | JobExecution | QueuedExecution
        | ExecutionCounts | DueIndex | GatewayIndex | AuditRecord | AuditHead | FeedHead | FeedRecords
        | FeedSummary | FeedsEnabled | FirstFeedOffset | GroupOffsets | GroupSession | DeadLetterRecord
        | ManifestHead | ManifestRecord | ManifestChange | MeteringEnabled | UsageReading | UsageQuarter | UsageDay
        | UsageMidnight | DeletedActivity | SloHead | SloInterval | OutboxRecords | OutboxHeads | ReplicationState
        | EnrollmentGroup | DefinitionsHead | JobsHead | Job | JobDeviceList | Configuration | CatalogAuditRecord
        | CatalogAuditHead | RootKey | FeatureLevel | ProfileState => Ok(None),
    }
}

fn edit<T: Serialize + DeserializeOwned>(value: &[u8], change: impl FnOnce(&mut T)) -> io::Result<Option<Vec<u8>>> {
    let mut decoded = decode(value)?;
    change(&mut decoded);
    Ok(Some(codec::encode(&decoded)))
}

fn decode<T: DeserializeOwned>(value: &[u8]) -> io::Result<T> {
    codec::decode(value).map_err(io::Error::other)
}

fn map_keys<K: Ord, V>(map: &mut BTreeMap<K, V>, change: impl Fn(K) -> K) {
    *map = std::mem::take(map)
        .into_iter()
        .map(|(key, it)| (change(key), it))
        .collect();
}
