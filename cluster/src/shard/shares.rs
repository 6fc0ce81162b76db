//! Rows of shares: what jobs want of a device, the device's share of each job, and whose turn has not come.

use std::io;

use actors::device::{DeviceState, Event, JobId, Share, Shares};
use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::wire::codec;
use actors::wire::receipt::Receipt;
use serde::{Deserialize, Serialize};

use crate::raft::machine::{Position, Rows};
use crate::storage::keys::{self, KeyRange, Space};
use crate::storage::StateView;

/// A share as it lies in its job's list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareRow {
    pub share: Share,
    /// The entry that changed it last.
    at: Position,
}

impl ShareRow {
    pub fn receipt(&self, shard: ShardId) -> Receipt {
        Receipt {
            shard,
            term: self.at.term,
            index: self.at.index,
            seq: 0,
        }
    }
}

/// The share that an event is about to change.
pub fn before(state: &DeviceState, event: &Event) -> Option<Share> {
    match event {
        Event::ShareChanged(after) => state.shares().of(after.job).cloned(),
        _ => None,
    }
}

/// Whether what a device's row of shares says may be something else after it.
pub fn is_in_head(event: &Event) -> bool {
    matches!(
        event,
        Event::ShareChanged(_)
            | Event::SettingsHeld(_)
            | Event::JobUndoChanged(_)
            | Event::RolloutsStopped(_)
            | Event::DeviceDeleted
    )
}

pub fn write_head(state: &DeviceState, key: &DeviceKey, rows: &mut Rows<'_>) {
    if let Some(shares) = &state.shares {
        let mut bytes = codec::encode(shares);
        // These exist only from level 2 on, so a node of level 1 never reads this suffix.
        if !shares.undo.is_empty() || !shares.stopped_rollouts.is_empty() {
            codec::encode_into(&mut bytes, &(&shares.undo, &shares.stopped_rollouts));
        }
        rows.put(rows.space.shares(key), bytes);
    }
}

/// Reads the row that [`write_head`] wrote.
///
/// # Errors
/// The row is corrupt.
pub fn decode_head(bytes: &[u8]) -> Result<Box<Shares>, codec::CodecError> {
    let (mut shares, used) = codec::decode_prefix::<Box<Shares>>(bytes)?;
    if used < bytes.len() {
        (shares.undo, shares.stopped_rollouts) = codec::decode(&bytes[used..])?;
    }
    Ok(shares)
}

pub fn write((before, after): (Option<&Share>, &Share), at: Position, key: &DeviceKey, rows: &mut Rows<'_>) {
    let space = rows.space;
    let turn = |share: &Share| space.turn((share.job, share.place), key);
    let waited = before.is_some_and(Share::queues);
    if waited && !after.queues() {
        rows.delete(turn(after));
    }
    if after.queues() && !waited {
        rows.put(turn(after), Vec::new());
    }
    let row = ShareRow {
        share: after.clone(),
        at,
    };
    rows.put(space.share(after.job, key), codec::encode(&row));
}

/// Devices whose turn has come, at most `limit`.
///
/// # Errors
/// The disk failed.
pub fn turns(
    view: &dyn StateView,
    space: Space,
    (tenant, job, opened): (TenantId, JobId, u64),
    limit: usize,
) -> io::Result<Vec<(u32, DeviceKey)>> {
    let KeyRange { from, to } = space.turns_below(tenant, job, opened);
    let mut found = Vec::new();
    if limit == 0 || from >= to {
        return Ok(found);
    }
    view.scan(&from, &to, &mut |key, _| {
        found.extend(keys::parse_turn(key));
        found.len() < limit
    })?;
    Ok(found)
}

/// Shares of a job in the order of their devices, after `after`; `look` says whether to go on.
///
/// # Errors
/// The disk failed or holds damaged bytes.
pub fn each(
    view: &dyn StateView,
    space: Space,
    (tenant, job, after): (TenantId, JobId, Option<&DeviceId>),
    look: &mut dyn FnMut(DeviceKey, ShareRow) -> bool,
) -> io::Result<()> {
    let KeyRange { from, to } = space.shares_of(tenant, job, after);
    let mut damaged = None;
    view.scan(
        &from,
        &to,
        &mut |key, value| match (keys::parse_share(key), codec::decode(value)) {
            (Some(device), Ok(row)) => look(device, row),
            _ => {
                damaged = Some(io::Error::new(io::ErrorKind::InvalidData, "a share cannot be read"));
                false
            }
        },
    )?;
    damaged.map_or(Ok(()), Err)
}
