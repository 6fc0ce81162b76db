//! Writes one shard of a larger cluster from the rows of its ancestor, in a store that no node has open.

use std::collections::BTreeSet;
use std::io;

use actors::id::TenantId;
use actors::wire::codec;

use super::rows::full_key;
use super::split::ShardSplit;
use crate::keys::{self, KeySpace, GENERATION_PREFIX_LEN};
use crate::raft::machine::RowWriter;
use crate::shard::census::TenantDeviceCounts;
use crate::shard::job_executions::JobExecutionRow;
use crate::shard::tallies::Tallies;
use crate::storage::{StateBatch, StateOp, StateStore, StateView};

const BATCH_BYTES: usize = 4 << 20;

/// Returns the number of registered devices. Rows of a tenant that is not in `tenants` are copied to every descendant.
pub fn copy(
    source: &dyn StateView,
    space: KeySpace,
    split: ShardSplit,
    tenants: &BTreeSet<TenantId>,
    store: &dyn StateStore,
) -> io::Result<u64> {
    let target = KeySpace {
        shard: split.target,
        ..space
    };
    let mut census = TenantDeviceCounts::default();
    let mut ops = Vec::new();
    let mut bytes = 0;
    let mut written = Ok(());
    let all = space.all();
    source.scan(&all.from, &all.to, &mut |key, value| {
        let value = match keys::tenant_of(key) {
            Some(tenant) if tenants.contains(&tenant) || keys::parse_index_tenant(key).is_some() => split
                .row((source, space), key, value)
                .map(|row| row.inspect(|value| count_device(tenant, key, value, &mut census))),
            Some(_) => Ok(Some(value.to_vec())),
            None => split.row((source, space), key, value),
        };
        let value = match value {
            Ok(value) => value,
            Err(error) => {
                written = Err(error);
                return false;
            }
        };
        if let Some(value) = value {
            bytes += key.len() + value.len();
            ops.push(StateOp::Put {
                key: full_key(target, &key[GENERATION_PREFIX_LEN..]),
                value,
            });
        }
        if bytes >= BATCH_BYTES {
            let ops = std::mem::take(&mut ops);
            written = store.write(StateBatch { ops });
            bytes = 0;
        }
        written.is_ok()
    })?;
    written?;
    store.write(StateBatch { ops })?;
    store.write(RowWriter::collect(target, |rows| {
        census.drain(rows);
        Ok(())
    })?)?;
    Ok(census.counts().values().sum())
}

/// Adds a copied row to the count of devices, if it is a device's core row.
pub(in crate::shard) fn count_device(tenant: TenantId, key: &[u8], value: &[u8], census: &mut TenantDeviceCounts) {
    if keys::core_of(key).is_some() && keys::parse_device(key).is_some_and(|key| key.device.is_device()) {
        census.count(
            tenant,
            false,
            crate::shard::rows::decode_core(value).is_ok_and(|(it, _)| it.registration.is_some()),
        );
    }
}

/// Adds a copied row to the counts of its job, if it is an execution.
pub(in crate::shard) fn count_execution(tenant: TenantId, key: &[u8], value: &[u8], tallies: &mut Tallies) {
    if let Some(job) = keys::parse_execution_job(key) {
        if let Ok(row) = codec::decode::<JobExecutionRow>(value) {
            tallies.count((tenant, job), None, row.share.reason);
        }
    }
}
