//! Divides a tenant's ledger between the descendants of its shard. The one with the ancestor's number keeps the history.
//! Each takes over its own devices as they are in its snapshot, so the counts add up even if the descendants are copied
//! at different times. The functions scan the tenant's devices.

use std::io;

use actors::id::{ShardMap, TenantId};
use actors::usage::DeviceUsage;
use actors::wire::codec;

use super::deleted;
use super::ledger::UsageLedger;
use super::quarters::{head_key, QuarterLedger};
use crate::keys::{self, KeySpace};
use crate::shard::replication::split::ShardSplit;
use crate::shard::rows::{decode_core, invalid};
use crate::state_kinds::RowKind;
use crate::storage::StateView;

/// The row [`RowKind::UsageQuarter`] of one descendant.
pub fn split_quarter(
    (view, space): (&dyn StateView, KeySpace),
    split: ShardSplit,
    (tenant, head): (TenantId, &[u8]),
) -> io::Result<Vec<u8>> {
    let mut ledger: QuarterLedger = codec::decode(head).map_err(invalid)?;
    let keeps_history = split.has_audit_chain();
    if !keeps_history {
        let quarter = ledger.quarter;
        ledger = QuarterLedger::default();
        ledger.quarter = quarter;
    }
    ledger.registered = 0;
    visit((view, space), (RowKind::Device, tenant), &mut |key, core| {
        if let Some(key) = keys::parse_device(key).filter(|key| key.device.is_device()) {
            let ((state, usage), is_own) = (decode_core(core)?, split.has_device(&key));
            ledger.registered += u64::from(is_own && state.registration.is_some());
            ledger.add_devices(usage.active_quarter, moved(split, is_own));
        }
        Ok(())
    })?;
    visit((view, space), (RowKind::DeletedActivity, tenant), &mut |key, row| {
        ledger.add_devices(deleted::decode(row)?, moved(split, split.has_device_hash(key)));
        Ok(())
    })?;
    let ancestor = ShardMap::new(split.source_shards).ancestor_of(split.target);
    let weight = xxhash_rust::xxh3::xxh3_64(&ancestor.0.to_be_bytes()) as i64;
    let others = i64::from(split.target_shards / split.source_shards) - 1;
    let weight = weight.wrapping_mul(if keeps_history { others } else { -1 });
    ledger.splits.push((ledger.quarter, weight));
    Ok(codec::encode(&ledger))
}

/// The row [`RowKind::UsageHead`] of one descendant, with the connections and stored bytes of its devices. A ledger
/// without quarter-hours is not divided, because its hourly readings cannot show that a descendant was empty before.
pub fn split_totals(
    (view, space): (&dyn StateView, KeySpace),
    split: ShardSplit,
    (tenant, head): (TenantId, &[u8]),
) -> io::Result<Option<Vec<u8>>> {
    if view.get(&head_key(space, tenant))?.is_none() {
        return Ok(split.has_audit_chain().then(|| head.to_vec()));
    }
    let mut ledger: UsageLedger = codec::decode(head).map_err(invalid)?;
    if !split.has_audit_chain() {
        let at = ledger.current.at;
        ledger = UsageLedger::new(tenant);
        ledger.current.at = at;
    }
    visit((view, space), (RowKind::Device, tenant), &mut |key, core| {
        let sign = keys::parse_device(key).map_or(0, |key| i64::from(moved(split, split.has_device(&key))));
        if sign != 0 {
            let usage: DeviceUsage = decode_core(core)?.1;
            ledger.current.connections += sign * i64::from(usage.is_connected);
            ledger.current.totals.stored_bytes += sign * usage.retained_bytes as i64;
        }
        Ok(())
    })?;
    Ok(Some(codec::encode(&ledger)))
}

/// 1 for a device that the descendant takes over, -1 for one that it hands over, and otherwise 0.
fn moved(split: ShardSplit, is_own: bool) -> i32 {
    i32::from(is_own) - i32::from(split.has_audit_chain())
}

type RowVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> io::Result<()> + 'a;

fn visit(
    (view, space): (&dyn StateView, KeySpace),
    (kind, tenant): (RowKind, TenantId),
    each: &mut RowVisitor<'_>,
) -> io::Result<()> {
    let (range, mut result) = (space.range_with(kind, &[&tenant.0.to_be_bytes()]), Ok(()));
    view.scan(&range.from, &range.to, &mut |key, value| {
        result = each(key, value);
        result.is_ok()
    })?;
    result
}
