//! Writes one shard of a larger cluster from the rows of its ancestor, in a store that no node has open.

use std::collections::BTreeMap;
use std::io;

use actors::id::{ShardMap, TenantId};
use actors::wire::codec;

use super::rows::{full_key, ranges};
use super::split::ShardSplit;
use crate::api::manifest_shard;
use crate::feed::manifests;
use crate::keys::{self, KeySpace, GENERATION_PREFIX_LEN};
use crate::raft::machine::RowWriter;
use crate::shard::census::TenantDeviceCounts;
use crate::shard::job_executions::JobExecutionRow;
use crate::shard::tallies::Tallies;
use crate::storage::{StateBatch, StateOp, StateStore, StateView};

const BATCH_BYTES: usize = 4 << 20;

/// Returns the number of registered devices. Rows that belong to no tenant are copied to every descendant.
pub fn copy(
    source: &dyn StateView,
    space: KeySpace,
    split: ShardSplit,
    tenants: &[TenantId],
    store: &dyn StateStore,
) -> io::Result<u64> {
    let target = KeySpace {
        shard: split.target,
        ..space
    };
    // By the start of each range: its end, and its tenant unless the rows stay behind.
    let mut owners = BTreeMap::new();
    for &tenant in tenants {
        owners.extend(
            ranges(space, tenant)
                .into_iter()
                .map(|range| (range.from, (range.to, Some(tenant)))),
        );
        if manifest_shard(tenant, ShardMap::new(split.target_shards)) != split.target {
            owners.extend(manifests::rows_of(space, tenant).map(|range| (range.from, (range.to, None))));
        }
    }
    let (mut census, mut tallies) = (TenantDeviceCounts::default(), Tallies::default());
    let (mut ops, mut bytes, mut written) = (Vec::new(), 0, Ok(()));
    let (all, census_key) = (space.all(), TenantDeviceCounts::key(space));
    source.scan(&all.from, &all.to, &mut |key, value| {
        let range = owners
            .range::<[u8], _>((std::ops::Bound::Unbounded, std::ops::Bound::Included(key)))
            .next_back();
        let owner = range
            .filter(|(_, (to, _))| key < to.as_slice())
            .map(|(_, (_, tenant))| *tenant);
        let value = match owner.or(keys::parse_index_tenant(key).map(Some)) {
            Some(Some(tenant)) => split
                .row(space, tenant, key, value)
                .inspect(|value| count(tenant, key, value, &mut census, &mut tallies)),
            Some(None) => None,
            None => (key != census_key).then(|| value.to_vec()),
        };
        if let Some(value) = value {
            bytes += key.len() + value.len();
            ops.push(StateOp::Put {
                key: full_key(target, &key[GENERATION_PREFIX_LEN..]),
                value,
            });
        }
        if bytes >= BATCH_BYTES {
            (bytes, written) = (
                0,
                store.write(StateBatch {
                    ops: std::mem::take(&mut ops),
                }),
            );
        }
        written.is_ok()
    })?;
    written?;
    store.write(StateBatch { ops })?;
    store.write(RowWriter::collect(target, |rows| {
        census.drain(rows);
        tallies.drain(rows);
        Ok(())
    })?)?;
    Ok(census.counts().values().sum())
}

/// Adds a copied row to the counts that it belongs to.
pub(in crate::shard) fn count(
    tenant: TenantId,
    key: &[u8],
    value: &[u8],
    census: &mut TenantDeviceCounts,
    tallies: &mut Tallies,
) {
    if keys::core_of(key).is_some() && keys::parse_device(key).is_some_and(|key| key.device.is_device()) {
        census.count(
            tenant,
            false,
            crate::shard::rows::decode_core(value).is_ok_and(|(it, _)| it.registration.is_some()),
        );
    } else if let Some(job) = keys::parse_execution_job(key) {
        if let Ok(row) = codec::decode::<JobExecutionRow>(value) {
            tallies.count((tenant, job), None, row.share.reason);
        }
    }
}
