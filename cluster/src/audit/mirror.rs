//! Copies the catalog's audit chains of a tenant to its standby, row for row. The chains of shards need no copying,
//! because the standby derives them from the replicated events.

use std::io;

use actors::id::TenantId;
use actors::wire::codec;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::chains::{invalid, AuditChainState, AuditRow};
use super::{AuditChainKind, AuditHash};
use crate::keys::KeyRange;
use crate::raft::machine::GroupShared;

/// Consecutive rows of a chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainSegment {
    pub lane: AuditChainKind,
    /// The seq of the first row.
    pub first: u64,
    pub rows: Vec<ByteBuf>,
    /// The chain when it was read; `None` if it has never had a record. It is stored with the last segment.
    pub state: Option<AuditChainState>,
    pub is_last: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SegmentStart {
    /// After this record, if the chain contains it and has redacted no record since; otherwise at the beginning.
    Verified(u64, AuditHash),
    After(u64),
}

pub fn state(shared: &GroupShared, tenant: TenantId, lane: AuditChainKind) -> io::Result<Option<AuditChainState>> {
    let (space, view) = shared.pinned()?;
    let row = view.get(&space.audit_head(tenant, lane.number()))?;
    row.map(|bytes| codec::decode(&bytes).map_err(invalid)).transpose()
}

/// Reads about `bytes_max` bytes. Blocks.
pub fn segment(
    shared: &GroupShared,
    (tenant, lane): (TenantId, AuditChainKind),
    start: SegmentStart,
    bytes_max: usize,
) -> io::Result<ChainSegment> {
    let (space, view) = shared.pinned()?;
    let state = view.get(&space.audit_head(tenant, lane.number()))?;
    let state: Option<AuditChainState> = state.map(|it| codec::decode(&it).map_err(invalid)).transpose()?;
    let after = match start {
        SegmentStart::After(seq) => seq,
        SegmentStart::Verified(seq, hash) => {
            let KeyRange { from, to } = space.audit_range(tenant, lane.number(), (seq, u64::MAX));
            let mut is_valid = false;
            view.scan(&from, &to, &mut |key, value| {
                is_valid = codec::decode::<AuditRow>(value).is_ok_and(|row| {
                    if !is_valid {
                        key == from && row.hash == hash
                    } else {
                        row.record.attested_digests().is_empty()
                    }
                });
                is_valid
            })?;
            if is_valid {
                seq
            } else {
                0
            }
        }
    };
    let first = state.map_or(1, |state| state.head.first).max(after.saturating_add(1));
    let KeyRange { from, to } = space.audit_range(tenant, lane.number(), (first, u64::MAX));
    let (mut rows, mut bytes) = (Vec::new(), 0);
    view.scan(&from, &to, &mut |_, value| {
        rows.push(ByteBuf::from(value));
        bytes += value.len();
        bytes < bytes_max
    })?;
    let is_last = state.is_none_or(|state| first + rows.len() as u64 > state.head.last);
    Ok(ChainSegment {
        lane,
        first,
        rows,
        state,
        is_last,
    })
}
