//! The rows of the conflicts that a failback has found for devices (`docs/internals/adr/0134`). This module does not
//! interpret their text.

use std::io;

use actors::id::{DeviceId, DeviceKey, TenantId};

use crate::api::{ConflictChanges, ConflictKey, ConflictQuery, ConflictRows, ConflictTotals};
use crate::keys::{self, KeyRange, KeySpace};
use crate::raft::machine::RowWriter;
use crate::state_kinds::RowKind;
use crate::storage::StateView;

/// The text that one page returns, unless its only row is larger.
const PAGE_BYTES_MAX: usize = 2 << 20;

pub fn write(tenant: TenantId, changes: ConflictChanges, rows: &mut RowWriter<'_>) {
    for (key, text) in changes {
        let row = row_key(rows.space, tenant, &key);
        match text {
            Some(text) => rows.put(row, text.into_bytes()),
            None => rows.delete(row),
        }
    }
}

/// The rows of a device, without those of its modules.
pub fn of_device(space: KeySpace, device: &DeviceKey) -> KeyRange {
    let tenant = device.tenant.0.to_be_bytes();
    space.range_with(
        RowKind::DeviceConflict,
        &[&tenant, device.device.as_str().as_bytes(), &[0]],
    )
}

pub fn of_modules(space: KeySpace, device: &DeviceKey) -> KeyRange {
    let tenant = device.tenant.0.to_be_bytes();
    space.range_with(
        RowKind::DeviceConflict,
        &[&tenant, device.device.module_prefix().as_bytes()],
    )
}

/// Blocks.
pub fn page(view: &dyn StateView, space: KeySpace, query: &ConflictQuery) -> io::Result<ConflictRows> {
    let prefix = query.device.as_ref().map_or("", DeviceId::as_str).as_bytes();
    let mut range = space.range_with(RowKind::DeviceConflict, &[&query.tenant.0.to_be_bytes(), prefix]);
    if let Some(after) = &query.after {
        range.from = range
            .from
            .max([&row_key(space, query.tenant, after)[..], &[0]].concat());
    }
    let (mut page, mut bytes) = (ConflictRows::default(), 0);
    if range.from < range.to {
        view.scan(&range.from, &range.to, &mut |key, value| {
            page.has_more = page.rows.len() >= query.limit as usize || bytes >= PAGE_BYTES_MAX;
            if !page.has_more {
                bytes += value.len();
                let text = String::from_utf8_lossy(value).into_owned();
                page.rows.extend(parse_key(key).map(|key| (key, text)));
            }
            !page.has_more
        })?;
    }
    Ok(page)
}

/// Blocks.
pub fn totals(view: &dyn StateView, KeyRange { from, to }: KeyRange) -> io::Result<ConflictTotals> {
    let mut totals = ConflictTotals::default();
    view.scan(&from, &to, &mut |_, value| {
        totals.count += 1;
        totals.bytes += value.len() as u64;
        true
    })?;
    Ok(totals)
}

fn row_key(space: KeySpace, tenant: TenantId, key: &ConflictKey) -> Vec<u8> {
    let device = key.device.as_str().as_bytes();
    let (epoch, hash) = (key.epoch.to_be_bytes(), key.hash.to_be_bytes());
    space.key_with(
        RowKind::DeviceConflict,
        &[&tenant.0.to_be_bytes(), device, &[0], &epoch, &hash],
    )
}

fn parse_key(key: &[u8]) -> Option<ConflictKey> {
    let (rest, hash) = key.split_last_chunk()?;
    Some(ConflictKey {
        device: keys::device_of(key)?.device,
        epoch: u64::from_be_bytes(*rest.last_chunk()?),
        hash: u64::from_be_bytes(*hash),
    })
}
