//! The records of erasures, one row each (`docs/adr/0095`). They are not cached in memory.

use std::io;

use actors::id::TenantId;
use actors::wire::codec;

use super::rows::{self, invalid};
use crate::api::{ErasureQuery, ErasureRecord};
use crate::keys::KeyRange;
use crate::raft::machine::{GroupShared, RowWriter};

/// Followed by `tenant u32 | !id u64`, so that the newest record comes first.
const ALL: &[u8] = b"erasure-record/";
/// A copy of each unfinished record, keyed in the same way.
const UNFINISHED: &[u8] = b"erasure-unfinished/";
const PAGE_BYTES_MAX: usize = 2 << 20;

/// Returns whether the record's revision followed the stored one.
pub(super) fn put(shared: &GroupShared, record: &ErasureRecord, batch: &mut RowWriter<'_>) -> io::Result<bool> {
    let name = |prefix| name(prefix, record.subject.device.tenant, record.id);
    let stored = shared.store.get(&batch.space.extra(&name(ALL)))?;
    let stored = stored.map(|bytes| codec::decode::<ErasureRecord>(&bytes)).transpose();
    if stored.map_err(invalid)?.map_or(0, |stored| stored.revision) + 1 != record.revision {
        return Ok(false);
    }
    let bytes = codec::encode(record);
    rows::put(
        &name(UNFINISHED),
        record.finished_at.is_none().then(|| bytes.clone()),
        batch,
    );
    rows::put(&name(ALL), Some(bytes), batch);
    Ok(true)
}

pub(super) fn delete(tenant: TenantId, id: u64, batch: &mut RowWriter<'_>) {
    for prefix in [ALL, UNFINISHED] {
        rows::put(&name(prefix, tenant, id), None, batch);
    }
}

/// A page can be shorter than the limit although more records follow.
pub(crate) fn page(shared: &GroupShared, query: ErasureQuery) -> io::Result<Vec<ErasureRecord>> {
    let prefix = if query.only_unfinished { UNFINISHED } else { ALL };
    let range = KeyRange {
        from: shared.space().extra(&name(prefix, query.tenant, query.id_max)),
        to: shared.space().extras(&name(prefix, query.tenant, 0)).to,
    };
    read(shared, range, query.limit as usize, PAGE_BYTES_MAX)
}

/// The records of all tenants.
pub(crate) fn all(shared: &GroupShared, only_unfinished: bool) -> io::Result<Vec<ErasureRecord>> {
    let prefix = if only_unfinished { UNFINISHED } else { ALL };
    read(shared, shared.space().extras(prefix), usize::MAX, usize::MAX)
}

fn read(shared: &GroupShared, range: KeyRange, limit: usize, bytes_max: usize) -> io::Result<Vec<ErasureRecord>> {
    let (mut records, mut bytes) = (Vec::new(), 0);
    shared.store.view().scan(&range.from, &range.to, &mut |_, value| {
        records.push(codec::decode(value).map_err(invalid));
        bytes += value.len();
        records.len() < limit && bytes < bytes_max
    })?;
    records.into_iter().collect()
}

fn name(prefix: &[u8], tenant: TenantId, id: u64) -> Vec<u8> {
    [prefix, &tenant.0.to_be_bytes(), &(!id).to_be_bytes()].concat()
}
