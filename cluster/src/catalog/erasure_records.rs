//! The records of erasures, one row each (`docs/internals/adr/0095`). They are not cached in memory.

use std::io;

use actors::id::TenantId;
use actors::wire::codec;

use super::rows::{self, invalid};
use crate::api::{digest_of, ErasureQuery, ErasureRecord};
use crate::keys::{KeyRange, KeySpace};
use crate::raft::machine::{GroupShared, RowWriter};
use crate::state_kinds::RowKind;
use crate::storage::StateOp;

const PAGE_BYTES_MAX: usize = 2 << 20;
const VERSION_RECORDS: usize = 16;

/// Returns whether the record's revision followed the stored one.
pub(super) fn put(shared: &GroupShared, record: &ErasureRecord, batch: &mut RowWriter<'_>) -> io::Result<bool> {
    let name = name(record.subject.device.tenant, record.id);
    let stored = shared.store.get(&batch.space.key_with(RowKind::Erasure, &[&name]))?;
    let stored = stored.map(|bytes| codec::decode::<ErasureRecord>(&bytes)).transpose();
    if stored.map_err(invalid)?.map_or(0, |stored| stored.revision) + 1 != record.revision {
        return Ok(false);
    }
    let bytes = codec::encode(record);
    let unfinished = record.finished_at.is_none().then(|| bytes.clone());
    rows::put(RowKind::UnfinishedErasure, &name, unfinished, batch);
    rows::put(RowKind::Erasure, &name, Some(bytes), batch);
    Ok(true)
}

pub(super) fn delete(tenant: TenantId, id: u64, batch: &mut RowWriter<'_>) {
    for kind in [RowKind::Erasure, RowKind::UnfinishedErasure] {
        rows::put(kind, &name(tenant, id), None, batch);
    }
}

/// A page can be shorter than the limit although more records follow.
pub(crate) fn page(shared: &GroupShared, query: ErasureQuery) -> io::Result<Vec<ErasureRecord>> {
    let kind = row_kind(query.only_unfinished);
    let range = KeyRange {
        from: shared.space().key_with(kind, &[&name(query.tenant, query.id_max)]),
        to: shared.space().range_with(kind, &[&name(query.tenant, 0)]).to,
    };
    read(shared, range, query.limit as usize, PAGE_BYTES_MAX)
}

/// A digest of the ids of the tenant's newest records. Ids are times, so a new record is among them.
pub(crate) fn version(shared: &GroupShared, tenant: TenantId) -> io::Result<u64> {
    let (range, mut ids) = (
        shared.space().range_with(RowKind::Erasure, &[&tenant.0.to_be_bytes()]),
        Vec::new(),
    );
    shared.store.view().scan(&range.from, &range.to, &mut |key, _| {
        ids.push(key[range.from.len()..].to_vec());
        ids.len() < VERSION_RECORDS
    })?;
    Ok(digest_of(&ids))
}

/// The rows of a new record, for a catalog that is not open.
pub(crate) fn new_rows(space: KeySpace, record: &ErasureRecord) -> Vec<StateOp> {
    let unfinished = record.finished_at.is_none().then_some(RowKind::UnfinishedErasure);
    let kinds = [RowKind::Erasure].into_iter().chain(unfinished);
    let put = |kind| StateOp::Put {
        key: space.key_with(kind, &[&name(record.subject.device.tenant, record.id)]),
        value: codec::encode(record),
    };
    kinds.map(put).collect()
}

/// The records of all tenants.
pub(crate) fn all(shared: &GroupShared, only_unfinished: bool) -> io::Result<Vec<ErasureRecord>> {
    let kind = row_kind(only_unfinished);
    read(shared, shared.space().range(kind), usize::MAX, usize::MAX)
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

fn row_kind(only_unfinished: bool) -> RowKind {
    if only_unfinished {
        RowKind::UnfinishedErasure
    } else {
        RowKind::Erasure
    }
}

fn name(tenant: TenantId, id: u64) -> Vec<u8> {
    [&tenant.0.to_be_bytes()[..], &(!id).to_be_bytes()].concat()
}
